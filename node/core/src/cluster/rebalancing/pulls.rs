//! Chooses the nodes to pull partitions from, and notes the progress.
//!
//! Shape: a `PartitionPull` takes a partition from several of its sources. All pulls that a step of
//! rebalancing needs begin together, and the step is checked again when the last of them is done.
//! So the cost of a completed pull does not grow with their number.
//! Invariants: a completed pull counts until its source gets another store. That store may have
//! taken writes since, which would otherwise never be pulled. A source that cannot deliver a
//! partition is avoided while another one can be asked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::{Actor, NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

/// A partition, and how many of its sources in one replica set it must be pulled from.
#[derive(Clone, Debug)]
pub(super) struct PartitionPull {
    pub(super) partition: Partition,
    pub(super) sources: Vec<NodeId>,
    pub(super) needed: usize,
}

/// The reason for a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PullPurpose {
    /// The partition comes in from an older layout.
    Incoming,
    /// An earlier store of this node is gone.
    Recovery,
}

/// All pulls of this node's store.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// Completed pulls for the present target.
    incoming: Pulled,
    /// Completed pulls of this store for any target.
    recovered: Pulled,
    /// Pending pulls.
    wanted: BTreeSet<PullSource>,
    /// The steps that are not complete, each with the pulls that it still needs.
    missing: Vec<(PullPurpose, SortedMap<Partition, Vec<PartitionPull>>)>,
    /// The partitions whose replica set has been short of complete holders.
    refilled: BTreeSet<(PullPurpose, Partition)>,
    /// The newest store of each member. Completed pulls count only for these stores.
    stores: BTreeMap<NodeId, Actor>,
    /// Sources that could not deliver a partition, each with the time until which others are
    /// preferred.
    avoided: SortedMap<PullSource, Instant>,
}

/// Reasons to prefer other sources to a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Drawbacks {
    /// The node cannot be reached.
    pub(super) is_unreachable: bool,
    pub(super) is_catching_up: bool,
    /// Gossip suspects the node to be down.
    pub(super) is_suspect: bool,
}

/// A partition, and a node that has it.
pub(super) type PullSource = (Partition, NodeId);

/// The nodes from which each partition was pulled.
type Pulled = SortedMap<Partition, BTreeSet<NodeId>>;

impl PartitionPull {
    /// Returns from how many further sources the partition must be pulled.
    fn missing(&self, pulled: &Pulled) -> usize {
        let done =
            self.sources.iter().filter(|node| is_from(pulled, (self.partition, **node))).count();
        self.needed.saturating_sub(done)
    }
}

fn is_from(pulled: &Pulled, source: PullSource) -> bool {
    let (partition, node) = source;
    pulled.get(&partition).is_some_and(|from| from.contains(&node))
}

impl Pulls {
    /// Returns the pulls that still count for another target. Incoming partitions must be pulled
    /// again, because more may have been written in between.
    pub(super) fn for_new_target(mut self) -> Self {
        self.refilled.retain(|(purpose, _)| *purpose == PullPurpose::Recovery);
        Self {
            recovered: self.recovered,
            refilled: self.refilled,
            stores: self.stores,
            ..Self::default()
        }
    }

    /// Returns whether a partition must be pulled from the other replica sets, too. That stays so
    /// when the neighbours have caught up, because the earlier pulls from them brought only what
    /// they had left.
    pub(super) fn needs_refill(
        &mut self,
        purpose: PullPurpose,
        partition: Partition,
        is_short: bool,
    ) -> bool {
        if is_short {
            self.refilled.insert((purpose, partition));
        }
        self.refilled.contains(&(purpose, partition))
    }

    /// Returns the number of pending pulls, and the number of all pulls for the present target.
    pub(super) fn counts(&self) -> (u64, u64) {
        let done: usize = self.incoming.values().map(BTreeSet::len).sum();
        (self.wanted.len() as u64, (self.wanted.len() + done) as u64)
    }

    /// Sets the newest store of each member. Returns whether any store was replaced; completed
    /// pulls from such a store no longer count.
    pub(super) fn set_stores(&mut self, stores: BTreeMap<NodeId, Actor>) -> bool {
        let before = std::mem::replace(&mut self.stores, stores);
        let is_replaced = |(node, store): &(NodeId, Actor)| {
            self.stores.get(node).is_some_and(|newest| newest != store)
        };
        let replaced: BTreeSet<NodeId> =
            before.into_iter().filter(is_replaced).map(|(node, _)| node).collect();
        if replaced.is_empty() {
            return false;
        }
        for from in self.incoming.values_mut().chain(self.recovered.values_mut()) {
            from.retain(|node| !replaced.contains(node));
        }
        self.wanted.clear();
        true
    }

    /// Begins a check, in which each incomplete step calls `need` again.
    pub(super) fn begin(&mut self, now: Instant) {
        self.missing.clear();
        self.avoided.retain(|_, until| *until > now);
    }

    /// Notes the pulls that a step needs, and adds the sources to ask now to `wanted`, starting
    /// with the best ones. Returns whether no pull is missing.
    pub(super) fn need(
        &mut self,
        purpose: PullPurpose,
        pulls: Vec<PartitionPull>,
        drawbacks: impl Fn(NodeId) -> Drawbacks,
        wanted: &mut BTreeSet<PullSource>,
    ) -> bool {
        let mut missing: SortedMap<Partition, Vec<PartitionPull>> = SortedMap::new();
        for pull in pulls.into_iter().filter(|pull| pull.missing(self.pulled_for(purpose)) > 0) {
            missing.or_insert_with(pull.partition, Vec::new).push(pull);
        }

        for pull in missing.values().flatten() {
            let pulled = self.pulled_for(purpose);
            let mut left: Vec<PullSource> =
                pull.sources.iter().map(|node| (pull.partition, *node)).collect();
            left.retain(|source| !is_from(pulled, *source));

            // The worst drawback comes first in the key. Among equals, a pull that is running is
            // kept.
            left.sort_by_key(|source| {
                let Drawbacks { is_unreachable, is_catching_up, is_suspect } = drawbacks(source.1);
                (
                    is_unreachable,
                    self.avoided.contains_key(source),
                    is_catching_up,
                    is_suspect,
                    !self.wanted.contains(source),
                )
            });
            wanted.extend(left.into_iter().take(pull.missing(pulled)));
        }

        let has_all = missing.is_empty();
        if !has_all {
            self.missing.push((purpose, missing));
        }
        has_all
    }

    /// Sets the pending pulls. Returns whether they have changed.
    pub(super) fn want(&mut self, wanted: &BTreeSet<PullSource>) -> bool {
        let is_new = self.wanted != *wanted;
        self.wanted.clone_from(wanted);
        is_new
    }

    /// Notes a completed pull. Returns whether it was the last one that a step needed.
    pub(super) fn done(&mut self, source: PullSource) -> bool {
        if !self.wanted.remove(&source) {
            return false;
        }
        let (partition, node) = source;
        self.incoming.or_default(&partition).insert(node);
        self.recovered.or_default(&partition).insert(node);
        let mut has_all = false;
        for (purpose, pulls) in &mut self.missing {
            let pulled =
                if *purpose == PullPurpose::Incoming { &self.incoming } else { &self.recovered };
            if pulls
                .get(&partition)
                .is_some_and(|sets| sets.iter().all(|pull| pull.missing(pulled) == 0))
            {
                pulls.remove(&partition);
                has_all |= pulls.is_empty();
            }
        }
        has_all
    }

    /// Notes that a source could not deliver a partition. Returns whether another source can be
    /// asked.
    pub(super) fn failed(&mut self, now: Instant, source: PullSource) -> bool {
        if !self.wanted.contains(&source) {
            return false;
        }
        self.avoided.insert(source, now + AVOIDED_FOR);
        let (partition, _) = source;
        let is_requested =
            |other| self.wanted.contains(&other) || self.avoided.contains_key(&other);
        self.missing.iter().any(|(purpose, pulls)| {
            let pulled = self.pulled_for(*purpose);
            let is_left = |node: &NodeId| {
                !is_requested((partition, *node)) && !is_from(pulled, (partition, *node))
            };
            pulls
                .get(&partition)
                .is_some_and(|sets| sets.iter().flat_map(|pull| &pull.sources).any(is_left))
        })
    }

    fn pulled_for(&self, purpose: PullPurpose) -> &Pulled {
        match purpose {
            PullPurpose::Incoming => &self.incoming,
            PullPurpose::Recovery => &self.recovered,
        }
    }
}

/// How long other sources are preferred to one that has failed. Guess: long enough to pull a
/// partition from another one. With less, the pull could switch back to the failing source; with
/// more, a source that has recovered would stay unused.
const AVOIDED_FOR: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    const NOW: Instant = Instant(1_000_000);

    fn partition(index: u16) -> Partition {
        Partition { class: ReplicationClass::new(3, 0, 3), index }
    }

    /// Needs each of these partitions from one of these nodes.
    fn need(pulls: &mut Pulls, partitions: &[u16], sources: &[u64]) -> BTreeSet<PullSource> {
        let sources: Vec<NodeId> = sources.iter().copied().map(NodeId).collect();
        let pull = |index: &u16| PartitionPull {
            partition: partition(*index),
            sources: sources.clone(),
            needed: 1,
        };
        let needed = partitions.iter().map(pull).collect();
        let mut wanted = BTreeSet::new();
        pulls.begin(NOW);
        let has_all =
            pulls.need(PullPurpose::Incoming, needed, |_| Drawbacks::default(), &mut wanted);
        assert_eq!(has_all, wanted.is_empty());
        pulls.want(&wanted);
        wanted
    }

    #[test]
    fn a_step_is_checked_again_only_when_its_last_pull_is_done() {
        let mut pulls = Pulls::default();
        let wanted = need(&mut pulls, &[1, 2, 3], &[7]);
        let looked_at: Vec<bool> = wanted.iter().map(|source| pulls.done(*source)).collect();
        assert_eq!(looked_at, [false, false, true]);
        assert_eq!((need(&mut pulls, &[1, 2, 3], &[7]).len(), pulls.counts()), (0, (0, 3)));
    }

    #[test]
    fn only_pulls_from_a_replaced_store_are_repeated() {
        let mut pulls = Pulls::default();
        let stores =
            |seventh| BTreeMap::from([(NodeId(7), Actor(seventh)), (NodeId(8), Actor(80))]);
        assert!(!pulls.set_stores(stores(70)));
        assert!(need(&mut pulls, &[1], &[7]).into_iter().all(|source| pulls.done(source)));
        assert!(need(&mut pulls, &[2], &[8]).into_iter().all(|source| pulls.done(source)));
        assert!(!pulls.set_stores(stores(70)) && pulls.set_stores(stores(71)));
        assert_eq!(need(&mut pulls, &[1], &[7]), BTreeSet::from([(partition(1), NodeId(7))]));
        assert_eq!(need(&mut pulls, &[2], &[8]), BTreeSet::new());
    }

    #[test]
    fn a_source_that_cannot_deliver_a_partition_is_avoided_while_another_has_it() {
        let mut pulls = Pulls::default();
        let from = |node| BTreeSet::from([(partition(1), NodeId(node))]);
        assert_eq!(need(&mut pulls, &[1], &[7, 8]), from(7));
        assert!(pulls.failed(NOW, (partition(1), NodeId(7))));
        assert_eq!(need(&mut pulls, &[1], &[7, 8]), from(8));
        assert!(!pulls.failed(NOW, (partition(1), NodeId(8))), "there is no other source");
        assert_eq!(
            need(&mut pulls, &[2], &[7, 8]),
            BTreeSet::from([(partition(2), NodeId(7))]),
            "others it may have"
        );
        pulls.begin(NOW + AVOIDED_FOR);
        assert_eq!(need(&mut pulls, &[1], &[7, 8]), from(7));
    }

    #[test]
    fn a_partition_needs_its_sources_in_each_replica_set() {
        let mut pulls = Pulls::default();
        let mut wanted = BTreeSet::new();
        let pull = |nodes: [u64; 3]| PartitionPull {
            partition: partition(1),
            sources: nodes.map(NodeId).into(),
            needed: 2,
        };
        pulls.need(
            PullPurpose::Incoming,
            vec![pull([1, 2, 3]), pull([4, 5, 6])],
            |_| Drawbacks::default(),
            &mut wanted,
        );
        pulls.want(&wanted);
        assert_eq!(
            [4, 5, 1, 2].map(|node| pulls.done((partition(1), NodeId(node)))),
            [false, false, false, true]
        );
    }

    #[test]
    fn a_refill_lasts_as_long_as_the_pulls_of_remains_count() {
        let mut pulls = Pulls::default();
        let purposes = [PullPurpose::Incoming, PullPurpose::Recovery];
        for purpose in purposes {
            assert_eq!(
                [false, true, false].map(|is_short| pulls.needs_refill(
                    purpose,
                    partition(1),
                    is_short
                )),
                [false, true, true]
            );
        }
        let mut pulls = pulls.for_new_target();
        assert_eq!(
            purposes.map(|purpose| pulls.needs_refill(purpose, partition(1), false)),
            [false, true]
        );
    }
}
