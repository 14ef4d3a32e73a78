//! Replay: reads the write-ahead log after a start, and tells a torn write from damage.
//!
//! Segments are read in the order of their epochs, block by block. Blocks without a valid group of
//! the segment's epoch form a *gap*. A gap is usually harmless: it was never written, is left from
//! an earlier use of the file, or is a write that a crash interrupted. But the disk may also have
//! destroyed acknowledged records there, and the gap itself looks the same.
//!
//! What follows the gap decides, because every group and header names the last lsn before it:
//!
//! ```text
//! [lsn 1, 2] [lsn 3]  gap                        the end of the log, or a torn write
//! [lsn 1, 2] [lsn 3]  gap  [header, after 3]     the same, and then a restart
//! [lsn 1, 2]   gap    [lsn 4, after 3]           damage: record 3 was synced, and is lost
//! ```
//!
//! The replay goes on after damage, because deltas can be merged in any order. It reports the lost
//! lsns, and the node then gets the missing writes from other replicas.
//!
//! Source: docs/design/storage.md#write-ahead-log.
//! Invariants:
//! - A replay changes no file.
//! - Only groups with a correct checksum are visited, in the order in which they were written.
//! - Records at or below `replay_from` are in the rows. They are neither visited nor reported as
//!   missing.
//!
//! Two losses cannot be seen here: damage in the very last group while nothing follows it (see
//! `Wal::seal`), and a deleted newest segment, which only the epoch in the meta file reveals.

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use crate::effect::{StoreFailure, WalRecord};
use crate::engine::disk::Disk;

use super::block::{BLOCK_BYTES, Blocks};
use super::group::Group;
use super::segment::{Segment, SegmentHeader, files};

/// Result of reading the WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The last record of the WAL, readable or not; 0 if there is none.
    pub last: Lsn,
    /// Number of visited records.
    pub records_count: u64,
    /// All damage, in the order in which it was found.
    pub damage: Vec<Damage>,
}

/// Synced data that was changed or lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub segment: String,
    pub offset: u64,
    pub what: Damaged,
}

/// The part of the WAL that is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damaged {
    /// A segment's header. Its groups were read without it.
    Header,
    /// The end of the file. It is unknown whether it contained records: a file has its full length
    /// before it gets its name.
    Length,
    /// A group without records.
    Closing,
    /// Records that are not in the rows either: acknowledged writes are lost.
    Records {
        /// The last lsn before them.
        after: Lsn,
        /// The last lost lsn.
        through: Lsn,
    },
}

/// The state from which the WAL continues.
#[derive(Debug)]
pub(super) struct FoundWal {
    pub(super) replayed: Replayed,
    /// Segments with records above `replay_from`, in order.
    pub(super) full: Vec<Segment>,
    /// The other segments, in the order of their last use.
    pub(super) free: Vec<Segment>,
    /// Higher than every epoch in any file.
    pub(super) next_epoch: u64,
    /// Higher than every number in a file name.
    pub(super) next_number: u64,
    /// The last group, if its records may be needed and no group follows it.
    pub(super) last_group: Option<LastGroup>,
}

/// A group that may never have been synced.
#[derive(Debug)]
pub(super) struct LastGroup {
    pub(super) segment: String,
    pub(super) offset: u64,
    pub(super) bytes: Blocks,
    /// Whether the group has no records.
    pub(super) is_closing: bool,
}

/// Reads the WAL of a store.
pub(super) fn read<D: Disk>(
    disk: &D,
    store_id: u64,
    replay_from: Lsn,
    visit: &mut dyn FnMut(WalRecord),
) -> Result<FoundWal, StoreFailure> {
    // Files are reused, so their names say nothing about their order. Sort them by epoch.
    let files = files(disk)?;
    let next_number = files.last().map_or(1, |(number, _)| number + 1);
    let mut candidates = Vec::new();
    for (_, name) in files {
        candidates.push(read_header(disk, store_id, name)?);
    }
    candidates.sort_by_key(|candidate| candidate.segment.epoch);
    let next_epoch = candidates.last().map_or(1, |newest| newest.segment.epoch.saturating_add(1));

    let mut replay =
        Replay { store_id, replay_from, visit, replayed: Replayed::default(), end: None };
    let mut full = Vec::new();
    let mut free = Vec::new();
    let mut last_group = None;
    let mut candidates = candidates.into_iter().peekable();
    while let Some(Candidate { mut segment, header }) = candidates.next() {
        // Every segment is created with room for a header and one group.
        if segment.bytes < 2 * BLOCK_BYTES as u64 {
            replay.report(&segment.name, segment.bytes, Damaged::Length);
        }

        // The next header names the last record of this segment. If the rows have that one, the
        // segment need not be read.
        let next_header = candidates.peek().and_then(|next| next.header);
        let is_flushed = next_header.is_some_and(|next| next.previous <= replay_from);
        let was_used = segment.epoch > 0;
        if was_used && !is_flushed {
            last_group = replay.read_segment(disk, &mut segment, header)?;
        }

        if segment.records.is_some() { full.push(segment) } else { free.push(segment) }
    }

    Ok(FoundWal { replayed: replay.replayed, full, free, next_epoch, next_number, last_group })
}

/// A segment whose groups were not replayed yet.
#[derive(Debug)]
struct Candidate {
    segment: Segment,
    /// `None` if the segment was never used, or its header is damaged.
    header: Option<SegmentHeader>,
}

/// Reads a segment's header, and finds its epoch.
fn read_header<D: Disk>(disk: &D, store_id: u64, name: String) -> Result<Candidate, StoreFailure> {
    let file = disk.open_wal(&name)?;
    let bytes = file.len()?;
    let mut header = None;
    if bytes >= BLOCK_BYTES as u64 {
        let mut block = Blocks::zeroed(BLOCK_BYTES);
        file.read(0, &mut block)?;
        let found = SegmentHeader::decode(&block, store_id);
        header = found
            .map_err(|foreign| StoreFailure::Damaged { reason: format!("`{name}` {foreign}") })?;
    }

    let epoch = match header {
        Some(header) => header.epoch,
        // A damaged header must not hide the records behind it.
        None => epoch_of_groups(&content(&file, bytes)?, store_id),
    };
    Ok(Candidate { segment: Segment { name, bytes, epoch, records: None }, header })
}

/// Returns the epoch of the last use of a file, judging by its groups; 0 if it has none.
fn epoch_of_groups(content: &[u8], store_id: u64) -> u64 {
    let mut newest = 0;
    for (offset, group) in groups(content, store_id) {
        // Trust the group right after the header, because each use overwrites it. Further on, an
        // old value of a client could imitate a group with a higher epoch.
        if offset == BLOCK_BYTES {
            return group.epoch;
        }
        newest = newest.max(group.epoch);
    }
    newest
}

/// Reads the whole blocks of a file.
fn content(file: &impl StorageBackend, bytes: u64) -> Result<Blocks, StoreFailure> {
    let bytes = usize::try_from(bytes).map_err(|_| StoreFailure::Damaged {
        reason: "a write-ahead log file is too large".into(),
    })?;
    let mut content = Blocks::zeroed(bytes - bytes % BLOCK_BYTES);
    file.read(0, &mut content)?;
    Ok(content)
}

/// Finds all valid groups of a file, of any epoch, with their offsets.
fn groups(content: &[u8], store_id: u64) -> impl Iterator<Item = (usize, Group<'_>)> {
    let mut offset = BLOCK_BYTES;
    std::iter::from_fn(move || {
        while offset < content.len() {
            let at = offset;
            let group = Group::read(content, store_id, at);
            // Groups begin at block boundaries, so the search crosses a gap block by block.
            offset += group.map_or(BLOCK_BYTES, |group| group.whole.len());
            if let Some(group) = group {
                return Some((at, group));
            }
        }
        None
    })
}

/// A replay in progress.
struct Replay<'a> {
    store_id: u64,
    replay_from: Lsn,
    visit: &'a mut dyn FnMut(WalRecord),
    replayed: Replayed,
    /// The file and the offset at which the last good group or header ends.
    end: Option<(String, u64)>,
}

impl Replay<'_> {
    /// Visits the records of a segment, and notes their range. Returns the last group if its
    /// records may be needed.
    fn read_segment<D: Disk>(
        &mut self,
        disk: &D,
        segment: &mut Segment,
        header: Option<SegmentHeader>,
    ) -> Result<Option<LastGroup>, StoreFailure> {
        // The header shows whether the previous segment was read to its end, and whether this file
        // was truncated.
        if let Some(header) = header {
            self.check_continuity(header.previous, &segment.name);
            self.replayed.last = self.replayed.last.max(header.previous);
            if header.bytes > segment.bytes {
                self.report(&segment.name, segment.bytes, Damaged::Length);
            }
        }

        let content = content(&disk.open_wal(&segment.name)?, segment.bytes)?;
        let mut end = BLOCK_BYTES;
        let mut last = None;
        self.end = Some((segment.name.clone(), end as u64));
        for (offset, group) in groups(&content, self.store_id) {
            // A group of another epoch is left from an earlier use of the file.
            if group.epoch != segment.epoch {
                continue;
            }
            let follows_gap = offset > end;
            self.read_group(segment, &group, follows_gap);
            end = offset + group.whole.len();
            self.end = Some((segment.name.clone(), end as u64));
            last = Some((offset, group));
        }
        if header.is_none() && segment.records.is_some() {
            self.report(&segment.name, 0, Damaged::Header);
        }

        // If this is the end of the log, `Wal::open` will write the last group again.
        let Some((offset, group)) = last.filter(|(_, group)| group.last > self.replay_from) else {
            return Ok(None);
        };
        let mut bytes = Blocks::zeroed(group.whole.len());
        bytes.copy_from_slice(group.whole);
        Ok(Some(LastGroup {
            segment: segment.name.clone(),
            offset: offset as u64,
            bytes,
            is_closing: group.records_count == 0,
        }))
    }

    /// Visits the records of the next good group of a segment.
    fn read_group(&mut self, segment: &mut Segment, group: &Group<'_>, follows_gap: bool) {
        // Groups are written back to back, so a gap before this one has held a group. If no record
        // is missing, and the gap lies after the flushed ones, that was an empty closing group.
        let is_continuous = self.check_continuity(group.previous, &segment.name);
        if is_continuous && follows_gap && self.replayed.last >= self.replay_from {
            self.report_end(&segment.name, Damaged::Closing);
        }

        if group.last > self.replay_from && group.records_count > 0 {
            match group.records() {
                Some(records) => {
                    for record in records {
                        self.visit_unless_flushed(record);
                    }
                }
                // The checksum is right, but the records are malformed.
                None => {
                    let after = group.previous.max(self.replay_from);
                    self.report_end(&segment.name, Damaged::Records { after, through: group.last });
                }
            }
            segment.note_records(group.first, group.last);
        }
        self.replayed.last = self.replayed.last.max(group.last);
    }

    fn visit_unless_flushed(&mut self, record: WalRecord) {
        if record.lsn > self.replay_from {
            self.replayed.records_count += 1;
            (self.visit)(record);
        }
    }

    /// Checks a header or group which says that the record `previous` came before it. Returns
    /// whether that record was read, or is in the rows. If not, reports the lost records.
    fn check_continuity(&mut self, previous: Lsn, segment: &str) -> bool {
        let after = self.replayed.last.max(self.replay_from);
        if previous > after {
            self.report_end(segment, Damaged::Records { after, through: previous });
        }
        previous <= after
    }

    /// Reports damage at the end of the last good group or header, or at the start of `segment` if
    /// there is none.
    fn report_end(&mut self, segment: &str, what: Damaged) {
        let (segment, offset) = self.end.clone().unwrap_or((segment.into(), 0));
        self.replayed.damage.push(Damage { segment, offset, what });
    }

    fn report(&mut self, segment: &str, offset: u64, what: Damaged) {
        self.replayed.damage.push(Damage { segment: segment.into(), offset, what });
    }
}
