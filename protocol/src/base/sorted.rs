//! Ordered maps and sets that need little memory for one entry, and little code. Used instead of
//! `BTreeMap` in all code that browsers load, and for the small maps of a node, because they
//! compile faster.
//!
//! Shape: sorted vectors (*runs*) of at most `RUN_MAX` entries, one after the other. Almost every
//! map has one run. A search first finds the run and then searches in it. An insertion moves the
//! entries of one run, and the list of runs if that run is full. So large maps cost about as much
//! as a `BTreeMap`. The code of `BTreeMap` is repeated for every pair of types, and made up a third
//! of the browser's module.
//! Invariants: every run except the first has an entry. Clients choose the order of keys, so no
//! order may make small runs: only a removal leaves a run before the last one less than half full.
//! Small runs are not merged, but free their spare capacity.
//! Tests can count the entries that are looked at (`steps`): objects consist of these maps, so this
//! is the work on an object.

mod set;

use std::borrow::Borrow;
use std::fmt::{Debug, Formatter};
use std::ops::Index;
use std::{slice, vec};

pub use self::set::SortedSet;

/// Values by key, in order.
pub struct SortedMap<K, V> {
    first: Vec<(K, V)>,
    /// Boxed, because few maps have a second run, and an empty map should be small.
    more: Option<Box<More<K, V>>>,
}

/// The runs after the first one.
struct More<K, V>(Vec<Vec<(K, V)>>);

impl<K, V> SortedMap<K, V> {
    /// An empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { first: Vec::new(), more: None }
    }

    /// Creates an empty map with capacity for `count` entries. Most maps have one entry, while a
    /// vector starts with capacity for four.
    #[must_use]
    pub fn for_count(count: usize) -> Self {
        Self { first: Vec::with_capacity(count.min(RUN_MAX)), more: None }
    }

    /// Returns the number of entries. The cost is in proportion to the number of runs.
    #[must_use]
    pub fn len(&self) -> usize {
        step(self.more().len());
        self.more().iter().fold(self.first.len(), |sum, run| sum + run.len())
    }

    /// Returns whether the map is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first.is_empty() && self.more().is_empty()
    }

    /// Iterates over the entries in order.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { run: self.first.iter(), more: self.more().iter() }
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates over the entries in order, with mutable values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let more = self.more.iter_mut().flat_map(|more| more.0.iter_mut().flatten());
        self.first.iter_mut().chain(more).map(|(key, value)| {
            step(1);
            (&*key, value)
        })
    }

    /// Iterates over the mutable values in the order of their keys.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Iterates over the owned values in the order of their keys.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns the last entry.
    #[must_use]
    pub fn last(&self) -> Option<(&K, &V)> {
        self.run(self.more().len()).last().map(|(key, value)| (key, value))
    }

    /// Removes and returns the entry with the smallest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        if self.first.is_empty() && !self.more().is_empty() {
            self.first = self.more_mut().remove(0);
        }
        (!self.first.is_empty()).then(|| self.first.remove(0))
    }

    /// Keeps only the entries for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        for number in 0..=self.more().len() {
            let run = self.run_mut(number);
            run.retain_mut(|(key, value)| {
                step(1);
                keep(key, value)
            });
            free_spare_capacity(run);
        }
        if let Some(more) = &mut self.more {
            more.0.retain(|run| !run.is_empty());
        }
    }

    fn more(&self) -> &[Vec<(K, V)>] {
        self.more.as_ref().map_or(&[], |more| &more.0)
    }

    fn more_mut(&mut self) -> &mut Vec<Vec<(K, V)>> {
        &mut self.more.get_or_insert_with(|| Box::new(More(Vec::new()))).0
    }

    /// Returns the run with this number; the first is 0.
    fn run(&self, number: usize) -> &Vec<(K, V)> {
        if number == 0 { &self.first } else { &self.more()[number - 1] }
    }

    fn run_mut(&mut self, number: usize) -> &mut Vec<(K, V)> {
        if number == 0 { &mut self.first } else { &mut self.more_mut()[number - 1] }
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// Returns the value of `key`.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (run, at) = self.find(key).ok()?;
        self.run(run).get(at).map(|(_, value)| value)
    }

    /// Returns the value of `key`, mutable.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (run, at) = self.find(key).ok()?;
        self.run_mut(run).get_mut(at).map(|(_, value)| value)
    }

    /// Returns whether the map contains `key`.
    #[must_use]
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_ok()
    }

    /// Sets the value of `key` and returns the old one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let place = match self.last() {
            Some((last, _)) if *last >= key => self.find(&key),
            // Keys in ascending order are the usual case when a map is decoded.
            Some(_) | None => Err((self.more().len(), self.run(self.more().len()).len())),
        };
        match place {
            Ok((run, at)) => {
                self.run_mut(run).get_mut(at).map(|(_, old)| std::mem::replace(old, value))
            }
            Err((run, at)) => {
                self.add(run, at, key, value);
                None
            }
        }
    }

    /// Returns the value of `key`, mutable. Inserts the default value if it is missing.
    pub fn or_default(&mut self, key: &K) -> &mut V
    where
        K: Clone,
        V: Default,
    {
        self.slot(key).1
    }

    /// Returns the value of `key`, mutable. Inserts the result of `make` if it is missing.
    pub fn or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let (run, at) = self.find(&key).unwrap_or_else(|(run, at)| self.add(run, at, key, make()));
        &mut self.run_mut(run)[at].1
    }

    /// Does the same as `or_default`, and also returns the key that the map holds.
    pub fn slot(&mut self, key: &K) -> (&K, &mut V)
    where
        K: Clone,
        V: Default,
    {
        let (run, at) =
            self.find(key).unwrap_or_else(|(run, at)| self.add(run, at, key.clone(), V::default()));
        let (key, value) = &mut self.run_mut(run)[at];
        (key, value)
    }

    /// Removes and returns the value of `key`.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (number, at) = self.find(key).ok()?;
        let run = self.run_mut(number);
        let (_, value) = run.remove(at);
        free_spare_capacity(run);
        if run.is_empty() && number > 0 {
            self.more_mut().remove(number - 1);
        }
        Some(value)
    }

    /// Removes and returns the entries for which `take` returns true, in order.
    pub fn take_if(&mut self, mut take: impl FnMut(&K, &V) -> bool) -> Vec<(K, V)>
    where
        K: Clone,
    {
        let keys: Vec<K> = self
            .iter()
            .filter(|(key, value)| take(key, value))
            .map(|(key, _)| key.clone())
            .collect();
        keys.into_iter().filter_map(|key| self.remove(&key).map(|value| (key, value))).collect()
    }

    /// Iterates over the entries from `key` on.
    #[must_use]
    #[inline]
    pub fn starting_at(&self, key: &K) -> Iter<'_, K, V> {
        // Most contexts have no gaps, and are asked for them all the time.
        if self.is_empty() { Iter::default() } else { self.search_from(key) }
    }

    fn search_from(&self, key: &K) -> Iter<'_, K, V> {
        let (run, at) = self.find(key).unwrap_or_else(|place| place);
        Iter { run: self.run(run)[at..].iter(), more: self.more()[run..].iter() }
    }

    /// Returns the key that the map holds for `key`, and its value.
    #[must_use]
    pub fn entry_of(&self, key: &K) -> Option<(&K, &V)> {
        let (run, at) = self.find(key).ok()?;
        let (key, value) = &self.run(run)[at];
        Some((key, value))
    }

    /// Returns the last entry with a key up to `key`.
    #[must_use]
    pub fn last_up_to(&self, key: &K) -> Option<(&K, &V)> {
        let (run, at) = self.find(key).map_or_else(|place| place, |(run, at)| (run, at + 1));
        self.run(run)[..at].last().map(|(key, value)| (key, value))
    }

    /// Returns run and position of `key`, or where it should be inserted.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<(usize, usize), (usize, usize)>
    where
        K: Borrow<Q>,
    {
        step(1);
        let number = self
            .more()
            .partition_point(|run| run.first().is_some_and(|(first, _)| first.borrow() <= key));
        let found = self.run(number).binary_search_by(|(other, _)| other.borrow().cmp(key));
        found.map(|at| (number, at)).map_err(|at| (number, at))
    }

    /// Inserts an entry and returns its final position.
    fn add(&mut self, number: usize, at: usize, key: K, value: V) -> (usize, usize) {
        let run = self.run_mut(number);
        if run.capacity() == 0 {
            // An empty vector would grow to the same size, with twice the work.
            *run = Vec::with_capacity(4);
        }
        let (number, at) = if run.len() < RUN_MAX { (number, at) } else { self.split(number, at) };
        self.run_mut(number).insert(at, (key, value));
        (number, at)
    }

    /// Splits a full run, and returns where its position `at` is afterwards.
    fn split(&mut self, number: usize, at: usize) -> (usize, usize) {
        // If keys arrive in ascending order, leave a full run behind.
        let kept = if at == RUN_MAX && number == self.more().len() { RUN_MAX } else { RUN_MAX / 2 };
        let run = self.run_mut(number);
        let rest = run.split_off(kept);
        run.shrink_to_fit();
        step(self.more().len() - number);
        self.more_mut().insert(number, rest);
        if at < kept { (number, at) } else { (number + 1, at - kept) }
    }
}

/// Iterator over the entries of a map.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    run: slice::Iter<'a, (K, V)>,
    more: slice::Iter<'a, Vec<(K, V)>>,
}

impl<K, V> Default for Iter<'_, K, V> {
    fn default() -> Self {
        Self { run: [].iter(), more: [].iter() }
    }
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { run: self.run.clone(), more: self.more.clone() }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.run.next() {
                step(1);
                return Some((key, value));
            }
            self.run = self.more.next()?.iter();
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.run.len(), None)
    }
}

/// Iterator over the owned entries of a map.
#[derive(Debug)]
pub struct IntoIter<K, V> {
    run: vec::IntoIter<(K, V)>,
    more: vec::IntoIter<Vec<(K, V)>>,
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.run.next() {
                return Some(entry);
            }
            self.run = self.more.next()?.into_iter();
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.run.len(), None)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> Self::IntoIter {
        let more = self.more.map_or_else(Vec::new, |more| more.0);
        IntoIter { run: self.first.into_iter(), more: more.into_iter() }
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord, V> Index<&K> for SortedMap<K, V> {
    type Output = V;

    /// Panics if `key` is missing.
    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the caller has inserted the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<K: Clone, V: Clone> Clone for SortedMap<K, V> {
    fn clone(&self) -> Self {
        step(self.len());
        let more = self.more.as_ref().map(|more| Box::new(More(more.0.clone())));
        Self { first: self.first.clone(), more }
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Debug, V: Debug> Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Shrinks a run that has lost most of its entries. The weight of an object counts only entries.
fn free_spare_capacity<T>(run: &mut Vec<T>) {
    if run.capacity() > CAPACITY_PER_ENTRY_MAX * run.len().max(1) {
        run.shrink_to_fit();
    }
}

/// Counts entries that are looked at or copied, in tests only.
#[cfg(test)]
fn step(count: usize) {
    STEPS.set(STEPS.get() + count as u64);
}

#[cfg(not(test))]
const fn step(_: usize) {}

/// Returns the number of entries that `work` looks at or copies.
#[cfg(test)]
pub(crate) fn steps(work: impl FnOnce()) -> u64 {
    let before = STEPS.get();
    work();
    STEPS.get() - before
}

#[cfg(test)]
thread_local! {
    static STEPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Entries of one run. Moving half of them takes less time than finding the position.
const RUN_MAX: usize = 128;

/// Capacity that a run keeps for each entry after a removal. A new vector has as much for its first
/// entry.
const CAPACITY_PER_ENTRY_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u16),
        Default(u16),
        OrInsert(u16),
        Remove(u16),
        /// Inserts keys in ascending order, as when a map is decoded.
        Run(u16, u16),
        Pop,
        Retain(u16),
        Take(u16),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => any::<u16>().prop_map(Step::Insert),
            2 => any::<u16>().prop_map(Step::Default),
            2 => any::<u16>().prop_map(Step::OrInsert),
            8 => any::<u16>().prop_map(Step::Remove),
            2 => (any::<u16>(), 0..500_u16).prop_map(|(from, count)| Step::Run(from, count)),
            4 => Just(Step::Pop),
            1 => (1..8_u16).prop_map(Step::Retain),
            1 => (1..8_u16).prop_map(Step::Take),
        ]
    }

    #[test]
    fn descending_keys_behind_a_full_run_take_linear_work() {
        let count = 20 * RUN_MAX;
        let keys = (0..RUN_MAX).chain((RUN_MAX..count).rev());

        let work = steps(|| drop(keys.collect::<SortedSet<_>>()));

        assert!(work < 2 * count as u64, "{work} steps for {count} keys");
    }

    #[test]
    fn a_map_frees_the_memory_of_removed_entries() {
        let full: SortedMap<usize, ()> = (0..20 * RUN_MAX).map(|key| (key, ())).collect();
        let mut by_retain = full.clone();
        let mut by_remove = full.clone();

        by_retain.retain(|key, ()| key % RUN_MAX == 0);
        for key in full.keys().filter(|key| *key % RUN_MAX != 0) {
            assert!(by_remove.remove(key).is_some());
        }

        for map in [by_retain, by_remove] {
            let capacity: usize = map.more().iter().chain([&map.first]).map(Vec::capacity).sum();
            assert!(
                capacity <= CAPACITY_PER_ENTRY_MAX * map.len(),
                "capacity {capacity} for {} entries",
                map.len()
            );
        }
    }

    proptest! {
        #[test]
        fn a_sorted_map_behaves_like_a_btree_map(steps in prop::collection::vec(step(), 0..200), probes: [u16; 8]) {
            let mut map = SortedMap::new();
            let mut expected = BTreeMap::new();
            for (at, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Insert(key) => prop_assert_eq!(map.insert(key, at), expected.insert(key, at)),
                    Step::Default(key) => prop_assert_eq!(map.or_default(&key), expected.entry(key).or_default()),
                    Step::OrInsert(key) => {
                        prop_assert_eq!(map.or_insert_with(key, || at), expected.entry(key).or_insert(at));
                        prop_assert_eq!(*map.or_insert_with(key, || at + 1), expected[&key]);
                    }
                    Step::Take(part) => {
                        let taken = Vec::from_iter(expected.extract_if(.., |key, _| key % part == 0));
                        prop_assert_eq!(map.take_if(|key, _| key % part == 0), taken);
                    }
                    Step::Remove(key) => prop_assert_eq!(map.remove(&key), expected.remove(&key)),
                    Step::Run(from, count) => {
                        let keys = from..from.saturating_add(count);
                        map.extend(keys.clone().map(|key| (key, at)));
                        expected.extend(keys.map(|key| (key, at)));
                    }
                    Step::Pop => prop_assert_eq!(map.pop_first(), expected.pop_first()),
                    Step::Retain(part) => {
                        map.retain(|key, _| key % part != 0);
                        expected.retain(|key, _| key % part != 0);
                    }
                }

                prop_assert!(map.more().iter().all(|run| !run.is_empty() && run.len() <= RUN_MAX));
                prop_assert_eq!((map.len(), map.is_empty()), (expected.len(), expected.is_empty()));
                prop_assert_eq!(map.last(), expected.last_key_value());
            }

            for key in probes {
                prop_assert_eq!(map.get(&key), expected.get(&key));
                prop_assert!(map.starting_at(&key).eq(expected.range(key..)));
                prop_assert_eq!(map.last_up_to(&key), expected.range(..=key).next_back());
            }
            prop_assert!(map.iter().eq(&expected));
            prop_assert!(map.into_iter().eq(expected));
        }
    }
}
