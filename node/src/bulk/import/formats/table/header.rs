//! Finds the beginning of a table, its delimiter, and the names of its columns.
//!
//! Shape: the header is the first row that has the columns of `--key`. The lines above it are a
//! title if each has fewer cells. A title can have those columns, too, so a later row with them and
//! more cells wins. A first line `sep=;` names the delimiter, as for Excel.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Cursor, Read};

use super::reader::{Dialect, TableReader, read_line};
use super::{DELIMITERS, Escape, Quote, spaces};
use crate::bulk::import::decoding::invalid;
use crate::bulk::import::formats::columns::{
    ColumnType, Columns, EXCERPT_CHARS, listed, path_steps,
};
use crate::bulk::import::formats::{FormatOptions, HEAD_BYTES, InputFormat};
use crate::bulk::import::notes::InputNotes;
use crate::terminal::output::excerpt;

/// One column of a table.
#[derive(Clone)]
pub(super) struct TableColumn {
    /// Its number, if the table gives it no name.
    pub(super) name: String,
    pub(super) has_name: bool,
    pub(super) kind: Option<ColumnType>,
    pub(super) is_key: bool,
}

impl TableColumn {
    pub(super) const fn takes_numbers(&self) -> bool {
        matches!(self.kind, None | Some(ColumnType::Number | ColumnType::Counter))
    }
}

/// Returns a reader whose next row is the first one of the table.
pub(super) fn open(
    mut text: impl BufRead + 'static,
    options: &FormatOptions,
    notes: &InputNotes,
) -> io::Result<TableReader<Box<dyn BufRead>>> {
    // Read the lines among which the header must be. Each is known by its number and its offset.
    let mut head = Vec::new();
    let mut lines = Vec::new();
    for number in 1.. {
        let offset = head.len();
        if lines.len() > TITLE_LINES_MAX || !read_line(&mut text, &mut head, HEAD_BYTES)? {
            break;
        }
        if !head[offset..].trim_ascii().is_empty() {
            lines.push(HeadLine {
                number,
                offset,
                text: String::from_utf8_lossy(&head[offset..]).into(),
            });
        }
    }

    let named = lines.first().and_then(|line| named_delimiter(&line.text));
    let lines = &lines[usize::from(named.is_some())..];
    let has_header = options.table.has_header();
    let found = if has_header { count_title_lines(&head, lines, named, options) } else { Some(0) };
    if found.is_none() && options.format.is_none() {
        check_is_no_json(lines)?;
    }
    let title_count = found.unwrap_or(0);
    for line in lines[..title_count].iter().filter(|line| line.text.contains(char::is_alphanumeric))
    {
        notes.add(line.number, "this line above the header is left out");
    }

    let end = HeadLine { number: 1, offset: head.len(), text: ",".into() };
    let first = lines.get(title_count).unwrap_or(&end);
    let mut dialect = dialect_of(&first.text, named, options)?;
    // Unlike a header, a first row of data can have a carriage return in a cell.
    dialect.keeps_returns =
        if has_header { first.text.ends_with('\n') } else { head.contains(&b'\n') };
    dialect.has_spaces = spaces::are_usual(&head[first.offset..], &dialect, has_header);
    let text = Cursor::new(head.split_off(first.offset)).chain(text);
    Ok(TableReader::new(Box::new(text), dialect, first.number - 1))
}

/// A line at the beginning of a file that is not empty.
struct HeadLine {
    number: u64,
    offset: usize,
    text: String,
}

impl HeadLine {
    /// Counts the cells with content. Quotes are ignored, because those of a title need not match.
    fn filled_count(&self, delimiter: &str) -> usize {
        self.text.split(delimiter).filter(|cell| cell.contains(char::is_alphanumeric)).count()
    }
}

/// Refuses JSON below a comment or a title, which has been taken for a table because of that.
fn check_is_no_json(lines: &[HeadLine]) -> io::Result<()> {
    let json = lines.iter().skip(1).find(|line| line.text.starts_with(['{', '[']));
    json.map_or(Ok(()), |HeadLine { number, .. }| {
        let above_count = number - 1;
        Err(invalid(format!(
            "line {number} begins as JSON, but other text is above it; use --skip-lines {above_count}"
        )))
    })
}

/// Returns the number of lines before the header; `None` if no header is found.
fn count_title_lines(
    head: &[u8],
    lines: &[HeadLine],
    named: Option<char>,
    options: &FormatOptions,
) -> Option<usize> {
    let mut header: Option<(usize, Vec<String>)> = None;
    for (at, line) in lines.iter().enumerate() {
        let Ok(dialect) = dialect_of(&line.text, named, options) else { continue };
        let delimiter = dialect.delimiter.clone();
        let row = TableReader::new(&head[line.offset..], dialect, 0).next();
        let Ok(Some((1, Ok(cells)))) = row else { continue };
        let names: Vec<_> = cells.iter().map(|cell| cell.0.trim().to_lowercase()).collect();
        let has_column = |key: &String| {
            let key = key.to_lowercase();
            names.contains(&key)
                || path_steps(&key).first().is_some_and(|step| names.contains(step))
        };
        if !options.columns.keys.iter().all(has_column) {
            continue;
        }

        // Rows of the same width are data, in which one cell happens to equal the key's name.
        let width = names.iter().filter(|name| !name.is_empty()).count();
        let is_title = |above: &HeadLine| {
            above.text.starts_with('#') || above.filled_count(&delimiter) < width
        };
        if lines[..at].iter().all(is_title)
            && header.as_ref().is_none_or(|(_, earlier)| is_title_of(earlier, &names))
        {
            header = Some((at, names));
        }
        // Without `--key`, any line would do.
        if options.columns.keys.is_empty() {
            break;
        }
    }
    header.map(|(at, _)| at)
}

/// Returns whether the earlier of two rows with the columns of `--key` is only a title.
fn is_title_of(earlier: &[String], later: &[String]) -> bool {
    // The first column of a header often has no name.
    let further_count = |row: &[String]| row.iter().skip(1).filter(|name| !name.is_empty()).count();
    // The second of two joined files can have more columns.
    let is_extended = earlier.len() > 1 && later.starts_with(earlier);
    further_count(earlier) < further_count(later) && !is_extended
}

fn named_delimiter(line: &str) -> Option<char> {
    let line = line.trim_end_matches(['\r', '\n']).trim_matches('"');
    let (name, delimiter) = line.split_once('=')?;
    delimiter.parse().ok().filter(|_| name.eq_ignore_ascii_case("sep"))
}

/// Returns the dialect of a table that begins with the line `first`.
fn dialect_of(first: &str, named: Option<char>, options: &FormatOptions) -> io::Result<Dialect> {
    let table = &options.table;
    let is_cqlsh = options.format == Some(InputFormat::Cqlsh);
    let quote = match table.quote {
        None | Some(Quote::Double) => Some(b'"'),
        Some(Quote::Single) => Some(b'\''),
        Some(Quote::None) => None,
    };
    let delimiter = match (&table.delimiter, named) {
        (Some(delimiter), _) => delimiter.clone(),
        (None, Some(delimiter)) => delimiter.into(),
        (None, None) if options.format == Some(InputFormat::Tsv) => "\t".to_owned(),
        (None, None) if is_cqlsh && !table.has_header() => ",".to_owned(),
        (None, None) => {
            // Only text outside of quotes can show the delimiter.
            let unquoted = first.split(|c| quote.map(char::from) == Some(c)).step_by(2);
            guess_delimiter(&unquoted.collect::<String>(), table.has_header())?.into()
        }
    };

    let has_escapes = table.escape == Some(Escape::Backslash);
    Ok(Dialect {
        are_quotes_ambiguous: table.quote.is_none() && has_escapes && delimiter == "\t",
        delimiter,
        quote,
        escape: if is_cqlsh { Some(Escape::Backslash) } else { table.escape },
        is_cqlsh,
        keeps_returns: false,
        has_spaces: false,
    })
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

/// Returns the columns with these names. One that an option names in another letter case takes the
/// option's spelling.
pub(super) fn columns(given: &[String], options: &Columns) -> io::Result<Vec<TableColumn>> {
    let name = |(name, number): (&String, usize)| {
        if name.is_empty() { number.to_string() } else { name.clone() }
    };
    let mut names: Vec<_> = given.iter().zip(1..).map(name).collect();

    let mut key_places = Vec::new();
    for key in &options.keys {
        let first_step = path_steps(key).into_iter().next();
        let place = find(&mut names, key).or_else(|| find(&mut names, &first_step?));
        key_places.push(place.ok_or_else(|| no_column(key, &names))?);
    }
    for (name, _) in &options.types {
        find(&mut names, name).ok_or_else(|| no_column(name, &names))?;
    }

    let mut seen = BTreeSet::new();
    if let Some(at) = names.iter().position(|name| !seen.insert(name)) {
        return Err(invalid(format!(
            "column {} of the header repeats `{}`; give other names with --skip-lines 1 --columns NAME,...",
            at + 1,
            excerpt(&names[at], EXCERPT_CHARS)
        )));
    }
    let column = |(at, name): (usize, String)| TableColumn {
        has_name: !given[at].is_empty(),
        kind: options.type_of(&name),
        is_key: key_places.contains(&at),
        name,
    };
    Ok(names.into_iter().enumerate().map(column).collect())
}

/// Returns the position of a name, or of the only one that differs in its letter case. That one is
/// respelled.
fn find(names: &mut [String], wanted: &str) -> Option<usize> {
    if let Some(at) = names.iter().position(|name| name == wanted) {
        return Some(at);
    }
    let lowercase = wanted.to_lowercase();
    let mut similar = (0..names.len()).filter(|at| names[*at].to_lowercase() == lowercase);
    let at = similar.next().filter(|_| similar.next().is_none())?;
    names[at] = wanted.to_owned();
    Some(at)
}

fn no_column(missing: &str, names: &[String]) -> io::Error {
    let remedy =
        "if these are not its names, use --delimiter, --skip-lines, --columns or --no-header";
    let names = listed(names.iter().map(String::as_str));
    invalid(format!("the table has no column `{missing}`, but {names}; {remedy}"))
}

/// Guess: more than the details above a bank statement. With more, a stream begins later.
const TITLE_LINES_MAX: usize = 30;
