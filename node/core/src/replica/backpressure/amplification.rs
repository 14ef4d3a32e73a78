//! Delta amplification: limits how fast a replica hands out deltas that are much larger than their
//! operations.
//!
//! The delta of a removal contains its context, and the totals of each counter that it resets. So a
//! request of a few bytes can have a response of megabytes, which neither its link nor its
//! coordinator has counted. The queues charge only its time and its write. Each credential
//! therefore has a token bucket for these bytes.
//!
//! Units: encoded bytes. Invariant: an operation with a small delta is never refused here.

use std::time::Duration;

use shoal_protocol::id::Tenant;
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::Instant;

use crate::admission::{MEDIUM_BYTES, TenantBuckets};

#[derive(Debug)]
pub(crate) struct DeltaAmplification(TenantBuckets);

impl Default for DeltaAmplification {
    fn default() -> Self {
        Self(TenantBuckets::new(BURST))
    }
}

impl DeltaAmplification {
    /// Counts the bytes by which a delta is larger than its operation.
    ///
    /// # Errors
    /// `overloaded`: the delta must not be used.
    pub(crate) fn add(
        &mut self,
        now: Instant,
        of: Option<Tenant>,
        bytes: usize,
    ) -> Result<(), Refusal> {
        // A small read can have such a response, too.
        if bytes > MEDIUM_BYTES as usize {
            self.0
                .add(now, of.into(), Duration::from_micros(bytes as u64 / BYTES_PER_US))
                .map_err(Refusal::Request)?;
        }
        Ok(())
    }
}

/// The rate, 8 MB a second. Guess: a small part of what a link carries. A lower one refuses more
/// deletes of large objects; with a higher one, one client could crowd others out of a link.
const BYTES_PER_US: u64 = 8;
/// The bucket holds the bytes of this time.
const BURST: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_deltas_of_a_principal_wait_for_each_other_and_all_others_pass() {
        let mut limit = DeltaAmplification::default();
        let mut passes = |ms: u64, of, bytes| {
            limit.add(Instant(1_000 * ms), Some(Tenant::of(of)), bytes).is_ok()
        };
        assert!(passes(0, 1, 4 << 20) && !passes(100, 1, 64 << 10));
        assert!(
            passes(100, 1, MEDIUM_BYTES as usize)
                && passes(100, 2, 4 << 20)
                && passes(1_000, 1, 4 << 20)
        );
    }
}
