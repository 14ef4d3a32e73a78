//! Edits: additions to the number in a map field, and additions and removals of the elements of its
//! array.
//!
//! Shape: a field keeps written values in its register, and edits in its counter, its set and its
//! removal `marks`. They merge separately, and a read applies the edits to each shown value that is
//! a `base` for them, except the additions that a number has `included`. When the last shown value
//! expires, so do the edits that are dated before that moment, the field's *cutoff*.
//! Source: docs/design/fields.md.
//! Invariant: an edit never changes a stored value, so concurrent edits cannot undo each other.

use std::collections::BinaryHeap;

use crate::causality::Dot;
use crate::json;
use crate::object::body::Body;
use crate::object::counter::{Cell, Counter};
use crate::object::dot_map::DotSet;
use crate::object::element_json;
use crate::object::register::{Entry, winner};
use crate::object::{Conflict, Element, Object, Value};
use crate::time::{Hlc, WallTime};

impl Object {
    /// Returns whether the field at `path` has edits, which apply to each number or array that does
    /// not replace them.
    #[must_use]
    pub fn has_edits(&self, path: &[String]) -> bool {
        self.body.at(path).is_some_and(|field| field.counter.is_live() || field.has_element_edits())
    }

    /// Returns whether `delta` adds to a counter cell that has expired, without resetting it. The
    /// cell would get a new date, and its earlier additions would count again.
    #[must_use]
    pub fn is_revived_by(&self, delta: &Self) -> bool {
        self.body.revived_by(&delta.body) != Body::default()
    }
}

impl Body {
    /// Returns the time before which the edits of this field have expired; 0 if no value or expiry
    /// mark ends them by `wall`.
    pub(super) fn cutoff(&self, conflict: Conflict, wall: WallTime) -> WallTime {
        let end = |(_, entry): (Dot, &Entry)| entry.value.expired_at(wall);
        if let Some(mark) = self.expiry_mark() {
            return end(mark).unwrap_or_default();
        } else if conflict.is_lww() {
            return winner(&self.register).and_then(end).unwrap_or_default();
        }
        self.written()
            .try_fold(WallTime(0), |last, entry| Some(last.max(end(entry)?)))
            .unwrap_or_default()
    }

    /// Returns the cutoff of this field, if an edit that is dated `wall` comes after it.
    pub(super) fn ended_at(&self, wall: WallTime) -> Option<WallTime> {
        Some(self.cutoff(Conflict::Siblings, wall))
            .filter(|cutoff| (1..=wall.0).contains(&cutoff.0))
    }

    /// Returns the elements of the set that were added since `cutoff`, in order.
    pub(super) fn elements_since(&self, cutoff: WallTime) -> impl Iterator<Item = &Element> {
        let is_live = move |dots: &DotSet| dots.iter().any(|(_, date)| date.wall() >= cutoff);
        self.set.iter().filter(move |(_, dots)| is_live(dots)).map(|(element, _)| element)
    }

    /// Returns the edits of this field that are dated before `cutoff`: the dots of elements and
    /// marks, and the counter floors (the totals that a reset has seen) that would remove the
    /// additions, with all that the expired numbers include.
    pub(super) fn edits_before(&self, cutoff: WallTime) -> (impl Iterator<Item = Dot>, Counter) {
        let entries = self.set.iter().chain(self.marks.iter()).flat_map(|(_, dots)| dots.iter());
        let dots = entries.filter(move |(_, date)| date.wall() < cutoff).map(|(dot, _)| dot);
        let expired = self.counter.only(|_, cell| cell.is_live() && cell.date.wall() < cutoff);
        let included = self.included_in(|_, _| true).beyond(&self.counter);
        (dots, expired.floors().joined(&included))
    }

    /// Returns the sum of the additions that show without a written number; `None` if there are
    /// none. Those before the `cutoff` have expired, and so has all that the expired values
    /// include.
    pub(super) fn sum_since(&self, cutoff: WallTime, conflict: Conflict) -> Option<i128> {
        if cutoff.0 == 0 || !self.counter.is_live() {
            return self.counter.sum_since(cutoff);
        }
        let only = winner(&self.register).filter(|_| conflict.is_lww()).map(|(dot, _)| dot);
        let included = self.included_in(|dot, _| only.is_none_or(|only| only == dot));
        self.counter.beyond_floors(&included).sum_since(cutoff)
    }

    /// Returns a written number with the additions that it does not include; `None` if the value is
    /// not their base.
    pub(super) fn edited_number(&self, entry: &Entry) -> Option<i128> {
        let written = i128::from(entry.value.integer()?);
        let added = match entry.included.floors() {
            Some(floors) => self.counter.beyond_floors(floors).sum_since(WallTime(0)),
            None => self.counter.sum_since(WallTime(0)),
        };
        Some(written + added.unwrap_or(0))
    }

    /// Returns a written array with the edits of this field; `None` if it is not their base. A mark
    /// hides all written copies of its element. Added elements that are missing follow, in the
    /// order of their first additions.
    pub(super) fn edited_array(&self, value: &Value) -> Option<Vec<Element>> {
        let mut elements = value.elements()?;
        elements.retain(|element| self.marks.get(element).is_none());

        // Browsers would have to load far more code for `sort`.
        let present = elements.iter().filter_map(|element| first_addition(self.set.get(element)?));
        let present = present.collect::<BinaryHeap<_>>().into_sorted_vec();
        let added: BinaryHeap<_> =
            self.set.iter().filter_map(|(_, dots)| first_addition(dots)).collect();
        for addition in added.into_sorted_vec() {
            if present.binary_search(&addition).is_err() {
                elements.extend(self.set.key_of(addition.1).cloned());
            }
        }
        Some(elements)
    }

    /// Returns a written value as a reader sees it.
    pub(super) fn edited(&self, entry: &Entry) -> Value {
        let value = &entry.value;
        let number = || {
            self.counter
                .is_live()
                .then(|| self.edited_number(entry))?
                .map(|number| number.to_string())
        };
        let array = || {
            Some(json::array(
                self.has_element_edits()
                    .then(|| self.edited_array(value))??
                    .iter()
                    .map(element_json),
            ))
        };
        number()
            .or_else(array)
            .map_or_else(|| value.clone(), |json| Value { bytes: json.into(), ..value.clone() })
    }

    /// Returns the floors that `delta` lacks for the expired cells that it adds to, in the fields
    /// below this place.
    pub(super) fn revived_by(&self, delta: &Self) -> Self {
        let map = delta.map.counting_parts(&|field, change| {
            let Some(here) = self.map.get(field) else { return Self::default() };
            let revived = change.counter.iter().filter_map(|(actor, new)| {
                let old = here.counter.cell(actor);
                let rest = Cell { pr: old.pr.max(new.pr), nr: old.nr.max(new.nr), ..old };
                let cutoff = rest.is_live().then(|| here.ended_at(new.date.wall()))??;
                (old.date.wall() < cutoff).then(|| (actor, old.floor()))
            });
            Self { counter: Counter::from_cells(revived), ..here.revived_by(change) }
        });
        Self { map, ..Self::default() }
    }
}

/// Returns the addition that gives an element its position in an array.
pub(super) fn first_addition(dots: &DotSet) -> Option<(Hlc, Dot)> {
    dots.iter().map(|(dot, date)| (*date, dot)).min()
}
