//! The object: everything that is stored under one key. Begin here to learn how Shoal tells an
//! overwrite from a conflict.
//!
//! An object has two main parts. The *body* holds the live content, each piece under the *dot* (the
//! unique name) of the write that made it. The *context* is the set of all dots that the object has
//! seen (`causality/context.rs`). So each write is in one of three states at a replica, and it only
//! ever moves to the right:
//!
//! ```text
//!   unseen  ------------------->  live  --------------------->  removed
//!   not in the context            in the context                in the context,
//!                                 and in the body               but not in the body
//! ```
//!
//! A merge gives each write the later of its two states (`object/join.rs`). No clock is needed, and
//! no record of each deletion: *the context is the tombstone*.
//!
//! # Example
//!
//! Two clients, A and B, write the same key at different replicas. Neither has seen the other's
//! write, so a merge keeps both values, as *siblings*:
//!
//! ```text
//!                       context       body
//! replica 1             {A:1}         A:1 -> "red"
//! replica 2             {B:1}         B:1 -> "blue"
//! merged                {A:1, B:1}    A:1 -> "red", B:1 -> "blue"
//! ```
//!
//! A reads both, and replaces them. It sends a *delta*: a small object with the new value, and with
//! a context that covers what A has read (`object/bind.rs`). To apply a delta is to merge it.
//!
//! ```text
//! delta of A            {A:2, B:1}    A:2 -> "purple"
//! merged + delta        {A:2, B:1}    A:2 -> "purple"
//! ... + replica 2       {A:2, B:1}    A:2 -> "purple"
//! ```
//!
//! In the last line, an outdated replica offers "blue" again. `B:1` is in the context and not in
//! the body, so it stays removed. The test `a_replaced_sibling_does_not_come_back` runs this
//! example.
//!
//! # Sources, and where Shoal differs
//!
//! Dynamo §4.4 (data versioning); Preguiça et al., "Dotted Version Vectors"; the "causal δ-CRDTs"
//! of Almeida, Shoker and Baquero, "Delta State Replicated Data Types" (2018);
//! docs/design/data-model.md#objects.
//!
//! - Dynamo stores opaque values, and the application merges the siblings. Shoal's registers work
//!   like that. Its flags, sets and maps apply the same rule to each element, and merge themselves.
//! - Counters have no dots. Each actor has running totals, and the greater ones win (`counter.rs`).
//! - Besides context and body, an object has *pending removals* (`gone.rs`), which the papers do
//!   not have. They are empty at a replica that has missed no write. A key that browsers have
//!   written offline also has *traces* of these writes (`traces.rs`).
//!
//! # Invariants
//!
//! - `merge` is commutative, associative and idempotent, so replicas converge however messages are
//!   reordered or repeated.
//! - `merge` never refuses, or two replicas could differ for ever. Only `validate` checks limits.
//! - The context covers every live dot, and each live dot is at one place only.
//! - Equal objects have equal bytes, because replicas compare hashes to find their differences.
//!
//! # Adding a data type
//!
//! Add a variant of `TypeTag` (`base/data_type.rs`), its operations (`operation.rs`, `bind.rs`),
//! and a store in `Body` (`body.rs`). The compiler and the tests then name the other places, except
//! docs/formats/object.md. A type with dots for its entries can use `DotMap`; one that is merged by
//! a maximum resembles `counter.rs`.

// `crate::object` is the module of that name in `lib.rs`, which can pass on only the submodules
// that are `pub(crate)`.
mod atomic;
mod author;
pub(crate) mod ballots;
pub(crate) mod base;
pub(crate) mod bind;
pub(crate) mod birth;
pub(crate) mod body;
mod codec;
pub(crate) mod counter;
mod difference;
mod digest;
pub(crate) mod dot_map;
pub(crate) mod edits;
pub(crate) mod element;
mod expiry;
mod expiry_mark;
mod fields;
mod footprint;
pub(crate) mod gc;
pub(crate) mod gone;
pub(crate) mod included;
pub(crate) mod join;
mod kept;
pub(crate) mod keyed;
mod live;
mod lww;
mod marker;
mod marks;
mod names;
mod numbered;
pub(crate) mod offline;
mod operation;
pub(crate) mod patch;
pub(crate) mod projection;
mod prolonging;
mod refusal;
pub(crate) mod register;
mod removed;
mod reset;
mod seen_totals;
mod target;
pub(crate) mod traces;
mod unread;
mod validate;
pub(crate) mod value;
#[cfg(test)]
mod work;

pub use author::{AuthorError, floors_known};
pub use bind::{BindError, Mint, bind, bind_read, bind_seen, bind_with_totals, own_total};
pub use codec::DEPTH_MAX;
pub(crate) use codec::skim::PlainField;
pub use codec::skim::{PlainValue, Skim, Skimmed};
pub use counter::Totals;
pub use digest::{Digest, DigestKey};
pub use element::Element;
pub(crate) use element::element_json;
pub use expiry::Expiring;
pub(crate) use fields::FieldContent;
pub use footprint::Footprint;
pub use gc::Purged;
pub use join::merge;
pub use live::{Content, Live, Writer};
pub use marker::{DocumentLifetime, MARKER_FIELD};
pub use names::OperationKind;
pub use numbered::Numbered;
pub use offline::{OfflineWrite, bind_offline};
pub use operation::{Operation, Path};
pub use patch::{PATCH_PARTS_MAX, Patch, PatchError};
pub use projection::{Conflict, View};
pub use seen_totals::SeenTotals;
pub use traces::SessionlessAddition;
pub(crate) use validate::{CROWDED_GAPS_MAX, PATH_BYTES_MAX};
pub use validate::{Limits, ValidationError, validate, validate_concurrent};
pub use value::{ContentType, JSON_DEPTH_MAX, MediaType, TypeTag, Value, ValueError};

pub use crate::msgpack::DecodeError;

use std::borrow::Cow;

use crate::causality::{Context, Dot};
use crate::time::Hlc;

use body::Body;
use gone::Gone;
use join::DotStore;
use traces::Traces;

/// The state of one key, or a delta of it.
#[derive(Clone, Debug, Default)]
pub struct Object {
    /// Every write that the object has seen, live or removed.
    pub(crate) context: Context,
    /// The content of the writes that are live.
    pub(crate) body: Body,
    /// Removals of writes that the object has not seen yet.
    pub(crate) gone: Gone,
    /// Writes of browsers that are remembered longer than the context lists them.
    pub(crate) traces: Traces,
    /// The estimated size of the body in bytes. Every merge updates it, so that a check of the size
    /// limit need not walk through the object.
    weight: usize,
}

// Creating objects. The merge is in `object/join.rs`.
impl Object {
    pub(crate) fn new(context: Context, body: Body) -> Self {
        let weight = body.weight();
        Self { context, body, gone: Gone::default(), traces: Traces::default(), weight }
    }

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
        Self { context: context.clone(), gone, traces: Traces::default(), ..seen }
    }
}

// What an object contains.
impl Object {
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

    /// Returns the types with live content, in the order of their tags. More than one is a type
    /// conflict.
    pub fn live_types(&self) -> impl Iterator<Item = TypeTag> {
        self.body.live_types()
    }

    /// Returns whether the key has a plain value, and also content of another type.
    #[must_use]
    pub fn has_value_beside_other_type(&self) -> bool {
        !self.body.register.is_empty() && self.live_types().nth(1).is_some()
    }

    /// Returns whether the object has a register value, nested or not.
    #[must_use]
    pub fn has_value(&self) -> bool {
        self.body.has_value()
    }

    /// Returns the greatest hlc of all values and edits. A session that has read this object
    /// dates its next write later.
    #[must_use]
    pub fn hlc_max(&self) -> Hlc {
        self.body.hlc_max()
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
            // The date of an edit matters only beside a written value, where it orders the
            // elements that were added to an array. Skip plain sets, which may be large.
            let is_edit = matches!(part.type_tag(), Some(TypeTag::Counter | TypeTag::Set));
            if part.value().is_some() || is_edit && !here.register.is_empty() {
                latest = latest.max(here.hlc_max());
            }
        }
        latest
    }

    /// Returns whether the delta brings no content. In an expiring keyspace, a delete is a put of a
    /// value that has already expired (`Value::emptied`), so that counts, too.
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

    /// Returns whether merging `delta` would remove live content, or would only repeat what this
    /// object has seen.
    #[must_use]
    pub fn is_reduced_by(&self, delta: &Self) -> bool {
        // Counters have no dots, so a reset shows only in the number of live cells.
        let live_cells_after = self.body.counter.live_count_after(&delta.body.counter)
            + self.body.live_cells_below_after(&delta.body);
        if live_cells_after < self.body.live_cells() {
            return true;
        }

        !self.removals(delta).is_empty()
            || self.context.covers_all(&delta.reach())
            || self.weight_marked_by(delta) > 0
    }

    /// Returns the pending removals in their canonical form: without the dots that the object has
    /// seen meanwhile.
    fn settled_gone(&self) -> Cow<'_, Gone> {
        if self.gone.is_light() {
            return Cow::Borrowed(&self.gone);
        }
        let mut gone = self.gone.clone();
        gone.settle(&self.context);
        Cow::Owned(gone)
    }
}

// Size and memory.
impl Object {
    /// Estimates the object's size in bytes, in memory and encoded. Every merge keeps the sum up to
    /// date, so the call is cheap.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.weight + self.history_weight() + size_of::<Dot>() * self.traces.0.len()
    }

    /// Returns the weight of the context and of the removals that wait for missing writes, in
    /// bytes.
    #[must_use]
    pub fn history_weight(&self) -> usize {
        CONTEXT_RANGE_WEIGHT * self.context.ranges_count() + self.gone.weight()
    }

    /// Returns whether the encoding would be far larger than the object in memory. Encoding cuts
    /// the seen dots out of each pending removal, so the size can be the number of removals times
    /// the number of gaps in the context. Deltas that were merged without their row can have many
    /// of both.
    #[must_use]
    pub fn has_oversized_encoding(&self) -> bool {
        !self.gone.settles_within(&self.context, ENCODED_SPLITS_MAX)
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
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.context == other.context
            && self.body == other.body
            && self.traces == other.traces
            && self.settled_gone() == other.settled_gone()
    }
}

impl Eq for Object {}

/// Estimated size of one range of a context in bytes: an actor and two bounds.
pub(crate) const CONTEXT_RANGE_WEIGHT: usize = 24;

/// Most ranges that encoding may add to an object. Guess: they take a few milliseconds. A larger
/// value lets one encoding stall the node for longer. With a smaller one, more memtable entries
/// stay decoded, and are left to anti-entropy in place of hinted handoff.
const ENCODED_SPLITS_MAX: usize = 16 << 10;

/// Weight up to which a removal counts as small, in bytes.
const SMALL_REMOVAL_BYTES_MAX: usize = 4 << 10;
