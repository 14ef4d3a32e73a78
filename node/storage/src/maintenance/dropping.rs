//! Drops: removing the rows of a partition, or delivered hints, for good.
//!
//! Shape: a drop is a series of steps of one chunk each, so flushes run between them. Whole
//! partitions are dropped one after the other. One that takes several steps is noted in a blob, and
//! continues when the store is opened again.
//! Source: docs/design/storage.md#drops.
//! Invariant: a drop never removes a change that came after it was requested.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shoal_protocol::id::{Lsn, Partition};

use crate::Store;
use crate::effect::{PersistId, RepairEvent, RowsEffect, StoreEffect, StoreEvent, WalEffect};
use crate::key::{Extent, decode_partition};
use crate::read::freshness::Committed;

/// A request to remove one chunk of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropRows {
    /// Repeated in the completion.
    pub id: DropId,
    pub extent: Extent,
    /// Removes only rows whose newest delta is at or below this lsn, and unreadable rows. The floor
    /// of the partition's change feed rises at least to here.
    pub through: Lsn,
    /// Where the step before has ended; `None` in the first step.
    pub from: Option<Vec<u8>>,
}

/// Identifies a drop of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DropId(pub u64);

/// The unfinished drops of whole partitions.
#[derive(Debug, Default)]
pub(crate) struct PartitionDrops {
    /// The first one is running.
    queue: VecDeque<DropRows>,
    /// Whether the blob names the first one.
    is_noted: bool,
}

impl Store {
    /// Removes every row of `extent` for good, memtables included, if its newest delta is synced
    /// and at or below `through`, or if it cannot be read. `RepairEvent::Dropped` follows with this
    /// id; after it, no crash brings the rows back. Until then, reads may or may not show them, and
    /// a row that is written may keep its old content. If the engine fails before, any part of them
    /// may be gone, and the caller must repeat the call unless `dropping` names the partition.
    /// Readers of the partition's change feed notice a gap. Returns `None` while the store does not
    /// serve.
    pub fn drop_rows(
        &mut self,
        extent: Extent,
        through: Lsn,
        out: &mut Vec<StoreEffect>,
    ) -> Option<DropId> {
        self.progress.serving.then(|| self.begin_drop(extent, through.min(self.synced()), out))
    }

    /// Returns the whole partitions that are being dropped. A store that was just opened can have
    /// one.
    pub fn dropping(&self) -> impl Iterator<Item = (DropId, Partition)> {
        self.drops.queue.iter().map(|work| (work.id, work.extent.partition))
    }

    /// Continues the drop that a stop or a failure has interrupted.
    pub(crate) fn resume_drop(
        &mut self,
        blobs: &BTreeMap<String, Bytes>,
        out: &mut Vec<StoreEffect>,
    ) {
        self.drops = PartitionDrops::default();
        if let Some((partition, through)) =
            blobs.get(DROP_BLOB).and_then(|blob| blob.split_first_chunk())
            && let Ok(through) = through.try_into().map(u64::from_be_bytes)
        {
            self.drops.is_noted = true;
            self.begin_drop(
                Extent { partition: decode_partition(*partition), keyspace: None },
                Lsn(through),
                out,
            );
        }
    }

    fn begin_drop(&mut self, extent: Extent, through: Lsn, out: &mut Vec<StoreEffect>) -> DropId {
        let id = DropId(self.drops_count);
        self.drops_count += 1;
        // All other deltas of the extent are in the rows when the first step begins, because the
        // same storage thread flushes them before it.
        self.memtables.drop_range(&extent, through);
        self.cache.forget_extent(&extent);

        let work = DropRows { id, extent, through, from: None };
        if extent.keyspace.is_some() || self.drops.queue.is_empty() {
            out.push(step(work.clone()));
        }
        if extent.keyspace.is_none() {
            self.drops.queue.push_back(work);
        }
        id
    }

    /// Handles the end of a step. `work.from` is where the next one begins, if there is one.
    pub(crate) fn dropped(
        &mut self,
        work: DropRows,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        let is_whole = work.extent.keyspace.is_none();
        self.sweeper.rows_changed();
        self.progress.dropped();

        // More steps follow. Note the drop of a whole partition durably, so that it continues after
        // a restart.
        if work.from.is_some() {
            if is_whole && !std::mem::replace(&mut self.drops.is_noted, true) {
                out.push(note(
                    [&work.extent.prefix()[..], &work.through.0.to_be_bytes()].concat().into(),
                ));
            }
            return out.push(step(work));
        }

        if is_whole {
            // A sweep that is running may have read some of these rows.
            self.drops_count += 1;
            self.drops.queue.pop_front();
            out.extend(std::mem::take(&mut self.drops.is_noted).then(|| note(Bytes::new())));
            out.extend(self.drops.queue.front().cloned().map(step));
        }
        self.touch_reads(&Committed::Any);
        // Rows read in between may have been read before the removal.
        self.cache.forget_extent(&work.extent);
        events.push(StoreEvent::Repair(RepairEvent::Dropped {
            id: work.id,
            partition: work.extent.partition,
        }));
    }
}

const fn step(work: DropRows) -> StoreEffect {
    StoreEffect::Rows(RowsEffect::Drop(work))
}

fn note(bytes: Bytes) -> StoreEffect {
    StoreEffect::Wal(WalEffect::Persist { persist_id: UNAWAITED, name: DROP_BLOB.into(), bytes })
}

/// The blob with the partition (5 bytes) and the lsn (8, big-endian) of the running drop; empty if
/// there is none.
const DROP_BLOB: &str = "drop";
/// An id that `Store::persist` never returns.
const UNAWAITED: PersistId = PersistId(u64::MAX);
