//! Field sets: the fields that a grant with `fields=NAME` may write, with their types and limits.
//!
//! Shape: a tree of names. A leaf is a *listed* field with its rule, and an inner node a *parent*.
//! A listed field of the type `atomic` is written whole, and has a set of its own for its members.
//! Source: docs/guides/write-rules.md. Invariant: no listed field lies inside one of another type.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Number, Value as Json};

use crate::access::WriteRefusal;
use crate::document::element_json;
use crate::json;
use crate::object::{MARKER_FIELD, Operation, Patch, Path};
use crate::query::FieldPath;

/// The fields that may be written in a document, or in one of its objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(BTreeMap<String, FieldEntry>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FieldEntry {
    Listed(FieldRule),
    Parent(FieldSet),
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FieldRule {
    #[serde(rename = "type")]
    kind: FieldType,
    items: Option<FieldType>,
    max_bytes: Option<usize>,
    min: Option<Number>,
    max: Option<Number>,
    /// The fields that are listed inside an atomic one.
    #[serde(skip)]
    members: FieldSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FieldType {
    String,
    Number,
    Integer,
    Boolean,
    Array,
    Object,
    Atomic,
    Any,
}

impl FieldSet {
    /// Lists one more field, given as in the policy file. An atomic field comes before its members.
    pub(super) fn add(&mut self, path: &str, rule: &Json) -> Result<(), String> {
        let path = FieldPath::parse(path).map_err(|error| error.to_string())?;
        let rule = FieldRule::parse(rule)?;
        let parts = path.fields().split_last().filter(|_| path.fields()[0] != MARKER_FIELD);
        let (name, parents) = parts.ok_or("the name U+0000 is reserved")?;

        let mut set = self;
        for parent in parents {
            set = match set
                .0
                .entry(parent.clone())
                .or_insert_with(|| FieldEntry::Parent(Self::default()))
            {
                FieldEntry::Parent(inner) => inner,
                FieldEntry::Listed(rule) if rule.is_atomic() => &mut rule.members,
                FieldEntry::Listed(_) => return Err(NESTED.into()),
            };
        }
        if set.0.insert(name.clone(), FieldEntry::Listed(rule)).is_some() {
            Err(NESTED.into())
        } else {
            Ok(())
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&FieldEntry> {
        self.0.get(name)
    }

    /// Returns the parents as nested JSON objects: `{"place":{}}` for `place.city`.
    pub(crate) fn parents(&self) -> String {
        json::object(self.0.iter().filter_map(|(name, entry)| match entry {
            FieldEntry::Parent(inner) => Some((name, inner.parents())),
            FieldEntry::Listed(_) => None,
        }))
    }

    /// Checks a JSON object or a merge patch at `path`.
    pub(crate) fn check_json(&self, text: &str, path: &mut Path) -> Result<(), WriteRefusal> {
        let mut names = BTreeSet::new();
        for (name, value) in
            json::members(text, FIELDS_COUNT_MAX).map_err(|_| WriteRefusal::no_object(path))?
        {
            let entry = self.get(&name);
            let is_new = names.insert(name.clone());
            path.push(name);
            // The text is stored as it is, so each repetition could bring `max_bytes` again.
            if !is_new {
                return Err(WriteRefusal::InvalidContent {
                    field: WriteRefusal::name(path),
                    rule: "one value".into(),
                });
            }
            match entry {
                None => return Err(WriteRefusal::Unlisted { field: WriteRefusal::name(path) }),
                Some(FieldEntry::Parent(inner)) => inner.check_json(value, path)?,
                Some(FieldEntry::Listed(rule)) => rule.check_value(value, path)?,
            }
            path.pop();
        }
        Ok(())
    }

    /// Checks that a merge patch has no object for an atomic field. A consistent key would merge it
    /// into the stored one, and unlisted members would stay.
    pub(crate) fn check_unmerged(&self, text: &str, path: &mut Path) -> Result<(), WriteRefusal> {
        let members = json::members(text, FIELDS_COUNT_MAX).unwrap_or_default();
        for (name, value) in members.into_iter().filter(|(_, value)| value.starts_with('{')) {
            let entry = self.get(&name);
            path.push(name);
            match entry {
                Some(FieldEntry::Parent(inner)) => inner.check_unmerged(value, path)?,
                Some(FieldEntry::Listed(rule)) => rule.check(!rule.is_atomic(), 0, path)?,
                None => {}
            }
            path.pop();
        }
        Ok(())
    }

    /// Checks the parts of a patch of a consistent key.
    pub(crate) fn check_parts(&self, patch: &Patch) -> Result<(), WriteRefusal> {
        // `max_bytes` limits all that one write brings to a field, in any number of parts.
        let mut brought = BTreeMap::<&[String], usize>::new();
        for (path, part) in patch.parts() {
            let (field, rule) = self.rule_above(path)?;
            let inner = &path[field.len()..];
            let part_bytes = if inner.is_empty() {
                rule.check_operation(part, field)?
            } else {
                rule.check(rule.admits_fields(), 0, field)?;
                inner.iter().map(|name| name.len() + MEMBER_BYTES).sum::<usize>()
                    + part.bytes_count()
            };
            let bytes = brought.entry(field).or_default();
            *bytes += part_bytes;
            rule.check(true, *bytes, field)?;
        }
        Ok(())
    }

    /// Returns the listed field at or above `path`.
    fn rule_above<'a>(
        &self,
        path: &'a [String],
    ) -> Result<(&'a [String], &FieldRule), WriteRefusal> {
        let mut set = self;
        for (depth, name) in path.iter().enumerate() {
            let field = &path[..=depth];
            match set.get(name) {
                None => return Err(WriteRefusal::Unlisted { field: WriteRefusal::name(field) }),
                Some(FieldEntry::Parent(inner)) => set = inner,
                Some(FieldEntry::Listed(rule)) => return Ok((field, rule)),
            }
        }
        // A part there would replace a parent, with the unlisted fields in it.
        Err(WriteRefusal::no_object(path))
    }
}

impl FieldRule {
    fn parse(written: &Json) -> Result<Self, String> {
        let table = if written.is_string() {
            serde_json::json!({ "type": written })
        } else {
            written.clone()
        };
        if table.get("type").is_none() {
            return Err(
                "expected a type, or a table with `type`; quote a path that contains dots".into()
            );
        }
        let rule: Self = serde_json::from_value(table).map_err(|error| error.to_string())?;

        let is_nested = |items| {
            matches!(
                items,
                FieldType::Array | FieldType::Object | FieldType::Atomic | FieldType::Any
            )
        };
        if rule.items.is_some_and(|items| rule.kind != FieldType::Array || is_nested(items)) {
            Err("`items` is for an array, and is string, number, integer or boolean".into())
        } else if rule.has_bounds() && !matches!(rule.kind, FieldType::Number | FieldType::Integer)
        {
            Err("`min` and `max` are for a number or an integer".into())
        } else if rule.min.as_ref().is_some_and(|min| !rule.is_within_bounds(&min.to_string())) {
            Err("`min` is greater than `max`".into())
        } else {
            Ok(rule)
        }
    }

    /// Returns whether a compact text is valid JSON with the type and the bounds of this field, or
    /// `null`.
    pub(crate) fn admits(&self, text: &str) -> bool {
        let has_items = |items: FieldType| {
            let mut all_fit = true;
            json::each_element(text, &mut |item| all_fit &= items.includes(item)).is_ok() && all_fit
        };
        let fits = || {
            self.kind.includes(text)
                && self.is_within_bounds(text)
                && self.items.is_none_or(has_items)
        };
        serde_json::from_str::<IgnoredAny>(text).is_ok() && (text == "null" || fits())
    }

    const fn is_atomic(&self) -> bool {
        matches!(self.kind, FieldType::Atomic)
    }

    /// Checks a compact JSON value that is written to the field at `path`.
    fn check_value(&self, text: &str, path: &mut Path) -> Result<(), WriteRefusal> {
        self.check(self.admits(text), measure(text), path)?;
        self.check_members(text, path)
    }

    /// Checks the members of a value, if it is an object and the field is atomic.
    pub(crate) fn check_members(&self, text: &str, path: &mut Path) -> Result<(), WriteRefusal> {
        if self.is_atomic() && text.starts_with('{') {
            self.members.check_json(text, path)?;
        }
        Ok(())
    }

    /// Checks an operation on the field at `path`, and returns the bytes that it brings.
    fn check_operation(&self, part: &Operation, path: &[String]) -> Result<usize, WriteRefusal> {
        let json = match part {
            Operation::Put { value }
            | Operation::Replace { value }
            | Operation::AddSibling { value } => {
                value.json_text().ok_or(WriteRefusal::NoDocument)?.to_owned()
            }
            Operation::SetAdd { element } | Operation::SetRemove { element } => {
                json::array([element_json(element)])
            }
            Operation::Enable => "true".to_owned(),
            Operation::CounterAdd { by } => {
                return self.check(self.admits_additions(), 0, path).map(|()| by.to_string().len());
            }
            Operation::Delete
            | Operation::Disable
            | Operation::SetClear
            | Operation::CounterReset => return Ok(0),
            Operation::MapUpdate { .. } | Operation::MapRemove { .. } | Operation::Patch(_) => {
                return Err(WriteRefusal::NoDocument);
            }
        };
        self.check_value(&json, &mut path.to_vec())?;
        Ok(measure(&json))
    }

    /// Returns whether fields inside this one can be written singly.
    pub(crate) fn admits_fields(&self) -> bool {
        matches!(self.kind, FieldType::Object | FieldType::Any)
    }

    /// Returns whether the field takes values that are not JSON.
    pub(crate) fn admits_bytes(&self) -> bool {
        self.kind == FieldType::Any
    }

    /// Returns whether the field takes additions. Concurrent ones could leave any bounds.
    pub(crate) fn admits_additions(&self) -> bool {
        self.kind.includes("0") && !self.has_bounds()
    }

    /// Refuses content at `path` that is not admitted, or has too many bytes.
    pub(crate) fn check(
        &self,
        is_admitted: bool,
        bytes: usize,
        path: &[String],
    ) -> Result<(), WriteRefusal> {
        if is_admitted && self.max_bytes.is_none_or(|max| bytes <= max) {
            return Ok(());
        }
        let mut parts = vec![format!("type {:?}", self.kind)];
        parts.extend(self.is_atomic().then(|| "marked as atomic".to_owned()));
        parts.extend(self.items.map(|items| format!("items {items:?}")));
        parts.extend(self.min.as_ref().map(|min| format!("min {min}")));
        parts.extend(self.max.as_ref().map(|max| format!("max {max}")));
        parts.extend(self.has_bounds().then(|| "no additions".to_owned()));
        parts.extend(self.max_bytes.map(|max| format!("at most {max} bytes")));
        Err(WriteRefusal::InvalidContent {
            field: WriteRefusal::name(path),
            rule: parts.join(", ").to_lowercase(),
        })
    }

    const fn has_bounds(&self) -> bool {
        self.min.is_some() || self.max.is_some()
    }

    fn is_within_bounds(&self, number: &str) -> bool {
        let compare = |bound: &Number| match (number.parse::<i64>(), bound.as_i64()) {
            (Ok(number), Some(bound)) => Some(number.cmp(&bound)),
            _ => number.parse::<f64>().ok()?.partial_cmp(&bound.as_f64()?),
        };
        self.min.as_ref().is_none_or(|min| compare(min).is_some_and(Ordering::is_ge))
            && self.max.as_ref().is_none_or(|max| compare(max).is_some_and(Ordering::is_le))
    }
}

impl FieldType {
    /// Returns whether valid JSON without white space around it has this type.
    fn includes(self, value: &str) -> bool {
        match self {
            Self::String => value.starts_with('"'),
            Self::Number => value.parse::<f64>().is_ok_and(f64::is_finite),
            Self::Integer => value.parse::<i64>().is_ok(),
            Self::Boolean => matches!(value, "true" | "false"),
            Self::Array => value.starts_with('['),
            Self::Object => value.starts_with('{'),
            // The variant of an enum is its name, if it has no data.
            Self::Atomic => value.starts_with(['{', '"']),
            Self::Any => true,
        }
    }
}

/// Refuses JSON with white space between or around its tokens.
pub(crate) fn check_compact(text: &str) -> Result<(), WriteRefusal> {
    if json::compact(text).is_ok_and(|compact| compact != text) {
        Err(WriteRefusal::Padded)
    } else {
        Ok(())
    }
}

/// Returns what a JSON value counts against `max_bytes`: the text that is stored, without the
/// quotes of a string.
pub(crate) fn measure(text: &str) -> usize {
    let string = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    if text == "null" { 0 } else { string.unwrap_or(text).len() }
}

/// Most fields of a set: as many as one write can have.
pub(super) const FIELDS_COUNT_MAX: usize = crate::object::PATCH_PARTS_MAX;
/// The quotes, the colon and the comma around the name of a member.
const MEMBER_BYTES: usize = 4;
const NESTED: &str =
    "a listed field cannot lie inside another one, unless that has the type `atomic`";
