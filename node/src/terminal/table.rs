//! Aligns the cells of a table, and shortens them to the width of a terminal.
//!
//! Units: widths are columns of a terminal, of which some characters take two.

use console::{measure_text_width, truncate_str};

/// Returns the lines of a table, given the function that measures a cell.
pub(super) fn lines(rows: &[Vec<String>], width_of: fn(&str) -> usize) -> Vec<String> {
    let widths = widths(rows, width_of);
    let line = |row: &Vec<String>| {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.push_str(&" ".repeat(width - width_of(cell) + GAP_WIDTH));
        }
        line.trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Shortens the widest columns until the table fits, and leaves out the last ones if that is not
/// enough. Returns how many were left out. The first column stays whole, because it names the row.
pub(super) fn fit(rows: &mut [Vec<String>], screen_width: usize) -> usize {
    let widths = widths(rows, measure_text_width);
    let fits = |columns_count: usize, cell_width: usize| {
        let others =
            widths[1..columns_count].iter().map(|width| GAP_WIDTH + cell_width.min(*width));
        widths[0] + others.sum::<usize>() <= screen_width
    };

    // Beside a very long name, one more column is shown although its lines will wrap.
    let columns_count = (2..=widths.len()).rev().find(|count| fits(*count, CUT_WIDTH_MIN));
    let Some(columns_count) = columns_count.or((widths.len() >= 2).then_some(2)) else { return 0 };
    let cell_width = (CUT_WIDTH_MIN..=screen_width).rev().find(|width| fits(columns_count, *width));
    let cell_width = cell_width.unwrap_or(CUT_WIDTH_MIN);

    for row in rows {
        row.truncate(columns_count);
        for cell in row.iter_mut().skip(1) {
            *cell = truncate_str(cell, cell_width, "…").into_owned();
        }
    }
    widths.len() - columns_count
}

/// Returns the width of the widest cell in each column.
fn widths(rows: &[Vec<String>], width_of: fn(&str) -> usize) -> Vec<usize> {
    let mut widths = vec![0; rows.iter().map(Vec::len).max().unwrap_or(0)];
    for row in rows {
        for (cell, width) in row.iter().zip(&mut widths) {
            *width = width_of(cell).max(*width);
        }
    }
    widths
}

/// The space between two columns.
const GAP_WIDTH: usize = 2;
/// A cell that is cut shorter than this says too little. A date still fits.
const CUT_WIDTH_MIN: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(rows: &[&[&str]], screen_width: usize) -> (Vec<String>, usize) {
        let mut rows: Vec<Vec<String>> =
            rows.iter().map(|row| row.iter().map(|cell| (*cell).to_owned()).collect()).collect();
        let left_out = fit(&mut rows, screen_width);
        (lines(&rows, measure_text_width), left_out)
    }

    #[test]
    fn wide_characters_are_aligned() {
        let (lines, _) = fitted(&[&["key", "city", "n"], &["1", "東京都", "2"]], 80);
        assert_eq!(lines, ["key  city    n", "1    東京都  2"]);
    }

    #[test]
    fn the_widest_column_is_cut_first_and_then_the_last_is_left_out() {
        let rows: &[&[&str]] = &[&["a-key-that-stays", "abcdefghijklmnopqrstuvwxyz", "short"]];
        assert_eq!(fitted(rows, 40), (vec!["a-key-that-stays  abcdefghijklmn…  short".into()], 0));
        assert_eq!(fitted(rows, 32), (vec!["a-key-that-stays  abcdefghijklm…".into()], 1));
        assert_eq!(fitted(rows, 5), (vec!["a-key-that-stays  abcdefghijk…".into()], 1));
        assert_eq!(fitted(&[&["key"]], 1), (vec!["key".into()], 0));
    }
}
