//! `shoal export`: prints every record of a keyspace as NDJSON.
//!
//! The records come partition by partition, sorted by collection and key within each; this works for both
//! layouts. Each key is consistent, but the export as a whole is not a snapshot. An export into a file can be
//! resumed: until it is complete, a second file stores the place where it continues.

use std::fs::File;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_client::{Cursor, Keyspace, View};
use shoal_protocol::address::{KeyspaceName, encode_part};
use shoal_server::json::record;
use shoal_server::json::reports::is_weak;
use shoal_server::os::private_files;

use super::whole_scan::WholeScan;
use crate::cluster::keyspace::name;
use crate::connection::Connect;
use crate::terminal::failure::{Failure, INCOMPLETE};
use crate::terminal::output::{Output, note, plural, plural_as};
use crate::terminal::progress;

/// Print every record of a keyspace as NDJSON.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The keyspace to export.
    #[arg(value_parser = name)]
    keyspace: KeyspaceName,
    /// Write to this file; an interrupted export of the same keyspace continues.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replies to wait for [default: the keyspace's].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
}

/// The place where an interrupted export continues.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ExportState {
    /// The keyspace's id. A keyspace that is dropped and created again gets another id.
    keyspace: String,
    cursor: String,
    /// Length of the valid part of the file in bytes.
    bytes: u64,
    records: u64,
    conflicts: u64,
    complete: bool,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let keyspace = client.keyspace(args.keyspace.as_str()).await?;
    let state = match &args.output {
        // A pipe or a device cannot be resumed.
        Some(path) if path.metadata().is_ok_and(|found| !found.is_file()) => {
            let opened = private_files::options().truncate(false).write(true).open(path);
            let mut stream = BufWriter::new(opened.map_err(|error| Failure::file(path, &error))?);
            let state = copy(&args, &keyspace, ExportState::of(&keyspace), &mut stream).await?;
            stream.flush()?;
            state
        }
        Some(path) => {
            let mut target = FileSink::open(path, &keyspace)?;
            let state = copy(&args, &keyspace, target.state.clone(), &mut target).await?;
            target.finish()?;
            state
        }
        None => copy(&args, &keyspace, ExportState::of(&keyspace), out).await?,
    };

    let is_weak = is_weak(args.r, keyspace.info().spec.class);
    if args.output.is_some() && out.is_json() {
        let is_complete = state.complete && !is_weak;
        out.document(&json!({ "records": state.records, "bytes": state.bytes, "complete": is_complete }))?;
    }
    out.flush()?;
    note(format_args!("exported {} of {}", plural(state.records, "record"), args.keyspace));

    if is_weak {
        note("note: --r is lower than the keyspace requires; the newest records may be missing");
    }
    if state.conflicts > 0 {
        let hold = plural_as(state.conflicts, "key holds", "keys hold");
        note(format_args!("note: {hold} values of several types; each type has its own line"));
    }

    if state.complete {
        Ok(())
    } else {
        Err(Failure::new(INCOMPLETE, "too few replicas responded, or an object is too large; records may be missing"))
    }
}

/// Names a row that is too large for a page.
pub(crate) fn note_left_out(collection: &[u8], key: &[u8]) {
    let name = if collection.is_empty() { String::new() } else { encode_part(collection) + "/" } + &encode_part(key);
    note(format_args!("note: {name} is too large to be read and was left out; `shoal del --blind` deletes it"));
}

/// The destination of the lines.
trait ExportSink {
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
    let cursor = (!state.cursor.is_empty()).then(|| state.cursor.parse::<Cursor>()).transpose()?;
    let mut scan = WholeScan::new(keyspace, args.r, cursor);

    let bar = progress::bytes(None);
    loop {
        let page = scan.page().await?;
        for row in page.rows {
            let view = row.view.unwrap_or(View::Absent);
            state.conflicts += u64::from(matches!(view, View::Conflict(_)));
            state.records += 1;
            for line in record::lines(&row.collection, &row.key, &view)? {
                target.line(&line)?;
                state.bytes += line.len() as u64 + 1;
            }
        }

        page.left_out.iter().for_each(|(collection, key)| note_left_out(collection, key));
        state.complete &= page.complete;
        bar.set_position(state.bytes);
        bar.set_message(plural(state.records, "record"));
        let Some(cursor) = page.cursor else { break };
        state.cursor = cursor.to_string();
        target.page(&state)?;
    }

    bar.finish_and_clear();
    Ok(state)
}

impl ExportState {
    fn of(keyspace: &Keyspace) -> Self {
        let keyspace = keyspace.info().id.to_string();
        Self { keyspace, cursor: String::new(), bytes: 0, records: 0, conflicts: 0, complete: true }
    }
}

impl ExportSink for Output {
    fn line(&mut self, line: &str) -> Result<(), Failure> {
        Self::line(self, line)
    }

    fn page(&mut self, _state: &ExportState) -> Result<(), Failure> {
        self.flush()
    }
}

impl ExportSink for BufWriter<File> {
    fn line(&mut self, line: &str) -> Result<(), Failure> {
        Ok(writeln!(self, "{line}")?)
    }

    fn page(&mut self, _state: &ExportState) -> Result<(), Failure> {
        Ok(self.flush()?)
    }
}

/// An export file and its state.
struct FileSink {
    path: PathBuf,
    file: BufWriter<File>,
    state: ExportState,
    /// Length of the file in bytes when the state was last saved.
    saved: u64,
}

impl FileSink {
    /// Opens the file of an interrupted export of the same keyspace, or an empty one.
    fn open(path: &Path, keyspace: &Keyspace) -> Result<Self, Failure> {
        let fail = |error: io::Error| Failure::file(path, &error);
        let state =
            std::fs::read(state_path(path)).ok().and_then(|bytes| serde_json::from_slice::<ExportState>(&bytes).ok());
        let state = state.filter(|state| state.keyspace == keyspace.info().id.to_string());
        let mut file = private_files::options().truncate(false).write(true).open(path).map_err(fail)?;
        let length = file.metadata().map_err(fail)?.len();
        let state = state.filter(|state| state.bytes <= length).unwrap_or_else(|| ExportState::of(keyspace));
        if state.records > 0 {
            note(format_args!("note: continuing after {}", plural(state.records, "record")));
        }
        file.set_len(state.bytes).map_err(fail)?;
        file.seek(SeekFrom::End(0)).map_err(fail)?;
        Ok(Self { path: path.to_owned(), file: BufWriter::new(file), saved: state.bytes, state })
    }

    fn finish(mut self) -> Result<(), Failure> {
        let fail = |error: io::Error| Failure::file(&self.path, &error);
        self.file.flush().and_then(|()| self.file.get_ref().sync_data()).map_err(fail)?;
        match std::fs::remove_file(state_path(&self.path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(fail(error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

impl ExportSink for FileSink {
    fn line(&mut self, line: &str) -> Result<(), Failure> {
        let written = self.file.write_all(line.as_bytes()).and_then(|()| self.file.write_all(b"\n"));
        written.map_err(|error| Failure::file(&self.path, &error))
    }

    fn page(&mut self, state: &ExportState) -> Result<(), Failure> {
        if state.bytes < self.saved + SAVE_EVERY_BYTES {
            return Ok(());
        }
        self.saved = state.bytes;
        let saved = self.file.flush().and_then(|()| self.file.get_ref().sync_data());
        let bytes = serde_json::to_vec(state).map_err(io::Error::from)?;
        let saved = saved.and_then(|()| private_files::replace(&state_path(&self.path), &bytes));
        saved.map_err(|error| Failure::file(&self.path, &error))
    }
}

fn state_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".resume");
    path.with_file_name(name)
}

/// The most bytes that an interruption can lose.
const SAVE_EVERY_BYTES: u64 = 4 << 20;
