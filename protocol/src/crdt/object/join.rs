//! The merge of two objects, which the literature calls their *join*. Writes, read repair, hinted
//! handoff and anti-entropy all change an object through this one function.
//!
//! The merge decides for each dot by itself (`object.rs` has the terms, and an example):
//!
//! ```text
//! receiver   other side   result
//! live       live         live
//! live       unseen       live       the other side has not heard of it: it is concurrent or newer
//! unseen     live         live       the same, the other way round
//! live       removed      removed    the other side has seen it, and replaced or deleted it
//! removed    live         removed    the same: an outdated replica cannot bring it back
//! ```
//!
//! The contexts are then united. `DotMap::merge` applies the table to the values of one register,
//! and `Body` and `Keyed` pass it down to every set element and map field.
//!
//! Source: the join of causal δ-CRDTs in Almeida, Shoker and Baquero, "Delta State Replicated Data
//! Types" (2018). For stores `s`, `s'` and contexts `c`, `c'` it is
//! `((s ∩ s') ∪ (s \ c') ∪ (s' \ c), c ∪ c')`. Dynamo §4.4 calls the removal of replaced versions
//! "syntactic reconciliation".
//!
//! Where Shoal differs: the formula visits all of both sides. Shoal changes the receiver in place,
//! and visits only what the delta adds or removes, so adding to a large set is as cheap as adding
//! to a small one. Two further steps do nothing in the plain case: one for counters that tombstone
//! GC has compacted (`gc.rs`), and one for removals that overtake their writes (`gone.rs`).

use crate::causality::{Context, Dot};
use crate::object::Object;
use crate::object::body::Body;
use crate::object::gone::Gone;

/// Returns the merge of two objects.
#[must_use]
pub fn merge(a: &Object, b: &Object) -> Object {
    let mut joined = a.clone();
    joined.merge_into(b);
    joined
}

impl Object {
    /// Merges `delta` into this object. `delta` can also be the whole object of another replica.
    /// The work depends on the size of the delta and on what it removes, not on the size of the
    /// object.
    pub fn merge_into(&mut self, delta: &Self) {
        // The object is empty: copying the delta is several times cheaper than merging each part.
        if self.context.is_empty()
            && self.body.is_empty()
            && self.gone.is_empty()
            && self.traces.0.is_empty()
        {
            self.clone_from(delta);
            return;
        }

        // If tombstone GC has summed old counter cells on one side, the other side must drop them,
        // or they would count twice. Usually this returns the delta as it is.
        let delta = &*self.drop_cells_below_floors(delta);

        // Remove what the delta's author has seen and no longer holds, and add what this object has
        // not seen. The context must not change before that, or all of the delta would look seen.
        let mut join = Join::new(&self.context);
        let covered = self.removals(delta);
        self.body.merge(&delta.body, &mut join, &covered);

        // A removal may have arrived before the write that it removes. It takes effect now.
        if !self.gone.is_empty() && !delta.body.is_empty() {
            let already_removed = removed_before_arrival(&self.gone, &delta.body);
            self.body.merge(&Body::default(), &mut join, &already_removed);
        }
        self.weight = join.finish(self.weight);

        // The object has now seen all that the delta has. Keep the delta's removals of writes that
        // are still missing.
        self.context.join(&delta.context);
        self.gone.merge(&delta.gone, &self.context);
        self.traces.merge(&delta.traces);
    }

    /// Returns the live dots that `delta` covers or declares gone. A merge removes them, except
    /// those that `delta` holds itself.
    #[must_use]
    pub fn removed_by(&self, delta: &Self) -> Context {
        self.removals(delta).into_iter().collect()
    }

    /// Returns the dots of `removed_by`. Some may be there twice.
    pub(super) fn removals(&self, delta: &Self) -> Vec<Dot> {
        let mut removed = self.body.covered_by(&delta.context);
        removed.extend(delta.gone.dots_of(&self.body));
        removed
    }

    /// Removes live dots, and resets the counter cells that `floors` names. The context keeps the
    /// dots, so they stay removed.
    pub(super) fn remove(&mut self, dots: &[Dot], floors: &Body) {
        let mut join = Join::new(&self.context);
        self.body.merge(floors, &mut join, dots);
        self.weight = join.finish(self.weight);
    }
}

/// Returns the dots of `arriving` that a pending removal covers. Iterates over the removals if they
/// are few, and otherwise over the arriving content.
fn removed_before_arrival(pending: &Gone, arriving: &Body) -> Vec<Dot> {
    if pending.is_light() { pending.dots_of(arriving) } else { pending.dots_of_small(arriving) }
}

/// What a merge passes down to each store: the dots that the receiver had seen, and a running count
/// of the bytes that it gains and loses.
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

    /// Returns whether the receiver had seen `dot` before this merge.
    pub(crate) fn has_seen(&self, dot: Dot) -> bool {
        self.seen.covers(dot)
    }

    /// Notes that the object has grown by `weight` bytes.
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

    /// Returns the weight of the body after the merge, given its `weight` before.
    pub(crate) fn finish(self, weight: usize) -> usize {
        weight + self.gained - self.lost
    }
}

/// Content that is stored by dot: a *dot store* in the paper's terms. `DotMap` holds values under
/// dots, `Keyed` holds further stores under set elements or field names, and `Body` has one store
/// for each data type. All stores of an object share its one context.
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
    /// Returns whether there are any counter cells, or numbers that include some.
    fn has_cells(&self) -> bool {
        false
    }
    /// Merges `other` into this store. Removes the dots in `covered` unless `other` holds them, and
    /// adds the entries of `other` that `join` has not seen. `covered` can also name dots of other
    /// stores.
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

    /// Returns the live dots that `context` covers, each once. Iterates over the smaller of store
    /// and context, so that a small delta is cheap to merge into a large object.
    fn covered_by(&self, context: &Context) -> Vec<Dot> {
        // Test each dot of a small store. A floor has no ranges to look up, so it needs that, too.
        let ranges_count = context.ranges_count();
        let has_floor = !context.floor().is_none();
        if has_floor || self.dots().take(ranges_count + 1).count() <= ranges_count {
            let mut covered = Vec::new();
            self.each_dot(|dot| covered.extend(context.covers(dot).then_some(dot)));
            return covered;
        }

        // The store is larger: look up each range of the context in it.
        let ranges = context
            .ranges()
            .map(|(actor, lo, hi)| (Dot { actor, n: lo + 1 }, Dot { actor, n: hi }));
        ranges.flat_map(|(first, last)| self.between(first, last)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Actor;
    use crate::object::{Mint, Operation, Value, bind};
    use crate::time::Hlc;

    const A: Actor = Actor(1);
    const B: Actor = Actor(2);

    /// Returns the delta by which a client replaces what it has `read`.
    fn replace(actor: Actor, n: u64, json: &'static str, read: &Object) -> Object {
        let mint = Mint { dot: Dot { actor, n }, prev: n - 1, hlc: Hlc::default(), total: None };
        bind(&Operation::Replace { value: Value::json(json) }, &mint, read).unwrap()
    }

    fn values(object: &Object) -> Vec<&str> {
        object.siblings().filter_map(|(_, value)| value.json_text()).collect()
    }

    /// The example in the header of `object.rs`.
    #[test]
    fn a_replaced_sibling_does_not_come_back() {
        let red = replace(A, 1, r#""red""#, &Object::default());
        let blue = replace(B, 1, r#""blue""#, &Object::default());
        let both = merge(&red, &blue);
        assert_eq!(values(&both), [r#""red""#, r#""blue""#]);

        let resolved = merge(&both, &replace(A, 2, r#""purple""#, &both));
        assert_eq!(values(&resolved), [r#""purple""#]);
        assert_eq!(merge(&resolved, &blue), resolved);
        assert_eq!(merge(&blue, &resolved), resolved);
    }
}
