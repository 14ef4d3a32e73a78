//! Undoes the escapes of `COPY ... TO` in cqlsh.
//!
//! Shape: cqlsh escapes a string twice. To show it, cqlsh doubles each backslash, and writes
//! control characters as Python does: `\n`, `\t`, `\xa0`. Its writer of CSV then puts a backslash
//! before each backslash and quote. So a line feed is `\\n` in the file.
//! Source: `format_value_text` and `write_rows_to_csv` in cqlshlib.
//! Invariant: before Python 3.10, that writer quoted a cell with a backslash instead. Such a file
//! is refused, because its `C:\\new` would become a line break.

use std::io;

use super::blanks::Blank;
use crate::bulk::import::decoding::invalid;

/// Returns what a backslash and this byte stand for in the layer of CSV.
pub(super) fn escaped_byte(byte: u8) -> io::Result<u8> {
    if matches!(byte, b'\\' | b'"' | b'\'') { Ok(byte) } else { Err(invalid(ESCAPED_ONCE)) }
}

/// Returns the string that cqlsh has shown as `text`.
pub(super) fn unescaped(text: &str, written: Blank, delimiter: &str) -> io::Result<String> {
    if written == Blank::Quoted && text.contains('\\') && !text.contains(delimiter) {
        return Err(invalid(ESCAPED_ONCE));
    }

    let mut string = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        let (character, length) = character_of(escape).ok_or_else(|| invalid(ESCAPED_ONCE))?;
        string.push_str(before);
        string.push(character);
        rest = &escape[length..];
    }
    Ok(string + rest)
}

/// Reads the escape after a backslash. Returns its character and its length.
fn character_of(escape: &str) -> Option<(char, usize)> {
    match escape.as_bytes().first()? {
        b'\\' => Some(('\\', 1)),
        b'n' => Some(('\n', 1)),
        b'r' => Some(('\r', 1)),
        b't' => Some(('\t', 1)),
        b'x' => Some((u8::from_str_radix(escape.get(1..3)?, 16).ok()?.into(), 3)),
        _ => None,
    }
}

const ESCAPED_ONCE: &str = "the cell is escaped only once, as by cqlsh before Python 3.10; export it with a later one, or use --format csv --escape backslash";
