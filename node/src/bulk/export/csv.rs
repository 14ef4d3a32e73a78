//! Writes rows as CSV.
//!
//! Shape: the columns `collection` (if the export can have several), `key` and `written_at`, and
//! then those of the values. A missing field or `null` is an empty cell, and the empty text is
//! `""`. PostgreSQL and `shoal import` tell them apart in the same way.
//! Source: RFC 4180, but a line ends with a line feed alone.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_client::Row;
use shoal_server::json::record::Name;

use crate::data::columns::{FieldColumns, cell};
use crate::data::plain::time_text;

/// The columns of one export.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CsvLayout {
    pub(super) has_collection: bool,
    pub(super) columns: FieldColumns,
}

impl CsvLayout {
    pub(super) fn header(&self) -> String {
        let leading = ["collection", "key", "written_at"];
        let leading = if self.has_collection { &leading[..] } else { &leading[1..] };
        line(self.columns.heads(leading).into_iter().map(Some))
    }

    /// Returns the line of a row whose value is `json`.
    pub(super) fn line(&self, row: &Row, json: &str) -> io::Result<String> {
        let mut cells = Vec::new();
        if self.has_collection {
            cells.push(name_cell(&row.collection)?);
        }
        cells.push(name_cell(&row.key)?);
        cells.push(row.written_at.and_then(time_text));
        cells.extend(self.columns.cells(json));
        Ok(line(cells))
    }
}

/// Returns a name as text, or as `{"base64":...}` if it is not UTF-8.
fn name_cell(name: &Bytes) -> io::Result<Option<String>> {
    Ok(cell(&serde_json::to_string(&Name::of(name))?))
}

fn line(cells: impl IntoIterator<Item = Option<String>>) -> String {
    let cells = cells.into_iter().map(|cell| cell.map(quoted).unwrap_or_default());
    cells.collect::<Vec<_>>().join(",")
}

/// Puts a text between quotes if it needs them.
fn quoted(text: String) -> String {
    if text.is_empty() || text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cells_that_could_be_misread_are_quoted() {
        let cells =
            [Some("a b"), None, Some(""), Some("a,b"), Some("\"a\""), Some("a\r"), Some("\n")];
        assert_eq!(
            line(cells.map(|cell| cell.map(str::to_owned))),
            "a b,,\"\",\"a,b\",\"\"\"a\"\"\",\"a\r\",\"\n\""
        );
    }

    #[test]
    fn a_key_that_is_not_utf_8_keeps_its_bytes() {
        let cell = name_cell(&Bytes::from_static(b"\xff")).unwrap();
        assert_eq!(cell.unwrap(), r#"{"base64":"/w=="}"#);
    }
}
