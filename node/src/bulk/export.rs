//! `shoal export`: prints a keyspace, a collection or the rows of a query.
//!
//! A row becomes a record, which has all that `import` needs to write it again, or a plain
//! document, or a line of CSV. Each key is consistent, but the export as a whole is not a snapshot.
//! An export into a file can be resumed: until it is complete, a second file stores the place where
//! it continues.
//! Invariant: only a complete export replaces an existing file.

mod csv;
mod names;
mod source;

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_client::{FieldPath, Keyspace, KeyspaceLayout, Row, View};
use shoal_protocol::object::Conflict;
use shoal_server::json::record;
use shoal_server::os::private_files;

use self::csv::CsvLayout;
use self::source::{ExportPlace, ExportSource};
use super::whole_scan::name_of;
use crate::connection::Connect;
use crate::data::columns::FieldColumns;
use crate::data::filter::FilterArgs;
use crate::data::index::{PathList, note_spaces};
use crate::data::plain::PlainRow;
use crate::data::rows::RowsArgs;
use crate::terminal::failure::{Failure, INCOMPLETE};
use crate::terminal::output::{Output, escape_controls, note, plural, plural_as};
use crate::terminal::progress;
use crate::terminal::replacement::Replacement;

/// Print a keyspace, a collection or the rows of a query as NDJSON or CSV.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print plain documents, each with its key and the time of its last write [default: records
    /// with types, which `shoal import` reads back].
    #[arg(long, group = "form")]
    plain: bool,
    /// Print CSV with a header: the key, the time of its last write, and a column for each field.
    /// Without --select, the rows are read twice, first to find the columns.
    #[arg(long, group = "form")]
    csv: bool,
    /// With --csv, write each string as it is stored, for a database [default: one that a
    /// spreadsheet would take for a formula gets an apostrophe].
    #[arg(long, conflicts_with = "plain", requires = "form")]
    exact_strings: bool,
    /// With --plain or --csv, print only these fields, as in title,customer.city. Can be repeated.
    #[arg(long, value_name = "PATH[,PATH...]", value_parser = FieldPath::parse_list, requires = "form")]
    select: Vec<PathList>,
    /// Write to this file, which is replaced only by a complete export. An interrupted export with
    /// the same options continues.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    rows: RowsArgs,
}

/// What an export has done, and the place where it continues after an interruption.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct ExportState {
    /// The keyspace's id, and the options that choose the rows and their form. A keyspace that is
    /// dropped and created again gets another id.
    subject: String,
    place: ExportPlace,
    /// The columns of CSV, once its header is written.
    csv: Option<CsvLayout>,
    /// Length of the valid part of the file in bytes.
    bytes: u64,
    records: u64,
    /// Keys with values of several types, each of which has a record.
    conflicts: u64,
    /// Rows of CSV that show one of several concurrent values.
    with_siblings: u64,
    /// Rows of CSV with a field that is newer than the header.
    with_new_fields: u64,
    /// Whether a row was too large to be read.
    lacks_rows: bool,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    if args.csv && out.is_json() && args.output.is_none() {
        return Err(Failure::usage("give either --csv or --json, or write the CSV to --output"));
    }
    note_spaces(&args.select.concat());
    let keyspace = args.rows.keyspace(&connect.open().await?).await?;
    names::check(&args, &keyspace).await?;
    let state = match &args.output {
        Some(path) => copy_to_path(&args, &keyspace, path).await?,
        None => {
            let mut target = PrintingSink { out, is_json: !args.csv };
            copy(&args, &keyspace, ExportState::default(), &mut target).await?
        }
    };

    let is_weak = args.rows.is_weak(&keyspace);
    if args.output.is_some() && out.is_json() {
        let is_complete = !state.lacks_rows && !is_weak;
        out.document(
            &json!({ "records": state.records, "bytes": state.bytes, "complete": is_complete }),
        )?;
    }
    out.flush()?;
    note(format_args!("exported {} of {}", plural(state.records, "record"), args.rows.address()));

    if is_weak {
        note("note: --r is lower than the keyspace requires; the newest records may be missing");
    }
    state.note_unusual_rows();

    if state.lacks_rows {
        Err(Failure::new(INCOMPLETE, "an object is too large to be read; its records are missing"))
    } else {
        Ok(())
    }
}

async fn copy_to_path(
    args: &Args,
    keyspace: &Keyspace,
    path: &Path,
) -> Result<ExportState, Failure> {
    let fail = |error| Failure::file(path, &error);
    let mut target = FileSink::open(path).map_err(fail)?;
    let state = target.resume(ExportState::of(args, keyspace)).map_err(fail)?;
    let state = copy(args, keyspace, state, &mut target).await?;
    target.finish(&state).map_err(fail)?;
    Ok(state)
}

/// Names a row that is too large for a page.
fn note_left_out(collection: &[u8], key: &[u8]) {
    let name = name_of(collection, key);
    note(format_args!(
        "note: {name} is too large to be read and was left out; `shoal del --blind` deletes it"
    ));
}

/// The destination of the lines.
trait ExportSink {
    fn is_terminal(&self) -> bool;
    fn line(&mut self, line: &str) -> Result<(), Failure>;
    /// Called after each page, when everything up to `state` was written.
    fn page(&mut self, state: &ExportState) -> Result<(), Failure>;
}

async fn copy(
    args: &Args,
    keyspace: &Keyspace,
    mut state: ExportState,
    target: &mut impl ExportSink,
) -> Result<ExportState, Failure> {
    let source = ExportSource::new(args, keyspace)?;
    let selected = args.select.concat();

    // An export that continues has its header already.
    if args.csv && state.csv.is_none() {
        let columns = if selected.is_empty() {
            find_columns(&source).await?
        } else {
            FieldColumns::selected(&selected)
        };
        let has_collection = keyspace.info().spec.layout == KeyspaceLayout::Collection
            && !args.rows.is_one_collection();
        let layout = CsvLayout { has_collection, has_exact_strings: args.exact_strings, columns };
        let header = state.csv.insert(layout).header();
        state.write(&header, target)?;
    }

    // On a terminal, a bar would be drawn between the rows.
    let bar = if target.is_terminal() { ProgressBar::hidden() } else { progress::bytes(None) };
    let conflict = keyspace.info().spec.conflict();
    let mut pages = source.pages_from(state.place.clone());
    while let Some(page) = pages.next().await? {
        for row in pages.decode(page.rows) {
            let row = row?;
            state.records += 1;
            if args.plain {
                state.write(&PlainRow::of(&row, conflict)?.select(&selected)?.line()?, target)?;
            } else if args.csv {
                state.write_csv(&row, selected.is_empty(), target)?;
            } else {
                state.write_records(row, conflict, target)?;
            }
        }

        if let Some((collection, key)) = &page.left_out {
            note_left_out(collection, key);
        }
        state.lacks_rows |= !page.complete;
        state.place = pages.place.clone();
        bar.set_position(state.bytes);
        bar.set_message(plural(state.records, "record"));
        target.page(&state)?;
    }

    bar.finish_and_clear();
    Ok(state)
}

/// Reads all rows to find their top-level fields. The first rows would not do, because documents
/// have no schema, and a rare field would be lost.
async fn find_columns(source: &ExportSource) -> Result<FieldColumns, Failure> {
    let bar = progress::message();
    let mut columns = FieldColumns::default();
    let mut rows_count = 0_u64;
    let mut pages = source.pages_from(ExportPlace::default());
    while let Some(page) = pages.next().await? {
        for row in pages.decode(page.rows) {
            if let Some(document) = row?.view.as_ref().and_then(shoal_client::value::plain) {
                columns.add(&document.json);
                rows_count += 1;
            }
            if columns.count() > FOUND_COLUMNS_MAX {
                let problem =
                    format!("the rows have more than {FOUND_COLUMNS_MAX} different fields");
                return Err(
                    Failure::usage(problem).hint("choose some with --select, or use --plain")
                );
            }
        }
        bar.set_message(format!("finding the columns: {}", plural(rows_count, "row")));
    }
    bar.finish_and_clear();
    Ok(columns)
}

impl ExportState {
    fn of(args: &Args, keyspace: &Keyspace) -> Self {
        let Args { plain, csv, exact_strings, select, output: _, filter, rows } = args;
        let id = keyspace.info().id;
        let subject = format!("{id} {plain} {csv} {exact_strings} {select:?} {filter:?} {rows:?}");
        Self { subject, ..Self::default() }
    }

    fn write(&mut self, line: &str, target: &mut impl ExportSink) -> Result<(), Failure> {
        self.bytes += line.len() as u64 + 1;
        target.line(line)
    }

    fn write_records(
        &mut self,
        row: Row,
        conflict: Conflict,
        target: &mut impl ExportSink,
    ) -> Result<(), Failure> {
        let view = row.view.unwrap_or(View::Absent);
        self.conflicts += u64::from(matches!(view, View::Conflict(_)));
        for line in record::saved_lines(&row.collection, &row.key, &view, row.lifetime) {
            self.write(&record::marked(&line, conflict), target)?;
        }
        Ok(())
    }

    fn write_csv(
        &mut self,
        row: &Row,
        wants_all_fields: bool,
        target: &mut impl ExportSink,
    ) -> Result<(), Failure> {
        let document = row.view.as_ref().and_then(shoal_client::value::plain);
        let (Some(csv), Some(document)) = (&self.csv, document) else { return Ok(()) };
        self.with_siblings += u64::from(!document.conflicts.is_empty());
        self.with_new_fields += u64::from(wants_all_fields && !csv.columns.cover(&document.json));
        self.write(&csv.line(row, &document.json)?, target)
    }

    fn note_unusual_rows(&self) {
        if self.conflicts > 0 {
            let hold = plural_as(self.conflicts, "key holds", "keys hold");
            note(format_args!("note: {hold} values of several types; each type has its own line"));
        }
        if self.with_siblings > 0 {
            let have = plural_as(self.with_siblings, "row has", "rows have");
            note(format_args!(
                "note: {have} siblings, of which a cell shows one; --plain lists all"
            ));
        }
        if self.with_new_fields > 0 {
            let have = plural_as(self.with_new_fields, "row has", "rows have");
            note(format_args!("note: {have} fields that are newer than the header, and left out"));
        }
    }
}

/// Standard output.
struct PrintingSink<'a> {
    out: &'a mut Output,
    is_json: bool,
}

impl ExportSink for PrintingSink<'_> {
    fn is_terminal(&self) -> bool {
        self.out.is_terminal()
    }

    fn line(&mut self, line: &str) -> Result<(), Failure> {
        if self.is_json { self.out.json(line) } else { self.out.line(line) }
    }

    fn page(&mut self, _state: &ExportState) -> Result<(), Failure> {
        self.out.flush()
    }
}

/// The file of `--output`.
struct FileSink {
    path: PathBuf,
    file: BufWriter<File>,
    is_terminal: bool,
    /// `None` for a pipe or a device, which cannot be resumed.
    replacement: Option<Replacement>,
    /// Length of the file in bytes when the state was last saved.
    saved: u64,
}

impl FileSink {
    fn open(path: &Path) -> io::Result<Self> {
        let replacement = Replacement::open(path)?;
        let file = match &replacement {
            Some(replacement) => replacement.file.try_clone()?,
            None => private_files::options().append(true).open(path)?,
        };
        let is_terminal = file.is_terminal();
        Ok(Self {
            path: path.to_owned(),
            file: BufWriter::new(file),
            is_terminal,
            replacement,
            saved: 0,
        })
    }

    /// Returns the state of an interrupted export with the same subject, or else `start`. Cuts the
    /// file to that state.
    fn resume(&mut self, start: ExportState) -> io::Result<ExportState> {
        let Some(replacement) = &self.replacement else { return Ok(start) };
        let length = replacement.file.metadata()?.len();
        let stored = std::fs::read(state_path(replacement)).unwrap_or_default();
        let state = match serde_json::from_slice::<ExportState>(&stored) {
            Ok(state) if state.subject == start.subject && state.bytes <= length => {
                note(format_args!("note: continuing after {}", plural(state.records, "record")));
                state
            }
            Ok(_) | Err(_) => remove_state(replacement).map(|()| start)?,
        };
        replacement.file.set_len(state.bytes)?;
        self.saved = state.bytes;
        Ok(state)
    }

    fn save(&mut self, state: &ExportState) -> io::Result<()> {
        self.file.flush()?;
        // An export that continued after an incomplete page could never succeed.
        let is_due = !state.lacks_rows && state.bytes >= self.saved + SAVE_EVERY_BYTES;
        let Some(replacement) = self.replacement.as_ref().filter(|_| is_due) else { return Ok(()) };
        self.saved = state.bytes;
        replacement.file.sync_data()?;
        private_files::replace(&state_path(replacement), &serde_json::to_vec(state)?)
    }

    fn finish(mut self, state: &ExportState) -> io::Result<()> {
        self.file.flush()?;
        let Some(replacement) = &self.replacement else { return Ok(()) };
        remove_state(replacement)?;
        if !state.lacks_rows {
            return replacement.commit();
        }
        let path = self.path.display();
        let partial = replacement.partial.display();
        note(format_args!("note: {path} was not written; the incomplete export is in {partial}"));
        Ok(())
    }
}

impl ExportSink for FileSink {
    fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    fn line(&mut self, line: &str) -> Result<(), Failure> {
        // `--output` can name a terminal, as in `/dev/stdout`.
        let line = if self.is_terminal { &escape_controls(line) } else { line };
        let written =
            self.file.write_all(line.as_bytes()).and_then(|()| self.file.write_all(b"\n"));
        written.map_err(|error| Failure::file(&self.path, &error))
    }

    fn page(&mut self, state: &ExportState) -> Result<(), Failure> {
        self.save(state).map_err(|error| Failure::file(&self.path, &error))
    }
}

fn state_path(replacement: &Replacement) -> PathBuf {
    replacement.target.with_added_extension("resume")
}

fn remove_state(replacement: &Replacement) -> io::Result<()> {
    match std::fs::remove_file(state_path(replacement)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// More columns than this are rarely meant: the names of the fields are then data, such as ids.
/// PostgreSQL's tables have at most 1,600.
const FOUND_COLUMNS_MAX: usize = 1_000;
/// The most bytes that an interruption can lose.
const SAVE_EVERY_BYTES: u64 = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_or_incomplete_export_leaves_the_old_file_and_a_continued_one_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("dump");
        std::fs::write(&path, "old").unwrap();
        let state = |bytes, is_complete: bool| ExportState {
            bytes,
            lacks_rows: !is_complete,
            ..ExportState::default()
        };
        let write = |continues_at, line: &str| {
            let mut sink = FileSink::open(&path).unwrap();
            assert_eq!(sink.resume(state(0, true)).unwrap().bytes, continues_at);
            sink.line(line).unwrap();
            sink
        };

        let long = "x".repeat(SAVE_EVERY_BYTES as usize - 1);
        write(0, "incomplete").finish(&state(11, false)).unwrap();
        write(0, &long).save(&state(SAVE_EVERY_BYTES, true)).unwrap();
        drop(write(SAVE_EVERY_BYTES, "interrupted"));
        assert!(std::fs::read(&path).unwrap() == b"old");
        write(SAVE_EVERY_BYTES, "last").finish(&state(0, true)).unwrap();
        assert!(std::fs::read_to_string(&path).unwrap() == long + "\nlast\n");
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
