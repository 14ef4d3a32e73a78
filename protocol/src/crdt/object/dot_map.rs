//! Values by dot, in order: the siblings of a register, or the dots of a flag or of a set element.
//!
//! Invariant: of two values under one dot the greater one stays, so that replicas agree. There are
//! two only when a value was emptied (`expiry`), purged (`included`) or prolonged (`prolonging`),
//! when two nodes bound one numbered write, or when a session reused the dot.

use crate::causality::{Context, Dot};
use crate::object::join::{DotStore, Join};
use crate::sorted::SortedMap;
use crate::time::Hlc;

/// A set of dots with their dates. At the top level nothing is ordered by them, so there they
/// are 0.
pub(crate) type DotSet = DotMap<Hlc>;

/// A value that belongs to a dot. Values have an order only to decide between two values of a
/// reused dot.
pub(crate) trait Payload: Clone + Ord {
    /// Estimates the size in bytes, without the dot.
    fn weight(&self) -> usize;
}

impl Payload for Hlc {
    fn weight(&self) -> usize {
        size_of::<Self>()
    }
}

/// Values in the order of their dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DotMap<V>(SortedMap<Dot, V>);

impl<V: Payload> DotMap<V> {
    pub(crate) fn one(dot: Dot, value: V) -> Self {
        Self([(dot, value)].into())
    }

    /// Creates an empty map with capacity for `count` entries.
    pub(crate) fn for_count(count: usize) -> Self {
        Self(SortedMap::for_count(count))
    }

    /// Adds an entry behind all others. Returns whether it belongs there.
    pub(crate) fn push(&mut self, dot: Dot, value: V) -> bool {
        let is_last = self.0.last().is_none_or(|(last, _)| *last < dot);
        if is_last {
            self.0.insert(dot, value);
        }
        is_last
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, dot: Dot) -> Option<&V> {
        self.0.get(&dot)
    }

    pub(crate) fn value_mut(&mut self, dot: Dot) -> Option<&mut V> {
        self.0.get_mut(&dot)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Dot, &V)> {
        self.0.iter().map(|(dot, value)| (*dot, value))
    }

    /// Returns the entries that `keep` selects.
    pub(crate) fn filter(&self, keep: &dyn Fn(Dot, &V) -> bool) -> Self {
        let mut kept = Self::default();
        for (dot, value) in self.iter().filter(|(dot, value)| keep(*dot, value)) {
            kept.push(dot, value.clone());
        }
        kept
    }

    /// Returns the entries that a merge of `delta` can change, which removes `dots`, and one more
    /// if there is one. Without that, the copy could become empty although the original would not.
    pub(crate) fn touched(&self, delta: &Self, dots: &[Dot]) -> Self {
        let mut touched = Self::default();
        for dot in dots.iter().copied().chain(delta.dots()) {
            if let Some(value) = self.get(dot) {
                touched.0.insert(dot, value.clone());
            }
        }
        if let Some((dot, value)) = self.iter().find(|(dot, _)| !touched.contains(*dot)) {
            touched.0.insert(dot, value.clone());
        }
        touched
    }

    /// Keeps only the entries for which `keep` returns true.
    pub(crate) fn retain(&mut self, join: &mut Join<'_>, mut keep: impl FnMut(Dot, &V) -> bool) {
        self.0.retain(|dot, value| {
            let kept = keep(*dot, value);
            if !kept {
                join.lose(DOT_WEIGHT + value.weight());
            }
            kept
        });
    }

    /// Replaces each value for which `new` returns another one.
    pub(crate) fn replace(&mut self, join: &mut Join<'_>, new: impl Fn(&V) -> Option<V>) {
        for (_, value) in self.0.iter_mut() {
            if let Some(new) = new(value) {
                join.change(value.weight(), new.weight());
                *value = new;
            }
        }
    }

    /// Returns the entries that `old` lacks: those that `seen`, its context, does not cover, and
    /// greater values of a reused dot.
    pub(crate) fn unseen_by(&self, old: &Self, seen: &Context) -> Self {
        self.filter(&|dot, value| old.get(dot).map_or(!seen.covers(dot), |known| known < value))
    }

    /// Calls `visit` with every dot that is live here and not in `new`.
    pub(crate) fn each_gone(&self, new: &Self, visit: &mut dyn FnMut(Dot)) {
        for dot in self.dots().filter(|dot| !new.contains(*dot)) {
            visit(dot);
        }
    }
}

impl<V> Default for DotMap<V> {
    fn default() -> Self {
        Self(SortedMap::new())
    }
}

impl<V: Payload> DotStore for DotMap<V> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, dot: Dot) -> bool {
        self.0.contains_key(&dot)
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        self.0.keys().copied()
    }

    fn between(&self, first: Dot, last: Dot) -> impl Iterator<Item = Dot> {
        self.0.starting_at(&first).map(|(dot, _)| *dot).take_while(move |dot| *dot <= last)
    }

    fn merge(&mut self, other: &Self, join: &mut Join<'_>, covered: &[Dot]) {
        // A dot that the other side has seen, and does not hold, was removed there.
        if !self.is_empty() {
            for dot in covered {
                if !other.contains(*dot)
                    && let Some(value) = self.0.remove(dot)
                {
                    join.lose(DOT_WEIGHT + value.weight());
                }
            }
        }

        // Most registers have one value, so allocate only what is needed.
        if self.is_empty() {
            self.0 = SortedMap::for_count(other.len());
        }

        for (dot, value) in &other.0 {
            match self.0.get_mut(dot) {
                // Live on both sides, with different values. This is rare: see the header.
                Some(mine) if *mine < *value => {
                    join.change(mine.weight(), value.weight());
                    *mine = value.clone();
                }
                // Live on both sides.
                Some(_) => {}
                // A write that is new to this replica.
                None if !join.has_seen(*dot) => {
                    join.gain(DOT_WEIGHT + value.weight());
                    self.0.insert(*dot, value.clone());
                }
                // Seen here and removed since: the other side is outdated.
                None => {}
            }
        }
    }

    fn weight(&self) -> usize {
        self.0.values().map(|value| DOT_WEIGHT + value.weight()).sum()
    }
}

/// Size of a dot in bytes.
const DOT_WEIGHT: usize = 16;
