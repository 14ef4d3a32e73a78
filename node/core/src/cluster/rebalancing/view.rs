//! The parts of the node that `Rebalancing` reads, and the facts about holders that follow from
//! them alone.

use std::collections::{BTreeMap, BTreeSet};

use shoal_gossip::Gossip;
use shoal_protocol::id::{Actor, NodeId, Partition, ReplicationClass};
use shoal_protocol::peer::StoreGeneration;
use shoal_storage::is_hint_partition;

use super::pulls::{Drawbacks, PartitionPull};
use crate::cluster::metadata::ClusterMetadata;
use crate::cluster::ring::{ReplicaSet, Ring, Rings, partitions};
use crate::rules::Rule;

pub(crate) struct RebalancingView<'a> {
    pub(crate) me: NodeId,
    /// The durable incarnation of the store.
    pub(crate) incarnation: Actor,
    pub(crate) metadata: &'a ClusterMetadata,
    /// The rings of the active layouts; `None` until there is a layout.
    pub(crate) rings: Option<&'a Rings>,
    /// The newest store generation of each holder that is catching up.
    pub(crate) replaced: &'a BTreeMap<NodeId, StoreGeneration>,
    pub(crate) gossip: &'a Gossip,
    /// Nodes that can be reached.
    pub(crate) alive: &'a BTreeSet<NodeId>,
    /// Nodes that gossip suspects to be down.
    pub(crate) suspects: &'a BTreeSet<NodeId>,
    /// Whether a store waits for a new incarnation to become durable.
    pub(crate) is_renewing: bool,
    /// Whether other nodes have confirmed that the data directory is not an outdated copy.
    pub(crate) is_confirmed: bool,
}

impl RebalancingView<'_> {
    /// Returns the replication classes of all keyspaces, also of those that are only proposed.
    pub(super) fn classes(&self) -> BTreeSet<ReplicationClass> {
        self.metadata.state().classes()
    }

    /// Returns all partitions that this node holds under a layout, each with its replica set.
    pub(super) fn held<'a>(
        &'a self,
        ring: &'a Ring,
    ) -> impl Iterator<Item = (Partition, ReplicaSet<'a>)> + 'a {
        let all = self.classes().into_iter().flat_map(partitions);
        all.filter_map(move |partition| Some((partition, ring.set_of(partition, self.me)?)))
    }

    /// Returns the pull from `needed` other holders of a set, or from all that are left.
    pub(super) fn pull(
        &self,
        partition: Partition,
        set: ReplicaSet<'_>,
        needed: usize,
        is_source: impl Fn(NodeId) -> bool,
    ) -> PartitionPull {
        let sources = set
            .primaries
            .iter()
            .copied()
            .filter(|node| *node != self.me && is_source(*node))
            .collect();
        self.preferring_intact(
            set,
            PartitionPull { partition, sources, needed: needed.min(self.others_left(set)) },
        )
    }

    /// Returns the number of other holders that were not given up as lost.
    fn others_left(&self, set: ReplicaSet<'_>) -> usize {
        let holders = set.primaries.iter();
        let state = self.metadata.state();
        holders.filter(|node| **node != self.me && !state.is_given_up(**node)).count()
    }

    /// Returns whether this store may pull from `source`. If it replaced another store, the source
    /// must have met it first.
    pub(super) fn knows_this_store(&self, source: NodeId) -> bool {
        !self.replaced.contains_key(&self.me) || self.metadata.has_met(source)
    }

    /// Returns whether this store has met enough other holders of a partition, under every active
    /// layout that lists it.
    pub(super) fn has_met_owners(&self, partition: Partition) -> bool {
        let Some(rings) = self.rings else { return false };
        let mut own_sets = rings.iter().filter_map(|ring| ring.set_of(partition, self.me));
        !self.is_renewing
            && self.metadata.store_generation().is_some()
            && own_sets.all(|set| self.has_met_enough(set))
    }

    /// Returns whether this store has met N - W + 1 other holders (`ClusterMetadata::has_met`).
    /// Every write quorum then includes one that knows of this store, and whose ack voids an ack of
    /// the lost one. With W = 1 there are only N - 1 others, and all are needed.
    pub(super) fn has_met_enough(&self, set: ReplicaSet<'_>) -> bool {
        let met = set
            .primaries
            .iter()
            .filter(|node| **node != self.me && self.metadata.has_met(**node))
            .count();
        met >= set.numbers.pulls_of_others().min(self.others_left(set))
    }

    /// Returns whether a node is neither catching up nor given up.
    pub(super) fn is_complete(&self, node: NodeId) -> bool {
        !self.replaced.contains_key(&node) && !self.metadata.state().is_given_up(node)
    }

    /// Returns whether so many in the set of `holder` lost their stores that the complete ones
    /// cannot restore a partition. Then the other holders show each other what they have left.
    /// Otherwise all of them would wait for ever.
    pub(super) fn is_short_of_holders(&self, partition: Partition, holder: NodeId) -> bool {
        let Some(rings) = self.rings else { return false };
        rings.iter().any(|ring| {
            let set = ring
                .set_of(partition, holder)
                .unwrap_or_else(|| ring.own_set(partition, rings.region_of(holder)));
            ring.is_short(partition, set, |node| self.is_complete(node))
        })
    }

    /// Returns whether this store may be pulled from while it is catching up. The other holders
    /// must know that it has lost data, or they would take it for complete.
    pub(super) fn may_serve_partial_data(&self, partition: Partition) -> bool {
        self.is_short_of_holders(partition, self.me) && self.has_met_owners(partition)
    }

    /// Returns whether this node no longer owns a partition. Partitions of hints never move. Nor
    /// does a partition that has no owner in the target layout, because its data could go nowhere.
    pub(super) fn has_moved_out(&self, partition: Partition) -> bool {
        let Some(rings) = self.rings else { return false };
        let me = self.me;
        let is_owner = if Rule::PastOwner.is_broken() {
            rings.target().preference(partition).is_primary(me)
        } else {
            rings.is_owner(me, partition)
        };
        let is_held = is_owner || rings.target().preference(partition).primaries.is_empty();
        !is_hint_partition(partition) && !is_held
    }

    /// Returns the reasons to prefer other sources to a node.
    pub(super) fn drawbacks(&self, node: NodeId) -> Drawbacks {
        Drawbacks {
            is_unreachable: !self.alive.contains(&node),
            is_catching_up: self.replaced.contains_key(&node),
            is_suspect: self.suspects.contains(&node),
        }
    }
}
