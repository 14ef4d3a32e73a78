//! The option `--table` of `scan` and `find`: a line for each row, and a column for each field.
//!
//! The columns and their widths depend on all rows, and a scan can have any number of them. So a
//! long result is printed as several tables.

use shoal_client::FieldPath;

use super::columns::FieldColumns;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note, plural_as};

/// The rows of the next table.
pub(super) struct RowTable {
    /// Empty if every top-level field is to get a column.
    selected: Vec<FieldPath>,
    /// The name and the JSON of each row.
    rows: Vec<(String, String)>,
    bytes: usize,
    is_first: bool,
}

impl RowTable {
    pub(super) const fn new(selected: Vec<FieldPath>) -> Self {
        Self { selected, rows: Vec::new(), bytes: 0, is_first: true }
    }

    /// Adds a row, and prints the table if it is full.
    pub(super) fn add(
        &mut self,
        name: String,
        json: String,
        out: &mut Output,
    ) -> Result<(), Failure> {
        self.bytes += json.len();
        self.rows.push((name, json));
        if self.rows.len() >= ROWS_MAX || self.bytes >= BYTES_MAX {
            self.print(out)?;
        }
        Ok(())
    }

    /// Prints the rows that were added since the last table.
    pub(super) fn print(&mut self, out: &mut Output) -> Result<(), Failure> {
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        if rows.is_empty() {
            return Ok(());
        }

        let mut columns = FieldColumns::selected(&self.selected);
        if self.selected.is_empty() {
            for (_, json) in &rows {
                columns.add(json);
            }
        }
        let mut table = vec![columns.heads(&["key"])];
        for (name, json) in rows {
            let cells = columns.cells(&json).into_iter().map(Option::unwrap_or_default);
            table.push(std::iter::once(name).chain(cells).collect());
        }

        if !std::mem::take(&mut self.is_first) {
            out.line("")?;
        }
        let left_out = out.fitted_table(&table)?;
        if left_out > 0 {
            out.flush()?;
            let columns = plural_as(left_out, "more column does", "more columns do");
            note(format_args!("note: {columns} not fit; choose some with `shoal find --select`"));
        }
        Ok(())
    }
}

/// The rows of one table. More would hardly be read as one, and would delay the first line.
const ROWS_MAX: usize = 500;
/// The JSON of one table, in bytes. It bounds the memory if the documents are large.
const BYTES_MAX: usize = 1 << 20;
