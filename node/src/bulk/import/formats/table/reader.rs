//! Splits the text of a table into rows and cells.
//!
//! Shape: a line ends with LF, CRLF or CR. Empty rows are skipped.
//! Invariant: text after a closing quote is an error of the read. Otherwise one unmatched quote
//! would swallow the following rows.

use std::io::{self, BufRead, Read};

use super::blanks::{Blank, TableCell, TableRow};
use super::{Escape, cqlsh};
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::lines::LINE_BYTES_MAX;

/// How a table writes its cells.
#[derive(Clone)]
pub(super) struct Dialect {
    pub(super) delimiter: String,
    pub(super) quote: Option<u8>,
    /// Whether the table looks like a dump of MySQL or PostgreSQL, in which a quote is an ordinary
    /// character.
    pub(super) are_quotes_ambiguous: bool,
    pub(super) escape: Option<Escape>,
    pub(super) is_cqlsh: bool,
    /// Whether a carriage return by itself is an ordinary character, because lines end with LF.
    pub(super) keeps_returns: bool,
    /// Whether spaces follow the delimiters, and so are no part of the cells.
    pub(super) has_spaces: bool,
}

pub(super) struct TableReader<R> {
    text: R,
    pub(super) dialect: Dialect,
    /// The number of the last line that was read.
    line: u64,
    /// The lines of the current row so far, each with its line end, and the position in them.
    row: Vec<u8>,
    at: usize,
}

impl<R: BufRead> TableReader<R> {
    /// Creates the reader of a text that begins after `lines_count` lines of its file.
    pub(super) const fn new(text: R, dialect: Dialect, lines_count: u64) -> Self {
        Self { text, dialect, line: lines_count, row: Vec::new(), at: 0 }
    }

    /// Reads the next row that is not empty.
    pub(super) fn next(&mut self) -> io::Result<Option<TableRow>> {
        loop {
            self.row.clear();
            if !self.add_line()? {
                return Ok(None);
            }
            // Each of several joined files can begin with a byte order mark.
            self.at = if self.row.starts_with(MARK) { MARK.len() } else { 0 };

            // PostgreSQL ends its data with this line.
            if self.has_escapes_for_sure() && self.row.trim_ascii_end() == b"\\." {
                continue;
            }

            let line = self.line;
            let mut cells = Vec::new();
            loop {
                let column = cells.len() + 1;
                let cell = self.text_cell(column);
                cells.push(
                    cell.map_err(|error| {
                        invalid(format!("line {line}, column {column}: {error}"))
                    })?,
                );
                if !self.row[self.at..].starts_with(self.dialect.delimiter.as_bytes()) {
                    break;
                }
                self.at += self.dialect.delimiter.len();
            }
            if cells.iter().any(|cell| !cell.0.trim_ascii().is_empty()) {
                return Ok(Some((line, Ok(cells))));
            }
        }
    }

    /// Adds a line to the row. Returns false at the end of the text.
    fn add_line(&mut self) -> io::Result<bool> {
        let has_line = read_line(&mut self.text, &mut self.row, LINE_BYTES_MAX + 1)?;
        while self.dialect.keeps_returns
            && self.row.ends_with(b"\r")
            && read_line(&mut self.text, &mut self.row, LINE_BYTES_MAX + 1)?
        {}
        if self.row.len() > LINE_BYTES_MAX {
            return Err(invalid(format!(
                "line {}: a row is longer than {LINE_BYTES_MAX} bytes; {QUOTE_REMEDY}",
                self.line + 1
            )));
        }
        if !matches!(self.row.last(), Some(b'\n' | b'\r')) {
            self.row.push(b'\n');
        }
        self.line += 1;
        Ok(has_line)
    }

    fn is_cell_end(&self, at: usize) -> bool {
        matches!(self.row[at..], [b'\n' | b'\r'] | [b'\r', b'\n'])
            || self.row[at..].starts_with(self.dialect.delimiter.as_bytes())
    }

    fn text_cell(&mut self, column: usize) -> io::Result<TableCell> {
        if column > COLUMNS_COUNT_MAX {
            return Err(invalid(format!("a table has at most {COLUMNS_COUNT_MAX} columns")));
        }
        let (bytes, blank) = self.cell()?;
        let text = String::from_utf8(bytes).map_err(invalid)?;
        if self.dialect.is_cqlsh {
            cqlsh::unescaped(&text, blank, &self.dialect.delimiter)
                .map(|text| TableCell(text, blank))
        } else {
            Ok(TableCell(text, blank))
        }
    }

    /// Reads a cell, up to the delimiter or line end after it.
    fn cell(&mut self) -> io::Result<(Vec<u8>, Blank)> {
        if self.row[self.at..].starts_with(b"\\N")
            && self.is_cell_end(self.at + 2)
            && self.has_escapes()?
        {
            self.at += 2;
            return Ok((Vec::new(), Blank::Escaped));
        }
        let quote = self.opening_quote()?;

        let mut cell = Vec::new();
        loop {
            if self.at == self.row.len() && !self.add_line()? {
                let what = if quote.is_some() {
                    "the quote is never closed"
                } else {
                    "the last line end is escaped"
                };
                return Err(invalid(format!("{what}; {QUOTE_REMEDY}")));
            }
            let (byte, length) = match self.row[self.at..] {
                _ if quote.is_none() && self.is_cell_end(self.at) => {
                    return Ok((cell, Blank::Unquoted));
                }
                [b'\\', b'"', ..] if quote.is_none() && self.has_escapes()? => (b'"', 2),
                [b'\\', next, ..] if self.dialect.is_cqlsh => (cqlsh::escaped_byte(next)?, 2),
                [b'\\', next, ..] if self.has_escapes_for_sure() => {
                    self.unescaped(next).map_or((b'\\', 1), |byte| (byte, 2))
                }
                [byte, next, ..] if Some(byte) == quote && next == byte => (byte, 2),
                [byte, ..] if Some(byte) == quote => break,
                _ => (self.row[self.at], 1),
            };
            cell.push(byte);
            self.at += length;
        }

        self.at += 1;
        while !self.is_cell_end(self.at) && self.row[self.at..].starts_with(b" ") {
            self.at += 1;
        }
        if self.is_cell_end(self.at) {
            Ok((cell, Blank::Quoted))
        } else {
            Err(invalid(format!("text follows the quotes of a cell; {QUOTE_REMEDY}")))
        }
    }

    /// Reads the quote with which a cell begins, if it has one.
    fn opening_quote(&mut self) -> io::Result<Option<u8>> {
        // People type `a, "b, c"`. Programs that separate by tabs often do not quote at all.
        let may_have_spaces = !self.dialect.delimiter.starts_with(['\t', ' ']);
        let rest = &self.row[self.at..];
        let spaces_count = rest.iter().take_while(|byte| may_have_spaces && **byte == b' ').count();
        let quote = self.dialect.quote.filter(|quote| rest.get(spaces_count) == Some(quote));
        if quote.is_some() && self.dialect.are_quotes_ambiguous {
            return Err(invalid(
                "the cell begins with a quote; choose --quote none or --quote double",
            ));
        }
        if quote.is_some() {
            self.at += spaces_count + 1;
        }
        Ok(quote)
    }

    fn has_escapes_for_sure(&self) -> bool {
        self.dialect.escape == Some(Escape::Backslash)
    }

    /// Returns whether something that looks like an escape is one. Only the user can tell.
    fn has_escapes(&self) -> io::Result<bool> {
        let unknown = || {
            invalid(
                "the table seems to have escapes; choose --escape backslash, --escape none or --format cqlsh",
            )
        };
        self.dialect.escape.map(|escape| escape == Escape::Backslash).ok_or_else(unknown)
    }

    /// Returns what a backslash and this byte stand for; `None` if they are no escape, and both
    /// stay.
    fn unescaped(&self, byte: u8) -> Option<u8> {
        let control = b"0btnvfrZ"
            .iter()
            .position(|letter| *letter == byte)
            .map(|at| b"\0\x08\t\n\x0b\x0c\r\x1a"[at]);
        let is_in_delimiter = self.dialect.delimiter.as_bytes().contains(&byte);
        control.or((b"\\\"'\n\r".contains(&byte) || is_in_delimiter).then_some(byte))
    }
}

/// Appends a line with its end, until `buffer` has `bytes_max` bytes. Returns whether there was
/// anything to append.
pub(in crate::bulk::import::formats) fn read_line(
    text: &mut impl BufRead,
    buffer: &mut Vec<u8>,
    bytes_max: usize,
) -> io::Result<bool> {
    let start = buffer.len();
    let mut text = text.take(bytes_max.saturating_sub(start) as u64);
    loop {
        let bytes = text.fill_buf()?;
        let end = bytes.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
        let count = end.map_or(bytes.len(), |at| at + 1);
        buffer.extend_from_slice(&bytes[..count]);
        text.consume(count);
        if end.is_some() || count == 0 {
            break;
        }
    }
    if buffer[start..].ends_with(b"\r") && text.fill_buf()?.starts_with(b"\n") {
        text.consume(1);
        buffer.push(b'\n');
    }
    Ok(buffer.len() > start)
}

const MARK: &[u8] = "\u{feff}".as_bytes();
/// Each cell takes some dozen bytes of memory, even if it is empty. Guess: about as many members as
/// fit into a value.
const COLUMNS_COUNT_MAX: usize = 100_000;
const QUOTE_REMEDY: &str = "try --escape backslash, --format cqlsh, --quote none or --delimiter, or write a quote inside a cell twice";
