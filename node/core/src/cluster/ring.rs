//! Placement: which nodes hold which partition under a layout.
//!
//! Everything here is a pure function of a layout: the preference lists, the quorum numbers of a
//! replication class, and what must move from one layout to the next. There are no messages, no
//! time and no randomness.
//! Shape: `Ring::new(layout)`, then `preference` for all holders, or `sets` for quorums. Placement
//! tables are computed at first use and cached by list of regions and number of replicas. `Rings`
//! has the rings of all active layouts, the target's first. `RebalancingStep` is the rebalancing
//! from an older layout to the target.
//! Source: docs/design/layouts.md#placement.
//! Invariants: every node computes the same map from the same intent; if a node joins and leaves
//! again, the old map returns; the ring never decides which nodes are in a layout.

mod assignment;
mod numbers;
mod placement;
mod rebalancing;
mod rendezvous;
mod replica_sets;
mod rings;
mod shares;

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_protocol::id::{NodeId, PARTITIONS_COUNT, Partition, ReplicationClass};

pub use numbers::{Numbers, REPLICAS_MAX};
pub use placement::{Placement, PreferenceList};
pub use rebalancing::{Evidence, RebalancingStep};
pub use replica_sets::ReplicaSet;
pub use rings::Rings;
pub use shoal_protocol::layout::{Intent, Layout, NodeRole, NodeState};

use self::replica_sets::AreaRing;

/// One layout and the placement computed from it.
#[derive(Clone, Debug)]
pub struct Ring {
    layout: Layout,
    /// By number. Equal lists of regions share their tables.
    areas: BTreeMap<u8, AreaRings>,
    /// For a number that no area has, as in the class of a keyspace that is being created.
    no_area: Arc<AreaRing>,
    /// Returned for a partition index that does not exist.
    no_nodes: PreferenceList,
}

/// The placements of one area, by the kind of the keyspace.
#[derive(Clone, Debug)]
struct AreaRings {
    merging: Arc<AreaRing>,
    consistent: Arc<AreaRing>,
}

impl Ring {
    #[must_use]
    pub fn new(layout: Layout) -> Self {
        let intent = layout.intent();
        let mut areas = BTreeMap::new();
        let mut shared = BTreeMap::new();
        let mut ring_of = |regions: &[String]| {
            let ring = shared.entry(regions.to_vec());
            Arc::clone(ring.or_insert_with(|| Arc::new(AreaRing::new(intent, regions))))
        };
        for number in intent.areas.keys().copied().chain([0]) {
            let merging = ring_of(intent.regions_of(number));
            let consistent = ring_of(intent.consistent_regions_of(number));
            areas.insert(number, AreaRings { merging, consistent });
        }
        let no_area = Arc::new(AreaRing::new(intent, &[]));
        Self { layout, areas, no_area, no_nodes: PreferenceList::default() }
    }

    /// Takes the target's placement for the areas that are newer than this layout. No write depends
    /// on this layout there, so it needs no quorum of its own, and nothing moves.
    fn adopt_new_areas(&mut self, target: &Self) {
        for (number, record) in &target.layout.intent().areas {
            if self.layout.intent().areas.get(number).map_or(0, |own| own.generation)
                < record.generation
            {
                self.areas.insert(*number, target.areas[number].clone());
            }
        }
    }

    fn area(&self, class: ReplicationClass) -> &AreaRing {
        match self.areas.get(&class.area) {
            Some(rings) if class.is_spread => &rings.consistent,
            Some(rings) => &rings.merging,
            None => &self.no_area,
        }
    }

    /// Returns whether the area of a class is newer than this layout. Its holders need not be
    /// members here.
    #[must_use]
    pub fn predates(&self, class: ReplicationClass, target: &Self) -> bool {
        let generation = |ring: &Self| {
            ring.layout.intent().areas.get(&class.area).map_or(0, |one| one.generation)
        };
        generation(self) < generation(target)
    }

    /// Returns the regions of a class that have members, in the order of its area.
    pub fn regions(&self, class: ReplicationClass) -> impl Iterator<Item = &str> {
        self.area(class).regions()
    }

    /// Returns the first region of a class whose area has lost all its members.
    pub(crate) fn removed_region(&self, class: ReplicationClass) -> Option<&str> {
        let first = self.layout.intent().area(class.area)?.regions.first()?;
        // An area without members has one empty set, whose region has no name.
        (!first.is_empty() && self.regions(class).all(str::is_empty)).then_some(first.as_str())
    }

    /// Returns the replica sets of a partition, in the order of its area. There is at least one.
    pub fn sets(
        &self,
        partition: Partition,
    ) -> impl ExactSizeIterator<Item = ReplicaSet<'_>> + Clone {
        self.area(partition.class).sets(partition.class, partition.index)
    }

    /// Returns the set in which a coordinator in `region` counts: that of its region, or else the
    /// first one.
    #[must_use]
    pub fn own_set(&self, partition: Partition, region: &str) -> ReplicaSet<'_> {
        let mut sets = self.sets(partition);
        let first = sets.next().expect("there is at least one set");
        sets.find(|set| set.region == region).unwrap_or(first)
    }

    /// Returns the set in which a node is an owner.
    #[must_use]
    pub fn set_of(&self, partition: Partition, node: NodeId) -> Option<ReplicaSet<'_>> {
        self.sets(partition).find(|set| set.primaries.contains(&node))
    }

    #[must_use]
    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the preference lists of all partitions of a replication class. Replication classes
    /// that differ only in quorums share them. A replication class with more than `REPLICAS_MAX`
    /// replicas, which no keyspace can have, gets that many.
    pub fn placement(&self, class: ReplicationClass) -> &Placement {
        self.area(class).placement(class)
    }

    /// Returns the preference list of a partition, with the nodes of all its sets; an empty one if
    /// the index does not exist.
    pub fn preference(&self, partition: Partition) -> &PreferenceList {
        self.placement(partition.class).preference(partition.index).unwrap_or(&self.no_nodes)
    }
}

/// Returns all partitions of a replication class, in order.
pub(crate) fn partitions(class: ReplicationClass) -> impl Iterator<Item = Partition> {
    (0..PARTITIONS_COUNT).map(move |index| Partition { class, index })
}
