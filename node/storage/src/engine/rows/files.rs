//! The rows files of a store. Each holds a run of partitions, with all their tables.
//!
//! A *run* is a range of consecutive partitions. Large files are split, because each commit writes
//! a map of all pages of its file.
//! Shape: the runs cover all partitions in key order, and the last one has all hints. A new store
//! has one file. `compaction` shrinks and splits files, and removes empty ones. Work is divided
//! among the files here.
//! Source: docs/design/storage.md#rows-files.
//! Invariants: no transaction spans files. Work on several files records its progress only in the
//! last of them. So the progress of the store is the highest of any file, and every file has its
//! part of it.

mod compaction;
mod directory;
mod list;
mod opening;
mod reader;
mod sweeping;

use std::ops::Range;
use std::sync::Arc;

use shoal_protocol::id::Partition;

use crate::effect::{Flush, StoreDone, StoreFailure};
use crate::engine::meta::Meta;
use crate::key::{PARTITION_BYTES, RowKey, encode_partition};
use crate::progress::RowsAt;
use crate::rowset::{CommittedChunk, IngestRow, WriteVolume};

use super::{RowRules, RowsWriter};
use directory::RowsDirectory;
use list::ListedFile;
pub(in crate::engine) use list::{FileList, file_name, file_number};
pub(in crate::engine) use reader::{FilesReader, Snapshots};

/// Writes the rows files. There is only one.
#[derive(Debug)]
pub(in crate::engine) struct RowsFiles {
    /// In the order of their runs.
    files: Vec<RowsFile>,
    /// The number of the next new file. Numbers are never used again.
    next_number: u64,
    reader: FilesReader,
    directory: Box<dyn RowsDirectory>,
    meta: Arc<Meta>,
    /// The progress when the files were last listed in the meta file.
    listed_at: RowsAt,
    lap: sweeping::FilesLap,
    compactor: compaction::Compactor,
}

#[derive(Debug)]
struct RowsFile {
    number: u64,
    writer: RowsWriter,
    /// The size of its page cache.
    cache_bytes: usize,
}

/// Consecutive partitions, by their `ordinal`.
pub(super) type Run = Range<u64>;

impl RowsFiles {
    /// Returns a reader that works in parallel to this writer.
    pub(in crate::engine) fn reader(&self) -> FilesReader {
        self.reader.clone()
    }

    /// Returns the progress of the store.
    pub(in crate::engine) fn at(&self) -> RowsAt {
        self.files.iter().fold(RowsAt::default(), |at, file| at.joined(file.writer.reader().at()))
    }

    /// Joins a piece of a memtable into the files that it has rows for. See `RowsWriter::flush`.
    pub(in crate::engine) fn flush(
        &mut self,
        work: &Flush,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<(WriteVolume, Option<RowKey>), StoreFailure> {
        let mut written = WriteVolume::default();
        for index in self.indexes_of(|| work.rows.iter().map(|(key, _)| key)) {
            let (part, paused_at) = self.change(index, |writer| writer.flush(work, throttle))?;
            written.add(&part);
            if paused_at.is_some() {
                return Ok((written, paused_at));
            }
        }
        Ok((written, None))
    }

    /// Joins sorted rows into their files. See `RowsWriter::ingest`.
    pub(in crate::engine) fn ingest(
        &mut self,
        rows: &[IngestRow],
        rules: RowRules<'_>,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<WriteVolume, StoreFailure> {
        let mut written = WriteVolume::default();
        for index in self.indexes_of(|| rows.iter().map(|row| &row.key)) {
            written.add(&self.change(index, |writer| writer.ingest(rows, rules, throttle))?);
        }
        Ok(written)
    }

    /// Runs `work` on the file of a partition.
    pub(in crate::engine) fn write<T>(
        &mut self,
        partition: Partition,
        work: impl FnOnce(&mut RowsWriter) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        self.change(self.index_of(&encode_partition(partition)), work)
    }

    /// Reports the quarantines that have begun or changed in any file.
    pub(in crate::engine) fn new_quarantines(&mut self) -> impl Iterator<Item = StoreDone> {
        self.files.iter_mut().flat_map(|file| file.writer.new_quarantines())
    }

    /// Notes the progress of several files in the meta file. Call it before the progress is
    /// reported, because an older version of one file would not show in the progress of the store.
    pub(in crate::engine) fn note_progress(&mut self) -> Result<(), StoreFailure> {
        if self.files.len() > 1 && self.listed_at != self.at() { self.list() } else { Ok(()) }
    }

    /// Writes the list of the files, with their numbers of commits, into the meta file.
    fn list(&mut self) -> Result<(), StoreFailure> {
        let listed = |file: &RowsFile| ListedFile {
            number: file.number,
            run: file.writer.run.clone(),
            commits: file.writer.usage().commits,
        };
        self.listed_at = self.at();
        self.meta.put_files(&FileList {
            next_number: self.next_number,
            files: self.files.iter().map(listed).collect(),
        })
    }

    /// Runs `work` on one file, and shows the resulting progress in the snapshots of all files.
    fn change<T>(
        &mut self,
        index: usize,
        work: impl FnOnce(&mut RowsWriter) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        let file = &mut self.files[index];
        let was_copied = file.writer.is_copied();
        let done = self.reader.tracking_damage(file.number, || work(&mut file.writer))?;

        // The work has given up a compaction.
        if was_copied && !file.writer.is_copied() {
            self.remove_copies()?;
        }
        self.share_progress(self.files[index].writer.reader().at())?;
        Ok(done)
    }

    /// Lets the snapshots of all files show the progress of the store, without a commit.
    fn share_progress(&mut self, at: RowsAt) -> Result<(), StoreFailure> {
        for RowsFile { number, writer, .. } in
            self.files.iter_mut().filter(|file| file.writer.reader().at() != at)
        {
            writer.store_at = at;
            self.reader.tracking_damage(*number, || writer.publish())?;
        }
        Ok(())
    }

    /// Returns the files of sorted keys; the first file if there is no key.
    fn indexes_of<'a, I: Iterator<Item = &'a RowKey>>(
        &self,
        keys: impl FnOnce() -> I,
    ) -> Vec<usize> {
        let keys = (self.files.len() > 1).then(keys).into_iter().flatten();
        let mut indexes: Vec<usize> = keys.map(|key| self.index_of(key.as_bytes())).collect();
        indexes.dedup();
        if indexes.is_empty() { vec![0] } else { indexes }
    }

    fn index_of(&self, key: &[u8]) -> usize {
        self.files.partition_point(|file| file.writer.run.end <= ordinal(key))
    }
}

impl RowsFile {
    fn name(&self) -> String {
        file_name(self.number)
    }
}

/// Returns the partition with which a key begins, as a number that sorts like it.
pub(super) fn ordinal(key: &[u8]) -> u64 {
    (0..PARTITION_BYTES)
        .fold(0, |number, at| number << 8 | u64::from(key.get(at).copied().unwrap_or(0)))
}

/// Returns the least key of the partition with this ordinal.
pub(super) fn prefix(ordinal: u64) -> Vec<u8> {
    ordinal.to_be_bytes()[8 - PARTITION_BYTES..].to_vec()
}

pub(super) const ALL_PARTITIONS: Run = 0..1 << (8 * PARTITION_BYTES);
