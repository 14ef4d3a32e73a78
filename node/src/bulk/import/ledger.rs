//! The stored progress of an import, with every counter operation that was sent.
//!
//! A counter is set by adding the difference, and the read after an interruption may not show an
//! addition that is still on its way. So each counter operation is bound, which fixes its bytes,
//! and stored here before it is first sent. A repeated line then sends the same bytes, which count
//! once.
//! Shape: a file of entries, each a length and MessagePack. It grows until the import is complete,
//! and an incomplete last entry is cut off.
//! Invariants: an operation is sent only after its entry is on disk; a lock allows one process.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_client::BoundOperation;
use shoal_client::load::LoadAuthor;
use shoal_protocol::codec;
use shoal_server::os::private_files;

use super::foreign_ledger;
use crate::terminal::failure::Failure;

/// A position in the input; everything before it is processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ImportProgress {
    /// Offset in bytes.
    pub(super) offset: u64,
    /// Number of lines.
    pub(super) line: u64,
    /// Number of imported lines.
    pub(super) imported: u64,
    /// Number of lines that were not imported.
    pub(super) failed: u64,
    /// The blake3 hash of all bytes before the position.
    pub(super) prefix: [u8; 32],
    /// Number of lines whose keys were to be absent, and were not.
    pub(super) skipped: u64,
    /// Number of lines whose values had all expired.
    #[serde(default)]
    pub(super) expired: u64,
    /// Number of lines with a deleted document or a losing revision.
    #[serde(default)]
    pub(super) obsolete: u64,
}

/// Identifies a counter operation by the line's number and hash, and its index within the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct CountId {
    pub(super) line: u64,
    pub(super) hash: [u8; 16],
    pub(super) index: u32,
}

/// The state of a counter operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Counted {
    /// It may have been sent; only these bytes may be sent again.
    Bound(Box<BoundOperation>),
    /// It is acknowledged.
    Done,
}

/// A batch whose pages may have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BegunLoad {
    pub(super) author: LoadAuthor,
    /// The blake3 hash of its objects; `None` once ordinary writes have taken over.
    pub(super) hash: Option<[u8; 32]>,
}

#[derive(Serialize, Deserialize)]
enum LedgerEntry {
    Head {
        version: u16,
        scope: String,
    },
    Bound(CountId, Box<BoundOperation>),
    Done(CountId),
    Settled(ImportProgress),
    /// The import goes on at its first line.
    Finished,
    Refused(CountId),
    /// Only in files of 0.3.0: the import was complete, and its operations do not matter any more.
    Cleared,
    BegunLoad(BegunLoad),
    /// Only in files of 0.3.0, and without effect.
    AllCounted,
}

/// The file with an import's progress.
#[derive(Debug)]
pub(super) struct Ledger {
    path: PathBuf,
    file: File,
    counted: BTreeMap<CountId, Counted>,
    progress: Option<ImportProgress>,
    scope: String,
    begun_load: Option<BegunLoad>,
}

impl Ledger {
    /// Reads or creates the file. `scope` identifies the cluster and keyspace.
    pub(super) fn open(path: &Path, scope: &str) -> Result<Self, Failure> {
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            private_files::make_directory(parent).map_err(|error| Failure::file(parent, &error))?;
        }
        let file = private_files::options().truncate(false).read(true).write(true).open(path);
        let mut file = file.map_err(|error| Failure::file(path, &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::file(
                    path,
                    &io::Error::other(
                        "another process is running the same import; wait for it, or stop it",
                    ),
                ));
            }
            Err(TryLockError::Error(error)) => return Err(Failure::file(path, &error)),
        }

        // Replay the complete entries.
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(|error| Failure::file(path, &error))?;
        let mut ledger = Self {
            path: path.to_owned(),
            file,
            counted: BTreeMap::new(),
            progress: None,
            scope: scope.to_owned(),
            begun_load: None,
        };
        let mut valid = 0;
        while let Some((entry, length)) = entry_at(&bytes[valid..]) {
            ledger
                .apply_entry(entry, (valid == 0).then_some(scope))
                .ok_or_else(|| foreign_ledger(path))?;
            valid += length;
        }
        if valid == 0 && !bytes.is_empty() {
            return Err(foreign_ledger(path));
        }

        // Cut off an incomplete last entry.
        let cut =
            ledger.file.set_len(valid as u64).and_then(|()| ledger.file.seek(SeekFrom::End(0)));
        cut.map_err(|error| Failure::file(path, &error))?;
        if valid == 0 {
            ledger.write_head()?;
        }
        Ok(ledger)
    }

    /// Returns the position where an interrupted import continues; `None` at the start.
    pub(super) const fn progress(&self) -> Option<ImportProgress> {
        self.progress
    }

    /// Returns whether a counter operation of the line with this number may have been sent.
    pub(super) fn has_counted_line(&self, line: u64) -> bool {
        let first = CountId { line, hash: [0; 16], index: 0 };
        self.counted.range(first..).next().is_some_and(|(id, _)| id.line == line)
    }

    /// Returns whether some operation may have been sent, but is not acknowledged.
    pub(super) fn has_bound(&self) -> bool {
        self.counted.values().any(|counted| matches!(counted, Counted::Bound(_)))
    }

    /// Returns the state of an operation.
    pub(super) fn counted(&self, id: &CountId) -> Option<&Counted> {
        self.counted.get(id)
    }

    pub(super) const fn begun_load(&self) -> Option<BegunLoad> {
        self.begun_load
    }

    /// Stores the author of a batch before its pages are sent.
    pub(super) fn begin_load(&mut self, begun: BegunLoad) -> Result<(), Failure> {
        self.begun_load = Some(begun);
        self.write(&[LedgerEntry::BegunLoad(begun)])
    }

    /// Stores operations before they are sent.
    pub(super) fn bind(
        &mut self,
        operations: Vec<(CountId, BoundOperation)>,
    ) -> Result<(), Failure> {
        let entries: Vec<_> = operations
            .into_iter()
            .map(|(id, bound)| LedgerEntry::Bound(id, Box::new(bound)))
            .collect();
        self.write(&entries)?;
        for entry in entries {
            self.apply_entry(entry, None);
        }
        Ok(())
    }

    /// Marks operations as acknowledged. If this is lost, they are sent once more, without effect.
    pub(super) fn done(&mut self, operations: &[CountId]) -> Result<(), Failure> {
        self.write(&operations.iter().copied().map(LedgerEntry::Done).collect::<Vec<_>>())?;
        self.counted.extend(operations.iter().map(|id| (*id, Counted::Done)));
        Ok(())
    }

    /// Forgets an operation that no node has stored, so that it is bound again.
    pub(super) fn refused(&mut self, id: CountId) -> Result<(), Failure> {
        self.counted.remove(&id);
        self.write(&[LedgerEntry::Refused(id)])
    }

    /// Stores the position up to which everything is processed.
    pub(super) fn advance(&mut self, progress: &ImportProgress) -> Result<(), Failure> {
        self.write(&[LedgerEntry::Settled(*progress)])
    }

    /// Lets the import go on at its first line. Its operations stay known.
    pub(super) fn rewind(&mut self) -> Result<(), Failure> {
        self.write(&[LedgerEntry::Finished])
    }

    /// Forgets the import, so that the next one starts at the beginning, and sets its counters
    /// again.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.counted.clear();
        self.progress = None;
        self.begun_load = None;
        let emptied = self.file.set_len(0).and_then(|()| self.file.rewind());
        emptied.map_err(|error| Failure::file(&self.path, &error))?;
        self.write_head()
    }

    fn write_head(&mut self) -> Result<(), Failure> {
        self.write(&[LedgerEntry::Head { version: VERSION, scope: self.scope.clone() }])
    }

    /// Applies an entry to the state in memory; `None` if the file belongs to another import.
    fn apply_entry(&mut self, entry: LedgerEntry, as_first_of: Option<&str>) -> Option<()> {
        match (entry, as_first_of) {
            (LedgerEntry::Head { version, scope }, Some(expected)) => {
                return (version == VERSION && scope == expected).then_some(());
            }
            (LedgerEntry::Head { .. }, None) | (_, Some(_)) => return None,
            (LedgerEntry::Bound(id, bound), None) => {
                self.counted.insert(id, Counted::Bound(bound));
            }
            (LedgerEntry::Done(id), None) => {
                self.counted.insert(id, Counted::Done);
            }
            (LedgerEntry::Refused(id), None) => _ = self.counted.remove(&id),
            (LedgerEntry::Settled(progress), None) => self.progress = Some(progress),
            (LedgerEntry::Finished, None) => self.progress = None,
            (LedgerEntry::BegunLoad(begun), None) => self.begun_load = Some(begun),
            (LedgerEntry::AllCounted, None) => {}
            (LedgerEntry::Cleared, None) => self.counted.clear(),
        }
        Some(())
    }

    fn write(&mut self, entries: &[LedgerEntry]) -> Result<(), Failure> {
        let Self { path, file, .. } = self;
        let mut bytes = Vec::new();
        for entry in entries {
            let entry_bytes = codec::encode(entry);
            bytes.extend_from_slice(
                &u32::try_from(entry_bytes.len()).unwrap_or(u32::MAX).to_be_bytes(),
            );
            bytes.extend_from_slice(&entry_bytes);
        }

        // What keeps counters from being added twice must be durable before the import goes on. The
        // loss of any other entry repeats work that is safe to repeat.
        let needs_sync = entries.iter().any(|entry| {
            matches!(
                entry,
                LedgerEntry::Head { .. } | LedgerEntry::Bound(..) | LedgerEntry::BegunLoad(_)
            )
        });
        let written = file
            .write_all(&bytes)
            .and_then(|()| if needs_sync { file.sync_data() } else { Ok(()) });
        written.map_err(|error| Failure::file(path, &error))
    }
}

/// Decodes the first entry and returns its length; `None` if it is incomplete.
fn entry_at(bytes: &[u8]) -> Option<(LedgerEntry, usize)> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let length = u32::from_be_bytes(*length) as usize;
    let entry = codec::decode(rest.get(..length)?).ok()?;
    Some((entry, 4 + length))
}

const VERSION: u16 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::samples::bound;

    fn id(line: u64) -> CountId {
        CountId { line, hash: [7; 16], index: 0 }
    }

    #[test]
    fn a_reopened_ledger_has_the_bound_operations_and_the_progress() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/ledger");
        let progress = ImportProgress { offset: 10, line: 2, ..ImportProgress::default() };
        let mut ledger = Ledger::open(&path, "here").unwrap();
        ledger.bind(vec![(id(1), bound(1)), (id(2), bound(2))]).unwrap();
        ledger.done(&[id(1)]).unwrap();
        ledger.advance(&progress).unwrap();
        drop(ledger);

        let mut ledger = Ledger::open(&path, "here").unwrap();
        assert_eq!(ledger.progress(), Some(progress));
        assert_eq!(ledger.counted(&id(1)), Some(&Counted::Done));
        assert_eq!(ledger.counted(&id(2)), Some(&Counted::Bound(Box::new(bound(2)))));
        assert_eq!(
            ledger.counted(&CountId { hash: [8; 16], ..id(2) }),
            None,
            "another line has the same number"
        );
        ledger.rewind().unwrap();
        drop(ledger);

        let mut ledger = Ledger::open(&path, "here").unwrap();
        assert_eq!(ledger.progress(), None);
        assert_eq!(ledger.counted(&id(1)), Some(&Counted::Done));
        ledger.finish().unwrap();
        drop(ledger);

        let ledger = Ledger::open(&path, "here").unwrap();
        assert!(ledger.counted(&id(1)).is_none() && ledger.counted(&id(2)).is_none());
    }

    #[test]
    fn an_incomplete_last_entry_is_cut_off_and_later_entries_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let mut ledger = Ledger::open(&path, "here").unwrap();
        ledger.bind(vec![(id(1), bound(1)), (id(2), bound(2))]).unwrap();
        drop(ledger);
        let bytes = std::fs::read(&path).unwrap();
        std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();

        let mut ledger = Ledger::open(&path, "here").unwrap();
        assert!(ledger.counted(&id(1)).is_some() && ledger.counted(&id(2)).is_none());
        ledger.bind(vec![(id(3), bound(3))]).unwrap();
        drop(ledger);
        assert!(Ledger::open(&path, "here").unwrap().counted(&id(3)).is_some());
    }

    #[test]
    fn a_file_of_another_import_or_program_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledger");
        let open =
            |scope: &str| Ledger::open(&path, scope).map(drop).map_err(|failure| failure.code());
        assert_eq!(open("here"), Ok(()));
        assert_eq!(open("there"), Err("config"));
        let ledger = Ledger::open(&path, "here").unwrap();
        assert_eq!(open("here"), Err("io"), "the file is locked");
        drop(ledger);
        std::fs::write(&path, "a user's own file").unwrap();
        assert_eq!(open("here"), Err("config"));
        assert_eq!(std::fs::read(&path).unwrap(), b"a user's own file");
    }
}
