//! What clients ask of a document, and the JSON that the model knows.

use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Put(BTreeMap<String, Json>),
    /// No path lies inside another.
    Patch(Vec<(Path, Change)>),
    Delete,
}

/// What a request does to one field. The first two are writes, and the others edits.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The value is no object with fields: each of those has its own path.
    Write(Json),
    /// Removes the field, as `null` does in a merge patch.
    Unset,
    /// Adds a number other than 0.
    Add(i64),
    /// Adds an element.
    Append(String),
    /// Removes an element.
    Remove(String),
}

/// Displays as compact JSON, if its texts need no escapes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Json {
    Null,
    Number(i64),
    Text(String),
    Array(Vec<String>),
    Object(BTreeMap<String, Json>),
}

pub type Path = Vec<String>;

/// Splits a path such as `customer.city`.
pub fn path(dotted: &str) -> Path {
    dotted.split('.').map(str::to_owned).collect()
}

impl Request {
    /// Returns the change of each field that the request names.
    pub fn parts(&self) -> Vec<(Path, Change)> {
        match self {
            Self::Put(fields) => leaves(&[], fields),
            Self::Patch(parts) => parts.clone(),
            Self::Delete => Vec::new(),
        }
    }
}

fn leaves(parent: &[String], fields: &BTreeMap<String, Json>) -> Vec<(Path, Change)> {
    let parts = fields.iter().flat_map(|(name, value)| match value.fields() {
        Some(inner) => leaves(&child(parent, name), inner),
        None => vec![(child(parent, name), Change::Write(value.clone()))],
    });
    parts.collect()
}

pub(super) fn child(parent: &[String], name: &str) -> Path {
    parent.iter().cloned().chain([name.to_owned()]).collect()
}

impl Json {
    /// Returns the fields of an object that has some.
    pub(super) fn fields(&self) -> Option<&BTreeMap<String, Json>> {
        if let Self::Object(fields) = self {
            Some(fields).filter(|fields| !fields.is_empty())
        } else {
            None
        }
    }

    /// Checks for `null` and `{}`, which an addition replaces.
    pub(super) fn is_placeholder(&self) -> bool {
        *self == Self::Null || *self == Self::Object(BTreeMap::new())
    }
}

impl fmt::Display for Json {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => write!(out, "null"),
            Self::Number(number) => write!(out, "{number}"),
            Self::Text(text) => write!(out, "{text:?}"),
            Self::Array(elements) => {
                write!(
                    out,
                    "[{}]",
                    Vec::from_iter(elements.iter().map(|element| format!("{element:?}"))).join(",")
                )
            }
            Self::Object(fields) => {
                let fields =
                    Vec::from_iter(fields.iter().map(|(name, value)| format!("{name:?}:{value}")));
                write!(out, "{{{}}}", fields.join(","))
            }
        }
    }
}
