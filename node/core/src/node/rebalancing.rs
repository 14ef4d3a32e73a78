//! Connects `crate::cluster::rebalancing` with repair, the cluster metadata and this node's stores.

use std::collections::{BTreeSet, VecDeque};

use shoal_gossip::Input as GossipInput;
use shoal_protocol::id::{Lsn, NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Now;
use shoal_storage::{CellId, Extent};

use super::cells::Cells;
use super::cluster::ClusterState;
use super::work::StepContext;
use super::{Effect, Node, PeerTag};
use crate::cluster::directory_check::DirectoryCheck;
use crate::cluster::metadata::MetadataState;
use crate::cluster::rebalancing::{self, RebalancingView};
use crate::cluster::ring::Rings;
use crate::decommission;
use crate::repair::RepairInput;

/// The part of the node that asked a store to list its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListedFor {
    Rebalancing,
    Gc,
}

/// The modules that wait for each store's list of partitions. Only the first one's is being read:
/// reads end in any order, and a list that is older than its request could lack a partition.
#[derive(Debug, Default)]
pub(super) struct PendingLists(SortedMap<CellId, VecDeque<ListedFor>>);

impl PendingLists {
    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(VecDeque::is_empty)
    }

    pub(super) fn clear(&mut self, cell: CellId) {
        self.0.remove(&cell);
    }
}

impl Node {
    /// Passes an input to rebalancing, and delivers everything that follows from it.
    pub(super) fn run_rebalancing(
        &mut self,
        now: Now,
        input: rebalancing::Input,
        out: &mut Vec<Effect>,
    ) {
        let mut cx = self.begin_step(now, out);
        self.notify_rebalancing(&mut cx, input);
        self.route(cx);
    }

    /// Passes an input to rebalancing, and performs the effects.
    pub(super) fn notify_rebalancing(
        &mut self,
        cx: &mut StepContext<'_>,
        input: rebalancing::Input,
    ) {
        let mut effects = Vec::new();
        let view = view_of(self.config.node, &self.cluster, &self.cells, &self.directory_check);
        self.rebalancing.handle(cx.now.instant, &view, input, &mut effects);

        for effect in effects {
            match effect {
                rebalancing::Effect::Attest(step) => self.notify_metadata(cx.now, step, cx.out),
                rebalancing::Effect::Pull(pulls) => {
                    self.repair(cx.now, RepairInput::Wanted { pulls }, cx.out)
                }
                rebalancing::Effect::WithdrawPulls => {
                    self.repair(cx.now, RepairInput::Wanted { pulls: BTreeSet::new() }, cx.out);
                    self.notify_rebalancing(cx, rebalancing::Input::PullsWithdrawn);
                }
                rebalancing::Effect::Forget(node) => {
                    self.gossip(cx.now, GossipInput::Forget(node), cx.out)
                }
                rebalancing::Effect::ListPartitions => {
                    self.list_partitions(cx, ListedFor::Rebalancing)
                }
                rebalancing::Effect::ExchangeLeftovers => {
                    if let Some(held) = self.newly_held() {
                        self.notify_repair(cx, RepairInput::Held(held));
                    }
                    self.notify_decommission(cx, decommission::Input::Changed);
                }
                rebalancing::Effect::NoteLoss(partitions) => self.refill(cx, &partitions),
                rebalancing::Effect::Drop(partition) => self.drop_partition(cx, partition),
            }
        }
    }

    /// Returns the rings of the active layouts; `None` until there is a layout.
    #[must_use]
    pub const fn rings(&self) -> Option<&Rings> {
        self.cluster.rings.as_ref()
    }

    /// Returns the durable cluster metadata.
    #[must_use]
    pub const fn metadata_state(&self) -> &MetadataState {
        self.cluster.metadata.state()
    }

    pub(super) fn rebalancing_view(&self) -> RebalancingView<'_> {
        view_of(self.config.node, &self.cluster, &self.cells, &self.directory_check)
    }

    /// Returns whether this node has all its data.
    pub(super) fn is_synced(&self) -> bool {
        self.rebalancing.is_synced(&self.rebalancing_view())
    }

    /// Returns whether this node has, or may have, data of partitions that it gave away and that
    /// the owners lack.
    pub(super) fn has_leftovers(&self) -> bool {
        let is_searching = self
            .routing
            .lists
            .0
            .values()
            .any(|requesters| requesters.contains(&ListedFor::Rebalancing));
        is_searching || !self.rebalancing.unsynced_leftovers().is_empty()
    }

    pub(super) fn list_partitions(&mut self, cx: &mut StepContext<'_>, requester: ListedFor) {
        for cell in 0..self.cells.count() {
            self.list_partitions_of(CellId(cell), requester, cx.out);
        }
        let unflushed = self
            .cells
            .iter()
            .flat_map(|(_, replica)| replica.store().unflushed_partitions())
            .collect();
        self.notify_rebalancing(cx, rebalancing::Input::Listed(unflushed));
    }

    /// Asks a store for the partitions that have rows. A store that has failed does not respond.
    fn list_partitions_of(&mut self, cell: CellId, requester: ListedFor, out: &mut Vec<Effect>) {
        if self.cells.get(cell).store().is_serving() {
            let waiting = self.routing.lists.0.or_default(&cell);
            waiting.push_back(requester);
            if waiting.len() == 1 {
                self.read_partitions(cell, out);
            }
        }
    }

    /// Returns the module for which a store has listed its partitions, and requests the next list.
    pub(super) fn take_listed_for(
        &mut self,
        cell: CellId,
        out: &mut Vec<Effect>,
    ) -> Option<ListedFor> {
        let waiting = self.routing.lists.0.get_mut(&cell)?;
        let requester = waiting.pop_front();
        if !waiting.is_empty() {
            self.read_partitions(cell, out);
        }
        requester
    }

    fn read_partitions(&mut self, cell: CellId, out: &mut Vec<Effect>) {
        self.cells.run_store(cell, out, |store, effects| store.list_partitions(effects));
    }

    /// Tells rebalancing of the drop that a store continues after it was opened.
    pub(super) fn note_resumed_drop(&mut self, cx: &mut StepContext<'_>, cell: CellId) {
        let resumed = self.cells.get(cell).store().dropping().next();
        if let Some((id, partition)) = resumed {
            self.notify_rebalancing(cx, rebalancing::Input::Dropping { cell, id, partition });
        }
    }

    fn drop_partition(&mut self, cx: &mut StepContext<'_>, partition: Partition) {
        let mut effects = Vec::new();
        let (cell, replica) = self.cells.of(partition);
        let extent = Extent { partition, keyspace: None };
        if let Some(id) = replica.store_mut().drop_rows(extent, Lsn(u64::MAX), &mut effects) {
            self.notify_rebalancing(cx, rebalancing::Input::Dropping { cell, id, partition });
        }
        cx.store(cell, effects);
    }
}

fn view_of<'a>(
    me: NodeId,
    cluster: &'a ClusterState,
    cells: &Cells,
    directory_check: &DirectoryCheck<PeerTag>,
) -> RebalancingView<'a> {
    RebalancingView {
        me,
        incarnation: cells.incarnation(),
        metadata: &cluster.metadata,
        rings: cluster.rings.as_ref(),
        replaced: &cluster.replaced,
        gossip: &cluster.peers.gossip,
        alive: &cluster.peers.alive,
        suspects: &cluster.peers.suspects,
        is_renewing: cells.is_renewing(),
        is_proven: directory_check.is_proven(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::rig::Rig;

    #[test]
    fn a_store_reads_one_list_of_partitions_at_a_time() {
        let mut node = Rig::start(1).node;
        let mut out = Vec::new();
        node.list_partitions_of(CellId::HOME, ListedFor::Gc, &mut out);
        node.list_partitions_of(CellId::HOME, ListedFor::Rebalancing, &mut out);
        assert_eq!(out.len(), 1);
        for requester in [ListedFor::Gc, ListedFor::Rebalancing] {
            assert_eq!(
                (node.take_listed_for(CellId::HOME, &mut out), out.len()),
                (Some(requester), 2)
            );
        }
    }
}
