//! The measurements of one mix.
//!
//! Units: latencies in µs; failed operations are not included.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use hdrhistogram::Histogram;

use super::mix::BenchAction;
use super::usage::Usage;

/// The sum over all phases of a mix.
#[derive(Debug)]
pub(super) struct Measured {
    pub(super) actions: BTreeMap<BenchAction, Histogram<u64>>,
    /// Measurements per second, by the start time of the operations.
    pub(super) timeline: Vec<Second>,
    pub(super) time: Duration,
    pub(super) usage: Usage,
    /// Operations per second of each round.
    pub(super) rounds: Vec<f64>,
    /// Number of operations up to the end of the last round.
    rounds_count: u64,
    /// Start time of the current round.
    round_began: SystemTime,
    pub(super) errors: u64,
    pub(super) last_error: Option<String>,
}

/// The operations that began within one second of a phase.
#[derive(Debug)]
pub(super) struct Second {
    pub(super) round: usize,
    pub(super) began: SystemTime,
    pub(super) latency: Histogram<u32>,
    pub(super) errors: u64,
}

impl Measured {
    pub(super) fn new() -> Self {
        Self {
            actions: BTreeMap::new(),
            timeline: Vec::new(),
            time: Duration::ZERO,
            usage: Usage::default(),
            rounds: Vec::new(),
            rounds_count: 0,
            round_began: SystemTime::UNIX_EPOCH,
            errors: 0,
            last_error: None,
        }
    }

    pub(super) fn begin_round(&mut self) -> Instant {
        self.round_began = SystemTime::now();
        Instant::now()
    }

    /// Records an operation that began at `since_start` within its phase.
    pub(super) fn record(
        &mut self,
        action: BenchAction,
        since_start: Duration,
        done: Result<Duration, String>,
    ) {
        // Find the second in the timeline, after those of earlier rounds. Seconds without an
        // operation get an empty entry.
        let round = self.rounds.len();
        let first = self
            .timeline
            .iter()
            .rposition(|second| second.round != round)
            .map_or(0, |last| last + 1);
        let at = first + since_start.as_secs() as usize;
        while self.timeline.len() <= at {
            let began =
                self.round_began + Duration::from_secs((self.timeline.len() - first) as u64);
            self.timeline.push(Second {
                round,
                began,
                latency: histogram(SECOND_DIGITS),
                errors: 0,
            });
        }
        match done {
            Ok(latency) => {
                let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
                self.actions
                    .entry(action)
                    .or_insert_with(|| histogram(DIGITS))
                    .saturating_record(micros);
                self.timeline[at].latency.saturating_record(micros);
            }
            Err(error) => {
                self.timeline[at].errors += 1;
                self.errors += 1;
                self.last_error = Some(error);
            }
        }
    }

    pub(super) fn end_round(&mut self, time: Duration, usage: &Usage) {
        let before = self.rounds_count;
        self.rounds_count = self.count();
        self.rounds.push((self.rounds_count - before) as f64 / time.as_secs_f64());
        self.time += time;
        self.usage.add(usage);
    }

    /// Returns the latencies of all actions together.
    pub(super) fn latency(&self) -> Histogram<u64> {
        let mut all = histogram(DIGITS);
        // This cannot fail, because all histograms have the same bounds.
        for latency in self.actions.values() {
            all += latency;
        }
        all
    }

    pub(super) fn count(&self) -> u64 {
        self.actions.values().map(Histogram::len).sum()
    }
}

fn histogram<C: hdrhistogram::Counter>(digits: u8) -> Histogram<C> {
    Histogram::new_with_bounds(1, LATENCY_MICROS_MAX, digits)
        .expect("the constant bounds are valid")
}

/// One minute; no request takes longer.
const LATENCY_MICROS_MAX: u64 = 60_000_000;
const DIGITS: u8 = 3;
/// A histogram is kept for each second, about 30 KB.
const SECOND_DIGITS: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_counts_in_the_second_and_round_of_its_start() {
        let mut measured = Measured::new();
        let took = |ms| Ok(Duration::from_millis(ms));
        measured.record(BenchAction::Get, Duration::from_millis(1_500), took(3));
        measured.record(BenchAction::Put, Duration::from_millis(900), took(2_000));
        measured.end_round(Duration::from_secs(1), &Usage::default());
        measured.begin_round();
        measured.record(BenchAction::Put, Duration::ZERO, Err("no".into()));
        let seen: Vec<_> = measured
            .timeline
            .iter()
            .map(|second| (second.round, second.latency.len(), second.errors))
            .collect();
        assert_eq!(seen, [(0, 1, 0), (0, 1, 0), (1, 0, 1)]);
        assert_eq!(measured.timeline[1].began, measured.timeline[0].began + Duration::from_secs(1));
        assert_eq!((measured.count(), measured.errors, &measured.rounds[..]), (2, 1, &[2.0][..]));
        assert_eq!(
            measured.latency().value_at_quantile(0.5),
            measured.actions[&BenchAction::Get].max()
        );
    }
}
