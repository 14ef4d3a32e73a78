//! The edits of elements that a written array keeps.
//!
//! A post has the tags `["a"]`, and a client adds `"z"`. Ben reads it, and puts it back with
//! `["a","z"]`. Ada, who has read it earlier, puts it back with `["a"]`, and her put wins. Had
//! Ben's put removed the addition, `"z"` would be gone. So an array removes only the edits that
//! would change it: additions of elements that it lacks, and removal marks of elements that it has.
//! It *keeps* the others, for the sake of concurrent arrays.
//!
//! Shape: a write is bound as if it removed all that it has seen, and `keep_edits` then takes the
//! kept dots out of its removals. The delta *notes* these dots, so that the context in the response
//! covers them, and a further write with that context can remove them. A note is a pending removal
//! (`gone.rs`) from a place at which nothing is ever stored, so merges need not know of it.
//! Source: docs/design/fields.md#written-arrays.
//! Invariant: a kept edit does not change what its array shows.

use std::collections::BinaryHeap;

use crate::causality::Context;
use crate::object::body::Body;
use crate::object::dot_map::DotSet;
use crate::object::gone::{Gone, Part, Spot};
use crate::object::join::DotStore;
use crate::object::offline::runs;
use crate::object::{MARKER_FIELD, Object, Operation, TypeTag, Value};
use crate::time::Day;

impl Object {
    /// Returns the dots of the edits in this object that the arrays of `operation` keep.
    #[must_use]
    pub fn kept_by(&self, operation: &Operation) -> Context {
        let mut kept = Context::default();
        if self.body.map.is_empty() {
            return kept;
        }
        for (path, part) in operation.parts() {
            let field = self.body.at(&path).filter(|_| !path.is_empty());
            if let Some((field, array)) = field.zip(part.value())
                && field.has_element_edits()
            {
                collect_kept(field, array, &mut kept);
            }
        }
        kept
    }

    /// Returns the writes that the author of this delta knows once it is acknowledged.
    #[must_use]
    pub fn written_context(&self) -> Context {
        let mut written = self.context.clone();
        if !self.gone.is_empty()
            && let Some(noted) = self.gone.get(&kept_note_spot())
        {
            written.join(noted);
        }
        written
    }

    /// Returns whether this is the delta of a change of some fields, whose context covers only a
    /// part of the key.
    #[must_use]
    pub fn is_patch(&self) -> bool {
        let has_fields =
            !self.body.map.is_empty() || self.gone.iter().any(|(spot, _)| !spot.path.is_empty());
        has_fields && self.marker().is_none()
    }

    /// Lets this delta of `operation` remove the edits that the arrays in `observed` keep, in the
    /// fields to which it writes a value.
    pub(super) fn remove_edits_kept_in(&mut self, observed: &Self, operation: &Operation) {
        for (path, _) in operation.parts().into_iter().filter(|(_, part)| part.value().is_some()) {
            let Some(field) = observed.body.at(&path) else { continue };
            let kept = field.kept_by_all_arrays(&observed.context);
            if let Some(dots) = in_few_ranges(kept, observed).filter(|dots| !dots.is_empty()) {
                self.gone.add(&Spot { path, part: Part::Type(TypeTag::Set) }, &dots);
            }
        }
        self.gone.settle(&self.context);
    }

    /// Notes that the author of this delta has seen these `dots`, which the delta does not remove.
    pub(super) fn note_seen(&mut self, dots: &Context) {
        let unnamed = dots.minus(&self.context);
        if !unnamed.is_empty() {
            self.gone.add(&kept_note_spot(), &unnamed);
        }
    }

    /// Lets this delta of `operation` spare the edits in `observed` that its values keep.
    pub(super) fn keep_edits(&mut self, operation: &Operation, observed: &Self) {
        let kept = observed.kept_by(operation);
        if kept.is_empty() && !self.has_floor_above_included() {
            return;
        }
        let removed = observed.removed_by(self);
        let kept = removed.minus(&removed.minus(&kept));
        let Some(kept) = in_few_ranges(kept, observed) else { return };

        // A whole write removes by its context, and a patch by its pending removals.
        let before = self.context.clone();
        self.context = without(&before, &kept, &Part::All, &observed.body);
        let mut gone = Gone::default();
        for (spot, dots) in self.gone.iter() {
            let here = observed.body.at(&spot.path).filter(|here| removes_any(spot, here, &kept));
            let rest = here.map(|here| without(dots, &kept, &spot.part, here));
            let rest = rest.as_ref().unwrap_or(dots);
            if !rest.is_empty() {
                gone.add(spot, rest);
            }
        }
        self.gone = gone;
        self.note_seen(&before);
        self.note_seen(&kept);
    }

    /// Returns whether the floor of this delta's context would drop counter cells that one of its
    /// numbers includes (`drop_cells_below_floors`).
    fn has_floor_above_included(&self) -> bool {
        let floor = self.context.floor();
        !floor.is_none() && includes_ended(&self.body, floor)
    }
}

impl Body {
    /// Returns the edits of this field that change none of its `seen` arrays; none if there is no
    /// such array.
    pub(super) fn kept_by_all_arrays(&self, seen: &Context) -> Context {
        let arrays = self
            .written()
            .filter(|(dot, entry)| seen.covers(*dot) && entry.value.elements().is_some());
        let kept_by_each = arrays.map(|(_, entry)| {
            let mut kept = Context::default();
            collect_kept(self, &entry.value, &mut kept);
            kept
        });
        kept_by_each.reduce(|all, kept| all.minus(&all.minus(&kept))).unwrap_or_default()
    }
}

/// Adds the edits of `field` that do not change `array`.
fn collect_kept(field: &Body, array: &Value, kept: &mut Context) {
    let Some(elements) = array.elements() else { return };
    // Browsers would have to load far more code for `sort`.
    let elements = BinaryHeap::from(elements).into_sorted_vec();

    // An edit that is dated after the array's expiry would outlast it.
    let mut keep = |edits: &DotSet| {
        for (dot, date) in edits.iter() {
            if !array.is_expired(date.wall()) {
                kept.insert(dot);
            }
        }
    };
    for (element, additions) in field.set.iter() {
        if elements.binary_search(element).is_ok() {
            keep(additions);
        }
    }
    for (element, marks) in field.marks.iter() {
        if elements.binary_search(element).is_err() {
            keep(marks);
        }
    }
}

/// Returns the `kept` dots with so few ranges that a delta can leave them out; `None` if it cannot.
fn in_few_ranges(kept: Context, observed: &Object) -> Option<Context> {
    if kept.ranges_count() <= EXACT_RANGES_MAX {
        return Some(kept);
    }
    // Also leave out the dots between them that are removed already. A replica that still has one
    // of those loses it when the write arrives that has removed it.
    let joined = runs(&observed.body, &kept, &observed.context);
    (joined.ranges_count() <= RANGES_MAX).then_some(joined)
}

fn removes_any(spot: &Spot, here: &Body, dots: &Context) -> bool {
    !spot.part.covered_by(dots, here).is_empty()
}

/// Returns the `dots` that are removed from this `part` of a place, except those that are `kept`. A
/// floor has no exceptions, so the live dots below it are listed in its place.
fn without(dots: &Context, kept: &Context, part: &Part, here: &Body) -> Context {
    let mut listed = dots.after(dots.floor());
    for dot in part.covered_by(&Context::of_floor(dots.floor()), here) {
        listed.insert(dot);
    }
    listed.minus(kept)
}

fn includes_ended(body: &Body, day: Day) -> bool {
    let included = body.included_in(|_, _| true);
    included.iter().any(|(actor, _)| actor.has_ended_by(day))
        || body.map.counting().any(|field| includes_ended(field, day))
}

/// Returns the place of notes: the set of the marker, which is only ever a register.
fn kept_note_spot() -> Spot {
    Spot { path: vec![MARKER_FIELD.into()], part: Part::Type(TypeTag::Set) }
}

/// Most ranges of kept dots that a delta leaves out one by one. Each is a gap in its context, and a
/// replica that has missed these edits takes that many gaps of one actor.
const EXACT_RANGES_MAX: usize = 64;
/// Most ranges that it leaves out at all: half of the gaps that a delta may have. A write exceeds
/// this only if it removes as many scattered elements. It then removes all edits that it has seen.
const RANGES_MAX: usize = 2_048;
