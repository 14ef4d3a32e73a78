//! Layouts: which nodes hold data.
//!
//! Shape: an `Intent` has the areas, and the region, zone, weight and state of every node. A
//! `Layout` is a published intent with the store that each node had when it was published.
//! Placement is a pure function of the intent.
//! Intents and layouts can be joined: for each node the role with the higher revision wins, and the
//! later store. So every node that knows two layouts computes the same common successor, without an
//! election.
//! Canonical bytes: version, then nodes in id order, then stores in node order, then any regions
//! and areas; integers are big-endian, texts have their length first. The id of a layout is the
//! first 64 bits of their blake3.
//! Source: docs/design/layouts.md#publishing-a-layout.
//! Invariants: equal layouts have equal ids on every machine; an id is never taken from the wire;
//! `join` is commutative, associative and idempotent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::{Actor, LayoutId, NodeId};
use crate::region::Area;

/// Whether a node should hold data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeState {
    /// The node holds its share.
    Active,
    /// The node gives up its share, or has given it up.
    Leaving,
}

/// The role of one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeRole {
    /// Zone of at most `ZONE_BYTES_MAX` bytes. Replicas of a key are spread over zones.
    pub zone: String,
    /// Share of the data relative to the other nodes; 0 for no data.
    pub weight: u32,
    /// Whether the node should hold data.
    pub state: NodeState,
    /// Number of changes of this role. Placement ignores it.
    pub revision: u32,
    /// The region; empty if the node names none. Once it is named, it never changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub region: String,
}

impl NodeRole {
    /// Returns an active role with the default weight.
    #[must_use]
    pub fn active(zone: impl Into<String>) -> Self {
        Self {
            zone: zone.into(),
            weight: WEIGHT_DEFAULT,
            state: NodeState::Active,
            revision: 0,
            region: String::new(),
        }
    }

    /// Returns whether both roles are equal, ignoring the revision.
    #[must_use]
    pub fn means(&self, other: &Self) -> bool {
        (&self.zone, self.weight, self.state) == (&other.zone, other.weight, other.state)
            && self.region == other.region
    }

    /// Returns the order in which roles win in a join: by revision, then leaving over active, then
    /// weight and zone.
    fn rank(&self) -> (u32, NodeState, u32, &str) {
        (self.revision, self.state, self.weight, &self.zone)
    }
}

/// An area in a layout. The greater record wins a join.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AreaRecord {
    /// Grows when the area's number is given to a new area.
    pub generation: u64,
    /// Number of changes in this generation.
    pub revision: u32,
    /// The settings.
    pub area: Area,
}

impl AreaRecord {
    /// Returns the default area of a cluster that is formed in these regions.
    #[must_use]
    pub fn first(regions: Vec<String>) -> Self {
        Self {
            generation: 0,
            revision: 0,
            area: Area::new(Area::DEFAULT, regions).avoiding_two_regions(),
        }
    }

    /// Returns the record with these settings, in the next revision if they are new.
    #[must_use]
    pub fn changed_to(&self, area: Area) -> Self {
        Self {
            generation: self.generation,
            revision: self.revision.saturating_add(u32::from(area != self.area)),
            area,
        }
    }
}

/// The intended role of every node, and the regions of every area.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Intent {
    /// The roles by node.
    pub nodes: BTreeMap<NodeId, NodeRole>,
    /// The areas by number. Without an entry, area 0 consists of the nodes that name no region.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub areas: BTreeMap<u8, AreaRecord>,
}

impl Intent {
    /// Creates an intent without areas.
    #[must_use]
    pub const fn of(nodes: BTreeMap<NodeId, NodeRole>) -> Self {
        Self { nodes, areas: BTreeMap::new() }
    }

    /// Creates the intent of a first layout, whose default area has all regions in alphabetical
    /// order.
    #[must_use]
    pub fn first(nodes: BTreeMap<NodeId, NodeRole>) -> Self {
        let regions: BTreeSet<String> = nodes.values().map(|role| role.region.clone()).collect();
        let mut intent = Self::of(nodes);
        if regions.iter().any(|region| !region.is_empty()) {
            intent.areas.insert(0, AreaRecord::first(regions.into_iter().collect()));
        }
        intent
    }

    /// Returns the area with this number.
    #[must_use]
    pub fn area(&self, number: u8) -> Option<&Area> {
        self.areas.get(&number).map(|record| &record.area)
    }

    /// Returns the number of an area, even if no keyspace uses it any more.
    #[must_use]
    pub fn area_named(&self, name: &str) -> Option<u8> {
        self.areas.iter().find(|(_, record)| record.area.name == name).map(|(number, _)| *number)
    }

    /// Returns the regions that an area lists; none if there is no such area.
    #[must_use]
    pub fn regions_of(&self, number: u8) -> &[String] {
        static UNNAMED: [String; 1] = [String::new()];
        match self.area(number) {
            Some(area) => &area.regions,
            None if number == 0 => &UNNAMED,
            None => &[],
        }
    }

    /// Returns the regions that store the consistent keyspaces of an area. If all their members
    /// have left, the area's other regions take over.
    #[must_use]
    pub fn consistent_regions_of(&self, number: u8) -> &[String] {
        let home = self.area(number).map(|area| area.regions_for(true));
        let has_members =
            |regions: &&[String]| regions.iter().any(|region| self.has_members_in(region));
        home.filter(has_members).unwrap_or_else(|| self.regions_of(number))
    }

    /// Returns whether one of the `holders` is in this region.
    #[must_use]
    pub fn has_members_in(&self, region: &str) -> bool {
        self.holders().iter().any(|(_, role)| role.region == region)
    }

    /// Returns the nodes that hold data, in id order: the active ones. If all are leaving, the
    /// marks are ignored.
    #[must_use]
    pub fn holders(&self) -> Vec<(NodeId, &NodeRole)> {
        let of = |state: Option<NodeState>| -> Vec<_> {
            let wanted = |role: &NodeRole| role.weight > 0 && state.is_none_or(|s| role.state == s);
            self.nodes
                .iter()
                .filter(|(_, role)| wanted(role))
                .map(|(&node, role)| (node, role))
                .collect()
        };
        let active = of(Some(NodeState::Active));
        if active.is_empty() { of(None) } else { active }
    }

    /// Joins two intents.
    #[must_use]
    pub fn join(&self, other: &Self) -> Self {
        let mut joined = self.clone();
        for (node, role) in &other.nodes {
            let known = joined.nodes.entry(*node).or_insert_with(|| role.clone());
            // The region is joined by itself, or a concurrent change of the role could take a new
            // name away.
            let region = std::cmp::max(&known.region, &role.region).clone();
            if known.rank() < role.rank() {
                *known = role.clone();
            }
            known.region = region;
        }
        for (number, record) in &other.areas {
            if joined.areas.get(number) < Some(record) {
                joined.areas.insert(*number, record.clone());
            }
        }
        joined
    }
}

/// Identifies a store of a node. The later one has replaced the earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreMark {
    /// Number of stores that the node announced before this one.
    pub generation: u64,
    /// The store's incarnation. It orders two stores that were announced independently.
    pub incarnation: Actor,
}

impl StoreMark {
    /// Returns the mark of a store in a first layout.
    #[must_use]
    pub const fn first(incarnation: Actor) -> Self {
        Self { generation: 0, incarnation }
    }
}

/// A published intent, with the stores at that time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "LayoutParts", into = "LayoutParts")]
pub struct Layout {
    id: LayoutId,
    intent: Intent,
    stores: BTreeMap<NodeId, StoreMark>,
    members: Vec<NodeId>,
}

impl Layout {
    /// Creates the layout of `intent` with these stores.
    #[must_use]
    pub fn new(intent: Intent, stores: BTreeMap<NodeId, StoreMark>) -> Self {
        let hash = blake3::hash(&canonical_bytes(&intent, &stores));
        let id = LayoutId(u64::from_be_bytes(
            *hash.as_bytes().first_chunk().expect("a hash has 32 bytes"),
        ));
        let members = intent.holders().into_iter().map(|(node, _)| node).collect();
        Self { id, intent, stores, members }
    }

    /// Returns the hash of the canonical bytes.
    #[must_use]
    pub const fn id(&self) -> LayoutId {
        self.id
    }

    /// Returns the intended roles.
    #[must_use]
    pub const fn intent(&self) -> &Intent {
        &self.intent
    }

    /// Returns the store of each node at the time of publishing.
    #[must_use]
    pub const fn stores(&self) -> &BTreeMap<NodeId, StoreMark> {
        &self.stores
    }

    /// Returns whether the layout has this store for the node.
    #[must_use]
    pub fn names(&self, node: NodeId, store: StoreMark) -> bool {
        self.stores.get(&node) == Some(&store)
    }

    /// Returns the members in id order: the nodes that hold data under this layout.
    #[must_use]
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// Returns whether this node is a member.
    #[must_use]
    pub fn lists(&self, node: NodeId) -> bool {
        self.members.binary_search(&node).is_ok()
    }

    /// Returns the region of a node that has a role.
    #[must_use]
    pub fn region_of(&self, node: NodeId) -> Option<&str> {
        self.intent.nodes.get(&node).map(|role| role.region.as_str())
    }

    /// Returns the members in a region, in id order.
    pub fn members_in(&self, region: &str) -> impl Iterator<Item = NodeId> {
        self.members.iter().copied().filter(move |node| self.region_of(*node) == Some(region))
    }

    /// Returns the number of members in a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Returns the common successor of both layouts.
    #[must_use]
    pub fn join(&self, other: &Self) -> Self {
        let mut stores = self.stores.clone();
        for (&node, &store) in &other.stores {
            let known = stores.entry(node).or_insert(store);
            *known = store.max(*known);
        }
        Self::new(self.intent.join(&other.intent), stores)
    }

    /// Returns whether `other` is the same layout or a successor of this one.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        let has_role = |(node, role): (_, &NodeRole)| {
            other
                .intent
                .nodes
                .get(node)
                .is_some_and(|known| role.rank() <= known.rank() && role.region <= known.region)
        };
        let has_store = |(node, store)| other.stores.get(node) >= Some(store);
        let has_area = |(number, record)| other.intent.areas.get(number) >= Some(record);
        self.id == other.id
            || (self.intent.nodes.iter().all(has_role)
                && self.stores.iter().all(has_store)
                && self.intent.areas.iter().all(has_area))
    }
}

/// The transmitted parts of a layout. Id and members are computed from them.
#[derive(Serialize, Deserialize)]
struct LayoutParts(Intent, BTreeMap<NodeId, StoreMark>);

impl From<LayoutParts> for Layout {
    fn from(LayoutParts(intent, stores): LayoutParts) -> Self {
        Self::new(intent, stores)
    }
}

impl From<Layout> for LayoutParts {
    fn from(layout: Layout) -> Self {
        Self(layout.intent, layout.stores)
    }
}

fn canonical_bytes(intent: &Intent, stores: &BTreeMap<NodeId, StoreMark>) -> Vec<u8> {
    let mut out = vec![CANONICAL_VERSION];

    out.extend((intent.nodes.len() as u64).to_be_bytes());
    for (node, role) in &intent.nodes {
        out.extend(node.0.to_be_bytes());
        out.extend((role.zone.len() as u64).to_be_bytes());
        out.extend(role.zone.as_bytes());
        out.extend(role.weight.to_be_bytes());
        out.push(match role.state {
            NodeState::Active => 0,
            NodeState::Leaving => 1,
        });
        out.extend(role.revision.to_be_bytes());
    }

    out.extend((stores.len() as u64).to_be_bytes());
    for (node, store) in stores {
        out.extend(node.0.to_be_bytes());
        out.extend(store.generation.to_be_bytes());
        out.extend(store.incarnation.0.to_be_bytes());
    }

    let regions: Vec<&str> = intent.nodes.values().map(|role| role.region.as_str()).collect();
    if !intent.areas.is_empty() || regions.iter().any(|region| !region.is_empty()) {
        out.extend_from_slice(&crate::codec::encode(&(regions, &intent.areas)));
    }
    out
}

/// Longest zone name in bytes.
pub const ZONE_BYTES_MAX: usize = 64;
/// Default weight; large enough to allow finer steps below it.
pub const WEIGHT_DEFAULT: u32 = 100;
const CANONICAL_VERSION: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(zones: [&str; 2], incarnation: u64) -> Layout {
        let nodes =
            zones.iter().zip(1..).map(|(&zone, id)| (NodeId(id), NodeRole::active(zone))).collect();
        Layout::new(
            Intent::of(nodes),
            BTreeMap::from([(NodeId(1), StoreMark::first(Actor(incarnation)))]),
        )
    }

    #[test]
    fn the_id_depends_on_every_part_of_the_layout() {
        let ids = [layout(["a", "bc"], 1), layout(["ab", "c"], 1), layout(["a", "bc"], 2)]
            .map(|l| l.id());
        assert_ne!(ids[0], ids[1]);
        assert_ne!(ids[0], ids[2]);
        assert_eq!(ids[0], layout(["a", "bc"], 1).id());
    }

    #[test]
    fn the_id_is_the_same_on_every_machine() {
        assert_eq!(layout(["a", "b"], 7).id().to_string(), "d35a2697a346fc44");
    }

    #[test]
    fn a_node_keeps_a_region_that_was_named_while_its_weight_changed() {
        let role = NodeRole { revision: 1, ..NodeRole::active("a") };
        let named = Layout::new(
            Intent::of([(NodeId(1), NodeRole { region: "eu".into(), ..role.clone() })].into()),
            BTreeMap::new(),
        );
        let heavier = Layout::new(
            Intent::of([(NodeId(1), NodeRole { weight: 200, ..role })].into()),
            BTreeMap::new(),
        );
        let both = named.join(&heavier);
        assert_eq!(
            (both.region_of(NodeId(1)), both.intent().nodes[&NodeId(1)].weight),
            (Some("eu"), 200)
        );
        assert!(
            both == heavier.join(&named) && named.is_within(&both) && !named.is_within(&heavier)
        );
    }

    #[test]
    fn leaving_marks_are_ignored_if_all_nodes_leave() {
        let mut intent = layout(["a", "b"], 1).intent().clone();
        intent.nodes.get_mut(&NodeId(1)).unwrap().state = NodeState::Leaving;
        assert_eq!(intent.holders().iter().map(|h| h.0).collect::<Vec<_>>(), [NodeId(2)]);
        intent.nodes.get_mut(&NodeId(2)).unwrap().state = NodeState::Leaving;
        assert_eq!(intent.holders().len(), 2);
    }

    #[test]
    fn a_join_keeps_the_latest_role_and_the_latest_store_of_every_node() {
        let first = layout(["a", "b"], 1);
        let mut leaving = first.intent().clone();
        let role = leaving.nodes.get_mut(&NodeId(2)).unwrap();
        role.state = NodeState::Leaving;
        role.revision = 1;
        let second = Layout::new(leaving, first.stores().clone());
        let mut grown = first.intent().clone();
        grown.nodes.insert(NodeId(3), NodeRole::active("c"));
        let stores =
            BTreeMap::from([(NodeId(1), StoreMark { generation: 1, incarnation: Actor(9) })]);
        let third = Layout::new(grown, stores);
        let both = second.join(&third);
        assert_eq!(both, third.join(&second));
        assert_eq!(
            (
                both.members(),
                both.names(NodeId(1), StoreMark { generation: 1, incarnation: Actor(9) })
            ),
            (&[NodeId(1), NodeId(3)][..], true)
        );
        assert!(
            first.is_within(&second)
                && first.is_within(&third)
                && second.is_within(&both)
                && third.is_within(&both)
        );
        assert!(!second.is_within(&third) && !both.is_within(&third) && first.is_within(&first));
    }
}
