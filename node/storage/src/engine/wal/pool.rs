//! The free segments of the write-ahead log: keeps them for reuse, and creates new ones in advance.
//!
//! A new segment must be filled with zeros and synced, which takes as long as many appends. So the
//! pool tries to have one ready before it is needed. It writes the zeros in small steps between
//! appends, or all at once while the log is idle.
//!
//! Invariant: no segment here has a record that a replay needs.

use std::cmp::Reverse;
use std::collections::VecDeque;

use redb::StorageBackend;

use crate::effect::StoreFailure;
use crate::engine::disk::Disk;

use super::block::BLOCK_BYTES;
use super::segment::{Segment, Unfinished, clear_unfinished};

#[derive(Debug)]
pub(super) struct SegmentPool<F> {
    /// The usual length of a segment.
    segment_bytes: u64,
    /// Next to be used first.
    free: VecDeque<Segment>,
    /// The next segment while it is being filled with zeros.
    unfinished: Option<Unfinished<F>>,
    /// Higher than every number in a file name.
    next_number: u64,
}

impl<F: StorageBackend> SegmentPool<F> {
    pub(super) fn new(segment_bytes: u64, free: Vec<Segment>, next_number: u64) -> Self {
        Self { segment_bytes, free: free.into(), unfinished: None, next_number }
    }

    /// Takes a free segment of at least `bytes_min` out of the pool, or creates one.
    pub(super) fn take<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        bytes_min: u64,
    ) -> Result<Segment, StoreFailure> {
        // Only a huge record needs more than the usual length.
        let bytes = self.segment_bytes.max(bytes_min);
        let index = self.free.iter().position(|segment| segment.bytes == bytes);
        if let Some(segment) = index.and_then(|index| self.free.remove(index)) {
            return Ok(segment);
        }

        // On an almost full disk, make a small segment. The flush that will free the other segments
        // needs the remaining space.
        if self.unfinished.is_none() && is_space_scarce(disk, bytes) {
            let small_bytes = self.step_bytes().max(bytes_min);
            return self.create(disk, small_bytes);
        }
        self.create(disk, bytes)
    }

    /// Adds a segment whose records are no longer needed.
    pub(super) fn put_back(&mut self, segment: Segment) {
        self.free.push_back(segment);
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.free.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free.is_empty()
    }

    /// Creates a free segment, unless there is one or the disk is almost full.
    pub(super) fn prepare_whole<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
    ) -> Result<(), StoreFailure> {
        self.prepare_through(disk, self.segment_bytes)
    }

    /// Does the same, but stops when the first `bytes` of the segment, in whole steps, are ready.
    pub(super) fn prepare_part<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        bytes: u64,
    ) -> Result<(), StoreFailure> {
        self.prepare_through(disk, bytes.next_multiple_of(self.step_bytes()))
    }

    /// Deletes the free segments that are too many, or have an unusual length. The one of
    /// `newest_epoch` always stays: without it, the next start would report lost files.
    pub(super) fn remove_surplus<D: Disk>(
        &mut self,
        disk: &D,
        newest_epoch: u64,
    ) -> Result<(), StoreFailure> {
        let count_max = usize::try_from(FREE_BYTES_MAX / self.segment_bytes).unwrap_or(usize::MAX);
        let count_max = count_max.min(FREE_SEGMENTS_MAX);

        let mut kept = VecDeque::new();
        for segment in std::mem::take(&mut self.free) {
            let is_newest = segment.epoch == newest_epoch && newest_epoch > 0;
            let is_useful = segment.bytes == self.segment_bytes && kept.len() < count_max;
            if is_newest || is_useful {
                kept.push_back(segment);
            } else {
                disk.remove(&segment.name)?;
            }
        }
        self.free = kept;
        Ok(())
    }

    /// Deletes all free segments but the `count` that were used last.
    pub(super) fn keep_newest<D: Disk>(
        &mut self,
        disk: &D,
        count: usize,
    ) -> Result<(), StoreFailure> {
        self.free.make_contiguous().sort_by_key(|segment| Reverse(segment.epoch));
        let surplus = self.free.split_off(self.free.len().min(count));
        for segment in surplus {
            disk.remove(&segment.name)?;
        }
        Ok(())
    }

    /// Deletes the segment that is being prepared, if there is one.
    pub(super) fn discard_unfinished<D: Disk>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        if self.unfinished.take().is_some() {
            clear_unfinished(disk)?;
        }
        Ok(())
    }

    /// Prepares the next segment up to the offset `through`, if no segment is free.
    fn prepare_through<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        through: u64,
    ) -> Result<(), StoreFailure> {
        if self.free.iter().any(|segment| segment.bytes == self.segment_bytes) {
            return Ok(());
        }
        if self.unfinished.is_none() && is_space_scarce(disk, self.segment_bytes) {
            return Ok(());
        }

        match self.fill_unfinished(disk, through) {
            // No append needs the segment yet, so a full disk is no reason to stop the store.
            Err(StoreFailure::Full) => Ok(()),
            result => result,
        }
    }

    /// Writes zeros into the next segment up to `through`. Once it is complete, it becomes free.
    fn fill_unfinished<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        through: u64,
    ) -> Result<(), StoreFailure> {
        let mut unfinished = match self.unfinished.take() {
            Some(unfinished) => unfinished,
            None => Unfinished::begin(disk, self.segment_bytes)?,
        };
        let is_complete = unfinished.fill(disk, through)?;
        self.unfinished = Some(unfinished);

        if is_complete {
            let segment = self.create(disk, self.segment_bytes)?;
            self.free.push_back(segment);
        }
        Ok(())
    }

    /// Creates a segment of `bytes`. Completes the unfinished one if it has that length.
    fn create<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        bytes: u64,
    ) -> Result<Segment, StoreFailure> {
        let unfinished = match self.unfinished.take().filter(|unfinished| unfinished.bytes == bytes)
        {
            Some(unfinished) => unfinished,
            None => Unfinished::begin(disk, bytes)?,
        };
        let segment = unfinished.finish(disk, self.next_number)?;
        self.next_number += 1;
        Ok(segment)
    }

    /// Returns how many zeros one step of `prepare_part` writes.
    const fn step_bytes(&self) -> u64 {
        (self.segment_bytes / STEPS_COUNT).next_multiple_of(BLOCK_BYTES as u64)
    }
}

/// Returns whether a new file of `bytes` would take more than half of the disk's free space.
fn is_space_scarce<D: Disk>(disk: &D, bytes: u64) -> bool {
    disk.free_bytes().is_ok_and(|free| free < 2 * bytes)
}

/// Number of steps in which the next segment is prepared. Each delays appends about as long as a
/// sync.
const STEPS_COUNT: u64 = 32;
/// Most bytes of free segments kept. This is about what a flush frees at the default budget.
/// Creating segments again would delay appends.
const FREE_BYTES_MAX: u64 = 256 << 20;
/// Most free segments kept, however small they are.
const FREE_SEGMENTS_MAX: usize = 8;
