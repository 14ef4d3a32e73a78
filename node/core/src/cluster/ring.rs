//! Placement: which nodes hold which key.
//!
//! A key is hashed to one of 256 *partitions*. Each partition has a *preference list*, which orders
//! the nodes. The first N are its *primaries*, also called its owners or holders: they store its
//! keys. The others are its *fallbacks*, which stand in for primaries that are down, if a sloppy
//! write needs them for its quorum. With five nodes and N = 3, the lists could begin like this:
//!
//! ```text
//! partition   primaries    fallbacks
//!     0       n4 n1 n2     n5 n3
//!     1       n2 n5 n3     n1 n4
//! ```
//!
//! The lists follow from the *layout*, the list of nodes with their weights and zones. Call
//! `Ring::new(layout)`, and then `Ring::preference(partition)`. `placement` has the algorithm. The
//! keyspaces that have the same N, R and W form a *replication class*, and share their partitions.
//!
//! Two features build on this, and the plain case needs neither:
//!
//! - *Regions.* A partition has N primaries in each region that stores it, and quorums are counted
//!   within such a *replica set* (`Ring::sets`, `replica_sets`). An *area* is the list of regions
//!   that store a keyspace. A cluster without regions has one area and one set.
//! - *Changes of the layout.* While data moves, several layouts are active. `Rings` has a ring for
//!   each, and `RebalancingStep` says what must move from an older one to the newest, the *target*.
//!
//! # Invariants
//!
//! - Placement is a pure function of the layout, because all nodes must reach the same lists
//!   without asking each other. So if a node joins and leaves again, the old lists return.
//! - The lists do not depend on which nodes are up, or else every failure would move data.
//! - The function must not change between versions, or existing clusters would have to move their
//!   data. A test holds a hash of its result.
//!
//! Source: Dynamo §4.2 and §4.3, with the fixed, equal partitions of strategy 3 in §6.2;
//! docs/design/layouts.md#placement. Dynamo places nodes on a circle, and walks it clockwise to
//! build a preference list. Shoal keeps the name "ring", but has no circle: it ranks the nodes for
//! each partition by rendezvous hashing. So no tokens have to be stored or handed out, and weights
//! and zones can be respected.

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
    /// The placement in each area, by the area's number. Area 0 is the default and always exists.
    areas: BTreeMap<u8, AreaRings>,
    /// A placement without nodes, for an area that this layout does not have. A keyspace that is
    /// being created can name one.
    no_area: Arc<AreaRing>,
    /// Returned for a partition index that does not exist.
    no_nodes: PreferenceList,
}

/// The placements of one area. Consistent keyspaces can be kept in fewer of its regions than those
/// whose replicas merge.
#[derive(Clone, Debug)]
struct AreaRings {
    merging: Arc<AreaRing>,
    consistent: Arc<AreaRing>,
}

impl Ring {
    /// Creates the ring of a layout. The preference lists are computed when they are first needed.
    #[must_use]
    pub fn new(layout: Layout) -> Self {
        // The intent is the part of a layout that operators decide: the nodes and the areas.
        let intent = layout.intent();

        // Computing a placement is costly, so equal lists of regions share one.
        let mut by_regions = BTreeMap::new();
        let mut ring_of = |regions: &[String]| {
            let ring = by_regions.entry(regions.to_vec());
            Arc::clone(ring.or_insert_with(|| Arc::new(AreaRing::new(intent, regions))))
        };

        let mut areas = BTreeMap::new();
        for number in intent.areas.keys().copied().chain([0]) {
            let merging = ring_of(intent.regions_of(number));
            let consistent = ring_of(intent.consistent_regions_of(number));
            areas.insert(number, AreaRings { merging, consistent });
        }
        let no_area = Arc::new(AreaRing::new(intent, &[]));
        Self { layout, areas, no_area, no_nodes: PreferenceList::default() }
    }

    /// Returns the preference list of a partition; an empty one if the index does not exist. With
    /// regions, it has the nodes of all its replica sets.
    pub fn preference(&self, partition: Partition) -> &PreferenceList {
        self.placement(partition.class).preference(partition.index).unwrap_or(&self.no_nodes)
    }

    /// Returns the preference lists of all partitions of a replication class. Classes that differ
    /// only in R and W share them.
    pub fn placement(&self, class: ReplicationClass) -> &Placement {
        self.area(class).placement(class)
    }

    #[must_use]
    pub const fn layout(&self) -> &Layout {
        &self.layout
    }
}

// Regions.
impl Ring {
    /// Returns the placement in the regions that store a replication class.
    fn area(&self, class: ReplicationClass) -> &AreaRing {
        match self.areas.get(&class.area) {
            Some(rings) if class.is_spread => &rings.consistent,
            Some(rings) => &rings.merging,
            None => &self.no_area,
        }
    }

    /// Returns the regions of a class that have members, in the order of its area.
    pub fn regions(&self, class: ReplicationClass) -> impl Iterator<Item = &str> {
        self.area(class).regions()
    }

    /// Returns the first region of a class's area, if the area has lost all its members.
    pub(crate) fn removed_region(&self, class: ReplicationClass) -> Option<&str> {
        let first = self.layout.intent().area(class.area)?.regions.first()?;
        // An area without members has one empty set, whose region has no name.
        (!first.is_empty() && self.regions(class).all(str::is_empty)).then_some(first.as_str())
    }

    /// Returns the replica sets of a partition, in the order of its area's regions. There is at
    /// least one.
    pub fn sets(
        &self,
        partition: Partition,
    ) -> impl ExactSizeIterator<Item = ReplicaSet<'_>> + Clone {
        self.area(partition.class).sets(partition.class, partition.index)
    }

    /// Returns the replica set in which a coordinator in `region` counts its quorum: that of its
    /// region, or the first one if its region does not store the partition.
    #[must_use]
    pub fn own_set(&self, partition: Partition, region: &str) -> ReplicaSet<'_> {
        let mut sets = self.sets(partition);
        let first = sets.next().expect("there is at least one set");
        sets.find(|set| set.region == region).unwrap_or(first)
    }

    /// Returns the replica set in which a node is a primary of the partition, if it is one.
    #[must_use]
    pub fn set_of(&self, partition: Partition, node: NodeId) -> Option<ReplicaSet<'_>> {
        self.sets(partition).find(|set| set.primaries.contains(&node))
    }
}

// Changes of the layout.
impl Ring {
    /// Returns whether the area of a class was created after this layout. No data of the class was
    /// ever written under this layout then.
    #[must_use]
    pub fn predates(&self, class: ReplicationClass, target: &Self) -> bool {
        self.area_generation(class.area) < target.area_generation(class.area)
    }

    /// Takes the target's placement for the areas that were created after this layout. This layout
    /// then demands no other quorum than the target for them, and nothing has to move.
    fn adopt_new_areas(&mut self, target: &Self) {
        for (number, record) in &target.layout.intent().areas {
            if self.area_generation(*number) < record.generation {
                self.areas.insert(*number, target.areas[number].clone());
            }
        }
    }

    /// Returns the generation of an area's number, which grows whenever the number is given to a
    /// new area; 0 if this layout does not have it.
    fn area_generation(&self, number: u8) -> u64 {
        self.layout.intent().areas.get(&number).map_or(0, |record| record.generation)
    }
}

/// Returns all partitions of a replication class, in order.
pub(crate) fn partitions(class: ReplicationClass) -> impl Iterator<Item = Partition> {
    (0..PARTITIONS_COUNT).map(move |index| Partition { class, index })
}
