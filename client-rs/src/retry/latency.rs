//! The usual latency of a kind of request, and from it the time after which one is hedged.
//!
//! Shape: an exponentially weighted moving average, as for TCP's round-trip time (RFC 6298).
//! Source: docs/design/requests.md#hedging; Dean and Barroso, "The Tail at Scale" (2013).

use std::time::Duration;

/// The smoothed latency of successful attempts.
#[derive(Clone, Debug, Default)]
pub struct UsualLatency {
    /// `None` before the first response.
    average: Option<Duration>,
}

impl UsualLatency {
    /// Notes how long a successful attempt has taken.
    pub fn record(&mut self, latency: Duration) {
        let average = self.average.unwrap_or(latency);
        self.average = Some((average * (SAMPLES_COUNT - 1) + latency) / SAMPLES_COUNT);
    }

    /// Returns the time after which a second node gets the request, too.
    #[must_use]
    pub fn hedge_delay(&self) -> Duration {
        match self.average {
            Some(average) => (average * LATENCIES_COUNT).max(DELAY_MIN),
            None => FIRST_DELAY,
        }
    }
}

/// The average follows about this many of the latest responses.
const SAMPLES_COUNT: u32 = 8;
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
        assert!((790..=800).contains(&usual.hedge_delay().as_millis()));
    }
}
