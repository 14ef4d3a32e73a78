//! Expiry marks: the lifetime of a field that has edits, but no written value.
//!
//! Shape: a patch with a lifetime has one more part before its additions to a field. That part
//! writes an empty value with this expiry and the date 0 into the field's register. Writes, sweeps
//! and tombstone GC treat it like any other value.
//! Source: docs/design/fields.md#expiry-marks.
//! Invariant: no view shows a mark, and it has no effect beside a written value.

use bytes::Bytes;

use crate::causality::{Context, Dot};
use crate::json;
use crate::object::body::Body;
use crate::object::element_json;
use crate::object::register::Entry;
use crate::object::{ContentType, Element, Object, Operation, Value};
use crate::time::{Hlc, WallTime};

impl Operation {
    /// Returns the part of a patch that lets the additions to its field expire at `end`.
    pub(super) fn expiry_mark(end: WallTime) -> Self {
        let content_type = ContentType::new(MARK).unwrap_or_default();
        Self::AddSibling {
            value: Value { content_type, bytes: Bytes::new(), expires_at: Some(end) },
        }
    }

    pub(super) fn is_expiry_mark(&self) -> bool {
        matches!(self, Self::AddSibling { value } if is_mark(value))
    }

    /// Returns whether the operation has a value or an addition that can take a lifetime.
    #[must_use]
    pub fn can_expire(&self) -> bool {
        self.value().is_some() || self.patches_by_adding()
    }

    /// Returns whether this is a patch that adds to a number or adds an element. With a lifetime,
    /// it must read its key first.
    #[must_use]
    pub fn patches_by_adding(&self) -> bool {
        matches!(self, Self::Patch(patch) if patch.parts.iter().any(|(_, part)| part.is_addition()))
    }

    pub(super) const fn is_addition(&self) -> bool {
        matches!(self, Self::CounterAdd { .. } | Self::SetAdd { .. })
    }

    /// Returns the paths of the fields in which the operation leaves an expiry mark.
    pub fn marked_fields(&self) -> impl Iterator<Item = &[String]> {
        let parts = if let Self::Patch(patch) = self { &patch.parts[..] } else { &[] };
        parts.iter().filter(|(_, part)| part.is_expiry_mark()).map(|(path, _)| &path[..])
    }
}

impl Object {
    /// Returns whether `operation` gives a new lifetime to a field that has expired at `wall`, and
    /// so removes its edits.
    #[must_use]
    pub fn is_restarted_by(&self, operation: &Operation, wall: WallTime) -> bool {
        operation
            .marked_fields()
            .any(|path| self.body.at(path).and_then(|field| field.ended_at(wall)).is_some())
    }

    /// Returns the dots of the values and marks that decide `is_restarted_by`.
    #[must_use]
    pub fn lifetime_dots(&self, operation: &Operation) -> Context {
        let mut dots = Context::default();
        for field in operation.marked_fields().filter_map(|path| self.body.at(path)) {
            for (dot, _) in field.register.iter() {
                dots.insert(dot);
            }
        }
        dots
    }
}

impl Entry {
    /// Returns whether this is an expiry mark, emptied or not.
    pub(super) fn is_expiry_mark(&self) -> bool {
        self.hlc == Hlc(0)
            && (is_mark(&self.value) || self.value.is_emptied() && !self.value.bytes.is_empty())
    }
}

impl Body {
    /// Returns the entries of the register without the expiry marks.
    pub(crate) fn written(&self) -> impl Iterator<Item = (Dot, &Entry)> {
        self.register.iter().filter(|(_, entry)| !entry.is_expiry_mark())
    }

    /// Returns the expiry mark that ends last; `None` if the field has a written value.
    pub(crate) fn expiry_mark(&self) -> Option<(Dot, &Entry)> {
        if self.written().next().is_some() {
            return None;
        }
        self.register.iter().max_by_key(|(_, entry)| entry.value.expired_at(WallTime(u64::MAX)))
    }

    /// Returns the counter or the set of this field as a value, if an expiry mark will end it. Only
    /// a value can show an expiry.
    pub(super) fn as_expiring_value(
        &self,
        sum: Option<i64>,
        elements: &[Element],
        wall: WallTime,
    ) -> Option<Value> {
        let end = self.expiry_mark()?.1.value.expires_at.filter(|end| *end > wall)?;
        if sum.is_some() != elements.is_empty()
            || elements.iter().any(|element| matches!(element, Element::Bytes(_)))
        {
            return None;
        }
        let json = sum
            .map_or_else(|| json::array(elements.iter().map(element_json)), |sum| sum.to_string());
        Some(Value { expires_at: Some(end), ..Value::json(json) })
    }
}

fn is_mark(value: &Value) -> bool {
    value.bytes.is_empty() && value.expires_at.is_some() && value.content_type.name() == MARK
}

/// The content type of an expiry mark. No media type has this name.
const MARK: &str = "\0";
