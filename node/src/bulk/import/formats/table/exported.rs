//! Reads the CSV of `shoal export` as the documents that it was made of.
//!
//! Shape: its first columns are `collection`, if it has several, `key` and `written_at`. They are
//! no fields. `cells` reads the values.
//! Invariant: where two documents would have the same row, the table is refused.

use std::io;

use serde_json::Value;

use super::blanks::{Blank, TableCell};
use super::cells::TableOrigin;
use super::header::TableColumn;
use crate::bulk::csv_cells;
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::formats::columns::{Columns, RowCell};

/// The layout of an exported table.
#[derive(Clone, Copy)]
pub(super) struct ExportedTable {
    /// The number of columns before the fields.
    pub(super) leading_count: usize,
    has_exact_strings: bool,
    /// Whether another program has saved the table again, with quotes around all its cells.
    is_requoted: bool,
    /// Whether it has the column of the values that are no objects, or a field of that name.
    has_value_column: bool,
}

impl ExportedTable {
    /// Returns the layout of the table with this header; `None` if it is no export.
    pub(super) fn of(header: &[TableCell]) -> Option<Self> {
        let names: Vec<_> = header.iter().take(3).map(|cell| cell.0.as_str()).collect();
        let leading_count = match names[..] {
            ["key", "written_at", ..] => 2,
            ["collection", "key", "written_at"] => 3,
            _ => return None,
        };
        let is_requoted = header[1].1 == Blank::Quoted;
        let has_exact_strings = header[0].1 == Blank::Quoted && !is_requoted;
        let has_value_column = header.iter().any(|cell| cell.0 == "value");
        Some(Self { leading_count, has_exact_strings, is_requoted, has_value_column })
    }

    /// Removes the apostrophes inside the cells of a row. Forgets their quotes unless they are
    /// those of the export, which show strings.
    pub(super) fn restore(self, cells: &mut [TableCell]) {
        for TableCell(text, blank) in cells {
            if !self.has_exact_strings {
                *text = csv_cells::unprotected_parts(text);
            }
            if self.is_requoted {
                *blank = Blank::Unquoted;
            }
        }
    }

    pub(super) const fn origin(self) -> TableOrigin {
        TableOrigin::Export { has_exact_strings: self.has_exact_strings }
    }

    /// Returns the names in the header, without what keeps them from being formulas.
    pub(super) fn names(self, header: &[TableCell]) -> Vec<String> {
        let name = |TableCell(text, _): &TableCell| {
            if self.has_exact_strings {
                return text.clone();
            }
            let text = csv_cells::unprotected_parts(text);
            csv_cells::unprotected(&text).unwrap_or(&text).to_owned()
        };
        header.iter().map(name).collect()
    }

    /// Checks that each column is one field, and that no option would merge collections.
    pub(super) fn check(
        self,
        header: &[TableCell],
        columns: &[TableColumn],
        options: &Columns,
    ) -> io::Result<()> {
        if self.leading_count == 3 && !options.keys.is_empty() && !columns[0].is_key {
            return Err(invalid(
                "column `collection`: the export has several collections; omit --key to keep each row in its own",
            ));
        }
        let remedy =
            "export it as records, or give other names with --skip-lines 1 --columns NAME,...";
        for (TableColumn { name, has_name, .. }, head) in columns.iter().zip(header) {
            // An export quotes the empty name of a field. A spreadsheet adds columns without one.
            let is_empty_name = !has_name && head.1 == Blank::Quoted;
            if is_empty_name || self.field_of(name).contains('.') {
                return Err(invalid(format!(
                    "column `{name}` can be a path of --select, or stand for another name; {remedy}"
                )));
            }
        }
        Ok(())
    }

    /// Returns the record of a row. The outer error says why the row is ambiguous.
    pub(super) fn record(
        self,
        cells: &[(&str, RowCell<'_>)],
        options: &Columns,
    ) -> Result<Result<String, String>, String> {
        let (leading, fields) = cells.split_at(self.leading_count);
        let filled = fields.iter().filter(|(_, cell)| cell.json() != "null");
        let doubtful = match filled.map(|(name, _)| *name).collect::<Vec<_>>()[..] {
            [first @ "value"] | [first @ "base64", "content_type"] => Some(first),
            // The value `null` has only empty cells.
            [] if self.has_value_column => Some("value"),
            _ => None,
        };
        if let Some(first) = doubtful
            && options.type_of(first).is_none()
        {
            return Err(format!(
                "column `{first}` can be a field, or a value that is no object; export again without --csv, because records keep all values, or make it a field with --type {first}=TYPE"
            ));
        }

        let mut typed = options.clone();
        for (name, _) in &mut typed.types {
            *name = self.field_of(name).to_owned();
        }
        let fields: Vec<_> =
            fields.iter().map(|(name, cell)| (self.field_of(name), *cell)).collect();
        let address = if options.keys.is_empty() || options.keys == ["key"] {
            let names = leading[..self.leading_count - 1].iter();
            Ok(names.map(|(column, cell)| format!(r#""{column}":{},"#, name_json(*cell))).collect())
        } else {
            options.key(cells).map(|key| format!(r#""key":{key},"#))
        };
        Ok(address.and_then(|address| Ok(format!("{{{address}{}}}", typed.content(&fields)?))))
    }

    /// Returns the field of a column. An export renames those whose names are taken.
    fn field_of(self, column: &str) -> &str {
        let taken = &["collection", "key", "written_at", "value"][3 - self.leading_count..];
        column.strip_prefix("value.").filter(|name| taken.contains(name)).unwrap_or(column)
    }
}

/// Returns the JSON of a key or a collection. One that is not UTF-8 is an object.
fn name_json(cell: RowCell<'_>) -> String {
    if cell.json().starts_with('{') {
        cell.json().to_owned()
    } else {
        Value::from(cell.text()).to_string()
    }
}
