//! The content along the path of one field: what a view shows, for queries, and what is stored, for
//! indexes.
//!
//! Invariant: other fields are not visited.

use std::collections::BTreeSet;

use crate::object::body::Body;
use crate::object::counter::clamp_to_i64;
use crate::object::join::DotStore;
use crate::object::projection::shown_entries;
use crate::object::{Conflict, Element, Object, Value, View};
use crate::time::WallTime;

/// One piece of content that can give terms to a field.
#[derive(Clone, Copy)]
pub(crate) enum FieldContent<'a> {
    /// A register value at the field or above it. `rest` is the part of the path that lies within
    /// the value.
    Value {
        value: &'a Value,
        rest: &'a [String],
    },
    Flag,
    Element(&'a Element),
    Counter(i64),
    /// Only a view reports a map.
    Map,
}

impl View {
    /// Calls `visit` with the content at `path`, and with the values above it.
    pub(crate) fn each_content_at(&self, path: &[String], visit: &mut dyn FnMut(FieldContent<'_>)) {
        match (self, path.split_first()) {
            (Self::Register { values }, _) => {
                for value in values.iter() {
                    visit(FieldContent::Value { value, rest: path });
                }
            }
            (Self::Conflict(views), _) => {
                for view in views.iter() {
                    view.each_content_at(path, visit);
                }
            }
            (Self::Map(fields), Some((field, rest))) => {
                for view in fields.get(field).into_iter().flatten() {
                    view.each_content_at(rest, visit);
                }
            }
            (Self::Map(_), None) => visit(FieldContent::Map),
            (Self::Flag(_), None) => visit(FieldContent::Flag),
            (Self::Set(elements), None) => {
                for element in elements.iter() {
                    visit(FieldContent::Element(element));
                }
            }
            (Self::Counter(sum), None) => visit(FieldContent::Counter(*sum)),
            (Self::Absent, _) | (Self::Flag(_) | Self::Set(_) | Self::Counter(_), Some(_)) => {}
        }
    }
}

impl Object {
    /// Returns whether the field at `path` has additions that were not reset.
    pub(crate) fn has_additions(&self, path: &[String]) -> bool {
        self.body.at(path).is_some_and(|field| field.counter.is_live())
    }

    /// Calls `visit` with all that is stored at `path` and above it, whether a view would show it
    /// or not. Numbers include their additions.
    pub(crate) fn each_content_at(&self, path: &[String], visit: &mut dyn FnMut(FieldContent<'_>)) {
        let mut body = &self.body;
        let mut rest = path;
        loop {
            for (_, entry) in body.register.iter() {
                let is_base =
                    rest.is_empty() && body.counter.is_live() && entry.value.integer().is_some();
                let edited = is_base.then(|| body.edited(entry));
                visit(FieldContent::Value { value: edited.as_ref().unwrap_or(&entry.value), rest });
            }
            let Some((field, below)) = rest.split_first() else { break };
            let Some(inner) = body.map.get(field) else { return };
            body = inner;
            rest = below;
        }

        if !body.flag.is_empty() {
            visit(FieldContent::Flag);
        }
        if body.counter.is_live() {
            for sum in baseless_sums(body) {
                visit(FieldContent::Counter(clamp_to_i64(sum)));
            }
        }
        for (element, _) in body.set.iter() {
            visit(FieldContent::Element(element));
        }
    }
}

/// Returns the sums of additions that a field can show without a written number, at any time and in
/// any keyspace.
fn baseless_sums(field: &Body) -> BTreeSet<i128> {
    let expiries = field.register.iter().filter_map(|(_, entry)| entry.value.expires_at);
    let mut sums = BTreeSet::new();
    for wall in expiries.chain([WallTime(0)]) {
        for conflict in [Conflict::Siblings, Conflict::Lww] {
            if shown_entries(field, conflict, wall).all(|entry| entry.value.integer().is_none()) {
                sums.extend(field.sum_since(field.cutoff(conflict, wall), conflict));
            }
        }
    }
    sums
}
