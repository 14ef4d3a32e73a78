//! Departure: a node that drains or leaves passes its hints on before it is stopped.
//!
//! Shape: an operator can tell any node, which passes the command on. From then on the departing node refuses
//! clients, which turn to other nodes, and takes no more hints. It still answers other nodes, and remains a
//! holder. Each hint goes to its target if that can be reached, otherwise to another fallback, otherwise to
//! the holders of the partition. When no hint is left, the node's own description says that it may be
//! stopped, and gossip spreads that.
//! Source: docs/design/membership.md#drain-and-leave.
//! Invariants: a restart ends a drain; nothing here changes which nodes hold a partition.

use std::time::Duration;

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::layout::NodeState;
use shoal_protocol::member::Presence;
use shoal_protocol::peer::{NodeRequest, PeerRequest};
use shoal_protocol::time::Now;

use super::calls::Owner;
use super::{ClientTag, Effect, Node, clients};

/// The nodes that are to get the hints for a target.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Receivers {
    pub(super) nodes: Vec<NodeId>,
    /// The target, if they are to keep the hints for it. `None` if they are to apply the writes themselves.
    pub(super) hold_for: Option<NodeId>,
}

impl Node {
    /// Handles an operator's command to drain a node. If the command is lost on its way to the node, that
    /// does no harm: the client repeats it until the node is ready.
    pub(super) fn let_drain(&mut self, now: Now, tag: ClientTag, node: NodeId, out: &mut Vec<Effect>) {
        if node == self.config.node {
            self.drain(now, out);
        } else if self.cluster.peers.alive.contains(&node) {
            let id = self.routing.calls.fresh(Owner::Operator);
            out.push(self.call(node, id, DRAIN_ANSWER_WITHIN, PeerRequest::Node(NodeRequest::Drain)));
        } else {
            let reason = format!("node {node} cannot be reached from here");
            return clients::answer(tag, Err(RequestError::NotServing { reason }), out);
        }
        clients::answer(tag, Ok(ClientResponse::Status(self.status(now.instant))), out);
    }

    /// Starts to drain this node.
    pub(super) fn drain(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !std::mem::replace(&mut self.is_draining, true) {
            tracing::info!("draining: refusing clients, passing hints on");
        }
        self.depart(now, out);
    }

    /// Returns whether the node has passed on everything that it keeps for others, after `Input::Drain`.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        self.presence() == Presence::Parted
    }

    /// Passes the hints on if this node is departing, and updates its description.
    pub(super) fn depart(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.repairs.handoff.hand_on(now.instant, self.presence() != Presence::Stays);
        self.describe(now, out);
    }

    /// Returns whether this node stays, is departing, or may be stopped.
    pub(super) fn presence(&self) -> Presence {
        if !self.is_draining && !self.has_left_all_layouts(self.config.node) {
            Presence::Stays
        } else if self.repairs.handoff.has_no_hints()
            && !self.repairs.handoff_calls.is_searching()
            && !self.has_leftovers()
        {
            Presence::Parted
        } else {
            Presence::Parting
        }
    }

    /// Returns the nodes that have left all layouts, but may not be stopped yet.
    pub(super) fn parting(&self) -> Vec<NodeId> {
        let Some(rings) = &self.cluster.rings else { return Vec::new() };
        let is_ready = |node: NodeId| {
            if node == self.config.node {
                return self.presence() == Presence::Parted;
            }
            let is_live = self.cluster.peers.gossip.liveness(node).is_live();
            self.cluster.peers.gossip.member(node).is_none_or(|member| !is_live || member.presence == Presence::Parted)
        };
        let nodes = rings.target().layout().intent().nodes.keys().copied();
        nodes.filter(|node| self.has_left_all_layouts(*node) && !is_ready(*node)).collect()
    }

    /// Returns whether a node was told to leave, and no active layout lists it any more.
    fn has_left_all_layouts(&self, node: NodeId) -> bool {
        self.cluster.rings.as_ref().is_some_and(|rings| {
            let role = rings.target().layout().intent().nodes.get(&node);
            !rings.lists(node) && role.is_some_and(|role| role.state == NodeState::Leaving)
        })
    }

    /// Returns the nodes that are to get the hints for `target`: the target itself; the present holders, if
    /// it is no longer one of them; or a fallback that keeps the hints in this node's place.
    pub(super) fn receivers(&self, target: NodeId, partition: Partition) -> Receivers {
        let Some(rings) = &self.cluster.rings else { return Receivers::default() };
        let preference = rings.target().preference(partition);
        if !rings.is_owner(target, partition) {
            return Receivers { nodes: preference.primaries.clone(), hold_for: None };
        }
        if self.cluster.peers.alive.contains(&target) || self.presence() == Presence::Stays {
            return Receivers { nodes: vec![target], hold_for: None };
        }
        let stays = |node: &NodeId| {
            let member = self.cluster.peers.gossip.member(*node).filter(|member| member.presence == Presence::Stays);
            self.cluster.peers.alive.contains(node) && member.is_some() && !rings.is_owner(*node, partition)
        };
        if let Some(fallback) = preference.fallbacks.iter().copied().find(stays) {
            return Receivers { nodes: vec![fallback], hold_for: Some(target) };
        }
        // On fewer holders, the write would be on fewer disks than were acknowledged.
        let holders: Vec<NodeId> =
            rings.owners(partition).into_iter().filter(|node| self.cluster.peers.alive.contains(node)).collect();
        let is_enough = holders.len() >= usize::from(rings.target().numbers(partition.class).w);
        Receivers { nodes: if is_enough { holders } else { Vec::new() }, hold_for: None }
    }
}

/// The answer is ignored, so this only ends the request.
const DRAIN_ANSWER_WITHIN: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use shoal_protocol::client::{ClientRequest, ClusterRequest, DataRequest, Get};
    use shoal_protocol::object::Object;
    use shoal_protocol::peer::{Refusal, ReplicaRequest};

    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::Actor;
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;
    use crate::node::rig::{Rig, place_in};

    #[test]
    fn an_object_kept_for_another_node_grows_no_further_than_its_primaries_would_let_it() {
        let mut rig = Rig::start(1);
        let place = place_in(rig.keyspace(), 0, 1);
        let value = Value::json("x".repeat(1 << 20));
        for n in 1..=10 {
            let mint = Mint { dot: Dot { actor: Actor(7), n }, prev: n - 1, hlc: Hlc(n), total: None };
            let sibling = Operation::AddSibling { value: value.clone() };
            let delta = bind(&sibling, &mint, &Object::default()).unwrap().encode();
            rig.asked(PeerRequest::Replica(ReplicaRequest::Hold { target: NodeId(9), place: place.clone(), delta }));
        }
        assert_eq!(rig.refusals, [const { Refusal::Full }; 6]);
    }

    #[test]
    fn a_node_that_drains_takes_neither_requests_nor_hints_and_stays_until_it_keeps_none() {
        for holds in [false, true] {
            let mut rig = Rig::start(1);
            let place = place_in(rig.keyspace(), 0, 1);
            let (target, delta) = (NodeId(9), Object::default().encode());
            let hold = ReplicaRequest::Hold { target, place: place.clone(), delta };
            if holds {
                rig.asked(PeerRequest::Replica(hold.clone()));
            }
            assert_eq!((rig.refusals.as_slice(), rig.node.presence()), (&[][..], Presence::Stays));
            let Ok(ClientResponse::Status(status)) =
                rig.ask(ClientRequest::Cluster(ClusterRequest::Drain { node: NodeId(1) }))
            else {
                panic!("it drains");
            };
            // There is no other node to take the hint.
            let presence = if holds { Presence::Parting } else { Presence::Parted };
            assert_eq!((status.members[0].presence, status.serving.is_err()), (presence, true));
            rig.asked(PeerRequest::Replica(hold));
            assert_eq!(rig.refusals, [Refusal::NotReplica]);
            let refused = rig.ask(ClientRequest::Data(DataRequest::Get(Get { place, r: None, min_ctx: None })));
            assert!(matches!(refused, Err(RequestError::NotServing { .. })), "{refused:?}");
        }
    }
}
