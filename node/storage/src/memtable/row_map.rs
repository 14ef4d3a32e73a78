//! Values by row key: found by hash, and put in order only when a reader needs that.
//!
//! Shape: each partition has a hash table. It becomes a tree when it is prepared for scans, or when
//! it is so large that growing or sorting it at once would stall the node.
//! Invariant: the form of a partition changes only the cost of a function, never its result. No
//! partition is empty.

use std::collections::BTreeMap;
use std::ops::{Bound, Range, RangeBounds};

use shoal_protocol::id::Partition;

use crate::invariants::{Violation, ensure, ensure_count};
use crate::key::{PARTITION_BYTES, RowKey, decode_partition, encode_partition};
use crate::table::Table;

/// The first and the last key of a range, which must be in order.
pub(crate) type KeyBounds = (Bound<RowKey>, Bound<RowKey>);

#[derive(Clone, Debug)]
pub(crate) struct RowMap<V> {
    /// In the order of the partitions.
    partitions: Vec<(Partition, PartitionMap<V>)>,
    len: usize,
}

#[derive(Clone, Debug)]
enum PartitionMap<V> {
    Hashed(Table<RowKey, V>),
    Ordered(BTreeMap<RowKey, V>),
}

impl<V> Default for RowMap<V> {
    fn default() -> Self {
        Self { partitions: Vec::new(), len: 0 }
    }
}

impl<V> RowMap<V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether any key of a partition has a value.
    pub(crate) fn has(&self, partition: Partition) -> bool {
        self.position(partition).is_ok()
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.partitions.iter().map(|(partition, _)| *partition)
    }

    /// Returns the number of values in a partition.
    pub(crate) fn len_of(&self, partition: Partition) -> usize {
        self.position(partition).map_or(0, |at| self.partitions[at].1.len())
    }

    pub(crate) fn get(&self, key: &RowKey) -> Option<&V> {
        self.entry(key).map(|(_, value)| value)
    }

    pub(crate) fn entry(&self, key: &RowKey) -> Option<(&RowKey, &V)> {
        match &self.partitions[self.position(key.partition()).ok()?].1 {
            PartitionMap::Hashed(table) => table.entry(key),
            PartitionMap::Ordered(tree) => tree.get_key_value(key),
        }
    }

    pub(crate) fn get_mut(&mut self, key: &RowKey) -> Option<&mut V> {
        let at = self.position(key.partition()).ok()?;
        match &mut self.partitions[at].1 {
            PartitionMap::Hashed(table) => table.get_mut(key),
            PartitionMap::Ordered(tree) => tree.get_mut(key),
        }
    }

    /// Sets the value of `key`, and returns the old one.
    pub(crate) fn insert(&mut self, key: RowKey, value: V) -> Option<V> {
        let at = self.position(key.partition()).unwrap_or_else(|at| {
            self.partitions.insert(at, (key.partition(), PartitionMap::Hashed(Table::default())));
            at
        });
        let (_, map) = &mut self.partitions[at];
        let old = match map {
            PartitionMap::Hashed(table) if table.len() < HASHED_COUNT_MAX => {
                table.insert(key, value)
            }
            PartitionMap::Hashed(_) | PartitionMap::Ordered(_) => map.tree().insert(key, value),
        };
        self.len += usize::from(old.is_none());
        old
    }

    pub(crate) fn remove(&mut self, key: &RowKey) -> Option<V> {
        let at = self.position(key.partition()).ok()?;
        let (_, map) = &mut self.partitions[at];
        let value = match map {
            PartitionMap::Hashed(table) => table.remove(key),
            PartitionMap::Ordered(tree) => tree.remove(key),
        }?;
        if map.len() == 0 {
            self.partitions.remove(at);
        }
        self.len -= 1;
        Some(value)
    }

    /// Prepares `range` for these bounds.
    pub(crate) fn put_in_order(&mut self, bounds: &KeyBounds) {
        let positions = self.positions(bounds);
        let maps = self.partitions[positions].iter_mut();
        for (_, map) in maps.filter(|(partition, _)| begins_before(*partition, &bounds.1)) {
            _ = map.tree();
        }
    }

    /// Prepares `range` for the keys of a partition.
    pub(crate) fn put_partition_in_order(&mut self, partition: Partition) {
        if let Ok(at) = self.position(partition) {
            _ = self.partitions[at].1.tree();
        }
    }

    /// Iterates over the entries between two bounds. Partitions that were not put in order are
    /// sorted on the way.
    pub(crate) fn range(
        &self,
        bounds: KeyBounds,
    ) -> impl DoubleEndedIterator<Item = (&RowKey, &V)> {
        self.partitions[self.positions(&bounds)].iter().flat_map(move |(partition, map)| {
            let (sorted, tree) = match map {
                _ if !begins_before(*partition, &bounds.1) => (Vec::new(), None),
                PartitionMap::Hashed(table) => (table.select(|key, _| bounds.contains(key)), None),
                PartitionMap::Ordered(tree) => (Vec::new(), Some(tree.range(bounds.clone()))),
            };
            sorted.into_iter().chain(tree.into_iter().flatten())
        })
    }

    /// Removes the selected entries between two bounds. Returns the sum of their sizes.
    pub(crate) fn remove_range(
        &mut self,
        bounds: &KeyBounds,
        is_selected: impl Fn(&V) -> bool,
        size: impl Fn(&RowKey, &V) -> usize,
    ) -> usize {
        let positions = self.positions(bounds);
        let mut bytes = 0;
        let mut count = |(key, value): (RowKey, V)| {
            bytes += size(&key, &value);
            self.len -= 1;
        };
        let emptied = self.partitions.extract_if(positions, |(_, map)| {
            match map {
                PartitionMap::Hashed(table) => {
                    let removed =
                        table.extract(|key, value| bounds.contains(key) && is_selected(value));
                    for entry in removed {
                        count(entry);
                    }
                }
                PartitionMap::Ordered(tree) => {
                    for entry in tree.extract_if(bounds.clone(), |_, value| is_selected(value)) {
                        count(entry);
                    }
                }
            }
            map.len() == 0
        });
        for _ in emptied {}
        bytes
    }

    /// Removes entries from the end: at least one, at most `count_max`, until their sizes reach
    /// `bytes_max`. Returns them, and the sum of their sizes. Only a partition that is divided is
    /// sorted.
    pub(crate) fn split_end(
        &mut self,
        count_max: usize,
        bytes_max: usize,
        size: impl Fn(&RowKey, &V) -> usize,
    ) -> (Self, usize) {
        let mut end = Self::default();
        let mut bytes = 0;
        while (end.len == 0 || end.len < count_max && bytes < bytes_max)
            && let Some((partition, mut map)) = self.partitions.pop()
        {
            let count_left = count_max.max(1) - end.len;
            let whole_bytes = match &map {
                PartitionMap::Hashed(table) if table.len() <= count_left => Some(table.sum(&size)),
                PartitionMap::Hashed(_) | PartitionMap::Ordered(_) => None,
            };

            // Take a whole partition as it is if it fits. Otherwise sort it, and take its end.
            if let Some(whole_bytes) =
                whole_bytes.filter(|whole_bytes| bytes + whole_bytes < bytes_max)
            {
                bytes += whole_bytes;
            } else {
                let tree = map.tree();
                let mut first = None;
                for (key, value) in tree.iter().rev().take(count_left) {
                    first = Some(key);
                    bytes += size(key, value);
                    if bytes >= bytes_max {
                        break;
                    }
                }
                let taken = tree.split_off(&first.expect("no partition is empty").clone());
                let rest = std::mem::replace(&mut map, PartitionMap::Ordered(taken));
                self.partitions.extend((rest.len() > 0).then_some((partition, rest)));
            }
            end.len += map.len();
            end.partitions.push((partition, map));
        }
        end.partitions.reverse();
        self.len -= end.len;
        (end, bytes)
    }

    /// Adds up a size of all entries.
    pub(crate) fn sum(&self, size: impl Fn(&RowKey, &V) -> usize) -> usize {
        let of_partition = |(_, map): &(Partition, PartitionMap<V>)| match map {
            PartitionMap::Hashed(table) => table.sum(&size),
            PartitionMap::Ordered(tree) => tree.iter().map(|(key, value)| size(key, value)).sum(),
        };
        self.partitions.iter().map(of_partition).sum()
    }

    /// Returns where a partition is, or else where it belongs.
    fn position(&self, partition: Partition) -> Result<usize, usize> {
        // If the first class has all its partitions here, none of them needs a search.
        let usual = usize::from(partition.index);
        if self.partitions.get(usual).is_some_and(|(found, _)| *found == partition) {
            return Ok(usual);
        }
        self.partitions.binary_search_by_key(&partition, |(found, _)| *found)
    }

    /// Returns the positions of the partitions that can have keys between two bounds.
    fn positions(&self, bounds: &KeyBounds) -> Range<usize> {
        let start =
            partition_of(&bounds.0).map_or(0, |first| self.position(first).unwrap_or_else(|at| at));
        let after = |last| self.position(last).map_or_else(|at| at, |at| at + 1);
        start..partition_of(&bounds.1).map_or(self.partitions.len(), after)
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        ensure(
            "a row map has no empty partition",
            self.partitions.iter().all(|(_, map)| map.len() > 0),
        )?;
        ensure(
            "a row map has its partitions in order",
            self.partitions.is_sorted_by(|a, b| a.0 < b.0),
        )?;
        ensure_count(
            "entries of a row map",
            self.len,
            self.partitions.iter().map(|(_, map)| map.len()).sum(),
        )
    }
}

impl<V> PartitionMap<V> {
    fn len(&self) -> usize {
        match self {
            Self::Hashed(table) => table.len(),
            Self::Ordered(tree) => tree.len(),
        }
    }

    /// Puts the entries in order, for good.
    fn tree(&mut self) -> &mut BTreeMap<RowKey, V> {
        match self {
            Self::Ordered(tree) => tree,
            Self::Hashed(table) => {
                *self = Self::Ordered(table.extract(|_, _| true).into_iter().collect());
                self.tree()
            }
        }
    }
}

/// Returns the partition of a bound, which need not be a valid key, and can be shorter than a
/// partition.
fn partition_of(bound: &Bound<RowKey>) -> Option<Partition> {
    let (Bound::Included(key) | Bound::Excluded(key)) = bound else { return None };
    let byte = |at: usize| key.as_bytes().get(at).copied().unwrap_or(0);
    Some(decode_partition(std::array::from_fn::<_, PARTITION_BYTES, _>(byte)))
}

/// Returns whether a partition can have keys before `to`. The range of one partition ends with the
/// prefix of the next one.
fn begins_before(partition: Partition, to: &Bound<RowKey>) -> bool {
    match to {
        Bound::Included(to) | Bound::Excluded(to) => {
            encode_partition(partition)[..] < *to.as_bytes()
        }
        Bound::Unbounded => true,
    }
}

/// Most entries of a partition in a hash table. They fill a table of 8,192 slots. Guess: sorting
/// them takes two milliseconds. More would stall the node for longer; with fewer, more partitions
/// become trees, whose lookups are slower.
const HASHED_COUNT_MAX: usize = 7_168;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};

    use super::*;
    use crate::invariants::tests::row_key;
    use crate::key::Extent;

    /// The last two partitions have upper bounds that are shorter than a partition.
    fn partition(number: u8) -> Partition {
        Partition {
            class: ReplicationClass::new(3, 2, 2),
            index: [0, 1, 255, u16::MAX][usize::from(number % 4)],
        }
    }

    fn key(number: usize) -> RowKey {
        let keyspace = KeyspaceId(number as u64 / 4 % 2);
        RowKey::new(
            partition(number as u8),
            &Place { keyspace, collection: "".into(), key: number.to_string().into() },
        )
    }

    #[test]
    fn a_large_partition_becomes_a_tree_and_keeps_its_entries() {
        let mut map = RowMap::default();
        for number in 0..=HASHED_COUNT_MAX {
            map.insert(key(4 * number), number);
        }

        assert!(matches!(map.partitions[0].1, PartitionMap::Ordered(_)));
        assert!((0..=HASHED_COUNT_MAX).all(|number| map.get(&key(4 * number)) == Some(&number)));
    }

    proptest! {
        #[test]
        fn the_map_behaves_like_a_tree(steps in prop::collection::vec((0..12u8, 0..40usize), 0..120)) {
            let mut map = RowMap::default();
            let mut tree = BTreeMap::new();
            for (kind, number) in steps {
                let keyspace = (number as u64 % 3).checked_sub(1).map(KeyspaceId);
                let bounds = Extent { partition: partition(number as u8), keyspace }.bounds();
                match kind {
                    0 => prop_assert_eq!(map.remove(&key(number)), tree.remove(&key(number))),
                    1 => map.put_in_order(&bounds),
                    2 => {
                        let removed: usize = tree.extract_if(bounds.clone(), |_, value| *value % 3 > 0).map(|(_, value)| value).sum();
                        prop_assert_eq!(map.remove_range(&bounds, |value| value % 3 > 0, |_, value| *value), removed);
                    }
                    3 => {
                        let (end, bytes) = map.split_end(number % 8, 4 * number, |_, value| *value);
                        let mut taken = BTreeMap::new();
                        while (taken.is_empty() || taken.len() < number % 8 && taken.values().sum::<usize>() < 4 * number)
                            && let Some((key, value)) = tree.pop_last()
                        {
                            taken.insert(key, value);
                        }
                        prop_assert!(end.range((Bound::Unbounded, Bound::Unbounded)).eq(&taken));
                        prop_assert_eq!((end.len(), bytes), (taken.len(), taken.values().sum()));
                    }
                    _ => prop_assert_eq!(map.insert(key(number), number), tree.insert(key(number), number)),
                }
                prop_assert!(map.range(bounds.clone()).rev().eq(tree.range(bounds).rev()));
                prop_assert!(map.range((Bound::Unbounded, Bound::Unbounded)).eq(&tree));
                prop_assert_eq!(map.has(partition(0)), tree.keys().any(|key| key.partition() == partition(0)));
                prop_assert_eq!(map.len(), tree.len());
            }
        }
    }

    #[test]
    fn a_corrupt_map_is_reported() {
        let broken = |corrupt: fn(&mut RowMap<()>)| {
            let mut map = RowMap::default();
            map.insert(row_key("a"), ());
            assert_eq!(map.check_invariants(), Ok(()));
            corrupt(&mut map);
            map.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(|map| map.len += 1), "entries of a row map");
        assert_eq!(
            broken(|map| {
                for (_, map) in map.partitions.iter_mut() {
                    map.tree().clear();
                }
            }),
            "a row map has no empty partition"
        );
    }
}
