//! Replica sets: the holders of a partition among which a quorum is counted.
//!
//! Without regions, a partition has one set: its N primaries. With regions there are two cases:
//!
//! - A keyspace whose replicas merge has one set of N in each region of its area. Each is placed on
//!   that region's members alone, so that a quorum needs no other region.
//! - A consistent keyspace needs a single majority. Its class is *spread*: it has one set of N
//!   across the regions, which take the place of zones in the placement.
//!
//! A region without members is left out.
//!
//! Source: docs/design/regions.md#placement.
//!
//! Invariants: there is at least one set, which is empty only if the area has no members. No node
//! is in two sets of a partition.

use std::sync::OnceLock;

use shoal_protocol::id::{NodeId, PARTITIONS_COUNT, ReplicationClass};
use shoal_protocol::layout::{Intent, NodeRole};

use super::{Numbers, Placement, REPLICAS_MAX};

/// The holders of one partition among which a quorum is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaSet<'a> {
    /// For a spread class, the first region of the area.
    pub region: &'a str,
    /// The owners, best score first.
    pub primaries: &'a [NodeId],
    /// The other members of the region, or of the area if the class is spread.
    pub fallbacks: &'a [NodeId],
    pub numbers: Numbers,
}

/// The placement on one list of regions.
#[derive(Debug)]
pub(super) struct AreaRing {
    /// The regions that have members, in the area's order, each with its members.
    regions: Vec<(String, Intent)>,
    /// Cached placements: by whether the class is spread, and by number of replicas.
    tables: [[OnceLock<Placement>; REPLICAS_MAX as usize + 1]; 2],
}

impl AreaRing {
    pub(super) fn new(intent: &Intent, regions: &[String]) -> Self {
        let holders = intent.holders();
        let with_members = |region: &String| {
            let inside = holders.iter().filter(|(_, role)| role.region == *region);
            (region.clone(), Intent::of(inside.map(|&(node, role)| (node, role.clone())).collect()))
        };
        let mut regions: Vec<_> = regions.iter().map(with_members).collect();
        regions.retain(|(_, members)| !members.nodes.is_empty());

        // Callers rely on one set, so an area without members gets an empty region without a name.
        if regions.is_empty() {
            regions.push(Default::default());
        }
        Self { regions, tables: Default::default() }
    }

    pub(super) fn regions(&self) -> impl Iterator<Item = &str> {
        self.regions.iter().map(|(region, _)| region.as_str())
    }

    /// Returns the preference lists. In each, the primaries of one set follow those of the set
    /// before, and so do the fallbacks.
    pub(super) fn placement(&self, class: ReplicationClass) -> &Placement {
        let class = ReplicationClass { n: class.n.min(REPLICAS_MAX), ..class };
        let spans_regions = class.is_spread && self.regions.len() > 1;
        self.tables[usize::from(spans_regions)][usize::from(class.n)].get_or_init(|| {
            if spans_regions {
                self.place_across_regions(class)
            } else {
                self.place_in_each_region(class)
            }
        })
    }

    /// Places N replicas in each region.
    fn place_in_each_region(&self, class: ReplicationClass) -> Placement {
        self.regions
            .iter()
            .map(|(_, members)| Placement::compute(members, class, PARTITIONS_COUNT))
            .reduce(Placement::followed_by)
            .expect("there is at least one region")
    }

    /// Places N replicas in all regions together. Treating each region as a zone spreads them
    /// evenly.
    fn place_across_regions(&self, class: ReplicationClass) -> Placement {
        let mut nodes = Vec::new();
        for (_, members) in &self.regions {
            for (&node, role) in &members.nodes {
                nodes.push((node, NodeRole { zone: role.region.clone(), ..role.clone() }));
            }
        }
        Placement::compute(&Intent::of(nodes.into_iter().collect()), class, PARTITIONS_COUNT)
    }

    /// Divides the preference list of a partition into its sets.
    pub(super) fn sets(
        &self,
        class: ReplicationClass,
        index: u16,
    ) -> impl ExactSizeIterator<Item = ReplicaSet<'_>> + Clone {
        let class = ReplicationClass { n: class.n.min(REPLICAS_MAX), ..class };
        let list = self.placement(class).preference(index);
        let (mut primaries, mut fallbacks) =
            list.map(|list| (&list.primaries[..], &list.fallbacks[..])).unwrap_or_default();

        // Each set takes its nodes from the front of what the earlier sets have left.
        let regions_per_set = if class.is_spread { self.regions.len() } else { 1 };
        self.regions.chunks(regions_per_set).map(move |regions| {
            let members_count: usize = regions.iter().map(|(_, members)| members.nodes.len()).sum();
            let numbers = Numbers::of(class, members_count);
            let owners_count = usize::from(numbers.n);
            ReplicaSet {
                region: &regions[0].0,
                primaries: primaries.split_off(..owners_count).unwrap_or_default(),
                fallbacks: fallbacks.split_off(..members_count - owners_count).unwrap_or_default(),
                numbers,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use shoal_protocol::layout::{AreaRecord, Layout};
    use shoal_protocol::region::Area;

    use super::super::{Ring, Rings, partitions};
    use super::*;

    const CLASS: ReplicationClass = ReplicationClass { area: 1, ..ReplicationClass::new(3, 0, 0) };

    /// Creates a layout with two nodes in ap, four in us, and the others in eu.
    fn layout(nodes_count: u64, generation: u64, regions: &[&str]) -> Layout {
        let region = |node: u64| ["ap", "us", "us"].get(node as usize / 2).copied().unwrap_or("eu");
        let role = |node| {
            (NodeId(node), NodeRole { region: region(node).into(), ..NodeRole::active("z") })
        };
        let mut intent = Intent::first((0..nodes_count).map(role).collect());
        intent.areas.insert(
            1,
            AreaRecord { generation, revision: 0, area: Area::new("a", regions.iter().copied()) },
        );
        Layout::new(intent, BTreeMap::new())
    }

    #[test]
    fn each_region_has_its_own_set_and_a_join_moves_nothing_in_another() {
        let ring = Ring::new(layout(10, 1, &["us", "empty", "ap", "eu"]));
        let grown = Ring::new(layout(11, 1, &["us", "empty", "ap", "eu"]));
        for partition in partitions(CLASS) {
            let sizes: Vec<_> = ring
                .sets(partition)
                .map(|set| (set.region, set.primaries.len(), set.fallbacks.len()))
                .collect();
            assert_eq!(sizes, [("us", 3, 1), ("ap", 2, 0), ("eu", 3, 1)]);
            for set in ring.sets(partition) {
                assert!(
                    set.primaries
                        .iter()
                        .chain(set.fallbacks)
                        .all(|node| ring.layout().region_of(*node) == Some(set.region))
                );
            }
            assert_eq!(ring.own_set(partition, "outside"), grown.own_set(partition, "us"));
        }
    }

    #[test]
    fn a_spread_class_has_one_replica_in_each_of_three_regions() {
        let ring = Ring::new(layout(10, 1, &["eu", "us", "ap"]));
        for partition in partitions(ReplicationClass { is_spread: true, ..CLASS }) {
            let set = ring.own_set(partition, "ap");
            let regions: BTreeSet<_> =
                set.primaries.iter().map(|node| ring.layout().region_of(*node)).collect();
            assert_eq!((ring.sets(partition).len(), set.primaries.len(), regions.len()), (1, 3, 3));
        }
    }

    #[test]
    fn a_new_area_has_no_owners_in_the_regions_that_its_number_had_before() {
        let rings = Rings::new(&[layout(10, 2, &["eu"]), layout(10, 1, &["us"])], None).unwrap();
        assert!(
            partitions(CLASS)
                .flat_map(|partition| rings.owners(partition))
                .all(|node| rings.region_of(node) == "eu")
        );
    }
}
