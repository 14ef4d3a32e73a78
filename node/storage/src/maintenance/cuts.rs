//! Cuts: snapshots of the rows with everything that the store held at one moment, for anti-entropy.
//!
//! Two replicas under load never have the same rows, because each flushes at its own time. So both
//! take a *cut* at about the same moment, and compare these. The writes that arrive meanwhile do
//! not count as differences.
//!
//! Shape: a cut freezes the memtable at once, also during a flush. When that memtable is in the
//! rows, and before the next one follows, the engine holds a snapshot. Pages of the file cannot be
//! reused meanwhile. So a snapshot also ends when it has cost `GROWTH_BYTES_MAX`, or when space is
//! scarce.
//! Source: docs/design/repair.md#cuts.
//! Invariant: no read for a cut sees a state from before the cut. A snapshot only saves work:
//! without it, newer rows are read.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::repair::{CutId, PageRequest, Root, TreePage};

use crate::Store;
use crate::effect::{DiskSpace, ReadEffect, RowsEffect, StoreEffect};
use crate::rowset::WriteVolume;
use crate::rules::StorageRule;

/// What anti-entropy wants of a store.
#[derive(Clone, Debug)]
pub enum TreeTask {
    /// Make a cut, and read its roots. `RepairEvent::Tree` follows, with the number of the cut as
    /// its id.
    Cut(CutId, Vec<Partition>),
    /// `RepairEvent::Tree` follows.
    Read(TreeRead),
    /// End the snapshot of a cut.
    Release(CutId),
}

/// A bounded read of Merkle trees. The id is repeated with the result.
#[derive(Clone, Debug)]
pub enum TreeRead {
    Roots { id: u64, cut: Option<CutId>, partitions: Vec<Partition> },
    Page { id: u64, request: Box<PageRequest> },
}

/// The result of a `TreeRead`. The flags that only the node knows are false.
#[derive(Clone, Debug)]
pub enum TreeResult {
    Roots(Vec<(Partition, Root)>),
    /// `suspects` are the ranges that have failed their check.
    Page {
        partition: Partition,
        page: Box<TreePage>,
        suspects: Vec<Bytes>,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Cuts {
    /// Cuts that wait until this lsn is in the rows.
    waiting: BTreeMap<CutId, (Lsn, Vec<Partition>)>,
    /// Cuts with a snapshot, each with the `growth_bytes` at which it began.
    held: BTreeMap<CutId, u64>,
    /// The part of the store's writes that went into copies, and has replaced no page of a
    /// snapshot.
    pub(crate) copied: WriteVolume,
}

impl TreeRead {
    pub(crate) fn cut(&self) -> Option<CutId> {
        match self {
            Self::Roots { cut, .. } => *cut,
            Self::Page { request, .. } => Some(request.cut),
        }
    }
}

impl Store {
    /// Begins work for anti-entropy. Does nothing while the store does not serve. A failure of the
    /// store ends all cuts.
    pub fn work_on_tree(&mut self, work: TreeTask, out: &mut Vec<StoreEffect>) {
        if !self.progress.serving {
            return;
        }
        match work {
            TreeTask::Cut(cut, partitions) => {
                // The Merkle trees cover only the rows, so the memtables must be flushed first.
                let mut through = Lsn::default();
                if partitions.iter().any(|partition| self.holds_unflushed(*partition))
                    && !StorageRule::CutsFlush.is_broken()
                {
                    through = self.flush_all(out);
                    self.memtables.freeze_behind();
                }
                self.cuts.waiting.insert(cut, (through, partitions));
                self.advance_cuts(out);
            }
            TreeTask::Read(read) => out.push(StoreEffect::Reads(ReadEffect::Tree(read))),
            TreeTask::Release(cut) => {
                self.cuts.waiting.remove(&cut);
                if self.cuts.held.remove(&cut).is_some() {
                    self.hold_cuts(Vec::new(), out);
                }
            }
        }
    }

    /// Begins the snapshots of the cuts that are flushed, and ends those that cost too much.
    pub(crate) fn advance_cuts(&mut self, out: &mut Vec<StoreEffect>) {
        if self.cuts.waiting.is_empty() && self.cuts.held.is_empty() || !self.progress.serving {
            return;
        }
        let flushed = self.flushed_through();
        let growth_bytes = self.growth_bytes();
        let Cuts { waiting, held, .. } = &mut self.cuts;
        let mut reads = Vec::new();
        for (cut, (_, partitions)) in waiting.extract_if(.., |_, (through, _)| *through <= flushed)
        {
            held.insert(cut, growth_bytes);
            reads.push(TreeRead::Roots { id: cut.0, cut: Some(cut), partitions });
        }

        // A snapshot keeps old pages from being reused. End those that have cost too much space.
        let count = held.len();
        held.retain(|_, began| {
            self.free_space < DiskSpace::Scarce && growth_bytes - *began < GROWTH_BYTES_MAX
        });
        if !reads.is_empty() || held.len() < count {
            self.hold_cuts(reads, out);
        }
    }

    fn hold_cuts(&self, reads: Vec<TreeRead>, out: &mut Vec<StoreEffect>) {
        out.push(StoreEffect::Rows(RowsEffect::Hold {
            cuts: self.cuts.held.keys().copied().collect(),
            reads,
        }));
    }

    /// Estimates by how much the rows files would have grown if no page had ever been reused.
    fn growth_bytes(&self) -> u64 {
        let growth = |written: &WriteVolume| {
            written.rows_bytes
                + written.rows * ROW_GROWTH_BYTES
                + written.chunks * COMMIT_GROWTH_BYTES
        };
        growth(&self.written) - growth(&self.cuts.copied)
    }
}

/// Most disk space that one snapshot may cost.
const GROWTH_BYTES_MAX: u64 = 1 << 30;
/// Pages that a random write replaces: a leaf, and a share of those above it.
const ROW_GROWTH_BYTES: u64 = 6 << 10;
/// Pages that each commit replaces: redb's map of free pages, in a file of 16 GiB.
const COMMIT_GROWTH_BYTES: u64 = 2 << 20;

#[cfg(test)]
mod tests {
    use shoal_protocol::object::{DigestKey, Object};

    use super::*;
    use crate::invariants::tests::{busy_store, row_key};
    use crate::{StoreDone, StoreLeases, WriteVolume};

    /// Returns what the rows' thread gets to do after a completion.
    fn after(store: &mut Store, done: StoreDone) -> Vec<String> {
        let mut out = Vec::new();
        store.handle(done, &mut out, &mut Vec::new());
        assert_eq!(store.check_invariants(), Ok(()));
        let describe = |effect| {
            if let StoreEffect::Rows(RowsEffect::Flush(flush)) = &effect {
                return Some(format!("flush through {}", flush.replay_from?.0));
            }
            let StoreEffect::Rows(RowsEffect::Hold { cuts, .. }) = effect else { return None };
            Some(format!("hold {}", cuts.len()))
        };
        out.into_iter().filter_map(describe).collect()
    }

    fn flushed(lsn: u64, rows_bytes: u64) -> StoreDone {
        let written = WriteVolume { rows_bytes, ..WriteVolume::default() };
        StoreDone::Flushed { replay_from: Some(Lsn(lsn)), paused_at: None, written }
    }

    #[test]
    fn a_cut_during_a_flush_has_no_later_write_and_ends_when_it_costs_too_much_space() {
        for end in [flushed(3, GROWTH_BYTES_MAX), StoreDone::Space(DiskSpace::Scarce)] {
            let mut store = busy_store();
            let out = &mut Vec::new();
            let object = Object::default();
            let leases = StoreLeases { lsns_end: 9, ..store.leases() };
            after(&mut store, StoreDone::Leased(leases));
            store.set_digest_key(DigestKey([1; 32]), out);
            store.flush(out);
            store.apply(&row_key("c"), &object, object.encode(), out);
            store.work_on_tree(TreeTask::Cut(CutId(1), vec![row_key("c").partition()]), out);
            store.apply(&row_key("d"), &object, object.encode(), out);
            store.work_on_tree(TreeTask::Cut(CutId(2), vec![row_key("d").partition()]), out);
            store.apply(&row_key("e"), &object, object.encode(), out);
            store.work_on_tree(TreeTask::Release(CutId(2)), out);

            assert_eq!(
                after(&mut store, StoreDone::Synced { through: Lsn(3), wal_end: 9 }),
                ["flush through 1"]
            );
            assert!(store.memtables.entries(&row_key("c")).iter().any(Option::is_some));
            assert_eq!(after(&mut store, flushed(1, 0)), ["flush through 2"]);
            assert_eq!(after(&mut store, flushed(2, 0)), ["hold 1", "flush through 3"]);
            assert_eq!(after(&mut store, StoreDone::Space(DiskSpace::Reused)), [""; 0]);
            assert_eq!(after(&mut store, end), ["hold 0"]);
        }
    }
}
