//! Writes the JSON of an encoded object into one buffer.
//!
//! Invariant: the result is that of `Document::of`. A stored value is copied only if it is valid
//! JSON by itself.

use bytes::Bytes;

use super::verbatim::verbatim_json;
use super::{Document, Rendering, conflicts_json, value_json};
use crate::json;
use crate::object::{Skim, Skimmed};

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

    /// Appends the `json` of an encoded object to `out`, and returns its `conflicts_json`. An
    /// absent object has neither.
    #[must_use]
    pub fn write(skim: &Skim<'_>, out: &mut String) -> Option<String> {
        let mut rendering = Rendering::default();
        rendering.write(skim.content.as_ref()?, skim.input, out);
        conflicts_json(&rendering.conflicts)
    }
}

impl<'a> Rendering<'a> {
    fn write(&mut self, content: &'a Skimmed<'_>, input: &Bytes, out: &mut String) {
        match content {
            Skimmed::Value(value) => match verbatim_json(&value.content_type, value.bytes) {
                Some(text) => out.push_str(text),
                None => out.push_str(&value_json(&value.to_value(input))),
            },
            Skimmed::Decoded(views) => {
                // The value of a consistent key, or an array with edits, can be large.
                let value = content.only_value(input);
                match value.as_ref().and_then(|value| value.verbatim_json()) {
                    Some(text) => out.push_str(text),
                    None => out.extend(self.shown(views)),
                }
            }
            Skimmed::Map(fields) => {
                out.push('{');
                for (index, &(name, ref field)) in fields.iter().enumerate() {
                    if index > 0 {
                        out.push(',');
                    }
                    json::write_quoted(name, out);
                    out.push(':');
                    self.path.push(name);
                    self.write(field, input, out);
                    self.path.pop();
                }
                out.push('}');
            }
        }
    }
}

/// Most bytes that are reserved in advance. A few selected fields can be much smaller than their
/// object.
const RESERVED_BYTES_MAX: usize = 4 << 10;
