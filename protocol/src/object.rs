//! The object: everything that is stored under one key. A change of it (a *delta*) is an object,
//! too.
//!
//! What: `Object { context, body, gone }`. The body holds the live content, each piece under the
//! dot of the write that made it. The context holds every dot that was seen. A dot in the context
//! but not in the body was removed: *the context is the tombstone*. Applying a delta means merging
//! it.
//! Shape: a dot survives a merge if both sides hold it, or if one side holds it and the other
//! side's context does not cover it. Counter cells are merged by taking the greater totals. A
//! removal also names the place that it empties (`gone`), because a replica that missed a write may
//! still hold an older entry there.
//! Sources: docs/design/data-model.md#objects; Almeida et al. (2018), "Delta State Replicated Data
//! Types". To add a data type: a variant of `TypeTag` (`value.rs`), its operations (`operation.rs`,
//! `bind.rs`), and a store in `Body` (`body.rs`). The compiler and the tests then name the other
//! places, except docs/formats/object.md. A type with dots for its entries can use `DotMap`; one
//! that is merged by a maximum resembles `counter.rs`.
//! Invariants: `merge` is commutative, associative and idempotent, and never refuses. The context
//! covers every live dot, and each live dot is at one place only. Equal objects have equal bytes.
//! Only `validate` checks limits.

mod atomic;
mod author;
mod base;
mod bind;
mod body;
mod codec;
mod counter;
mod digest;
mod dot_map;
mod edits;
mod element;
mod expiry;
mod expiry_mark;
mod fields;
mod footprint;
mod gc;
mod gone;
mod join;
mod keyed;
mod live;
mod marker;
mod marks;
mod names;
mod numbered;
mod offline;
mod operation;
mod patch;
mod projection;
mod register;
mod removed;
mod reset;
mod seen_totals;
mod trial;
mod validate;
mod value;
mod versioned;
#[cfg(test)]
mod work;

pub use author::{AuthorError, floors_known};
pub use bind::{BindError, Mint, bind, bind_read, bind_seen, bind_with_totals, own_total};
pub use codec::DEPTH_MAX;
pub use codec::skim::Skim;
pub(crate) use codec::skim::Skimmed;
pub use counter::Totals;
pub use digest::{Digest, DigestKey};
pub use element::Element;
pub use expiry::Expiring;
pub(crate) use fields::FieldContent;
pub use footprint::Footprint;
pub use gc::Purged;
pub use live::{Content, Live, Writer};
pub use marker::{DocumentLifetime, MARKER_FIELD};
pub use names::OperationKind;
pub use numbered::Numbered;
pub use offline::{OfflineWrite, bind_offline};
pub use operation::{Operation, Path};
pub use patch::{PATCH_PARTS_MAX, Patch, PatchError};
pub use projection::{Conflict, View};
pub use seen_totals::SeenTotals;
pub use trial::TrialWrite;
pub(crate) use validate::{CROWDED_GAPS_MAX, PATH_BYTES_MAX};
pub use validate::{Limits, ValidationError, validate, validate_concurrent};
pub use value::{ContentType, JSON_DEPTH_MAX, MediaType, TypeTag, Value, ValueError};
pub use versioned::{LeaseTerms, Ledger, StoredResult, Versioned};

pub use crate::msgpack::DecodeError;

use std::borrow::Cow;

use crate::causality::{Context, Dot};
use crate::time::Hlc;

use body::Body;
use gone::Gone;
use join::{DotStore, Join};

/// The state of one key, or a delta of it.
#[derive(Clone, Debug, Default)]
pub struct Object {
    context: Context,
    body: Body,
    gone: Gone,
    /// Weight of the body in bytes; every merge updates it.
    weight: usize,
}

impl Object {
    /// Creates an object that has seen `context` and has no content. Merging it into another object
    /// removes all content that `context` covers.
    #[must_use]
    pub fn of_context(context: Context) -> Self {
        Self { context, ..Self::default() }
    }

    /// Returns what a reader that has seen only `context` would hold of this object. Counters stay
    /// whole, because they have no dots that tell which part was seen.
    #[must_use]
    pub fn as_seen_by(&self, context: &Context) -> Self {
        self.part(context, context)
    }

    /// Keeps only the content whose dots `part` covers, and replaces the context by `context`. All
    /// other content that `context` covers counts as removed. Counters stay whole.
    #[must_use]
    pub fn part(&self, part: &Context, context: &Context) -> Self {
        let others: Context = self.body.dots().filter(|dot| !part.covers(*dot)).collect();
        let mut seen = self.clone();
        seen.merge_into(&Self::of_context(others));
        let mut gone = self.settled_gone().into_owned();
        gone.settle(context);
        Self { context: context.clone(), gone, ..seen }
    }

    fn new(context: Context, body: Body) -> Self {
        let weight = body.weight();
        Self { context, body, gone: Gone::default(), weight }
    }

    /// Returns every dot that this object has seen.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Returns every dot that this object has seen, and every dot that it declares gone from some
    /// place.
    #[must_use]
    pub fn reach(&self) -> Context {
        let mut reach = self.context.clone();
        for (_, context) in self.gone.iter() {
            reach.join(context);
        }
        reach
    }

    /// Returns whether the object has no live content: the key was never written, or everything was
    /// removed. A counter without additions since its last reset counts as removed.
    #[must_use]
    pub fn is_vacant(&self) -> bool {
        !self.body.is_live()
    }

    /// Returns whether the delta brings no content. The delete of an expiring keyspace has an
    /// emptied value.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        self.is_vacant() || self.only_value() == Some(&Value::emptied())
    }

    /// Returns whether the object only removes content, and takes little space itself. (A removal
    /// contains the path to the removed content.)
    #[must_use]
    pub fn is_small_removal(&self) -> bool {
        let marks_weight = if self.has_marks() { self.weight } else { 0 };
        self.is_removal() && self.gone.weight() + marks_weight <= SMALL_REMOVAL_BYTES_MAX
    }

    /// Returns the weight of the context and of the removals that wait for missing writes, in
    /// bytes.
    #[must_use]
    pub fn history_weight(&self) -> usize {
        CONTEXT_RANGE_WEIGHT * self.context.ranges_count() + self.gone.weight()
    }

    /// Returns whether merging `delta` would remove live content, or would only repeat what this
    /// object has seen.
    #[must_use]
    pub fn is_reduced_by(&self, delta: &Self) -> bool {
        let body = &self.body;
        let cells = body.counter.live_count_after(&delta.body.counter)
            + body.live_cells_below_after(&delta.body);
        cells < body.live_cells()
            || !self.removals(delta).is_empty()
            || self.context.covers_all(&delta.reach())
            || self.weight_marked_by(delta) > 0
    }

    /// Returns the types with live content, in the order of their tags. More than one is a type
    /// conflict.
    pub fn live_types(&self) -> impl Iterator<Item = TypeTag> {
        self.body.live_types()
    }

    /// Returns the greatest hlc of all values and edits. A session that has read this object
    /// dates its next write later.
    #[must_use]
    pub fn hlc_max(&self) -> Hlc {
        self.body.hlc_max()
    }

    /// Returns whether the object has a register value, nested or not.
    #[must_use]
    pub fn has_value(&self) -> bool {
        self.body.has_value()
    }

    /// Returns the greatest hlc of the content that `operation` replaces or follows. It must have a
    /// greater one.
    #[must_use]
    pub fn hlc_before(&self, operation: &Operation) -> Hlc {
        let mut latest = Hlc::default();
        let mut parts = operation.parts();
        parts.dedup_by(|a, b| a.0 == b.0);
        for (path, part) in parts {
            let Some(here) = self.body.at(&path) else { continue };
            // Only in an array does an edit have a position. A plain set may be large.
            let is_edit = matches!(part.type_tag(), Some(TypeTag::Counter | TypeTag::Set));
            if part.value().is_some() || is_edit && !here.register.is_empty() {
                latest = latest.max(here.hlc_max());
            }
        }
        latest
    }

    /// Estimates the object's size in bytes, in memory and encoded. Every merge keeps the sum up to
    /// date, so the call is cheap.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.weight + CONTEXT_RANGE_WEIGHT * self.context.ranges_count() + self.gone.weight()
    }

    /// Merges `delta` into this object. The work depends on the size of the delta and on what it
    /// removes, not on the size of the object.
    pub fn merge_into(&mut self, delta: &Self) {
        // The object is empty: copying the delta is several times cheaper than merging each part.
        if self.context.is_empty() && self.body.is_empty() && self.gone.is_empty() {
            self.clone_from(delta);
            return;
        }
        let delta = &*self.drop_cells_below_floors(delta);
        let mut join = Join::new(&self.context);
        let removed = self.removals(delta);
        self.body.merge(&delta.body, &mut join, &removed);
        if !self.gone.is_empty() && !delta.body.is_empty() {
            let late = if self.gone.is_light() {
                self.gone.dots_of(&delta.body)
            } else {
                self.gone.dots_of_small(&delta.body)
            };
            self.body.merge(&Body::default(), &mut join, &late);
        }
        self.weight = join.finish(self.weight);
        self.context.join(&delta.context);
        self.gone.merge(&delta.gone, &self.context);
    }

    /// Copies the values that a merge took from `delta`. They may be slices of a much larger
    /// buffer, which an object that stays in memory must not keep.
    pub fn detach_from(&mut self, delta: &Self) {
        delta.body.each_dot(|dot| self.body.detach(dot));
    }

    /// Copies all values, so that the object no longer keeps the bytes that it was decoded from.
    pub fn detach(&mut self) {
        for dot in self.body.covered_by(&self.context) {
            self.body.detach(dot);
        }
    }

    /// Returns whether the encoding would be far larger than the object. This happens to deltas
    /// that were joined without their row, if they have many removals and many gaps.
    #[must_use]
    pub fn swells_when_encoded(&self) -> bool {
        !self.gone.settles_within(&self.context, ENCODED_SPLITS_MAX)
    }

    /// Returns what is gone without what this object has seen.
    fn settled_gone(&self) -> Cow<'_, Gone> {
        if self.gone.is_light() {
            return Cow::Borrowed(&self.gone);
        }
        let mut gone = self.gone.clone();
        gone.settle(&self.context);
        Cow::Owned(gone)
    }

    /// Returns the live dots that `delta` covers or declares gone. A merge removes them, except
    /// those that `delta` holds itself.
    #[must_use]
    pub fn removed_by(&self, delta: &Self) -> Context {
        self.removals(delta).into_iter().collect()
    }

    /// Returns the dots of `removed_by`. Some may be there twice.
    fn removals(&self, delta: &Self) -> Vec<Dot> {
        let mut removed = self.body.covered_by(&delta.context);
        removed.extend(delta.gone.dots_of(&self.body));
        removed
    }

    /// Returns a small substitute for the merge of this object and `delta`: the weight of its body
    /// is that of the merged object, but it has little more content than the merge changes. Its
    /// context has only the actors that `delta` names. This avoids copying the whole object first.
    fn outline_with(&self, delta: &Self) -> Self {
        let removed = self.removals(delta);
        let context = self.context.of_actors(delta.reach().actors());
        let mut part = Self::new(context, self.body.touched(&delta.body, &removed));
        part.gone = self.gone.touched(&delta.gone);
        let rest = self.weight - part.weight;
        part.merge_into(delta);
        part.weight += rest;
        part
    }

    /// Returns the context and the waiting removals of `outline_with`, without a look at the
    /// content.
    fn history_with(&self, delta: &Self) -> Self {
        let mut context = self.context.of_actors(delta.reach().actors());
        context.join(&delta.context);
        let mut gone = self.gone.touched(&delta.gone);
        gone.merge(&delta.gone, &context);
        Self { context, gone, ..Self::default() }
    }

    /// Returns the smallest delta that changes `old` as merging all of this object would: it has
    /// the content that `old` lacks, and the removals that `old` has not seen. Merging the delta
    /// into a third object is safe, but may not be enough there. A higher floor or a sum of counter
    /// cells can only be sent with the whole object.
    #[must_use]
    pub fn delta_for(&self, old: &Self) -> Self {
        let delta = self.unseen_by(old);
        let is_plain = self.context.floor().is_none() && !self.has_sums();
        let is_enough = || {
            self.context.floor() <= old.context.floor() && merge(old, &delta) == merge(old, self)
        };
        if is_plain || is_enough() { delta } else { self.clone() }
    }

    fn unseen_by(&self, old: &Self) -> Self {
        let body = self.body.unseen_by(&old.body, &old.context);
        let mut context = self.context.minus(&old.context);
        old.body.each_gone(&self.body, &mut |dot| {
            if self.context.covers(dot) {
                context.insert(dot);
            }
        });
        body.each_dot(|dot| context.insert(dot));
        Self { gone: self.settled_gone().unknown_to(&old.gone), ..Self::new(context, body) }
    }

    /// Returns the dots of the register values that `prune_lww` would drop (for `lww` keyspaces).
    /// Merging an object with this context drops them as well.
    #[must_use]
    pub fn lww_losers(&self) -> Context {
        let mut losers = Context::default();
        self.body.each_lww_loser(&mut |dot| losers.insert(dot));
        losers
    }

    /// Does the same as `lww_losers` if `delta` was the last change and no register had a losing
    /// value before it. Looks only at the registers that `delta` writes to.
    #[must_use]
    pub fn lww_losers_by(&self, delta: &Self) -> Context {
        let mut losers = Context::default();
        self.body.each_lww_loser_by(&delta.body, &mut |dot| losers.insert(dot));
        losers
    }

    /// Drops the values of `lww_losers_by`, and returns their dots.
    pub fn prune_lww_by(&mut self, delta: &Self) -> Context {
        let mut losers = Vec::new();
        self.body.each_lww_loser_by(&delta.body, &mut |dot| losers.push(dot));
        if !losers.is_empty() {
            self.remove(&losers, &Body::default());
        }
        losers.into_iter().collect()
    }

    /// Removes live dots, and resets counter cells.
    fn remove(&mut self, dots: &[Dot], floors: &Body) {
        let mut join = Join::new(&self.context);
        self.body.merge(floors, &mut join, dots);
        self.weight = join.finish(self.weight);
    }

    /// Keeps only the winning value of each register, nested ones too: the one with the greatest
    /// (hlc, dot). For `lww` keyspaces. The context still covers the dropped values, so merging
    /// removes them from other replicas, too.
    pub fn prune_lww(&mut self) {
        let mut join = Join::new(&self.context);
        self.body.prune_lww(&mut join);
        self.weight = join.finish(self.weight);
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.context == other.context
            && self.body == other.body
            && self.settled_gone() == other.settled_gone()
    }
}

impl Eq for Object {}

/// Returns the merge of two objects.
#[must_use]
pub fn merge(a: &Object, b: &Object) -> Object {
    let mut joined = a.clone();
    joined.merge_into(b);
    joined
}

/// Estimated size of one range of a context in bytes: an actor and two bounds.
const CONTEXT_RANGE_WEIGHT: usize = 24;

/// Most ranges that encoding adds to an ordinary object. Guess: they take a few milliseconds.
const ENCODED_SPLITS_MAX: usize = 16 << 10;

/// Weight up to which a removal counts as small, in bytes.
const SMALL_REMOVAL_BYTES_MAX: usize = 4 << 10;
