//! Elements of sets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::json;
use crate::object::keyed::Key;

/// One element of a set. Elements of different kinds are different, and ordered by kind first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Element {
    /// A string.
    Text(String),
    /// A whole number.
    Int(i64),
    /// Raw bytes.
    Bytes(Bytes),
}

impl Element {
    /// Returns the size of the content in bytes.
    #[must_use]
    pub fn bytes_count(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Int(_) => size_of::<i64>(),
            Self::Bytes(bytes) => bytes.len(),
        }
    }

    /// Returns a copy that shares no buffer with this element.
    pub(crate) fn detached(&self) -> Self {
        match self {
            Self::Bytes(bytes) => Self::Bytes(Bytes::copy_from_slice(bytes)),
            Self::Text(_) | Self::Int(_) => self.clone(),
        }
    }
}

impl Key for Element {
    fn weight(&self) -> usize {
        ELEMENT_WEIGHT + self.bytes_count()
    }
}

pub(crate) fn element_json(element: &Element) -> String {
    match element {
        Element::Text(text) => json::quoted(text),
        Element::Int(number) => number.to_string(),
        Element::Bytes(bytes) => json::object([json::base64(bytes)]),
    }
}

/// Bytes around the content of an element: its header, and its place in the set.
const ELEMENT_WEIGHT: usize = 40;
