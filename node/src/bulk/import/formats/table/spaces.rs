//! Finds and removes the spaces of a table that is typed as `a, b, c`.
//!
//! Invariant: the first lines decide for all rows, so equal cells give equal strings.

use super::blanks::{Blank, TableCell};
use super::header::TableColumn;
use super::reader::{Dialect, TableReader};

/// Returns whether the table that begins with `head` has spaces after its delimiters: after each
/// one in its header, or after most of those in its rows.
pub(super) fn are_usual(head: &[u8], dialect: &Dialect, has_header: bool) -> bool {
    let mut reader = TableReader::new(head, dialect.clone(), 0);
    let mut rows = std::iter::from_fn(|| reader.next().ok()??.1.ok());
    if has_header {
        let (spaced_count, all_count) = count(rows.by_ref().take(1));
        if spaced_count > 0 && spaced_count == all_count {
            return true;
        }
    }
    let (spaced_count, all_count) = count(rows);
    2 * spaced_count > all_count
}

/// Counts the unquoted cells after a delimiter: those that begin with a space, and all that are not
/// empty.
fn count(rows: impl Iterator<Item = Vec<TableCell>>) -> (usize, usize) {
    let mut spaced_count = 0;
    let mut all_count = 0;
    for TableCell(text, blank) in rows.flat_map(|cells| cells.into_iter().skip(1)) {
        if blank == Blank::Unquoted && !text.is_empty() {
            spaced_count += usize::from(text.starts_with(' '));
            all_count += 1;
        }
    }
    (spaced_count, all_count)
}

/// Removes the white space around the unquoted keys of a row, and with `has_spaces` around all its
/// unquoted cells.
pub(super) fn trim(cells: &mut [TableCell], columns: &[TableColumn], has_spaces: bool) {
    for (TableCell(text, blank), column) in cells.iter_mut().zip(columns) {
        if *blank == Blank::Unquoted && (has_spaces || column.is_key) {
            *text = text.trim_ascii().to_owned();
        }
    }
}
