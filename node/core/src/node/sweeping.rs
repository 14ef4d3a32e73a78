//! Connects the sweeps of this node's stores with the clocks, the cluster metadata, repair, handoff
//! and the proposers.

use std::collections::BTreeSet;

use shoal_protocol::id::Partition;
use shoal_protocol::time::Instant;
use shoal_storage::{CellId, DueRows, is_hint_partition};

use super::work::StepContext;
use super::{Effect, Node};
use crate::paxos::{ExpiryClock, ProposerInput};

impl Node {
    /// Lets the stores begin the sweeps that are due.
    pub(super) fn sweep(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let ExpiryClock { passed, since_start } = self.cluster.expiry_clock(now);
        // One store at a time compacts its file, because each copy takes space and the disk's time.
        let compacting = self
            .cells
            .iter()
            .max_by_key(|(_, replica)| replica.store().row_stats().compaction)
            .map(|(cell, _)| cell);
        for (cell, replica) in self.cells.iter_mut() {
            let mut effects = Vec::new();
            replica.store_mut().set_doubted_time(since_start.map(|clocks| clocks.reached));
            replica.store_mut().sweep(now, passed, compacting == Some(cell), &mut effects);
            out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
        }
    }

    /// Returns whether a value of a consistent keyspace may be overdue, because the start is
    /// doubted.
    pub(super) fn has_late_expiries(&self, now: Instant) -> bool {
        let Some(clocks) = self.cluster.expiry_clock(now).since_start else { return false };
        let next_expiries =
            self.cells.iter().filter_map(|(_, replica)| replica.store().row_stats().next_expiry);
        let has_votes =
            self.cluster.metadata.keyspaces().values().any(|info| info.spec.kind.has_votes());
        has_votes && next_expiries.min().is_some_and(|first| first <= clocks.reached)
    }

    /// Gives the proposer of a cell the rows that a sweep has found.
    pub(super) fn found_due_rows(&mut self, cx: &mut StepContext<'_>, cell: CellId, rows: DueRows) {
        self.in_worker(self.cells.worker_of(cell), |worker| {
            worker.run_proposer(cx, ProposerInput::Found(rows))
        });
    }

    /// Lets handoff count the hints of a store again, if a sweep has removed some.
    pub(super) fn purged(
        &mut self,
        cx: &mut StepContext<'_>,
        cell: CellId,
        partitions: &BTreeSet<Partition>,
    ) {
        if partitions.iter().copied().any(is_hint_partition) {
            self.restart_handoff(cx.now, cell, cx.out);
        }
    }
}
