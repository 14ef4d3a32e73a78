//! Removal marks: the removal of an element in a map field hides that element in the arrays that
//! are written there.
//!
//! Shape: every removal leaves a mark under its own dot, because a concurrent write may hold the
//! element. A mark is *idle* while no written array does. Tombstone GC drops idle marks, and sweeps
//! drop the oldest ones beyond `IDLE_BYTES_MAX`.
//! Source: docs/design/fields.md#removal-marks.
//! Invariants: marks are not content. Only a replica's whole row can tell that a mark is idle.

use crate::causality::Dot;
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::keyed::Key;
use crate::object::{Element, Object};
use crate::time::Hlc;

/// A mark that hides nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IdleMark {
    pub(super) date: Hlc,
    pub(super) dot: Dot,
    /// About what it adds to `Object::weight`, in bytes.
    pub(super) weight: usize,
}

impl Object {
    /// Returns whether the object has a removal mark. The delete of a key has none.
    pub(crate) fn has_marks(&self) -> bool {
        self.body.marks_count() > 0
    }

    /// Returns the weight of the elements that `delta` is the first to mark as removed, with their
    /// marks.
    #[must_use]
    pub fn weight_marked_by(&self, delta: &Self) -> usize {
        marked_weight(&self.body, &delta.body)
    }

    /// Returns the idle marks, in no particular order.
    pub(super) fn idle_marks(&self) -> Vec<IdleMark> {
        let mut found = Vec::new();
        collect_idle(&self.body, 0, &mut found);
        found
    }

    /// Returns the oldest idle marks beyond the limit. There are none while a removal waits for a
    /// missing write, which may bring their array.
    pub(super) fn surplus_marks(&self) -> Vec<IdleMark> {
        if self.weight <= IDLE_BYTES_MAX || !self.gone.is_empty() {
            return Vec::new();
        }
        let mut marks = self.idle_marks();
        let mut kept_bytes = 0;
        marks.sort_unstable();
        while let Some(kept) = marks.pop_if(|mark| kept_bytes + mark.weight <= IDLE_BYTES_MAX) {
            kept_bytes += kept.weight;
        }
        marks
    }
}

/// Collects the idle marks at and below a field whose path has `path_bytes`. Each of them may be
/// all that keeps that path.
fn collect_idle(body: &Body, path_bytes: usize, found: &mut Vec<IdleMark>) {
    if !body.marks.is_empty() {
        let written = written_elements(body);
        for (element, dots) in
            body.marks.iter().filter(|(element, _)| written.binary_search(element).is_err())
        {
            found.extend(dots.iter().map(|(dot, &date)| IdleMark {
                date,
                dot,
                weight: path_bytes + element.weight() + MARK_WEIGHT,
            }));
        }
    }
    if body.map.marks_count() > 0 {
        for (name, field) in body.map.iter() {
            collect_idle(field, path_bytes + name.len(), found);
        }
    }
}

fn marked_weight(body: &Body, delta: &Body) -> usize {
    let below = delta
        .map
        .iter()
        .filter_map(|(name, inner)| Some(marked_weight(body.map.get(name)?, inner)));
    let mut weight: usize = below.sum();
    if !delta.marks.is_empty() {
        let written = written_elements(body);
        for (element, _) in delta.marks.iter() {
            let is_held = body.set.get(element).is_some() || written.binary_search(element).is_ok();
            if is_held && body.marks.get(element).is_none() {
                weight += element.weight() + MARK_WEIGHT;
            }
        }
    }
    weight
}

/// Returns the elements of all arrays that are written in a field, sorted.
fn written_elements(body: &Body) -> Vec<Element> {
    let arrays = body.register.iter().filter_map(|(_, entry)| entry.value.elements());
    let mut written: Vec<Element> = arrays.flatten().collect();
    written.sort_unstable();
    written
}

/// Most weight of the idle marks of one object, in bytes. Guess: the last 500 removals of short
/// elements. A larger value makes such objects larger. With a smaller one, marks are dropped
/// sooner, and a late write of an array is more likely to show a removed element again.
const IDLE_BYTES_MAX: usize = 64 << 10;
/// Bytes of a mark without its element: a dot with a date, and its entries in two indexes.
const MARK_WEIGHT: usize = 72;
