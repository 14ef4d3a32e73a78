//! Pending removals: what a delta removes at replicas that have missed a write.
//!
//! # Example
//!
//! 1. A adds `x` to a set, under the dot `A:1`. All replicas get that.
//! 2. B adds `x` again. `B:1` replaces `A:1`, but replica 3 misses this write.
//! 3. C reads `x` under `B:1` from replica 1, with the context `{A:1, B:1}`, and removes it.
//!
//! If C's delta named only the entry that C saw, replica 3 would keep `x` under `A:1`. So the delta
//! says: at the element `x`, everything in `{A:1, B:1}` is gone. Replica 3 removes `A:1`. It has
//! not seen `B:1` yet, so it keeps that part of the removal until B's write arrives.
//!
//! C cannot put these dots into its delta's own context. That would remove them from the whole
//! object, and with them every other element that C has read.
//!
//! # Shape
//!
//! A map from *spots* (a path, and a part of the content there) to contexts. To *settle* is to drop
//! the dots that the object has seen, because its body already reflects their removal. A small
//! (*light*) map is settled by every merge, and a large one now and then. The encoding is always
//! settled, so an object that has missed no write stores nothing here.
//! Source: docs/design/data-model.md#removals.
//! Invariants: no context is empty; no live dot is gone from its place.

use crate::causality::{Context, Dot};
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::{CONTEXT_RANGE_WEIGHT, Element, Path, TypeTag};
use crate::sorted::SortedMap;

/// A part of the content at a place in an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spot {
    /// The map fields that lead to the place.
    pub(crate) path: Path,
    pub(crate) part: Part,
}

/// The part of the content that is gone. A place can also have content of other types, after
/// concurrent writes, which a removal must leave alone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Everything at and below the path.
    All,
    /// The content of one type.
    Type(TypeTag),
    /// One element of the set, with its removal marks.
    Element(Element),
}

/// What is gone, by place.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gone {
    spots: SortedMap<Spot, Context>,
    weight: usize,
    /// Ranges in all contexts together.
    ranges_count: usize,
    /// Merges since it was settled.
    merges_count: usize,
    /// Whether a spot was not settled, because that would have split it into many ranges.
    has_unsplit: bool,
}

impl Gone {
    pub(crate) fn is_empty(&self) -> bool {
        self.spots.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Spot, &Context)> {
        self.spots.iter()
    }

    pub(crate) fn get(&self, spot: &Spot) -> Option<&Context> {
        self.spots.get(spot)
    }

    pub(crate) fn len(&self) -> usize {
        self.spots.len()
    }

    pub(crate) const fn ranges_count(&self) -> usize {
        self.ranges_count
    }

    pub(crate) fn last(&self) -> Option<&Spot> {
        self.spots.last().map(|(spot, _)| spot)
    }

    pub(crate) fn add(&mut self, spot: &Spot, context: &Context) {
        let known = self.spots.or_default(spot);
        let before = if known.is_empty() { 0 } else { spot.weight(known) };
        self.ranges_count -= known.ranges_count();
        known.join(context);
        self.ranges_count += known.ranges_count();
        self.weight = self.weight + spot.weight(known) - before;
    }

    /// Adds the pending removals of `other`, except for the dots in `seen`, the object's context
    /// after the merge. Settling visits every spot, so a large map is settled only now and then.
    /// That keeps the amortized cost of a merge proportional to the delta.
    pub(crate) fn merge(&mut self, other: &Self, seen: &Context) {
        for (spot, context) in other.iter() {
            let unseen = context.minus_within(seen, &mut { SPLITS_MAX });
            self.has_unsplit |= unseen.is_none();
            let kept = unseen.as_ref().unwrap_or(context);
            if !kept.is_empty() {
                self.add(spot, kept);
            }
        }
        self.merges_count += 1;
        if self.is_light() || self.merges_count > self.weight / WEIGHT_PER_MERGE {
            self.settle_within(seen, SPLITS_MAX);
        }
    }

    /// Forgets the dots that the object has seen by now.
    pub(crate) fn settle(&mut self, seen: &Context) {
        self.settle_within(seen, usize::MAX);
    }

    /// Returns whether `settle` would add at most this many ranges.
    pub(crate) fn settles_within(&self, seen: &Context, mut splits_max: usize) -> bool {
        self.is_light()
            || self.iter().all(|(_, context)| context.minus_within(seen, &mut splits_max).is_some())
    }

    /// Settles the spots that grow by at most `splits_max` ranges. Drops the spots beyond
    /// `RANGES_MAX` or `NAMES_BYTES_MAX`.
    fn settle_within(&mut self, seen: &Context, splits_max: usize) {
        self.has_unsplit = false;
        let mut capacity = Some(RANGES_MAX);
        let mut names_capacity = NAMES_BYTES_MAX;
        self.spots.retain(|spot, context| {
            capacity = capacity.and_then(|capacity| {
                match context.minus_within(seen, &mut splits_max.min(capacity)) {
                    Some(unseen) => *context = unseen,
                    None if splits_max < capacity => self.has_unsplit = true,
                    None => return None,
                }
                if !context.is_empty() {
                    names_capacity = names_capacity.checked_sub(spot.names_bytes())?;
                }
                capacity.checked_sub(context.ranges_count())
            });
            capacity.is_some() && !context.is_empty()
        });
        self.weight = self.iter().map(|(spot, context)| spot.weight(context)).sum();
        self.ranges_count = self.iter().map(|(_, context)| context.ranges_count()).sum();
        self.merges_count = 0;
    }

    /// Returns whether the map is small enough to be settled by every merge, and is settled now.
    pub(crate) fn is_light(&self) -> bool {
        self.weight <= LIGHT_WEIGHT_MAX && !self.has_unsplit
    }

    /// Returns the entries that `old` lacks, completely or in part.
    pub(crate) fn unknown_to(&self, old: &Self) -> Self {
        let is_known = |spot: &Spot, context: &Context| {
            old.spots.get(spot).is_some_and(|known| known.covers_all(context))
        };
        let mut unknown = Self::default();
        for (spot, context) in self.iter().filter(|(spot, context)| !is_known(spot, context)) {
            unknown.add(spot, context);
        }
        unknown
    }

    /// Returns the spots that a merge of `delta` adds to.
    pub(crate) fn touched(&self, delta: &Self) -> Self {
        let mut touched = Self::default();
        for (spot, _) in delta.iter() {
            if let Some(context) = self.spots.get(spot) {
                touched.add(spot, context);
            }
        }
        touched
    }

    /// Returns the live dots of `body` that are gone. The cost grows with the number of spots and
    /// of results, and not with the size of `body`.
    pub(crate) fn dots_of(&self, body: &Body) -> Vec<Dot> {
        let found = self.iter().filter_map(|(spot, context)| {
            Some(spot.part.covered_by(context, body.at(&spot.path)?))
        });
        found.flatten().collect()
    }

    /// Does the same as `dots_of`, but the cost grows with the size of `body`, and not with the
    /// number of spots. Use it for a delta.
    pub(crate) fn dots_of_small(&self, body: &Body) -> Vec<Dot> {
        let mut found = Vec::new();
        self.collect(body, &mut Spot { path: Path::new(), part: Part::All }, &mut found);
        found
    }

    /// Searches `body`, which is at the path of `spot`. All lookups use this one spot, so no path
    /// is copied.
    fn collect(&self, body: &Body, spot: &mut Spot, found: &mut Vec<Dot>) {
        // The spots at and below a path follow each other, and `All` is the first of them.
        spot.part = Part::All;
        if !self
            .spots
            .starting_at(spot)
            .next()
            .is_some_and(|(next, _)| next.path.starts_with(&spot.path))
        {
            return;
        }

        let types = TypeTag::ALL.into_iter().map(Part::Type);
        let elements = body
            .set
            .iter()
            .chain(body.marks.iter())
            .map(|(element, _)| Part::Element(element.clone()));
        for part in std::iter::once(Part::All).chain(types).chain(elements) {
            spot.part = part;
            if let Some(context) = self.spots.get(spot) {
                found.extend(spot.part.covered_by(context, body));
            }
        }
        for (field, inner) in body.map.iter().filter(|(_, inner)| inner.dots().next().is_some()) {
            spot.path.push(field.clone());
            self.collect(inner, spot, found);
            spot.path.pop();
        }
    }

    /// Returns what is gone from all content of this type at the place that `path` leads to.
    pub(crate) fn at(&self, path: &[&String], tag: TypeTag) -> Vec<&Context> {
        let mut found = Vec::new();
        let mut spot = Spot { path: Path::new(), part: Part::All };
        for depth in 0..=path.len() {
            for part in [Part::All, Part::Type(if depth < path.len() { TypeTag::Map } else { tag })]
            {
                spot.part = part;
                found.extend(self.spots.get(&spot));
            }
            spot.path.extend(path.get(depth).copied().cloned());
        }
        found
    }

    /// Returns about how many bytes it takes.
    pub(crate) const fn weight(&self) -> usize {
        self.weight
    }

    /// Returns the weight with space for growth. When the object sees writes in the middle of a
    /// range, settling splits that range at every spot.
    pub(crate) const fn reserved_weight(&self) -> usize {
        self.weight + SPLIT_WEIGHT * self.ranges_count
    }
}

impl PartialEq for Gone {
    fn eq(&self, other: &Self) -> bool {
        self.spots == other.spots
    }
}

impl Eq for Gone {}

impl Spot {
    /// Estimates how many bytes it takes with its context.
    fn weight(&self, context: &Context) -> usize {
        SPOT_WEIGHT + self.names_bytes() + CONTEXT_RANGE_WEIGHT * context.ranges_count()
    }

    /// Estimates the bytes of its path and its element.
    pub(crate) fn names_bytes(&self) -> usize {
        let element =
            if let Part::Element(element) = &self.part { element.bytes_count() } else { 0 };
        element + self.path.iter().map(|field| NAME_WEIGHT + field.len()).sum::<usize>()
    }
}

impl Part {
    /// Returns the live dots of this part of `here` that `context` covers.
    pub(super) fn covered_by(&self, context: &Context, here: &Body) -> Vec<Dot> {
        match self {
            Self::All => here.covered_by(context),
            Self::Type(tag) => here.covered_of_type(*tag, context),
            Self::Element(element) => [&here.set, &here.marks]
                .map(|all| {
                    all.get(element).map(|dots| dots.covered_by(context)).unwrap_or_default()
                })
                .concat(),
        }
    }
}

/// Bytes around the name of a map field.
const NAME_WEIGHT: usize = 24;
/// Bytes of a spot and a context without their content.
const SPOT_WEIGHT: usize = 128;
/// Bytes reserved for the pieces of one range: a third of what they take if their actor has 64
/// gaps.
const SPLIT_WEIGHT: usize = 512;
/// Most ranges that a merge adds to one spot by settling it. Deltas that are joined without their
/// row can have any number of gaps, and each gap would split the range of each spot.
const SPLITS_MAX: usize = 4;
/// Most ranges of all spots together, once they are settled. Without this limit, the size of an
/// object could be the product of its removals and its gaps. Source:
/// docs/design/data-model.md#limits.
const RANGES_MAX: usize = 128 << 10;
/// Most bytes of the paths and elements of all spots, once they are settled. The replica that
/// validates a removal may have seen the write for which it waits here, so validation does not
/// limit them.
const NAMES_BYTES_MAX: usize = 8 << 20;
/// Up to this weight, every merge settles all spots. Guess: it takes some 10 us. A larger value
/// slows down such merges. With a smaller one, more objects keep dots that they no longer need.
const LIGHT_WEIGHT_MAX: usize = 8 << 10;
/// Above `LIGHT_WEIGHT_MAX`, all spots are settled after one merge for each so many bytes. Guess:
/// this adds less than a microsecond to each merge. A larger value settles less often, which saves
/// time and keeps needless dots in memory for longer.
const WEIGHT_PER_MERGE: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Actor;
    use crate::object::Object;

    #[test]
    fn large_removals_cannot_grow_an_object_without_end_at_a_replica_that_has_missed_a_write() {
        let mut object = Object::default();
        let mut missed = Context::default();
        missed.insert_range(Actor(1), 0, 1);
        for number in 0..20 {
            let element = Element::Text(format!("{number}{}", "e".repeat(1 << 20)));
            let mut removal = Object::default();
            removal.gone.add(&Spot { path: Path::new(), part: Part::Element(element) }, &missed);
            object.merge_into(&removal);
        }
        assert!((NAMES_BYTES_MAX / 2..NAMES_BYTES_MAX).contains(&object.encode().len()));
    }
}
