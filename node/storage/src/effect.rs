//! Messages of a store: effects to its engine, completions from it, and events for the replica.
//!
//! Rule: each effect belongs to a storage thread. Each thread performs its effects in order, and
//! the threads work in parallel. Completions of one kind arrive in the order of their effects.
//! Completions of different kinds may arrive in any order and with any delay. Reads are the
//! exception: they are performed and completed in any order. Each sees at least the commits that
//! were reported before it was requested.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::{ClusterId, KeyspaceId, Lsn, Partition};
use shoal_protocol::index::IndexPage;
use shoal_protocol::object::DigestKey;
use shoal_protocol::peer::{ExaminedRun, Refusal};
use shoal_protocol::repair::CutId;

use crate::feed::watching::Changed;
use crate::index::{Indexes, LookedUp, LookupId, LookupRequest};
use crate::key::{RowKey, RowRange};
use crate::lease::StoreLeases;
use crate::lww::LwwKeyspaces;
use crate::maintenance::cuts::{TreeRead, TreeResult};
use crate::maintenance::dropping::{DropId, DropRows};
use crate::maintenance::scrubbing::{RangeRepair, RangesRepaired, ScrubRequest};
use crate::maintenance::sweeping::{DueRows, Sweep, Swept};
use crate::maintenance::usage::UsageTask;
use crate::memtable::Memtable;
use crate::progress::RowsAt;
use crate::read::examining::ExamineRequest;
use crate::rowset::{
    FeedRow, FeedRows, IngestRow, LoadedRow, ScannedRows, VerifyReport, WriteVolume,
};
use crate::tree::{Fanout, Quarantine};

/// Work for the engine, grouped by storage thread.
#[derive(Clone, Debug)]
pub enum StoreEffect {
    /// Work of the storage thread that writes the WAL and the meta file.
    Wal(WalEffect),
    /// Work of the storage thread that writes rows.
    Rows(RowsEffect),
    /// Work of the storage thread that reads rows.
    Reads(ReadEffect),
    /// For the owner of the engine: drop the failed engine and all its pending effects, and open
    /// another one, until that succeeds. `Reopened` follows.
    Reopen,
}

/// Work on the WAL and the meta file.
#[derive(Clone, Debug)]
pub enum WalEffect {
    /// Write this record to the WAL, after those before it, and sync. `Synced` follows, once for
    /// all records synced together.
    Append(WalRecord),
    /// Drop WAL records that are in the rows. There is no response.
    Trim {
        /// Records up to here are not needed any more.
        replay_from: Lsn,
    },
    /// Make a lease durable. `Leased` follows.
    Lease(StoreLeases),
    /// Store a small named blob in the meta file. `Persisted` follows.
    Persist {
        /// Repeated in the response.
        persist_id: PersistId,
        name: String,
        bytes: Bytes,
    },
}

/// Work that writes rows, or needs them unchanged while it runs.
#[derive(Clone, Debug)]
pub enum RowsEffect {
    /// Join a piece of a frozen memtable into the rows. All its records are synced. `Flushed`
    /// follows.
    Flush(Flush),
    /// Join sorted objects that are not in the WAL into the rows. `Ingested` follows.
    Ingest(Ingest),
    /// Remove a chunk of rows for good. `Dropped` follows.
    Drop(DropRows),
    /// Remove rows of dropped keyspaces, find expired values, and count the rows. `Swept` follows.
    Sweep(Sweep),
    /// Keep a snapshot of the rows for each of these cuts (see `maintenance/cuts.rs`), and release
    /// all others. A new cut gets the present rows. `Held` follows, and returns `reads`, which can
    /// then be started.
    Hold { cuts: BTreeSet<CutId>, reads: Vec<TreeRead> },
    /// Check suspect ranges, or end a quarantine. `RangesRepaired` follows.
    RangeRepair(RangeRepair),
}

/// Work that reads rows.
#[derive(Clone, Debug)]
pub enum ReadEffect {
    /// Read rows. `Loaded` follows.
    Load { keys: Vec<RowKey> },
    /// Read a page of rows in key order. `Scanned` follows.
    Scan(ScanRequest),
    /// Read and examine a page of rows for a query. `Examined` follows.
    Examine(Box<ExamineRequest>),
    /// Read a page of an index. `LookedUp` follows.
    Lookup(Box<LookupRequest>),
    /// Read a page of a partition's change feed. `FeedRead` follows.
    Feed(FeedRequest),
    /// Read roots, or a page of a Merkle tree. `RepairEvent::Tree` follows.
    Tree(TreeRead),
    /// Verify some ranges of a partition. `RepairEvent::Verified` follows.
    Scrub(Box<ScrubRequest>),
    /// List the partitions that have rows. `RepairEvent::Partitions` follows.
    Partitions,
    /// Make one step of a measurement. `RepairEvent::Usage` follows.
    Usage(Box<UsageTask>),
    /// Decode one row to learn how much work its flush will be. It stands as a sample for
    /// `rows_count` rows, and its delta has `bytes`. `Weighed` follows.
    Weigh { key: RowKey, bytes: usize, rows_count: usize },
}

impl ReadEffect {
    /// Returns whether the read serves maintenance, so that no client waits for it.
    #[must_use]
    pub const fn is_background(&self) -> bool {
        !matches!(
            self,
            Self::Load { .. }
                | Self::Scan(_)
                | Self::Examine(_)
                | Self::Lookup(_)
                | Self::Feed(FeedRequest { content: FeedContent::Watched { .. }, .. })
        )
    }
}

/// One delta in the WAL, as received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalRecord {
    pub lsn: Lsn,
    pub key: RowKey,
    /// The delta in canonical bytes.
    pub delta: Bytes,
    /// Whether the delta is a whole object that repairs a damaged row.
    pub heals: bool,
    /// Bytes of the delta's index entries, for which the disk must keep space. This is not logged.
    pub index_bytes: u32,
}

/// A piece of a frozen memtable to be joined into the rows.
#[derive(Clone, Debug)]
pub struct Flush {
    /// The deltas.
    pub rows: Arc<Memtable>,
    /// Set with the last piece: afterwards every record up to here is in the rows.
    pub replay_from: Option<Lsn>,
    pub is_first: bool,
    /// Whether the flush is so far behind that it must not pause between its chunks; see
    /// `flush_debt.rs`.
    pub is_urgent: bool,
    /// Keyspaces that keep only the last writer's value.
    pub lww: Arc<LwwKeyspaces>,
    /// Keyspaces for which no compression dictionary is trained.
    pub no_dictionary: Arc<BTreeSet<KeyspaceId>>,
    /// The indexes that a partition gets with its first row of a keyspace.
    pub indexes: Arc<Indexes>,
    /// Key of the rows' digests.
    pub digest_key: DigestKey,
    /// If space is scarce, changed rows do not make the feed longer.
    pub free_space: DiskSpace,
}

/// Sorted objects that go into the rows without the WAL: transfers and restores.
#[derive(Clone, Debug)]
pub struct Ingest {
    /// Repeated in the completion.
    pub id: IngestId,
    /// In row order, each key once.
    pub rows: Arc<[IngestRow]>,
    /// Keyspaces that keep only the last writer's value.
    pub lww: Arc<LwwKeyspaces>,
    /// Keyspaces for which no compression dictionary is trained.
    pub no_dictionary: Arc<BTreeSet<KeyspaceId>>,
    /// The indexes that a partition gets with its first row of a keyspace.
    pub indexes: Arc<Indexes>,
    /// Key of the rows' digests.
    pub digest_key: DigestKey,
    /// If space is scarce, changed rows do not make the feed longer.
    pub free_space: DiskSpace,
}

/// Identifies an `Ingest` of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IngestId(pub u64);

/// Identifies a request for a page of a change feed, of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedId(pub u64);

/// A request for a page of a change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedRequest {
    /// Repeated with the page.
    pub id: FeedId,
    pub partition: Partition,
    /// Return only changes after this.
    pub after: Lsn,
    pub rows_max: usize,
    /// The page ends after the change with which it has this many bytes of keys and objects.
    pub bytes_max: usize,
    pub content: FeedContent,
}

/// What the reader of a change feed needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedContent {
    /// The last change of each key, with its object. Rows that were removed are left out.
    Objects,
    /// Every changed key, at least once, also if its row was removed. No row is read, and the
    /// objects are empty.
    ///
    /// A key that changes again can move to the end of the feed. So a reader has all changes up to
    /// some `Store::feed_limit` only when it has reached a finished page after that. The floor (the
    /// lsn up to which the feed may have lost entries) is that of `keyspace`, so the keys of other
    /// keyspaces can be incomplete. With `None` it is that of all keyspaces.
    Keys { keyspace: Option<KeyspaceId> },
    /// The last change of each key in a watch's scope, with an empty object. A row of the scope
    /// that was removed is a gap: the reader is told that changes may be missing.
    Watched { scope: Vec<u8> },
}

/// Identifies a scan of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanId(pub u64);

/// Identifies a `Persist` of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PersistId(pub u64);

/// A request for a page of rows.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    /// Repeated with the page.
    pub id: ScanId,
    pub range: RowRange,
    /// Descending order.
    pub reverse: bool,
    pub rows_max: usize,
    /// The page ends after the row with which it has this many bytes of objects.
    pub bytes_max: usize,
}

/// A completion from the engine.
#[derive(Clone, Debug)]
pub enum StoreDone {
    /// WAL records are on stable storage.
    Synced {
        /// The last one.
        through: Lsn,
        /// Bytes written to the WAL since it was opened. The size of the WAL decides when a
        /// memtable is frozen.
        wal_end: u64,
    },
    /// Rows were read.
    Loaded {
        /// One for each requested key.
        rows: Vec<LoadedRow>,
        /// The state of the rows when they were read.
        at: RowsAt,
    },
    /// A page of rows was read.
    Scanned(ScannedRows),
    /// A page of rows was examined, in ranges like those of a tree of this shape.
    Examined(ScannedRows, Fanout),
    /// A page of an index was read.
    LookedUp(Box<LookedUp>),
    /// A page of a change feed was read.
    FeedRead { id: FeedId, read: FeedRows },
    /// The estimated flush debt for the rows that a sample stands for.
    Weighed { weight: usize },
    /// Ranges were checked, or a quarantine has ended.
    RangesRepaired(Box<RangesRepaired>),
    /// The objects are in the rows, durably.
    Ingested {
        id: IngestId,
        keys: Vec<RowKey>,
        /// Amount of data written.
        written: WriteVolume,
    },
    /// A chunk of rows is removed durably: no crash brings them back.
    Dropped {
        /// The request, whose `from` is now the start of the next step, or `None` after the last
        /// one.
        work: DropRows,
        /// Amount of data written.
        written: WriteVolume,
    },
    /// A sweep has ended. The rows that it has removed are removed durably.
    Swept(Box<Swept>),
    /// The snapshots for these reads are held.
    Held { reads: Vec<TreeRead> },
    /// Trees or partitions were read, or a partition was verified. The store passes the result on.
    Repair(RepairEvent),
    /// The free space left on the disk changed.
    Space(DiskSpace),
    /// The numbers of the directories with files that were set aside have changed.
    SetAside { numbers: Vec<u8> },
    /// A piece of a memtable is in the rows, or its first part.
    Flushed {
        /// The value in the `Flush`, unless the flush has paused.
        replay_from: Option<Lsn>,
        /// If the flush has paused: the first key that is not in the rows.
        paused_at: Option<RowKey>,
        /// Amount of data written.
        written: WriteVolume,
    },
    /// The lease is durable.
    Leased(StoreLeases),
    /// The blob is durable.
    Persisted { persist_id: PersistId },
    /// The engine failed. Unfinished work may or may not be on disk. No other completion follows
    /// before `Reopened`, or a second failure that is `Unusable`.
    Failed(StoreFailure),
    /// The engine was opened again, with the state on disk.
    Reopened(Box<Recovered>),
}

/// An event for the replica.
#[derive(Clone, Debug)]
pub enum StoreEvent {
    /// `synced()` has grown.
    Synced,
    /// The reads of these keys have ended. `visible` now returns them, or reads again those that
    /// were left out.
    Ready {
        /// In the order of the requests.
        keys: Vec<RowKey>,
    },
    /// These rows cannot be read. They are shown neither as data nor as absent until `heal` repairs
    /// them.
    Damaged { keys: Vec<RowKey> },
    /// A page of visible, synced objects.
    Scanned {
        /// The id that `scan` returned.
        id: ScanId,
        page: ScanPage,
    },
    /// The blob is durable.
    Persisted {
        /// The id that `persist` returned.
        persist_id: PersistId,
    },
    /// The result of `look_up`: a page, or `NotIndexed` if entries may be missing.
    LookedUp { id: LookupId, page: Result<IndexPage, Refusal> },
    /// A watched key or collection changed.
    Changed(Changed),
    /// An event that the replica passes on unchanged.
    Repair(RepairEvent),
    /// `free_space()` changed.
    FreeSpace,
    /// A lease became durable: `leases()` changed.
    Leased,
    /// The store acknowledges and serves nothing until `Reopened`. Pending loads, scans, persists
    /// and leases are dropped. For every delta above `synced()` it is unknown whether it was
    /// stored. Callers must discard the lsns of these deltas: they are never used again, so a
    /// later, higher `synced()` says nothing about them.
    Failed(StoreFailure),
    /// The store works again, with everything that it ever reported as synced.
    Reopened {
        /// See `Recovered::damaged_records`.
        damaged_records: usize,
    },
}

/// An event for repair and handoff: the response to one of their requests, or the news that rows
/// have changed.
#[derive(Clone, Debug)]
pub enum RepairEvent {
    /// A page of a scan that the replica did not begin: a scan of hints.
    Scanned { id: ScanId, page: ScanPage },
    /// A page of synced changes.
    Feed {
        /// The id that `feed` returned.
        id: FeedId,
        page: FeedPage,
    },
    /// The result of a `TreeTask`.
    Tree { id: u64, result: TreeResult },
    /// The partitions that have rows.
    Partitions {
        /// Each partition with the amount of its data.
        partitions: BTreeMap<Partition, Amount>,
    },
    /// The rows changed through a flush, so `flushed_through()` may have grown. (`Ingested`,
    /// `Dropped`, `Purged` and `Verified` report other changes.)
    Flushed,
    /// The objects are durable and visible.
    Ingested {
        /// The id that `ingest` returned.
        id: IngestId,
    },
    /// The rows are removed for good.
    Dropped {
        /// The id that `drop_rows` returned.
        id: DropId,
        /// The partition of the rows.
        partition: Partition,
    },
    /// A sweep has removed or rewritten rows of these partitions.
    Purged { partitions: BTreeSet<Partition> },
    /// Rows may be missing in these ranges, until `Store::release`. Any work on the rows can report
    /// that, and the first after each opening repeats it.
    Quarantined { partition: Partition, quarantine: Quarantine },
    /// Result of `verify`.
    Verified { partition: Partition, report: Box<VerifyReport> },
    /// A sweep has found rows that their proposers must read.
    Due(Box<DueRows>),
    /// The task of `measure`, after one step.
    Usage(Box<UsageTask>),
}

/// A page of a change feed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedPage {
    /// In lsn order. A change from a row has the whole object; a change from a memtable has the
    /// join of its deltas.
    pub changes: Vec<FeedRow>,
    /// Rows changed in this part of the feed that cannot be read.
    pub damaged: Vec<RowKey>,
    /// Lsn from which to request the next page.
    pub next: Lsn,
    /// The end of the feed at the moment.
    pub limit: Lsn,
    /// Older changes were removed from the feed. A reader that continues from below this lsn has
    /// missed changes, and must compare digests.
    pub floor: Lsn,
    /// Whether there are no further changes for now.
    pub finished: bool,
}

/// The free space left on a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// Enough for all writes.
    #[default]
    Enough,
    /// Enough only with the space of removed rows inside the files: all writes are taken, and the
    /// WAL stays small.
    Reused,
    /// Less than twice the reserve: each tenant may add only a little.
    Scarce,
    /// Less than the reserve: client writes that need more space are refused.
    Low,
    /// Almost none: the reserved ballast file was deleted so that reads, deletes and repair can
    /// continue.
    None,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// In scan order, including vacant objects.
    pub rows: Vec<ScanRow>,
    /// Keys within the page whose row cannot be read.
    pub damaged: Vec<RowKey>,
    /// Whether rows with unknown keys may be missing within the page.
    pub may_lack_rows: bool,
    /// Whether the range ends with this page.
    pub finished: bool,
    /// The work of examining the rows on all threads, in bytes.
    pub weight: usize,
}

/// One visible object of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRow {
    pub key: RowKey,
    /// Canonical bytes; empty if the row was examined without them.
    pub object: Bytes,
    /// Lsn of the newest delta in the object.
    pub lsn: Lsn,
    /// Each row of `Store::examine` has this, and no other one. It can stand for earlier rows, too.
    pub examined: Option<ExaminedRun>,
}

impl ScanRow {
    /// Returns the length of the object, also if it was not unpacked.
    #[must_use]
    pub fn object_bytes(&self) -> usize {
        self.examined.as_ref().map_or(self.object.len(), |examined| examined.outline.bytes)
    }
}

/// Why an engine failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreFailure {
    /// No space left. Reads work again after reopening; writes work once there is space.
    #[error("no space left on the disk")]
    Full,
    /// The disk reported an error.
    #[error("disk error: {reason}")]
    Io { reason: String },
    /// A file has other content than was written.
    #[error("damaged file: {reason}")]
    Damaged { reason: String },
    /// The storage library panicked, as it does on some damaged pages.
    #[error("the storage library panicked: {reason}")]
    Panicked { reason: String },
    /// A file in the store's directory is damaged for good, so the store is not opened again.
    #[error("`{file}` is damaged: {reason}")]
    Unusable { file: String, reason: String },
}

/// The state that was found on disk when a store was opened.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Whether the store was just created.
    pub created: bool,
    /// The cluster that the store belongs to, once known.
    pub cluster: Option<ClusterId>,
    /// Incarnation and end of the lsns.
    pub leases: StoreLeases,
    /// The replayed WAL.
    pub memtable: Memtable,
    /// The free space left on the disk.
    pub free_space: DiskSpace,
    pub rows: RowsAt,
    pub blobs: BTreeMap<String, Bytes>,
    /// WAL records that are missing or unreadable: acknowledged writes are lost here. The caller
    /// must begin a new incarnation and catch up before it serves requests.
    pub damaged_records: usize,
}

/// Requests a row. Consecutive requests share one effect, and so one trip to a reader thread.
pub(crate) fn push_load(key: RowKey, out: &mut Vec<StoreEffect>) {
    match out.last_mut() {
        Some(StoreEffect::Reads(ReadEffect::Load { keys })) => keys.push(key),
        _ => out.push(StoreEffect::Reads(ReadEffect::Load { keys: vec![key] })),
    }
}
