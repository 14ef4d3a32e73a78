//! Reads a table: CSV (RFC 4180), and the dialects that databases, spreadsheets and people write.
//! Choices: docs/design/backups.md#alternatives.
//!
//! Shape: `header` finds the first row, and `reader` splits the rows. `blanks` and `cells` decide
//! what each cell stands for. A column without a name is called by its number, and left out where
//! it is empty.
//! Invariant: a row that is wrong is reported by itself. A row that shows the table to have two
//! readings is an error of the read.

mod blanks;
mod cells;
mod cqlsh;
mod exported;
mod header;
mod numbers;
mod reader;
mod separators;
mod spaces;

use std::io::{self, BufRead};

use self::blanks::{Blank, NullCells, TableCell, TableRow, TableRows, TableShape};
use self::cells::{CellValue, Spelling, TableOrigin};
use self::exported::ExportedTable;
use self::header::TableColumn;
use self::numbers::Decimal;
pub(in crate::bulk::import) use self::numbers::without_unit;
pub(super) use self::reader::read_line;
use self::separators::SeenSeparators;
use super::columns::{Columns, EXCERPT_CHARS, RowCell};
use super::{FormatOptions, InputRow, RowSource, needs_key};
use crate::bulk::csv_cells;
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::notes::InputNotes;
use crate::terminal::output::{excerpt, plural};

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
    null: Option<NullCells>,
    /// The decimal separator of numbers [default: a point, but a table with numbers such as 12,50
    /// is refused].
    #[arg(long, value_enum)]
    decimal: Option<Decimal>,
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

impl TableOptions {
    const fn has_header(&self) -> bool {
        !self.no_header && self.names.is_empty()
    }
}

/// Reads the header of a table, and returns the records of its rows.
pub(super) fn records(
    text: impl BufRead + 'static,
    options: &FormatOptions,
    notes: &InputNotes,
) -> io::Result<RowSource> {
    let table = &options.table;
    let mut reader = header::open(text, options, notes)?;
    let Some((line, Ok(cells))) = reader.next()? else { return Ok(Box::new(|| Ok(None))) };

    let may_be_export = table.has_header() && !reader.dialect.is_cqlsh;
    let exported = ExportedTable::of(&cells).filter(|_| may_be_export);
    let origin = match exported {
        Some(exported) => exported.origin(),
        None if reader.dialect.is_cqlsh => TableOrigin::Cqlsh,
        None if table.escape == Some(Escape::Backslash) => TableOrigin::Dump,
        None if table.null.is_some_and(|null| null != NullCells::Missing) => TableOrigin::Dump,
        None => TableOrigin::Unknown,
    };
    if exported.is_some() {
        reader.dialect.escape.get_or_insert(Escape::None);
        notes.add(line, "this is the header of an export, so `key` and `written_at` are no fields");
    }

    let first_texts: Vec<_> = cells.iter().map(|cell| cell.0.trim().to_owned()).collect();
    let given = match (&table.names[..], exported) {
        (_, Some(exported)) => exported.names(&cells),
        ([], None) if table.has_header() => first_texts.clone(),
        ([], None) => (1..=cells.len()).map(|number| number.to_string()).collect(),
        (names, None) => names.iter().map(|name| name.trim().to_owned()).collect(),
    };
    if exported.is_none() && options.columns.keys.is_empty() {
        return Err(needs_key(given.iter().map(String::as_str)));
    }
    let columns = header::columns(&given, &options.columns)?;
    if let Some(exported) = exported {
        exported.check(&cells, &columns, &options.columns)?;
    }

    // The first row is data, unless it is the header.
    let is_header = table.has_header() || !table.no_header && given == first_texts;
    let has_spaces = reader.dialect.has_spaces;
    let trimmed_columns = columns.clone();
    let first = (!is_header).then_some((line, Ok(cells)));
    let rest = std::iter::from_fn(move || reader.next().transpose());
    let rows = first.into_iter().map(Ok).chain(rest).map(move |mut row| {
        if let Ok((_, Ok(cells))) = &mut row {
            if origin == TableOrigin::Unknown {
                spaces::trim(cells, &trimmed_columns, has_spaces);
            } else if let Some(exported) = exported {
                exported.restore(cells);
            }
        }
        row
    });

    let shape = TableShape {
        columns: columns.iter().map(|column| (column.has_name, column.kind)).collect(),
        null: table.null,
        has_escapes: table.escape == Some(Escape::Backslash),
    };
    let mut table = Table {
        rows: TableRows::new(rows, shape),
        // The header of a single column looks like any other row.
        header: (is_header && columns.len() > 1).then_some(first_texts),
        columns,
        exported,
        spelling: Spelling { origin, decimal: table.decimal },
        separators: SeenSeparators::default(),
        options: options.clone(),
        notes: notes.clone(),
    };
    Ok(Box::new(move || table.next()))
}

/// The rows of a table after its header.
struct Table<I> {
    rows: TableRows<I>,
    /// The cells of the header, which joined files repeat.
    header: Option<Vec<String>>,
    columns: Vec<TableColumn>,
    exported: Option<ExportedTable>,
    spelling: Spelling,
    separators: SeenSeparators,
    options: FormatOptions,
    notes: InputNotes,
}

impl<I: Iterator<Item = io::Result<TableRow>>> Table<I> {
    fn next(&mut self) -> io::Result<Option<InputRow>> {
        loop {
            let Some((line, cells)) = self.rows.next()? else {
                if self.spelling.origin == TableOrigin::Unknown {
                    std::mem::take(&mut self.separators).note_doubts(&self.notes);
                }
                return Ok(None);
            };
            let cells = match cells.and_then(|cells| check_width(cells, self.columns.len())) {
                Ok(cells) => cells,
                Err(reason) => return Ok(Some((line, Err(reason)))),
            };
            let texts = cells.iter().map(|cell| cell.0.trim());
            if self.header.as_ref().is_some_and(|header| texts.eq(header)) {
                self.notes.add(line, "this repetition of the header is left out");
                continue;
            }
            if self.spelling.origin == TableOrigin::Unknown {
                self.note_doubts(line, &cells);
            } else if self.spelling.origin == TableOrigin::Cqlsh {
                self.note_long_integers(line, &cells);
            }
            return Ok(Some((line, self.record(line, &cells)?.map(Some))));
        }
    }

    /// Returns the record of a row, or the reason why it has none.
    fn record(&mut self, line: u64, cells: &[TableCell]) -> io::Result<Result<String, String>> {
        let mut values = Vec::new();
        for (at, cell) in cells.iter().enumerate() {
            values.push(self.content(line, at, cell)?);
        }
        self.separators.add(line, cells, &self.columns, self.spelling).map_err(invalid)?;

        let mut used = Vec::new();
        for (column, value) in self.columns.iter().zip(&values) {
            let cell = match value {
                CellContent::LeftOut => continue,
                CellContent::Blank(json) => RowCell::Json(json),
                CellContent::Value(CellValue { text, json }) => RowCell::Written { text, json },
            };
            used.push((column.name.as_str(), cell));
        }

        let options: &Columns = &self.options.columns;
        match self.exported {
            Some(exported) => exported
                .record(&used, options)
                .map_err(|reason| invalid(format!("line {line}, {reason}"))),
            None => Ok(options.record(&used)),
        }
    }

    /// Reads the cell in the column at position `at`.
    fn content<'a>(
        &mut self,
        line: u64,
        at: usize,
        cell: &'a TableCell,
    ) -> io::Result<CellContent<'a>> {
        let column = &self.columns[at];
        let ambiguous = |reason: &str| {
            let name = excerpt(&column.name, EXCERPT_CHARS);
            invalid(format!("line {line}, column `{name}`: {reason}"))
        };
        let TableCell(text, blank) = cell;
        let null = self.options.table.null;
        let is_leading = self.exported.is_some_and(|exported| at < exported.leading_count);

        if text.is_empty() && !is_leading {
            let is_bare = *blank == Blank::Unquoted;
            if !column.has_name || is_bare && null == Some(NullCells::Missing) {
                return Ok(CellContent::LeftOut);
            }
            if self.exported.is_some() && null.is_none() {
                return if is_bare {
                    Err(ambiguous(NULL_OR_MISSING))
                } else {
                    Ok(CellContent::Blank("\"\""))
                };
            }
        }
        if !is_leading && let Some(json) = self.rows.content(at, cell)? {
            return Ok(CellContent::Blank(json));
        }
        self.spelling
            .read(cell, column)
            .map(CellContent::Value)
            .map_err(|reason| ambiguous(&reason))
    }

    /// Notes a `bigint` or `varint` of Cassandra that becomes a string.
    fn note_long_integers(&self, line: u64, cells: &[TableCell]) {
        let is_long = |(TableCell(text, _), column): (&TableCell, &TableColumn)| {
            column.kind.is_none()
                && !text.contains(['e', 'E'])
                && numbers::json(text, Decimal::Point).is_some_and(|json| numbers::is_code(&json))
        };
        if cells.iter().zip(&self.columns).any(is_long) {
            self.notes.add(line, LONG_INTEGER);
        }
    }

    /// Notes what is read as it stands, but may be meant otherwise.
    fn note_doubts(&self, line: u64, cells: &[TableCell]) {
        let is_total = |(TableCell(text, _), column): (&TableCell, &TableColumn)| {
            let text = text.trim_end_matches(':');
            column.is_key && TOTALS.iter().any(|word| text.eq_ignore_ascii_case(word))
        };
        if cells.iter().zip(&self.columns).any(is_total) {
            self.notes.add(line, "this row looks like a total, but is imported like the others");
        }
        if self.options.table.escape.is_none() && cells.iter().any(|cell| cell.0.contains(r"\\")) {
            self.notes.add(line, "double backslashes stay; if they are escapes, use --format cqlsh or --escape backslash");
        }
        if cells.iter().any(|cell| csv_cells::unprotected(&cell.0).is_some()) {
            self.notes.add(line, KEPT_APOSTROPHE);
        }
    }
}

enum CellContent<'a> {
    /// The row has no such field.
    LeftOut,
    /// The JSON of a cell without content.
    Blank(&'static str),
    Value(CellValue<'a>),
}

fn check_width(cells: Vec<TableCell>, wanted: usize) -> Result<Vec<TableCell>, String> {
    if cells.len() == wanted {
        return Ok(cells);
    }
    let remedy = "check --delimiter, --quote, --escape and --columns, or put quotes around a cell";
    Err(format!("{}, but the table has {wanted}; {remedy}", plural(cells.len(), "column")))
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

/// The delimiters that are recognized. A tab always wins; of others that are equally frequent, the
/// later one.
pub(super) const DELIMITERS: [char; 4] = ['\t', '|', ';', ','];
const TOTALS: [&str; 5] = ["total", "totals", "subtotal", "grand total", "sum"];
const KEPT_APOSTROPHE: &str = "the apostrophe before a formula stays; it is removed only if the header begins as that of an export, with `key,written_at`";
const LONG_INTEGER: &str = "a whole number of more than 15 digits becomes a string; --type COLUMN=number keeps it a number";
const NULL_OR_MISSING: &str = "in an export, an empty cell can be null or a missing field; choose --null unquoted or --null missing";
