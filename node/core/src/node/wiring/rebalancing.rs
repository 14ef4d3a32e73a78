//! Connects `crate::cluster::rebalancing` with repair, the cluster metadata and this node's store.

use std::collections::{BTreeSet, VecDeque};

use shoal_gossip::Input as GossipInput;
use shoal_protocol::id::{Actor, Lsn, NodeId, Partition};
use shoal_protocol::time::Now;
use shoal_storage::Extent;

use crate::cluster::directory_check::DirectoryCheck;
use crate::cluster::metadata::MetadataState;
use crate::cluster::rebalancing::{self, RebalancingView};
use crate::cluster::ring::Rings;
use crate::decommission;
use crate::node::cluster::ClusterState;
use crate::node::step::StepContext;
use crate::node::{Effect, Node, PeerTag};
use crate::repair::RepairInput;

/// The part of the node that asked the store to list its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListedFor {
    Rebalancing,
    Gc,
}

/// The modules that wait for the store to list its partitions. The store reads one list at a time:
/// reads can end in any order, and a module must not get a list that was begun before its request,
/// because that could lack a partition.
#[derive(Debug, Default)]
pub(crate) struct PendingLists(VecDeque<ListedFor>);

impl PendingLists {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Node {
    /// Passes an input to rebalancing, and delivers everything that follows from it.
    pub(crate) fn run_rebalancing(
        &mut self,
        now: Now,
        input: rebalancing::Input,
        out: &mut Vec<Effect>,
    ) {
        let mut cx = self.begin_step(now, out);
        self.notify_rebalancing(&mut cx, input);
        self.end_step(cx);
    }

    /// Passes an input to rebalancing, and performs the effects.
    pub(crate) fn notify_rebalancing(
        &mut self,
        cx: &mut StepContext<'_>,
        input: rebalancing::Input,
    ) {
        let mut effects = Vec::new();
        let view = view_of(
            self.config.node,
            &self.cluster,
            self.incarnation(),
            self.renewal.is_some(),
            &self.directory_check,
        );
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
                    if let Some(held) = self.held_data_if_changed() {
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

    pub(crate) fn rebalancing_view(&self) -> RebalancingView<'_> {
        view_of(
            self.config.node,
            &self.cluster,
            self.incarnation(),
            self.renewal.is_some(),
            &self.directory_check,
        )
    }

    /// Returns whether this node has all its data.
    pub(crate) fn is_synced(&self) -> bool {
        self.rebalancing.is_synced(&self.rebalancing_view())
    }

    /// Returns whether this node has, or may have, data of partitions that have moved to other
    /// nodes, which these still lack.
    pub(crate) fn has_leftovers(&self) -> bool {
        let is_searching = self.routing.lists.0.contains(&ListedFor::Rebalancing);
        is_searching || !self.rebalancing.unsynced_leftovers().is_empty()
    }

    /// Finds the partitions of which the store has rows. Those in the memtables are reported at
    /// once, and those on disk when the store has read them.
    pub(crate) fn list_partitions(&mut self, cx: &mut StepContext<'_>, requester: ListedFor) {
        self.request_list(requester, cx.out);
        let unflushed = self.replica.store().unflushed_partitions().collect();
        self.notify_rebalancing(cx, rebalancing::Input::Listed(unflushed));
    }

    /// Asks the store for the partitions that have rows. A store that has failed does not respond.
    fn request_list(&mut self, requester: ListedFor, out: &mut Vec<Effect>) {
        if self.replica.store().is_serving() {
            let waiting = &mut self.routing.lists.0;
            waiting.push_back(requester);
            if waiting.len() == 1 {
                self.read_partitions(out);
            }
        }
    }

    /// Returns the module for which the store has listed its partitions, and requests the next
    /// list.
    pub(crate) fn take_listed_for(&mut self, out: &mut Vec<Effect>) -> Option<ListedFor> {
        let waiting = &mut self.routing.lists.0;
        let requester = waiting.pop_front();
        if !waiting.is_empty() {
            self.read_partitions(out);
        }
        requester
    }

    fn read_partitions(&mut self, out: &mut Vec<Effect>) {
        self.run_store(out, |store, effects| store.list_partitions(effects));
    }

    /// Tells rebalancing of the deletion of a partition that the store continues after it was
    /// opened.
    pub(crate) fn note_resumed_drop(&mut self, cx: &mut StepContext<'_>) {
        let resumed = self.replica.store().dropping().next();
        if let Some((id, partition)) = resumed {
            self.notify_rebalancing(cx, rebalancing::Input::Dropping { id, partition });
        }
    }

    fn drop_partition(&mut self, cx: &mut StepContext<'_>, partition: Partition) {
        let mut effects = Vec::new();
        let extent = Extent { partition, keyspace: None };
        if let Some(id) = self.replica.store_mut().drop_rows(extent, Lsn(u64::MAX), &mut effects) {
            self.notify_rebalancing(cx, rebalancing::Input::Dropping { id, partition });
        }
        cx.store(effects);
    }
}

fn view_of<'a>(
    me: NodeId,
    cluster: &'a ClusterState,
    incarnation: Actor,
    is_renewing: bool,
    directory_check: &DirectoryCheck<PeerTag>,
) -> RebalancingView<'a> {
    RebalancingView {
        me,
        incarnation,
        metadata: &cluster.metadata,
        rings: cluster.rings.as_ref(),
        replaced: &cluster.replaced,
        gossip: &cluster.peers.gossip,
        alive: &cluster.peers.alive,
        suspects: &cluster.peers.suspects,
        is_renewing,
        is_confirmed: directory_check.is_confirmed(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::rig::Rig;

    #[test]
    fn a_store_reads_one_list_of_partitions_at_a_time() {
        let mut node = Rig::start().node;
        let mut out = Vec::new();
        node.request_list(ListedFor::Gc, &mut out);
        node.request_list(ListedFor::Rebalancing, &mut out);
        assert_eq!(out.len(), 1);
        for requester in [ListedFor::Gc, ListedFor::Rebalancing] {
            assert_eq!((node.take_listed_for(&mut out), out.len()), (Some(requester), 2));
        }
    }
}
