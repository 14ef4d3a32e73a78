//! The stored progress of a restore or a first import into one keyspace.
//!
//! Shape: each batch of records is one import, with a ledger of its own. Several run at a time. A
//! small file counts those that have finished without a gap, so neither memory nor disk grows with
//! the number of counters.
//! Invariant: a ledger is deleted only after its batch is durably counted as finished.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_protocol::time::WallTime;

use crate::bulk::durable::{lock_directory, make_durable_directory, write_durably};
use crate::bulk::import::{BATCH_BYTES, LineCounts};
use crate::terminal::failure::Failure;

pub(super) struct FinishedBatches {
    directory: PathBuf,
    _lock: File,
    /// The date of all records, if the batches are sent as pages of a bulk load.
    pub(super) load_date: Option<WallTime>,
    pub(super) count: u64,
    pub(super) lines: LineCounts,
    /// The batches that have finished before an earlier one. After an interruption they are run
    /// again, and their ledgers say that nothing is left to do.
    early: BTreeMap<u64, LineCounts>,
}

/// What must stay the same when a load continues.
#[derive(Serialize, Deserialize)]
struct LoadMarker {
    batch_bytes: usize,
    date: WallTime,
}

impl FinishedBatches {
    /// Reads the progress in a directory, or creates that. The path is absolute.
    pub(super) fn open(directory: PathBuf) -> Result<Self, Failure> {
        let fail = |error| Failure::file(&directory, &error);
        make_durable_directory(&directory).map_err(fail)?;
        let taken = || {
            fail(io::Error::other(
                "another process is running the same command; wait for it, or stop it",
            ))
        };
        let lock = lock_directory(&directory)?.ok_or_else(taken)?;
        let (count, lines) = match std::fs::read(directory.join(FINISHED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Default::default(),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(fail)?,
        };
        let marker: Option<LoadMarker> = match std::fs::read(directory.join(LOAD)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(fail)?,
        };

        // Finished batches are skipped by their number, so they must have the same lines.
        if marker.as_ref().is_some_and(|marker| marker.batch_bytes != BATCH_BYTES) {
            return Err(fail(io::Error::other("another version has begun this load")));
        }
        let load_date = marker.map(|marker| marker.date);
        Ok(Self { directory, _lock: lock, load_date, count, lines, early: BTreeMap::new() })
    }

    /// Stores that the batches are sent as pages. No batch may have begun.
    pub(super) fn begin_load(&mut self, date: WallTime) -> Result<(), Failure> {
        self.load_date = Some(date);
        let marker = LoadMarker { batch_bytes: BATCH_BYTES, date };
        let bytes = serde_json::to_vec(&marker).map_err(io::Error::from)?;
        write_durably(&self.directory.join(LOAD), &bytes)
            .map_err(|error| Failure::file(&self.directory, &error))
    }

    /// Returns the ledger of a batch. They are numbered from 0.
    pub(super) fn ledger(&self, number: u64) -> PathBuf {
        self.directory.join(number.to_string())
    }

    pub(super) fn add(&mut self, number: u64, lines: LineCounts) -> Result<(), Failure> {
        self.early.insert(number, lines);
        while let Some(lines) = self.early.remove(&self.count) {
            self.count_next(lines)?;
        }
        Ok(())
    }

    fn count_next(&mut self, lines: LineCounts) -> Result<(), Failure> {
        let ledger = self.ledger(self.count);
        self.count += 1;
        self.lines = self.lines.and(lines);
        let bytes = serde_json::to_vec(&(self.count, self.lines)).map_err(io::Error::from)?;
        let stored = write_durably(&self.directory.join(FINISHED), &bytes)
            .and_then(|()| std::fs::remove_file(ledger));
        stored.map_err(|error| Failure::file(&self.directory, &error))
    }
}

const FINISHED: &str = "finished.json";
/// Exists if the batches are sent as pages, and holds the `LoadMarker`.
const LOAD: &str = "load";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_at_a_time_continues_after_the_finished_batches() {
        let directory = tempfile::tempdir().unwrap();
        let open = || FinishedBatches::open(directory.path().join("progress"));
        let mut finished = open().unwrap();
        for number in [1, 3, 0] {
            std::fs::write(finished.ledger(number), "").unwrap();
            finished.add(number, LineCounts { imported: 7, ..LineCounts::default() }).unwrap();
        }
        assert!(open().is_err());

        drop(finished);
        let finished = open().unwrap();
        assert_eq!((finished.count, finished.lines.imported), (2, 14));
        assert_eq!([0, 1, 3].map(|number| finished.ledger(number).exists()), [false, false, true]);
    }
}
