//! How the cells of `shoal export --csv` show their types, for the export and for the import.
//!
//! Shape: a number, a boolean, an array or an object is its JSON. A string that looks like a number
//! or a boolean is in quotes, which other readers of CSV ignore. A string that looks like a
//! formula, an array or an object follows an apostrophe, which makes it text in a spreadsheet.
//! A spreadsheet that expects another delimiter ignores the quotes, and splits a cell into *parts*
//! at `;`, tabs and line ends. So a part that looks like a formula follows an apostrophe, too.
//! Invariant: `unprotected` undoes `protected`, and `unprotected_parts` undoes `protected_parts`.

use shoal_server::json::minify::compact;

/// Returns a string as a cell that no spreadsheet computes.
pub(super) fn protected(text: String) -> String {
    if needs_apostrophe(&text) { format!("'{text}") } else { text }
}

/// Returns the string of a cell to which `protected` has added an apostrophe.
pub(super) fn unprotected(cell: &str) -> Option<&str> {
    cell.strip_prefix('\'').filter(|text| needs_apostrophe(text))
}

/// A string that looks protected already is protected again.
fn needs_apostrophe(text: &str) -> bool {
    let text = text.trim_start_matches('\'');
    // Spreadsheets can drop white space before they look for a formula.
    text.starts_with(['\t', '\r', '\n'])
        || text.trim_start().starts_with(FORMULA_SIGNS)
        || nested_json(text).is_some()
}

/// Puts an apostrophe before each part that looks like a formula, except the first.
pub(super) fn protected_parts(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    for (at, part) in cell.split_inclusive(PART_ENDS).enumerate() {
        if at > 0 && is_formula_part(part) {
            text.push('\'');
        }
        text.push_str(part);
    }
    text
}

/// Removes the apostrophes that `protected_parts` has added.
pub(super) fn unprotected_parts(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    for (at, part) in cell.split_inclusive(PART_ENDS).enumerate() {
        let bare = part.strip_prefix('\'').filter(|bare| at > 0 && is_formula_part(bare));
        text.push_str(bare.unwrap_or(part));
    }
    text
}

/// A spreadsheet can take the quotes with which a part begins for those of a cell.
fn is_formula_part(part: &str) -> bool {
    let part = part.trim_start_matches('\'');
    part.trim_start_matches(|c: char| c.is_whitespace() || c == '"').starts_with(FORMULA_SIGNS)
}

/// Returns the JSON of a cell that is an array or an object, or a string that is not valid Unicode.
pub(super) fn nested_json(cell: &str) -> Option<String> {
    let is_broken_string = cell.starts_with('"') && serde_json::from_str::<String>(cell).is_err();
    (cell.starts_with(['[', '{']) || is_broken_string).then(|| compact(cell).ok()).flatten()
}

/// Returns the JSON of a cell that looks like a number or a boolean. Spreadsheets save booleans in
/// capitals.
pub(super) fn scalar_json(cell: &str) -> Option<String> {
    if cell.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return compact(cell).ok().filter(|json| json == cell);
    }
    ["true", "false"].into_iter().find(|word| cell.eq_ignore_ascii_case(word)).map(str::to_owned)
}

const PART_ENDS: [char; 4] = [';', '\t', '\r', '\n'];
/// With the full-width forms, which spreadsheets take in some languages.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
