//! Write amplification: limits how fast a replica binds operations whose deltas are much larger than they are.
//!
//! A removal contains its context, and a floor for each counter that it resets. So an operation of a few bytes
//! can take long and write megabytes, which the coordinator has not counted for its client.
//! Shape: each tenant has a leaky bucket for this *write amplification*. A delta counts even if it is refused
//! afterwards.
//! Units: bytes of weight.
//! Invariant: an operation with a small delta is never refused here.

use std::time::Duration;

use shoal_protocol::id::Tenant;
use shoal_protocol::object::{Object, Operation, Patch};
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::Instant;

use crate::admission::LeakyBuckets;

#[derive(Debug)]
pub(crate) struct WriteAmplification(LeakyBuckets);

impl Default for WriteAmplification {
    fn default() -> Self {
        Self(LeakyBuckets::new(BURST))
    }
}

impl WriteAmplification {
    /// Checks whether `operation` may be bound on `object` now.
    ///
    /// # Errors
    /// `overloaded`. The client can try again.
    pub(crate) fn check(
        &self,
        now: Instant,
        of: Option<Tenant>,
        operation: &Operation,
        object: &Object,
    ) -> Result<(), Refusal> {
        // Each part of a patch that removes something repeats the context.
        let repeats = |patch: &Patch| {
            let removals_count =
                patch.parts().filter(|(_, part)| !part.is_blind_put() && part.counter_by().is_none()).count();
            !patch.is_whole() && removals_count * object.context().weight() > FREE_BYTES
        };
        let is_wide = matches!(operation, Operation::Patch(patch) if repeats(patch));
        if is_wide || object.resets_more_than(operation, FREE_FLOORS_COUNT) {
            self.0.check(now, of).map_err(Refusal::Request)?;
        }
        Ok(())
    }

    /// Counts the bytes by which a delta is larger than its operation.
    ///
    /// # Errors
    /// `overloaded`: the delta must not be used.
    pub(crate) fn add(&mut self, now: Instant, of: Option<Tenant>, bytes: usize) -> Result<(), Refusal> {
        if bytes > FREE_BYTES {
            self.0.add(now, of, Duration::from_micros(bytes as u64 / BYTES_PER_US)).map_err(Refusal::Request)?;
        }
        Ok(())
    }
}

/// An operation that resets up to this many cells and fields is quick to bind, so its delta decides.
const FREE_FLOORS_COUNT: usize = 128;
/// A write amplification of this size is not counted. It is that of a key with about a thousand writers.
const FREE_BYTES: usize = 32 << 10;
/// The rate, 8 MB a second. Guess: a small part of what a disk writes.
const BYTES_PER_US: u64 = 8;
/// The bucket holds the bytes of this time.
const BURST: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::Actor;
    use shoal_protocol::object::{Mint, Totals, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    fn counter(writers_count: u64) -> Object {
        let mut counter = Object::default();
        for actor in (1..=writers_count).map(Actor::incarnation) {
            let mint = Mint { dot: Dot { actor, n: 1 }, prev: 0, hlc: Hlc(1), total: Some(Totals { p: 1, n: 0 }) };
            counter.merge_into(&bind(&Operation::CounterAdd { by: 1 }, &mint, &Object::default()).unwrap());
        }
        counter
    }

    #[test]
    fn large_deltas_of_a_principal_wait_for_each_other_and_all_others_pass() {
        let [hog, other] = [1, 2].map(|id| Some(Tenant::of(id)));
        let mut amplification = WriteAmplification::default();
        amplification.add(Instant(0), hog, 4 << 20).unwrap();
        assert!(
            amplification.add(Instant(0), hog, 64 << 10).is_err()
                && amplification.add(Instant(0), hog, FREE_BYTES).is_ok()
        );

        let may_delete =
            |ms: u64, of, object| amplification.check(Instant(1_000 * ms), of, &Operation::Delete, &object).is_ok();
        assert!(!may_delete(100, hog, counter(1_000)));
        assert!(may_delete(100, hog, counter(10)) && may_delete(100, other, counter(1_000)));
        assert!(may_delete(1_000, hog, counter(1_000)));
    }
}
