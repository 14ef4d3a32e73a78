//! The write-ahead log (WAL): every delta is synced here before it is acknowledged or shown.
//!
//! Shape: the WAL consists of segments, files of equal length that are filled with zeros when
//! created, and reused. A segment contains groups, one for each sync. Appending writes a group
//! after the last one in the active segment and returns when it is durable. Once a flush has
//! brought records into the rows, segments without newer records become free. After opening, the
//! WAL continues in a free segment under a new epoch, never after the last group that was found. So
//! remains of writes before a crash cannot be mistaken for new groups.
//! Units: bytes, whole blocks of 4 KiB. Source: docs/design/storage.md#write-ahead-log; layout in
//! docs/formats/wal.md.
//! Invariants:
//! - A group is written only after the sync of the previous group returned, and a segment is used
//!   only after its header was synced.
//! - Before `open` returns, the last group found is written and synced again. Every other group was
//!   followed by a successful sync. So all visible records survive a later crash, even if an
//!   earlier sync failed and the page cache hides that.
//! - A segment is reused only when all its records are at or below a durable `replay_from`.
//! - The segment of the newest epoch is never removed, so a WAL that ends before a known epoch has
//!   lost files.
//! - After a failure nothing is written until the WAL was opened again.
//! - Damage in synced data is never returned as data, and never taken for a torn write. The only
//!   exception is the last group while nothing follows it, so `seal` writes an empty group after
//!   it.

mod block;
mod group;
mod replay;
mod segment;

use std::cmp::Reverse;
use std::collections::VecDeque;

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use crate::effect::{StoreFailure, WalRecord};

use super::disk::Disk;
use group::{GROUP_BYTES_MAX, Place, fitting, group_bytes};
use segment::{Segment, SegmentHeader, Unfinished};

pub use block::{BLOCK_BYTES, Blocks};
pub use replay::{Damage, Damaged, Replayed};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Length of a segment in bytes: whole blocks, at least two.
    pub segment_bytes: u64,
    /// A random number that no client learns. Epochs continue above it, so that a client cannot
    /// store a value that will pass for a group
    /// (docs/formats/wal.md#why-old-groups-are-not-mistaken-for-new-ones).
    pub secret: u64,
}

/// Options for a WAL that no client writes to, as in a benchmark.
impl Default for WalOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, secret: 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentState {
    /// No data in it is needed.
    Free,
    /// It may have records that are not in the rows yet.
    Full,
    /// Records are appended here.
    Active,
}

/// Description of a segment, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    pub name: String,
    pub bytes: u64,
    /// Grows with each use of any segment; 0 if the segment was never used.
    pub epoch: u64,
    /// First and last record that may still be needed.
    pub records: Option<(Lsn, Lsn)>,
    pub state: SegmentState,
}

/// The WAL of one store, open for appending. `F` is the disk's `WalFile`.
#[derive(Debug)]
pub struct Wal<F> {
    store_id: u64,
    options: WalOptions,
    /// Higher than every epoch in any file.
    next_epoch: u64,
    /// Higher than every number in a file name.
    next_number: u64,
    /// The last record in the WAL or in the rows.
    last: Lsn,
    /// All records up to this one are durable in the rows.
    released: Lsn,
    /// Whether the last group is not followed by another one.
    is_unsealed: bool,
    active: Option<Active<F>>,
    /// Oldest first.
    full: VecDeque<Segment>,
    /// Next to be used first.
    free: VecDeque<Segment>,
    /// The next segment while it is being created.
    unfinished: Option<Unfinished<F>>,
    position: u64,
    buffer: Blocks,
    has_failed: bool,
}

/// The segment that groups are written to.
#[derive(Debug)]
struct Active<F> {
    segment: Segment,
    file: F,
    /// Offset of the next group.
    offset: u64,
}

impl<F: StorageBackend> Wal<F> {
    /// Opens the WAL of a store and calls `visit` for every record above `replay_from`, in order.
    /// Records at or below it are durable in the rows. If there is no WAL yet, the first append
    /// creates it. If this returns an error, the visited records must be discarded.
    ///
    /// # Errors
    /// The disk failed, a segment belongs to another store or version, or its numbers leave no room
    /// for later ones. Other damage is not an error: see `Replayed::damage`.
    ///
    /// # Panics
    /// Panics if `options` are invalid.
    pub fn open<D: Disk<WalFile = F>>(
        disk: &D,
        store_id: u64,
        replay_from: Lsn,
        options: WalOptions,
        visit: &mut dyn FnMut(WalRecord),
    ) -> Result<(Self, Replayed), StoreFailure> {
        let block = BLOCK_BYTES as u64;
        let WalOptions { segment_bytes, secret } = options;
        assert!(
            segment_bytes.is_multiple_of(block) && segment_bytes >= 2 * block,
            "segments of {segment_bytes} bytes"
        );

        segment::clear_unfinished(disk)?;
        let found = replay::read(disk, store_id, replay_from, visit)?;
        if found.next_epoch.max(found.replayed.last.0) > NUMBER_MAX {
            return Err(StoreFailure::Damaged {
                reason: "the write-ahead log has an invalid epoch or lsn".into(),
            });
        }
        if let Some(tail) = &found.tail {
            let file = disk.open_wal(&tail.segment)?;
            file.write(tail.offset, &tail.group)?;
            file.sync_data()?;
        }

        let wal = Self {
            store_id,
            options,
            // Half of all numbers are left for later epochs.
            next_epoch: found.next_epoch.max(secret / 2),
            next_number: found.next_number,
            last: found.replayed.last.max(replay_from),
            released: replay_from,
            is_unsealed: found.tail.is_some_and(|tail| !tail.is_closing),
            active: None,
            full: found.full.into(),
            free: found.free.into(),
            unfinished: None,
            position: 0,
            buffer: Blocks::default(),
            has_failed: false,
        };
        Ok((wal, found.replayed))
    }

    /// Writes and syncs `records` with ascending lsns, in one group or as few as possible.
    ///
    /// # Errors
    /// The disk failed. Some of the records may still be found when the WAL is opened again.
    ///
    /// # Panics
    /// Panics if an lsn is not higher than all previous ones.
    pub fn append<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        records: &[WalRecord],
    ) -> Result<(), StoreFailure> {
        self.stopping(|wal| {
            let grow = records.is_sorted_by(|before, after| before.lsn < after.lsn);
            assert!(grow && records.first().is_none_or(|first| first.lsn > wal.last), "lsns grow");
            let mut rest = records;
            while let Some(first) = rest.first() {
                let capacity = wal.active.as_ref().map_or(0, Active::capacity);
                match fitting(rest, capacity) {
                    0 => wal.activate(disk, first.lsn, group_bytes(&rest[..1]) as u64)?,
                    count => {
                        wal.write(&rest[..count])?;
                        rest = &rest[count..];
                    }
                }
            }
            Ok(())
        })
    }

    /// Writes an empty group, or starts the next segment, if no group follows the last one.
    /// Afterwards damage in the last group cannot be mistaken for a torn write. For idle times and
    /// clean stops.
    ///
    /// # Errors
    /// The disk failed.
    pub fn seal<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        self.stopping(|wal| {
            if wal.is_unsealed {
                if wal.active.as_ref().is_some_and(|active| active.capacity() > 0) {
                    wal.write(&[])?;
                } else {
                    wal.activate(disk, Lsn(wal.last.0 + 1), BLOCK_BYTES as u64)?;
                }
            }
            Ok(())
        })
    }

    /// Creates a free segment if there is none, so that no append waits for it. For idle times.
    /// Does nothing if the disk is almost full.
    ///
    /// # Errors
    /// The disk failed.
    pub fn prepare<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        self.stopping(|wal| wal.make_free(disk, wal.options.segment_bytes))
    }

    /// Does the same work in small pieces, after appends, so that the next segment is ready when
    /// the active one is half full.
    ///
    /// # Errors
    /// The disk failed.
    pub fn keep_ahead<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        let used = self.active.as_ref().map_or(0, |active| active.offset);
        let piece = self.piece_bytes();
        self.stopping(|wal| wal.make_free(disk, (2 * used).next_multiple_of(piece)))
    }

    /// Frees the segments without records above `replay_from`, as all others are durable in the
    /// rows. Removes free segments that are too many or have another length.
    ///
    /// # Errors
    /// The disk failed.
    pub fn release<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        replay_from: Lsn,
    ) -> Result<(), StoreFailure> {
        self.stopping(|wal| {
            wal.released = wal.released.max(replay_from);
            let is_done =
                |segment: &mut Segment| segment.records.is_none_or(|(_, last)| last <= replay_from);
            while let Some(mut segment) = wal.full.pop_front_if(is_done) {
                segment.records = None;
                wal.free.push_back(segment);
            }
            let free_max =
                usize::try_from(FREE_BYTES_MAX / wal.options.segment_bytes).unwrap_or(usize::MAX);
            let free_max = free_max.min(FREE_SEGMENTS_MAX);
            let mut kept = VecDeque::new();
            let newest = wal.epoch();
            for segment in std::mem::take(&mut wal.free) {
                let is_newest = segment.epoch == newest && newest > 0;
                if is_newest || segment.bytes == wal.options.segment_bytes && kept.len() < free_max
                {
                    kept.push_back(segment);
                } else {
                    disk.remove(&segment.name)?;
                }
            }
            wal.free = kept;
            Ok(())
        })
    }

    /// Removes the segments that a quiet WAL does not need. If all records are in the rows, one
    /// segment is left, as in a new store, and this returns `true`. Otherwise one free segment is
    /// kept beside those in use.
    ///
    /// # Errors
    /// The disk failed.
    pub fn shrink<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<bool, StoreFailure> {
        let is_flushed = self.last <= self.released;
        let has_records =
            self.active.as_ref().is_some_and(|active| active.segment.records.is_some());
        // Without a free segment, the disk is almost full.
        if is_flushed && has_records && !self.free.is_empty() {
            // The WAL continues at the start of a segment, so that `keep_ahead` has time to prepare
            // the next one.
            self.stopping(|wal| wal.activate(disk, Lsn(wal.last.0 + 1), BLOCK_BYTES as u64))?;
            self.release(disk, self.released)?;
        }
        self.stopping(|wal| {
            let kept_count = usize::from(!is_flushed || wal.active.is_none());
            wal.free.make_contiguous().sort_by_key(|segment| Reverse(segment.epoch));
            let spare = wal.free.split_off(wal.free.len().min(kept_count));
            spare.into_iter().try_for_each(|segment| disk.remove(&segment.name))?;
            if is_flushed && wal.unfinished.take().is_some() {
                segment::clear_unfinished(disk)?;
            }
            Ok(is_flushed)
        })
    }

    /// Returns the bytes appended since the WAL was opened, with padding.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the epoch of the newest segment; 0 if none was ever used.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        let newest =
            || self.full.iter().chain(&self.free).map(|segment| segment.epoch).max().unwrap_or(0);
        self.active.as_ref().map_or_else(newest, |active| active.segment.epoch)
    }

    /// Returns all segments in the order of their last use.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let active = self.active.iter().map(|active| &active.segment);
        describe(self.free.iter(), self.full.iter(), active)
    }

    const fn piece_bytes(&self) -> u64 {
        (self.options.segment_bytes / PIECES_COUNT).next_multiple_of(BLOCK_BYTES as u64)
    }

    /// Runs `work`. After an error or a panic in it, the WAL refuses everything until it is opened
    /// again.
    fn stopping<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        if self.has_failed {
            return Err(StoreFailure::Io {
                reason: "the write-ahead log has failed and must be opened again".into(),
            });
        }
        self.has_failed = true; // in case `work` panics
        let worked = work(self);
        self.has_failed = worked.is_err();
        worked
    }

    /// Starts a segment with space for a group of `bytes` bytes. Its header names the last record
    /// before it.
    fn activate<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        first: Lsn,
        bytes: u64,
    ) -> Result<(), StoreFailure> {
        if let Some(Active { segment, .. }) = self.active.take() {
            if segment.records.is_some() {
                self.full.push_back(segment)
            } else {
                self.free.push_back(segment)
            }
        }
        let least = BLOCK_BYTES as u64 + bytes;
        let mut bytes = self.options.segment_bytes.max(least);
        let fits = self.free.iter().position(|segment| segment.bytes == bytes);
        // On a full disk, the flush that frees the other segments needs the last space.
        if fits.is_none()
            && self.unfinished.is_none()
            && disk.free_bytes().is_ok_and(|free| free < 2 * bytes)
        {
            bytes = self.piece_bytes().max(least);
        }
        let segment = match fits.and_then(|index| self.free.remove(index)) {
            Some(segment) => segment,
            None => self.create(disk, bytes)?,
        };
        let segment = Segment { epoch: self.next_epoch, ..segment };
        self.next_epoch += 1;
        let header = SegmentHeader {
            store_id: self.store_id,
            epoch: segment.epoch,
            bytes,
            first,
            previous: self.last,
        };
        let file = disk.open_wal(&segment.name)?;
        file.write(0, &header.encode())?;
        file.sync_data()?;
        self.is_unsealed = false;
        self.active = Some(Active { segment, file, offset: BLOCK_BYTES as u64 });
        Ok(())
    }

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

    /// Prepares the next segment up to the offset `through`, if no segment is free.
    fn make_free<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        through: u64,
    ) -> Result<(), StoreFailure> {
        let bytes = self.options.segment_bytes;
        if self.free.iter().any(|segment| segment.bytes == bytes) {
            return Ok(());
        }
        let is_scarce = || disk.free_bytes().is_ok_and(|free| free < 2 * bytes);
        if self.unfinished.is_none() && is_scarce() {
            return Ok(());
        }
        match self.make(disk, through) {
            Err(StoreFailure::Full) => Ok(()),
            made => made,
        }
    }

    fn make<D: Disk<WalFile = F>>(&mut self, disk: &D, through: u64) -> Result<(), StoreFailure> {
        let bytes = self.options.segment_bytes;
        let mut unfinished = match self.unfinished.take() {
            Some(unfinished) => unfinished,
            None => Unfinished::begin(disk, bytes)?,
        };
        let is_full = unfinished.fill(disk, through)?;
        self.unfinished = Some(unfinished);
        if is_full {
            let segment = self.create(disk, bytes)?;
            self.free.push_back(segment);
        }
        Ok(())
    }

    /// Writes and syncs a group of records that fit into the active segment.
    fn write(&mut self, records: &[WalRecord]) -> Result<(), StoreFailure> {
        let Some(active) = &mut self.active else { return Ok(()) };

        let bytes = group_bytes(records);
        if self.buffer.len() < bytes {
            self.buffer = Blocks::zeroed(bytes.next_power_of_two());
        }
        let group = &mut self.buffer[..bytes];
        let place =
            Place { store_id: self.store_id, epoch: active.segment.epoch, offset: active.offset };
        group::write(group, place, self.last, records);

        active.file.write(active.offset, group)?;
        active.file.sync_data()?;

        active.offset += bytes as u64;
        self.position += bytes as u64;
        self.is_unsealed = !records.is_empty();
        if let (Some(first), Some(last)) = (records.first(), records.last()) {
            let first = active.segment.records.map_or(first.lsn, |(first, _)| first);
            active.segment.records = Some((first, last.lsn));
            self.last = last.lsn;
        }
        if bytes > GROUP_BYTES_MAX {
            self.buffer = Blocks::default();
        }
        Ok(())
    }
}

impl<F> Active<F> {
    fn capacity(&self) -> u64 {
        self.segment.bytes - self.offset
    }
}

/// Reads the WAL of a stopped store without changing it, and calls `visit` for every record above
/// `replay_from`.
///
/// # Errors
/// The disk failed, or a segment belongs to another store or version.
pub fn inspect<D: Disk>(
    disk: &D,
    store_id: u64,
    replay_from: Lsn,
    visit: &mut dyn FnMut(WalRecord),
) -> Result<(Vec<SegmentInfo>, Replayed), StoreFailure> {
    let found = replay::read(disk, store_id, replay_from, visit)?;
    Ok((describe(found.free.iter(), found.full.iter(), std::iter::empty()), found.replayed))
}

/// Returns the names of the WAL's files.
///
/// # Errors
/// The disk failed.
pub fn files<D: Disk>(disk: &D) -> Result<Vec<String>, StoreFailure> {
    Ok(segment::files(disk)?.into_iter().map(|(_, name)| name).collect())
}

fn describe<'a>(
    free: impl Iterator<Item = &'a Segment>,
    full: impl Iterator<Item = &'a Segment>,
    active: impl Iterator<Item = &'a Segment>,
) -> Vec<SegmentInfo> {
    let free = free.map(|segment| (segment, SegmentState::Free));
    let full = full.map(|segment| (segment, SegmentState::Full));
    let active = active.map(|segment| (segment, SegmentState::Active));
    let mut infos: Vec<_> = free
        .chain(full)
        .chain(active)
        .map(|(segment, state)| {
            let Segment { name, bytes, epoch, records } = segment.clone();
            SegmentInfo { name, bytes, epoch, records, state }
        })
        .collect();
    infos.sort_by_key(|info| info.epoch);
    infos
}

/// Highest epoch or lsn from which a WAL continues. Real ones begin below 2^63, and never get this
/// far.
const NUMBER_MAX: u64 = 3 << 62;
/// Number of pieces in which the next segment is prepared. Each delays appends about as long as a
/// sync.
const PIECES_COUNT: u64 = 32;
/// Most bytes of free segments kept. This is about what a flush frees at the default budget.
/// Creating segments again would delay appends.
const FREE_BYTES_MAX: u64 = 256 << 20;
/// Most free segments kept, however small they are.
const FREE_SEGMENTS_MAX: usize = 8;
