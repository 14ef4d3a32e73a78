//! Decides which writes a disk takes when its space is scarce.
//!
//! Each tenant may then add only a share of content, so that one cannot take the rest of the disk
//! from all others. When space is lower still, only removals are taken.
//!
//! Even a removal can make its row larger: it adds dots to the context, resets of counters, and
//! removals that wait for writes that never come. So each tenant may add only a little in this way,
//! until there is enough space again.
//!
//! The store keeps a *ballast* file, which it gives up when the disk is full so that it can still
//! delete rows.
//! Source: docs/design/storage.md#full-disks. Units: bytes of encoded objects.

use shoal_protocol::id::Tenant;
use shoal_protocol::object::{Object, merge};
use shoal_protocol::peer::Refusal;
use shoal_storage::{DiskSpace, RowKey, Store};

use crate::admission::Shares;

/// A write to one row, with the state of the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowWrite<'a> {
    tenant: Option<Tenant>,
    key: &'a RowKey,
    free_space: DiskSpace,
    is_lww: bool,
}

impl<'a> RowWrite<'a> {
    pub(crate) fn new(tenant: Option<Tenant>, key: &'a RowKey, store: &Store) -> Self {
        Self {
            tenant,
            key,
            free_space: store.free_space(),
            is_lww: store.free_space() >= DiskSpace::Scarce && store.is_lww(key),
        }
    }
}

/// The bytes by which each tenant has used the last space of the disk.
#[derive(Debug, Default)]
pub(crate) struct LastSpace {
    /// By removals.
    grown: Shares,
    /// By other writes.
    added: Shares,
}

impl LastSpace {
    /// Checks that the disk has free space for a delta that no replica has validated yet. A removal
    /// must remove something as soon as space is scarce, because one of an absent key would add a
    /// row.
    pub(crate) fn admit(
        &mut self,
        write: RowWrite<'_>,
        current: &Object,
        delta: &Object,
    ) -> Result<(), Refusal> {
        let RowWrite { tenant, key, free_space, is_lww } = write;
        check_space(free_space, delta)?;
        if free_space < DiskSpace::Scarce {
            Ok(())
        } else if delta.is_removal() {
            current.is_reduced_by(delta).then_some(()).ok_or(Refusal::Full)?;
            self.remove(key, tenant, current, delta)
        } else {
            let mut merged = merge(current, delta);
            if is_lww {
                merged.prune_lww();
            }
            self.add(
                tenant,
                key,
                (!current.context().is_empty()).then(|| current.encode().len()),
                merged.encode().len(),
            )
        }
    }

    /// Counts the growth of a row whose object had `before` bytes, if it existed. Refuses it if the
    /// tenant is stopped.
    pub(crate) fn add(
        &mut self,
        tenant: Option<Tenant>,
        key: &RowKey,
        before: Option<usize>,
        after: usize,
    ) -> Result<(), Refusal> {
        // The names are in the row and in the feed.
        let bytes = before.map_or(ROW_BYTES + 2 * key.as_bytes().len() + after, |before| {
            after.saturating_sub(before)
        });
        if bytes > 0 && self.is_stopped(tenant) {
            return Err(Refusal::Full);
        }
        self.added.add(tenant, bytes);
        Ok(())
    }

    /// Returns whether a tenant or its credential has added its share.
    pub(crate) fn is_stopped(&self, tenant: Option<Tenant>) -> bool {
        let added = self.added.of(tenant);
        added.subject >= ADDED_BYTES_MAX || added.credential >= 2 * ADDED_BYTES_MAX
    }

    /// Renews all shares if there is enough space again.
    pub(crate) fn follow(&mut self, free_space: DiskSpace) {
        if free_space < DiskSpace::Scarce {
            (self.grown, self.added) = Default::default();
        }
    }

    /// Counts the bytes by which a removal makes its row larger. One that changes nothing can be
    /// repeated without end, so it counts with its part of the WAL.
    pub(crate) fn remove(
        &mut self,
        key: &RowKey,
        tenant: Option<Tenant>,
        current: &Object,
        delta: &Object,
    ) -> Result<(), Refusal> {
        let merged = merge(current, delta);
        if merged == *current {
            return self.grow(tenant, WAL_BLOCK_BYTES + delta.encode().len());
        }
        let after = merged.encode().len();
        if current.context().is_empty() {
            return self.grow(tenant, ROW_BYTES + after);
        }
        let before = current.encode().len();
        // The row's entry in the table of expiries can move to another page.
        let moved = if merged.expiring().is_empty() { 0 } else { 2 * key.as_bytes().len() };
        // Its entry for tombstone GC is paid first from what the removal frees.
        let noted =
            if merged.purge_day() == current.purge_day() { 0 } else { key.as_bytes().len() };
        self.grow(tenant, moved + (after + noted).saturating_sub(before))
    }

    /// Counts the bytes by which a row becomes larger. Refuses them if the tenant has added its
    /// share.
    pub(crate) fn grow(&mut self, tenant: Option<Tenant>, bytes: usize) -> Result<(), Refusal> {
        if bytes == 0 {
            return Ok(());
        }
        let grown = self.grown.of(tenant);
        let has_share = grown.subject < GROWN_BYTES_MAX && grown.credential < 4 * GROWN_BYTES_MAX;
        has_share.then(|| self.grown.add(tenant, bytes.max(GROWTH_BYTES_MIN))).ok_or(Refusal::Full)
    }
}

/// Checks that the disk has free space for a delta of this kind. A nearly full disk takes only
/// small removals.
pub(crate) fn check_space(free_space: DiskSpace, delta: &Object) -> Result<(), Refusal> {
    if free_space < DiskSpace::Low || delta.is_small_removal() {
        Ok(())
    } else {
        Err(Refusal::Full)
    }
}

/// Bytes of disk that a delta takes in addition to its content. Guess: a row with its key and its
/// entry in the feed. With less, many tiny writes could take far more than their share; with more,
/// a tenant would be stopped while it has used little.
pub(crate) const ROW_BYTES: usize = 256;
/// The least space that a write can take in the WAL.
const WAL_BLOCK_BYTES: usize = 4_096;
/// The least bytes that a growing row counts. One byte can split a full page, and a share of such
/// splits must fit into the default ballast.
const GROWTH_BYTES_MIN: usize = 128;
/// A tenant's share of the last space: the deletes of about 8,000 counters, and a thirtieth of the
/// default ballast.
const GROWN_BYTES_MAX: usize = 1 << 20;
/// A tenant's share of content. A credential that uses its two shares at three replicas fills 3/8
/// of the default reserve.
const ADDED_BYTES_MAX: usize = 16 * GROWN_BYTES_MAX;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, KeyspaceId, Partition, ReplicationClass};
    use shoal_protocol::object::{Mint, Operation, Totals, Value, bind};
    use shoal_protocol::time::{Hlc, WallTime};

    use super::*;

    fn key() -> RowKey {
        let place = Place { keyspace: KeyspaceId(1), collection: "".into(), key: "key".into() };
        RowKey::new(Partition { class: ReplicationClass::new(3, 2, 2), index: 1 }, &place)
    }

    const fn write_to(key: &RowKey, free_space: DiskSpace, tenant: u64) -> RowWrite<'_> {
        RowWrite { tenant: Some(Tenant::of(tenant)), key, free_space, is_lww: false }
    }

    fn delta(n: u64, operation: &Operation, seen: &Object) -> Object {
        let total = Some(Totals { p: 1, n: 0 });
        bind(
            operation,
            &Mint { dot: Dot { actor: Actor(n), n: 1 }, prev: 0, hlc: Hlc(n), total },
            seen,
        )
        .unwrap()
    }

    #[test]
    fn a_disk_that_fills_up_takes_a_delete_only_if_it_removes_something() {
        let nothing = Object::default();
        let admit = |free_space, current: &Object, delta: &Object| {
            LastSpace::default().admit(write_to(&key(), free_space, 1), current, delta)
        };
        for free_space in [DiskSpace::Scarce, DiskSpace::Low, DiskSpace::None] {
            for write in [Operation::Enable, Operation::CounterAdd { by: 1 }] {
                let live = delta(1, &write, &nothing);
                let delete = delta(2, &Operation::Delete, &live);
                assert_eq!(admit(free_space, &live, &delete), Ok(()));
                assert_eq!(
                    admit(free_space, &merge(&live, &delete), &delete),
                    Ok(()),
                    "a repetition"
                );
                assert_eq!(admit(free_space, &nothing, &delete), Err(Refusal::Full));
            }
        }
        assert_eq!(
            admit(DiskSpace::Enough, &nothing, &delta(1, &Operation::Delete, &nothing)),
            Ok(())
        );
    }

    #[test]
    fn a_removal_cannot_be_repeated_without_end() {
        let live = delta(1, &Operation::Enable, &Object::default());
        let delete = delta(2, &Operation::Delete, &live);
        let mut space = LastSpace::default();
        assert!((0..1_000).any(|_| {
            space
                .admit(write_to(&key(), DiskSpace::Low, 1), &merge(&live, &delete), &delete)
                .is_err()
        }));
    }

    #[test]
    fn removals_that_move_the_expiry_of_a_row_are_limited() {
        let put = |n, field: &str| {
            let value = Value { expires_at: Some(WallTime(n)), ..Value::json("1".repeat(100)) };
            let update = Operation::MapUpdate {
                field: field.into(),
                operation: Box::new(Operation::Put { value }),
            };
            delta(n, &update, &Object::default())
        };
        let map = merge(&put(1, "a"), &put(2, "b"));
        let mut space = LastSpace::default();
        let mut is_taken = |removal: &Operation| {
            space
                .admit(write_to(&key(), DiskSpace::Scarce, 1), &map, &delta(3, removal, &map))
                .is_ok()
        };
        assert!((0..100_000).any(|_| !is_taken(&Operation::MapRemove { field: "a".into() })));
        assert!(is_taken(&Operation::Delete));
    }

    #[test]
    fn removals_that_free_less_than_their_entry_for_tombstone_gc_are_limited() {
        let key =
            RowKey::new(key().partition(), &Place { key: "k".repeat(500).into(), ..key().place() });
        let live =
            delta(1, &Operation::Put { value: Value::json("1".repeat(100)) }, &Object::default());
        let delete = delta(2, &Operation::Delete, &live);
        let mut space = LastSpace::default();
        assert!(
            (0..5_000).any(|_| space
                .admit(write_to(&key, DiskSpace::Scarce, 1), &live, &delete)
                .is_err())
        );
    }

    #[test]
    fn removals_that_make_rows_larger_are_limited_for_each_principal() {
        let counter = delta(1, &Operation::CounterAdd { by: 1 }, &Object::default());
        let value =
            delta(1, &Operation::Put { value: Value::json("1".repeat(100)) }, &Object::default());
        let mut space = LastSpace::default();
        let mut deletes = |free_space, tenant, live: &Object| {
            space
                .admit(
                    write_to(&key(), free_space, tenant),
                    live,
                    &delta(2, &Operation::Delete, live),
                )
                .is_ok()
        };
        assert!((0..=GROWN_BYTES_MAX / GROWTH_BYTES_MIN).any(|_| !deletes(
            DiskSpace::Scarce,
            1,
            &counter
        )));
        assert!(deletes(DiskSpace::None, 1, &value), "this delete frees space");
        assert!(deletes(DiskSpace::None, 2, &counter));
        space.follow(DiskSpace::Enough);
        assert_eq!(space.grow(Some(Tenant::of(1)), 1), Ok(()));
    }

    #[test]
    fn a_tenant_that_fills_a_scarce_disk_may_only_overwrite_and_remove_and_others_go_on() {
        // A value that has expired takes space, too.
        let value = Value { expires_at: Some(WallTime(0)), ..Value::json("1".repeat(1 << 20)) };
        let replace = Operation::Replace { value };
        let nothing = Object::default();
        let key = key();
        let row = delta(1, &replace, &nothing);
        let mut space = LastSpace::default();
        let mut taken_count = |credential, subject, current: &Object, delta: &Object| {
            let write = RowWrite {
                tenant: Some(Tenant { subject, ..Tenant::of(credential) }),
                ..write_to(&key, DiskSpace::Scarce, 0)
            };
            (0..20).filter(|_| space.admit(write, current, delta).is_ok()).count()
        };
        assert_eq!([1, 2, 3].map(|subject| taken_count(1, subject, &nothing, &row)), [16, 16, 0]);
        assert_eq!(taken_count(1, 1, &row, &delta(2, &Operation::Delete, &row)), 20);
        assert_eq!(taken_count(2, 0, &row, &delta(2, &replace, &row)), 20);
    }
}
