//! Causal contexts: the set of writes that a replica or a client has seen. A context does the work
//! of Dynamo's vector clock.
//!
//! Every write has a unique name, its *dot*. `A:3` is the third write of the *actor* A, which is a
//! client's session or a node. A context is a set of dots, and its one question is "have you seen
//! this write?" (`covers`). Two contexts are merged by taking their union (`join`).
//!
//! # Representation
//!
//! An actor's writes mostly arrive in order, so one number for each actor describes most of the
//! set: `A:2` in the *version vector* stands for `A:1` and `A:2`. A dot that overtakes an earlier
//! one must not raise that number, because the replica would claim a write that it has not seen,
//! and would later discard it as old. Such dots wait in *ranges after a gap*:
//!
//! ```text
//! dots received         version vector    ranges after a gap
//! A:1, A:2              {A:2}
//! A:4                   {A:2}             A:(3, 4]             A:3 is missing
//! B:1                   {A:2, B:1}        A:(3, 4]
//! A:3                   {A:4, B:1}                             the gap has closed
//! ```
//!
//! Throughout this module, the range `(lo, hi]` means the dots `lo + 1..=hi`. So the vector entry
//! `n` is the range `(0, n]`, and two ranges *touch* if one begins with the `hi` of the other.
//!
//! # Sources, and where Shoal differs
//!
//! Dynamo §4.4 (data versioning); Preguiça et al., "Dotted Version Vectors"; the "causal context"
//! of Almeida, Shoker and Baquero, "Delta State Replicated Data Types" (2018).
//!
//! - Dynamo gives each version of a value its own vector clock. Shoal has one context for the whole
//!   key, and one dot for each value (`crate::object`).
//! - Dynamo's clocks count the writes of coordinators. Here a client with a session names its own
//!   writes, so a retry through another node has the same dot, and counts once.
//! - Dynamo truncates a long clock by dropping its oldest entry, and so loses causality. Here
//!   actors have a last day, and their entries are replaced by a *floor* that still covers them
//!   (`context/floor.rs`). On a first reading, take the floor as absent.
//!
//! # Invariants
//!
//! - The form is canonical: the ranges of an actor neither overlap nor touch each other or its
//!   vector entry. So equal sets of dots are equal values with equal bytes (`context/encoding.rs`).
//! - A merge is linear in its argument, and logarithmic in the context that it changes, unless it
//!   raises the floor.

mod encoding;
mod floor;

use crate::causality::Dot;
use crate::id::Actor;
use crate::sorted::SortedMap;
use crate::time::Day;

/// A set of dots in canonical form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context {
    /// The version vector: the entry `n` stands for the actor's dots `1..=n`.
    vector: SortedMap<Actor, u64>,
    /// The ranges after a gap, which have arrived early. Each `(lo, hi]` is stored under its last
    /// dot, as `{actor, hi} -> lo`, so that one search finds the range that may contain a dot.
    early: SortedMap<Dot, u64>,
    /// Stands for all dots of all actors that have ended by this day. They have no entries above.
    floor: Day,
}

// The set of dots: membership, insertion and union.
impl Context {
    /// Returns whether the context includes `dot`, that is, whether this write was seen.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.covers_range(dot.actor, dot.n.saturating_sub(1), dot.n)
    }

    /// Adds one dot.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_range(dot.actor, dot.n.saturating_sub(1), dot.n);
    }

    /// Adds every dot of `other`. For plain version vectors, this is the maximum of each entry.
    pub fn join(&mut self, other: &Self) {
        self.raise(other.floor);
        for (actor, lo, hi) in other.ranges() {
            self.insert_range(actor, lo, hi);
        }
    }

    /// Adds the dots `lo + 1..=hi` of `actor`; none if `lo >= hi`.
    pub fn insert_range(&mut self, actor: Actor, mut lo: u64, mut hi: u64) {
        // Nothing changes if the range is empty, or if the vector or the floor covers it already.
        let vector_end = self.vector_entry(actor);
        if hi <= lo || hi <= vector_end || actor.has_ended_by(self.floor) {
            return;
        }

        // Absorb the stored ranges that the new one overlaps or touches. For example, (5, 7] makes
        // (4, 9] out of (4, 5] and (7, 9].
        while let Some((end, start)) = self.early_touching(actor, lo, hi) {
            self.early.remove(&end);
            lo = lo.min(start);
            hi = hi.max(end.n);
        }

        if lo <= vector_end {
            // No dot is missing before the range, so it extends the version vector.
            self.vector.insert(actor, hi);
        } else {
            self.early.insert(Dot { actor, n: hi }, lo);
        }
    }

    /// Returns whether the context includes every dot of `other`. If neither of two contexts covers
    /// the other, they are concurrent.
    #[must_use]
    pub fn covers_all(&self, other: &Self) -> bool {
        self.covers_all_after(other, Day::NONE)
    }

    /// Returns whether the context is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.early.is_empty() && self.floor.is_none()
    }

    /// Returns the dots that `other` does not include. A floor cannot have holes, so a floor above
    /// that of `other` stays whole, although `other` may include some of its dots.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        let mut unlimited = usize::MAX;
        self.minus_within(other, &mut unlimited).unwrap_or_default()
    }

    /// Does the same as `minus`, but bounds the size of the result. Cutting dots out of the middle
    /// of a range splits it in two, and uses up one of `splits_left`. Returns `None` if more splits
    /// are needed.
    pub(crate) fn minus_within(&self, other: &Self, splits_left: &mut usize) -> Option<Self> {
        let floor = if self.floor > other.floor { self.floor } else { Day::NONE };
        let mut rest = Self::of_floor(floor);

        for (actor, lo, hi) in self.ranges() {
            if actor.has_ended_by(other.floor) {
                continue;
            }

            // Walk through the range from left to right, and keep what lies between the ranges of
            // `other`. The dots up to `from` are done.
            let mut from = lo.max(other.vector_entry(actor));
            for (end, start) in other.early_from(actor, from).take_while(|(_, start)| *start < hi) {
                let is_split = from < start && end.n < hi;
                *splits_left = splits_left.checked_sub(usize::from(is_split))?;
                rest.insert_range(actor, from, start);
                from = from.max(end.n);
            }
            rest.insert_range(actor, from, hi);
        }
        Some(rest)
    }

    /// Returns whether the context includes all of `(lo, hi]`. Touching ranges are always merged,
    /// so a single one must contain it.
    fn covers_range(&self, actor: Actor, lo: u64, hi: u64) -> bool {
        self.vector.get(&actor).is_some_and(|n| hi <= *n)
            || self.early_from(actor, hi).next().is_some_and(|(_, start)| start <= lo)
            || actor.has_ended_by(self.floor)
    }

    /// Returns the number up to which no dot of `actor` is missing.
    fn vector_entry(&self, actor: Actor) -> u64 {
        self.vector.get(&actor).copied().unwrap_or(0)
    }

    /// Returns the first range after a gap that `(lo, hi]` of `actor` overlaps or touches.
    fn early_touching(&self, actor: Actor, lo: u64, hi: u64) -> Option<(Dot, u64)> {
        self.early_from(actor, lo).next().filter(|(_, start)| *start <= hi)
    }

    /// Returns the ranges after a gap of `actor` that end at `n` or later: `{actor, hi} -> lo`.
    fn early_from(&self, actor: Actor, n: u64) -> impl Iterator<Item = (Dot, u64)> + Clone {
        let later = self.early.starting_at(&Dot { actor, n }).map(|(end, lo)| (*end, *lo));
        later.take_while(move |(end, _)| end.actor == actor)
    }
}

// Views of the ranges, for validation, repair and size estimates.
impl Context {
    /// Returns every range `(actor, lo, hi]`: first the vector entries (`lo` = 0), then the ranges
    /// after a gap, each in actor order. The floor is not among them.
    pub fn ranges(&self) -> impl Iterator<Item = (Actor, u64, u64)> {
        self.vector.iter().map(|(actor, n)| (*actor, 0, *n)).chain(self.gaps())
    }

    /// Returns the ranges with missing dots before them. Repair should deliver those.
    pub fn gaps(&self) -> impl Iterator<Item = (Actor, u64, u64)> {
        self.early.iter().map(|(end, lo)| (end.actor, *lo, end.n))
    }

    /// Returns the number of ranges after a gap for `actor`.
    #[must_use]
    pub fn gaps_count(&self, actor: Actor) -> usize {
        self.early_from(actor, 0).count()
    }

    /// Returns the number of ranges after a gap, of all actors.
    #[must_use]
    pub fn all_gaps_count(&self) -> usize {
        self.early.len()
    }

    /// Returns the number of ranges, including vector entries.
    #[must_use]
    pub fn ranges_count(&self) -> usize {
        self.vector.len() + self.early.len()
    }

    /// Returns the bytes that the ranges take in memory. The encoded context has fewer.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.ranges_count() * size_of::<(Dot, u64)>()
    }

    /// Returns the highest number of `actor`'s dots; 0 if there is none, or if the floor stands for
    /// them.
    #[must_use]
    pub fn max(&self, actor: Actor) -> u64 {
        match self.early.last_up_to(&Dot { actor, n: u64::MAX }) {
            Some((end, _)) if end.actor == actor => end.n,
            Some(_) | None => self.vector_entry(actor),
        }
    }

    /// Returns the end of the range that includes `dot`; `None` if the context does not include it.
    #[must_use]
    pub fn end_of_range(&self, dot: Dot) -> Option<u64> {
        if dot.actor.has_ended_by(self.floor) {
            return Some(u64::MAX);
        }
        if let Some(&vector_end) = self.vector.get(&dot.actor)
            && dot.n <= vector_end
        {
            return Some(vector_end);
        }
        let (end, lo) = self.early_from(dot.actor, dot.n).next()?;
        (lo < dot.n).then_some(end.n)
    }

    /// Returns every actor once, in order.
    pub fn actors(&self) -> impl Iterator<Item = Actor> {
        // Merge two sorted lists. An actor can be in both, and in the first one several times.
        let mut gapped = self.early.keys().map(|end| end.actor).peekable();
        let mut dense = self.vector.keys().copied().peekable();
        std::iter::from_fn(move || {
            let next = match (dense.peek(), gapped.peek()) {
                (Some(a), Some(b)) => *a.min(b),
                (Some(a), None) | (None, Some(a)) => *a,
                (None, None) => return None,
            };
            dense.next_if_eq(&next);
            while gapped.next_if_eq(&next).is_some() {}
            Some(next)
        })
    }

    /// Returns the part that consists of the floor and the dots of `actors`.
    #[must_use]
    pub fn of_actors(&self, actors: impl Iterator<Item = Actor>) -> Self {
        let mut part = Self::of_floor(self.floor);
        for actor in actors {
            if let Some(n) = self.vector.get(&actor) {
                part.vector.insert(actor, *n);
            }
            part.early.extend(self.early_from(actor, 0));
        }
        part
    }

    /// Returns the context with all dots of each actor up to its highest one. An actor numbers its
    /// writes in order, so a dot in a context that a node has sealed proves that the earlier ones
    /// are in the past, too. A client may remove them.
    #[must_use]
    pub fn without_gaps(&self) -> Self {
        let mut filled = self.clone();
        for (actor, _, hi) in self.ranges() {
            filled.insert_range(actor, 0, hi);
        }
        filled
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::default();
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::msgpack::DecodeError;

    const A: Actor = Actor(1);
    const B: Actor = Actor(2);

    fn ranges(context: &Context) -> Vec<(Actor, u64, u64)> {
        context.ranges().collect()
    }

    /// The example in the header of this file.
    #[test]
    fn a_late_dot_closes_its_gap() {
        let mut context: Context = [1, 2, 4].map(|n| Dot { actor: A, n }).into_iter().collect();
        context.insert(Dot { actor: B, n: 1 });
        assert_eq!(ranges(&context), [(A, 0, 2), (B, 0, 1), (A, 3, 4)]);
        context.insert(Dot { actor: A, n: 3 });
        assert_eq!(ranges(&context), [(A, 0, 4), (B, 0, 1)]);
    }

    #[test]
    fn a_range_that_touches_is_absorbed() {
        let mut context = Context::default();
        context.insert_range(A, 4, 5);
        context.insert_range(A, 7, 9);
        assert_eq!(ranges(&context), [(A, 4, 5), (A, 7, 9)]);
        context.insert_range(A, 5, 7);
        assert_eq!(ranges(&context), [(A, 4, 9)]);
        context.insert_range(A, 0, 4);
        assert_eq!(ranges(&context), [(A, 0, 9)]);
        context.insert_range(B, 3, 3);
        assert_eq!(context.max(A), 9);
        assert_eq!(context.max(B), 0);
    }

    #[test]
    fn a_gap_is_not_covered() {
        let context: Context = [1, 2, 4].map(|n| Dot { actor: A, n }).into_iter().collect();
        let seen: Vec<u64> = (1..6).filter(|n| context.covers(Dot { actor: A, n: *n })).collect();
        assert_eq!(seen, [1, 2, 4]);
        assert_eq!(context.gaps().collect::<Vec<_>>(), [(A, 3, 4)]);
        assert!(!context.covers_all(&[3].map(|n| Dot { actor: A, n }).into_iter().collect()));
    }

    #[test]
    fn minus_returns_the_dots_that_the_other_context_lacks() {
        let mut context = Context::default();
        context.insert_range(A, 0, 9);
        context.insert_range(A, 12, 20);
        context.insert_range(B, 3, 4);
        let mut other = Context::default();
        other.insert_range(A, 0, 2);
        other.insert_range(A, 4, 5);
        other.insert_range(A, 7, 14);
        other.insert_range(A, 18, 30);
        assert_eq!(ranges(&context.minus(&other)), [(A, 2, 4), (A, 5, 7), (A, 14, 18), (B, 3, 4)]);
        assert_eq!(context.minus(&Context::default()), context);
        assert!(context.minus(&context).is_empty());
    }

    #[test]
    fn bounds_that_are_not_canonical_are_refused() {
        let mut context = Context::default();
        context.insert_range(A, 0, 3);
        context.insert_range(A, 4, 6);
        context.insert_range(B, 0, 1);
        let bytes = context.encode();
        assert_eq!(bytes, [0x92, 0x92, 1, 2, 0x92, 0x94, 0, 3, 4, 6, 1]);
        assert_eq!(Context::decode(&bytes), Ok(context));
        for wrong in [
            &[0x92, 0x91, 1, 0x91, 0x92, 0, 3][..], // a plain entry as bounds
            &[0x92, 0x91, 1, 0x91, 0x94, 0, 3, 3, 6], // touching
            &[0x92, 0x91, 1, 0x91, 0x94, 4, 6, 1, 2], // descending
            &[0x92, 0x91, 1, 0x91, 0x93, 4, 6, 8],  // half a pair
            &[0x92, 0x91, 1, 0x91, 0x90],           // no pair
            &[0x92, 0x92, 2, 1, 0x92, 1, 1],        // actors descending
            &[0x92, 0x92, 1, 2, 0x92, 1, 0],        // an unused actor
            &[0x92, 0x91, 1, 0x92, 1, 1],           // more entries than actors
        ] {
            assert!(
                matches!(Context::decode(wrong), Err(DecodeError::NotCanonical { .. })),
                "{wrong:?}"
            );
        }
    }
}
