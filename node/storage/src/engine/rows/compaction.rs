//! Compaction: gives free space back to the filesystem, by copying the rows into a new file.
//!
//! Shape: redb uses free pages again, but can only give back the end of its file. So when the rows have shrunk to half
//! of their peak, sweeps copy them chunk by chunk (`copy`), while flushes go on in between. After the last chunk the
//! copy replaces the file. Readers finish with their snapshots of the old one.
//! Source: docs/design/storage.md#compaction. Units: bytes of the rows' keys and values.
//! Invariant: the old file has everything until the copy is renamed, so a crash only loses the work of copying.

use std::fmt::Debug;
use std::sync::Arc;

use redb::Database;

use crate::effect::StoreFailure;
use crate::key::RowKey;
use crate::maintenance::row_counts::Compaction;
use crate::maintenance::sweeping::Swept;
use crate::rowset::{CommittedChunk, WriteVolume};

use super::copy::RowsCopy;
use super::objects::Codec;
use super::{PEAK_BYTES, RowsWriter, put_state};

/// The rows file and its copy on the disk.
pub(in crate::engine) trait RowsFiles: Debug + Send {
    /// Returns whether the disk can take this many bytes, and keep its reserve.
    fn has_free_space(&self, bytes: u64) -> bool;

    /// Creates an empty copy.
    fn create_copy(&self) -> Result<Database, StoreFailure>;

    /// Replaces the rows file by the copy, durably. Both stay open.
    fn install_copy(&self) -> Result<(), StoreFailure>;

    fn remove_copy(&self) -> Result<(), StoreFailure>;
}

#[derive(Debug)]
pub(super) struct Compactor {
    files: Box<dyn RowsFiles>,
    /// The least gain for which a file is copied.
    gain_min: u64,
    /// Space that a copy is expected to need, compared with its rows. It doubles when a copy runs out of free space.
    file_factor: u64,
    copy: Option<RowsCopy>,
}

impl RowsWriter {
    /// Lets sweeps compact the file, if that frees at least `gain_min` bytes of rows.
    pub(in crate::engine) fn compacting(self, files: Box<dyn RowsFiles>, gain_min: u64) -> Self {
        Self { compactor: Some(Compactor { files, gain_min, file_factor: FILE_FACTOR, copy: None }), ..self }
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.compactor.as_ref().is_some_and(|compactor| compactor.copy.is_some())
    }

    /// Copies one chunk if a compaction is due and allowed, and reports its state in `swept`.
    pub(super) fn compact(
        &mut self,
        may_compact: bool,
        swept: &mut Swept,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<(), StoreFailure> {
        let bytes = swept.row_stats.keyspaces.values().map(|counts| counts.bytes).sum();
        let freed = self.peak(bytes)? - bytes;
        swept.row_stats.reclaimable_bytes = freed;
        let Some(compactor) = &mut self.compactor else { return Ok(()) };

        // A copy must end before its next chunk takes the reserve, because that would stop all writers.
        let chunk_bytes = CHUNK_FACTOR * u64::min(bytes, self.bounds.bytes_max as u64);
        if compactor.copy.is_some() && !compactor.files.has_free_space(chunk_bytes) {
            tracing::warn!(rows_bytes = bytes, "the disk has too little free space for a copy of the rows");
            compactor.file_factor = (2 * compactor.file_factor).min(LEN_FACTOR_MAX);
            swept.row_stats.compaction = Compaction::Needless;
            return compactor.give_up();
        }

        // While a sweep still removes rows, a copy would take them along.
        let is_due = freed >= bytes.max(compactor.gain_min) && !swept.is_unfinished;
        let is_wanted =
            compactor.copy.is_some() || is_due && compactor.files.has_free_space(bytes * compactor.file_factor);
        if !is_wanted || !may_compact {
            swept.row_stats.compaction = if is_wanted { Compaction::Wanted } else { Compaction::Needless };
            return compactor.give_up();
        }

        // The first call only tells the throttle when the chunk begins.
        throttle(CommittedChunk::of(&WriteVolume::default(), true));
        let mut copy = compactor.copy.take().map_or_else(|| compactor.files.create_copy().map(RowsCopy::new), Ok)?;
        let (written, is_complete) = copy.take_chunk(&self.reader().snapshot(), self.bounds)?;
        swept.written.add(&written);
        if is_complete {
            self.replace_by(copy, bytes)?;
            swept.row_stats.reclaimable_bytes = 0;
        } else if let Some(compactor) = &mut self.compactor {
            compactor.copy = Some(copy);
            (swept.row_stats.compaction, swept.is_unfinished) = (Compaction::Running, true);
        }
        throttle(CommittedChunk::of(&written, false));
        Ok(())
    }

    /// Repeats the changes of a commit in the copy, if there is one. Without their list, the copy is given up.
    pub(super) fn repeat_in_copy(&mut self, changed: Option<Vec<RowKey>>) -> Result<(), StoreFailure> {
        let snapshot = self.reader().snapshot();
        let Some(compactor) = &mut self.compactor else { return Ok(()) };
        match (&mut compactor.copy, changed) {
            (Some(copy), Some(changed)) => copy.follow(&snapshot, changed),
            (Some(_) | None, _) => compactor.give_up(),
        }
    }

    /// Returns the most bytes that the rows have had in this file, now that they have `bytes`.
    fn peak(&self, bytes: u64) -> Result<u64, StoreFailure> {
        let Some(compactor) = &self.compactor else { return Ok(bytes) };
        let stored = self.reader().snapshot().peak_bytes;
        if bytes >= compactor.gain_min && bytes > stored + stored / 8 {
            self.commit(|transaction| put_state(transaction, PEAK_BYTES, bytes))?;
        }
        Ok(bytes.max(stored))
    }

    fn replace_by(&mut self, copy: RowsCopy, bytes: u64) -> Result<(), StoreFailure> {
        let database = copy.finish(&self.database, bytes.max(1))?;
        if let Some(compactor) = &mut self.compactor {
            compactor.files.install_copy()?;
            compactor.file_factor = FILE_FACTOR;
        }
        tracing::info!(rows_bytes = bytes, "the rows were copied into a smaller file");

        // This thread closes the old file unless a reader still uses it, because freeing its blocks takes time.
        let _old = std::mem::replace(&mut self.database, Arc::new(database));
        self.codec = Codec::default();
        self.publish()
    }
}

impl Compactor {
    fn give_up(&mut self) -> Result<(), StoreFailure> {
        let had_copy = self.copy.take().is_some();
        if had_copy { self.files.remove_copy() } else { Ok(()) }
    }
}

/// Space that a new file needs, compared with its rows. Guess: small rows have a feed entry and an expiry of their
/// size.
const FILE_FACTOR: u64 = 2;
/// Most space that a chunk takes, compared with its rows: a long key is also in the feed and the expiries, and pages
/// have unused space.
const CHUNK_FACTOR: u64 = 4;
/// Greatest length of a file, compared with the peak of its rows. Pages can be half empty, and redb doubles a file.
const LEN_FACTOR_MAX: u64 = 8;
