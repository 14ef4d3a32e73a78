//! Refuses a table that has both a number such as `1.500` and a decimal comma, unless `--decimal`
//! says what they mean.
//!
//! Invariant: the comma counts in any row and any column, also where its cell stays a string.

use super::blanks::{Blank, TableCell};
use super::cells::{Spelling, TableOrigin};
use super::header::TableColumn;
use super::numbers;
use crate::bulk::import::formats::columns::EXCERPT_CHARS;
use crate::terminal::output::excerpt;

/// The first cell of either kind, each with its place.
#[derive(Default)]
pub(super) struct SeenSeparators {
    point: Option<String>,
    comma: Option<String>,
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
        for (TableCell(text, blank), column) in cells.iter().zip(columns) {
            // The strings of an export say nothing about its numbers.
            if is_export && *blank == Blank::Quoted {
                continue;
            }
            let place = || {
                let name = excerpt(&column.name, EXCERPT_CHARS);
                format!("line {line}, column `{name}` has `{}`", excerpt(text, EXCERPT_CHARS))
            };
            if self.point.is_none() && column.takes_numbers() && numbers::has_ambiguous_point(text)
            {
                self.point = Some(place());
            }
            if self.comma.is_none() && numbers::has_decimal_comma(text) {
                self.comma = Some(place());
            }
        }

        let (Some(point), Some(comma)) = (&self.point, &self.comma) else { return Ok(()) };
        Err(format!(
            "{point}, whose point can separate thousands, because {comma}; choose --decimal comma or --decimal point"
        ))
    }
}
