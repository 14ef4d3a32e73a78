//! Causal contexts: a version vector, and ranges of dots that arrived early.
//!
//! Shape: for each actor, the vector entry `n` stands for the dots `1..=n`, and a range `(lo, hi]`
//! above it for `lo + 1..=hi`.
//! The form is canonical: the ranges of an actor do not overlap or touch each other or the vector
//! entry, because touching ranges are merged. So equal sets of dots are equal values with equal
//! bytes.
//! A context can also have a *floor*: a day that stands for all dots of all actors that have ended
//! by it. These actors have no entries (docs/design/tombstone-gc.md#floors).
//! Cost: every operation is logarithmic in the context that it changes, and linear in its argument.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::causality::{ActorTable, Dot};
use crate::id::Actor;
use crate::msgpack::{DecodeError, Kind, Reader, write_array, write_uint};
use crate::sorted::SortedMap;
use crate::time::Day;

/// A set of dots in canonical form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context {
    vector: SortedMap<Actor, u64>,
    /// `{actor, hi} -> lo`.
    early: SortedMap<Dot, u64>,
    floor: Day,
}

impl Context {
    /// Creates the context of all dots of the actors that have ended by `floor`.
    #[must_use]
    pub fn of_floor(floor: Day) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Returns the day by which the context includes every dot of the ended actors.
    #[must_use]
    pub const fn floor(&self) -> Day {
        self.floor
    }

    /// Adds every dot of the actors that have ended by `floor`.
    pub fn raise(&mut self, floor: Day) {
        if floor > self.floor {
            self.floor = floor;
            self.vector.retain(|actor, _| !actor.has_ended_by(floor));
            self.early.retain(|end, _| !end.actor.has_ended_by(floor));
        }
    }

    /// Returns the context without the dots of the actors that have ended by `day`.
    #[must_use]
    pub fn after(&self, day: Day) -> Self {
        let mut rest = self.clone();
        if day >= rest.floor {
            rest.raise(day);
            rest.floor = Day::NONE;
        }
        rest
    }

    /// Returns the context with all dots of each actor up to its highest one. A sealed context
    /// proves these.
    #[must_use]
    pub fn without_gaps(&self) -> Self {
        let mut filled = self.clone();
        for (actor, _, hi) in self.ranges() {
            filled.insert_range(actor, 0, hi);
        }
        filled
    }

    /// Returns whether the context is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.vector.is_empty() && self.early.is_empty() && self.floor.is_none()
    }

    /// Returns whether the context includes `dot`.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.covers_range(dot.actor, dot.n.saturating_sub(1), dot.n)
    }

    /// Returns whether the context includes every dot of `other`.
    #[must_use]
    pub fn covers_all(&self, other: &Self) -> bool {
        self.covers_all_after(other, Day::NONE)
    }

    /// Returns whether the context includes every dot of `other`, except those of the actors that
    /// have ended by `day`.
    #[must_use]
    pub fn covers_all_after(&self, other: &Self, day: Day) -> bool {
        let is_covered = |(actor, lo, hi): (Actor, _, _)| {
            actor.has_ended_by(day) || self.covers_range(actor, lo, hi)
        };
        other.floor <= self.floor.max(day) && other.ranges().all(is_covered)
    }

    /// Adds one dot.
    pub fn insert(&mut self, dot: Dot) {
        self.insert_range(dot.actor, dot.n.saturating_sub(1), dot.n);
    }

    /// Adds the dots `lo + 1..=hi` of `actor`; none if `lo >= hi`.
    pub fn insert_range(&mut self, actor: Actor, lo: u64, hi: u64) {
        let known = self.vector.get(&actor).copied().unwrap_or(0);
        if hi <= lo || hi <= known || actor.has_ended_by(self.floor) {
            return;
        }
        let mut lo = lo;
        let mut hi = hi;
        while let Some((end, start)) = self.early_touching(actor, lo, hi) {
            self.early.remove(&end);
            lo = lo.min(start);
            hi = hi.max(end.n);
        }
        if lo <= known {
            self.vector.insert(actor, hi);
        } else {
            self.early.insert(Dot { actor, n: hi }, lo);
        }
    }

    /// Adds every dot of `other`.
    pub fn join(&mut self, other: &Self) {
        self.raise(other.floor);
        for (actor, lo, hi) in other.ranges() {
            self.insert_range(actor, lo, hi);
        }
    }

    /// Returns the dots that `other` does not include. A floor cannot have holes: one above that of
    /// `other` stays whole.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        self.minus_within(other, &mut { usize::MAX }).unwrap_or_default()
    }

    /// Does the same as `minus`, and takes one of `splits_left` for each range that it splits.
    /// Returns `None` as soon as none is left.
    pub(crate) fn minus_within(&self, other: &Self, splits_left: &mut usize) -> Option<Self> {
        let mut rest =
            Self::of_floor(if self.floor > other.floor { self.floor } else { Day::NONE });
        for (actor, lo, hi) in
            self.ranges().filter(|(actor, _, _)| !actor.has_ended_by(other.floor))
        {
            let known = other.vector.get(&actor).copied().unwrap_or(0);
            let mut from = lo.max(known);
            for (end, start) in other.early_from(actor, from).take_while(|(_, start)| *start < hi) {
                *splits_left = splits_left.checked_sub(usize::from(from < start && end.n < hi))?;
                rest.insert_range(actor, from, start);
                from = from.max(end.n);
            }
            rest.insert_range(actor, from, hi);
        }
        Some(rest)
    }

    /// Returns the highest number of `actor`'s dots; 0 if there is none, or if the floor stands for
    /// them.
    #[must_use]
    pub fn max(&self, actor: Actor) -> u64 {
        let early = self
            .early
            .last_up_to(&Dot { actor, n: u64::MAX })
            .filter(|(end, _)| end.actor == actor);
        early.map_or_else(|| self.vector.get(&actor).copied().unwrap_or(0), |(end, _)| end.n)
    }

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

    /// Returns the end of the range that includes `dot`; `None` if the context does not include it.
    #[must_use]
    pub fn end_of_range(&self, dot: Dot) -> Option<u64> {
        if dot.actor.has_ended_by(self.floor) {
            return Some(u64::MAX);
        }
        let first = self.vector.get(&dot.actor).copied().filter(|n| dot.n <= *n);
        first.or_else(|| {
            self.early_from(dot.actor, dot.n)
                .next()
                .filter(|(_, lo)| *lo < dot.n)
                .map(|(end, _)| end.n)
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

    /// Returns the bytes that the ranges take in memory. The encoded context has fewer.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.ranges_count() * size_of::<(Dot, u64)>()
    }

    /// Returns the number of ranges, including vector entries.
    #[must_use]
    pub fn ranges_count(&self) -> usize {
        self.vector.len() + self.early.len()
    }

    /// Returns every actor once, in order.
    pub fn actors(&self) -> impl Iterator<Item = Actor> {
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

    /// Returns the canonical bytes: `[actors, ranges]` or `[actors, ranges, floor]`, as in
    /// `docs/formats/object.md`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_with_actors(&mut out);
        out
    }

    /// Decodes the bytes from `encode`.
    ///
    /// # Errors
    /// The input is not exactly one canonical context.
    pub fn decode(input: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(input);
        let context = Self::read_with_actors(&mut reader)?;
        reader.finish()?;
        Ok(context)
    }

    pub(crate) fn write_with_actors(&self, out: &mut Vec<u8>) {
        let actors = ActorTable::new(self.actors());
        write_array(out, 2 + usize::from(!self.floor.is_none()));
        actors.write(out);
        self.write(out, &actors);
    }

    pub(crate) fn read_with_actors(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let parts = reader.array()?;
        if parts != 2 && parts != 3 {
            return Err(DecodeError::expected("[actors, ranges]"));
        }
        let actors = ActorTable::read(reader)?;
        let context = Self::read(reader, &actors, parts == 3)?;
        if !actors.iter().eq(context.actors()) {
            return Err(DecodeError::not_canonical(
                "the actor table must have exactly the actors used",
            ));
        }
        Ok(context)
    }

    /// Writes one entry for each actor of the table: `n` for a plain vector entry (0 = none),
    /// otherwise the bounds `[lo, hi, lo, hi, ...]`. The floor follows, if there is one.
    pub(crate) fn write(&self, out: &mut Vec<u8>, actors: &ActorTable) {
        write_array(out, actors.len());
        for actor in actors.iter() {
            self.write_entry(out, actor);
        }
        self.write_floor(out);
    }

    pub(crate) fn write_entry(&self, out: &mut Vec<u8>, actor: Actor) {
        let dense = self.vector.get(&actor).copied().unwrap_or(0);
        let gapped = self.early_from(actor, 0);
        let count = gapped.clone().count();
        if count == 0 {
            write_uint(out, dense);
            return;
        }
        write_array(out, 2 * (count + usize::from(dense > 0)));
        if dense > 0 {
            write_uint(out, 0);
            write_uint(out, dense);
        }
        for (end, lo) in gapped {
            write_uint(out, lo);
            write_uint(out, end.n);
        }
    }

    pub(crate) fn write_floor(&self, out: &mut Vec<u8>) {
        if !self.floor.is_none() {
            write_uint(out, self.floor.0.into());
        }
    }

    pub(crate) fn read(
        reader: &mut Reader<'_>,
        actors: &ActorTable,
        has_floor: bool,
    ) -> Result<Self, DecodeError> {
        let mut context = Self::default();
        if reader.array()? != actors.len() {
            return Err(DecodeError::not_canonical("one context entry for each actor"));
        }
        for actor in actors.iter() {
            context.read_entry(reader, actor)?;
        }
        if has_floor {
            context.floor = Day(u16::try_from(reader.uint()?).unwrap_or(0));
            if context.floor.is_none()
                || context.actors().any(|actor| actor.has_ended_by(context.floor))
            {
                return Err(DecodeError::not_canonical(
                    "a floor is a day, and its actors have no entries",
                ));
            }
        }
        Ok(context)
    }

    /// Adds the entry of an actor that this context does not have yet.
    pub(crate) fn read_entry(
        &mut self,
        reader: &mut Reader<'_>,
        actor: Actor,
    ) -> Result<(), DecodeError> {
        if reader.kind()? != Kind::Unsigned {
            return self.read_bounds(reader, actor);
        }
        let n = reader.uint()?;
        if n > 0 {
            self.vector.insert(actor, n);
        }
        Ok(())
    }

    /// Passes over the entry of an actor. Returns whether it has dots.
    pub(crate) fn skip_entry(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        if reader.kind()? == Kind::Unsigned {
            return Ok(reader.uint()? > 0);
        }
        (0..reader.array()?).try_for_each(|_| reader.uint().map(drop))?;
        Ok(true)
    }

    fn read_bounds(&mut self, reader: &mut Reader<'_>, actor: Actor) -> Result<(), DecodeError> {
        let count = reader.array()?;
        let mut below = None;
        for _ in 0..count / 2 {
            let lo = reader.uint()?;
            let hi = reader.uint()?;
            if hi <= lo || below.is_some_and(|below| lo <= below) {
                return Err(DecodeError::not_canonical(
                    "ranges must be in ascending order and not touch",
                ));
            }
            below = Some(hi);
            if lo == 0 {
                self.vector.insert(actor, hi);
            } else {
                self.early.insert(Dot { actor, n: hi }, lo);
            }
        }
        if count % 2 == 1 || self.gaps_count(actor) == 0 {
            return Err(DecodeError::not_canonical(
                "bounds must be in pairs, and only for actors with a gap",
            ));
        }
        Ok(())
    }

    fn covers_range(&self, actor: Actor, lo: u64, hi: u64) -> bool {
        self.vector.get(&actor).is_some_and(|n| hi <= *n)
            || self.early_from(actor, hi).next().is_some_and(|(_, start)| start <= lo)
            || actor.has_ended_by(self.floor)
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

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::default();
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteBuf::deserialize(deserializer)?;
        Self::decode(&bytes).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Actor = Actor(1);
    const B: Actor = Actor(2);

    fn ranges(context: &Context) -> Vec<(Actor, u64, u64)> {
        context.ranges().collect()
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
