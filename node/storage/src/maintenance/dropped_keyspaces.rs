//! The ids of dropped keyspaces, as ranges.
//!
//! Shape: a process gives consecutive ids to the keyspaces that it creates, so a dropped id merges
//! with its neighbors.
//! Invariant: ranges neither overlap nor touch, so equal sets have equal ranges.

use std::collections::BTreeMap;

use shoal_protocol::id::KeyspaceId;

/// A set of keyspace ids that only grows. It maps the first id of each range to the last one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DroppedKeyspaces(BTreeMap<KeyspaceId, KeyspaceId>);

impl DroppedKeyspaces {
    #[must_use]
    pub fn contains(&self, id: &KeyspaceId) -> bool {
        self.0.range(..=*id).next_back().is_some_and(|(_, last)| id <= last)
    }

    /// Returns the first and the last id of each range, in ascending order.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = (KeyspaceId, KeyspaceId)> {
        self.0.iter().map(|(first, last)| (*first, *last))
    }

    /// Adds the ids from `first` through `last`; none if `first` is greater.
    pub fn insert(&mut self, mut first: KeyspaceId, mut last: KeyspaceId) {
        if first > last {
            return;
        }
        while let Some((&start, &end)) =
            self.0.range(..=KeyspaceId(last.0.saturating_add(1))).next_back()
            && end.0.saturating_add(1) >= first.0
        {
            self.0.remove(&start);
            first = first.min(start);
            last = last.max(end);
        }
        self.0.insert(first, last);
    }
}

impl FromIterator<KeyspaceId> for DroppedKeyspaces {
    fn from_iter<I: IntoIterator<Item = KeyspaceId>>(ids: I) -> Self {
        let mut dropped = Self::default();
        for id in ids {
            dropped.insert(id, id);
        }
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_with_their_neighbors_and_never_cover_a_gap() {
        let mut dropped: DroppedKeyspaces =
            [2, 0, 1, 4, 6, 9, u64::MAX].into_iter().map(KeyspaceId).collect();
        dropped.insert(KeyspaceId(5), KeyspaceId(7));
        let ranges: Vec<_> = dropped.ranges().map(|(first, last)| (first.0, last.0)).collect();
        assert_eq!(ranges, [(0, 2), (4, 7), (9, 9), (u64::MAX, u64::MAX)]);
        assert_eq!(
            (0..11).filter(|id| !dropped.contains(&KeyspaceId(*id))).collect::<Vec<u64>>(),
            [3, 8, 10]
        );
    }
}
