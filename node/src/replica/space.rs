//! Decides which writes a disk takes when its space is scarce.
//!
//! A removal can make its row longer: it adds dots, resets of counters, and removals that wait for writes that never come.
//! So each principal may add only a little in this way, until there is enough space again.
//! Source: docs/design/storage.md#full-disks. Units: bytes of encoded objects.

use std::collections::BTreeMap;

use shoal_protocol::id::PrincipalId;
use shoal_protocol::object::{Object, merge};
use shoal_protocol::peer::Refusal;

use crate::storage::DiskSpace;

/// The bytes by which each principal has used the last space of the disk.
#[derive(Debug, Default)]
pub(super) struct LastSpace {
    /// `None` stands for repair and handoff.
    grown: BTreeMap<Option<PrincipalId>, usize>,
}

impl LastSpace {
    /// Checks that the disk has room for a delta that no replica has admitted yet. A removal must remove something as soon as space
    /// is scarce, because one of an absent key would add a row.
    pub(super) fn admit(
        &mut self,
        room: DiskSpace,
        principal: Option<PrincipalId>,
        current: &Object,
        delta: &Object,
    ) -> Result<(), Refusal> {
        check_space(room, delta)?;
        if room == DiskSpace::Enough {
            self.grown.clear();
        } else if delta.is_removal() {
            current.is_reduced_by(delta).then_some(()).ok_or(Refusal::Full)?;
            self.remove(principal, current, delta)?;
        }
        Ok(())
    }

    /// Counts the bytes by which a removal makes its row longer. One that changes nothing can be repeated without end, so it
    /// counts with its part of the log.
    pub(super) fn remove(
        &mut self,
        principal: Option<PrincipalId>,
        current: &Object,
        delta: &Object,
    ) -> Result<(), Refusal> {
        let merged = merge(current, delta);
        if merged == *current {
            return self.grow(principal, LOG_BLOCK_BYTES + delta.encode().len());
        }
        let after = merged.encode().len();
        let is_new = current.context().is_empty();
        self.grow(principal, if is_new { ROW_BYTES + after } else { after.saturating_sub(current.encode().len()) })
    }

    /// Counts the bytes by which a row becomes longer. Refuses them if the principal has added its share.
    pub(super) fn grow(&mut self, principal: Option<PrincipalId>, bytes: usize) -> Result<(), Refusal> {
        if bytes == 0 {
            return Ok(());
        }
        let grown = self.grown.entry(principal).or_default();
        (*grown < GROWN_BYTES_MAX).then(|| *grown += bytes).ok_or(Refusal::Full)
    }
}

/// Checks that the disk has room for a delta of this kind. A nearly full disk takes only small removals.
pub(super) fn check_space(room: DiskSpace, delta: &Object) -> Result<(), Refusal> {
    if room < DiskSpace::Low || delta.is_small_removal() { Ok(()) } else { Err(Refusal::Full) }
}

/// Bytes of disk that a delta takes in addition to its content. Guess: a row with its key and its entry in the feed.
pub(super) const ROW_BYTES: usize = 256;
/// The least space that a write can take in the log.
const LOG_BLOCK_BYTES: usize = 4_096;
/// A principal's share of the last space: the deletes of about 50,000 counters, and a thirtieth of the default ballast.
const GROWN_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::Actor;
    use shoal_protocol::object::{Mint, Operation, Totals, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    fn delta(n: u64, operation: &Operation, seen: &Object) -> Object {
        let total = Some(Totals { p: 1, n: 0 });
        bind(operation, &Mint { dot: Dot { actor: Actor(n), n: 1 }, prev: 0, hlc: Hlc(n), total }, seen).unwrap()
    }

    #[test]
    fn a_disk_that_fills_up_takes_a_delete_only_if_it_removes_something() {
        let nothing = Object::default();
        let admit = |room, current: &Object, delta: &Object| LastSpace::default().admit(room, None, current, delta);
        for room in [DiskSpace::Scarce, DiskSpace::Low, DiskSpace::None] {
            for write in [Operation::Enable, Operation::CounterAdd { by: 1 }] {
                let live = delta(1, &write, &nothing);
                let delete = delta(2, &Operation::Delete, &live);
                assert_eq!(admit(room, &live, &delete), Ok(()));
                assert_eq!(admit(room, &merge(&live, &delete), &delete), Ok(()), "a repetition");
                assert_eq!(admit(room, &nothing, &delete), Err(Refusal::Full));
            }
        }
        assert_eq!(admit(DiskSpace::Enough, &nothing, &delta(1, &Operation::Delete, &nothing)), Ok(()));
    }

    #[test]
    fn a_removal_cannot_be_repeated_without_end() {
        let live = delta(1, &Operation::Enable, &Object::default());
        let (delete, mut space) = (delta(2, &Operation::Delete, &live), LastSpace::default());
        assert!((0..1_000).any(|_| space.admit(DiskSpace::Low, None, &merge(&live, &delete), &delete).is_err()));
    }

    #[test]
    fn removals_that_make_rows_longer_are_limited_for_each_principal() {
        let [counter, value] =
            [Operation::CounterAdd { by: 1 }, Operation::Put { value: Value::json("1".repeat(100)) }]
                .map(|write| delta(1, &write, &Object::default()));
        let mut space = LastSpace::default();
        let mut deletes = |room, principal, live: &Object| {
            space.admit(room, Some(PrincipalId(principal)), live, &delta(2, &Operation::Delete, live)).is_ok()
        };
        assert!((0..GROWN_BYTES_MAX).any(|_| !deletes(DiskSpace::Scarce, 1, &counter)));
        assert!(deletes(DiskSpace::None, 1, &value), "this delete frees space");
        assert!(deletes(DiskSpace::None, 2, &counter));
        assert!(deletes(DiskSpace::Enough, 1, &counter) && deletes(DiskSpace::Scarce, 1, &counter));
    }
}
