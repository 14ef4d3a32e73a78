//! The content along the path of one field: what a view shows, for queries, and what is stored, for indexes.
//!
//! Invariant: other fields are not visited.

use crate::object::join::DotStore;
use crate::object::{Element, Object, Value, View};

/// One piece of content that can give terms to a field.
#[derive(Clone, Copy)]
pub(crate) enum FieldContent<'a> {
    /// A register value at the field or above it. `rest` is the part of the path that lies within the value.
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
                values.iter().for_each(|value| visit(FieldContent::Value { value, rest: path }))
            }
            (Self::Conflict(views), _) => views.iter().for_each(|view| view.each_content_at(path, visit)),
            (Self::Map(fields), Some((field, rest))) => {
                fields.get(field).into_iter().flatten().for_each(|view| view.each_content_at(rest, visit));
            }
            (Self::Map(_), None) => visit(FieldContent::Map),
            (Self::Flag(_), None) => visit(FieldContent::Flag),
            (Self::Set(elements), None) => elements.iter().for_each(|element| visit(FieldContent::Element(element))),
            (Self::Counter(sum), None) => visit(FieldContent::Counter(*sum)),
            (Self::Absent, _) | (Self::Flag(_) | Self::Set(_) | Self::Counter(_), Some(_)) => {}
        }
    }
}

impl Object {
    /// Does the same for all that is stored, whether a view would show it or not.
    pub(crate) fn each_content_at(&self, path: &[String], visit: &mut dyn FnMut(FieldContent<'_>)) {
        let (mut body, mut rest) = (&self.body, path);
        loop {
            body.register.iter().for_each(|(_, entry)| visit(FieldContent::Value { value: &entry.value, rest }));
            let Some((field, below)) = rest.split_first() else { break };
            let Some(inner) = body.map.get(field) else { return };
            (body, rest) = (inner, below);
        }

        if !body.flag.is_empty() {
            visit(FieldContent::Flag);
        }
        if body.counter.is_live() {
            visit(FieldContent::Counter(body.counter.value()));
        }
        body.set.iter().for_each(|(element, _)| visit(FieldContent::Element(element)));
    }
}
