//! Stores by key: the elements of a set with their dots, and the fields of a map with their bodies.
//!
//! Shape: a delta that removes names only dots; the index leads from them to the keys they live
//! under, so a merge visits only what changes. Stores and index share the keys. Both are behind one
//! pointer, because most places of an object have no set or no map.
//! Invariants: the index leads every live dot to its key, and holds no other; no key has an empty
//! store.

use std::sync::Arc;

use crate::causality::Dot;
use crate::object::join::{DotStore, Join};
use crate::sorted::{SortedMap, SortedSet};

/// What can be a key.
pub(crate) trait Key: Ord {
    /// About how many bytes it takes, with its place in the stores.
    fn weight(&self) -> usize;
}

impl Key for String {
    fn weight(&self) -> usize {
        FIELD_WEIGHT + self.len()
    }
}

/// Stores by key, and the key of each live dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keyed<K, V>(Option<Box<Parts<K, V>>>);

#[derive(Clone, Debug, Eq)]
struct Parts<K, V> {
    stores: SortedMap<Arc<K>, V>,
    index: SortedMap<Dot, Arc<K>>,
    /// The keys of the stores with counter cells.
    counting: SortedSet<Arc<K>>,
    /// Live counter cells in all stores.
    live_cells: usize,
    /// Reset counter cells in all stores.
    reset_cells: usize,
    /// Removal marks in all stores.
    marks_count: usize,
}

impl<K: Key, V: DotStore> Keyed<K, V> {
    /// Creates a map with one store; empty if the store is empty.
    pub(crate) fn one(key: K, store: V) -> Self {
        Self::from_stores([(Arc::new(key), store)].into())
    }

    /// Creates it from stores, leaving out empty ones.
    pub(crate) fn from_stores(mut stores: SortedMap<Arc<K>, V>) -> Self {
        stores.retain(|_, store| !store.is_empty());
        if stores.is_empty() {
            return Self::default();
        }
        let Parts {
            mut index, mut counting, mut live_cells, mut reset_cells, mut marks_count, ..
        } = Parts::<K, V>::default();
        for (key, store) in &stores {
            for dot in store.dots() {
                index.insert(dot, Arc::clone(key));
            }
            if store.has_cells() {
                counting.insert(Arc::clone(key));
            }
            live_cells += store.live_cells();
            reset_cells += store.reset_cells();
            marks_count += store.marks_count();
        }
        Self(Some(Box::new(Parts {
            stores,
            index,
            counting,
            live_cells,
            reset_cells,
            marks_count,
        })))
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.as_ref()?.stores.get(key)
    }

    /// Returns the key under which `dot` lives.
    pub(crate) fn key_of(&self, dot: Dot) -> Option<&K> {
        self.0.as_ref()?.index.get(&dot).map(|key| &**key)
    }

    pub(crate) fn dots_count(&self) -> usize {
        self.0.as_ref().map_or(0, |parts| parts.index.len())
    }

    /// Returns the store that holds `dot`.
    pub(crate) fn holder(&self, dot: Dot) -> Option<&V> {
        let parts = self.0.as_ref()?;
        parts.stores.get(parts.index.get(&dot)?)
    }

    /// Returns the store that holds `dot`, for a change that keeps its dots and cells.
    pub(crate) fn holder_mut(&mut self, dot: Dot) -> Option<&mut V> {
        let parts = self.0.as_deref_mut()?;
        parts.stores.get_mut(parts.index.get(&dot)?)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0
            .as_ref()
            .map(|parts| parts.stores.iter())
            .unwrap_or_default()
            .map(|(key, store)| (&**key, store))
    }

    /// Returns the stores with counter cells.
    pub(crate) fn counting(&self) -> impl Iterator<Item = &V> {
        self.0
            .iter()
            .flat_map(|parts| parts.counting.iter().filter_map(|key| parts.stores.get(key)))
    }

    /// Returns what `part` takes from every store with counter cells.
    pub(crate) fn counting_parts(&self, part: &dyn Fn(&K, &V) -> V) -> Self {
        let Some(Parts { stores, counting, .. }) = self.0.as_deref() else {
            return Self::default();
        };
        let parts =
            counting.iter().filter_map(|key| Some((Arc::clone(key), part(key, stores.get(key)?))));
        Self::from_stores(parts.collect())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |parts| parts.stores.len())
    }

    /// Returns what `part` takes from every store.
    pub(crate) fn parts(&self, part: &dyn Fn(&K, &V) -> V) -> Self {
        let Some(Parts { stores, .. }) = self.0.as_deref() else { return Self::default() };
        let parts = stores
            .iter()
            .map(|(key, store)| (key, part(key, store)))
            .filter(|(_, part)| !part.is_empty());
        Self::from_stores(parts.map(|(key, part)| (Arc::clone(key), part)).collect())
    }

    /// Returns what `part` takes of the stores that a merge of `delta` can change. One untouched
    /// store is included as well, so that the result does not look empty after the merge if the
    /// whole map would not be. `part` gets each store with its change and its covered dots.
    pub(crate) fn touched(
        &self,
        delta: &Self,
        covered: &[Dot],
        part: fn(&V, &V, &[Dot]) -> V,
    ) -> Self {
        let Some(Parts { stores, index, .. }) = self.0.as_deref() else { return Self::default() };
        let absent = V::default();
        let nothing = Parts::default();
        let changes = &delta.0.as_deref().unwrap_or(&nothing).stores;
        let covered = CoveredDots::new(index, covered);
        let untouched =
            stores.keys().find(|key| covered.of(key).is_empty() && !changes.contains_key(*key));
        let mut parts = SortedMap::new();
        for key in covered.touched_keys(index, changes).chain(untouched) {
            if let Some((key, store)) = stores.entry_of(key) {
                parts.insert(
                    Arc::clone(key),
                    part(store, changes.get(key).unwrap_or(&absent), covered.of(key)),
                );
            }
        }
        Self::from_stores(parts)
    }

    /// Applies `change` to every store, then drops the empty ones. `change` may only remove, and no
    /// counter cells or marks.
    pub(crate) fn shrink(
        &mut self,
        join: &mut Join<'_>,
        mut change: impl FnMut(&mut V, &mut Join<'_>),
    ) {
        let Some(Parts { stores, index, counting, .. }) = self.0.as_deref_mut() else { return };
        let mut dots = Vec::new();
        for (key, store) in stores.iter_mut() {
            for dot in store.dots() {
                dots.push(dot);
            }
            let nested_before = store.nested_weight();
            change(store, join);
            join.change(nested_before, store.nested_weight());
            if !counting.is_empty() && !store.has_cells() {
                counting.remove(key);
            }

            // Keys can be long, so their addresses are compared.
            while let Some(dot) = dots.pop() {
                if !store.contains(dot)
                    && index.get(&dot).is_some_and(|holder| Arc::ptr_eq(holder, key))
                {
                    index.remove(&dot);
                    join.lose(INDEX_WEIGHT);
                }
            }
        }

        stores.retain(|key, store| {
            let kept = !store.is_empty();
            if !kept {
                join.lose(key.weight());
            }
            kept
        });

        if stores.is_empty() {
            self.0 = None;
        }
    }
}

impl<K, V> Default for Keyed<K, V> {
    fn default() -> Self {
        Self(None)
    }
}

impl<K, V> Default for Parts<K, V> {
    fn default() -> Self {
        Self {
            stores: SortedMap::new(),
            index: SortedMap::new(),
            counting: SortedSet::default(),
            live_cells: 0,
            reset_cells: 0,
            marks_count: 0,
        }
    }
}

/// Leaves out the keys in the index. They follow from the stores, and each would be compared once
/// for each of its dots.
impl<K: PartialEq, V: PartialEq> PartialEq for Parts<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let Self { stores, index, counting, live_cells, reset_cells: _, marks_count } = self;
        (stores, counting, live_cells, marks_count)
            == (&other.stores, &other.counting, &other.live_cells, &other.marks_count)
            && index.keys().eq(other.index.keys())
    }
}

impl<K: Key, V: DotStore> DotStore for Keyed<K, V> {
    fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn contains(&self, dot: Dot) -> bool {
        self.0.as_ref().is_some_and(|parts| parts.index.contains_key(&dot))
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        self.0.as_ref().map(|parts| parts.index.iter()).unwrap_or_default().map(|(dot, _)| *dot)
    }

    fn between(&self, first: Dot, last: Dot) -> impl Iterator<Item = Dot> {
        let later =
            self.0.as_ref().map(|parts| parts.index.starting_at(&first)).unwrap_or_default();
        later.map(|(dot, _)| *dot).take_while(move |dot| *dot <= last)
    }

    fn live_cells(&self) -> usize {
        self.0.as_ref().map_or(0, |parts| parts.live_cells)
    }

    fn reset_cells(&self) -> usize {
        self.0.as_ref().map_or(0, |parts| parts.reset_cells)
    }

    fn marks_count(&self) -> usize {
        self.0.as_ref().map_or(0, |parts| parts.marks_count)
    }

    fn has_cells(&self) -> bool {
        self.0.as_ref().is_some_and(|parts| !parts.counting.is_empty())
    }

    fn merge(&mut self, other: &Self, join: &mut Join<'_>, covered: &[Dot]) {
        if other.is_empty() && (self.is_empty() || covered.is_empty()) {
            return;
        }
        let nothing = Parts::default();
        let mut parts = self.0.take().unwrap_or_default();
        parts.merge(other.0.as_deref().unwrap_or(&nothing), join, covered);
        self.0 = Some(parts).filter(|parts| !parts.stores.is_empty());
    }

    fn weight(&self) -> usize {
        let Some(Parts { stores, index, .. }) = self.0.as_deref() else { return 0 };
        let entries =
            stores.iter().map(|(key, store)| key.weight() + store.weight() + store.nested_weight());
        INDEX_WEIGHT * index.len() + entries.sum::<usize>()
    }
}

impl<K: Key, V: DotStore> Parts<K, V> {
    fn merge(&mut self, other: &Self, join: &mut Join<'_>, covered: &[Dot]) {
        if self.stores.is_empty() {
            self.stores = SortedMap::for_count(other.stores.len());
        }

        // Merge only the stores that the delta names or removes from, and update the running
        // counts.
        let covered = CoveredDots::new(&self.index, covered);
        let absent = V::default();
        let mut appeared = Vec::new();
        let mut vanished = Vec::new();
        for key in covered.touched_keys(&self.index, &other.stores) {
            let theirs = other.stores.get(key).unwrap_or(&absent);
            let (own_key, mine) = self.stores.slot(key);
            let covered = covered.of(own_key);
            let was_empty = mine.is_empty();
            let cells_before = mine.live_cells();
            let reset_before = mine.reset_cells();
            let marks_before = mine.marks_count();
            let nested_before = mine.nested_weight();
            mine.merge(theirs, join, covered);
            join.change(nested_before, mine.nested_weight());
            self.live_cells = self.live_cells + mine.live_cells() - cells_before;
            self.reset_cells = self.reset_cells + mine.reset_cells() - reset_before;
            self.marks_count = self.marks_count + mine.marks_count() - marks_before;
            if theirs.has_cells() && mine.has_cells() && !self.counting.contains(own_key) {
                self.counting.insert(Arc::clone(own_key));
            } else if !self.counting.is_empty() && !mine.has_cells() {
                // A replica can have a number without the cells that it includes.
                self.counting.remove(own_key);
            }

            for dot in covered.iter().copied().chain(theirs.dots()) {
                match (self.index.contains_key(&dot), mine.contains(dot)) {
                    // The key of the delta would be a second copy.
                    (false, true) => appeared.push((dot, Arc::clone(own_key))),
                    (true, false) => vanished.push(dot),
                    (true, true) | (false, false) => {}
                }
            }
            match (was_empty, mine.is_empty()) {
                (true, false) => join.gain(key.weight()),
                (false, true) => join.lose(key.weight()),
                (true, true) | (false, false) => {}
            }
            if mine.is_empty() {
                self.stores.remove(key);
            }
        }

        // Bring the index of dots up to date.
        for dot in vanished {
            // Several removals may have named it.
            if self.index.remove(&dot).is_some() {
                join.lose(INDEX_WEIGHT);
            }
        }
        if self.index.is_empty() {
            self.index = SortedMap::for_count(appeared.len());
        }
        for (dot, key) in appeared {
            if self.index.insert(dot, key).is_none() {
                join.gain(INDEX_WEIGHT);
            }
        }
    }
}

/// The live dots that a merge removes, by the address of their key. A key can have a megabyte and
/// many thousand dots, so it must not be compared for each of them.
struct CoveredDots(SortedMap<usize, Vec<Dot>>);

impl CoveredDots {
    fn new<K>(index: &SortedMap<Dot, Arc<K>>, covered: &[Dot]) -> Self {
        let mut groups: SortedMap<usize, Vec<Dot>> = SortedMap::new();
        for dot in covered {
            if let Some(key) = index.get(dot) {
                groups.or_default(&Arc::as_ptr(key).addr()).push(*dot);
            }
        }
        Self(groups)
    }

    /// Returns the dots of a key. It must be the object's own key, and not an equal one of a delta.
    fn of<K>(&self, own_key: &Arc<K>) -> &[Dot] {
        self.0.get(&Arc::as_ptr(own_key).addr()).map_or(&[], Vec::as_slice)
    }

    /// Returns the keys that a merge of `delta` can change, each once.
    fn touched_keys<'a, K: Key, V>(
        &'a self,
        index: &'a SortedMap<Dot, Arc<K>>,
        delta: &'a SortedMap<Arc<K>, V>,
    ) -> impl Iterator<Item = &'a Arc<K>> {
        let shrinking = self.0.values().filter_map(|dots| index.get(dots.first()?));
        delta.keys().chain(shrinking.filter(|key| !delta.contains_key(*key)))
    }
}

/// Bytes around the name of a map field: its header, its place among the stores, and the empty
/// stores of its body.
pub(super) const FIELD_WEIGHT: usize = 136;
/// Bytes of a dot in the index, with the pointer to its key.
const INDEX_WEIGHT: usize = 24;

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;

    use super::*;
    use crate::causality::Context;
    use crate::id::Actor;
    use crate::object::dot_map::DotSet;

    thread_local! {
        static COMPARISONS_COUNT: Cell<usize> = const { Cell::new(0) };
    }

    /// A key that counts its comparisons.
    #[derive(Debug, Eq)]
    struct CountingKey(u8);

    impl Ord for CountingKey {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARISONS_COUNT.set(COMPARISONS_COUNT.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for CountingKey {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    impl PartialEq for CountingKey {
        fn eq(&self, other: &Self) -> bool {
            self.cmp(other).is_eq()
        }
    }

    impl Key for CountingKey {
        fn weight(&self) -> usize {
            1
        }
    }

    #[test]
    fn the_comparisons_of_a_key_do_not_grow_with_its_dots() {
        let comparisons = |dots_count: u64| {
            let dots: Vec<_> = (1..=dots_count).map(|n| Dot { actor: Actor(1), n }).collect();
            let seen = Context::default();
            let new_set = || {
                let mut set = Keyed::default();
                for dot in &dots {
                    let added = Keyed::one(
                        CountingKey((dot.n % 2) as u8),
                        DotSet::one(*dot, crate::time::Hlc(0)),
                    );
                    set.merge(&added, &mut Join::new(&seen), &[]);
                }
                set
            };
            let mut set = new_set();
            let same = new_set();

            COMPARISONS_COUNT.set(0);
            set.shrink(&mut Join::new(&seen), |_, _| {});
            assert_eq!(set, same);
            assert_eq!(set.touched(&Keyed::default(), &dots, DotSet::touched).len(), 2);
            set.merge(&Keyed::default(), &mut Join::new(&seen), &dots);
            assert!(set.is_empty());
            COMPARISONS_COUNT.get()
        };
        assert!(comparisons(1_000) <= 2 * comparisons(2));
    }
}
