//! The order of changes in a memtable, which a reader of the change feed follows.
//!
//! Shape: for each partition whose feed was read, the keys by the lsns of their entries. So a page
//! costs what it shows, and a small partition without readers costs nothing. A large one is kept in
//! order, because sorting it at once would stall the node.
//! Invariant: the order of a partition has exactly one pair for each of its entries.

use std::collections::BTreeMap;
use std::ops::Bound;

use shoal_protocol::id::{Lsn, Partition};

use super::Memtable;
use crate::invariants::{Violation, ensure, ensure_count};
use crate::key::{RowKey, partition_bounds};
use crate::memtable::MemtableEntry;

#[derive(Clone, Debug, Default)]
pub(super) struct Orders {
    by_partition: BTreeMap<Partition, BTreeMap<Lsn, RowKey>>,
    pair_count: usize,
    /// The pairs with which the orders were built.
    built_count: usize,
}

impl Orders {
    pub(super) fn is_empty(&self) -> bool {
        self.by_partition.is_empty()
    }

    /// Returns the approximate memory of all pairs. Their entries have counted the copies of long
    /// keys.
    pub(super) const fn bytes(&self) -> usize {
        self.pair_count * PAIR_BYTES
    }

    /// Returns the part of `bytes` that writes have added.
    pub(super) const fn noted_bytes(&self) -> usize {
        self.pair_count.saturating_sub(self.built_count) * PAIR_BYTES
    }

    /// Notes that the entry of `key` has this lsn now. `before` is its last lsn, or `None` if the
    /// entry is new.
    pub(super) fn note(&mut self, key: &RowKey, before: Option<Lsn>, lsn: Lsn) {
        if self.is_empty() {
            return;
        }
        let Some(order) = self.by_partition.get_mut(&key.partition()) else { return };
        let moved = before.and_then(|before| order.remove(&before));
        self.pair_count += usize::from(moved.is_none());
        order.insert(lsn, moved.unwrap_or_else(|| key.clone()));
    }

    /// Removes the pairs of entries that leave the memtable.
    pub(super) fn forget<'a>(
        &mut self,
        entries: impl Iterator<Item = (&'a RowKey, &'a MemtableEntry)>,
    ) {
        for (key, entry) in entries {
            let removed = self
                .by_partition
                .get_mut(&key.partition())
                .and_then(|order| order.remove(&entry.lsn));
            self.pair_count -= usize::from(removed.is_some());
        }
    }
}

impl Memtable {
    /// Adds the entry of a new key.
    pub(super) fn insert(&mut self, key: &RowKey, entry: MemtableEntry) {
        self.orders.note(key, None, entry.lsn);
        self.entries.insert(key.clone(), entry);
        if self.entries.len() > UNORDERED_COUNT_MAX
            && self.entries.len_of(key.partition()) > UNORDERED_COUNT_MAX
        {
            self.put_in_order(key.partition());
        }
    }

    /// Prepares `changes` for a partition.
    pub(crate) fn put_in_order(&mut self, partition: Partition) {
        if self.orders.by_partition.contains_key(&partition) {
            return;
        }
        let entries = self.entries.range(partition_bounds(partition));
        let order: BTreeMap<_, _> = entries.map(|(key, entry)| (entry.lsn, key.clone())).collect();
        self.orders.pair_count += order.len();
        self.orders.built_count += order.len();
        self.orders.by_partition.insert(partition, order);
    }

    /// Returns the entries of a partition that changed after an lsn, in the order of their changes;
    /// at most `count_max`. This is quick after `put_in_order`.
    pub(crate) fn changes(
        &self,
        partition: Partition,
        after: Lsn,
        count_max: usize,
    ) -> Vec<(&RowKey, &MemtableEntry)> {
        let Some(order) = self.orders.by_partition.get(&partition) else {
            let entries = self.entries.range(partition_bounds(partition));
            let mut changed: Vec<_> = entries.filter(|(_, entry)| entry.lsn > after).collect();
            changed.sort_unstable_by_key(|(_, entry)| entry.lsn);
            changed.truncate(count_max);
            return changed;
        };
        let keys = order.range((Bound::Excluded(after), Bound::Unbounded)).take(count_max);
        keys.filter_map(|(_, key)| self.entries.entry(key)).collect()
    }

    pub(super) fn check_orders(&self) -> Result<(), Violation> {
        for (partition, order) in &self.orders.by_partition {
            let is_current =
                order.iter().all(|(lsn, key)| self.get(key).is_some_and(|entry| entry.lsn == *lsn));
            ensure(
                "the feed order has each entry once",
                is_current && order.len() == self.entries.len_of(*partition),
            )?;
        }
        let pairs_count = self.orders.by_partition.values().map(BTreeMap::len).sum();
        ensure_count("pairs of the feed order", self.orders.pair_count, pairs_count)
    }
}

/// Most entries of a partition without an order. Guess: sorting them takes some ten milliseconds.
/// More would stall the node when a feed is first read; with fewer, more writes pay for an order
/// that may never be read.
const UNORDERED_COUNT_MAX: usize = 1 << 14;
/// Memory of a pair in a tree whose nodes are half full.
const PAIR_BYTES: usize = 2 * size_of::<(Lsn, RowKey)>();

#[cfg(test)]
mod tests {
    use super::super::tests::{join, key};
    use super::*;

    #[test]
    fn a_large_partition_is_in_order_before_its_feed_is_read() {
        let mut memtable = Memtable::default();
        let count = UNORDERED_COUNT_MAX as u64;
        for lsn in 1..=count {
            join(&mut memtable, lsn, lsn);
        }
        assert!(memtable.orders.is_empty());
        for lsn in count + 1..=count + 9 {
            join(&mut memtable, lsn, lsn);
        }
        assert_eq!(
            memtable.orders.by_partition[&key(0).partition()].len(),
            UNORDERED_COUNT_MAX + 9
        );
    }

    /// A pair that outlived its change would cost each reader of the feed a lookup.
    #[test]
    fn a_kept_order_has_the_newest_change_of_each_entry_and_no_other() {
        let mut kept = Memtable::default();
        let partition = key(0).partition();

        for lsn in 1..=4_000 {
            if lsn == 500 {
                kept.put_in_order(partition);
            }
            if lsn % 700 == 0 {
                let _ = kept.split_end(1, 1);
            }
            if lsn % 900 == 0 {
                kept.drop_range(&partition_bounds(partition), Lsn(lsn - 20));
            }
            join(&mut kept, lsn * lsn % 97, lsn);
            if lsn >= 500 {
                assert_eq!(
                    kept.orders.by_partition[&partition].len(),
                    kept.iter().len(),
                    "at {lsn}"
                );
                assert_eq!(kept.orders.bytes(), kept.iter().len() * PAIR_BYTES, "at {lsn}");
            }
            if lsn % 50 == 0 {
                let unordered = Memtable { orders: Orders::default(), ..kept.clone() };
                for after in [0, lsn / 2, lsn - 3, lsn].map(Lsn) {
                    let lsns = |table: &Memtable| -> Vec<_> {
                        table
                            .changes(partition, after, 20)
                            .iter()
                            .map(|(_, entry)| entry.lsn)
                            .collect()
                    };
                    assert_eq!(lsns(&kept), lsns(&unordered), "after {after:?} at {lsn}");
                }
            }
        }
    }
}
