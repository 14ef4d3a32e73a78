//! `shoal export`: prints every record of a keyspace as NDJSON.
//!
//! The records come partition by partition, sorted by collection and key within each; this works
//! for both layouts. Each key is consistent, but the export as a whole is not a snapshot. An export
//! into a file can be resumed: until it is complete, a second file stores the place where it
//! continues.
//! Invariant: only a complete export replaces an existing file.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_client::{Error, Keyspace, View};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::id::PARTITIONS_COUNT;
use shoal_server::json::record;
use shoal_server::json::reports::is_weak;
use shoal_server::os::private_files;

use super::whole_scan::{WholeScan, name_of};
use crate::cluster::keyspace::name;
use crate::connection::Connect;
use crate::terminal::failure::{Failure, INCOMPLETE};
use crate::terminal::output::{Output, note, plural, plural_as};
use crate::terminal::progress;
use crate::terminal::replacement::Replacement;

/// Print every record of a keyspace as NDJSON.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The keyspace to export.
    #[arg(value_parser = name)]
    keyspace: KeyspaceName,
    /// Write to this file, which is replaced only by a complete export. An interrupted export of
    /// the same keyspace continues.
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
    partition: u16,
    /// Empty at the beginning of the partition.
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
        Some(path) => copy_to_path(&args, &keyspace, path).await?,
        None => copy(&args, &keyspace, ExportState::of(&keyspace), out).await?,
    };

    let is_weak = is_weak(args.r, keyspace.info().spec.class);
    if args.output.is_some() && out.is_json() {
        let is_complete = state.complete && !is_weak;
        out.document(
            &json!({ "records": state.records, "bytes": state.bytes, "complete": is_complete }),
        )?;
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
        Err(Failure::new(INCOMPLETE, "an object is too large to be read; its records are missing"))
    }
}

async fn copy_to_path(
    args: &Args,
    keyspace: &Keyspace,
    path: &Path,
) -> Result<ExportState, Failure> {
    let fail = |error| Failure::file(path, &error);
    let mut target = FileSink::open(path).map_err(fail)?;
    let state = target.resume(ExportState::of(keyspace)).map_err(fail)?;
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
    let scan_from = |partition, cursor| {
        let mut rows = keyspace.scan_partition(partition);
        if let Some(r) = args.r {
            rows = rows.r(r);
        }
        let mut scan = WholeScan::new(rows, cursor);
        scan.can_list = !keyspace.info().spec.kind.has_votes();
        scan
    };
    let cursor = (!state.cursor.is_empty())
        .then(|| state.cursor.parse())
        .transpose()
        .map_err(Error::Request)?;
    let mut scan = scan_from(state.partition, cursor);

    let bar = progress::bytes(None);
    while state.partition < PARTITIONS_COUNT {
        let page = scan.page().await?;
        for row in scan.saved(page.rows) {
            let row = row?;
            let view = row.view.unwrap_or(View::Absent);
            state.conflicts += u64::from(matches!(view, View::Conflict(_)));
            state.records += 1;
            for line in record::saved_lines(&row.collection, &row.key, &view, row.lifetime)? {
                target.line(&line)?;
                state.bytes += line.len() as u64 + 1;
            }
        }

        if let Some((collection, key)) = &page.left_out {
            note_left_out(collection, key);
        }
        state.complete &= page.complete;
        bar.set_position(state.bytes);
        bar.set_message(plural(state.records, "record"));
        state.cursor = page.cursor.as_ref().map_or_else(String::new, ToString::to_string);
        if page.cursor.is_none() {
            state.partition += 1;
            scan = scan_from(state.partition, None);
        }
        target.page(&state)?;
    }

    bar.finish_and_clear();
    Ok(state)
}

impl ExportState {
    fn of(keyspace: &Keyspace) -> Self {
        let keyspace = keyspace.info().id.to_string();
        Self {
            keyspace,
            partition: 0,
            cursor: String::new(),
            bytes: 0,
            records: 0,
            conflicts: 0,
            complete: true,
        }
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

/// The file of `--output`.
struct FileSink {
    path: PathBuf,
    file: BufWriter<File>,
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
        Ok(Self { path: path.to_owned(), file: BufWriter::new(file), replacement, saved: 0 })
    }

    /// Returns the state of an interrupted export of the same keyspace, or else `start`. Cuts the
    /// file to that state.
    fn resume(&mut self, start: ExportState) -> io::Result<ExportState> {
        let Some(replacement) = &self.replacement else { return Ok(start) };
        let length = replacement.file.metadata()?.len();
        let stored = std::fs::read(state_path(replacement)).unwrap_or_default();
        let state = match serde_json::from_slice::<ExportState>(&stored) {
            Ok(state) if state.keyspace == start.keyspace && state.bytes <= length => {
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
        let is_due = state.complete && state.bytes >= self.saved + SAVE_EVERY_BYTES;
        let Some(replacement) = self.replacement.as_ref().filter(|_| is_due) else { return Ok(()) };
        self.saved = state.bytes;
        replacement.file.sync_data()?;
        private_files::replace(&state_path(replacement), &serde_json::to_vec(state)?)
    }

    fn finish(mut self, state: &ExportState) -> io::Result<()> {
        self.file.flush()?;
        let Some(replacement) = &self.replacement else { return Ok(()) };
        remove_state(replacement)?;
        if state.complete {
            return replacement.commit();
        }
        let path = self.path.display();
        let partial = replacement.partial.display();
        note(format_args!("note: {path} was not written; the incomplete export is in {partial}"));
        Ok(())
    }
}

impl ExportSink for FileSink {
    fn line(&mut self, line: &str) -> Result<(), Failure> {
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
        let state = |bytes, complete| ExportState {
            keyspace: "k".into(),
            partition: 0,
            cursor: String::new(),
            bytes,
            records: 0,
            conflicts: 0,
            complete,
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
