//! Writes rows as CSV.
//!
//! Shape: the columns `collection` (if the export can have several), `key` and `written_at`, and
//! then those of the values. A missing field or `null` is an empty cell, and the empty text is
//! `""`, as PostgreSQL expects. `csv_cells` says how other cells show their types. With exact
//! strings, the first name of the header is in quotes, which tells `shoal import` so.
//! Source: RFC 4180, but a line ends with a line feed alone.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_client::Row;
use shoal_server::json::record::Name;

use crate::bulk::csv_cells;
use crate::data::columns::FieldColumns;
use crate::data::plain::time_text;

/// The columns of one export.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CsvLayout {
    pub(super) has_collection: bool,
    /// Whether strings that look like formulas are written as they are.
    pub(super) has_exact_strings: bool,
    pub(super) columns: FieldColumns,
}

impl CsvLayout {
    pub(super) fn header(&self) -> String {
        let leading = ["collection", "key", "written_at"];
        let leading = if self.has_collection { &leading[..] } else { &leading[1..] };
        let head = |(at, name)| self.cell(&self.string(name), at == 0 && self.has_exact_strings);
        self.columns.heads(leading).into_iter().enumerate().map(head).collect::<Vec<_>>().join(",")
    }

    /// Returns the line of a row whose value is `json`.
    pub(super) fn line(&self, row: &Row, json: &str) -> io::Result<String> {
        let mut cells = Vec::new();
        if self.has_collection {
            cells.push(self.name_cell(&row.collection)?);
        }
        cells.push(self.name_cell(&row.key)?);
        cells.push(row.written_at.and_then(time_text).unwrap_or_default());
        for value in self.columns.values(json) {
            cells.push(self.value_cell(value.as_deref().unwrap_or("null")));
        }
        Ok(cells.join(","))
    }

    /// Returns a name as text, or as `{"base64":...}` if it is not UTF-8.
    fn name_cell(&self, name: &Bytes) -> io::Result<String> {
        let text = match str::from_utf8(name) {
            Ok(text) => self.string(text.to_owned()),
            Err(_) => serde_json::to_string(&Name::of(name))?,
        };
        Ok(self.cell(&text, false))
    }

    fn value_cell(&self, json: &str) -> String {
        match serde_json::from_str::<Option<String>>(json) {
            Ok(None) => String::new(),
            Ok(Some(text)) => {
                let text = self.string(text);
                self.cell(&text, csv_cells::scalar_json(&text).is_some())
            }
            // A text with half a surrogate pair is no UTF-8, and so keeps its quotes and escapes.
            Err(_) => self.cell(json, false),
        }
    }

    fn string(&self, text: String) -> String {
        if self.has_exact_strings { text } else { csv_cells::protected(text) }
    }

    fn cell(&self, text: &str, has_forced_quotes: bool) -> String {
        if self.has_exact_strings {
            quoted(text, has_forced_quotes)
        } else {
            quoted(&csv_cells::protected_parts(text), has_forced_quotes)
        }
    }
}

/// Puts a text between quotes if it needs them. A spreadsheet may split cells at other delimiters
/// than the comma, and a formula could follow those.
fn quoted(text: &str, is_forced: bool) -> String {
    if is_forced
        || text.is_empty()
        || text.contains([',', ';', '\t', '|', '"', '\n', '\r', '\u{feff}'])
    {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(has_exact_strings: bool) -> CsvLayout {
        CsvLayout { has_collection: false, has_exact_strings, columns: FieldColumns::default() }
    }

    #[test]
    fn only_cells_that_could_be_misread_are_quoted_or_protected() {
        for (json, cell, exact) in [
            (r#""a b""#, "a b", "a b"),
            ("null", "", ""),
            (r#""""#, r#""""#, r#""""#),
            (r#""a,\"b\"\n""#, "\"a,\"\"b\"\"\n\"", "\"a,\"\"b\"\"\n\""),
            ("-5", "-5", "-5"),
            (r#""7""#, r#""7""#, r#""7""#),
            (r#""-5""#, "'-5", r#""-5""#),
            (r#""=1+1""#, "'=1+1", "=1+1"),
            (r#"" @A1""#, "' @A1", " @A1"),
            (r#""'+1""#, "''+1", "'+1"),
            (r#""'a""#, "'a", "'a"),
            (r#""\t=1""#, "\"'\t'=1\"", "\"\t=1\""),
            (r#""a;=1;b""#, r#""a;'=1;b""#, r#""a;=1;b""#),
            (r#""a\n=2;""#, "\"a\n'=2;\"", "\"a\n=2;\""),
            (r#"["a; -1"]"#, r#""[""a;' -1""]""#, r#""[""a; -1""]""#),
        ] {
            assert_eq!([false, true].map(|is| layout(is).value_cell(json)), [cell, exact]);
        }
    }

    #[test]
    fn a_key_that_is_not_utf_8_keeps_its_bytes() {
        let cell = layout(false).name_cell(&Bytes::from_static(b"\xff")).unwrap();
        assert_eq!(cell, r#""{""base64"":""/w==""}""#);
    }
}
