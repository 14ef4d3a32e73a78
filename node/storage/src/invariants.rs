//! Checks of invariants: the result that all of them share, and the check of a whole store.
//!
//! Shape: each part recounts its own sums and indexes. `Store::check_invariants` adds what must
//! hold between the parts.
//! Source: docs/design/testing.md#invariants. Invariant: a check changes nothing, and equal states
//! give the same violation.

use std::fmt;

use crate::Store;

/// An invariant that does not hold. This is a defect of Shoal, never a fault of a client, a peer or
/// a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The statement that is false, or the name of the sum that is wrong.
    pub invariant: &'static str,
    /// For a sum: its cached value, and the result of the recount.
    pub counts: Option<(usize, usize)>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.counts {
            Some((cached, recounted)) => {
                write!(f, "{}: cached {cached}, recounted {recounted}", self.invariant)
            }
            None => write!(f, "expected that {}", self.invariant),
        }
    }
}

impl std::error::Error for Violation {}

/// Checks a statement.
///
/// # Errors
/// It is false.
pub const fn ensure(invariant: &'static str, is_true: bool) -> Result<(), Violation> {
    if is_true { Ok(()) } else { Err(Violation { invariant, counts: None }) }
}

/// Checks a cached sum against its recount.
///
/// # Errors
/// They differ.
pub const fn ensure_count(
    sum: &'static str,
    cached: usize,
    recounted: usize,
) -> Result<(), Violation> {
    if cached == recounted {
        Ok(())
    } else {
        Err(Violation { invariant: sum, counts: Some((cached, recounted)) })
    }
}

impl Store {
    /// Checks everything that the store has in memory. This visits every entry, so only tests and
    /// the simulator call it.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        self.leases.check_invariants()?;
        self.progress.check_invariants()?;
        self.memtables.check_invariants(self.synced())?;
        self.cache.check_invariants()?;
        self.loads.check_invariants()?;

        ensure(
            "lsns come from the leased counter",
            self.progress.given() <= self.leases.last_lsn(),
        )?;
        ensure("a failed store reads no rows", self.progress.serving || !self.loads.is_reading())?;
        for memtable in self.memtables.tables().into_iter().flatten() {
            ensure("every delta is in the WAL", memtable.last() <= self.progress.appended())?;
            let is_current = memtable.iter().all(|(key, entry)| !self.cache.lacks(key, entry));
            ensure("cached objects contain their deltas", is_current)?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Context;
    use shoal_protocol::id::{Actor, KeyspaceId, Lsn, Partition, ReplicationClass};
    use shoal_protocol::object::Object;

    use super::*;
    use crate::{
        Delta, DiskSpace, LoadedRow, Memtable, Recovered, RowKey, RowRead, RowsAt, StoreBudget,
        StoreDone, StoreLeases,
    };

    pub(crate) fn row_key(name: &'static str) -> RowKey {
        let place = Place { keyspace: KeyspaceId(1), collection: "".into(), key: name.into() };
        RowKey::new(Partition { class: ReplicationClass::new(3, 2, 2), index: 1 }, &place)
    }

    fn delta(n: u64) -> Object {
        let mut context = Context::default();
        context.insert_range(Actor(1), 0, n);
        Object::of_context(context)
    }

    pub(crate) fn empty_store(bytes: usize, out: &mut Vec<crate::StoreEffect>) -> Store {
        let recovered = Recovered {
            created: true,
            cluster: None,
            leases: StoreLeases { incarnation: Actor(1), lsns_end: 0 },
            memtable: Memtable::default(),
            free_space: DiskSpace::Enough,
            rows: RowsAt::default(),
            blobs: [].into(),
            damaged_records: 0,
        };
        Store::new(StoreBudget { bytes, wal_bytes: bytes }, recovered, out)
    }

    /// Returns a store in which "a" is cached and has an unsynced delta, and "b" is being read.
    pub(crate) fn busy_store() -> Store {
        let out = &mut Vec::new();
        let mut store = empty_store(1 << 20, out);
        store.visible(&row_key("a"), out);
        let rows = vec![LoadedRow { key: row_key("a"), row: Some(RowRead::Absent) }];
        store.handle(StoreDone::Loaded { rows, at: RowsAt::default() }, out, &mut Vec::new());
        store.apply(&row_key("a"), &delta(1), delta(1).encode(), out);
        store.visible(&row_key("b"), out);
        store
    }

    /// Returns the invariant that `corrupt` breaks in `busy_store`.
    pub(crate) fn broken(corrupt: fn(&mut Store)) -> &'static str {
        let mut store = busy_store();
        assert_eq!(store.check_invariants(), Ok(()));
        corrupt(&mut store);
        store.check_invariants().unwrap_err().invariant
    }

    fn join_past_the_cache(store: &mut Store) {
        let delta =
            Delta { object: &delta(2), bytes: &delta(2).encode(), lsn: Lsn(1), heals: false };
        store.memtables.join(&row_key("a"), delta, None);
    }

    #[test]
    fn parts_of_a_store_that_disagree_are_reported() {
        assert_eq!(
            broken(|store| store.progress.append(Lsn(2))),
            "lsns come from the leased counter"
        );
        assert_eq!(broken(|store| store.progress.append(Lsn(0))), "every delta is in the WAL");
        assert_eq!(broken(|store| store.progress.serving = false), "a failed store reads no rows");
        assert_eq!(broken(join_past_the_cache), "cached objects contain their deltas");
    }
}
