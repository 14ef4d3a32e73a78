//! Watches numbers such as `1.500` in a table without `--decimal`. They are refused if other cells
//! suggest that their points separate thousands, and get a note if no cell speaks against that.
//!
//! Invariant: a decimal comma counts in any row and any column, also where its cell stays a string.

use std::collections::BTreeMap;

use super::blanks::{Blank, TableCell};
use super::cells::{Spelling, TableOrigin};
use super::header::TableColumn;
use super::numbers::{self, Decimal};
use crate::bulk::import::formats::columns::EXCERPT_CHARS;
use crate::bulk::import::notes::InputNotes;
use crate::terminal::output::excerpt;

/// What the rows have shown so far. Each string describes the first cell of its kind.
#[derive(Default)]
pub(super) struct SeenSeparators {
    /// A cell such as `1.500`.
    ambiguous: Option<String>,
    /// A cell with a decimal comma.
    comma: Option<String>,
    /// The columns with points, by their position.
    columns: BTreeMap<usize, ColumnPoints>,
}

#[derive(Default)]
struct ColumnPoints {
    /// The line and the description of a cell such as `1.500`.
    ambiguous: Option<(u64, String)>,
    /// A cell such as `1.250.000`.
    grouped: Option<String>,
    /// Whether it has a cell such as `1.5`.
    has_decimal_point: bool,
}

impl SeenSeparators {
    /// Takes in a row. The error says why the table is ambiguous.
    pub(super) fn add(
        &mut self,
        line: u64,
        cells: &[TableCell],
        columns: &[TableColumn],
        spelling: Spelling,
    ) -> Result<(), String> {
        if spelling.decimal.is_some() || spelling.origin == TableOrigin::Cqlsh {
            return Ok(());
        }
        let is_export = matches!(spelling.origin, TableOrigin::Export { .. });
        for (at, (TableCell(text, blank), column)) in cells.iter().zip(columns).enumerate() {
            // The strings of an export say nothing about its numbers.
            if is_export && *blank == Blank::Quoted {
                continue;
            }
            let place = || {
                let name = excerpt(&column.name, EXCERPT_CHARS);
                format!("line {line}, column `{name}` has `{}`", excerpt(text, EXCERPT_CHARS))
            };
            if self.comma.is_none() && numbers::has_decimal_comma(text) {
                self.comma = Some(place());
            }
            if !column.takes_numbers() || !text.contains('.') {
                continue;
            }

            let points = self.columns.entry(at).or_default();
            match (numbers::json(text, Decimal::Point), numbers::json(text, Decimal::Comma)) {
                (Some(_), Some(_)) => {
                    self.ambiguous.get_or_insert_with(place);
                    points.ambiguous.get_or_insert_with(|| (line, place()));
                }
                (Some(_), None) => points.has_decimal_point = true,
                // An export does not quote a string such as `1.250.000`.
                (None, Some(_)) if !is_export => {
                    points.grouped.get_or_insert_with(place);
                }
                (None, _) => {}
            }
            if let (Some((_, ambiguous)), Some(grouped)) = (&points.ambiguous, &points.grouped) {
                return Err(refusal(ambiguous, grouped));
            }
        }

        match (&self.ambiguous, &self.comma) {
            (Some(ambiguous), Some(comma)) => Err(refusal(ambiguous, comma)),
            _ => Ok(()),
        }
    }

    /// Notes the columns in which each point could separate thousands.
    pub(super) fn note_doubts(self, notes: &InputNotes) {
        let doubtful = self.columns.into_values().filter(|points| !points.has_decimal_point);
        for (line, _) in doubtful.filter_map(|points| points.ambiguous) {
            notes.add(line, DOUBTFUL_POINTS);
        }
    }
}

fn refusal(ambiguous: &str, evidence: &str) -> String {
    format!(
        "{ambiguous}, whose point can separate thousands, because {evidence}; choose --decimal comma or --decimal point"
    )
}

const DOUBTFUL_POINTS: &str = "three digits follow each point in a column, and 1.500 is read as 1.5; if it means 1500, use --decimal comma";
