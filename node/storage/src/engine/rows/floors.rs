//! The floors of single keyspaces in the change feed of a partition.
//!
//! A *floor* is the lsn up to which a feed may have lost entries. Keyspaces share the feed, so a
//! busy one raises its floor. A watch or a backup of another one has missed nothing by that, unless
//! an entry of its own keyspace has gone.
//! Shape: the few keyspaces with the highest floors are named, and all others have a common floor.
//! Source: docs/design/storage.md#change-feed.
//! Invariant: a keyspace has no change between its own floor and that of the feed.

use shoal_protocol::id::{KeyspaceId, Lsn};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyspaceFloors {
    common: Lsn,
    named: [Option<(Lsn, KeyspaceId)>; NAMED_COUNT],
}

impl KeyspaceFloors {
    /// Returns floors that are the same for all keyspaces.
    pub(super) const fn all(floor: Lsn) -> Self {
        Self { common: floor, named: [None; NAMED_COUNT] }
    }

    pub(super) fn of(&self, keyspace: KeyspaceId) -> Lsn {
        self.named
            .iter()
            .flatten()
            .filter(|(_, id)| *id == keyspace)
            .fold(self.common, |floor, (lsn, _)| floor.max(*lsn))
    }

    /// Notes that the feed does not list this change.
    pub(super) fn raise(&mut self, keyspace: KeyspaceId, lsn: Lsn) {
        if lsn <= self.common {
            return;
        }

        // If the keyspace is not named yet, it displaces the one with the lowest floor, and the
        // common floor rises to cover that one.
        if let Some((floor, _)) = self.named.iter_mut().flatten().find(|(_, id)| *id == keyspace) {
            *floor = lsn.max(*floor);
        } else if let Some((floor, _)) =
            self.named.iter_mut().min().and_then(|lowest| lowest.replace((lsn, keyspace)))
        {
            self.common = self.common.max(floor);
        }
    }

    /// Returns the numbers to store after the feed's `floor`: none if all keyspaces have that
    /// floor.
    pub(super) fn encode(&self, floor: Lsn) -> impl Iterator<Item = u64> {
        let named = self.named.iter().flatten().flat_map(|(lsn, keyspace)| [keyspace.0, lsn.0]);
        [self.common.0].into_iter().chain(named).filter(move |_| self.common < floor)
    }

    pub(super) fn decode(floor: Lsn, numbers: &[[u8; 8]]) -> Self {
        let mut numbers = numbers.iter().copied().map(u64::from_be_bytes);
        let mut floors = Self::all(numbers.next().map_or(floor, Lsn));
        while let Some((keyspace, lsn)) = numbers.next().zip(numbers.next()) {
            floors.raise(KeyspaceId(keyspace), Lsn(lsn));
        }
        floors
    }
}

/// Keyspaces that have a floor of their own. Guess: more than are busy in one partition at a time.
/// Each takes 16 bytes in every write of the partition's counts. With too few, a busy keyspace
/// makes the watches of quiet ones start again.
const NAMED_COUNT: usize = 8;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_keyspace_has_a_floor_below_one_of_its_unlisted_changes(
            changes in prop::collection::vec((0..12u64, 1..100u64), 0..30)
        ) {
            let mut floors = KeyspaceFloors::default();
            for (keyspace, lsn) in &changes {
                floors.raise(KeyspaceId(*keyspace), Lsn(*lsn));
                floors = KeyspaceFloors::decode(Lsn(99), &Vec::from_iter(floors.encode(Lsn(99)).map(u64::to_be_bytes)));
            }
            prop_assert!(changes.iter().all(|(keyspace, lsn)| floors.of(KeyspaceId(*keyspace)) >= Lsn(*lsn)));
        }
    }
}
