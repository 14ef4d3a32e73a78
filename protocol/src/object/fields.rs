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
    /// Does the same for all that is stored, whether a view would show it or not.
    pub(crate) fn each_content_at(&self, path: &[String], visit: &mut dyn FnMut(FieldContent<'_>)) {
        let (mut body, mut rest) = (&self.body, path);
        loop {
            for (_, entry) in body.register.iter() {
                visit(FieldContent::Value { value: &entry.value, rest });
            }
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
        for (element, _) in body.set.iter() {
            visit(FieldContent::Element(element));
        }
    }
}
