//! Storage of one node: its objects, in memory and on disk.
//!
//! A write is appended to the *write-ahead log* (WAL), and merged into a *memtable* in memory. Once
//! the WAL is synced, the write may be acknowledged. A full memtable is *frozen*, and a new one
//! takes the writes while the frozen one is *flushed*: merged into the *rows*, a B-tree (redb) with
//! one row for each key. After that, its WAL records are no longer needed. A read merges all three:
//!
//! **visible object = row ⊔ frozen memtables ⊔ active memtable**, where ⊔ (*join*) merges objects.
//!
//! Begin with `joining.rs` (the write), `engine/wal.rs`, and `Store::visible` (the read).
//!
//! `Store` decides, and does no I/O. It says what to write and read (`StoreEffect`), and is told
//! when that is done (`StoreDone`). `engine::Engine` does the work with blocking calls. The server
//! runs an engine in threads; the simulator runs it in virtual time.
//!
//! Terms that the whole crate uses:
//! - *lsn*: log sequence number. Each change of the store has its own, and they only grow.
//! - *weight*: the estimated size of a decoded object. It measures memory and the work of a merge.
//! - *plain* and *stored* bytes: a size before and after compression.
//! - *ingest*: write objects straight into the rows, without WAL and memtable, as a transfer does.
//! - *chunk*: the rows that one transaction of the B-tree writes.
//! - *change feed*: the latest changed keys of a partition, in lsn order (`feed.rs`).
//! - *sweep*: one step of background cleanup, such as removing expired values (`maintenance`).
//! - *partial* row: one that was written over an unreadable row, and may lack its content. A *heal*
//!   replaces it with the object from other replicas.
//!
//! Source: docs/design/storage.md#the-visible-object, docs/design/storage.md#memtables.
//! Invariants:
//! - A caller shows an object, or acknowledges a delta, only once `synced() >= lsn`. Otherwise a
//!   power failure could take back what a client has seen.
//! - A row that was read before a flush is never joined with the memtables from after it, because
//!   neither would have the flushed deltas (`read/freshness.rs`).
//! - When an `lww` keyspace drops a losing value, the removal is logged, as a delta of its own or
//!   as part of the winning one. So the visible object is the same after a crash.
//! - A damaged row is never shown, neither as data nor as absent.
//! - After any error the store reports nothing as synced, ready or scanned, until the engine was
//!   reopened and its WAL replayed. Until then, it is unknown what has reached the disk.

mod budget;
mod effect;
pub mod engine;
mod feed;
mod hint;
mod index;
pub mod invariants;
mod joining;
mod key;
mod lease;
mod lww;
mod maintenance;
mod memory;
mod memtable;
mod packed;
mod progress;
mod read;
mod row;
mod rowset;
pub mod rules;
pub mod table;
mod tree;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use shoal_protocol::id::{Actor, KeyspaceId, Lsn};
use shoal_protocol::object::DigestKey;
use shoal_protocol::peer::PeerScan;

use feed::Feeds;
use feed::intents::IntentWatermarks;
use feed::watching::FeedWatches;
use index::Lookups;
use lease::LeaseBook;
use maintenance::cuts::Cuts;
use maintenance::dropping::PartitionDrops;
use maintenance::sweeping::Sweeper;
use memtable::pair::Memtables;
use progress::StoreProgress;
use read::cache::Cache;
use read::loads::Loads;
use read::scan::Scans;

pub use budget::{PRESSURE_CEILING, PRESSURE_FULL, StoreBudget, slowdown};
pub use effect::{
    DiskSpace, FeedContent, FeedId, FeedPage, FeedRequest, Flush, Ingest, IngestId, PersistId,
    ReadEffect, Recovered, RepairEvent, RowsEffect, ScanId, ScanPage, ScanRequest, ScanRow,
    StoreDone, StoreEffect, StoreEvent, StoreFailure, WalEffect, WalRecord,
};
pub use feed::watching::{Changed, NewWatch, WatchId};
pub use hint::{HintGroup, HintKey, data_partition, hint_partition, is_hint_partition};
pub use index::{IndexSpecs, IndexStats, Indexes, LookedUp, LookupId, LookupRequest};
pub use key::{Extent, RowKey, RowRange};
pub use lease::StoreLeases;
pub use lww::LwwKeyspaces;
pub use maintenance::cuts::{TreeRead, TreeResult, TreeTask};
pub use maintenance::dropped_keyspaces::DroppedKeyspaces;
pub use maintenance::dropping::{DropId, DropRows};
pub use maintenance::gc::{Pass, Passed, hasty_purge_day};
pub use maintenance::row_counts::{Compaction, RowCounts, RowStats, SizedCollection};
pub use maintenance::scrubbing::{RangeRepair, RangeRepairTask, RangesRepaired, ScrubRequest};
pub use maintenance::sweeping::{DueRows, LockLease, Sweep, Swept};
pub use maintenance::usage::{UsageSearch, UsageSum, UsageTask};
pub use memory::Memory;
pub use memtable::{Delta, Memtable, MemtableEntry};
pub use packed::{PackedRow, unpack_rows};
pub use progress::RowsAt;
pub use read::cache::ObjectRef;
pub use read::examining::ExamineRequest;
pub use rowset::{
    CommittedChunk, FeedRow, FeedRows, IngestRow, LoadedRow, RowRead, ScannedRow, ScannedRows,
    StoredRow, VerifyReport, WriteVolume,
};
pub use tree::{
    Fanout, KeySpan, ListedRow, Quarantine, ROOT_LEVEL, RangesPage, RowsPage, TreeRange, TreeRoot,
};

/// The visible state of an object.
#[derive(Debug)]
pub enum Visible<'a> {
    /// The object; vacant if there is none. It may be shown once `synced() >= lsn`.
    Ready(ObjectRef<'a>),
    /// The row is being read. `StoreEvent::Ready` will name the key.
    Loading,
    /// The row cannot be read, so it is unknown whether the object exists.
    Damaged,
    /// The engine has failed; wait for `StoreEvent::Reopened`.
    Failed,
}

/// The objects of one node, as a state machine without I/O.
#[derive(Debug)]
pub struct Store {
    budget: StoreBudget,
    rules: StoreRules,
    /// Hands out lsns.
    leases: LeaseBook,
    /// Which lsns are synced, and which are in the rows.
    progress: StoreProgress,
    memtables: Memtables,
    /// Visible objects that were used recently.
    cache: Cache,
    /// Reads in flight: of single rows, of pages of rows, and of pages of change feeds.
    loads: Loads,
    scans: Scans,
    feeds: Feeds,
    intents: IntentWatermarks,
    lookups: Lookups,
    watches: FeedWatches,
    sweeper: Sweeper,
    drops: PartitionDrops,
    /// The snapshots that anti-entropy compares.
    cuts: Cuts,
    free_space: DiskSpace,
    /// The numbers of the directories with old files; see `engine::set_aside`.
    set_aside: Vec<u8>,
    /// How often the engine has failed with `Damaged`.
    damaged_count: u32,
    /// Totals written by flushes and ingests since this store was created.
    written: WriteVolume,
    /// The counters from which requests get their ids.
    persists_count: u64,
    ingests_count: u64,
    drops_count: u64,
    /// Everything up to here must be in the rows soon, even if the memtable is small.
    flush_to: Lsn,
    /// The ends of quarantines, each with the lsn that must be flushed first.
    releases: Vec<(Lsn, RangeRepair)>,
}

/// Settings from the cluster metadata that affect rows.
#[derive(Debug, Default)]
struct StoreRules {
    digest_key: Option<DigestKey>,
    /// Keyspaces that keep only the last writer's value. The store treats all others alike, so a
    /// new conflict mode that drops values needs a rule here; the compiler cannot notice that it is
    /// missing.
    lww: Arc<LwwKeyspaces>,
    no_dictionary: Arc<BTreeSet<KeyspaceId>>,
    indexes: Arc<Indexes>,
}

impl Store {
    /// Creates the store from what an engine found on disk, and requests the first leases.
    #[must_use]
    pub fn new(budget: StoreBudget, recovered: Recovered, out: &mut Vec<StoreEffect>) -> Self {
        let mut store = Self {
            budget,
            rules: StoreRules::default(),
            leases: LeaseBook::new(recovered.leases, Lsn::default()),
            progress: StoreProgress::new(Lsn::default(), RowsAt::default()),
            memtables: Memtables::new(budget, Memtable::default()),
            cache: Cache::default(),
            loads: Loads::new(budget),
            scans: Scans::default(),
            feeds: Feeds::default(),
            intents: IntentWatermarks::default(),
            lookups: Lookups::default(),
            watches: FeedWatches::default(),
            sweeper: Sweeper::default(),
            drops: PartitionDrops::default(),
            cuts: Cuts::default(),
            free_space: DiskSpace::default(),
            set_aside: Vec::new(),
            damaged_count: 0,
            written: WriteVolume::default(),
            persists_count: 0,
            ingests_count: 0,
            drops_count: 0,
            flush_to: Lsn::default(),
            releases: Vec::new(),
        };
        store.recover(recovered, out);
        store
    }

    /// Sets the cluster's key for digests. No memtable is flushed before it is set, because a flush
    /// computes the digests of its rows.
    pub fn set_digest_key(&mut self, key: DigestKey, out: &mut Vec<StoreEffect>) {
        self.rules.digest_key = Some(key);
        self.flush_when_due(out);
    }

    #[must_use]
    pub const fn digest_key(&self) -> Option<&DigestKey> {
        self.rules.digest_key.as_ref()
    }

    /// Returns whether the row keeps only the last writer's value.
    #[must_use]
    pub fn is_lww(&self, key: &RowKey) -> bool {
        self.rules.lww.contains(key.keyspace())
    }

    /// Sets the keyspaces that keep only the last writer's value. The setting of a keyspace never
    /// changes. It must be set before any delta of the keyspace is applied, and after a restart
    /// before `set_digest_key`; otherwise losing values would be flushed into rows.
    pub fn set_lww(&mut self, keyspaces: LwwKeyspaces) {
        if *self.rules.lww != keyspaces {
            let mut learned = self.rules.lww.differing(&keyspaces);
            learned.retain(|keyspace| keyspaces.contains(*keyspace));
            self.cache.forget_keyspaces(&learned);
            self.rules.lww = Arc::new(keyspaces);
        }
    }

    /// Sets the keyspaces for which no compression dictionary is trained, because a dictionary
    /// would keep fragments of deleted values on the disk. Call it together with `set_lww`: a flush
    /// that does not know the setting yet could train one.
    pub fn set_no_dictionary(&mut self, keyspaces: &Arc<BTreeSet<KeyspaceId>>) {
        self.rules.no_dictionary = Arc::clone(keyspaces);
    }

    /// Returns the object of `key`, or starts to read its row.
    pub fn visible<'a>(&'a mut self, key: &'a RowKey, out: &mut Vec<StoreEffect>) -> Visible<'a> {
        if !self.progress.serving {
            return Visible::Failed;
        }
        let visible = self.cache.get(key, self.rules.digest_key.as_ref());
        if matches!(visible, Visible::Loading) {
            self.loads.want(key, out);
        }
        visible
    }

    /// Returns the memory of a key's object in the cache; 0 if its row would have to be read.
    #[must_use]
    pub fn cached_bytes(&self, key: &RowKey) -> usize {
        self.cache.slot_bytes(key)
    }

    #[must_use]
    pub fn memtables_bytes(&self) -> usize {
        self.memtables.bytes()
    }

    /// Returns the size of the largest object that was read or changed since the last call. All
    /// objects that were joined for a page count as one.
    pub const fn take_used_bytes(&mut self) -> usize {
        self.cache.take_used_bytes()
    }

    /// Evicts objects if decoding them has filled the whole budget. Every completion evicts, too,
    /// but a refused write causes none.
    pub fn evict(&mut self) {
        if self.cache.bytes() > self.budget.bytes {
            self.shrink_cache();
        }
    }

    /// Evicts objects until the cache fits into what the memtables leave of the budget.
    fn shrink_cache(&mut self) {
        self.cache.shrink_to(self.budget.cache_bytes_max(self.memtables.bytes()));
    }

    /// Reads a page of visible objects. `StoreEvent::Scanned` follows with the returned id, once
    /// everything in the page is synced.
    ///
    /// Without a collection, the scan's prefix filters the keys of the whole partition; with one,
    /// it selects a range.
    pub fn scan(&mut self, scan: &PeerScan, out: &mut Vec<StoreEffect>) -> ScanId {
        self.begin_scan(scan, out)
    }

    /// Returns whether the engine works: false from `StoreEvent::Failed` to `Reopened`.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.progress.serving
    }

    /// Returns the lsn up to which everything survives any crash.
    #[must_use]
    pub fn synced(&self) -> Lsn {
        self.progress.durable().min(self.leases.lsn_limit())
    }

    /// Returns the durable incarnation and the end of the lsns.
    #[must_use]
    pub fn leases(&self) -> StoreLeases {
        self.leases.durable()
    }

    /// Changes the incarnation. It is durable once `leases()` shows it (`StoreEvent::Leased`).
    /// If the engine fails before that, call this again.
    pub fn begin_incarnation(&mut self, incarnation: Actor, out: &mut Vec<StoreEffect>) {
        if self.progress.serving {
            out.push(StoreEffect::Wal(WalEffect::Lease(
                self.leases.change_incarnation(incarnation),
            )));
        }
    }

    /// Stores `bytes` as the blob `name`; `StoreEvent::Persisted` follows with this id. The last
    /// blob of a name is kept.
    pub fn persist(&mut self, name: &str, bytes: Bytes, out: &mut Vec<StoreEffect>) -> PersistId {
        let persist_id = PersistId(self.persists_count);
        self.persists_count += 1;
        if self.progress.serving {
            out.push(StoreEffect::Wal(WalEffect::Persist { persist_id, name: name.into(), bytes }));
        }
        persist_id
    }

    /// Returns the write backpressure (see `slowdown`): 0 until the memtables or the WAL are
    /// half full, 1 when they are full. The caller must then hold writes back.
    #[must_use]
    pub fn pressure(&self) -> f32 {
        self.memtables.pressure(self.free_space())
    }

    /// Returns the memory between `PRESSURE_FULL` and `PRESSURE_CEILING`.
    #[must_use]
    pub const fn reserve_bytes(&self) -> usize {
        self.budget.memtables_bytes_max() - self.budget.memtable_bytes_max()
    }

    /// Returns the memory of the WAL's records that wait for the disk.
    #[must_use]
    pub const fn unsynced_bytes(&self) -> usize {
        self.memtables.unsynced_bytes()
    }

    /// Returns the lsn of the WAL's last record, synced or not.
    #[must_use]
    pub const fn last_appended(&self) -> Lsn {
        self.progress.appended()
    }

    /// Returns the free space left on the disk. From `Low` on, the caller must refuse client
    /// writes, except those that shrink an object.
    #[must_use]
    pub fn free_space(&self) -> DiskSpace {
        self.free_space
    }

    /// Handles a completion from the engine.
    pub fn handle(
        &mut self,
        done: StoreDone,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        self.shrink_cache();
        let is_of_reopening = matches!(
            done,
            StoreDone::Reopened(_) | StoreDone::Failed(StoreFailure::Unusable { .. })
        );
        if !self.progress.serving && !is_of_reopening {
            // A late completion of a failed engine. Reopening finds out what it did.
            return;
        }

        match done {
            StoreDone::Reopened(recovered) => {
                let durable = self.progress.durable();
                let damaged_count = recovered.damaged_records;
                self.recover(*recovered, out);
                // A disk can come back in an earlier state, which its own WAL does not show.
                let is_earlier = self.progress.durable() < durable;
                events.push(StoreEvent::Reopened {
                    damaged_records: damaged_count.max(is_earlier.into()),
                });
            }
            StoreDone::Failed(failure) => self.fail(failure, out, events),
            // The plain write ends here: `Synced` lets the replica send its acks.
            StoreDone::Synced { through, wal_end } => {
                self.progress.synced(through);
                self.memtables.synced(through);
                self.memtables.wal_ends(wal_end);
                self.flush_when_big(out);
                self.flush_frozen(out);
                self.announce_synced(events);
            }
            StoreDone::Leased(leases) => {
                self.leases.leased(leases);
                events.push(StoreEvent::Leased);
                self.flush_frozen(out);
                self.announce_synced(events);
            }
            StoreDone::Loaded { rows, at } => self.loaded(rows, at, out, events),
            StoreDone::Scanned(read) => self.scanned(&read, out, events),
            StoreDone::Examined(read, fanout) => self.examined(read, fanout, out, events),
            StoreDone::LookedUp(done) => self.looked_up(*done, out, events),
            StoreDone::FeedRead { id, read } => self.feed_read(id, read, out, events),
            StoreDone::Weighed { weight } => {
                self.memtables.add_flush_debt(weight);
                self.flush_when_big(out);
            }
            StoreDone::RangesRepaired(repaired) => self.repaired(*repaired, out, events),
            StoreDone::Repair(event) => self.pass_on(event, out, events),
            StoreDone::Flushed { replay_from, paused_at, written } => {
                tracing::debug!(
                    rows = written.rows,
                    bytes = written.rows_bytes,
                    "flushed rows of a memtable"
                );
                self.written.add(&written);
                self.sweeper.rows_changed();
                self.flushed(replay_from, paused_at, out);
                events.push(StoreEvent::Repair(RepairEvent::Flushed));
            }
            StoreDone::Ingested { id, keys, written } => {
                self.written.add(&written);
                self.sweeper.rows_changed();
                self.progress.ingested();
                self.watches.ingested();
                self.committed(keys.iter());
                self.cache.forget(keys.iter());
                self.post_whole_rows(keys.iter());
                events.push(StoreEvent::Repair(RepairEvent::Ingested { id }));
                self.announce_synced(events);
            }
            StoreDone::Dropped { work, written } => {
                self.written.add(&written);
                self.dropped(work, out, events);
            }
            StoreDone::Swept(swept) => self.swept(*swept, out, events),
            StoreDone::Held { reads } => {
                out.extend(reads.into_iter().map(ReadEffect::Tree).map(StoreEffect::Reads))
            }
            StoreDone::Persisted { persist_id } => {
                events.push(StoreEvent::Persisted { persist_id })
            }
            StoreDone::SetAside { numbers } => self.set_aside = numbers,
            StoreDone::Space(free_space) => self.note_free_space(free_space, out, events),
        }

        // Any completion may be the one that a quarantine, a cut or a watch has waited for.
        self.release_flushed(out);
        self.advance_cuts(out);
        self.read_for_watches(out);
    }

    fn note_free_space(
        &mut self,
        free_space: DiskSpace,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        // Only a flush shows how much space the memtables need.
        if self.free_space < free_space && free_space <= DiskSpace::Scarce {
            self.flush_all(out);
        }
        self.free_space = free_space;
        events.push(StoreEvent::FreeSpace);
    }

    /// Announces that `synced()` may have grown, and delivers the pages that have waited for it.
    fn announce_synced(&mut self, events: &mut Vec<StoreEvent>) {
        let synced = self.synced();
        events.push(StoreEvent::Synced);
        self.lookups.release(synced, events);
        events.extend(self.feeds.release(synced));
        events.extend(
            self.scans
                .release(synced)
                .into_iter()
                .map(|(id, page)| StoreEvent::Scanned { id, page }),
        );
    }

    /// Stops serving after an error of the engine, and asks for a new engine unless the files are
    /// unusable.
    fn fail(
        &mut self,
        mut failure: StoreFailure,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        self.progress.serving = false;
        self.loads.clear();
        self.scans.clear();
        self.feeds.clear();
        self.watches.clear();
        self.cuts = Cuts::default();

        // A damaged page that redb has written again passes its check. Panics do not count, because
        // bugs cause them, too.
        if let StoreFailure::Damaged { reason } = &failure {
            self.damaged_count += 1;
            if self.damaged_count >= DAMAGED_COUNT_MAX {
                failure =
                    StoreFailure::Unusable { file: "rows*.redb".into(), reason: reason.clone() };
            }
        }
        if !matches!(failure, StoreFailure::Unusable { .. }) {
            out.push(StoreEffect::Reopen);
        }
        events.push(StoreEvent::Failed(failure));
    }

    /// Starts again from what is on disk. New lsns are higher than all that may have been used.
    fn recover(&mut self, recovered: Recovered, out: &mut Vec<StoreEffect>) {
        let Recovered { leases, memtable, rows, free_space, blobs, .. } = recovered;

        // All that the engine has found is durable. Writes that were in flight at the failure are
        // either among it, or lost without having been acknowledged.
        let last = memtable.last().max(rows.replay_from).max(rows.ingested);
        self.leases = LeaseBook::new(leases, last);
        self.progress = StoreProgress::new(last, rows);
        self.intents = IntentWatermarks::new(last);
        self.sweeper.opened(!memtable.is_empty());
        self.memtables = Memtables::new(self.budget, memtable);
        self.cache.clear();
        self.loads.clear();
        self.scans.clear();
        self.feeds.clear();
        self.releases.clear();
        self.reopen_indexes();
        self.free_space = free_space;
        self.set_aside.clear();

        // Continue the work that was interrupted.
        out.push(StoreEffect::Wal(WalEffect::Trim { replay_from: rows.replay_from }));
        self.renew_leases(out);
        self.resume_drop(&blobs, out);
        self.renew_barrier(out);
        self.flush_when_big(out);
    }

    fn renew_leases(&mut self, out: &mut Vec<StoreEffect>) {
        out.extend(self.leases.wanted().map(|leases| StoreEffect::Wal(WalEffect::Lease(leases))));
    }
}

/// Failures by damage after which a store gives up, although its files still open. Guess. A larger
/// value repeats the check of all pages more often on a bad file; a smaller one gives up files that
/// could have recovered.
const DAMAGED_COUNT_MAX: u32 = 3;
