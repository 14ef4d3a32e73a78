//! Decides which other nodes can be reached, from gossip and from the state of connections.
//!
//! A node can be reached while a connection to it is open and gossip does not report it as down or
//! left. A suspected node can be reached, but is asked last.
//! Source: docs/design/membership.md#reachable-nodes.
//! Invariant: neither a lost connection nor gossip ever changes which nodes hold a partition.

use shoal_gossip::{Input as GossipInput, Output};
use shoal_protocol::id::NodeId;
use shoal_protocol::member::{Liveness, Member, MemberCondition};
use shoal_protocol::peer::PeerHello;
use shoal_protocol::time::{Instant, Now};
use shoal_storage::DiskSpace;

use crate::cluster::metadata::MetadataInput;
use crate::cluster::{directory_check, rebalancing};
use crate::node::peers::clocks::ClockReport;
use crate::node::{Effect, Node, Parcel, role};
use crate::repair::RepairInput;
use crate::{decommission, gc};

impl Node {
    /// Handles a new connection to another node.
    pub(crate) fn peer_up(&mut self, now: Now, hello: PeerHello, out: &mut Vec<Effect>) {
        let node = hello.member.node;
        self.cluster.peers.linked.insert(node, hello.member.boot_nonce);

        // The other node had not seen this node's clock yet, so it could not tell if it is behind.
        let report = ClockReport {
            wall: hello.wall,
            agreed: hello.agreed_wall,
            trusted: None,
            may_be_behind: true,
        };
        self.cluster.peers.clocks.heard(node, report, now.instant);
        self.follow_clocks(now.instant);
        self.gossip(now, GossipInput::Met(hello.member), out);
        self.update_reachability(now, node, out);
    }

    /// Handles the end of the connection to another node.
    pub(crate) fn peer_down(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        self.cluster.peers.linked.remove(&node);
        self.cluster.peers.clocks.forget(node);
        self.follow_clocks(now.instant);
        self.update_reachability(now, node, out);
        self.gossip(now, GossipInput::Lost(node), out);
    }

    /// Returns the live members of this region with which this starting process is not yet
    /// connected in both directions. The node is not ready until there are none.
    pub(crate) fn awaited_links(&self) -> Vec<NodeId> {
        let peers = &self.cluster.peers;
        let (Some(reached_by), Some(layout)) = (&peers.reached_by, self.cluster.metadata.target())
        else {
            return Vec::new();
        };
        let others = layout
            .members_in(self.cluster.metadata.region())
            .filter(|node| *node != self.config.node);
        let is_linked = |node: &NodeId| reached_by.contains(node) && peers.alive.contains(node);
        others.filter(|node| peers.gossip.liveness(*node).is_live() && !is_linked(node)).collect()
    }

    /// Notes that `sender` can reach this node, and ends the wait for connections once none is
    /// missing. The wait never begins again, because one member that cannot connect would then make
    /// all nodes unready.
    pub(crate) fn check_links(&mut self, sender: Option<NodeId>) {
        let Some(reached_by) = &mut self.cluster.peers.reached_by else { return };
        reached_by.extend(sender);
        if self.directory_check.is_confirmed() && self.awaited_links().is_empty() {
            self.cluster.peers.reached_by = None;
        }
    }

    /// Updates the trusted time, and tells the replica what follows from it and from the cluster
    /// metadata.
    pub(crate) fn follow_clocks(&mut self, now: Instant) {
        if let Some(layout) = self.cluster.metadata.target() {
            let noted = self.cluster.metadata.state().stability().noted.map(|noted| noted.wall);
            self.cluster.peers.clocks.follow(now, layout.members().len(), noted);
        }
        self.replica.set_calendar(self.cluster.calendar(now));
        self.replica.check_dates_until(self.cluster.peers.clocks.rejoins_until());
    }

    /// Passes an input to gossip, and handles the outputs.
    pub(crate) fn gossip(&mut self, now: Now, input: GossipInput, out: &mut Vec<Effect>) {
        let mut outputs = Vec::new();
        self.cluster.peers.gossip.handle(now.instant, input, &mut outputs);

        for output in outputs {
            // A member that is already down when this node first hears of it is only reported as
            // changed.
            if let Output::Changed(node) | Output::Down(node) | Output::Left(node) = &output
                && !self.cluster.peers.gossip.liveness(*node).is_live()
            {
                self.run_rebalancing(now, rebalancing::Input::MemberDown, out);
            }
            match output {
                Output::Packet { to, bytes } => {
                    out.push(Effect::Gossip { to, parcel: Parcel::Packet(bytes) })
                }
                Output::Message { to, bytes } => {
                    out.push(Effect::Gossip { to, parcel: Parcel::Message(bytes) })
                }
                Output::Changed(node) => self.member_changed(now, node, out),
                Output::Up(node)
                | Output::Suspect(node)
                | Output::Down(node)
                | Output::Left(node) => {
                    let liveness = self.cluster.peers.gossip.liveness(node);
                    tracing::info!(%node, ?liveness, "member state changed");
                    self.update_reachability(now, node, out);
                }
                Output::Forgotten(node) => {
                    self.cluster.peers.slow.remove(&node);
                    self.cluster.peers.in_other_zones.remove(&node);
                    self.update_reachability(now, node, out);
                }
                Output::Cloned { boot_nonce } => {
                    tracing::error!(
                        boot_nonce,
                        "another process runs under this node's id; stop one, and give each its own data directory"
                    );
                    self.notify_directory(now, directory_check::Input::DuplicateSeen, out);
                }
                Output::LeaveSpread => self.cluster.peers.has_left = true,
            }
        }
    }

    /// Lets gossip spread this node's description of itself, if it has changed.
    pub(crate) fn announce_self(&mut self, now: Now, out: &mut Vec<Effect>) {
        let own = Member { condition: self.condition(now.instant), ..self.own_member() };
        self.note_condition(own.node, own.condition);
        if *self.cluster.peers.gossip.own() != own {
            self.gossip(now, GossipInput::Describe(own), out);
        }
    }

    /// Spreads the condition of this node's replicas, if it has changed.
    pub(crate) fn spread_condition(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.cluster.peers.gossip.own().condition != self.condition(now.instant) {
            self.announce_self(now, out);
        }
    }

    /// Returns the condition of this node's replicas. If several faults apply, the worst one
    /// counts.
    pub(crate) fn condition(&self, now: Instant) -> MemberCondition {
        if !self.replica.store().is_serving() {
            return MemberCondition::StoreFailed;
        }
        if self.replica.is_stalled(now) {
            return MemberCondition::DiskStalled;
        }
        if self.replica.store().free_space() >= DiskSpace::Low {
            return MemberCondition::DiskFull;
        }

        let has_all_data = self.directory_check.is_confirmed()
            && !self.tombstone_gc.is_outdated()
            && self.is_synced()
            && !self.cluster.replaced.contains_key(&self.config.node);
        if !has_all_data {
            return MemberCondition::Incomplete;
        }

        if self.slow_nodes.is_slow(now) { MemberCondition::Slow } else { MemberCondition::Working }
    }

    /// Returns this node's own description.
    pub(crate) fn own_member(&self) -> Member {
        let layouts = self.cluster.metadata.layouts().iter().map(|layout| layout.id());
        let condition = self.cluster.peers.gossip.own().condition;
        Member {
            presence: self.presence(),
            condition,
            ..self.config.member(self.incarnation(), layouts.collect())
        }
    }

    pub(crate) fn is_suspect(&self, node: NodeId) -> bool {
        self.cluster.peers.gossip.liveness(node) == Liveness::Suspect
    }

    /// Handles a member's new description of itself.
    fn member_changed(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let Some(member) = self.cluster.peers.gossip.member(node) else { return };
        out.push(Effect::Learn { member: member.clone() });
        let condition = member.condition;
        if member.zone == self.config.zone {
            self.cluster.peers.in_other_zones.remove(&node);
        } else {
            self.cluster.peers.in_other_zones.insert(node);
        }
        self.note_condition(node, condition);
        if self.cluster.peers.alive.contains(&node) {
            self.notify_metadata_of(now, node, out);
        }
    }

    /// Updates whether a node can be reached, and tells the modules if that has changed.
    fn update_reachability(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let is_alive = match self.cluster.peers.gossip.liveness(node) {
            Liveness::Alive | Liveness::Suspect => self.cluster.peers.linked.contains_key(&node),
            Liveness::Down | Liveness::Left => false,
        };
        if self.is_suspect(node) {
            self.cluster.peers.suspects.insert(node);
        } else {
            self.cluster.peers.suspects.remove(&node);
        }

        // `insert` and `remove` return whether the set has changed, so modules hear only of
        // changes.
        if is_alive && self.cluster.peers.alive.insert(node) {
            self.notify_metadata_of(now, node, out);
            self.notify_directory(now, directory_check::Input::Changed, out);
            self.run_decommission(now, decommission::Input::PeerReachable(node), out);
            self.advance_handoff(now, out);
            self.repair(now, RepairInput::PeerUp(node), out);
            self.run_rebalancing(now, rebalancing::Input::Changed, out);
            self.run_gc(now, gc::Input::Changed, out);
        } else if !is_alive && self.cluster.peers.alive.remove(&node) {
            self.run_decommission(now, decommission::Input::PeerUnreachable(node), out);
            self.on_peer_unreachable(now, node, out);
            self.run_rebalancing(now, rebalancing::Input::Changed, out);
            self.run_gc(now, gc::Input::Changed, out);
        }
    }

    fn notify_metadata_of(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let Some(member) = self.cluster.peers.gossip.member(node) else { return };
        let incarnation = member.incarnation;
        let role = role(member.region.clone(), member.zone.clone(), member.weight);
        self.notify_metadata(now, MetadataInput::PeerUp { node, role, incarnation }, out);
    }
}
