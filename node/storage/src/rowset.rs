//! Data that the engine reads from the rows and writes into them: rows, pages, parts of a feed,
//! digests, and amounts.
//!
//! Invariant: damaged data is marked as damaged; it is never returned as content nor left out as
//! absent.

use bytes::Bytes;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::Digest;
use shoal_protocol::peer::ExaminedRun;

use crate::effect::ScanId;
use crate::key::RowKey;
use crate::progress::RowsAt;

/// One row, as read.
#[derive(Clone, Debug)]
pub struct LoadedRow {
    pub key: RowKey,
    /// `None` if the reader has stopped before this row, because the earlier ones were large.
    pub row: Option<RowRead>,
}

#[derive(Clone, Debug)]
pub enum RowRead {
    /// There is no row.
    Absent,
    /// The row may be lost: a neighbor has a damaged key, or its range is in quarantine.
    Unknown,
    /// A row with a correct checksum.
    Found(StoredRow),
    /// The row is unreadable, or replaced an unreadable one.
    Damaged {
        /// The deltas flushed since; not the whole object.
        rest: Option<StoredRow>,
    },
}

#[derive(Clone, Debug)]
pub struct StoredRow {
    /// Canonical bytes, which decode.
    pub object: Bytes,
    /// Lsn of the newest delta in the object.
    pub lsn: Lsn,
    pub digest: Digest,
}

/// A page of rows in scan order.
#[derive(Clone, Debug)]
pub struct ScannedRows {
    pub id: ScanId,
    pub rows: Vec<ScannedRow>,
    /// If rows may be missing among these: a key at the place of the damage.
    pub suspect: Option<Vec<u8>>,
    /// Whether the range ends with these rows. An unfinished page has at least one row.
    pub finished: bool,
    /// The work of examining the rows, in bytes.
    pub weight: usize,
    /// State of the rows when they were read.
    pub at: RowsAt,
}

/// One row of a page.
#[derive(Clone, Debug)]
pub struct ScannedRow {
    pub key: RowKey,
    /// Canonical bytes and the lsn of the newest delta. For a damaged row, only the deltas flushed
    /// since. The bytes are empty if the row was examined without them.
    pub object: Option<(Bytes, Lsn)>,
    /// The result of an `ExamineRequest`, unless that leaves the row to the store.
    pub examined: Option<ExaminedRun>,
    /// Whether the row is unreadable, or replaced an unreadable one.
    pub damaged: bool,
}

/// Part of a partition's change feed: rows in the order of their last change.
#[derive(Clone, Debug)]
pub struct FeedRows {
    /// Rows with their last change in `(after, through]`, ascending, including vacant objects.
    pub rows: Vec<FeedRow>,
    /// Rows changed in this part that cannot be read.
    pub damaged: Vec<RowKey>,
    /// The feed is complete only above this. A reader with a lower `after` has missed changes and
    /// must compare digests.
    pub floor: Lsn,
    /// Lsn from which to request the next page.
    pub through: Lsn,
    /// Whether the feed ends here.
    pub finished: bool,
    /// State of the rows when they were read.
    pub at: RowsAt,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedRow {
    pub key: RowKey,
    /// Canonical bytes.
    pub object: Bytes,
    /// Lsn of the newest delta in the object.
    pub lsn: Lsn,
}

/// Result of verifying rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Number of partitions verified.
    pub partitions: u64,
    /// Number of rows verified.
    pub rows: u64,
    /// Bytes of their keys and values.
    pub rows_bytes: u64,
    /// Rows that cannot be read, or that replaced an unreadable one.
    pub damaged_rows: Vec<RowKey>,
    /// The partition of each range that is unreadable, in quarantine, or does not match its rows or
    /// children.
    pub ranges_wrong: Vec<Partition>,
    /// Partitions with unreadable or wrong counts.
    pub counts_wrong: Vec<Partition>,
    /// Partitions with wrong row counts or missing expiries. No data is lost: a sweep computes both
    /// again.
    pub uncounted: Vec<Partition>,
    /// Number of rows that were found in their change feed.
    pub feed_entries: u64,
    /// Number of rows above the feed's floor without an entry.
    pub feed_missing: u64,
    /// Some index entries that are missing or damaged. No data is lost: their sections are built
    /// again.
    pub lost_entries: Vec<Vec<u8>>,
    /// Description of the first damage found.
    pub first_damage: Option<String>,
    /// Positions for `Store::check_ranges`.
    pub suspects: Vec<Bytes>,
    /// Where the next step of the scrub begins; `None` after the last one in the partition.
    pub next: Option<Bytes>,
    /// About how many steps the whole partition takes.
    pub steps_count: u32,
}

/// Amount of data written by flushes and ingests: keys and values, not pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteVolume {
    pub chunks: u64,
    pub rows: u64,
    pub rows_bytes: u64,
    /// The weight of the objects that were merged, or the plain bytes of those that were removed.
    pub weight: u64,
    pub digests_bytes: u64,
    /// Bytes of the change feed, counts, row counts, expiries and indexes.
    pub feed_bytes: u64,
}

/// A chunk of rows that was committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommittedChunk {
    pub rows: u64,
    /// Bytes of all keys and values written.
    pub bytes: u64,
    /// Whether it is the first chunk of its flush.
    pub is_first: bool,
    /// See `Flush::is_urgent`.
    pub is_urgent: bool,
}

impl CommittedChunk {
    /// Describes a chunk by what it has written.
    pub(crate) const fn of(written: &WriteVolume, is_first: bool) -> Self {
        let bytes = written.rows_bytes + written.digests_bytes + written.feed_bytes;
        Self { rows: written.rows, bytes, is_first, is_urgent: false }
    }
}

/// One row of a bulk load: a whole object, or the state of another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IngestRow {
    pub key: RowKey,
    /// Canonical bytes. The receiver has decoded them once to check them.
    pub object: Bytes,
    /// A new lsn of this store, unique and above everything flushed before.
    pub lsn: Lsn,
}

impl WriteVolume {
    /// Adds the amount of other work.
    pub fn add(&mut self, other: &Self) {
        self.chunks += other.chunks;
        self.rows += other.rows;
        self.rows_bytes += other.rows_bytes;
        self.weight += other.weight;
        self.digests_bytes += other.digests_bytes;
        self.feed_bytes += other.feed_bytes;
    }
}
