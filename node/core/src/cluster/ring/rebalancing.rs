//! The rebalancing from an older layout to the target: which node pulls which partition, and when the older
//! layout can be retired.
//!
//! Shape: `RebalancingStep` has two rings. If the same stores hold a partition under both, every quorum under one is a
//! quorum under the other, and nothing moves. Otherwise each new holder pulls the partition from P old ones.
//! The older layout can be retired when, for every partition, F old holders are fenced and S new ones are
//! synced (see `Numbers`), among them every *receiver*: a new holder that is no old one.
//! Also, a majority of its members must be fenced: then the node that retires it
//! knows every keyspace acknowledged under it.
//! Source: docs/design/layouts.md#rebalancing. A layout is retired as a whole
//! (docs/decisions/0019).
//! Invariant: reachability of nodes plays no role here.

use std::collections::BTreeSet;

use shoal_protocol::id::{NodeId, Partition, ReplicationClass};
use shoal_storage::rules::Rule;

use super::{Ring, partitions};

/// The rebalancing from an older layout to the target.
#[derive(Clone, Copy, Debug)]
pub struct RebalancingStep<'a> {
    /// Ring of the older layout.
    pub from: &'a Ring,
    /// Ring of the target.
    pub to: &'a Ring,
}

/// Progress of the members' newest stores.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// Nodes that know the target durably.
    pub fenced: BTreeSet<NodeId>,
    /// Nodes that have pulled everything of a replication class that they must hold, from the older layout.
    pub synced: BTreeSet<(NodeId, ReplicationClass)>,
    /// Nodes whose store is lost for ever. No count waits for them.
    pub gone: BTreeSet<NodeId>,
}

impl Evidence {
    /// Returns whether `needed` of these nodes satisfy `has`, or all of them that are not gone.
    fn suffices(&self, nodes: &[NodeId], needed: usize, has: impl Fn(&NodeId) -> bool) -> bool {
        let there = nodes.iter().filter(|node| !self.gone.contains(node));
        let (there, having) = there.fold((0, 0), |(there, having), node| (there + 1, having + usize::from(has(node))));
        having >= needed.min(there)
    }
}

impl RebalancingStep<'_> {
    /// Returns whether the new holders must pull a partition.
    #[must_use]
    pub fn moves(&self, partition: Partition) -> bool {
        let holders = |ring: &Ring| {
            let store = |node: &NodeId| (*node, ring.layout().stores().get(node).copied());
            let mut holders: Vec<_> = ring.preference(partition).primaries.iter().map(store).collect();
            holders.sort_unstable();
            holders
        };
        self.from.numbers(partition.class) != self.to.numbers(partition.class) || holders(self.from) != holders(self.to)
    }

    /// Returns the partitions of a replication class that a node must pull.
    pub fn incoming(&self, class: ReplicationClass, node: NodeId) -> impl Iterator<Item = Partition> + '_ {
        partitions(class)
            .filter(move |partition| self.to.preference(*partition).is_primary(node) && self.moves(*partition))
    }

    /// Returns whether the older layout can be retired, given the replication classes of all keyspaces.
    pub fn is_over(&self, classes: impl IntoIterator<Item = ReplicationClass>, evidence: &Evidence) -> bool {
        let layout = self.from.layout();
        // If two nodes are given weight 0 at the same time, the target can be empty. Then the older layout
        // stays.
        !self.to.layout().members().is_empty()
            && evidence.suffices(layout.members(), layout.majority(), |node| evidence.fenced.contains(node))
            && classes.into_iter().flat_map(partitions).all(|partition| self.is_done(partition, evidence))
    }

    fn is_done(&self, partition: Partition, evidence: &Evidence) -> bool {
        let class = partition.class;
        let (old, new) = (&self.from.preference(partition).primaries, &self.to.preference(partition).primaries);
        let is_synced = |node: &NodeId| evidence.synced.contains(&(*node, class));
        // Concurrent changes can leave an area without members. Its data must then stay where it is.
        if new.is_empty() {
            return old.iter().all(|node| evidence.gone.contains(node));
        }
        // TODO(gmove): count in each replica set.
        // This rule would hide most histories in which S is too small.
        let awaits_receivers = !Rule::EveryReceiver.is_broken() && !Rule::Syncs.is_broken();
        if awaits_receivers && !evidence.suffices(new, new.len(), |node| old.contains(node) || is_synced(node)) {
            return false;
        }
        evidence.suffices(old, self.from.numbers(class).fences(), |node| evidence.fenced.contains(node))
            && (!self.moves(partition) || evidence.suffices(new, self.to.numbers(class).syncs(), is_synced))
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{Actor, PARTITIONS_COUNT};
    use shoal_protocol::layout::{Intent, Layout, NodeRole, StoreMark};

    use super::*;

    const CLASS: ReplicationClass = ReplicationClass::new(3, 0, 0);

    /// Creates a layout of nodes 1 to `count`. Each store has the number of its node, except the store of
    /// `renewed`.
    fn ring(count: u64, renewed: Option<u64>) -> Ring {
        let nodes = (1..=count).map(|n| (NodeId(n), NodeRole::active("z"))).collect();
        let store = |n| match renewed == Some(n) {
            true => StoreMark { generation: 1, incarnation: Actor(n + 100) },
            false => StoreMark::first(Actor(n)),
        };
        Ring::new(Layout::new(Intent::of(nodes), (1..=count).map(|n| (NodeId(n), store(n))).collect()))
    }

    fn is_over(step: RebalancingStep<'_>, fenced: &[u64], synced: &[u64]) -> bool {
        step.is_over([CLASS], &evidence(fenced, synced, &[]))
    }

    fn evidence(fenced: &[u64], synced: &[u64], gone: &[u64]) -> Evidence {
        Evidence {
            fenced: fenced.iter().copied().map(NodeId).collect(),
            synced: synced.iter().map(|&node| (NodeId(node), CLASS)).collect(),
            gone: gone.iter().copied().map(NodeId).collect(),
        }
    }

    #[test]
    fn only_partitions_moved_by_a_join_are_pulled() {
        let (three, four) = (ring(3, None), ring(4, None));
        let step = RebalancingStep { from: &three, to: &four };
        let moved: Vec<usize> = (1..=4).map(|n| step.incoming(CLASS, NodeId(n)).count()).collect();
        // Each partition that the fourth node takes over is pulled by all three of its new holders, so that a
        // quorum has it.
        let fourth = moved[3];
        assert!((150..=220).contains(&fourth), "{moved:?}");
        assert_eq!(moved.iter().sum::<usize>(), 3 * fourth);
        let same = RebalancingStep { from: &three, to: &three };
        assert!((1..=3).all(|n| same.incoming(CLASS, NodeId(n)).next().is_none()));
    }

    #[test]
    fn a_layout_is_retired_when_enough_old_holders_are_fenced_and_enough_new_ones_synced() {
        let (three, four) = (ring(3, None), ring(4, None));
        let step = RebalancingStep { from: &three, to: &four };
        assert!(!is_over(step, &[1], &[1, 2, 3, 4]));
        assert!(is_over(step, &[1, 2], &[1, 2, 3, 4]));
        assert!(is_over(step, &[1, 3], &[1, 2, 4]), "a holder that receives nothing may be missing");
        assert!(!is_over(step, &[1, 2, 3], &[1, 2, 3]), "a receiver may not");
        assert!(!is_over(step, &[1, 2, 3], &[1, 4]));
        assert!(!is_over(step, &[4, 1], &[1, 2, 3, 4]), "the fence of a new holder does not count");
    }

    #[test]
    fn a_renewed_store_pulls_again_and_retiring_a_layout_without_keyspaces_needs_a_majority() {
        let (before, after) = (ring(3, None), ring(3, Some(2)));
        let step = RebalancingStep { from: &before, to: &after };
        let holders: BTreeSet<u64> =
            (1..=3).filter(|n| step.incoming(CLASS, NodeId(*n)).count() == usize::from(PARTITIONS_COUNT)).collect();
        assert_eq!(holders, BTreeSet::from([1, 2, 3]));
        assert!(!step.is_over([], &evidence(&[], &[1, 2, 3], &[])));
        assert!(step.is_over([], &evidence(&[1, 2], &[], &[])));
    }

    #[test]
    fn lost_stores_are_not_waited_for() {
        let (three, two) = (ring(3, None), ring(2, None));
        let step = RebalancingStep { from: &three, to: &two };
        assert!(!step.is_over([CLASS], &evidence(&[1], &[1], &[])));
        assert!(!step.is_over([CLASS], &evidence(&[1], &[1], &[3])), "two holders are left");
        assert!(step.is_over([CLASS], &evidence(&[1], &[1], &[2, 3])));
    }
}
