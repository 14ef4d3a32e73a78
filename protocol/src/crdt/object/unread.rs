//! Unread values: numbers and arrays of a sloppy or weak write that could read no replica.
//!
//! A stock of 10 has a sale of 3, and is then set to 20. That number includes the sale
//! (`included.rs`), which stays in the field. Now all replicas are down, and a sloppy write of 50
//! goes to fallbacks. It includes nothing, so it would show as 47, and likewise with every other
//! edit that the field ever had.
//!
//! Shape: the coordinator *notes* in the delta that its values are unread. Each replica that gets
//! the delta replaces the note by the removal of the edits that its present values have *taken up*:
//! those that a number includes, or an array keeps (`kept.rs`). The note is a pending removal
//! (`gone.rs`) of dots that are never minted, so it outlasts the merges of a fallback's hints.
//! Source: docs/design/fields.md#unread-values.
//! Invariant: that removal does not change what the present values show.

use crate::causality::{Context, Dot};
use crate::object::body::Body;
use crate::object::counter::Counter;
use crate::object::gone::{Part, Spot};
use crate::object::join::DotStore;
use crate::object::register::Entry;
use crate::object::{Conflict, MARKER_FIELD, Object, Path, TypeTag, merge};

impl Object {
    /// Notes that the writer of this delta has read nothing. Returns whether that matters, because
    /// the delta writes a number or an array to a field.
    pub fn note_as_unread(&mut self) -> bool {
        let mut note = Context::default();
        for dot in self.body.map.dots() {
            let entry = self.body.holder(dot).register.get(dot);
            if entry.is_some_and(|entry| entry.value.resembled_type().is_some()) {
                note.insert(noted(dot));
            }
        }
        if !note.is_empty() {
            self.gone.add(&unread_note_spot(), &note);
        }
        !note.is_empty()
    }

    /// Returns whether this delta or hint has such a note.
    #[must_use]
    pub fn has_unread_values(&self) -> bool {
        !self.gone.is_empty() && self.gone.get(&unread_note_spot()).is_some()
    }

    /// Replaces the note of this delta by the removal of the edits that must not apply to its
    /// unread values at a replica that has `current`.
    pub fn remove_edits_taken_up(&mut self, current: &Self, conflict: Conflict) {
        let Some(note) = self.gone.get(&unread_note_spot()).cloned() else { return };
        self.gone.settle(&note);

        let unread: Vec<Dot> =
            self.body.map.dots().filter(|dot| note.covers(noted(*dot))).collect();
        let merged = merge(current, self);
        for dot in unread {
            let path = self.body.path_of(dot);
            let Some(field) = merged.body.at(&path) else { continue };
            let Some(entry) = field.register.get(dot) else { continue };

            // A hint can also bring later values than the replica has. And it can replace the
            // present ones, if its writer has written these, too.
            let mut others = other_values(field, &note, conflict);
            if others.is_empty()
                && let Some(before) = current.body.at(&path)
            {
                others = other_values(before, &note, conflict);
            }
            let is_hidden = conflict.is_lww()
                && others.iter().any(|(other, value)| (value.hlc, *other) > (entry.hlc, dot));
            if !is_hidden {
                self.remove_taken_up_by(&others, field, path);
            }
        }
        self.weight = self.body.weight();
    }

    /// Lets this delta remove the edits of `field` that all these `values` have taken up.
    fn remove_taken_up_by(&mut self, values: &[(Dot, &Entry)], field: &Body, path: Path) {
        let kept = kept_by_all(values, field);
        if !kept.is_empty() {
            self.gone.add(&Spot { path: path.clone(), part: Part::Type(TypeTag::Set) }, &kept);
        }
        if let Some(counter) = included_in_all(values).cloned() {
            let reset = Body::of_path(path, Body { counter, ..Body::default() });
            self.body = std::mem::take(&mut self.body).joined(reset);
        }
    }
}

/// Returns the values of a field that would show without those in the `note`.
fn other_values<'a>(field: &'a Body, note: &Context, conflict: Conflict) -> Vec<(Dot, &'a Entry)> {
    let others = field.written().filter(|(dot, _)| !note.covers(noted(*dot)));
    if conflict.is_lww() {
        others.max_by_key(|(dot, entry)| (entry.hlc, *dot)).into_iter().collect()
    } else {
        others.collect()
    }
}

/// Returns what one of the numbers among `values` includes, if all others include that, too.
fn included_in_all<'a>(values: &[(Dot, &'a Entry)]) -> Option<&'a Counter> {
    let mut all = Vec::new();
    for (_, entry) in values {
        match entry.included.floors() {
            Some(floors) => all.push(floors),
            None if entry.value.integer().is_some() => return None,
            None => {}
        }
    }
    all.iter().copied().find(|least| all.iter().all(|other| least.beyond(other).is_empty()))
}

/// Returns the edits of `field` that are older than all arrays among `values`, and change none. A
/// later edit changes nothing only by chance, and is concurrent with the unread value.
fn kept_by_all(values: &[(Dot, &Entry)], field: &Body) -> Context {
    let kept = field.kept_by_all_arrays(&values.iter().map(|(dot, _)| *dot).collect());
    let earliest = values.iter().map(|(_, entry)| entry.hlc).min().unwrap_or_default();
    let edits = field.set.iter().chain(field.marks.iter()).flat_map(|(_, dots)| dots.iter());
    edits.filter(|(dot, date)| kept.covers(*dot) && **date < earliest).map(|(dot, _)| dot).collect()
}

/// Returns the dot that stands for `dot` in a note.
const fn noted(dot: Dot) -> Dot {
    Dot { n: dot.n | NOTED_BIT, ..dot }
}

/// Returns the place of the note: the flag of the marker, which is only ever a register.
fn unread_note_spot() -> Spot {
    Spot { path: vec![MARKER_FIELD.into()], part: Part::Type(TypeTag::Flag) }
}

/// No writer counts that far. The dots of numbered writes have 48 bits.
const NOTED_BIT: u64 = 1 << 62;
