//! Decides what the empty cells of a table mean, and its cells `{}`. That depends on the other
//! rows.
//!
//! Shape: an empty cell can be written as `""`, as nothing, or as `\N` (`Blank`). If a table uses
//! several of these, the last one in that order means null, and the others mean an empty text. `{}`
//! is an array in a column whose other braces are arrays. Rows are read ahead until one decides,
//! and wait in a temporary file.
//! Invariant: the meaning of an empty cell does not depend on the order of the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek, SeekFrom, Write};

use serde::{Deserialize, Serialize};
use tempfile::SpooledTempFile;

use crate::bulk::import::decoding::invalid;
use crate::bulk::import::formats::columns::ColumnType;
use crate::bulk::import::formats::literals;

/// The line on which a row begins, and its cells.
pub(super) type TableRow = (u64, Result<Vec<TableCell>, String>);

/// The text of a cell, and how it is written.
#[derive(Serialize, Deserialize)]
pub(super) struct TableCell(pub(super) String, pub(super) Blank);

/// How a cell is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Blank {
    #[serde(rename = "q")]
    Quoted,
    #[serde(rename = "u")]
    Unquoted,
    #[serde(rename = "e")]
    Escaped,
}

/// The option `--null`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum NullCells {
    /// Every empty cell is null, also in quotes.
    Quoted,
    /// An empty cell is null, but in quotes it is a string.
    Unquoted,
    /// Only `\N` is null.
    Escaped,
    /// An empty cell is a missing field, but in quotes it is a string.
    Missing,
}

/// What the options and the header say about a table.
pub(super) struct TableShape {
    /// For each column: whether it has a name, and its `--type`.
    pub(super) columns: Vec<(bool, Option<ColumnType>)>,
    pub(super) null: Option<NullCells>,
    pub(super) has_escapes: bool,
}

/// The rows of a table, and what they have shown so far.
pub(super) struct TableRows<I> {
    rows: std::iter::Fuse<I>,
    shape: TableShape,
    blanks: BTreeSet<Blank>,
    /// For columns of JSON: whether the first braces with content are an array.
    has_arrays: BTreeMap<usize, bool>,
    ahead: RowQueue,
}

impl<I: Iterator<Item = io::Result<TableRow>>> TableRows<I> {
    pub(super) fn new(rows: I, shape: TableShape) -> Self {
        let ahead = RowQueue { file: SpooledTempFile::new(MEMORY_BYTES_MAX), start: 0, end: 0 };
        Self {
            rows: rows.fuse(),
            shape,
            blanks: BTreeSet::new(),
            has_arrays: BTreeMap::new(),
            ahead,
        }
    }

    pub(super) fn next(&mut self) -> io::Result<Option<TableRow>> {
        if self.ahead.start < self.ahead.end { self.ahead.pop().map(Some) } else { self.read() }
    }

    /// Returns the JSON of a cell in the column at position `at`; `None` if its meaning does not
    /// depend on other rows.
    pub(super) fn content(
        &mut self,
        at: usize,
        cell: &TableCell,
    ) -> io::Result<Option<&'static str>> {
        let TableCell(text, blank) = cell;
        let (_, kind) = self.shape.columns[at];
        if kind == Some(ColumnType::Json) && text.trim() == "{}" {
            let is_array = self.read_ahead_until(|rows| rows.has_arrays.contains_key(&at))?
                && self.has_arrays[&at];
            return Ok(Some(if is_array { "[]" } else { "{}" }));
        }
        if !text.is_empty() || kind.is_some_and(|kind| kind != ColumnType::Text) {
            return Ok(None);
        }

        let is_text = match (self.shape.null, *blank) {
            (Some(NullCells::Quoted), _) => false,
            (Some(NullCells::Unquoted | NullCells::Missing), blank) => blank == Blank::Quoted,
            (Some(NullCells::Escaped), blank) => blank != Blank::Escaped,
            (None, Blank::Escaped) => false,
            (None, Blank::Quoted) => {
                kind.is_some()
                    || self.read_ahead_until(|rows| rows.blanks.last() > Some(&Blank::Quoted))?
            }
            (None, Blank::Unquoted) => {
                (self.shape.has_escapes
                    && self.read_ahead_until(|rows| rows.blanks.contains(&Blank::Escaped))?)
                    || (kind.is_some()
                        && !self.read_ahead_until(|rows| rows.blanks.contains(&Blank::Quoted))?)
            }
        };
        Ok(Some(if is_text { "\"\"" } else { "null" }))
    }

    /// Reads ahead until the rows have shown something. Returns false if they end first.
    fn read_ahead_until(&mut self, is_found: impl Fn(&Self) -> bool) -> io::Result<bool> {
        while !is_found(self) {
            let Some(row) = self.read()? else { return Ok(false) };
            self.ahead.push(&row).map_err(|error| {
                invalid(format!("cannot write a temporary file: {error}; {REMEDY}"))
            })?;
        }
        Ok(true)
    }

    fn read(&mut self) -> io::Result<Option<TableRow>> {
        let row = self.rows.next().transpose()?;
        let Some((_, Ok(cells))) = &row else { return Ok(row) };
        for (at, (TableCell(text, blank), (has_name, kind))) in
            cells.iter().zip(&self.shape.columns).enumerate()
        {
            if text.is_empty() && *has_name {
                self.blanks.insert(*blank);
            } else if *kind == Some(ColumnType::Json)
                && !self.has_arrays.contains_key(&at)
                && text.trim().starts_with('{')
                && let Some(json) = literals::json(text.trim()).filter(|json| json != "{}")
            {
                self.has_arrays.insert(at, json.starts_with('['));
            }
        }
        Ok(row)
    }
}

/// Rows between two offsets of a file, each a length and JSON.
struct RowQueue {
    file: SpooledTempFile,
    start: u64,
    end: u64,
}

impl RowQueue {
    fn push(&mut self, row: &TableRow) -> io::Result<()> {
        let json = serde_json::to_vec(row)?;
        let entry = [&json.len().to_le_bytes()[..], &json].concat();
        self.end = self.file.seek(SeekFrom::Start(self.end))? + entry.len() as u64;
        self.file.write_all(&entry)
    }

    fn pop(&mut self) -> io::Result<TableRow> {
        let mut length = [0; size_of::<usize>()];
        self.file.seek(SeekFrom::Start(self.start))?;
        self.file.read_exact(&mut length)?;
        let mut json = vec![0; usize::from_le_bytes(length)];
        self.file.read_exact(&mut json)?;
        self.start += (length.len() + json.len()) as u64;
        Ok(serde_json::from_slice(&json)?)
    }
}

const REMEDY: &str = "set TMPDIR, or say with --null what the empty cells mean";
/// Most memory for rows that are read ahead. Guess: most tables decide within so many bytes, or
/// end. With less, more tables need a temporary file.
const MEMORY_BYTES_MAX: usize = 32 << 20;
