//! A cache in which one tenant cannot push out the entries of others.
//!
//! Shape: each entry belongs to the tenant that has put it there. A full cache drops the oldest
//! entry of the tenant that holds most. Tenants are compared by the total of their credential
//! first, so that an application gains nothing by having many users. Units: bytes.

use std::collections::BTreeMap;
use std::hash::Hash;

use shoal_protocol::id::Tenant;
use shoal_storage::invariants::{Violation, ensure, ensure_count};
use shoal_storage::table::Table;

use crate::admission::Shares;

#[derive(Debug)]
pub(super) struct FairCache<K, V> {
    entries: Table<K, OwnedEntry<V>>,
    /// The keys of each tenant that has entries, by age.
    owners: BTreeMap<Tenant, BTreeMap<u64, K>>,
    inserts_count: u64,
    bytes: Shares,
    bytes_max: usize,
}

#[derive(Debug)]
struct OwnedEntry<V> {
    value: V,
    owner: Tenant,
    number: u64,
    bytes: usize,
}

impl<K: Hash + Ord + Clone, V> FairCache<K, V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            entries: Table::default(),
            owners: BTreeMap::new(),
            inserts_count: 0,
            bytes: Shares::default(),
            bytes_max,
        }
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|slot| &slot.value)
    }

    pub(super) fn insert(&mut self, owner: Tenant, key: K, value: V, bytes: usize) {
        self.remove(&key);
        self.inserts_count += 1;
        self.bytes.add(owner, bytes);
        let keys = self.owners.entry(owner).or_default();
        keys.insert(self.inserts_count, key.clone());
        self.entries.insert(key, OwnedEntry { value, owner, number: self.inserts_count, bytes });

        while self.bytes.total() > self.bytes_max {
            let largest = self.owners.iter().max_by_key(|(owner, _)| self.bytes.of(**owner));
            let Some(oldest) = largest.and_then(|(_, keys)| keys.values().next().cloned()) else {
                return;
            };
            self.remove(&oldest);
        }
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let OwnedEntry { value, owner, number, bytes } = self.entries.remove(key)?;
        self.bytes.remove(owner, bytes);
        let keys = self.owners.get_mut(&owner)?;
        keys.remove(&number);
        if keys.is_empty() {
            self.owners.remove(&owner);
        }
        Some(value)
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        ensure_count(
            "bytes of a fair cache",
            self.bytes.total(),
            self.entries.sum(|_, entry| entry.bytes),
        )?;
        ensure("a fair cache is within its limit", self.bytes.total() <= self.bytes_max)?;

        let mut owners = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut bytes = Shares::default();
        for (key, entry) in self.entries.select(|_, _| true) {
            let keys = owners.entry(entry.owner).or_default();
            bytes.add(entry.owner, entry.bytes);
            keys.insert(entry.number, key.clone());
        }
        ensure("each entry counts for its owner", self.owners == owners && self.bytes == bytes)
    }
}

/// Memory of an entry, without its content.
pub(super) const ENTRY_BYTES: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_that_floods_the_cache_pushes_out_its_own_oldest_entries() {
        let mut cache = FairCache::new(10);
        cache.insert(Tenant::of(1), 0, "lease", 1);
        for key in 1..100 {
            cache.insert(Tenant::of(2), key, "flood", 1);
        }

        let kept: Vec<u32> = (0..100).filter(|key| cache.get(key).is_some()).collect();
        assert_eq!(kept, [0, 91, 92, 93, 94, 95, 96, 97, 98, 99]);
    }

    #[test]
    fn a_corrupt_cache_is_reported() {
        let broken = |corrupt: fn(&mut FairCache<u8, ()>)| {
            let mut cache = FairCache::new(10);
            cache.insert(Tenant::of(1), 0, (), 5);
            assert_eq!(cache.check_invariants(), Ok(()));
            corrupt(&mut cache);
            cache.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(|cache| cache.bytes.add(Tenant::of(1), 1)), "bytes of a fair cache");
        assert_eq!(broken(|cache| cache.bytes_max = 4), "a fair cache is within its limit");
        assert_eq!(broken(|cache| cache.owners.clear()), "each entry counts for its owner");
    }

    #[test]
    fn many_small_subjects_push_out_only_the_entries_of_their_credential() {
        let mut cache = FairCache::new(10);
        cache.insert(Tenant::of(1), 0, (), 3);
        for subject in 1..100 {
            cache.insert(Tenant { subject, ..Tenant::of(2) }, subject, (), 1);
        }
        assert!(cache.get(&0).is_some());
    }
}
