//! Prints records as lines of NDJSON.

use std::borrow::Cow;

use bytes::Bytes;
use serde::Serialize;
use shoal_protocol::object::{Conflict, DocumentLifetime, View};

use super::{Name, RecordType, Typed, typed};

/// Returns the lines for a row: normally one. If concurrent writes left several types, each has a
/// line. An absent object has a line with its name only.
pub fn lines(collection: &Bytes, key: &Bytes, view: &View) -> std::io::Result<Vec<String>> {
    saved_lines(collection, key, view, None)
}

/// Returns the `lines` for an export or a backup, where a document has its lifetime.
pub fn saved_lines(
    collection: &Bytes,
    key: &Bytes,
    view: &View,
    lifetime: Option<DocumentLifetime>,
) -> std::io::Result<Vec<String>> {
    let collection = (!collection.is_empty()).then(|| Name::of(collection));
    let line = |content: Option<Typed<'_>>| {
        let document = lifetime
            .filter(|_| content.as_ref().is_some_and(|content| content.kind == RecordType::Map));
        let printed =
            Printed { collection: collection.clone(), key: Name::of(key), content, document };
        Ok(serde_json::to_string(&printed)?)
    };
    let contents = typed(view);
    if contents.is_empty() {
        Ok(vec![line(None)?])
    } else {
        contents.into_iter().map(Some).map(line).collect()
    }
}

/// Returns one of the `saved_lines` as an export has it. Under `delete_wins`, a patch stores no
/// expiry for its fields, because they end with their document. An import under another mode must
/// be told so.
#[must_use]
pub fn marked(line: &str, conflict: Conflict) -> Cow<'_, str> {
    let is_expiring = |start: &&str| {
        start.trim_end_matches(|c: char| c.is_ascii_digit()).ends_with(DOCUMENT_START)
    };
    match line.strip_suffix("}}").filter(is_expiring) {
        Some(start) if conflict == Conflict::DeleteWins => {
            format!(r#"{start},"ends_fields":true}}}}"#).into()
        }
        Some(_) | None => line.into(),
    }
}

/// Returns the line for a key that was deleted.
pub fn deleted(collection: &Bytes, key: &Bytes) -> std::io::Result<String> {
    let collection = (!collection.is_empty()).then(|| Name::of(collection));
    Ok(serde_json::to_string(&Deleted { collection, key: Name::of(key), deleted: true })?)
}

#[derive(Serialize)]
struct Printed<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<Name>,
    key: Name,
    #[serde(flatten)]
    content: Option<Typed<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    document: Option<DocumentLifetime>,
}

#[derive(Serialize)]
struct Deleted {
    #[serde(skip_serializing_if = "Option::is_none")]
    collection: Option<Name>,
    key: Name,
    deleted: bool,
}

/// How the last member of a document's line begins.
const DOCUMENT_START: &str = r#","document":{"expires_at":"#;
