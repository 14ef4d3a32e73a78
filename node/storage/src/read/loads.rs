//! Reads of rows for requests that need their objects.
//!
//! Invariant: the number of simultaneous reads is limited so that objects of the largest size still
//! fit into the store's memory, unless that would leave a disk idle. Other reads wait in order. A
//! key has one read at a time, so reads can end in any order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::freshness::{Committed, Freshness};
use crate::budget::StoreBudget;
use crate::effect::{StoreEffect, push_load};
use crate::invariants::{Violation, ensure, ensure_count};
use crate::key::RowKey;

#[derive(Debug)]
pub(crate) struct Loads {
    wanted: BTreeSet<RowKey>,
    waiting: VecDeque<RowKey>,
    reading: BTreeMap<RowKey, Freshness>,
    reading_count_max: usize,
    /// Reads since the store was created.
    pub(crate) count: u64,
}

impl Loads {
    pub(crate) fn new(budget: StoreBudget) -> Self {
        let reading_count_max =
            (budget.bytes / OBJECT_BYTES).max((budget.bytes / USUAL_BYTES).min(QUEUE_DEPTH)) + 1;
        Self {
            wanted: BTreeSet::new(),
            waiting: VecDeque::new(),
            reading: BTreeMap::new(),
            reading_count_max,
            count: 0,
        }
    }

    /// Requests the row of `key`, unless it is already being read.
    pub(crate) fn want(&mut self, key: &RowKey, out: &mut Vec<StoreEffect>) {
        if self.wanted.insert(key.clone()) {
            self.count += 1;
            self.waiting.push_back(key.clone());
            self.advance(out);
        }
    }

    /// Returns the state of the read of `key`, if one has begun.
    pub(crate) fn reading(&mut self, key: &RowKey) -> Option<&mut Freshness> {
        self.reading.get_mut(key)
    }

    pub(crate) fn is_reading(&self) -> bool {
        !self.reading.is_empty()
    }

    pub(crate) fn touch(&mut self, committed: &Committed<'_>) {
        for (key, freshness) in self.reading.iter_mut() {
            freshness.touch(committed.has(key));
        }
    }

    /// Notes that `key` was read.
    pub(crate) fn done(&mut self, key: &RowKey) {
        self.wanted.remove(key);
        self.reading.remove(key);
    }

    /// Starts as many waiting reads as the limit allows.
    pub(crate) fn advance(&mut self, out: &mut Vec<StoreEffect>) {
        while self.reading.len() < self.reading_count_max {
            let Some(key) = self.waiting.pop_front() else { return };
            self.reading.insert(key.clone(), Freshness::default());
            push_load(key, out);
        }
    }

    /// Drops all reads.
    pub(crate) fn clear(&mut self) {
        self.wanted.clear();
        self.waiting.clear();
        self.reading.clear();
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        let mut keys: Vec<_> = self.reading.keys().chain(&self.waiting).collect();
        keys.sort_unstable();
        ensure("each wanted row is read once", self.wanted.iter().eq(keys))?;
        ensure_count(
            "row reads in flight",
            self.reading.len(),
            self.wanted.len().min(self.reading_count_max),
        )
    }
}

/// Largest size of one object by default.
const OBJECT_BYTES: usize = 4 << 20;
/// Reads that keep a disk busy. A small store allows them if objects of `USUAL_BYTES` fit. Larger
/// ones do not arrive all at once, because a load returns only one of them and the host runs few
/// loads.
const QUEUE_DEPTH: usize = 32;
const USUAL_BYTES: usize = 128 << 10;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};

    use super::*;
    use crate::effect::ReadEffect;
    use crate::invariants::tests::broken;

    #[test]
    fn no_more_rows_are_read_at_once_than_fit_into_memory() {
        let partition = Partition { class: ReplicationClass::new(3, 2, 2), index: 1 };
        let key = |number: u8| {
            let place = Place {
                keyspace: KeyspaceId(1),
                collection: Bytes::new(),
                key: vec![number].into(),
            };
            RowKey::new(partition, &place)
        };
        let read = |out: &mut Vec<StoreEffect>| match out.pop() {
            Some(StoreEffect::Reads(ReadEffect::Load { keys })) => keys,
            _ => Vec::new(),
        };

        let mut loads = Loads::new(StoreBudget { bytes: USUAL_BYTES, wal_bytes: 1 });
        let mut out = Vec::new();
        for number in (1..=4).chain(1..=4) {
            loads.want(&key(number), &mut out);
        }
        assert_eq!((read(&mut out), loads.count), (vec![key(1), key(2)], 4));

        loads.done(&key(1));
        loads.done(&key(1));
        loads.advance(&mut out);
        assert_eq!(read(&mut out), [key(3)]);
        assert!(loads.reading(&key(3)).is_some() && loads.reading(&key(1)).is_none());

        loads.clear();
        loads.want(&key(4), &mut out);
        assert_eq!(read(&mut out), [key(4)]);
    }

    #[test]
    fn a_store_with_little_memory_can_keep_a_disk_busy() {
        let count_max = |mib: usize| {
            Loads::new(StoreBudget { bytes: mib << 20, wal_bytes: 1 }).reading_count_max
        };
        assert_eq!([4, 128, 256].map(count_max), [33, 33, 65]);
    }

    #[test]
    fn a_lost_read_and_one_above_the_limit_are_reported() {
        assert_eq!(broken(|store| store.loads.reading.clear()), "each wanted row is read once");
        assert_eq!(broken(|store| store.loads.reading_count_max = 0), "row reads in flight");
    }
}
