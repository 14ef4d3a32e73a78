//! Storage for hinted handoff: hints are the writes that a node keeps for other nodes. They are
//! rows of the same store, in places that no keyspace uses.
//!
//! Shape: a hint for an object in partition (n, r, w, index) is in partition (n | 0x80, r, w,
//! index). The target node's id takes the place of the keyspace id, and the real keyspace id (8
//! bytes, big-endian) stands before the collection. So deltas of one object for one node are
//! joined, and all hints for one node and partition form one extent.
//! Invariants: a replication class has at most 15 replicas, so these places contain only hints.
//! Only this file converts between node ids and keyspace ids.

use std::ops::Bound;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, NodeId, Partition, ReplicationClass};
use shoal_protocol::peer::PeerScan;

use crate::key::{Extent, RowKey, RowRange};

/// Names a hint: the node that it is kept for, and the object that it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintKey<'a> {
    pub target: NodeId,
    pub place: &'a Place,
}

impl HintKey<'_> {
    /// Returns the key of the hint's row in a hint partition.
    #[must_use]
    pub fn row_key(self, partition: Partition) -> RowKey {
        let Self { target, place } = self;
        let collection = [&place.keyspace.0.to_be_bytes()[..], &place.collection].concat();
        let stored = Place {
            keyspace: KeyspaceId(target.0),
            collection: collection.into(),
            key: place.key.clone(),
        };
        RowKey::new(partition, &stored)
    }

    /// Returns the place of the object that a hint's row changes; `None` if the key is too short
    /// for a hint.
    #[must_use]
    pub fn place_of(row: &RowKey) -> Option<Place> {
        let Place { collection, key, .. } = row.place();
        let keyspace = KeyspaceId(u64::from_be_bytes(*collection.first_chunk()?));
        Some(Place { keyspace, collection: collection.slice(8..), key })
    }
}

/// All hints for one node in one hint partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintGroup {
    pub target: NodeId,
    pub partition: Partition,
}

impl HintGroup {
    /// Returns the group of a hint's row.
    #[must_use]
    pub fn of(row: &RowKey) -> Self {
        Self { target: NodeId(row.keyspace().0), partition: row.partition() }
    }

    #[must_use]
    pub const fn extent(self) -> Extent {
        Extent { partition: self.partition, keyspace: Some(KeyspaceId(self.target.0)) }
    }

    /// Returns the common prefix of the row keys of those hints that belong to a keyspace.
    pub(crate) fn prefix_of(self, keyspace: KeyspaceId) -> Vec<u8> {
        let place = &Place { keyspace, collection: Bytes::new(), key: Bytes::new() };
        let key = HintKey { target: self.target, place }.row_key(self.partition);
        // The last two bytes close the collection.
        key.as_bytes()[..key.as_bytes().len() - 2].to_vec()
    }

    /// Returns the scan for one page of these hints. `after` has the collection and key of the last
    /// row so far.
    #[must_use]
    pub fn scan(
        self,
        after: Option<(Bytes, Bytes)>,
        rows_max: usize,
        bytes_max: usize,
    ) -> PeerScan {
        PeerScan {
            partition: self.partition,
            keyspace: KeyspaceId(self.target.0),
            collection: None,
            prefix: Bytes::new(),
            after,
            reverse: false,
            keys_only: false,
            rows_max: u32::try_from(rows_max).unwrap_or(u32::MAX),
            bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX),
            from: None,
            to: None,
            summarize: None,
            subtree: None,
            further: Vec::new(),
        }
    }
}

/// Returns the partition that stores the hints of `partition`.
#[must_use]
pub const fn hint_partition(partition: Partition) -> Partition {
    Partition {
        class: ReplicationClass { n: partition.class.n | HINT, ..partition.class },
        ..partition
    }
}

/// Returns the partition that the hints in `partition` belong to. Any other partition is returned
/// unchanged.
#[must_use]
pub const fn data_partition(partition: Partition) -> Partition {
    Partition {
        class: ReplicationClass { n: partition.class.n & !HINT, ..partition.class },
        ..partition
    }
}

/// Returns whether this is a partition of hints.
#[must_use]
pub const fn is_hint_partition(partition: Partition) -> bool {
    partition.class.n & HINT != 0
}

/// Returns the keyspace of the object that a row holds, or that a hint changes.
pub(crate) fn keyspace_of(row: &RowKey) -> KeyspaceId {
    let hinted = is_hint_partition(row.partition()).then(|| HintKey::place_of(row)).flatten();
    hinted.map_or(row.keyspace(), |place| place.keyspace)
}

/// Returns the range of all hints of a store.
pub(crate) fn all_hints() -> RowRange {
    RowRange {
        keyspace: KeyspaceId(0),
        from: Bound::Included(Bytes::from_static(&[HINT])),
        to: Bound::Unbounded,
        key_prefix: Bytes::new(),
        subtree: None,
    }
}

/// Bit in a replication class's `n` that no keyspace has.
pub(crate) const HINT: u8 = 0x80;

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_place_of_a_hint_gives_back_its_target_and_object(
            target in any::<u64>(),
            keyspace in any::<u64>(),
            index in any::<u16>(),
            collection in proptest::collection::vec(any::<u8>(), 0..4),
            key in proptest::collection::vec(any::<u8>(), 1..4),
            n in 1u8..=15
        ) {
            let place = Place { keyspace: KeyspaceId(keyspace), collection: collection.into(), key: key.into() };
            let partition = Partition { class: ReplicationClass::new(n, 2, 2), index };
            let at = hint_partition(partition);
            let group = |target| HintGroup { target: NodeId(target), partition: at };
            let row = HintKey { target: NodeId(target), place: &place }.row_key(at);
            prop_assert_eq!((HintGroup::of(&row), HintKey::place_of(&row)), (group(target), Some(place.clone())));
            prop_assert_eq!(data_partition(at), partition);
            prop_assert!(is_hint_partition(at) && !is_hint_partition(partition));

            let is_in = |key: &RowKey, bounds: &(Bound<RowKey>, Bound<RowKey>)| bounds.contains(key);
            let data = RowKey::new(partition, &place);
            prop_assert!(is_in(&row, &all_hints().bounds()) && !is_in(&data, &all_hints().bounds()));
            prop_assert!(is_in(&row, &group(target).extent().bounds()));
            prop_assert!(!is_in(&row, &group(target ^ 1).extent().bounds()));
        }
    }
}
