//! Retries: when to try again and when to stop. Decisions only, no I/O.
//!
//! Shape: `Attempts` manages the attempts of one request: `step` returns the next action, `ended`
//! reports the result of an attempt. `RetryBudget` limits the load from retries, `Breaker` avoids
//! failing nodes, `UsualLatency` times hedges, `backoff` draws pauses. The caller has the sockets
//! and timers, so the same code runs natively and in a browser.
//! Source: docs/design/requests.md#retries; Brooker, "Exponential Backoff And Jitter" (2015);
//! Finagle's `RetryBudget`.
//! Invariant: a request is never reported as refused if an attempt may have been stored, because
//! the application would then make it again.

mod attempts;
mod breaker;
mod budget;
mod latency;

use std::time::Duration;

use rand_core::Rng;

pub use attempts::{Attempts, End, GiveUp, Repeat, Step};
pub use breaker::Breaker;
pub use budget::RetryBudget;
pub use latency::UsualLatency;

/// Returns the pause after the `failures`-th failure in a row (from 1). Half of it is fixed, the
/// rest random.
#[must_use]
pub fn backoff(failures: u32, rng: &mut impl Rng) -> Duration {
    let doubled = BACKOFF_BASE * 2u32.saturating_pow(failures.saturating_sub(1).min(16));
    let whole = doubled.min(BACKOFF_MAX);
    let half = u64::try_from(whole.as_micros() / 2).unwrap_or(u64::MAX);
    Duration::from_micros(half + rng.next_u64() % (half + 1))
}

/// First pause. Guess: a shorter one adds load to a node that is already failing, and a longer one
/// slows down requests that meet a brief fault.
const BACKOFF_BASE: Duration = Duration::from_millis(50);
/// Longest pause, and so the longest time until a recovered node is noticed.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn pauses_double_up_to_a_bound_and_differ() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for (failures, whole) in
            [(1, BACKOFF_BASE), (2, BACKOFF_BASE * 2), (3, BACKOFF_BASE * 4), (40, BACKOFF_MAX)]
        {
            let drawn: Vec<Duration> = (0..50).map(|_| backoff(failures, &mut rng)).collect();
            assert!(drawn.iter().all(|d| (whole / 2..=whole).contains(d)), "{failures}: {drawn:?}");
            assert!(drawn.iter().any(|d| *d != drawn[0]));
        }
    }
}
