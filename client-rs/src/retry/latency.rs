//! The usual latency of a kind of request, and from it the time after which one is hedged.
//!
//! Shape: the median of the latest responses. A mean would not do. If one of three nodes responds
//! after 400 ms and the others after 1 ms, four times the mean is over 500 ms. No request to the
//! slow node would be hedged, so the client would never leave it.
//! Source: docs/design/requests.md#hedging; Dean and Barroso, "The Tail at Scale" (2013).

use std::time::Duration;

/// The usual latency of successful attempts.
#[derive(Clone, Debug, Default)]
pub struct UsualLatency {
    /// The latest samples, as a ring.
    samples: [Duration; SAMPLES_COUNT],
    recorded_count: usize,
}

impl UsualLatency {
    /// Notes how long a successful attempt has taken.
    pub const fn record(&mut self, latency: Duration) {
        self.samples[self.recorded_count % SAMPLES_COUNT] = latency;
        self.recorded_count = self.recorded_count.wrapping_add(1);
    }

    /// Returns the time after which a second node gets the request, too.
    #[must_use]
    pub fn hedge_delay(&self) -> Duration {
        match self.median() {
            Some(median) => (median * LATENCIES_COUNT).max(DELAY_MIN),
            None => FIRST_DELAY,
        }
    }

    /// Returns the median, or the lower of two. `None` before the first response.
    fn median(&self) -> Option<Duration> {
        let count = self.recorded_count.min(SAMPLES_COUNT);
        let middle = count.checked_sub(1)? / 2;
        let mut sorted = self.samples;
        sorted[..count].sort_unstable();
        Some(sorted[middle])
    }
}

/// The number of responses that are remembered. More would follow a change of the load later.
const SAMPLES_COUNT: usize = 8;
/// A request is hedged after this many usual latencies.
const LATENCIES_COUNT: u32 = 4;
/// A healthy node is often this late, for example while it syncs or waits for a processor.
const DELAY_MIN: Duration = Duration::from_millis(20);
/// The delay of a new client. Guess: longer than a request within a region. With less, the first
/// requests are often sent twice. With more, they wait longer at a node that hangs.
const FIRST_DELAY: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_follows_the_latency_and_has_a_floor() {
        let mut usual = UsualLatency::default();
        assert_eq!(usual.hedge_delay(), FIRST_DELAY);
        usual.record(Duration::from_millis(1));
        assert_eq!(usual.hedge_delay(), DELAY_MIN);

        for _ in 0..100 {
            usual.record(Duration::from_millis(200));
        }
        assert_eq!(usual.hedge_delay(), Duration::from_millis(800));
    }

    #[test]
    fn the_responses_of_one_slow_node_of_three_do_not_raise_the_delay() {
        let mut usual = UsualLatency::default();
        usual.record(Duration::from_millis(400));
        for millis in [1, 1, 400].repeat(10) {
            usual.record(Duration::from_millis(millis));
            assert_eq!(usual.hedge_delay(), DELAY_MIN);
        }
    }
}
