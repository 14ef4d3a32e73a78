//! The preference lists: which nodes hold each partition, and which ones stand in for them.
//!
//! The lists are computed in three steps:
//!
//! 1. `rendezvous` gives each node a score for each partition, from a hash of the two. Taking the N
//!    best nodes would be plain rendezvous hashing: few partitions move when a node joins, but
//!    chance leaves some nodes with too many.
//! 2. `shares` computes the fewest and the most partitions that each node should hold, from its
//!    weight, and how many replicas of one partition a zone may hold.
//! 3. `assignment` starts with the N best nodes, and moves replicas until these limits hold,
//!    staying as close to the scores as it can. If the limits cannot be met, some nodes exceed
//!    them.
//!
//! Source: Dynamo §4.3; docs/design/layouts.md#placement.
//!
//! Invariants: a partition's primaries are different nodes, and no zone has more of them than its
//! cap. The lists depend only on the nodes, N and the number of partitions, not on earlier layouts.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::{NodeId, ReplicationClass};
use shoal_protocol::layout::Intent;

use super::assignment::Assignment;
use super::rendezvous::Score;
use super::shares::{RingShares, ShareHolder};

/// The nodes of one partition, in the order in which they are preferred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreferenceList {
    /// The nodes that store the partition, best score first.
    pub primaries: Vec<NodeId>,
    /// All other nodes, which keep hints for primaries that are down. Those in zones without a
    /// primary come first, because they are less likely to fail with one. Then the score decides.
    pub fallbacks: Vec<NodeId>,
}

impl PreferenceList {
    /// Returns whether the node is an owner.
    #[must_use]
    pub fn is_primary(&self, node: NodeId) -> bool {
        self.primaries.contains(&node)
    }
}

/// The preference lists of all partitions, for one number of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// By partition index.
    lists: Vec<PreferenceList>,
    unusable: BTreeMap<NodeId, u32>,
}

impl Placement {
    /// Computes the lists with `class.n` primaries each, or as many as there are nodes.
    #[must_use]
    pub fn compute(intent: &Intent, class: ReplicationClass, partitions_count: u16) -> Self {
        let nodes = intent.holders();
        let replicas = usize::from(class.n).min(nodes.len());
        let partitions = usize::from(partitions_count);

        // The steps below refer to nodes by their position in `nodes`, and to zones by their
        // position in alphabetical order.
        let zones: BTreeSet<&str> = nodes.iter().map(|(_, role)| role.zone.as_str()).collect();
        let mut ids = Vec::new();
        let mut holders = Vec::new();
        let mut scores = Vec::new();
        for (node, role) in &nodes {
            let zone = zones.iter().take_while(|&&other| other < role.zone.as_str()).count();
            ids.push(*node);
            holders.push(ShareHolder { zone, weight: role.weight });
            scores.push(Score::of_node(*node, role.weight, partitions_count));
        }

        let shares = RingShares::of(&holders, zones.len(), replicas, partitions);
        let assignment = Assignment::of(&holders, &shares, &scores, replicas, partitions);
        let lists =
            (0..partitions).map(|index| preference_list(&ids, &holders, &assignment, index));

        let unusable = ids.iter().copied().zip(shares.unusable.iter().copied());
        Self {
            lists: lists.collect(),
            unusable: unusable.filter(|(_, slots)| *slots > 0).collect(),
        }
    }

    /// Appends the lists of another region to these, partition by partition.
    pub(super) fn followed_by(mut self, other: Self) -> Self {
        for (list, more) in self.lists.iter_mut().zip(other.lists) {
            list.primaries.extend(more.primaries);
            list.fallbacks.extend(more.fallbacks);
        }
        self.unusable.extend(other.unusable);
        self
    }

    /// Returns the preference list of a partition, or `None` if the index does not exist.
    #[must_use]
    pub fn preference(&self, index: u16) -> Option<&PreferenceList> {
        self.lists.get(usize::from(index))
    }

    /// Returns all preference lists, by partition index.
    #[must_use]
    pub fn preferences(&self) -> &[PreferenceList] {
        &self.lists
    }

    /// Returns the nodes that get less than their weight asks for, each with the number of replicas
    /// that it lacks. For example, with three nodes and N = 3 each node holds everything,
    /// regardless of its weight.
    #[must_use]
    pub const fn unusable(&self) -> &BTreeMap<NodeId, u32> {
        &self.unusable
    }
}

/// Returns the owners of a partition as its primaries, and all other nodes as its fallbacks.
fn preference_list(
    ids: &[NodeId],
    holders: &[ShareHolder],
    assignment: &Assignment<'_>,
    partition: usize,
) -> PreferenceList {
    let owners = assignment.owners(partition);
    let mut others = assignment.ranked(partition);
    others.retain(|node| !owners.contains(node));

    // Nodes that share a zone with an owner go last. The sort is stable, so both groups stay in the
    // order of their scores.
    others
        .sort_by_key(|&node| owners.iter().any(|&owner| holders[owner].zone == holders[node].zone));

    PreferenceList {
        primaries: owners.iter().map(|&node| ids[node]).collect(),
        fallbacks: others.iter().map(|&node| ids[node]).collect(),
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};
    use shoal_protocol::layout::{NodeRole, NodeState};
    use shoal_testkit::tier;

    use super::*;

    const Q: u16 = 256;

    /// Creates an intent from (zone, weight) pairs, with ids that look like hashes.
    fn intent(nodes: &[(usize, u32)]) -> Intent {
        named(0, nodes)
    }

    /// Like `intent`, with different ids for each series.
    fn named(series: u64, nodes: &[(usize, u32)]) -> Intent {
        let role = |&(zone, weight): &(usize, u32)| NodeRole {
            weight,
            ..NodeRole::active(format!("z{zone}"))
        };
        let id =
            |i: usize| NodeId((series * 1_000 + i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Intent::of(nodes.iter().enumerate().map(|(i, node)| (id(i), role(node))).collect())
    }

    fn compute(intent: &Intent, n: u8) -> Placement {
        Placement::compute(intent, ReplicationClass::new(n, 0, 0), Q)
    }

    fn loads(placement: &Placement) -> BTreeMap<NodeId, usize> {
        let mut loads = BTreeMap::new();
        for node in placement.preferences().iter().flat_map(|list| &list.primaries) {
            *loads.entry(*node).or_default() += 1;
        }
        loads
    }

    fn random(rng: &mut ChaCha8Rng, below: usize) -> usize {
        (rng.next_u64() % below as u64) as usize
    }

    fn random_nodes(rng: &mut ChaCha8Rng, is_uneven: bool) -> Vec<(usize, u32)> {
        let count = 1 + random(rng, 30);
        let zones = 1 + random(rng, 5);
        (0..count)
            .map(|_| {
                (random(rng, zones), if is_uneven { 50 + random(rng, 151) as u32 } else { 100 })
            })
            .collect()
    }

    /// Returns the ids and the shares of all nodes, in id order.
    fn shares(intent: &Intent, n: u8) -> (Vec<NodeId>, RingShares) {
        let zones: BTreeSet<String> = intent.nodes.values().map(|role| role.zone.clone()).collect();
        let holder = |role: &NodeRole| ShareHolder {
            zone: zones.iter().position(|zone| *zone == role.zone).unwrap(),
            weight: role.weight,
        };
        let holders: Vec<ShareHolder> = intent.nodes.values().map(holder).collect();
        let replicas = usize::from(n).min(holders.len());
        (
            intent.nodes.keys().copied().collect(),
            RingShares::of(&holders, zones.len(), replicas, usize::from(Q)),
        )
    }

    #[test]
    fn every_partition_has_n_owners_within_the_zone_cap_and_every_node_at_most_its_cap() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for round in 0..tier::count("layouts", [30, 100, 300]) {
            let intent = intent(&random_nodes(&mut rng, round % 2 == 1));
            let n = 1 + random(&mut rng, 5) as u8;
            let placement = compute(&intent, n);
            let (ids, shares) = shares(&intent, n);

            for list in placement.preferences() {
                assert_eq!(list.primaries.len(), usize::from(n).min(ids.len()));
                let all: BTreeSet<NodeId> =
                    list.primaries.iter().chain(&list.fallbacks).copied().collect();
                assert_eq!(
                    (all.len(), list.primaries.len() + list.fallbacks.len()),
                    (ids.len(), ids.len())
                );
                let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
                for node in &list.primaries {
                    *zones.entry(&intent.nodes[node].zone).or_default() += 1;
                }
                assert!(zones.values().all(|&count| count <= shares.zone_cap), "{intent:?} {n}");
            }

            let loads = loads(&placement);
            for (node, cap) in ids.iter().zip(&shares.caps) {
                assert!(
                    loads.get(node).is_none_or(|load| load <= cap),
                    "{intent:?} {n}: {node} over {cap}"
                );
            }
            for (node, floor) in ids.iter().zip(&shares.floors) {
                assert!(
                    loads.get(node).unwrap_or(&0) >= floor,
                    "{intent:?} {n}: {node} under {floor}"
                );
            }
        }
    }

    /// Counts the replicas that are on other nodes in `after` than in `before`.
    fn moved(before: &Placement, after: &Placement) -> usize {
        let pairs = before.preferences().iter().zip(after.preferences());
        pairs
            .map(|(old, new)| new.primaries.iter().filter(|node| !old.is_primary(**node)).count())
            .sum()
    }

    /// Returns the replicas moved when the last node joins or leaves, in tenths of the necessary
    /// minimum: the node's fair share or its load, whichever is larger.
    fn tenths_moved(series: u64, nodes: &[(usize, u32)]) -> usize {
        let small = named(series, &nodes[..nodes.len() - 1]);
        let large = named(series, nodes);
        let before = compute(&small, 3);
        let after = compute(&large, 3);
        let (ids, shares) = shares(&large, 3);
        let newcomer = ids.iter().position(|node| !small.nodes.contains_key(node)).unwrap();
        let minimum = loads(&after)[&ids[newcomer]]
            .max((shares.floors[newcomer] + shares.caps[newcomer]).div_ceil(2));
        (moved(&before, &after).max(moved(&after, &before)) * 10).div_ceil(minimum)
    }

    #[test]
    fn a_join_or_a_leave_moves_at_most_2_2_times_the_minimum() {
        let mut rng = ChaCha8Rng::seed_from_u64(2);
        let mut all = Vec::new();
        let clusters = (0..4).flat_map(|series| (4..=31).map(move |count| (series, count)));
        for (series, count) in clusters.take(tier::count("clusters", [10, 28, 112])) {
            for zones in 1..=3 {
                let equal: Vec<_> = (0..count).map(|i| (i % zones, 100)).collect();
                let tenths = tenths_moved(series, &equal);
                all.push(tenths);
                assert!(
                    tenths <= 22,
                    "{tenths} tenths: {count} equal nodes, {zones} zones, series {series}"
                );
                let unequal: Vec<_> = (0..count)
                    .map(|i| (i % zones, 100 + 100 * random(&mut rng, 2) as u32))
                    .collect();
                let tenths = tenths_moved(series, &unequal);
                all.push(tenths);
                assert!(tenths <= 22, "{tenths} tenths: {unequal:?}, series {series}");
            }
        }
        assert!(all.iter().sum::<usize>() <= 13 * all.len(), "the mean is above 1.3: {all:?}");
    }

    #[test]
    fn the_fullest_of_30_equal_nodes_has_at_most_a_tenth_more_than_the_emptiest() {
        for zones in 1..=3 {
            let nodes: Vec<_> = (0..30).map(|i| (i % zones, 100)).collect();
            let loads = loads(&compute(&intent(&nodes), 3));
            assert!(
                loads.len() == 30 && loads.values().all(|load| (25..=27).contains(load)),
                "{loads:?}"
            );
        }
    }

    #[test]
    fn a_join_and_a_leave_give_the_old_map_back() {
        let nodes: Vec<_> = (0..8).map(|i| (i % 3, 100)).collect();
        let small = intent(&nodes[..7]);
        let mut large = intent(&nodes);
        let newcomer = *large.nodes.keys().find(|node| !small.nodes.contains_key(node)).unwrap();
        assert_ne!(compute(&large, 3), compute(&small, 3));
        large.nodes.get_mut(&newcomer).unwrap().state = NodeState::Leaving;
        assert_eq!(compute(&large, 3), compute(&small, 3));
    }

    #[test]
    fn fallbacks_of_zones_without_a_primary_come_first() {
        let intent = intent(&[(0, 100), (0, 100), (1, 100), (1, 100), (2, 100), (2, 100)]);
        for list in compute(&intent, 2).preferences() {
            let zone = |node: &NodeId| &intent.nodes[node].zone;
            let used: BTreeSet<_> = list.primaries.iter().map(zone).collect();
            assert!(list.fallbacks[..2].iter().all(|node| !used.contains(zone(node))));
        }
    }

    #[test]
    fn a_node_too_large_for_its_cluster_has_unusable_capacity() {
        let intent = intent(&[(0, 400), (1, 100), (2, 100), (3, 100)]);
        let big = *intent.nodes.iter().find(|(_, role)| role.weight == 400).unwrap().0;
        // By weight the node would hold 768 x 4/7 = 438 replicas, but there are only 256
        // partitions.
        assert_eq!(compute(&intent, 3).unusable(), &BTreeMap::from([(big, 182)]));
        assert_eq!(
            compute(&self::intent(&[(0, 1), (1, 1), (2, 1)]), 3).unusable(),
            &BTreeMap::new()
        );
    }

    #[test]
    fn fewer_nodes_than_replicas_hold_everything() {
        let placement = compute(&intent(&[(0, 100), (1, 100)]), 3);
        assert!(
            placement
                .preferences()
                .iter()
                .all(|list| list.primaries.len() == 2 && list.fallbacks.is_empty())
        );
        assert!(
            compute(&Intent::default(), 3)
                .preferences()
                .iter()
                .all(|list| list.primaries.is_empty())
        );
    }

    #[test]
    fn the_map_is_the_same_on_every_machine_and_in_every_version() {
        let nodes: Vec<_> = (0..12).map(|i| (i % 3, if i % 4 == 0 { 200 } else { 100 })).collect();
        let mut hasher = blake3::Hasher::new();
        for list in compute(&intent(&nodes), 3).preferences() {
            for node in list.primaries.iter().chain(&list.fallbacks) {
                hasher.update(&node.0.to_be_bytes());
            }
        }
        assert_eq!(hasher.finalize().to_hex()[..16], *"62ddeaca9e761d5f");
    }
}
