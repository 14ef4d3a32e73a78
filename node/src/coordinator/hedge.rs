//! Decides when a read asks one more replica: when an answer takes longer than 95 % of the recent ones did.
//!
//! Shape: the last `SAMPLES_COUNT` latencies in a ring buffer. The percentile is computed again after every
//! `REFRESH_COUNT` samples. Units: `Duration` on the monotonic clock. Source: Dean & Barroso, The Tail at
//! Scale (2013), hedged requests.

use std::time::Duration;

/// Recent latencies of replica reads.
#[derive(Debug)]
pub(crate) struct Hedge {
    samples: Vec<Duration>,
    next: usize,
    delay: Duration,
}

impl Hedge {
    pub(crate) fn new() -> Self {
        Self { samples: Vec::new(), next: 0, delay: DELAY_FIRST }
    }

    /// Adds the latency of a replica's answer.
    pub(crate) fn record(&mut self, latency: Duration) {
        if self.samples.len() < SAMPLES_COUNT {
            self.samples.push(latency);
        } else {
            self.samples[self.next % SAMPLES_COUNT] = latency;
        }
        self.next += 1;
        if self.next.is_multiple_of(REFRESH_COUNT) {
            let mut samples = self.samples.clone();
            let (_, slow, _) = samples.select_nth_unstable(self.samples.len() * 95 / 100);
            self.delay = (*slow).clamp(DELAY_MIN, DELAY_MAX);
        }
    }

    /// Returns how long to wait for the replicas that were asked first.
    pub(crate) fn delay(&self) -> Duration {
        self.delay
    }
}

/// Latencies that are kept: enough for a stable 95th percentile, few enough to follow a change within
/// seconds.
const SAMPLES_COUNT: usize = 256;
/// Answers between two computations. Each one looks at all samples.
const REFRESH_COUNT: usize = 64;
/// The delay before anything was measured. Guess, to be measured by the benchmarks.
const DELAY_FIRST: Duration = Duration::from_millis(50);
/// The shortest delay. With a shorter one, the additional questions cost more than they save.
const DELAY_MIN: Duration = Duration::from_millis(2);
/// The longest delay: even if most replicas are slower than this, another one is asked.
const DELAY_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_follows_the_slow_tail() {
        let mut hedge = Hedge::new();
        for i in 0..100u64 {
            hedge.record(Duration::from_millis(if i % 10 == 0 { 40 } else { 3 }));
        }
        assert_eq!(hedge.delay(), Duration::from_millis(40));
        for _ in 0..SAMPLES_COUNT {
            hedge.record(Duration::from_millis(3));
        }
        assert_eq!(hedge.delay(), Duration::from_millis(3));
    }
}
