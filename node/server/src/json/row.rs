//! Writes a key with its content as JSON, straight from its encoded object. Gets, batches,
//! transactions, pages and events all use it.
//!
//! Shape: `{collection?, key, CONTENT, lifetime?, context?, version?, lease?, weak?}`. The content
//! of a record is its `type` and `value(s)`, or a list `conflict` of these if concurrent writes
//! left several types. That of a document is `value` and `conflicts?`, without types. A key without
//! content has neither.
//! Invariant: the text is one line of valid JSON, whatever is stored.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use shoal_client::lifetime::Lifetime;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::document::Document;
use shoal_protocol::object::{Conflict, Skim, View};

use super::record::{self, Name};
use super::reports::Versioning;

/// One row, to be written as a record or as a document.
#[derive(Debug)]
pub struct JsonRow<'a> {
    /// Empty if the keyspace has no collections.
    pub collection: &'a [u8],
    pub key: &'a [u8],
    pub content: Skim<'a>,
    /// The mode of the keyspace, on which the lifetimes of fields depend.
    pub conflict: Conflict,
    /// What the next write needs.
    pub context: Option<EncodedContext>,
    pub versioning: Versioning,
    /// Whether fewer replicas were asked than the keyspace requires.
    pub weak: bool,
}

impl JsonRow<'_> {
    /// Appends the row as a record.
    pub fn write_record(self, out: &mut String) {
        out.push('{');
        record::write_names(self.collection, self.key, out);
        record::write_content(&self.content, out);

        // The values of a register show their own expiry.
        self.finish(|view| !matches!(view, View::Register { .. }), out);
    }

    /// Appends the row as a document.
    pub fn write_document(self, out: &mut String) {
        out.push('{');
        record::write_names(self.collection, self.key, out);
        if !self.content.is_absent() {
            out.push_str(r#","value":"#);
            if let Some(conflicts) = Document::write(&self.content, out) {
                out.extend([r#","conflicts":"#, &conflicts]);
            }
        }
        self.finish(|_| true, out);
    }

    /// Appends the members after the content, and closes the row.
    fn finish(self, needs_lifetime: fn(&View) -> bool, out: &mut String) {
        // Only a row in which something expires needs its view.
        if self.content.has_expiry() {
            let document = self.content.lifetime;
            let view = self.content.into_view();
            if needs_lifetime(&view)
                && let Some(lifetime) = Lifetime::under(self.conflict, &view, document)
            {
                let lifetime = serde_json::to_string(&lifetime).expect("its keys are strings");
                out.extend([r#","lifetime":"#, &lifetime]);
            }
        }

        if let Some(context) = self.context {
            out.push_str(r#","context":""#);
            URL_SAFE_NO_PAD.encode_string(&context.0, out);
            out.push('"');
        }
        self.versioning.write_members(out);
        if self.weak {
            out.push_str(r#","weak":true"#);
        }
        out.push('}');
    }
}

/// The selected fields of a row: `{collection?, key, fields}`. It has no `value`, so no client
/// takes it for a document.
#[derive(Serialize)]
pub struct FieldsRow<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<Name>,
    key: Name,
    fields: &'a RawValue,
}

impl<'a> FieldsRow<'a> {
    /// Creates a row. `collection` is empty if the keyspace has no collections.
    ///
    /// # Errors
    /// `fields` is not JSON.
    pub fn new(collection: &Bytes, key: &Bytes, fields: &'a [u8]) -> serde_json::Result<Self> {
        let collection = (!collection.is_empty()).then(|| Name::of(collection));
        Ok(Self { collection, key: Name::of(key), fields: serde_json::from_slice(fields)? })
    }
}

#[cfg(test)]
mod tests;
