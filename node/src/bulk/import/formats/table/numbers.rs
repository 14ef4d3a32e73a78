//! Reads the numbers in the cells of a table, with either decimal separator.
//!
//! Shape: a sign, digits that can be in groups of three, a fraction, and an exponent.
//! Invariant: a number keeps all its digits.

use crate::bulk::import::formats::columns::is_number;

/// The option `--decimal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Decimal {
    /// As in 1,234.5
    Point,
    /// As in 1.234,5
    Comma,
}

/// Returns whether a cell is a number with a comma that may be the decimal separator, or a list.
pub(super) fn is_ambiguous(text: &str) -> bool {
    let is_grouped_integer = || !text.contains('.') && json(text, Decimal::Point).is_some();
    text.contains(',') && (json(text, Decimal::Comma).is_some() || is_grouped_integer())
}

/// Returns whether a cell has the other decimal separator than this one.
pub(super) fn contradicts(text: &str, decimal: Decimal) -> bool {
    let (other, separator) = match decimal {
        Decimal::Point => (Decimal::Comma, ','),
        Decimal::Comma => (Decimal::Point, '.'),
    };
    text.contains(separator) && json(text, other).is_some() && json(text, decimal).is_none()
}

/// Returns whether a cell such as `12,50` or `EUR 12,50` seems to have a decimal comma.
pub(super) fn has_decimal_comma(text: &str) -> bool {
    // The commas in brackets separate items.
    if !text.contains(',') || text.trim_start().starts_with(['[', '{']) {
        return false;
    }
    let marks = ['.', ','];
    let mut numbers = text.split(|c: char| !c.is_ascii_digit() && !marks.contains(&c));
    json(text, Decimal::Comma).is_some()
        || numbers.any(|number| contradicts(number.trim_matches(marks), Decimal::Point))
}

/// Returns a cell without its sign, its currency or a short unit after it.
pub(in crate::bulk::import) fn without_unit(text: &str) -> &str {
    let is_unit = |word: &str| word.chars().count() <= 3 && word.chars().all(char::is_alphabetic);
    let number = match text.trim().rsplit_once([' ', '\u{a0}']) {
        Some((number, unit)) if is_unit(unit) => number,
        Some(_) | None => text,
    };
    number.trim_matches(|c: char| c.is_whitespace() || "$€£¥₹%()+-".contains(c))
}

/// Returns the JSON of a cell that is a number.
pub(super) fn json(text: &str, decimal: Decimal) -> Option<String> {
    let text = text.trim();
    let (sign, text) = text.strip_prefix(['-', '\u{2212}']).map_or(("", text), |rest| ("-", rest));
    if !text.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }

    // A plain space groups digits only beside a decimal comma. Elsewhere it is that of a phone
    // number or a list.
    let (separator, group_marks) = match decimal {
        Decimal::Point => ('.', &[',', '\'', '\u{2019}', '\u{a0}', '\u{202f}'][..]),
        Decimal::Comma => (',', &['.', ' ', '\u{a0}', '\u{202f}'][..]),
    };
    let (whole, rest) = text.split_at(text.find([separator, 'e', 'E']).unwrap_or(text.len()));
    let mut groups = whole.split(group_marks);
    let first = groups.next()?;
    let is_grouped = first.len() < whole.len();
    if is_grouped && (first.len() > 3 || groups.any(|group| group.len() != 3)) {
        return None;
    }
    let json =
        format!("{sign}{}{}", whole.replace(group_marks, ""), rest.replacen(separator, ".", 1));
    is_number(&json).then_some(json)
}

/// Returns whether a number is probably no amount. A long run of digits is an id, and one such as
/// `12e34` a code. Many readers of JSON would round them.
pub(super) fn is_code(json: &str) -> bool {
    match json.split_once(['e', 'E']) {
        _ if json.contains('.') => false,
        Some((_, exponent)) => !exponent.starts_with(['+', '-']),
        None => json.len() > DIGITS_MAX,
    }
}

/// Every whole number of this many digits is exact as a double.
const DIGITS_MAX: usize = 15;
