//! Finding and repairing damage: steps of the scrub, checks of suspect ranges, and the end of a
//! quarantine.
//!
//! Shape: readers only name *suspects*: positions at which they have met damage. The writer checks
//! each again, and repairs the tables or quarantines the range.
//! Source: docs/design/repair.md#damaged-ranges.
//! Invariant: a quarantine ends only when the restored objects are in the rows, because
//! anti-entropy reads no memtable.

use bytes::Bytes;
use shoal_protocol::id::Partition;

use crate::Store;
use crate::effect::{DiskSpace, ReadEffect, RowsEffect, StoreEffect, StoreEvent};
use crate::key::{RowKey, split_partition};
use crate::tree::Quarantine;

/// A request for one step of the scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubRequest {
    pub partition: Partition,
    /// The position at which the step begins.
    pub from: Bytes,
}

impl ScrubRequest {
    /// Returns the first step in a partition.
    #[must_use]
    pub fn first(partition: Partition) -> Self {
        Self { partition, from: Bytes::new() }
    }
}

/// The writer's work on the damage in one partition.
#[derive(Clone, Debug)]
pub struct RangeRepair {
    pub partition: Partition,
    pub task: RangeRepairTask,
}

#[derive(Clone, Debug)]
pub enum RangeRepairTask {
    /// Check the ranges at these positions.
    Check(Vec<Bytes>),
    /// A read was refused at this position. Check its range, unless that is in quarantine.
    Refused(Bytes),
    /// Replace the quarantine of the same serial by this rest of it.
    Release(Quarantine),
    /// An index has lost an entry at this key. Discard its section, so that sweeps build it again.
    Rebuild(Vec<u8>),
}

/// The result of a `RangeRepair`.
#[derive(Clone, Debug)]
pub struct RangesRepaired {
    pub work: RangeRepair,
    /// The damaged rows in the checked ranges.
    pub damaged: Vec<RowKey>,
    /// Positions that are left for another check.
    pub suspects: Vec<Bytes>,
}

impl Store {
    /// Verifies about 4 MiB of a partition's rows, and repairs what it can. `RepairEvent::Verified`
    /// follows.
    pub fn verify(&self, request: ScrubRequest, out: &mut Vec<StoreEffect>) {
        if self.progress.serving {
            out.push(StoreEffect::Reads(ReadEffect::Scrub(Box::new(request))));
        }
    }

    /// Checks the ranges in which a read has met damage. `StoreEvent::Damaged` follows for
    /// unreadable rows, and `RepairEvent::Quarantined` if rows may be missing.
    pub fn check_ranges(
        &self,
        partition: Partition,
        suspects: Vec<Bytes>,
        out: &mut Vec<StoreEffect>,
    ) {
        if !suspects.is_empty() {
            self.repair_ranges(
                RangeRepair { partition, task: RangeRepairTask::Check(suspects) },
                out,
            );
        }
    }

    /// Ends a quarantine except for the spans in `rest`, after a flush. Does nothing if its serial
    /// has changed. A store that fails before reports the quarantine again.
    pub fn release(&mut self, partition: Partition, rest: Quarantine, out: &mut Vec<StoreEffect>) {
        let after = self.flush_all(out);
        self.releases
            .push((after, RangeRepair { partition, task: RangeRepairTask::Release(rest) }));
        self.release_flushed(out);
    }

    pub(crate) fn release_flushed(&mut self, out: &mut Vec<StoreEffect>) {
        if !self.releases.is_empty() && self.may_repair_ranges() {
            let flushed = self.flushed_through();
            let due = self.releases.extract_if(.., |(after, _)| *after <= flushed);
            out.extend(due.map(|(_, work)| StoreEffect::Rows(RowsEffect::RangeRepair(work))));
        }
    }

    /// Follows up a read that has met damage at `key`.
    pub(crate) fn refused(&self, key: &[u8], out: &mut Vec<StoreEffect>) {
        if let Some((partition, position)) = split_partition(key) {
            let task = RangeRepairTask::Refused(Bytes::copy_from_slice(position));
            self.repair_ranges(RangeRepair { partition, task }, out);
        }
    }

    pub(crate) fn rebuild_index(
        &self,
        partition: Partition,
        entry: Vec<u8>,
        out: &mut Vec<StoreEffect>,
    ) {
        self.repair_ranges(RangeRepair { partition, task: RangeRepairTask::Rebuild(entry) }, out);
    }

    pub(crate) fn repaired(
        &mut self,
        done: RangesRepaired,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        let RangesRepaired { work, damaged, suspects } = done;
        // A refusal is cached only until now, because the damage may have been that of a neighbor,
        // or be over.
        if let RangeRepairTask::Refused(position) = &work.task {
            self.cache.forget(RowKey::at(work.partition, position).iter());
        }
        self.sweeper.rows_changed();
        self.check_ranges(work.partition, suspects, out);
        self.report_damaged(damaged, events);
    }

    /// Reports damaged rows, except those that a memtable has restored.
    pub(crate) fn report_damaged(&self, mut damaged: Vec<RowKey>, events: &mut Vec<StoreEvent>) {
        damaged
            .retain(|key| !self.memtables.entries(key).iter().flatten().any(|entry| entry.heals));
        if !damaged.is_empty() {
            events.push(StoreEvent::Damaged { keys: damaged });
        }
    }

    fn repair_ranges(&self, work: RangeRepair, out: &mut Vec<StoreEffect>) {
        if self.may_repair_ranges() {
            out.push(StoreEffect::Rows(RowsEffect::RangeRepair(work)));
        }
    }

    /// Without free space a commit would fail, and stop the reads of all other rows.
    fn may_repair_ranges(&self) -> bool {
        self.progress.serving && self.free_space < DiskSpace::None
    }
}
