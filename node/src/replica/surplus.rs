//! Limits how fast a replica binds operations whose deltas are much larger than they are.
//!
//! A removal contains the context of its object, and a floor for each counter that it resets. So an operation of a
//! few bytes can write megabytes, which the coordinator has not counted for its client.
//! Shape: a leaky bucket for this *surplus*. Units: bytes of weight.
//! Invariant: an empty bucket takes any delta, and large deltas leave room for smaller ones.

use std::time::Duration;

use shoal_protocol::error::RequestError;
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Surplus {
    empty_at: Instant,
}

impl Surplus {
    /// Counts the bytes by which a delta is larger than its operation.
    ///
    /// # Errors
    /// `overloaded`: the delta must not be used. The client can try again.
    pub(super) fn admit(&mut self, now: Instant, bytes: usize) -> Result<(), Refusal> {
        if bytes <= FREE_BYTES {
            return Ok(());
        }
        let begins = self.empty_at.max(now);
        let waits = begins.since(now);
        let takes = Duration::from_micros(bytes as u64 / BYTES_PER_US);
        if !waits.is_zero() && waits + 2 * takes > BURST {
            let retry_after_ms = u32::try_from(waits.min(takes).as_millis()).unwrap_or(u32::MAX);
            return Err(Refusal::Request(RequestError::Overloaded { retry_after_ms }));
        }
        self.empty_at = begins + takes;
        Ok(())
    }
}

/// A surplus of this size is not counted. It is that of a key with about a thousand writers.
const FREE_BYTES: usize = 32 << 10;
/// The rate, 8 MB a second. Guess: a small part of what a disk writes.
const BYTES_PER_US: u64 = 8;
/// The bucket holds the bytes of this time.
const BURST: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_deltas_wait_for_each_other_and_smaller_ones_pass() {
        let mut surplus = Surplus::default();
        let mut admits = |now, bytes| surplus.admit(now, bytes).is_ok();
        assert_eq!((0..1_000).filter(|_| admits(Instant(0), 4 << 20)).count(), 1);
        assert!(admits(Instant(0), 256 << 10));
        assert!((0..1_000).all(|_| admits(Instant(0), FREE_BYTES)));
        assert!(admits(Instant(0) + BURST, 4 << 20));
    }
}
