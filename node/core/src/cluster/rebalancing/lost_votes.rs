//! Finds the partitions of which so many holders have lost their data that acknowledged writes may
//! be gone.
//!
//! A holder is *intact* if it still has the store that the target layout names, even if that store
//! was replaced for a while and has come back (`Losses::returned`). With fewer than P intact
//! holders, a write may have been only on the lost disks.
//!
//! Keyspaces that merge go on with what is left. A consistent keyspace cannot: its *votes are
//! lost*, and Paxos could decide a second time, for example grant a lock that is held. Its keys
//! stay unavailable until a disk returns, or an operator accepts the loss.
//!
//! Source: docs/design/layouts.md#when-most-holders-lose-their-data.
//!
//! Invariant: while votes are lost, no layout names the stores that lost them, and none is retired.
//! So these stores do not vote, and every node can see the loss in the cluster metadata.

use std::collections::BTreeSet;

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::layout::StoreMark;
use shoal_protocol::peer::StoreGeneration;

use super::RebalancingView;
use super::pulls::PartitionPull;
use crate::cluster::ring::{ReplicaSet, Rings, partitions};
use crate::rules::Rule;

/// The lost votes that no operator has accepted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LostVotes {
    pub(crate) partitions: BTreeSet<Partition>,
    /// The holders that have lost them.
    pub(crate) nodes: BTreeSet<NodeId>,
}

impl RebalancingView<'_> {
    /// Returns the partitions of consistent keyspaces that have too few intact holders, and the
    /// holders whose loss no operator has accepted.
    pub(super) fn lost_votes(&self, rings: &Rings) -> LostVotes {
        let mut lost = LostVotes::default();
        if self.replaced.is_empty() || Rule::LostVotesNeedConsent.is_broken() {
            return lost;
        }

        let state = self.metadata.state();
        let is_unaccepted = |node: &&NodeId| {
            let is_accepted = self
                .replaced
                .get(node)
                .is_none_or(|store| state.losses().accepted.contains(&store.incarnation));
            !is_accepted && !self.is_intact(**node) && !state.is_given_up(**node)
        };
        let specs = self.metadata.keyspaces().values().map(|info| info.spec);
        let classes: BTreeSet<_> =
            specs.filter(|spec| spec.kind.has_votes()).map(|spec| spec.class).collect();
        for partition in classes.into_iter().flat_map(partitions) {
            let sets = rings.iter().flat_map(|ring| ring.sets(partition));
            for set in sets.filter(|set| are_too_few(*set, |node| self.is_intact(node))) {
                for node in set.primaries.iter().filter(is_unaccepted) {
                    lost.partitions.insert(partition);
                    lost.nodes.insert(*node);
                }
            }
        }
        lost
    }

    /// Limits a pull to the intact sources, if there are enough of them. After a large loss,
    /// incomplete holders serve pulls, too, and must not take the place of a complete one.
    pub(super) fn preferring_intact(
        &self,
        set: ReplicaSet<'_>,
        mut pull: PartitionPull,
    ) -> PartitionPull {
        let others = || set.primaries.iter().filter(|node| **node != self.me);
        let partial = &self.metadata.state().losses().partial;
        let serves_partly = |node: &NodeId| {
            let store = self.replaced.get(node);
            store.is_some_and(|store| {
                partial.contains(&store.incarnation)
                    || self.is_short_of_holders(pull.partition, *node)
            })
        };
        if others().any(serves_partly)
            && others().filter(|node| self.is_intact(**node)).count() >= pull.needed
        {
            pull.sources.retain(|node| self.is_intact(*node));
        }
        pull
    }

    /// Returns whether this store can lack acknowledged writes even after it has caught up. A store
    /// that has come back does not count as complete here: it has all votes, but its temporary
    /// replacement has acknowledged other writes.
    pub(super) fn stays_partial(&self, rings: &Rings) -> bool {
        rings.iter().any(|ring| {
            self.held(ring).any(|(_, set)| are_too_few(set, |node| self.is_named(node)))
        })
    }

    fn is_intact(&self, node: NodeId) -> bool {
        let state = self.metadata.state();
        let has_returned = |(named, newest): (&StoreMark, &StoreGeneration)| {
            state.losses().returned.contains(&(named.incarnation, newest.incarnation))
                && !state.is_given_up(node)
        };
        self.is_named(node)
            || self.named(node).zip(self.replaced.get(&node)).is_some_and(has_returned)
    }

    /// Returns whether a node runs with the store that the target layout names.
    fn is_named(&self, node: NodeId) -> bool {
        let has_named =
            self.replaced.get(&node).is_none_or(|newest| self.named(node) == Some(&newest.mark()));
        has_named && !self.metadata.state().is_given_up(node)
    }

    fn named(&self, node: NodeId) -> Option<&StoreMark> {
        self.metadata.target()?.stores().get(&node)
    }
}

/// Returns whether a write can have been acknowledged without any of the holders that count.
fn are_too_few(set: ReplicaSet<'_>, counts: impl Fn(NodeId) -> bool) -> bool {
    set.primaries.iter().filter(|node| counts(**node)).count() < set.numbers.pulls()
}
