//! Reads a table: CSV (RFC 4180), and the dialects that databases write. Choices:
//! docs/design/backups.md#alternatives.
//!
//! Shape: a column without a name is called by its number, and left out where it is empty. Empty
//! rows are skipped.
//! Invariant: text after a closing quote is an error of the read. Otherwise one unmatched quote
//! would swallow the following rows.

use std::io::{self, BufRead, Read};

use super::blanks::{Blank, TableCell, TableRow, TableRows, TableShape};
use super::columns::{Columns, listed, path_steps};
use super::{FormatOptions, InputFormat, RowSource, needs_key};
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::lines::LINE_BYTES_MAX;
use crate::terminal::output::plural;

/// The options that describe a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct TableOptions {
    /// The text between the cells of a table; `\t` is a tab [default: a tab, comma, semicolon or
    /// bar, as in the first line].
    #[arg(long, visible_alias = "separator", value_name = "TEXT", value_parser = delimiter)]
    delimiter: Option<String>,
    /// The quotes around cells [default: double].
    #[arg(long, value_enum)]
    quote: Option<Quote>,
    /// What a backslash in a table means [default: nothing, but a table that seems to have escapes
    /// is refused].
    #[arg(long, value_enum)]
    escape: Option<Escape>,
    /// Which empty cells are null; the others are strings [default: the last of these kinds that
    /// the table has].
    #[arg(long, value_enum)]
    null: Option<Blank>,
    /// The table has no header; its columns are called 1, 2, 3 and so on.
    #[arg(long)]
    no_header: bool,
    /// The names for the columns of a table without a header.
    #[arg(long = "columns", value_name = "NAME,...", value_delimiter = ',')]
    names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Quote {
    Double,
    Single,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Escape {
    /// It escapes a quote, the delimiter, a line end or itself; `\n` and `\t` are as in C, and the
    /// cell `\N` is null.
    Backslash,
    /// It is an ordinary character.
    None,
}

/// Reads the header of a table whose first line is `first`, and returns the records of its rows.
pub(super) fn records(
    text: impl BufRead + 'static,
    first: &str,
    options: &FormatOptions,
) -> io::Result<RowSource> {
    let table = &options.table;
    let columns = options.columns.clone();
    let has_header = !table.no_header && table.names.is_empty();
    let quote = match table.quote {
        None | Some(Quote::Double) => Some(b'"'),
        Some(Quote::Single) => Some(b'\''),
        Some(Quote::None) => None,
    };

    // Only text outside of quotes can show the delimiter.
    let unquoted: String = first.split(|c| quote.map(char::from) == Some(c)).step_by(2).collect();
    if unquoted.trim().contains('\r') {
        return Err(invalid(
            "the lines end with a carriage return only; convert the file with `tr '\\r' '\\n'`",
        ));
    }
    let delimiter = match &table.delimiter {
        Some(delimiter) => delimiter.clone(),
        None if options.format == Some(InputFormat::Tsv) => "\t".to_owned(),
        None => guess_delimiter(&unquoted, has_header)?.into(),
    };
    let are_quotes_ambiguous =
        table.quote.is_none() && table.escape == Some(Escape::Backslash) && delimiter == "\t";
    let mut reader = TableReader {
        text,
        delimiter,
        quote,
        are_quotes_ambiguous,
        escape: table.escape,
        line: 0,
        row: Vec::new(),
        at: 0,
    };

    let Some((line, cells)) = reader.next()? else { return Ok(Box::new(|| Ok(None))) };
    let cells = cells.map_err(|reason| invalid(format!("line {line}: {reason}")))?;
    let header: Vec<_> = cells.iter().map(|cell| cell.0.trim().to_owned()).collect();
    let given = match &table.names[..] {
        [] if has_header => header.clone(),
        [] => (1..=cells.len()).map(|number| number.to_string()).collect(),
        names => names.iter().map(|name| name.trim().to_owned()).collect(),
    };

    // The first row is data, unless it is the header.
    let first = (table.no_header || given != header).then_some((line, Ok(cells)));
    let name = |(name, number): (&String, usize)| {
        if name.is_empty() { number.to_string() } else { name.clone() }
    };
    let names: Vec<_> = given.iter().zip(1..).map(name).collect();
    check_names(&names, &columns)?;

    let shape = TableShape {
        columns: given
            .iter()
            .zip(&names)
            .map(|(given, name)| (!given.is_empty(), columns.type_of(name)))
            .collect(),
        null: table.null,
        has_escapes: table.escape == Some(Escape::Backslash),
    };
    let rest = std::iter::from_fn(move || reader.next().transpose());
    let mut rows = TableRows::new(first.into_iter().map(Ok).chain(rest), shape);
    Ok(Box::new(move || {
        let Some((line, cells)) = rows.next()? else { return Ok(None) };
        let cells = match cells.and_then(|cells| check_width(cells, names.len())) {
            Ok(cells) => cells,
            Err(reason) => return Ok(Some((line, Err(reason)))),
        };
        let mut used = Vec::new();
        for (at, cell) in cells
            .iter()
            .enumerate()
            .filter(|(at, cell)| !given[*at].is_empty() || !cell.0.is_empty())
        {
            used.push((names[at].as_str(), rows.content(at, cell)?));
        }
        Ok(Some((line, columns.record(&used).map(Some))))
    }))
}

fn check_width(cells: Vec<TableCell>, wanted: usize) -> Result<Vec<TableCell>, String> {
    if cells.len() == wanted {
        return Ok(cells);
    }
    let remedy = "check --delimiter, --quote, --escape and --columns, or put quotes around a cell";
    Err(format!("{}, but the table has {wanted}; {remedy}", plural(cells.len(), "column")))
}

/// Chooses the delimiter by the first line. A wrong choice shows in the names of a header, but not
/// in data such as `1;2,5`.
fn guess_delimiter(first: &str, has_header: bool) -> io::Result<char> {
    let found: Vec<_> = DELIMITERS.into_iter().filter(|one| first.contains(*one)).collect();
    match found[..] {
        [one] | [one @ '\t', ..] => Ok(one),
        _ if has_header => {
            Ok(found.into_iter().max_by_key(|one| first.matches(*one).count()).unwrap_or(','))
        }
        _ => Err(invalid(
            "cannot detect the delimiter from the first line; name it with --delimiter",
        )),
    }
}

fn check_names(names: &[String], columns: &Columns) -> io::Result<()> {
    let all = || names.iter().map(String::as_str);
    if columns.keys.is_empty() {
        return Err(needs_key(all()));
    }
    let keys = columns
        .keys
        .iter()
        .filter(|key| !path_steps(key).first().is_some_and(|name| names.contains(name)));
    if let Some(missing) =
        keys.chain(columns.types.iter().map(|(name, _)| name)).find(|name| !names.contains(name))
    {
        let remedy =
            "if these are not its names, use --delimiter, --skip-lines, --columns or --no-header";
        return Err(invalid(format!(
            "the table has no column `{missing}`, but {}; {remedy}",
            listed(all())
        )));
    }
    let remedy = "give other names with --skip-lines 1 --columns NAME,...";
    match names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
        Some((at, name)) => {
            Err(invalid(format!("column {} of the header repeats `{name}`; {remedy}", at + 1)))
        }
        None => Ok(()),
    }
}

fn delimiter(text: &str) -> Result<String, &'static str> {
    match text {
        "\\t" | "tab" => Ok("\t".to_owned()),
        _ if text.is_empty() || text.contains(['\n', '\r']) => {
            Err("expected characters other than line ends")
        }
        _ => Ok(text.to_owned()),
    }
}

struct TableReader<R> {
    text: R,
    delimiter: String,
    quote: Option<u8>,
    /// Whether the table looks like a dump of MySQL or PostgreSQL, in which a quote is an ordinary
    /// character.
    are_quotes_ambiguous: bool,
    escape: Option<Escape>,
    /// The number of the last line that was read.
    line: u64,
    /// The lines of the current row so far, each with a line feed, and the position in them.
    row: Vec<u8>,
    at: usize,
}

impl<R: BufRead> TableReader<R> {
    /// Reads the next row that is not empty.
    fn next(&mut self) -> io::Result<Option<TableRow>> {
        loop {
            self.row.clear();
            self.at = 0;
            if !self.read_line()? {
                return Ok(None);
            }

            // PostgreSQL ends its data with this line.
            if self.escape == Some(Escape::Backslash) && self.row.trim_ascii_end() == b"\\." {
                continue;
            }

            let line = self.line;
            let mut cells = Vec::new();
            loop {
                let column = cells.len() + 1;
                cells.push(
                    self.cell().map_err(|error| {
                        invalid(format!("line {line}, column {column}: {error}"))
                    })?,
                );
                if !self.row[self.at..].starts_with(self.delimiter.as_bytes()) {
                    break;
                }
                self.at += self.delimiter.len();
            }

            let text = |((cell, blank), column): ((Vec<u8>, Blank), usize)| {
                let remedy = "convert the file, for example with `iconv -f windows-1252 -t utf-8`";
                String::from_utf8(cell)
                    .map(|text| TableCell(text, blank))
                    .map_err(|_| format!("column {column} is not UTF-8; {remedy}"))
            };
            if cells.iter().any(|(cell, _)| !cell.trim_ascii().is_empty()) {
                return Ok(Some((line, cells.into_iter().zip(1..).map(text).collect())));
            }
        }
    }

    /// Adds a line to the row. Returns false at the end of the text.
    fn read_line(&mut self) -> io::Result<bool> {
        let count =
            self.text.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut self.row)?;
        if self.row.len() > LINE_BYTES_MAX {
            return Err(invalid(format!(
                "a row is longer than {LINE_BYTES_MAX} bytes; {QUOTE_REMEDY}"
            )));
        }
        if !self.row.ends_with(b"\n") {
            self.row.push(b'\n');
        }
        self.line += 1;
        Ok(count > 0)
    }

    fn is_cell_end(&self, at: usize) -> bool {
        matches!(self.row[at..], [b'\n'] | [b'\r', b'\n'])
            || self.row[at..].starts_with(self.delimiter.as_bytes())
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
        let quote = self.quote.filter(|quote| self.row[self.at] == *quote);
        if quote.is_some() && self.are_quotes_ambiguous {
            return Err(invalid(
                "the cell begins with a quote; choose --quote none or --quote double",
            ));
        }
        self.at += usize::from(quote.is_some());

        let mut cell = Vec::new();
        loop {
            if self.at == self.row.len() && !self.read_line()? {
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
                [b'\\', next, ..] if self.escape == Some(Escape::Backslash) => {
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
        if self.is_cell_end(self.at) {
            Ok((cell, Blank::Quoted))
        } else {
            Err(invalid(format!("text follows the quotes of a cell; {QUOTE_REMEDY}")))
        }
    }

    /// Returns whether something that looks like an escape is one. Only the user can tell.
    fn has_escapes(&self) -> io::Result<bool> {
        let unknown = || {
            invalid("the table seems to have escapes; choose --escape backslash or --escape none")
        };
        self.escape.map(|escape| escape == Escape::Backslash).ok_or_else(unknown)
    }

    /// Returns what a backslash and this byte stand for; `None` if they are no escape, and both
    /// stay.
    fn unescaped(&self, byte: u8) -> Option<u8> {
        let control = b"0btnvfrZ"
            .iter()
            .position(|letter| *letter == byte)
            .map(|at| b"\0\x08\t\n\x0b\x0c\r\x1a"[at]);
        control.or((b"\\\"'\n\r".contains(&byte) || self.delimiter.as_bytes().contains(&byte))
            .then_some(byte))
    }
}

/// The delimiters that are recognized. A tab always wins; of others that are equally frequent, the
/// later one.
pub(super) const DELIMITERS: [char; 4] = ['\t', '|', ';', ','];
const QUOTE_REMEDY: &str =
    "try --escape backslash, --quote none or --delimiter, or write a quote inside a cell twice";
