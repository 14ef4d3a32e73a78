//! Reports on the members of the cluster: their names, addresses and states, and the partitions
//! that they hold.

use std::collections::BTreeMap;

use shoal_protocol::client::{MemberStatus, NodeEndpoint, Routes};
use shoal_protocol::healing::RepairProgress;
use shoal_protocol::id::{NodeId, PARTITIONS_COUNT, Partition, ReplicationClass};
use shoal_protocol::layout::NodeRole;
use shoal_protocol::member::{Liveness, Member, MemberCondition, Presence};

use super::OperatorView;

impl OperatorView<'_> {
    /// Returns the state of each member as this node sees it, this node first.
    pub(crate) fn members_status(&self) -> Vec<MemberStatus> {
        let layout = self.metadata.target();
        let lists = |node: NodeId| layout.is_some_and(|layout| layout.lists(node));
        // Gossip tells of a new store seconds before the cluster metadata does. Until the layout
        // names it, it lacks data.
        let is_other_store = |member: &Member| {
            let named = layout.and_then(|layout| layout.stores().get(&member.node));
            lists(member.node) && named.is_some_and(|mark| mark.incarnation != member.incarnation)
        };

        let others = self.gossip.members().map(|(member, liveness)| MemberStatus {
            endpoint: self.endpoint(member.node),
            liveness,
            linked: self.linked.contains_key(&member.node),
            version: member.version.clone(),
            incarnation: Some(member.incarnation),
            in_layout: lists(member.node),
            catching_up: self.replaced.contains_key(&member.node) || is_other_store(member),
            presence: member.presence,
            condition: member.condition,
            round_trip_us: self
                .gossip
                .round_trip(member.node)
                .map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX)),
            warnings: Vec::new(),
            progress: RepairProgress::default(),
        });
        let unheard = self.unheard_members().map(|node| MemberStatus {
            endpoint: self.endpoint(node),
            liveness: Liveness::Down,
            linked: false,
            version: String::new(),
            incarnation: None,
            in_layout: true,
            catching_up: self.replaced.contains_key(&node),
            presence: Presence::Stays,
            condition: MemberCondition::Incomplete,
            round_trip_us: None,
            warnings: Vec::new(),
            progress: RepairProgress::default(),
        });

        let me = MemberStatus {
            endpoint: self.endpoint(self.own.node),
            liveness: Liveness::Alive,
            linked: self.state.is_store_serving,
            version: self.own.version.to_owned(),
            incarnation: Some(self.state.incarnation),
            in_layout: lists(self.own.node),
            catching_up: lists(self.own.node) && !self.state.is_synced
                || self.rebalancing.lost_votes().nodes.contains(&self.own.node),
            presence: self.state.presence,
            condition: self.gossip.own().condition,
            round_trip_us: None,
            warnings: Vec::new(),
            progress: RepairProgress::default(),
        };
        std::iter::once(me).chain(others).chain(unheard).collect()
    }

    /// Returns a warning for each slow member. If most of several seem slow, the likely cause is
    /// this node.
    pub(super) fn slow_warnings(&self) -> Vec<String> {
        let others = || self.alive.iter().copied().filter(|node| *node != self.own.node);
        let mut slow: Vec<NodeId> = others().filter(|node| self.gossip.is_slow(*node)).collect();
        if slow.len() > 1 && 2 * slow.len() > others().count() {
            slow = vec![self.own.node];
        }
        let warning = |node| {
            format!(
                "{} is slow: gossip probes are often answered late; check its CPU, memory and network \
                 (docs/runbooks/growing.md#a-node-is-slow)",
                self.name_of(node)
            )
        };
        slow.into_iter().map(warning).collect()
    }

    /// Returns the members of the newest layout of which this process has heard no gossip.
    fn unheard_members(&self) -> impl Iterator<Item = NodeId> {
        let members =
            self.metadata.target().into_iter().flat_map(|layout| layout.members()).copied();
        members.filter(|node| *node != self.own.node && self.gossip.member(*node).is_none())
    }

    /// Returns the holders of each partition of a replication class; `None` until there is a
    /// layout.
    pub(crate) fn routes(&self, class: ReplicationClass) -> Option<Routes> {
        let ring = self.rings?.target();
        let nodes = ring.layout().members();
        let index =
            |node: &NodeId| nodes.binary_search(node).ok().and_then(|at| u16::try_from(at).ok());
        let list = |index_of: u16| {
            let preference = ring.preference(Partition { class, index: index_of });
            preference.primaries.iter().filter_map(index).collect()
        };
        let is_slow = |node: NodeId| {
            let member = if node == self.own.node {
                Some(self.gossip.own())
            } else {
                self.gossip.member(node)
            };
            member.is_some_and(|member| member.condition == MemberCondition::Slow)
        };
        Some(Routes {
            view: self.metadata.view(),
            preference: (0..PARTITIONS_COUNT).map(list).collect(),
            nodes: nodes.iter().map(|&node| self.endpoint(node)).collect(),
            slow: nodes.iter().filter(|node| is_slow(**node)).filter_map(index).collect(),
        })
    }

    /// Returns the names of all known nodes, including this one.
    pub(super) fn known_nodes(&self) -> BTreeMap<NodeId, String> {
        let others = self.gossip.members().map(|(member, _)| (member.node, member.name.clone()));
        let unheard = self.unheard_members().map(|node| (node, self.name_of(node)));
        others.chain(unheard).chain([(self.own.node, self.own.name.to_owned())]).collect()
    }

    pub(super) fn name_of(&self, node: NodeId) -> String {
        if node == self.own.node {
            return self.own.name.to_owned();
        }
        let stored = self.metadata.state().stability().names.get(&node);
        self.gossip.member(node).map(|member| &member.name).or(stored).cloned().unwrap_or_default()
    }

    /// Returns the role of a node in the newest layout. Its settings count only until it has one.
    pub(super) fn role_of(&self, node: NodeId) -> Option<&NodeRole> {
        self.metadata.target()?.intent().nodes.get(&node)
    }

    /// Returns the address and placement of a node, as far as this one knows them.
    pub(super) fn endpoint(&self, node: NodeId) -> NodeEndpoint {
        let role = self.role_of(node);
        let listed = role.map(|role| role.weight);
        let zone = |setting: &str| role.map_or(setting, |role| &role.zone).to_owned();
        let region = |setting: &str| role.map_or(setting, |role| &role.region).to_owned();
        if node == self.own.node {
            return NodeEndpoint {
                node,
                name: self.own.name.to_owned(),
                zone: zone(self.own.zone),
                weight: listed.unwrap_or(self.own.weight),
                addresses: self.own.advertise_client.to_vec(),
                region: region(self.own.region),
            };
        }

        match self.gossip.member(node) {
            Some(member) => NodeEndpoint {
                node,
                name: member.name.clone(),
                zone: zone(&member.zone),
                weight: listed.unwrap_or(member.weight),
                addresses: member.advertise_client.clone(),
                region: region(&member.region),
            },
            None => NodeEndpoint {
                node,
                name: self.name_of(node),
                zone: zone(""),
                weight: listed.unwrap_or(0),
                addresses: Vec::new(),
                region: region(""),
            },
        }
    }
}
