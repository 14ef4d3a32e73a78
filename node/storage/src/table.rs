//! A hash table for the lookups that every request makes.
//!
//! Invariant: the order of the hashes never shows, so a core that uses a table is still
//! deterministic, and a simulated history can be repeated. The seed is random, because clients
//! choose keys and request ids, and must not be able to choose colliding ones.
#![expect(
    clippy::disallowed_types,
    reason = "no function of `Table` depends on the order of its map"
)]

use std::cmp::Ordering;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;

use foldhash::fast::RandomState;

/// Values by key. Functions that return several entries look at all of them, and sort the result.
#[derive(Clone)]
pub struct Table<K, V>(HashMap<K, V, RandomState>);

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<K, V> std::fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Table({} entries)", self.0.len())
    }
}

impl<K: Hash + Ord, V> Table<K, V> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    pub fn entry(&self, key: &K) -> Option<(&K, &V)> {
        self.0.get_key_value(key)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    /// Sets the value of `key`, and returns the old one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, value)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.remove_entry(key).map(|(_, value)| value)
    }

    pub fn remove_entry(&mut self, key: &K) -> Option<(K, V)> {
        let entry = self.0.remove_entry(key);
        self.give_back();
        entry
    }

    /// Returns the selected entries in the order of their keys.
    pub fn select(&self, is_selected: impl Fn(&K, &V) -> bool) -> Vec<(&K, &V)> {
        let mut entries: Vec<_> =
            self.0.iter().filter(|(key, value)| is_selected(key, value)).collect();
        entries.sort_unstable_by(by_key);
        entries
    }

    /// Removes the selected entries, and returns them in the order of their keys.
    pub fn extract(&mut self, is_selected: impl Fn(&K, &V) -> bool) -> Vec<(K, V)> {
        let mut entries: Vec<_> = self.0.extract_if(|key, value| is_selected(key, value)).collect();
        entries.sort_unstable_by(by_key);
        self.give_back();
        entries
    }

    /// Adds up a size of all entries.
    pub fn sum(&self, size: impl Fn(&K, &V) -> usize) -> usize {
        self.0.iter().map(|(key, value)| size(key, value)).sum()
    }

    /// Frees the memory that a burst has left unused.
    fn give_back(&mut self) {
        if self.0.capacity() > KEPT_COUNT && self.0.len() < self.0.capacity() / 8 {
            self.0.shrink_to(2 * self.0.len());
        }
    }
}

impl<K: Hash + Ord> Table<K, usize> {
    /// Changes a count with one lookup. A count of 0 has no entry.
    pub fn change_count(&mut self, key: K, change: impl Fn(usize) -> usize) {
        match self.0.entry(key) {
            Entry::Occupied(mut count) if change(*count.get()) > 0 => {
                _ = count.insert(change(*count.get()))
            }
            Entry::Occupied(count) => {
                count.remove();
                self.give_back();
            }
            Entry::Vacant(count) if change(0) > 0 => _ = count.insert(change(0)),
            Entry::Vacant(_) => {}
        }
    }
}

impl<K: Hash + Eq, V: PartialEq> PartialEq for Table<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

/// A closure in its place would compile the sort again for each caller of `select` and `extract`.
fn by_key<K: Ord, V>(a: &(K, V), b: &(K, V)) -> Ordering {
    a.0.cmp(&b.0)
}

/// A table with capacity for up to this many entries never shrinks. Guess: the requests in flight
/// at a busy node. A larger value keeps more unused memory; with a smaller one, tables shrink and
/// grow with every burst.
const KEPT_COUNT: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_come_in_the_order_of_their_keys_and_memory_goes_back() {
        let mut table = Table::default();
        for key in (0..10_000).rev() {
            table.insert(key, ());
        }

        assert!(
            table
                .select(|key, ()| key % 2 == 0)
                .into_iter()
                .map(|(key, ())| *key)
                .eq((0..10_000).step_by(2))
        );
        assert!(
            table.extract(|key, ()| *key >= 10).into_iter().map(|(key, ())| key).eq(10..10_000)
        );
        assert_eq!((table.len(), table.0.capacity() <= KEPT_COUNT), (10, true));
    }
}
