//! A key with its content as plain JSON, as queries and reads of documents return it.
//!
//! Shape: `{collection?, key, value, conflicts?, lifetime?, context?, version?}`. Unlike a record,
//! it has no types.

use bytes::Bytes;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use shoal_client::lifetime::Lifetime;
use shoal_protocol::document::Document;
use shoal_protocol::object::{Conflict, DocumentLifetime, Skim, View};

use super::record::Name;
use super::reports::Versioning;

/// One row, to be printed.
#[derive(Serialize)]
pub struct DocumentRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<Name>,
    key: Name,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    conflicts: Option<JsonText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lifetime: Option<Lifetime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(flatten)]
    versioning: Versioning,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    weak: bool,
}

impl DocumentRow {
    /// Creates a row. `collection` is empty if the keyspace has no collections. An absent view
    /// gives no `value`.
    pub fn new(collection: &Bytes, key: &Bytes, view: &View, context: Option<String>) -> Self {
        Self::of_document(collection, key, Document::of(view), context)
    }

    /// Creates a row with its lifetime from an encoded object.
    pub fn of_skim(
        collection: &Bytes,
        key: &Bytes,
        skim: Skim<'_>,
        conflict: Conflict,
        context: Option<String>,
    ) -> Self {
        let row = Self::of_document(collection, key, Document::of_skim(&skim), context);
        let lifetime = skim.lifetime;
        if skim.has_expiry() { row.expiring(conflict, &skim.into_view(), lifetime) } else { row }
    }

    fn of_document(
        collection: &Bytes,
        key: &Bytes,
        document: Option<Document>,
        context: Option<String>,
    ) -> Self {
        Self {
            collection: (!collection.is_empty()).then(|| Name::of(collection)),
            key: Name::of(key),
            conflicts: document.as_ref().and_then(Document::conflicts_json).map(JsonText),
            value: document.map(|document| JsonText(document.json)),
            lifetime: None,
            context,
            versioning: Versioning::default(),
            weak: false,
        }
    }

    /// Adds the lifetime, if anything in the row expires.
    pub fn expiring(
        self,
        conflict: Conflict,
        view: &View,
        document: Option<DocumentLifetime>,
    ) -> Self {
        Self { lifetime: Lifetime::under(conflict, view, document), ..self }
    }

    /// Adds the version of a key in a consistent keyspace.
    pub fn versioned(self, versioning: Versioning) -> Self {
        Self { versioning, ..self }
    }

    /// Sets whether fewer replicas were asked than the keyspace requires.
    pub fn weak(self, weak: bool) -> Self {
        Self { weak, ..self }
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

/// JSON that is printed as it is.
struct JsonText(String);

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<&RawValue>(&self.0).map_err(S::Error::custom)?.serialize(to)
    }
}
