//! Prints records as lines of NDJSON.

use std::borrow::Cow;

use shoal_protocol::object::{Conflict, DocumentLifetime, View};

use super::{by_type, write_names, write_typed};

/// Returns the lines for a row: normally one. If concurrent writes left several types, each has a
/// line. An absent object has a line with its name only.
pub fn lines(collection: &[u8], key: &[u8], view: &View) -> Vec<String> {
    saved_lines(collection, key, view, None)
}

/// Returns the `lines` for an export or a backup, where a document has its lifetime.
pub fn saved_lines(
    collection: &[u8],
    key: &[u8],
    view: &View,
    lifetime: Option<DocumentLifetime>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for content in by_type(std::slice::from_ref(view)) {
        let mut line = line_start(collection, key) + ",";
        write_typed(content, &mut line);
        if let (View::Map(_), Some(lifetime)) = (content, lifetime) {
            let end = lifetime.expires_at.map_or_else(|| "null".to_owned(), |at| at.0.to_string());
            line.extend([DOCUMENT_START, &end, "}"]);
        }
        lines.push(line + "}");
    }

    if lines.is_empty() {
        lines.push(line_start(collection, key) + "}");
    }
    lines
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
pub fn deleted(collection: &[u8], key: &[u8]) -> String {
    line_start(collection, key) + r#","deleted":true}"#
}

/// Returns a line up to the end of its names.
fn line_start(collection: &[u8], key: &[u8]) -> String {
    let mut line = String::with_capacity(LINE_BYTES);
    line.push('{');
    write_names(collection, key, &mut line);
    line
}

/// Memory with which a line begins: enough for the names and a small value.
const LINE_BYTES: usize = 128;
/// How the last member of a document's line begins.
const DOCUMENT_START: &str = r#","document":{"expires_at":"#;
