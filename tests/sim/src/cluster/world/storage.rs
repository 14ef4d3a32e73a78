//! The storage threads of one node, in virtual time.
//!
//! Shape: each storage thread of the real engine has its own queue, and performs all or some of its
//! effects at once (group commit). Completions of one kind arrive in order. Reads, and completions
//! of different kinds, can overtake each other, as the contract of `StoreEffect` allows. `Failed`
//! is the last completion of its engine.

use std::collections::BTreeMap;

use shoal_core::cluster::set_aside::Ending;
use shoal_protocol::time::Instant;
use shoal_storage::engine::Engine;
use shoal_storage::{
    ReadEffect, RepairEvent, RowsEffect, StoreDone, StoreEffect, StoreFailure, WalEffect,
};

use crate::cluster::disk::SimDisk;

/// The engine of one node, and the queues of its storage threads.
#[derive(Debug, Default)]
pub(super) struct Storage {
    /// `None` from a failure until it is reopened.
    pub(super) engine: Option<Engine<SimDisk>>,
    /// The failure of a store that this process never opens.
    pub(super) closed_by: Option<StoreFailure>,
    threads_of: [IoQueue; 3],
    last_done: BTreeMap<u8, Instant>,
}

/// A storage thread of the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum StorageThread {
    Wal,
    Rows,
    Reads,
}

impl StorageThread {
    /// Returns the storage thread that performs this effect; `None` for a reopening.
    pub(super) fn of(effect: &StoreEffect) -> Option<Self> {
        match effect {
            StoreEffect::Wal(_) => Some(Self::Wal),
            StoreEffect::Rows(_) => Some(Self::Rows),
            StoreEffect::Reads(_) => Some(Self::Reads),
            StoreEffect::Reopen => None,
        }
    }
}

/// The queue of one storage thread.
#[derive(Debug, Default)]
pub(super) struct IoQueue {
    pub(super) effects: Vec<StoreEffect>,
    pub(super) is_working: bool,
}

/// A step of the storage threads.
#[derive(Debug)]
pub(super) enum StorageStep {
    /// A storage thread performs effects from its queue.
    Work(StorageThread),
    /// The node receives a completion.
    Done(Box<StoreDone>),
    /// The engine is opened again.
    Reopen,
    /// The process ends by itself.
    End(Ending),
}

impl Storage {
    pub(super) fn new(engine: Engine<SimDisk>) -> Self {
        Self { engine: Some(engine), ..Self::default() }
    }

    pub(super) fn closed(failure: StoreFailure) -> Self {
        Self { closed_by: Some(failure), ..Self::default() }
    }

    /// Returns the queue of a storage thread.
    pub(super) fn thread(&mut self, thread: StorageThread) -> &mut IoQueue {
        &mut self.threads_of[thread as usize]
    }

    /// Removes the failed engine and its queues.
    pub(super) fn bury(&mut self) {
        self.engine = None;
        self.threads_of = Default::default();
    }

    /// Returns when the node receives this completion: at `earliest`, or later to keep the order.
    pub(super) fn done_at(&mut self, done: &StoreDone, earliest: Instant) -> Instant {
        let kind = kind(done);
        let before = if kind == FAILED {
            self.last_done.values().max().copied()
        } else {
            self.last_done.get(&kind).copied()
        };
        let at = earliest.max(before.unwrap_or_default());
        self.last_done.insert(kind, at);
        if kind == READ { earliest } else { at }
    }
}

fn kind(done: &StoreDone) -> u8 {
    match done {
        StoreDone::Synced { .. } => 0,
        StoreDone::Loaded { .. } => READ,
        StoreDone::Scanned(_) | StoreDone::Examined(..) | StoreDone::LookedUp(_) => READ,
        StoreDone::Flushed { .. } => 3,
        StoreDone::Leased(_) => 4,
        StoreDone::Persisted { .. } => 5,
        StoreDone::Failed(_) => FAILED,
        StoreDone::Reopened(_) => 7,
        StoreDone::FeedRead { .. } => READ,
        StoreDone::Held { .. } => 9,
        StoreDone::Ingested { .. } => 10,
        StoreDone::RangesRepaired(_) | StoreDone::Repair(RepairEvent::Quarantined { .. }) => 11,
        StoreDone::Space(_) | StoreDone::SetAside { .. } => 12,
        StoreDone::Repair(RepairEvent::Partitions { .. }) => READ,
        StoreDone::Repair(_) => READ,
        StoreDone::Dropped { .. } => 15,
        StoreDone::Swept(_) => 16,
        StoreDone::Weighed { .. } => READ,
    }
}

pub(super) fn appended_bytes(effect: &StoreEffect) -> u64 {
    let StoreEffect::Wal(WalEffect::Append(record)) = effect else { return 0 };
    (record.key.as_bytes().len() + record.delta.len()) as u64
}

/// Describes a completion for the trace.
pub(super) fn describe(done: &StoreDone) -> String {
    match done {
        StoreDone::Synced { through, wal_end } => format!("synced {} {wal_end}", through.0),
        StoreDone::Loaded { rows, at } => format!("loaded {} at {at:?}", rows.len()),
        StoreDone::LookedUp(_) => "looked up".into(),
        StoreDone::Scanned(page) | StoreDone::Examined(page, _) => {
            format!("scanned {} {}", page.id.0, page.rows.len())
        }
        StoreDone::Flushed { replay_from, .. } => format!("flushed {replay_from:?}"),
        StoreDone::Leased(leases) => format!("leased {leases:?}"),
        StoreDone::Persisted { persist_id } => format!("persisted {}", persist_id.0),
        StoreDone::Failed(failure) => format!("failed {failure}"),
        StoreDone::Reopened(recovered) => {
            format!("reopened {:?} {}", recovered.rows, recovered.memtable.last().0)
        }
        StoreDone::FeedRead { id, read } => format!("feed {} {}", id.0, read.rows.len()),
        StoreDone::Held { reads } => format!("held {}", reads.len()),
        StoreDone::Ingested { id, .. } => format!("ingested {}", id.0),
        StoreDone::Repair(RepairEvent::Verified { partition, report }) => {
            format!("verified {partition:?} {report:?}")
        }
        StoreDone::Dropped { work, .. } => format!("dropped {}", work.id.0),
        StoreDone::Swept(swept) => format!("swept {:?} {}", swept.purged, swept.expired.len()),
        StoreDone::RangesRepaired(repaired) => format!("{repaired:?}"),
        StoreDone::Weighed { weight } => format!("weighed {weight}"),
        StoreDone::SetAside { numbers } => format!("set aside {numbers:?}"),
        StoreDone::Space(free_space) => format!("space {free_space:?}"),
        StoreDone::Repair(RepairEvent::Partitions { partitions }) => {
            format!("partitions {}", partitions.len())
        }
        StoreDone::Repair(RepairEvent::Tree { id, .. }) => format!("tree {id}"),
        StoreDone::Repair(RepairEvent::Usage(_)) => "measured".into(),
        StoreDone::Repair(event) => format!("{event:?}"),
    }
}

/// Describes an effect for the trace.
pub(super) fn describe_effect(effect: &StoreEffect) -> String {
    match effect {
        StoreEffect::Wal(WalEffect::Append(record)) => format!("append {}", record.lsn.0),
        StoreEffect::Wal(WalEffect::Trim { replay_from }) => format!("trim {}", replay_from.0),
        StoreEffect::Wal(WalEffect::Lease(leases)) => format!("lease {leases:?}"),
        StoreEffect::Wal(WalEffect::Persist { persist_id, bytes, .. }) => {
            format!("persist {} {}", persist_id.0, bytes.len())
        }
        StoreEffect::Rows(RowsEffect::Flush(flush)) => format!("flush {:?}", flush.replay_from),
        StoreEffect::Rows(RowsEffect::Ingest(ingest)) => {
            format!("ingest {} {}", ingest.id.0, ingest.rows.len())
        }
        StoreEffect::Rows(RowsEffect::Drop(work)) => {
            format!("drop {} {:?} {}", work.id.0, work.extent, work.through.0)
        }
        StoreEffect::Rows(RowsEffect::Sweep(sweep)) => format!("sweep {:?}", sweep.expired_by),
        StoreEffect::Rows(RowsEffect::RangeRepair(work)) => format!("{work:?}"),
        StoreEffect::Reads(ReadEffect::Scrub(step)) => format!("scrub {:?}", step.partition),
        StoreEffect::Reads(ReadEffect::Load { keys }) => format!("load {}", keys.len()),
        StoreEffect::Reads(ReadEffect::Lookup(_)) => "look up".into(),
        StoreEffect::Reads(ReadEffect::Examine(request)) => format!("scan {}", request.id.0),
        StoreEffect::Reads(ReadEffect::Scan(request)) => format!("scan {}", request.id.0),
        StoreEffect::Reads(ReadEffect::Feed(request)) => format!("feed {}", request.id.0),
        StoreEffect::Rows(RowsEffect::Hold { cuts, .. }) => format!("hold {}", cuts.len()),
        StoreEffect::Reads(ReadEffect::Partitions) => "partitions".into(),
        StoreEffect::Reads(ReadEffect::Tree(_)) => "tree".into(),
        StoreEffect::Reads(ReadEffect::Usage(_)) => "measure".into(),
        StoreEffect::Reads(ReadEffect::Weigh { .. }) => "weigh".into(),
        StoreEffect::Reopen => "reopen".into(),
    }
}

const READ: u8 = 1;
const FAILED: u8 = 6;
