//! Hedged reads: a read asks one more replica when a response takes longer than 95 % of the recent
//! ones did.
//!
//! Shape: the last `SAMPLES_COUNT` latencies in a ring buffer, for all replicas together and for
//! each one. The percentile is computed again after every `REFRESH_COUNT` samples. Units:
//! `Duration` on the monotonic clock. Source: Dean & Barroso, The Tail at Scale (2013), hedged
//! requests.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;

/// Recent latencies of replica reads.
#[derive(Debug, Default)]
pub(crate) struct Hedge {
    all: Latencies,
    by_node: SortedMap<NodeId, Latencies>,
}

impl Hedge {
    /// Adds the latency of a replica's response.
    pub(crate) fn record(&mut self, node: NodeId, latency: Duration) {
        self.all.record(latency);
        self.by_node.or_default(&node).record(latency);
    }

    /// Returns how long to wait for the replicas that were asked first.
    pub(crate) fn delay(&self) -> Duration {
        self.all.slow.unwrap_or(DELAY_FIRST)
    }

    /// Returns how long to wait before `next` is asked. If the preferred replica is always slow,
    /// most latencies are its own, and only those of `next` show that waiting is needless.
    pub(crate) fn delay_before(&self, next: NodeId) -> Duration {
        self.by_node
            .get(&next)
            .and_then(|own| own.slow)
            .map_or(self.delay(), |own| own.min(self.delay()))
    }
}

#[derive(Debug, Default)]
struct Latencies {
    samples: Vec<Duration>,
    next: usize,
    /// The 95th percentile, within the bounds of a delay.
    slow: Option<Duration>,
}

impl Latencies {
    /// Adds a sample in the place of the oldest one.
    fn record(&mut self, latency: Duration) {
        if self.samples.len() < SAMPLES_COUNT {
            self.samples.push(latency);
        } else {
            self.samples[self.next % SAMPLES_COUNT] = latency;
        }
        self.next += 1;
        if self.next.is_multiple_of(REFRESH_COUNT) {
            let mut samples = self.samples.clone();
            let (_, slow, _) = samples.select_nth_unstable(self.samples.len() * 95 / 100);
            self.slow = Some((*slow).clamp(DELAY_MIN, DELAY_MAX));
        }
    }
}

/// Latencies that are kept: enough for a stable 95th percentile, few enough to follow a change
/// within seconds.
const SAMPLES_COUNT: usize = 256;
/// Responses between two computations. Each one looks at all samples.
const REFRESH_COUNT: usize = 64;
/// The delay before anything was measured. Guess. It matters only for a node's first reads: with a
/// shorter one more of them are hedged, and with a longer one they wait longer for a slow replica.
const DELAY_FIRST: Duration = Duration::from_millis(50);
/// The shortest delay. With a shorter one, the additional replica requests cost more than they
/// save.
const DELAY_MIN: Duration = Duration::from_millis(2);
/// The longest delay: even if most replicas are slower than this, another one is asked.
const DELAY_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_follows_the_slow_tail() {
        let mut hedge = Hedge::default();
        for i in 0..100u64 {
            hedge.record(NodeId(2), Duration::from_millis(if i % 10 == 0 { 40 } else { 3 }));
        }
        assert_eq!(hedge.delay(), Duration::from_millis(40));
        for _ in 0..SAMPLES_COUNT {
            hedge.record(NodeId(2), Duration::from_millis(3));
        }
        assert_eq!(hedge.delay(), Duration::from_millis(3));
    }

    #[test]
    fn a_replica_that_is_always_slow_does_not_set_the_delay_before_a_quick_one() {
        let mut hedge = Hedge::default();
        let quick = Duration::from_millis(3);
        let slow = Duration::from_millis(80);
        for _ in 0..REFRESH_COUNT {
            hedge.record(NodeId(3), quick);
        }
        for _ in 0..SAMPLES_COUNT {
            hedge.record(NodeId(2), slow);
        }
        assert_eq!([2, 3, 4].map(|next| hedge.delay_before(NodeId(next))), [slow, quick, slow]);
    }
}
