//! The previous dot of the session on each key.
//!
//! A session numbers its dots across all keys, so one key may get the dots 3 and 9. The second
//! delta says that the previous dot was 3. Replicas can then record 4 to 9 as seen, and the key's
//! context stays one range. Without that, it would get a *gap* with each write.
//!
//! Keys are known by a hash, so that a session can remember many. Two keys with one hash share
//! their last dot, and each change between them leaves a gap. Other clients can choose the names of
//! keys, and could provoke that, so the hash has a secret key.
//!
//! Invariant: `prev` is never below the true previous dot. A forgotten key gets `dot - 1`. That
//! leaves a gap in the key's context, but never claims an event that was not seen
//! (docs/design/data-model.md#binding).

use std::hash::Hasher;

use shoal_protocol::address::Place;
use shoal_protocol::client::SessionGrant;
use shoal_protocol::sorted::SortedMap;
use siphasher::sip::SipHasher13;

/// Last dot by place. If there are more than `PLACES_MAX` places, the ones not written for the
/// longest time are forgotten.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    /// The proof of the session, which other clients never see.
    hash_key: [u8; 16],
    by_hash: SortedMap<u64, u64>,
    /// The length of `by_hash`, which would take long to count.
    count: usize,
    has_forgotten: bool,
}

/// The hash of every place with its last dot, and whether others were forgotten.
pub(super) type StoredChain = (Vec<(u64, u64)>, bool);

impl Chain {
    /// Creates a chain without places.
    pub(super) fn new(grant: SessionGrant) -> Self {
        Self { hash_key: grant.mac, by_hash: SortedMap::new(), count: 0, has_forgotten: false }
    }

    /// Returns `prev` for a new operation `dot` on `place`.
    pub(super) fn prev(&self, place: &Place, dot: u64) -> u64 {
        let unknown = if self.has_forgotten { dot - 1 } else { 0 };
        self.last(place).unwrap_or(unknown)
    }

    pub(super) fn last(&self, place: &Place) -> Option<u64> {
        self.by_hash.get(&self.hash(place)).copied()
    }

    /// Sets the last dot on `place`; 0 means that there is none.
    pub(super) fn set(&mut self, place: &Place, dot: u64) {
        if dot == 0 {
            self.count -= usize::from(self.by_hash.remove(&self.hash(place)).is_some());
            return;
        }
        self.count += usize::from(self.by_hash.insert(self.hash(place), dot).is_none());
        if self.count > PLACES_MAX {
            // All dots are different, so this removes at least half of the places, and happens
            // rarely.
            self.by_hash.retain(|_, last| *last + PLACES_MAX as u64 / 2 > dot);
            self.count = self.by_hash.len();
            self.has_forgotten = true;
        }
    }

    pub(super) fn into_stored(self) -> StoredChain {
        (self.by_hash.into_iter().collect(), self.has_forgotten)
    }

    pub(super) fn from_stored(grant: SessionGrant, stored: StoredChain) -> Self {
        let (dots, has_forgotten) = stored;
        let count = dots.len();
        Self { by_hash: dots.into_iter().collect(), count, has_forgotten, ..Self::new(grant) }
    }

    /// Returns SipHash-1-3 of a place. Stored sessions contain it, so it must never change.
    fn hash(&self, place: &Place) -> u64 {
        let keyspace = place.keyspace.0.to_be_bytes();
        let length = (place.collection.len() as u64).to_be_bytes();
        let mut hasher = SipHasher13::new_with_key(&self.hash_key);
        for part in [&keyspace[..], &length, &place.collection, &place.key] {
            hasher.write(part);
        }
        hasher.finish()
    }
}

/// Most places remembered. Each takes 16 bytes in a map that is at least half full.
const PLACES_MAX: usize = 1 << 19;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::id::{Actor, KeyspaceId};

    use super::*;

    fn place(n: usize) -> Place {
        Place {
            keyspace: KeyspaceId(1),
            collection: Bytes::new(),
            key: Bytes::from(format!("k{n}")),
        }
    }

    fn with_key(byte: u8) -> Chain {
        Chain::new(SessionGrant { actor: Actor::session(10, 7), mac: [byte; 16], lag_days: 0 })
    }

    #[test]
    fn an_unwritten_key_starts_at_zero_until_another_key_was_forgotten() {
        let mut chain = with_key(1);
        assert_eq!(chain.prev(&place(0), 1), 0);
        for n in 0..=PLACES_MAX {
            chain.set(&place(n), 1 + n as u64);
        }
        let next = 2 + PLACES_MAX as u64;
        assert_eq!(chain.prev(&place(0), next), next - 1, "forgotten");
        assert_eq!(chain.prev(&place(PLACES_MAX), next), next - 1, "its last dot");
        assert_eq!(chain.prev(&place(PLACES_MAX - 1), next), next - 2);
        assert_eq!(chain.by_hash.len(), PLACES_MAX / 2);
    }

    #[test]
    fn the_hash_of_a_place_never_changes_and_depends_on_the_proof_of_the_session() {
        assert_eq!(with_key(1).hash(&place(7)), 0x12bb_99c1_485e_4e56);
        assert_ne!(with_key(2).hash(&place(7)), with_key(1).hash(&place(7)));
    }
}
