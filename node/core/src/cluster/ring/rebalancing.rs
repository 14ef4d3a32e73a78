//! What must move from an older layout to the target, and when the older layout can be retired.
//!
//! If the same stores hold a partition under both layouts, every quorum under one is a quorum under
//! the other, and nothing moves. Otherwise each new holder pulls the partition from P old ones
//! (`numbers` explains P, F and S). The older layout can be retired when:
//!
//! - for every partition, F old holders are *fenced*: they refuse requests that do not know the
//!   target;
//! - for every partition, S new holders are *synced*: they have pulled it. So has every *receiver*,
//!   a new holder that is not an old one, or the partition would be left with fewer copies;
//! - a majority of its members is fenced. The node that retires it then knows every keyspace that
//!   was created under it, and so overlooks no partition.
//!
//! With regions, all this is counted in each replica set. When the regions of an area change, each
//! new set pulls from every old one.
//!
//! Source: docs/design/layouts.md#rebalancing. A layout is retired as a whole
//! (docs/design/layouts.md#rebalancing).
//!
//! Invariant: it plays no role here which nodes can be reached.

use std::collections::BTreeSet;

use shoal_protocol::id::{NodeId, Partition, ReplicationClass};

use super::{ReplicaSet, Ring, partitions};
use crate::rules::Rule;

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
    /// Nodes that have pulled everything of a replication class that they must hold, from the older
    /// layout.
    pub synced: BTreeSet<(NodeId, ReplicationClass)>,
    /// Nodes whose store is lost for ever. No count waits for them.
    pub gone: BTreeSet<NodeId>,
}

impl Evidence {
    /// Returns whether `needed` of these nodes satisfy `has`. If fewer are left because stores were
    /// lost, all that are left suffice.
    fn suffices(&self, nodes: &[NodeId], needed: usize, has: impl Fn(&NodeId) -> bool) -> bool {
        let mut left_count = 0;
        let mut having_count = 0;
        for node in nodes.iter().filter(|node| !self.gone.contains(node)) {
            left_count += 1;
            having_count += usize::from(has(node));
        }
        having_count >= needed.min(left_count)
    }
}

impl<'a> RebalancingStep<'a> {
    /// Returns the old sets from which the holders of a new set must pull; none if it does not
    /// move.
    fn sources(self, partition: Partition, new: ReplicaSet<'_>) -> Vec<ReplicaSet<'a>> {
        // The area is newer than the old layout, so no data was written under that layout.
        if self.from.predates(partition.class, self.to) {
            return Vec::new();
        }
        let old = self.from.own_set(partition, new.region);
        if self.changes_area(partition) {
            // With other regions, a coordinator may count its quorum in another set than before,
            // and a `global` request needs another majority of the regions. So each new set needs
            // the writes of all old ones. `rule` only tells which test may skip this.
            let rule = if old.region == new.region {
                Rule::StayingRegionsPull
            } else {
                Rule::PullsFromAllRegions
            };
            return if rule.is_broken() { vec![old] } else { self.from.sets(partition).collect() };
        }

        // A node that is listed with another store has lost its data, so it counts as a new holder.
        let stays = |node: &NodeId| {
            old.primaries.contains(node)
                && self.from.layout().stores().get(node) == self.to.layout().stores().get(node)
        };
        if old.numbers == new.numbers && new.primaries.iter().all(stays) {
            Vec::new()
        } else {
            vec![old]
        }
    }

    /// Returns whether the sets have other regions, or another order. The name of a single set does
    /// not matter.
    fn changes_area(self, partition: Partition) -> bool {
        (self.from.sets(partition).len() > 1 || self.to.sets(partition).len() > 1)
            && self.from.regions(partition.class).ne(self.to.regions(partition.class))
    }

    /// Returns the partitions of a replication class that a node must pull, each with the old sets
    /// to pull from.
    pub fn incoming(
        self,
        class: ReplicationClass,
        node: NodeId,
    ) -> impl Iterator<Item = (Partition, Vec<ReplicaSet<'a>>)> {
        partitions(class).filter_map(move |partition| {
            let sources = self.sources(partition, self.to.set_of(partition, node)?);
            (!sources.is_empty()).then_some((partition, sources))
        })
    }

    /// Returns whether the older layout can be retired, given the replication classes of all
    /// keyspaces.
    pub fn is_over(
        &self,
        classes: impl IntoIterator<Item = ReplicationClass>,
        evidence: &Evidence,
    ) -> bool {
        // If two nodes are given weight 0 at the same time, the target can be empty. Then the older
        // layout stays.
        if self.to.layout().members().is_empty() {
            return false;
        }

        let older = self.from.layout();
        if !evidence
            .suffices(older.members(), older.majority(), |node| evidence.fenced.contains(node))
        {
            return false;
        }

        let mut all_partitions = classes.into_iter().flat_map(partitions);
        all_partitions.all(|partition| {
            self.to.sets(partition).all(|new| self.is_done(partition, new, evidence))
        })
    }

    /// Returns whether one replica set of the target no longer needs the older layout for a
    /// partition.
    fn is_done(&self, partition: Partition, new: ReplicaSet<'_>, evidence: &Evidence) -> bool {
        let holders = &self.from.preference(partition).primaries;
        // Concurrent changes can leave an area without members. Its data must then stay where it
        // is.
        if new.primaries.is_empty() {
            return holders.iter().all(|node| evidence.gone.contains(node));
        }

        let is_fenced = |old: &ReplicaSet<'_>| {
            evidence.suffices(old.primaries, old.numbers.fences(), |node| {
                evidence.fenced.contains(node)
            })
        };
        let old = self.from.own_set(partition, new.region);
        let sources = self.sources(partition, new);
        if sources.is_empty() {
            // Nothing moves in this set. In a named region it then needs no fence, or else one
            // region that is down would hold up every change in the others.
            let is_exempt = !old.region.is_empty() && !Rule::OnlyMovingSetsFence.is_broken();
            return is_exempt || is_fenced(&old);
        }

        let is_synced = |node: &NodeId| evidence.synced.contains(&(*node, partition.class));
        let has_received = |node: &NodeId| holders.contains(node) || is_synced(node);
        // A test that lowers S also skips the wait for receivers, which would hide most of the
        // failures that it looks for.
        let skips_receivers = Rule::EveryReceiver.is_broken() || Rule::Syncs.is_broken();
        let skips_syncs = Rule::AllRegionsSync.is_broken()
            && self.changes_area(partition)
            && old.region == new.region;
        sources.iter().all(is_fenced)
            && (skips_receivers
                || evidence.suffices(new.primaries, new.primaries.len(), has_received))
            && (skips_syncs || evidence.suffices(new.primaries, new.numbers.syncs(), is_synced))
    }
}

impl Ring {
    /// Returns whether a set has too few complete holders to restore one that has lost its data.
    ///
    /// A write is only certain to be among P holders. With W = 1 that includes the lost one, so the
    /// set is short and other regions must help. If there is no other region, all remaining holders
    /// count as enough.
    pub(crate) fn is_short(
        &self,
        partition: Partition,
        set: ReplicaSet<'_>,
        is_complete: impl Fn(NodeId) -> bool,
    ) -> bool {
        let needed = if self.sets(partition).len() > 1 {
            set.numbers.pulls()
        } else {
            set.numbers.pulls_of_others()
        };
        set.primaries.iter().filter(|node| is_complete(**node)).count() < needed
    }

    /// Returns the sets from which a holder catches up, each with the number of holders that it
    /// must pull from. That is its own set, and all others too if its own `is_short`.
    pub(crate) fn recovery_sources(
        &self,
        partition: Partition,
        node: NodeId,
        is_short: bool,
    ) -> Vec<(ReplicaSet<'_>, usize)> {
        let (mut own, mut far): (Vec<_>, Vec<_>) =
            self.sets(partition).partition(|set| set.primaries.contains(&node));

        // Unless a test has broken a rule, this only clears `far` if the own set is not short.
        let needs_own = if is_short { Rule::RefillsWithRemains } else { Rule::CatchesUpInRegion };
        if needs_own.is_broken() && !far.is_empty() {
            own.clear();
        } else if !is_short || Rule::RefillsFromAfar.is_broken() {
            far.clear();
        } else if Rule::RefillsFromAllRegions.is_broken() {
            far.truncate(1);
        }

        let own = own.into_iter().map(|set| (set, set.numbers.pulls_of_others()));
        let far = far.into_iter().map(|set| (set, set.numbers.pulls()));
        own.chain(far).collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{Actor, PARTITIONS_COUNT};
    use shoal_protocol::layout::{AreaRecord, Intent, Layout, NodeRole, StoreMark};

    use super::*;

    const CLASS: ReplicationClass = ReplicationClass::new(3, 0, 0);

    /// Creates a layout of nodes 1 to `count`. Each store has the number of its node, except the
    /// store of `renewed`.
    fn ring(count: u64, renewed: Option<u64>) -> Ring {
        let nodes = (1..=count).map(|n| (NodeId(n), NodeRole::active("z"))).collect();
        let store = |n| match renewed == Some(n) {
            true => StoreMark { generation: 1, incarnation: Actor(n + 100) },
            false => StoreMark::first(Actor(n)),
        };
        Ring::new(Layout::new(
            Intent::of(nodes),
            (1..=count).map(|n| (NodeId(n), store(n))).collect(),
        ))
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
        let three = ring(3, None);
        let four = ring(4, None);
        let step = RebalancingStep { from: &three, to: &four };
        let moved: Vec<usize> = (1..=4).map(|n| step.incoming(CLASS, NodeId(n)).count()).collect();
        // Each partition that the fourth node takes over is pulled by all three of its new holders,
        // so that a quorum has it.
        let fourth = moved[3];
        assert!((150..=220).contains(&fourth), "{moved:?}");
        assert_eq!(moved.iter().sum::<usize>(), 3 * fourth);
        let same = RebalancingStep { from: &three, to: &three };
        assert!((1..=3).all(|n| same.incoming(CLASS, NodeId(n)).next().is_none()));
    }

    #[test]
    fn a_layout_is_retired_when_enough_old_holders_are_fenced_and_enough_new_ones_synced() {
        let three = ring(3, None);
        let four = ring(4, None);
        let step = RebalancingStep { from: &three, to: &four };
        assert!(!is_over(step, &[1], &[1, 2, 3, 4]));
        assert!(is_over(step, &[1, 2], &[1, 2, 3, 4]));
        assert!(
            is_over(step, &[1, 3], &[1, 2, 4]),
            "a holder that receives nothing may be missing"
        );
        assert!(!is_over(step, &[1, 2, 3], &[1, 2, 3]), "a receiver may not");
        assert!(!is_over(step, &[1, 2, 3], &[1, 4]));
        assert!(!is_over(step, &[4, 1], &[1, 2, 3, 4]), "the fence of a new holder does not count");
    }

    #[test]
    fn a_renewed_store_pulls_again_and_retiring_a_layout_without_keyspaces_needs_a_majority() {
        let before = ring(3, None);
        let after = ring(3, Some(2));
        let step = RebalancingStep { from: &before, to: &after };
        let holders: BTreeSet<u64> = (1..=3)
            .filter(|n| step.incoming(CLASS, NodeId(*n)).count() == usize::from(PARTITIONS_COUNT))
            .collect();
        assert_eq!(holders, BTreeSet::from([1, 2, 3]));
        assert!(!step.is_over([], &evidence(&[], &[1, 2, 3], &[])));
        assert!(step.is_over([], &evidence(&[1, 2], &[], &[])));
    }

    #[test]
    fn lost_stores_are_not_waited_for() {
        let three = ring(3, None);
        let two = ring(2, None);
        let step = RebalancingStep { from: &three, to: &two };
        assert!(!step.is_over([CLASS], &evidence(&[1], &[1], &[])));
        assert!(!step.is_over([CLASS], &evidence(&[1], &[1], &[3])), "two holders are left");
        assert!(step.is_over([CLASS], &evidence(&[1], &[1], &[2, 3])));
    }

    /// Creates a layout with nodes 1 to 3 in eu, 4 to 6 in us, 7 to 9 in ap, and further ones in
    /// eu.
    fn regional(count: u64, area: &[&str]) -> Ring {
        let region = |n: u64| ["eu", "us", "ap", "eu"][(n as usize - 1) / 3];
        let role = |n| (NodeId(n), NodeRole { region: region(n).into(), ..NodeRole::active("z") });
        let mut intent = Intent::of((1..=count).map(role).collect());
        intent.areas.insert(0, AreaRecord::first(area.iter().copied().map(String::from).collect()));
        Ring::new(Layout::new(
            intent,
            (1..=count).map(|n| (NodeId(n), StoreMark::first(Actor(n)))).collect(),
        ))
    }

    fn source_regions(step: RebalancingStep<'_>, node: u64) -> BTreeSet<&str> {
        step.incoming(CLASS, NodeId(node))
            .flat_map(|(_, sets)| sets)
            .map(|set| set.region)
            .collect()
    }

    #[test]
    fn a_join_needs_only_its_region_and_a_majority_of_all_members() {
        let [from, to] = &[9, 10].map(|count| regional(count, &["us", "eu", "ap"]));
        let step = RebalancingStep { from, to };
        assert_eq!(source_regions(step, 10), BTreeSet::from(["eu"]));
        assert!(source_regions(step, 4).is_empty());
        assert!(is_over(step, &[1, 2, 3, 4, 5], &[1, 2, 10]));
        assert!(!is_over(step, &[1, 2, 3, 4], &[1, 2, 10]));
        assert!(!is_over(step, &[1, 4, 5, 6, 7, 8, 9], &[1, 2, 10]));
    }

    #[test]
    fn when_an_area_changes_each_new_set_pulls_from_every_old_one() {
        let from = &regional(9, &["eu", "us"]);
        let all = Vec::from_iter(1..=9);
        for area in [&["eu", "us", "ap"][..], &["us", "eu"], &["eu"]] {
            let to = &regional(9, area);
            let step = RebalancingStep { from, to };
            assert_eq!(source_regions(step, 1), BTreeSet::from(["eu", "us"]));
            assert_eq!(source_regions(step, 7).len(), if area.contains(&"ap") { 2 } else { 0 });
            assert!(is_over(step, &all, &all[1..]));
            assert!(!is_over(step, &all, &all[2..]), "eu is not synced");
            assert!(!is_over(step, &[1, 2, 3, 4, 7, 8, 9], &all), "us is not fenced");
            assert!(step.is_over([CLASS], &evidence(&[1, 2, 3, 7, 8], &all, &[4, 5, 6])));
        }
    }

    #[test]
    fn naming_the_region_moves_nothing() {
        assert!(is_over(
            RebalancingStep { from: &ring(3, None), to: &regional(3, &["eu"]) },
            &[1, 2],
            &[]
        ));
    }

    #[test]
    fn a_store_catches_up_from_other_regions_only_if_its_own_is_short() {
        let ring = regional(7, &["eu", "us", "ap"]);
        let partition = Partition { class: CLASS, index: 0 };
        for (lost, expected) in [
            (vec![1, 4, 5], vec![("eu", 2)]),
            (vec![1, 2], vec![("eu", 2), ("us", 2), ("ap", 1)]),
            (vec![7], vec![("ap", 0), ("eu", 2), ("us", 2)]),
        ] {
            let node = NodeId(lost[0]);
            let is_short = ring.is_short(partition, ring.set_of(partition, node).unwrap(), |one| {
                !lost.contains(&one.0)
            });
            let sources = ring.recovery_sources(partition, node, is_short);
            assert_eq!(
                sources.iter().map(|(set, needed)| (set.region, *needed)).collect::<Vec<_>>(),
                expected
            );
        }
    }
}
