//! The order of changes in a memtable, which a reader of the change feed follows.
//!
//! Shape: for each partition whose feed was read, a list of (lsn, key) that grows with each joined delta. A pair is
//! outdated if the entry has a newer lsn by now, and is passed over. So a page costs what it shows, and a partition
//! without readers costs nothing.
//! Invariant: the lsns of a list ascend. A list that would break this, or that has mostly outdated pairs, is dropped
//! and built again for the next reader.

use std::collections::BTreeMap;

use shoal_protocol::id::{Lsn, Partition};

use super::Memtable;
use crate::storage::key::{RowKey, partition_bounds};
use crate::storage::memtable::MemtableEntry;

#[derive(Clone, Debug, Default)]
pub(super) struct Orders {
    by_partition: BTreeMap<Partition, Order>,
    /// The pairs with which the lists were built. Their entries have counted the copies of long keys.
    built_count: usize,
    /// Approximate memory of all later pairs in bytes.
    noted_bytes: usize,
}

#[derive(Clone, Debug)]
struct Order {
    changes: Vec<(Lsn, RowKey)>,
    built_count: usize,
    noted_bytes: usize,
}

impl Orders {
    pub(super) const fn bytes(&self) -> usize {
        self.built_count * PAIR_BYTES + self.noted_bytes
    }

    pub(super) const fn noted_bytes(&self) -> usize {
        self.noted_bytes
    }

    /// Notes that the newest delta of `key` has this lsn.
    pub(super) fn note(&mut self, key: &RowKey, lsn: Lsn) {
        if self.by_partition.is_empty() {
            return;
        }
        let partition = key.partition();
        let Some(order) = self.by_partition.get_mut(&partition) else { return };
        let len_max = 2 * order.built_count + SPARE_MIN;
        if order.changes.len() >= len_max || order.changes.last().is_some_and(|(last, _)| *last > lsn) {
            self.built_count -= order.built_count;
            self.noted_bytes -= order.noted_bytes;
            self.by_partition.remove(&partition);
            return;
        }
        let bytes = PAIR_BYTES + key.heap_bytes();
        order.noted_bytes += bytes;
        self.noted_bytes += bytes;
        order.changes.push((lsn, key.clone()));
    }
}

impl Memtable {
    /// Prepares `changes` for a partition.
    pub(in crate::storage) fn put_in_order(&mut self, partition: Partition) {
        if self.orders.by_partition.contains_key(&partition) {
            return;
        }
        let entries = self.entries.range(partition_bounds(partition));
        let mut changes: Vec<_> = entries.map(|(key, entry)| (entry.lsn, key.clone())).collect();
        changes.sort_unstable_by_key(|(lsn, _)| *lsn);
        self.orders.built_count += changes.len();
        self.orders.by_partition.insert(partition, Order { built_count: changes.len(), noted_bytes: 0, changes });
    }

    /// Returns the entries of a partition that changed after an lsn, in the order of their changes; at most
    /// `count_max`. This is quick after `put_in_order`.
    pub(in crate::storage) fn changes(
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
        let from = order.changes.partition_point(|(lsn, _)| *lsn <= after);
        let newest = |(lsn, key): &(Lsn, RowKey)| self.entries.entry(key).filter(|(_, entry)| entry.lsn == *lsn);
        order.changes[from..].iter().filter_map(newest).take(count_max).collect()
    }
}

const PAIR_BYTES: usize = size_of::<(Lsn, RowKey)>();
/// Changes that a new list can take, in addition to twice its length.
const SPARE_MIN: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::super::tests::{join, key};
    use super::*;

    /// The order that is kept up to date is the one that a new list would have.
    #[test]
    fn changes_come_in_order_with_and_without_a_list() {
        let mut kept = Memtable::default();
        let partition = key(0).partition();

        for lsn in 1..=4 * SPARE_MIN as u64 {
            if lsn % 1_500 == 0 {
                kept.put_in_order(partition);
            }
            if lsn % 700 == 0 {
                let _ = kept.split_end(1, 1);
            }
            join(&mut kept, lsn * lsn % 97, lsn);
            if lsn % 50 == 0 {
                let unordered = Memtable { orders: Orders::default(), ..kept.clone() };
                for after in [0, lsn / 2, lsn - 3, lsn].map(Lsn) {
                    let lsns = |table: &Memtable| -> Vec<_> {
                        table.changes(partition, after, 20).iter().map(|(_, entry)| entry.lsn).collect()
                    };
                    assert_eq!(lsns(&kept), lsns(&unordered), "after {after:?} at {lsn}");
                }
            }
        }

        let bytes = kept.orders.by_partition.values().map(|order| order.built_count * PAIR_BYTES + order.noted_bytes);
        assert_eq!(kept.orders.bytes(), bytes.sum::<usize>());
    }

    #[test]
    fn a_list_does_not_grow_with_every_change_of_the_same_keys() {
        let mut table = Memtable::default();
        join(&mut table, 1, 1);
        table.put_in_order(key(0).partition());
        (2..=3 * SPARE_MIN as u64).for_each(|lsn| join(&mut table, 1, lsn));
        assert!(table.orders.by_partition.is_empty());
    }
}
