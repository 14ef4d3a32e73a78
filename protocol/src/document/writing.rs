//! Writes the JSON of an encoded object into one buffer.
//!
//! Invariant: the result is that of `Document::of`. A stored value is copied only if it is valid
//! JSON by itself.

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::{Document, Rendering, value_json};
use crate::json;
use crate::object::{ContentType, JSON_DEPTH_MAX, Skim, Skimmed};

impl Document {
    /// Converts an encoded object without building its view; `None` if it is absent.
    #[must_use]
    pub fn of_skim(skim: &Skim<'_>) -> Option<Self> {
        let content = skim.content.as_ref()?;
        let mut rendering = Rendering::default();
        let mut json = String::with_capacity(skim.input.len().min(RESERVED_BYTES_MAX));
        rendering.write(content, skim.input, &mut json);
        Some(Self { json, conflicts: rendering.conflicts })
    }
}

impl<'a> Rendering<'a> {
    fn write(&mut self, content: &'a Skimmed<'_>, input: &Bytes, out: &mut String) {
        match content {
            Skimmed::Value(value) => match str::from_utf8(value.bytes) {
                Ok(text) if value.content_type == ContentType::Json && is_verbatim(text) => {
                    out.push_str(text)
                }
                Ok(_) | Err(_) => out.push_str(&value_json(&value.to_value(input))),
            },
            Skimmed::Decoded(views) => out.extend(self.shown(views)),
            Skimmed::Map(fields) => {
                out.push('{');
                for (index, &(name, ref field)) in fields.iter().enumerate() {
                    if index > 0 {
                        out.push(',');
                    }
                    write_name(name, out);
                    self.path.push(name);
                    self.write(field, input, out);
                    self.path.pop();
                }
                out.push('}');
            }
        }
    }
}

fn write_name(name: &str, out: &mut String) {
    if needs_escapes(name) {
        out.push_str(&json::quoted(name));
    } else {
        out.push('"');
        out.push_str(name);
        out.push('"');
    }
    out.push(':');
}

/// Returns true for the usual values that `value_json` leaves unchanged: simple strings, and short
/// JSON without white space.
fn is_verbatim(text: &str) -> bool {
    if let Some(inner) = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        return !needs_escapes(inner);
    }
    text.len() <= 2 * JSON_DEPTH_MAX
        && text.bytes().all(|byte| byte > b' ')
        && serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn needs_escapes(text: &str) -> bool {
    // Without an early exit, the loop compiles to vector instructions.
    text.bytes().fold(false, |found, byte| found | (byte < b' ') | (byte == b'"') | (byte == b'\\'))
}

/// Most bytes that are reserved in advance. A few selected fields can be much smaller than their
/// object.
const RESERVED_BYTES_MAX: usize = 4 << 10;
