//! A circuit breaker for each node: after several failures in a row the node is not used for a
//! while, and then probed.
//!
//! Shape: closed -> (failures) -> open until a time -> one probe -> closed, or open for longer. The
//! breaker only orders nodes. It never forbids the last one: the client never gives up a configured
//! node (docs/design/requests.md#retries).

use rand_core::Rng;
use shoal_protocol::time::Instant;

use super::backoff;

/// Recent failures of one node.
#[derive(Clone, Debug, Default)]
pub struct Breaker {
    failures: u32,
    open_until: Option<Instant>,
}

impl Breaker {
    /// Returns whether a request may use the node now. After the pause, only the first caller may,
    /// as a probe.
    pub fn admit(&mut self, now: Instant, rng: &mut impl Rng) -> bool {
        match self.open_until {
            None => true,
            Some(until) if now < until => false,
            // Begin the next pause now, so that no other caller probes at the same time.
            Some(_) => {
                self.open_until = Some(now + backoff(self.failures, rng));
                true
            }
        }
    }

    /// Returns when the node may be tried again; `None` if the breaker is closed.
    #[must_use]
    pub const fn open_until(&self) -> Option<Instant> {
        self.open_until
    }

    /// Notes that the node responded.
    pub fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// Notes that the node did not respond to a request.
    pub fn failed(&mut self, now: Instant, rng: &mut impl Rng) {
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            self.open_until = Some(now + backoff(self.failures, rng));
        }
    }

    /// Notes that a connection failed or ended. This opens the breaker at once.
    pub fn disconnected(&mut self, now: Instant, rng: &mut impl Rng) {
        self.failures = self.failures.saturating_add(1);
        self.open_until = Some(now + backoff(self.failures, rng));
    }
}

/// Consecutive requests without a response after which a connected node is not used for a while.
const FAILURES_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand_chacha::ChaCha8Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn an_open_breaker_allows_one_probe_and_closes_after_its_success() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut breaker = Breaker::default();
        let start = Instant(1);
        for _ in 0..FAILURES_MAX {
            assert!(breaker.admit(start, &mut rng));
            breaker.failed(start, &mut rng);
        }
        assert!(!breaker.admit(start, &mut rng));
        let later = start + Duration::from_secs(10);
        assert!(breaker.admit(later, &mut rng));
        assert!(!breaker.admit(later, &mut rng));
        breaker.succeeded();
        assert!(breaker.admit(later, &mut rng));
    }

    #[test]
    fn a_lost_connection_opens_the_breaker_at_once() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut breaker = Breaker::default();
        breaker.disconnected(Instant(1), &mut rng);
        assert!(!breaker.admit(Instant(1), &mut rng));
        assert!(breaker.open_until().is_some_and(|until| until > Instant(1)));
    }
}
