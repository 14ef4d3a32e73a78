//! The write-ahead log (WAL): every delta is synced here before it is acknowledged or shown.
//!
//! Updating the B-tree of rows for each write would be slow. So a store keeps recent writes in
//! memory, appends a *record* for each to this log, and later *flushes* many of them into the rows
//! at once. After a crash it replays the records that were not flushed. Records are numbered by
//! their *lsn* (log sequence number), and `replay_from` is the lsn up to which the rows have them.
//!
//! The log consists of files called *segments*. A segment has a header, and then *groups*: the
//! records that were written with one sync (group commit). Each header and group has a checksum,
//! and names the last lsn before it.
//!
//! # Example
//!
//! ```text
//! wal-000001   | header   | group    | group    | gro...   | zeros ...
//!              | epoch 7  | lsn 1, 2 | lsn 3    | lsn 4    |
//!              | after 0  | after 0  | after 2  | (torn)   |
//!
//! wal-000002   | header   | group    | zeros ...
//!              | epoch 8  | lsn 9    |
//!              | after 3  | after 3  |
//! ```
//!
//! Two writes shared the first sync, and a third had its own. The power failed while record 4 was
//! being written, so it was never acknowledged. The restart replayed records 1 to 3, and continued
//! in another segment. Its header says "after 3", which tells later replays that the torn group is
//! no loss. If instead the disk damages the group of record 3, the same header shows that an
//! acknowledged write is missing (`wal/replay.rs`). Lsns only grow; a restart skips some.
//!
//! # States
//!
//! Segments are reused, because a sync is much slower if the file has grown. Each use gets a new
//! *epoch*, which tells its groups from those that are left from earlier uses (`SegmentState`):
//!
//! ```text
//! created, and                  next segment              no room left,
//! filled with zeros             is needed                 or a restart
//! -----------------> Free ---------------------> Active ----------------> Full
//!                     ^                                                    |
//!                     +------ `release`: its records are in the rows ------+
//! ```
//!
//! Damage in the very last group looks like a torn write. So an idle log writes an empty group
//! after it (`WalEnd`). And after any error, the log refuses all work (`WalHealth`):
//!
//! ```text
//! Sealed --- `append` ---> Unsealed          Working --- an error or a panic ---> Failed
//!    ^                        |
//!    +-------- `seal` --------+
//! ```
//!
//! # Sources, and where Shoal differs
//!
//! Dynamo leaves persistence to a pluggable engine (§5), and can acknowledge a write from a buffer
//! in memory (§6.1). In Shoal, every replica syncs before it acknowledges. The log is a redo log
//! with group commit, like the commit log of Bigtable (§5.3, §6). Unlike many logs, it never
//! appends to a segment after a restart. See docs/design/storage.md#write-ahead-log, and
//! docs/formats/wal.md for the bytes. Offsets and lengths are whole blocks of 4 KiB.
//!
//! # Invariants
//!
//! - A group is written only after the sync of the previous group has returned, and a segment is
//!   used only after its header was synced. So only the last write before a crash can be torn.
//! - Before `open` returns, the last group found is written and synced again. So all replayed
//!   records survive a later crash, even if an earlier sync failed and the page cache hides that.
//! - A segment is reused only when all its records are at or below a durable `replay_from`.
//! - The segment of the newest epoch is never removed, so a WAL that ends before a known epoch has
//!   lost files.
//! - After a failure nothing is written until the WAL was opened again, because it is unknown what
//!   has reached the disk.
//! - Damage in synced data is never returned as data. It is never taken for a torn write either,
//!   except in the last group of an unsealed log.

mod block;
mod group;
mod pool;
mod replay;
mod segment;

use std::collections::VecDeque;

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use crate::effect::{StoreFailure, WalRecord};

use super::disk::Disk;
use group::{GROUP_BYTES_MAX, Place, fitting, group_bytes};
use pool::SegmentPool;
use segment::{Segment, SegmentHeader};

pub use block::{BLOCK_BYTES, Blocks};
pub use replay::{Damage, Damaged, Replayed};

/// The WAL of one store, open for appending. `F` is the disk's `WalFile`.
#[derive(Debug)]
pub struct Wal<F> {
    store_id: u64,
    health: WalHealth,

    /// The segment that takes the next group; `None` until the first write after opening.
    active: Option<Active<F>>,
    /// The earlier segments whose records are not all in the rows yet, oldest first.
    full: VecDeque<Segment>,
    /// The free segments.
    pool: SegmentPool<F>,
    /// Higher than every epoch in any file.
    next_epoch: u64,

    /// The last record in the WAL or in the rows.
    last_lsn: Lsn,
    /// All records up to this one are durable in the rows.
    replay_from: Lsn,
    end: WalEnd,
    /// Bytes appended since the WAL was opened.
    position: u64,

    /// Aligned memory in which each group is encoded.
    buffer: Blocks,
}

/// The segment that groups are written to.
#[derive(Debug)]
struct Active<F> {
    segment: Segment,
    file: F,
    /// Offset of the next group.
    offset: u64,
}

/// Whether a replay would notice damage in the last records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WalEnd {
    /// An empty group or a segment header follows them, or no replay needs them.
    Sealed,
    /// Nothing follows them, so damage would look like a write that never finished.
    Unsealed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WalHealth {
    Working,
    /// An operation has failed. Only opening the WAL again finds out what is on the disk.
    Failed,
}

/// The stage of a segment in its cycle of reuse.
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

/// The settings of a WAL.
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

// The life of a record: it is appended, replayed after a crash, and released after its flush.
impl<F: StorageBackend> Wal<F> {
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
        self.fail_stop(|wal| {
            let is_ascending = records.is_sorted_by(|before, after| before.lsn < after.lsn);
            let is_new = records.first().is_none_or(|first| first.lsn > wal.last_lsn);
            assert!(is_ascending && is_new, "lsns grow");

            // Usually all records fit into the active segment, and this loop runs once.
            let mut rest = records;
            while let Some(first) = rest.first() {
                let count = fitting(rest, wal.active_capacity());
                if count == 0 {
                    let needed_bytes = group_bytes(&rest[..1]) as u64;
                    wal.start_segment(disk, first.lsn, needed_bytes)?;
                    continue;
                }
                wal.write_group(&rest[..count])?;
                rest = &rest[count..];
            }
            Ok(())
        })
    }

    /// Writes and syncs a group of records that fit into the active segment.
    fn write_group(&mut self, records: &[WalRecord]) -> Result<(), StoreFailure> {
        let Some(active) = &mut self.active else { return Ok(()) };

        // Encode the group. Its checksum covers its place, so it is valid nowhere else.
        let bytes = group_bytes(records);
        if self.buffer.len() < bytes {
            self.buffer = Blocks::zeroed(bytes.next_power_of_two());
        }
        let group = &mut self.buffer[..bytes];
        let place =
            Place { store_id: self.store_id, epoch: active.segment.epoch, offset: active.offset };
        group::write(group, place, self.last_lsn, records);

        // The commit point: once the sync has returned, the records may be acknowledged.
        active.file.write(active.offset, group)?;
        active.file.sync_data()?;

        active.offset += bytes as u64;
        self.position += bytes as u64;
        if let (Some(first), Some(last)) = (records.first(), records.last()) {
            active.segment.note_records(first.lsn, last.lsn);
            self.last_lsn = last.lsn;
            self.end = WalEnd::Unsealed;
        } else {
            self.end = WalEnd::Sealed;
        }

        // One huge record must not keep its memory for ever.
        if bytes > GROUP_BYTES_MAX {
            self.buffer = Blocks::default();
        }
        Ok(())
    }

    /// Continues the log in a free segment that has space for a group of `needed_bytes`. `first` is
    /// the lowest lsn that the segment may contain.
    fn start_segment<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        first: Lsn,
        needed_bytes: u64,
    ) -> Result<(), StoreFailure> {
        // The old segment is needed until its records are flushed.
        if let Some(Active { segment, .. }) = self.active.take() {
            if segment.records.is_some() {
                self.full.push_back(segment);
            } else {
                self.pool.put_back(segment);
            }
        }

        // A reused file is not erased. The new epoch makes a replay ignore its old groups.
        let mut segment = self.pool.take(disk, HEADER_BYTES + needed_bytes)?;
        segment.epoch = self.next_epoch;
        self.next_epoch += 1;

        let header = SegmentHeader {
            store_id: self.store_id,
            epoch: segment.epoch,
            bytes: segment.bytes,
            first,
            previous: self.last_lsn,
        };
        let file = disk.open_wal(&segment.name)?;
        file.write(0, &header.encode())?;
        file.sync_data()?;

        // The header names the last record before it, just as an empty group would.
        self.end = WalEnd::Sealed;
        self.active = Some(Active { segment, file, offset: HEADER_BYTES });
        Ok(())
    }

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

        // The last group may exist only in the page cache: the process died before its sync, or the
        // sync failed. Its records are about to be shown, so make them durable. A sync alone would
        // not do, because after a failed one the kernel may treat the pages as written.
        let mut end = WalEnd::Sealed;
        if let Some(last_group) = &found.last_group {
            let file = disk.open_wal(&last_group.segment)?;
            file.write(last_group.offset, &last_group.bytes)?;
            file.sync_data()?;
            if !last_group.is_closing {
                end = WalEnd::Unsealed;
            }
        }

        let wal = Self {
            store_id,
            health: WalHealth::Working,
            // Never append after the last group. The remains of a torn write may lie there, under
            // the same epoch as new groups would have.
            active: None,
            full: found.full.into(),
            pool: SegmentPool::new(segment_bytes, found.free, found.next_number),
            // Halving the secret leaves half of all numbers for later epochs.
            next_epoch: found.next_epoch.max(secret / 2),
            last_lsn: found.replayed.last.max(replay_from),
            replay_from,
            end,
            position: 0,
            buffer: Blocks::default(),
        };
        Ok((wal, found.replayed))
    }

    /// Frees the segments that have no record above `replay_from`. Call it when a flush has made
    /// the records up to there durable in the rows.
    ///
    /// # Errors
    /// The disk failed.
    pub fn release<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        replay_from: Lsn,
    ) -> Result<(), StoreFailure> {
        self.fail_stop(|wal| {
            wal.replay_from = wal.replay_from.max(replay_from);
            while let Some(mut segment) = wal.full.pop_front_if(|old| old.is_flushed(replay_from)) {
                segment.records = None;
                wal.pool.put_back(segment);
            }

            let newest_epoch = wal.epoch();
            wal.pool.remove_surplus(disk, newest_epoch)
        })
    }

    /// Runs `work`. After an error or a panic in it, the WAL refuses everything until it is opened
    /// again. Retrying would be wrong: a sync that follows a failed one can report success although
    /// the data is lost.
    fn fail_stop<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        if self.health == WalHealth::Failed {
            return Err(StoreFailure::Io {
                reason: "the write-ahead log has failed and must be opened again".into(),
            });
        }

        // Assume the worst first, so that a panic leaves the WAL failed, too.
        self.health = WalHealth::Failed;
        let result = work(self)?;
        self.health = WalHealth::Working;
        Ok(result)
    }

    /// Returns the bytes that are left in the active segment; 0 if there is none.
    fn active_capacity(&self) -> u64 {
        self.active.as_ref().map_or(0, |active| active.segment.bytes - active.offset)
    }
}

// Housekeeping between appends. No acknowledgement waits for it.
impl<F: StorageBackend> Wal<F> {
    /// Writes an empty group, or starts the next segment, if no group follows the last one.
    /// Afterwards damage in the last group cannot be mistaken for a torn write. For idle times and
    /// clean stops.
    ///
    /// # Errors
    /// The disk failed.
    pub fn seal<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        self.fail_stop(|wal| match wal.end {
            WalEnd::Sealed => Ok(()),
            WalEnd::Unsealed if wal.active_capacity() > 0 => wal.write_group(&[]),
            WalEnd::Unsealed => wal.start_empty_segment(disk),
        })
    }

    /// Creates a free segment if there is none, so that no append waits for it. For idle times.
    /// Does nothing if the disk is almost full.
    ///
    /// # Errors
    /// The disk failed.
    pub fn prepare<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        self.fail_stop(|wal| wal.pool.prepare_whole(disk))
    }

    /// Does the work of `prepare` in small steps, for a WAL that is never idle. Call it after each
    /// append.
    ///
    /// # Errors
    /// The disk failed.
    pub fn keep_ahead<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        // At twice the pace of the appends, the next segment is ready when this one is half full.
        let used_bytes = self.active.as_ref().map_or(0, |active| active.offset);
        self.fail_stop(|wal| wal.pool.prepare_part(disk, 2 * used_bytes))
    }

    /// Removes the segments that a quiet WAL does not need. If all records are in the rows, one
    /// segment is left, as in a new store, and this returns `true`. Otherwise one free segment is
    /// kept beside those in use.
    ///
    /// # Errors
    /// The disk failed.
    pub fn shrink<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<bool, StoreFailure> {
        let is_flushed = self.last_lsn <= self.replay_from;
        let has_records =
            self.active.as_ref().is_some_and(|active| active.segment.records.is_some());

        // Continue at the start of a segment, so that `keep_ahead` has time to prepare the next one
        // when writes return. Skip this without a free segment: the disk is then almost full.
        if is_flushed && has_records && !self.pool.is_empty() {
            self.fail_stop(|wal| wal.start_empty_segment(disk))?;
            self.release(disk, self.replay_from)?;
        }

        self.fail_stop(|wal| {
            // Without an active segment, a free one may have the newest epoch, and must stay.
            let keeps_one = !is_flushed || wal.active.is_none();
            wal.pool.keep_newest(disk, usize::from(keeps_one))?;
            if is_flushed {
                wal.pool.discard_unfinished(disk)?;
            }
            Ok(is_flushed)
        })
    }

    /// Starts a segment although no record waits for it.
    fn start_empty_segment<D: Disk<WalFile = F>>(&mut self, disk: &D) -> Result<(), StoreFailure> {
        self.start_segment(disk, Lsn(self.last_lsn.0 + 1), BLOCK_BYTES as u64)
    }

    /// Returns the bytes appended since the WAL was opened, with padding.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the epoch of the newest segment; 0 if none was ever used.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        if let Some(active) = &self.active {
            return active.segment.epoch;
        }
        let segments = self.full.iter().chain(self.pool.segments());
        segments.map(|segment| segment.epoch).max().unwrap_or(0)
    }

    /// Returns all segments in the order of their last use.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let active = self.active.iter().map(|active| &active.segment);
        describe(self.pool.segments(), self.full.iter(), active)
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

/// The header takes the first block of a segment.
const HEADER_BYTES: u64 = BLOCK_BYTES as u64;
/// Highest epoch or lsn from which a WAL continues. Real ones begin below 2^63, and never get this
/// far. A higher one comes from a forged file, and the next numbers could overflow.
const NUMBER_MAX: u64 = 3 << 62;
