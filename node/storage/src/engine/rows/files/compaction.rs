//! Compaction: gives free space back to the filesystem and splits large files, by copying a file
//! into one or two.
//!
//! Shape: redb uses free pages again, but can only give back the end of its file. Sweeps copy one
//! file at a time, chunk by chunk (`rows::copy`), while flushes go on in between. Readers finish
//! with their snapshots of the old file.
//! Source: docs/design/storage.md#compaction.
//! Invariant: the old file has everything until one step replaces it. That is the rename of a
//! single copy, the commit of the meta file for a split, and the commit of the neighbour for an
//! empty file.

use crate::effect::{DiskSpace, StoreFailure};
use crate::engine::free_space::RowsSpace;
use crate::engine::rows::copy::RowsCopy;
use crate::engine::rows::transaction::Usage;
use crate::engine::rows::{RowsWriter, feed, row_counts};
use crate::engine::{Doubt, failed};
use crate::hint::HINT;
use crate::key::encode_partition;
use crate::maintenance::row_counts::Compaction;
use crate::maintenance::sweeping::{Sweep, Swept};
use crate::rowset::{CommittedChunk, WriteVolume};

use super::directory::as_failure;
use super::list::{COPY_FILES, file_name};
use super::{RowsFile, RowsFiles, Run, ordinal};

#[derive(Debug, Default)]
pub(super) struct Compactor {
    /// How many copies in a row have run out of free space. Each doubles the space that the next
    /// one needs.
    out_of_space_count: u32,
    /// How many copies in a row were given up, for any reason.
    given_up_count: u32,
    /// The sweeps that must pass before the next copy.
    backoff_count: u32,
    /// The bytes of the file that is copied, at the last step.
    source_bytes: Option<u64>,
}

/// A copy that is due.
struct CopyPlan {
    index: usize,
    runs: Vec<Run>,
}

impl RowsFiles {
    /// Takes a step of a compaction if one is due and allowed, and reports the state of the files
    /// in `swept`.
    pub(super) fn compact(
        &mut self,
        work: &Sweep,
        swept: &mut Swept,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<(), StoreFailure> {
        self.compactor.backoff_count = self.compactor.backoff_count.saturating_sub(1);
        let has_given_up = self.abort_copy_if_out_of_space()?;
        if work.free_space < DiskSpace::None {
            swept.is_unfinished |= self.remove_empty()?;
            self.balance_caches()?;
        }

        if work.may_compact && !has_given_up {
            // The last lap of sweeps has finished its work, although this one may have found more.
            if let Some(plan) = self.due_copy(false)? {
                self.begin_copy(plan)?;
            }
            if let Some(index) = self.copied() {
                swept.copied = self.continue_copy(index, throttle)?;
            }
        }
        swept.row_stats.compaction = match self.copied() {
            Some(_) if work.may_compact => Compaction::Running,
            None if self.due_copy(swept.is_unfinished)?.is_none() => Compaction::Needless,
            Some(_) => Compaction::Paused,
            None => Compaction::Wanted,
        };
        swept.is_unfinished |= swept.row_stats.compaction == Compaction::Running;

        swept.row_stats.files_count = self.files.len() as u64;
        for file in &self.files {
            let file_bytes = self.directory.allocated_bytes(&file.name())?;
            swept.row_stats.files_bytes += file_bytes;
            swept.row_stats.reclaimable_bytes +=
                gone_bytes(file.writer.usage()).max(file.bloat_bytes(file_bytes));
        }
        Ok(())
    }

    /// Measures the files, and estimates the space in them that new rows can take.
    pub(in crate::engine) fn space(&self) -> Result<RowsSpace, StoreFailure> {
        let mut space = RowsSpace::default();
        for file in &self.files {
            let usage = file.writer.usage();
            let file_bytes = self.directory.allocated_bytes(&file.name())?;
            space.files_bytes += file_bytes;
            // redb may have given the end of the file back.
            space.freed_bytes += gone_bytes(usage).min(file_bytes.saturating_sub(usage.bytes));
        }
        Ok(space)
    }

    fn in_file<T>(
        &self,
        index: usize,
        work: impl FnOnce(&RowsWriter) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        self.reader.tracking_damage(self.files[index].number, || work(&self.files[index].writer))
    }

    fn copied(&self) -> Option<usize> {
        self.files.iter().position(|file| file.writer.is_copied())
    }

    /// Returns the next copy, unless one is in progress. A store that `is_shrinking` copies only to
    /// split a file, because a copy would take rows along that are about to go.
    fn due_copy(&self, is_shrinking: bool) -> Result<Option<CopyPlan>, StoreFailure> {
        if self.copied().is_some() || self.compactor.backoff_count > 0 {
            return Ok(None);
        }
        let options = self.directory.options();
        let mut due = Vec::new();
        for (index, file) in self.files.iter().enumerate() {
            let usage = file.writer.usage();
            let run = file.writer.run.clone();
            let file_bytes = self.directory.allocated_bytes(&file.name())?;
            // A file that is mostly free space needs no split.
            let is_large = file_bytes.min(2 * usage.bytes) > options.file_bytes_max;
            let part_bytes_min = options.file_bytes_max / PART_DIVISOR;
            let middle = if is_large {
                self.reader.tracking_damage(file.number, || file.middle(part_bytes_min))?
            } else {
                None
            };

            // A copy is worthwhile if a quarter of the entries has gone, or if much of the file is
            // free pages.
            let has_shrunk =
                gone_bytes(usage) >= (usage.peak_bytes / 4).max(options.compaction_bytes_min);
            let is_bloated =
                file.bloat_bytes(file_bytes) > (usage.bytes + usage.overhead_bytes) / 4;

            let is_due = middle.is_some() || (has_shrunk || is_bloated) && !is_shrinking;
            if is_due
                && self
                    .directory
                    .has_free_space((usage.bytes / 2 * 3) << self.compactor.out_of_space_count)
            {
                let runs =
                    middle.map_or_else(|| vec![run.clone()], |at| vec![run.start..at, at..run.end]);
                due.push((file_bytes.saturating_sub(usage.bytes), CopyPlan { index, runs }));
            }
        }
        Ok(due.into_iter().max_by_key(|(unused_bytes, _)| *unused_bytes).map(|(_, plan)| plan))
    }

    fn begin_copy(&mut self, CopyPlan { index, runs }: CopyPlan) -> Result<(), StoreFailure> {
        let file = &self.files[index];
        let begun = file.writer.with_copies(|copies| {
            for (name, run) in COPY_FILES.into_iter().zip(runs) {
                copies.push(RowsCopy::begin(
                    self.directory.open_copy(name).map_err(as_failure)?,
                    file.number,
                    run,
                )?);
            }
            Ok(())
        });
        self.compactor.source_bytes = None;
        begun.map_or_else(|| self.remove_copies(), Ok)
    }

    /// Copies a chunk, or several if the file has grown: writers could otherwise stay ahead of the
    /// cursor.
    fn continue_copy(
        &mut self,
        index: usize,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<WriteVolume, StoreFailure> {
        let bytes = self.files[index].writer.usage().bytes;
        let growth = self
            .compactor
            .source_bytes
            .replace(bytes)
            .map_or(0, |before| bytes.saturating_sub(before));

        // The first call only tells the throttle when the chunk begins.
        let mut written = WriteVolume::default();
        throttle(CommittedChunk::of(&written, true));
        loop {
            let (chunk, is_complete) = self.change(index, |writer| writer.copy_chunk())?;
            written.add(&chunk);
            if is_complete {
                return self.replace(index).map(|()| written);
            }
            throttle(CommittedChunk::of(&chunk, false));
            let is_enough = written.rows_bytes >= 2 * growth || written.chunks >= STEP_CHUNKS_MAX;
            if is_enough || self.copied().is_none() || self.is_out_of_space(index) {
                return Ok(written);
            }
        }
    }

    /// Replaces a file by its complete copies.
    fn replace(&mut self, index: usize) -> Result<(), StoreFailure> {
        let copies = self.files[index].writer.copies.take();
        let is_split = copies.len() > 1;
        let cache_bytes = self.cache_share(index, copies.len());
        let old = &self.files[index];
        let first = if is_split { self.next_number } else { old.number };

        // A single copy takes the old file's name, so its rename is the commit point. The parts of
        // a split get new names, and count once the meta file lists them.
        let mut new = Vec::new();
        for ((name, copy), number) in COPY_FILES.into_iter().zip(copies).zip(first..) {
            let run = copy.run.clone();
            let file_bytes = self.directory.allocated_bytes(name)?;
            self.reader.tracking_damage(old.number, || {
                copy.finish(&old.writer, number, file_bytes)?.close().map_err(failed)
            })?;
            self.directory.rename(name, &file_name(number))?;
            new.push(
                self.directory
                    .open(number, run, cache_bytes, Doubt::Nothing)
                    .map_err(as_failure)?,
            );
        }

        // This thread closes the old file unless a reader still uses it, because freeing its blocks
        // takes time.
        let old = self.files.remove(index);
        self.files.splice(index..index, new);
        if is_split {
            self.next_number += 2;
            self.list()?;
            self.directory.remove(&old.name()).map_err(as_failure)?;
        }
        tracing::info!(
            file = old.name(),
            bytes = old.writer.usage().bytes,
            is_split,
            "a rows file was compacted"
        );
        self.compactor = Compactor::default();
        self.show()
    }

    /// Gives up a copy before its next chunk takes the reserve, because that would stop all
    /// writers. Returns whether it did.
    fn abort_copy_if_out_of_space(&mut self) -> Result<bool, StoreFailure> {
        let Some(index) = self.copied().filter(|index| self.is_out_of_space(*index)) else {
            return Ok(false);
        };
        tracing::warn!(
            file = self.files[index].name(),
            "compaction aborted: too little disk space; free some space"
        );
        self.compactor.out_of_space_count =
            (self.compactor.out_of_space_count + 1).min(OUT_OF_SPACE_COUNT_MAX);
        self.files[index].writer.copies.get_mut().clear();
        self.remove_copies().map(|()| true)
    }

    /// Removes the files of a copy that was given up. The next one begins at once, and further ones
    /// ever later.
    pub(super) fn remove_copies(&mut self) -> Result<(), StoreFailure> {
        self.compactor.backoff_count =
            (16u32.saturating_pow(self.compactor.given_up_count) - 1).min(BACKOFF_COUNT_MAX);
        self.compactor.given_up_count += 1;
        COPY_FILES.iter().try_for_each(|name| self.directory.remove(name)).map_err(as_failure)
    }

    /// Returns whether the next chunk of a copy could take space from the disk's reserve.
    fn is_out_of_space(&self, index: usize) -> bool {
        let writer = &self.files[index].writer;
        !self.directory.has_free_space(2 * writer.usage().bytes.min(writer.bounds.bytes_max as u64))
    }

    /// Removes one file without rows, and gives its partitions to a neighbour. Returns whether
    /// there was one.
    fn remove_empty(&mut self) -> Result<bool, StoreFailure> {
        for (receiver, empty) in
            (1..self.files.len()).flat_map(|index| [(index - 1, index), (index, index - 1)])
        {
            if self.copied().is_some_and(|index| index == receiver || index == empty)
                || !self.in_file(empty, RowsWriter::is_empty)?
            {
                continue;
            }
            self.change(empty, |writer| writer.change_rows(|_, tables| feed::reset_all(tables)))?;
            let name = self.files[empty].name();
            let number = self.files[empty].number;
            self.in_file(empty, |from| {
                self.in_file(receiver, |writer| writer.absorb(from, number))
            })?;
            let _closed_last = self.take_absorbed();
            self.show()?;
            self.list()?;
            self.directory.remove(&name).map_err(as_failure)?;
            tracing::info!(file = name, "an empty rows file was removed");
            return Ok(true);
        }
        Ok(false)
    }
}

impl RowsFile {
    /// Estimates the free pages of a file that takes `file_bytes`, because redb counts them only by
    /// reading all pages. Space that writes would soon take again is left out: the gaps in pages,
    /// and the pages of the last chunks.
    fn bloat_bytes(&self, file_bytes: u64) -> u64 {
        let Usage { bytes, overhead_bytes, .. } = self.writer.usage();
        file_bytes.saturating_sub(
            (bytes + overhead_bytes) / 2 * 3 + self.writer.bounds.rows_max as u64 * CHURN_BYTES,
        )
    }

    /// Returns the partition before which the rows divide most evenly, if each part then has
    /// `bytes_min`.
    fn middle(&self, bytes_min: u64) -> Result<Option<u64>, StoreFailure> {
        let mut bounds = Vec::new();
        let mut sum = 0;
        row_counts::read(
            &self.writer.reader().snapshot().row_counts,
            &[],
            |partition, _, counts| {
                // Hints stay together, because one scan reads all of them.
                bounds.push((ordinal(&encode_partition(partition)).min(ordinal(&[HINT])), sum));
                sum += counts.bytes;
            },
        )?;
        bounds.dedup_by_key(|(partition, _)| *partition);
        let best = bounds
            .into_iter()
            .map(|(partition, before)| (before.min(sum - before), partition))
            .max();
        Ok(best.filter(|(smaller, _)| *smaller > bytes_min).map(|(_, partition)| partition))
    }
}

/// Returns by how much the entries of a file have shrunk since their peak.
const fn gone_bytes(usage: Usage) -> u64 {
    usage.peak_bytes - usage.bytes
}

/// Each part of a split has at least this fraction of the limit, so a huge partition is not copied
/// to shed a few hints.
const PART_DIVISOR: u64 = 16;
/// Space that a file needs for each row of a chunk: a page, in each of the three commits before
/// redb uses it again.
const CHURN_BYTES: u64 = 3 * 4096;
/// Most chunks that one sweep copies.
const STEP_CHUNKS_MAX: u64 = 16;
/// No copy takes more than six times its entries: pages can be half empty, and redb doubles a file.
const OUT_OF_SPACE_COUNT_MAX: u32 = 2;
/// Most sweeps between two copies that fail: about an hour under writes.
const BACKOFF_COUNT_MAX: u32 = 4_096;
