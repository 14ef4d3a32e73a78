//! Replay: reading the segments of the write-ahead log without changing them.
//!
//! Shape: segments are read in the order of their epochs, block by block. A block without a valid
//! group of the segment's epoch is a gap: never written, left from an earlier use of the file, a
//! torn write, or damage. Every group and every header names the last lsn before it. So the next
//! group after a gap shows whether records are missing, and only then the gap is damage. After a
//! torn write there is no group, or a header that continues from the last good group.
//! Units: lsns; a loss is a range of them. Source: docs/design/storage.md#write-ahead-log.
//! Invariants: only groups with a correct checksum are visited, in the order in which they were
//! written. Records at or below `replay_from` are in the rows; they are neither visited nor
//! reported as missing. Damage in the very last group cannot be detected while nothing follows it
//! (see `Wal::seal`). That the newest segment was deleted shows only in the meta file.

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
pub(super) struct WalTail {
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
    pub(super) tail: Option<Tail>,
}

/// A group that may never have been synced.
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) segment: String,
    pub(super) offset: u64,
    pub(super) group: Blocks,
    pub(super) is_closing: bool,
}

/// Reads the WAL of a store.
pub(super) fn read<D: Disk>(
    disk: &D,
    store_id: u64,
    replay_from: Lsn,
    visit: &mut dyn FnMut(WalRecord),
) -> Result<WalTail, StoreFailure> {
    let files = files(disk)?;
    let next_number = files.last().map_or(1, |(number, _)| number + 1);
    let mut candidates = Vec::new();
    for (_, name) in files {
        candidates.push(candidate(disk, store_id, name)?);
    }
    candidates.sort_by_key(|candidate| candidate.segment.epoch);
    let next_epoch = candidates.last().map_or(1, |newest| newest.segment.epoch.saturating_add(1));

    let mut replay =
        Replay { store_id, replay_from, visit, replayed: Replayed::default(), end: None };
    let mut full = Vec::new();
    let mut free = Vec::new();
    let mut tail = None;
    for (index, Candidate { mut segment, header }) in candidates.clone().into_iter().enumerate() {
        if segment.bytes < 2 * BLOCK_BYTES as u64 {
            replay.report(&segment.name, segment.bytes, Damaged::Length);
        }
        let next = candidates.get(index + 1).and_then(|next| next.header);
        if next.is_none_or(|next| next.previous > replay_from) && segment.epoch > 0 {
            tail = replay.segment(disk, &mut segment, header)?;
        }
        if segment.records.is_some() { full.push(segment) } else { free.push(segment) }
    }

    Ok(WalTail { replayed: replay.replayed, full, free, next_epoch, next_number, tail })
}

#[derive(Clone, Debug)]
struct Candidate {
    segment: Segment,
    header: Option<SegmentHeader>,
}

/// Reads a segment's header. Without a readable header, the epoch is that of the segment's newest
/// group, because the segment may still be in use.
fn candidate<D: Disk>(disk: &D, store_id: u64, name: String) -> Result<Candidate, StoreFailure> {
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
        None => {
            let content = content(&file, bytes)?;
            let mut epochs =
                groups(&content, store_id).map(|(offset, group)| (offset, group.epoch));
            match epochs.next() {
                // Each use overwrites the first group, and no value of a client can be in its
                // place.
                Some((BLOCK_BYTES, epoch)) => epoch,
                first => first.into_iter().chain(epochs).map(|(_, epoch)| epoch).max().unwrap_or(0),
            }
        }
    };
    Ok(Candidate { segment: Segment { name, bytes, epoch, records: None }, header })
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
            offset += group.map_or(BLOCK_BYTES, |group| group.whole.len());
            if let Some(group) = group {
                return Some((at, group));
            }
        }
        None
    })
}

struct Replay<'a> {
    store_id: u64,
    replay_from: Lsn,
    visit: &'a mut dyn FnMut(WalRecord),
    replayed: Replayed,
    /// End of the last good group or header.
    end: Option<(String, u64)>,
}

impl Replay<'_> {
    /// Visits the records of a segment, and notes their range. Returns the last group if its
    /// records may be needed.
    fn segment<D: Disk>(
        &mut self,
        disk: &D,
        segment: &mut Segment,
        header: Option<SegmentHeader>,
    ) -> Result<Option<Tail>, StoreFailure> {
        if let Some(header) = header {
            self.follow(header.previous, &segment.name);
            self.replayed.last = self.replayed.last.max(header.previous);
            if header.bytes > segment.bytes {
                self.report(&segment.name, segment.bytes, Damaged::Length);
            }
        }

        let content = content(&disk.open_wal(&segment.name)?, segment.bytes)?;
        let epoch = segment.epoch;
        let mut end = BLOCK_BYTES;
        let mut last = None;
        self.end = Some((segment.name.clone(), end as u64));
        for (offset, group) in
            groups(&content, self.store_id).filter(|(_, group)| group.epoch == epoch)
        {
            self.group(segment, &group, offset > end);
            end = offset + group.whole.len();
            self.end = Some((segment.name.clone(), end as u64));
            last = Some((offset, group));
        }
        if header.is_none() && segment.records.is_some() {
            self.report(&segment.name, 0, Damaged::Header);
        }

        let last = last.filter(|(_, group)| group.last > self.replay_from);
        Ok(last.map(|(offset, group)| {
            let mut copy = Blocks::zeroed(group.whole.len());
            copy.copy_from_slice(group.whole);
            let is_closing = group.records_count == 0;
            Tail { segment: segment.name.clone(), offset: offset as u64, group: copy, is_closing }
        }))
    }

    /// Handles the next good group of a segment; `behind_hole` says that there is a gap before it.
    fn group(&mut self, segment: &mut Segment, group: &Group<'_>, behind_hole: bool) {
        let follows = self.follow(group.previous, &segment.name);
        if follows && behind_hole && self.replayed.last >= self.replay_from {
            self.report_end(&segment.name, Damaged::Closing);
        }
        if group.last > self.replay_from && group.records_count > 0 {
            match group.records() {
                Some(records) => {
                    for record in records {
                        self.record(record);
                    }
                }
                None => {
                    let after = group.previous.max(self.replay_from);
                    self.report_end(&segment.name, Damaged::Records { after, through: group.last });
                }
            }
            let first = segment.records.map_or(group.first, |(first, _)| first);
            segment.records = Some((first, group.last));
        }
        self.replayed.last = self.replayed.last.max(group.last);
    }

    fn record(&mut self, record: WalRecord) {
        if record.lsn > self.replay_from {
            self.replayed.records_count += 1;
            (self.visit)(record);
        }
    }

    /// Returns whether the data that follows the record `previous` continues directly from what was
    /// read, or from the rows. If not, the records between are lost, and are reported.
    fn follow(&mut self, previous: Lsn, segment: &str) -> bool {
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
