//! What one merge carries along: what the receiving side had seen, and how its weight changes.

use crate::causality::{Context, Dot};

/// One merge in progress.
pub(crate) struct Join<'a> {
    /// The context of the receiving object before the merge.
    seen: &'a Context,
    gained: usize,
    lost: usize,
}

impl<'a> Join<'a> {
    pub(crate) fn new(seen: &'a Context) -> Self {
        Self { seen, gained: 0, lost: 0 }
    }

    pub(crate) fn has_seen(&self, dot: Dot) -> bool {
        self.seen.covers(dot)
    }

    pub(crate) fn gain(&mut self, weight: usize) {
        self.gained += weight;
    }

    /// Notes that a part of the object has changed its weight.
    pub(crate) fn change(&mut self, before: usize, after: usize) {
        self.lose(before);
        self.gain(after);
    }

    /// Notes that the object has shrunk by `weight` bytes.
    pub(crate) fn lose(&mut self, weight: usize) {
        self.lost += weight;
    }

    /// What `weight` has become.
    pub(crate) fn finish(self, weight: usize) -> usize {
        weight + self.gained - self.lost
    }
}

/// The content of one type, stored by dot.
///
/// `covered` has the dots that the merge removes from the receiving object. Some may be in other
/// stores.
pub(crate) trait DotStore: Default {
    /// Returns whether the store has no content. Then it is left out of the object.
    fn is_empty(&self) -> bool;
    /// Returns whether `dot` is live here.
    fn contains(&self, dot: Dot) -> bool;
    /// Returns every live dot, in any order.
    fn dots(&self) -> impl Iterator<Item = Dot>;
    /// Returns the live dots from `first` to `last`, in order unless the store is a whole body.
    fn between(&self, first: Dot, last: Dot) -> impl Iterator<Item = Dot>;
    /// Returns the number of counter cells that are not removed.
    fn live_cells(&self) -> usize {
        0
    }
    /// Returns the number of counter cells that are reset.
    fn reset_cells(&self) -> usize {
        0
    }
    /// Returns how many of the live dots are removal marks.
    fn marks_count(&self) -> usize {
        0
    }
    /// Returns whether there are any counter cells. They stay until their actors are purged.
    fn has_cells(&self) -> bool {
        false
    }
    /// Joins `other` in.
    fn merge(&mut self, other: &Self, join: &mut Join<'_>, covered: &[Dot]);
    /// Estimates the size in bytes.
    fn weight(&self) -> usize;
    /// Estimates the bytes that the store takes beside its weight when it is the content of a map's
    /// field.
    fn nested_weight(&self) -> usize {
        0
    }

    /// Visits all dots. A `for` loop would ask a chain of iterators for one at a time, which costs
    /// several times as much.
    fn each_dot(&self, mut visit: impl FnMut(Dot)) {
        self.dots().fold((), |(), dot| visit(dot));
    }

    /// Returns the live dots that `context` covers, each once. Costs by the smaller of the two, and
    /// by what it finds; by the store if the context has a floor.
    fn covered_by(&self, context: &Context) -> Vec<Dot> {
        let ranges_count = context.ranges_count();
        if !context.floor().is_none() || self.dots().take(ranges_count + 1).count() <= ranges_count
        {
            let mut covered = Vec::new();
            self.each_dot(|dot| covered.extend(context.covers(dot).then_some(dot)));
            return covered;
        }
        let ranges = context
            .ranges()
            .map(|(actor, lo, hi)| (Dot { actor, n: lo + 1 }, Dot { actor, n: hi }));
        ranges.flat_map(|(first, last)| self.between(first, last)).collect()
    }
}
