//! The check of types: an operation may not put content beside that of another type, unless the two
//! are concurrent.
//!
//! Shape: in a map field, a number and a counter are one type, and so are an array and a set.
//! Source: docs/design/fields.md#types.

use super::{Validation, ValidationError, end_of_removed, spared};
use crate::causality::Dot;
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::projection::{is_absent, shown_entries};
use crate::object::{Conflict, Element, TypeTag};
use crate::time::WallTime;

impl Validation<'_> {
    /// Checks that the delta may bring content of the type `wanted` to this place.
    pub(super) fn check_type(
        &self,
        wanted: TypeTag,
        current: &Body,
        delta: &Body,
        path: &[&String],
    ) -> Result<(), ValidationError> {
        let is_field = !path.is_empty();
        let is_json = || delta.set.iter().all(|(element, _)| !matches!(element, Element::Bytes(_)));
        for live in current.live_types().filter(|tag| *tag != wanted) {
            if !self.outlives(live, current, delta, path) || is_field && self.has_base(delta, live)
            {
                continue;
            }
            // A field that has a conflict already takes the edits of each of its values.
            let is_accepted = if delta.has_value() {
                self.has_read && (is_field || self.delta.marker().is_some())
            } else {
                is_field
                    && if self.has_base(current, wanted) {
                        is_json()
                    } else {
                        self.outlives(wanted, current, &Body::default(), path)
                    }
            };
            return if is_accepted { Ok(()) } else { Err(wrong_type(live, wanted, path)) };
        }
        Ok(())
    }

    /// Checks that the delta removes no element from an array that marks cannot change.
    pub(super) fn check_removals(
        &self,
        current: &Body,
        delta: &Body,
        path: &[&String],
    ) -> Result<(), ValidationError> {
        let is_refused = self.has_unseen(&delta.marks)
            && shown_entries(current, Conflict::Siblings, self.wall)
                .any(|entry| entry.value.resembled_type() == Some(TypeTag::Set))
            && !self.has_base(current, TypeTag::Set)
            && self.outlives(TypeTag::Register, current, delta, path);
        if is_refused { Err(wrong_type(TypeTag::Register, TypeTag::Set, path)) } else { Ok(()) }
    }

    /// Checks the size of what a read shows of a field with siblings, each of which repeats the
    /// added elements.
    pub(super) fn check_edited_siblings(
        &self,
        current: &Body,
        delta: &Body,
        path: &[&String],
    ) -> Result<(), ValidationError> {
        let grows = || self.has_unseen(&delta.register) || self.has_unseen(&delta.set);
        if current.register.len() <= UNCHECKED_SIBLINGS_MAX || !grows() {
            return Ok(());
        }
        let removed = self.removed(TypeTag::Register, path);
        let siblings_count = spared(&current.register, |dot| end_of_removed(&removed, dot))
            .filter(|dot| !current.is_hidden(*dot, self.wall))
            .count();
        let bytes = siblings_count.saturating_mul(current.set.weight() + delta.set.weight());
        let bytes_max = self.limits.object_bytes_max.saturating_mul(UNCHECKED_SIBLINGS_MAX);
        if bytes > bytes_max {
            Err(ValidationError::ObjectTooLarge { bytes, bytes_max })
        } else {
            Ok(())
        }
    }

    /// Returns whether current content of this type at this place still shows after the delta.
    fn outlives(&self, tag: TypeTag, current: &Body, delta: &Body, path: &[&String]) -> bool {
        let removed = self.removed(tag, path);
        let end = |dot| end_of_removed(&removed, dot);
        let is_shown = |dot: Dot| !current.is_hidden(dot, self.wall);
        // A new value would bring expired edits back.
        let keeps_cutoff = !path.is_empty() && delta.register.is_empty();
        let cutoff =
            if keeps_cutoff { current.cutoff(Conflict::Siblings, self.wall) } else { WallTime(0) };
        match tag {
            TypeTag::Register => spared(&current.register, end).any(is_shown),
            TypeTag::Flag => spared(&current.flag, end).next().is_some(),
            TypeTag::Set => {
                spared(&current.set, end).next().is_some()
                    && current.elements_since(cutoff).next().is_some()
            }
            TypeTag::Counter => {
                current.counter.live_count_after(&delta.counter) > 0
                    && (cutoff.0 == 0 || current.sum_since(cutoff, Conflict::Siblings).is_some())
            }
            TypeTag::Map => {
                let is_left = current.live_cells_below_after(delta) > 0
                    || spared(&current.map, end).take(HIDDEN_MAX).any(is_shown);
                let shows = |(index, (_, field))| {
                    index == HIDDEN_MAX || !is_absent(field, Conflict::Siblings, self.wall)
                };
                is_left && current.map.iter().enumerate().any(shows)
            }
        }
    }

    /// Returns whether a value in this field is the base of a counter or a set.
    fn has_base(&self, field: &Body, tag: TypeTag) -> bool {
        let mut left = self.base_bytes_left.get();
        let has_one = shown_entries(field, Conflict::Siblings, self.wall)
            .any(|entry| entry.value.is_base_of(tag, &mut left));
        self.base_bytes_left.set(left);
        has_one
    }
}

fn wrong_type(live: TypeTag, wanted: TypeTag, path: &[&String]) -> ValidationError {
    ValidationError::WrongType { live, wanted, field: path.iter().copied().cloned().collect() }
}

/// Most expired values and marks that are passed over in search of live content of another type. If
/// there are more, none is found, and the write makes a type conflict, as concurrent writes do.
const HIDDEN_MAX: usize = 1_000;
/// A read of a field may be this many times as large as its object.
const UNCHECKED_SIBLINGS_MAX: usize = 4;
