//! Sequence slots: the idempotency keys of conditional writes and transactions.
//!
//! An *idempotency key* lets replicas recognize a repeated write. It consists of a slot number and
//! a timestamp (the *stamp*). A stored key cannot keep the result of every write, so it keeps that
//! of the latest write of each slot. A sender therefore uses the lowest slot that has no open
//! write, and the stored results grow with the concurrent writers, not with the writes. Nodes do
//! the same for the HTTP requests that name no idempotency key. Source:
//! docs/design/conditional-writes.md#idempotency-keys.
//! Source: docs/design/conditional-writes.md#idempotency-keys.
//! Invariant: the stamps of a slot grow, because replicas take an older stamp for an old request.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use shoal_protocol::address::Place;
use shoal_protocol::conditional::{IdempotencyKey, Stamp};
use shoal_protocol::time::WallTime;

/// The sequence slots of one sender.
#[derive(Debug)]
pub struct SequenceSlots(Mutex<SlotTable>);

#[derive(Debug)]
struct SlotTable {
    first: u64,
    last_stamp: Stamp,
    /// Which slots have an open write, for each key that has any. Transactions share the entry
    /// `None`, because their slot chooses the key that keeps their result.
    taken: BTreeMap<Option<Place>, Vec<bool>>,
}

/// A sequence slot, until it is dropped at the end of its write.
#[derive(Debug)]
pub struct TakenSlot<'a> {
    slots: &'a SequenceSlots,
    place: Option<Place>,
    index: usize,
    /// The idempotency key for the write.
    pub idempotency_key: IdempotencyKey,
}

impl SequenceSlots {
    /// Creates slots that begin at a random number.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        Self(Mutex::new(SlotTable { first: random, last_stamp: Stamp(0), taken: BTreeMap::new() }))
    }

    /// Takes a slot for a write to one key.
    pub fn for_write(&self, place: &Place, now: WallTime) -> TakenSlot<'_> {
        self.take(Some(place.clone()), now)
    }

    /// Takes a slot for a transaction.
    pub fn for_transaction(&self, now: WallTime) -> TakenSlot<'_> {
        self.take(None, now)
    }

    fn take(&self, place: Option<Place>, now: WallTime) -> TakenSlot<'_> {
        let mut table = self.table();
        // The clock was set back. Keys would refuse further stamps of these slots as too far ahead.
        // So the sender moves on to fresh slots.
        if table.last_stamp > Stamp::of(WallTime(now.0.saturating_add(CLOCK_BACK_MS_MAX))) {
            table.first = table.first.wrapping_add(1 << 32);
            table.last_stamp = Stamp(0);
        }
        table.last_stamp = table.last_stamp.next(now);

        let taken = table.taken.entry(place.clone()).or_default();
        let index = taken.iter().position(|is_taken| !is_taken).unwrap_or(taken.len());
        taken.resize(taken.len().max(index + 1), false);
        taken[index] = true;

        let slot = table.first.wrapping_add(index as u64);
        TakenSlot {
            slots: self,
            place,
            index,
            idempotency_key: IdempotencyKey { slot, stamp: table.last_stamp },
        }
    }

    fn table(&self) -> MutexGuard<'_, SlotTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TakenSlot<'_> {
    fn drop(&mut self) {
        let mut table = self.slots.table();
        let Some(taken) = table.taken.get_mut(&self.place) else { return };
        taken[self.index] = false;
        if !taken.contains(&true) {
            table.taken.remove(&self.place);
        }
    }
}

/// How far the clock may go back before the slots are replaced. Replicas accept any number of
/// stamps that are this far ahead, but only few beyond that.
const CLOCK_BACK_MS_MAX: u64 = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_used_again_with_a_greater_stamp_unless_the_clock_has_gone_back() {
        let slots = SequenceSlots::new(7);
        let next = |now| slots.for_transaction(WallTime(now)).idempotency_key;
        let first = next(5_000);
        let open = slots.for_transaction(WallTime(5_000));
        assert_eq!([first.slot, open.idempotency_key.slot, next(5_000).slot], [7, 7, 8]);
        assert!(first.stamp < open.idempotency_key.stamp);

        drop(open);
        let after_step = next(1_000);
        assert!(after_step.slot > 8 && after_step.stamp == Stamp::of(WallTime(1_000)));
    }
}
