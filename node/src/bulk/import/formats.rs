//! Converts a user's file into the lines that an import reads: NDJSON, a JSON array, CSV or TSV.
//!
//! Shape: each row becomes one line with its record, or with `REFUSED` and the reason why it has none. Empty lines
//! in between give it the number of the line where it began; the elements of an array are numbered one by one.
//! A mistake after which the rows cannot be told apart, such as an open quote, is an error of the read.
//! Invariant: the same input and options give the same bytes, because an import continues at an offset in them.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use serde::Deserialize;
use serde_json::value::RawValue;
use shoal_server::json::minify::compact;
use shoal_server::json::record::{JsonRecord, reason_of};

use super::columns::{Columns, ObjectMembers, RowCell, listed};
use super::decoding::{invalid, pieces};
use super::lines::{LINE_BYTES_MAX, Lines};
use super::quotes::CheckedQuotes;
use crate::terminal::output::plural;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum InputFormat {
    /// One JSON object on each line.
    Ndjson,
    /// An array of JSON objects, or objects that take several lines each.
    Json,
    /// A table with a header, separated by commas or semicolons.
    Csv,
    /// A table with a header, separated by tabs.
    Tsv,
}

/// How to read and to name the lines of an import.
#[derive(Clone, Copy)]
pub(super) struct LineForm {
    pub(super) parse: fn(&str) -> Result<JsonRecord, String>,
    /// What the number of a line counts in the user's input.
    pub(super) unit: &'static str,
}

impl LineForm {
    /// Lines as `shoal export` prints them.
    pub(super) const RECORDS: Self = Self { parse: JsonRecord::parse, unit: "line" };

    const fn converted(unit: &'static str) -> Self {
        let parse =
            |line: &str| line.strip_prefix(REFUSED).map_or_else(|| JsonRecord::parse(line), |why| Err(why.into()));
        Self { parse, unit }
    }
}

/// A row's number in the input, and its record or the reason why it has none.
type ConvertedRow = (u64, Result<String, String>);

/// Returns the lines for a text. Without a `format`, the first line decides.
pub(super) fn lines(
    text: Box<dyn Read>,
    format: Option<InputFormat>,
    columns: Columns,
) -> io::Result<(Box<dyn Read>, LineForm)> {
    let mut text = BufReader::new(text);
    let mut head = Vec::new();
    while head.trim_ascii().is_empty()
        && text.by_ref().take(HEAD_BYTES - head.len() as u64).read_until(b'\n', &mut head)? > 0
    {}
    let first = String::from_utf8_lossy(&head).trim().to_owned();
    let text = Cursor::new(head).chain(text);

    Ok(match format.unwrap_or_else(|| guess(&first, &columns)) {
        _ if first.is_empty() => (Box::new(text), LineForm::RECORDS),
        InputFormat::Ndjson if columns.keys.is_empty() => {
            check_is_record(&first)?;
            (Box::new(text), LineForm::RECORDS)
        }
        InputFormat::Ndjson => (numbered(objects_by_line(text, columns)), LineForm::converted("line")),
        InputFormat::Json => (numbered(elements(text, columns)), LineForm::converted("element")),
        InputFormat::Csv => {
            let delimiter = if first.matches(';').count() > first.matches(',').count() { b';' } else { b',' };
            (numbered(table(text, delimiter, columns)?), LineForm::converted("line"))
        }
        InputFormat::Tsv => (numbered(table(text, b'\t', columns)?), LineForm::converted("line")),
    })
}

fn guess(first: &str, columns: &Columns) -> InputFormat {
    if first.starts_with('[') || first == "{" {
        InputFormat::Json
    } else if first.starts_with('{') {
        InputFormat::Ndjson
    } else if first.contains('\t') {
        InputFormat::Tsv
    } else if first.contains([',', ';']) || !columns.keys.is_empty() {
        InputFormat::Csv
    } else {
        InputFormat::Ndjson
    }
}

/// Refuses a first object that is a user's own, so that not every line is reported for the lack of `--key`.
fn check_is_record(first: &str) -> io::Result<()> {
    let Ok(ObjectMembers(members)) = serde_json::from_str(first) else { return Ok(()) };
    let names = || members.iter().map(|(name, _)| name.as_str());
    if names().all(|name| ["collection", "key", "type", "value", "values", "context"].contains(&name)) {
        return Ok(());
    }
    Err(needs_key(names()))
}

fn needs_key<'a>(names: impl Iterator<Item = &'a str>) -> io::Error {
    invalid(format!(
        "these are no records of `shoal export`; choose the key of each row with --key, from {}",
        listed(names)
    ))
}

/// Writes each row on the line with its number.
fn numbered(mut next: impl FnMut() -> io::Result<Option<ConvertedRow>> + 'static) -> Box<dyn Read> {
    let mut lines_count = 0;
    Box::new(pieces(move || {
        let Some((number, record)) = next()? else { return Ok(None) };
        let line = record.unwrap_or_else(|reason| format!("{REFUSED}{}", reason.replace('\n', " ")));
        let gap = "\n".repeat(number.saturating_sub(lines_count + 1) as usize);
        lines_count = number.max(lines_count + 1);
        Ok(Some(format!("{gap}{line}\n").into_bytes()))
    }))
}

fn objects_by_line(text: impl Read, columns: Columns) -> impl FnMut() -> io::Result<Option<ConvertedRow>> {
    let mut lines = Lines::new(text);
    move || {
        let line = lines.next().map_err(|failure| invalid(failure.message()))?;
        Ok(line.map(|line| (line.number, line.text.and_then(|text| columns.record_of_object(&text)))))
    }
}

/// Reads the objects of an array, or objects that follow each other, without holding more than one.
fn elements(text: impl BufRead, columns: Columns) -> impl FnMut() -> io::Result<Option<ConvertedRow>> {
    let mut text = TrackedText::new(text);
    let (mut count, mut is_in_array) = (0, false);
    move || {
        loop {
            match text.next_token()? {
                Some(b'{') => break,
                Some(b'[') if !is_in_array => is_in_array = true,
                Some(b']') if is_in_array => is_in_array = false,
                Some(b',') if is_in_array => {}
                None if !is_in_array => return Ok(None),
                None => return Err(text.mistake("the array has no end; the file may be incomplete")),
                Some(_) => {
                    text.read_exact(&mut [0])?;
                    return Err(text.mistake("expected a JSON object; each row must be one"));
                }
            }
            text.read_exact(&mut [0])?;
        }

        text.row_bytes = 0;
        let object = Box::<RawValue>::deserialize(&mut serde_json::Deserializer::from_reader(&mut text));
        let object = object.map_err(|error| text.mistake(&reason_of(&error)))?;
        count += 1;
        if !columns.keys.is_empty() {
            return Ok(Some((count, columns.record_of_object(object.get()))));
        }
        if count == 1 {
            check_is_record(object.get())?;
        }
        Ok(Some((count, compact(object.get()).map_err(|error| reason_of(&error)))))
    }
}

/// Reads the header of a table, and returns the function that reads its rows.
fn table(
    text: impl Read,
    delimiter: u8,
    columns: Columns,
) -> io::Result<impl FnMut() -> io::Result<Option<ConvertedRow>>> {
    // If only a line feed ends a row, and every row has one, the reader's position tells the row's line.
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter).terminator(csv::Terminator::Any(b'\n')).has_headers(false).flexible(true);
    let mut reader = builder.from_reader(TrackedText::new(CheckedQuotes::new(text, delimiter).chain(&b"\n"[..])));

    let (line, names) = table_row(&mut reader)?.unwrap_or((1, Ok(Vec::new())));
    let names = names.map_err(|reason| invalid(format!("line {line}: {reason}")))?;
    let names: Vec<String> = names.iter().map(|name| name.trim().to_owned()).collect();
    check_header(&names, &columns)?;

    Ok(move || {
        let record = |cells: Vec<String>| {
            if cells.len() != names.len() {
                let (found, wanted) = (plural(cells.len(), "column"), names.len());
                return Err(format!(
                    "{found}, but the header has {wanted}; put quotes around a cell that contains the separator"
                ));
            }
            let cells = names.iter().zip(&cells).map(|(name, cell)| (name.as_str(), RowCell::Text(cell)));
            columns.record(&cells.collect::<Vec<_>>())
        };
        Ok(table_row(&mut reader)?.map(|(line, cells)| (line, cells.and_then(record))))
    })
}

fn check_header(names: &[String], columns: &Columns) -> io::Result<()> {
    let all = || names.iter().map(String::as_str);
    if all().any(|name| name.contains('\r')) {
        return Err(invalid("the lines end with a carriage return only; convert the file with `tr '\\r' '\\n'`"));
    } else if columns.keys.is_empty() {
        return Err(needs_key(all()));
    }
    let mut named = columns.keys.iter().chain(columns.types.iter().map(|(name, _)| name));
    if let Some(missing) = named.find(|name| !names.contains(name)) {
        return Err(invalid(format!("the header has no column `{missing}`, but {}", listed(all()))));
    }
    match names.iter().enumerate().find(|(at, name)| names[..*at].contains(name)) {
        Some((at, name)) => Err(invalid(format!("column {} of the header repeats `{name}`; rename it", at + 1))),
        None => Ok(()),
    }
}

/// The line on which a row of a table begins, and its cells.
type TableRow = (u64, Result<Vec<String>, String>);

/// Reads the next row that is not empty.
fn table_row<R: Read>(reader: &mut csv::Reader<TrackedText<R>>) -> io::Result<Option<TableRow>> {
    let mut row = csv::ByteRecord::new();
    loop {
        reader.get_mut().row_bytes = 0;
        let from = reader.position().line();
        if !reader.read_byte_record(&mut row).map_err(|error| at_line(from, &error))? {
            return Ok(None);
        }
        let breaks_count = row.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
        let line = reader.position().line() - breaks_count;
        if reader.get_ref().has_ended {
            let column = row.len();
            return Err(invalid(format!(
                "line {line}, column {column}: the quote is never closed; write a quote inside a cell twice"
            )));
        }
        if row.len() == 1 && row.as_slice().trim_ascii().is_empty() {
            continue;
        }

        let cell = |(at, bytes): (usize, &[u8])| {
            let bytes = bytes.strip_suffix(b"\r").filter(|_| at + 1 == row.len()).unwrap_or(bytes);
            let remedy = "convert the file, for example with `iconv -f windows-1252 -t utf-8`";
            String::from_utf8(bytes.to_vec()).map_err(|_| format!("column {} is not UTF-8; {remedy}", at + 1))
        };
        return Ok(Some((line - 1, row.iter().enumerate().map(cell).collect())));
    }
}

/// Adds a line to an error that names none.
fn at_line(line: u64, error: &csv::Error) -> io::Error {
    let text = error.to_string();
    invalid(if text.starts_with("line ") { text } else { format!("line {line}: {text}") })
}

/// A text that knows the position of its reader, and refuses a row without an end.
struct TrackedText<R> {
    text: R,
    line: u64,
    column: u64,
    /// Bytes since the row began.
    row_bytes: usize,
    has_ended: bool,
}

impl<R> TrackedText<R> {
    const fn new(text: R) -> Self {
        Self { text, line: 1, column: 0, row_bytes: 0, has_ended: false }
    }

    fn mistake(&self, reason: &str) -> io::Error {
        invalid(format!("line {}, column {}: {reason}", self.line, self.column))
    }
}

impl<R: BufRead> TrackedText<R> {
    /// Skips white space, and returns the next byte without reading it.
    fn next_token(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.text.fill_buf()?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => self.read_exact(&mut [0])?,
                token => return Ok(token),
            }
        }
    }
}

impl<R: Read> Read for TrackedText<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.row_bytes > LINE_BYTES_MAX {
            return Err(invalid(format!(
                "the row is longer than {LINE_BYTES_MAX} bytes; a quote or a bracket may be open"
            )));
        }
        let read = self.text.read(buffer)?;
        self.row_bytes += read;
        self.has_ended = read == 0;
        for byte in &buffer[..read] {
            (self.line, self.column) = if *byte == b'\n' { (self.line + 1, 0) } else { (self.line, self.column + 1) };
        }
        Ok(read)
    }
}

/// Begins a line that has a reason instead of a record.
const REFUSED: char = '!';
/// Most bytes that are read to recognize the format.
const HEAD_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::super::columns::ColumnType;
    use super::*;

    /// Converts a text with the key `id`. Returns the lines, or the error of the read.
    fn converted(text: &str, types: &[(&str, ColumnType)]) -> Result<Vec<String>, String> {
        let types = types.iter().map(|(name, kind)| ((*name).to_owned(), *kind)).collect();
        let columns = Columns { keys: vec!["id".into()], types };
        let lines = lines(Box::new(Cursor::new(text.to_owned())), None, columns);
        let text = lines.and_then(|(lines, _)| io::read_to_string(lines)).map_err(|error| error.to_string())?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    #[test]
    fn every_format_gives_the_same_record() {
        let record =
            r#"{"key":"7","value":{"json":{"id":7,"zip":"01067","say":"a,\"b\"","n":1.50,"ok":true,"no":null}}}"#;
        let object = r#"{"id": 7, "zip":"01067", "say":"a,\"b\"", "n":1.50, "ok":true, "no":null}"#;
        let csv = "id,zip,say,n,ok,no\r\n7,01067,\"a,\"\"b\"\"\",1.50,true,\"\"\r\n";
        let separated = |by: &str| "id zip say n ok no\n7 01067 a,\"b\" 1.50 true ".replace(' ', by);
        let pretty = object.replace('{', "{\n");
        for text in [object, &format!("[\n{pretty}\n]"), &pretty, csv, &separated("\t"), &separated(";")] {
            assert_eq!(converted(text, &[]).unwrap().concat(), record, "{text}");
        }
    }

    #[test]
    fn a_row_keeps_the_number_of_its_first_line_and_its_error_names_the_column() {
        for end in ["\n", "\r\n"] {
            let text = ["id,n,say", "", "a,1,\"two", "lines\"", "b,x,", "c", ",1,"].join(end);
            let lines = converted(&text, &[("n", ColumnType::Number)]).unwrap();
            assert!(lines[2].starts_with(r#"{"key":"a""#), "{lines:?}");
            assert!(lines[4].starts_with("!column `n`: `x` is not a number"), "{lines:?}");
            assert!(lines[5].starts_with("!1 column, but the header has 3"), "{lines:?}");
            assert!(lines[6].starts_with("!column `id`: a key must"), "{lines:?}");
        }
    }

    #[test]
    fn counters_sets_and_flags_make_a_row_a_map() {
        let types = [("n", ColumnType::Counter), ("tags", ColumnType::Set), ("on", ColumnType::Flag)];
        let record = |text| JsonRecord::parse(&converted(text, &types).unwrap().concat()).unwrap();
        let expected = r#"{"key":"a","type":"map","value":{"id":{"value":{"json":"a"}},"n":{"type":"counter","value":-3},
            "tags":{"type":"set","value":["x","y"]},"on":{"type":"flag","value":true}}}"#;
        assert_eq!(record("id,n,tags,on\na,-3,x; y,Yes"), JsonRecord::parse(expected).unwrap());
        assert_eq!(record(r#"{"id":"a","n":-3,"tags":["x","y"],"on":true}"#), JsonRecord::parse(expected).unwrap());
    }

    #[test]
    fn input_whose_rows_cannot_be_told_apart_is_refused_with_its_position() {
        for (text, reason) in [
            ("id,say\na,ok\nb,\"open\nc,swallowed\n", "line 3, column 2: the quote is never closed"),
            ("id,n\n1,\"a\n2,b\n3,\"c\"\n", "line 2: text follows the quotes"),
            ("id,n\r1,a\r", "carriage return"),
            ("name,age\nAda,3", "the header has no column `id`, but `name`, `age`"),
            ("id,a,a\n1,2,3", "column 3 of the header repeats `a`"),
            ("[{\"id\":1},\n {\"id\" 2}]", "line 2, column 8: expected `:`"),
            ("[{\"id\":1}, 2]", "line 1, column 12: expected a JSON object"),
            ("[{\"id\":1},", "the array has no end"),
        ] {
            let error = converted(text, &[]).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
