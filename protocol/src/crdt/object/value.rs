//! Values of registers: bytes with a content type and an optional expiry.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::base::data_type::TypeTag;
use crate::time::WallTime;

/// A register's value. Values have an order only so that equal sets of values are equal lists.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Value {
    /// The content type of the bytes.
    pub content_type: ContentType,
    /// The bytes.
    pub bytes: Bytes,
    /// Time from which every read hides the value; fixed when the write was bound.
    pub expires_at: Option<WallTime>,
}

impl Value {
    /// Creates a JSON value without expiry. The bytes are not checked.
    #[must_use]
    pub fn json(bytes: impl Into<Bytes>) -> Self {
        Self { content_type: ContentType::Json, bytes: bytes.into(), expires_at: None }
    }

    /// Returns the text of a JSON value; `None` for other content types. The syntax is not checked.
    #[must_use]
    pub fn json_text(&self) -> Option<&str> {
        str::from_utf8(&self.bytes).ok().filter(|_| self.content_type == ContentType::Json)
    }

    /// Returns how deep the lists and objects of a JSON value are nested, if that is deeper than
    /// `JSON_DEPTH_MAX`.
    #[must_use]
    pub fn excess_depth(&self) -> Option<usize> {
        // Each level takes one byte to open and one to close, so smaller values cannot be too deep.
        let may_be_deep =
            self.content_type == ContentType::Json && self.bytes.len() > 2 * JSON_DEPTH_MAX;
        // Counting brackets is far cheaper than following them. Sums of one byte compile to vector
        // instructions.
        let opened = |chunk: &[u8]| {
            chunk
                .iter()
                .fold(0_u8, |sum, byte| sum.wrapping_add(matches!(byte, b'[' | b'{').into()))
        };
        let has_many = || {
            self.bytes.chunks(128).map(|chunk| usize::from(opened(chunk))).sum::<usize>()
                > JSON_DEPTH_MAX
        };
        let depth = if may_be_deep && has_many() { json_depth(&self.bytes) } else { 0 };
        (depth > JSON_DEPTH_MAX).then_some(depth)
    }

    /// Returns whether reads hide the value at the time `wall`.
    #[must_use]
    pub fn is_expired(&self, wall: WallTime) -> bool {
        self.expires_at.is_some_and(|end| end <= wall)
    }
}

/// Returns the deepest nesting of lists and objects in a JSON text. Brackets inside strings do not
/// count.
fn json_depth(text: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// The media type of a value's bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ContentType {
    /// `application/json`: the default of every client.
    #[default]
    Json,
    /// `application/octet-stream`.
    Bytes,
    /// `application/msgpack`.
    MessagePack,
    /// Any other media type.
    Other(MediaType),
}

impl ContentType {
    /// Returns the content type with this name.
    ///
    /// # Errors
    /// The name is empty or longer than 127 bytes.
    pub fn new(name: &str) -> Result<Self, ValueError> {
        match name {
            JSON => Ok(Self::Json),
            BYTES => Ok(Self::Bytes),
            MESSAGE_PACK => Ok(Self::MessagePack),
            _ if (1..=CONTENT_TYPE_BYTES_MAX).contains(&name.len()) => {
                Ok(Self::Other(MediaType(name.into())))
            }
            _ => Err(ValueError::ContentType { bytes: name.len() }),
        }
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Json => JSON,
            Self::Bytes => BYTES,
            Self::MessagePack => MESSAGE_PACK,
            Self::Other(MediaType(name)) => name,
        }
    }
}

impl TryFrom<String> for ContentType {
    type Error = ValueError;

    fn try_from(name: String) -> Result<Self, ValueError> {
        Self::new(&name)
    }
}

impl From<ContentType> for String {
    fn from(content_type: ContentType) -> Self {
        content_type.name().into()
    }
}

impl fmt::Display for ContentType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The name of a media type without a variant of its own. Only `ContentType::new` creates it, after
/// checking its length.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MediaType(String);

/// Why a value is invalid. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// The content type is empty or longer than 127 bytes.
    #[error("the content type has {bytes} bytes; 1 to {CONTENT_TYPE_BYTES_MAX} are allowed")]
    ContentType {
        /// Its length.
        bytes: usize,
    },
}

/// Deepest nesting of lists and objects in a JSON value. Many parsers fail on deeper texts, and one
/// such value would make a page with the values of other clients unreadable, too.
pub const JSON_DEPTH_MAX: usize = 128;

/// Longest content type in bytes. RFC 6838 has this limit for each half of a media type.
pub(crate) const CONTENT_TYPE_BYTES_MAX: usize = 127;

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";
const MESSAGE_PACK: &str = "application/msgpack";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nesting_counts_brackets_outside_of_strings() {
        for (text, depth) in [
            ("1", 0),
            (r#"{"a":[1,[2]],"b":[]}"#, 3),
            (r#"["[[[", "\"[[", "\\", [0]]"#, 2),
            ("]]][", 1),
        ] {
            assert_eq!(json_depth(text.as_bytes()), depth, "{text}");
        }
        let nested = |depth: usize| Value::json(["[".repeat(depth), "]".repeat(depth)].concat());
        assert_eq!(nested(JSON_DEPTH_MAX).excess_depth(), None);
        assert_eq!(nested(JSON_DEPTH_MAX + 1).excess_depth(), Some(JSON_DEPTH_MAX + 1));
        let bytes = Value { content_type: ContentType::Bytes, ..nested(JSON_DEPTH_MAX + 1) };
        assert_eq!(bytes.excess_depth(), None);
    }

    #[test]
    fn a_content_type_has_one_form() {
        assert_eq!(ContentType::new("application/json"), Ok(ContentType::Json));
        assert_eq!(ContentType::new("text/csv").map(String::from), Ok("text/csv".to_owned()));
        assert_eq!(ContentType::new(""), Err(ValueError::ContentType { bytes: 0 }));
        assert_eq!(ContentType::new(&"x".repeat(128)), Err(ValueError::ContentType { bytes: 128 }));
    }
}
