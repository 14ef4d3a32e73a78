//! Decides what the text of a cell stands for: a number, a boolean, null or a string.
//!
//! Invariant: a cell with two likely readings is an error of the read, so that no row of its table
//! is written.

use serde_json::Value;

use super::blanks::{Blank, TableCell};
use super::header::TableColumn;
use super::numbers::{self, Decimal};
use crate::bulk::csv_cells;
use crate::bulk::import::formats::columns::{ColumnType, EXCERPT_CHARS};
use crate::terminal::output::excerpt;

/// What has written a table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TableOrigin {
    /// A person, a spreadsheet, or any other program.
    Unknown,
    /// A database. Each character of a string is meant.
    Dump,
    /// cqlsh, whose numbers have no commas either.
    Cqlsh,
    /// `shoal export --csv`.
    Export { has_exact_strings: bool },
}

/// How a table spells its values.
#[derive(Clone, Copy)]
pub(super) struct Spelling {
    pub(super) origin: TableOrigin,
    pub(super) decimal: Option<Decimal>,
}

/// A cell that is read.
pub(super) struct CellValue<'a> {
    /// What a key or a `--type` takes.
    pub(super) text: &'a str,
    /// The value without a `--type`.
    pub(super) json: String,
}

impl Spelling {
    /// Reads a cell. The error says why it is ambiguous.
    pub(super) fn read<'a>(
        self,
        cell: &'a TableCell,
        column: &TableColumn,
    ) -> Result<CellValue<'a>, String> {
        let TableCell(text, blank) = cell;
        let is_quoted = *blank == Blank::Quoted;
        match self.origin {
            TableOrigin::Export { has_exact_strings } => {
                return self.read_exported(cell, column, has_exact_strings);
            }
            TableOrigin::Unknown => {
                if let Some(digits) = protected_digits(text) {
                    return Ok(string(digits));
                }
                let is_text = column.is_key || column.kind == Some(ColumnType::Text);
                if text == "NULL" && !is_quoted && !is_text {
                    return Ok(CellValue { text, json: "null".into() });
                }
            }
            TableOrigin::Dump | TableOrigin::Cqlsh => {
                if text.trim() != text {
                    return Ok(string(text));
                }
            }
        }

        let number = self.number(text, column)?;
        let amount = number.filter(|json| column.kind.is_some() || !numbers::is_code(json));
        Ok(amount
            .or_else(|| boolean(text))
            .map_or_else(|| string(text), |json| CellValue { text, json }))
    }

    /// Reads a cell that `csv_cells` has written. A spreadsheet may have saved it again.
    fn read_exported<'a>(
        self,
        TableCell(text, blank): &'a TableCell,
        column: &TableColumn,
        has_exact_strings: bool,
    ) -> Result<CellValue<'a>, String> {
        if !has_exact_strings && let Some(text) = csv_cells::unprotected(text) {
            return Ok(string(text));
        }
        if let Some(json) = csv_cells::nested_json(text) {
            if has_exact_strings && column.kind.is_none() {
                let name = &column.name;
                return Err(format!(
                    "with --exact-strings, an export writes JSON and strings alike; choose --type {name}=json or --type {name}=text"
                ));
            }
            return Ok(CellValue { text, json });
        }

        // An export quotes all strings that look like other values, or have a comma.
        let is_quoted = *blank == Blank::Quoted;
        let is_localized = self.decimal.is_some() || !is_quoted && text.contains(',');
        let json = if is_localized && (!is_quoted || text.contains(',')) {
            self.number(text, column)?.or_else(|| csv_cells::scalar_json(text))
        } else {
            csv_cells::scalar_json(text).filter(|_| !is_quoted)
        };
        Ok(json.map_or_else(|| string(text), |json| CellValue { text, json }))
    }

    fn number(self, text: &str, column: &TableColumn) -> Result<Option<String>, String> {
        if !column.takes_numbers() {
            return Ok(None);
        }
        match self.decimal {
            Some(decimal) if numbers::contradicts(text, decimal) => Err(format!(
                "`{}` has another decimal separator than --decimal names; choose the other one, or --type {}=text",
                excerpt(text, EXCERPT_CHARS),
                excerpt(&column.name, EXCERPT_CHARS)
            )),
            Some(decimal) => Ok(numbers::json(text, decimal)),
            None if self.origin == TableOrigin::Cqlsh && text.contains(',') => Ok(None),
            None if numbers::is_ambiguous(text) => Err(format!(
                "the comma in `{}` can separate decimals or thousands; choose --decimal comma, --decimal point or --type {}=text",
                excerpt(text, EXCERPT_CHARS),
                excerpt(&column.name, EXCERPT_CHARS)
            )),
            None => Ok(numbers::json(text, Decimal::Point)),
        }
    }
}

fn string(text: &str) -> CellValue<'_> {
    CellValue { text, json: Value::from(text).to_string() }
}

fn boolean(text: &str) -> Option<String> {
    let word = ["true", "false"].into_iter().find(|word| text.trim().eq_ignore_ascii_case(word));
    word.map(str::to_owned)
}

/// Returns the digits of a formula such as `="01067"`, with which programs keep a spreadsheet from
/// taking them for a number.
fn protected_digits(text: &str) -> Option<&str> {
    let digits = text.strip_prefix("=\"")?.strip_suffix('"')?;
    digits
        .contains(|c: char| c.is_ascii_digit())
        .then_some(digits)
        .filter(|digits| !digits.contains('"'))
}
