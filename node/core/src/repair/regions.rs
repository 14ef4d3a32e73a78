//! Repair between regions. A peer in another region is *far*, and a holder in this one is a
//! *neighbor*.
//!
//! Links between regions are slow and costly. So missed writes do not cross them by hinted handoff,
//! but by anti-entropy, which sends only what the other side lacks. `gateways` orders the walks so
//! that a row enters a region once. `lag` tracks what a region has not confirmed, and carries out a
//! *sync*: an operator's request to bring all regions up to date.
//! Source: docs/design/regions.md#repair-and-lag.
//! Invariant: in a cluster with one region, all state here is empty.

mod gateways;
mod lag;

use std::collections::{BTreeMap, VecDeque};

use shoal_protocol::id::{NodeId, Partition};

use self::gateways::GatewayFetch;
use self::lag::RegionBacklog;
use super::Repair;
use crate::cluster::ring::Rings;

/// Where the holders of this node's partitions are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionMap {
    /// The region of each far node.
    pub far: BTreeMap<NodeId, String>,
    /// All holders of the partitions that have a replica set in another region. Every node has the
    /// same order.
    pub holders: BTreeMap<Partition, Vec<NodeId>>,
}

#[derive(Debug, Default)]
pub(super) struct RegionRepair {
    pub(super) map: RegionMap,
    /// The partitions in which this node is behind.
    fetches: BTreeMap<Partition, GatewayFetch>,
    backlogs: BTreeMap<(Partition, String), RegionBacklog>,
    /// The last exchange after which a far peer had all that this node has of a partition.
    given: BTreeMap<(Partition, NodeId), u64>,
    /// The ids of recent syncs, each with the last exchange that began before it.
    syncs: VecDeque<(u64, u64)>,
}

impl RegionMap {
    pub(crate) fn of(
        rings: &Rings,
        me: NodeId,
        partitions: impl Iterator<Item = Partition>,
    ) -> Self {
        let members = rings.iter().flat_map(|ring| ring.layout().members().iter().copied());
        let far = members.filter(|node| rings.region_of(*node) != rings.region_of(me));
        let mut map = Self {
            far: far.map(|node| (node, rings.region_of(node).to_owned())).collect(),
            ..Self::default()
        };
        if map.far.is_empty() {
            return map;
        }
        for partition in partitions.filter(|partition| !partition.class.is_spread) {
            // New holders come last. As gateways they would fetch from another region what their
            // neighbors already have.
            let mut holders = rings.owners(partition);
            holders.sort_by_key(|node| {
                !rings.older().iter().all(|ring| ring.preference(partition).is_primary(*node))
            });
            if holders.iter().any(|node| map.is_far(*node)) {
                map.holders.insert(partition, holders);
            }
        }
        map
    }

    pub(super) fn is_far(&self, node: NodeId) -> bool {
        self.far.contains_key(&node)
    }

    fn holders_of(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        self.holders.get(&partition).into_iter().flatten().copied()
    }

    /// Returns the holders in a far region.
    fn holders_in(&self, partition: Partition, region: &str) -> Vec<NodeId> {
        self.holders_of(partition)
            .filter(|node| self.far.get(node).is_some_and(|of| of == region))
            .collect()
    }
}

impl Repair {
    /// Takes the holders under a new layout.
    pub(super) fn hold_regions(&mut self, map: RegionMap, new_partitions: &[Partition]) {
        self.regions
            .given
            .retain(|(partition, node), _| self.held.contains_key(partition) && map.is_far(*node));
        self.regions
            .backlogs
            .retain(|(partition, region), _| !map.holders_in(*partition, region).is_empty());
        self.regions.map = map;
        for &partition in new_partitions {
            for node in self.regions.map.holders_of(partition).collect::<Vec<_>>() {
                self.fall_behind(partition, node);
            }
        }
        self.review_regions();
    }

    /// Chooses gateways and receivers again, because holders have come or gone.
    pub(super) fn review_regions(&mut self) {
        for partition in self.regions.fetches.keys().copied().collect::<Vec<_>>() {
            self.review_fetch(partition);
        }
        for (partition, region) in self.regions.backlogs.keys().cloned().collect::<Vec<_>>() {
            self.plan_backlog(partition, &region);
        }
    }
}
