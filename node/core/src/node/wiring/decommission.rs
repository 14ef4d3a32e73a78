//! Connects `crate::decommission` with handoff, repair and gossip, and forwards an operator's
//! command to drain.

use std::time::Duration;

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Presence;
use shoal_protocol::peer::{NodeRequest, PeerRequest};
use shoal_protocol::repair::RepairRequest;
use shoal_protocol::time::Now;

use crate::decommission::{self, DecommissionView, OwnData};
use crate::node::cluster::ClusterState;
use crate::node::peers::calls::Owner;
use crate::node::step::StepContext;
use crate::node::{ClientTag, Effect, Node, clients};
use crate::repair::{Handoff, RepairInput};

impl Node {
    /// Returns whether the node has passed on everything that it keeps for others, after
    /// `Input::Drain`.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        self.presence() == Presence::Parted
    }

    /// Handles an operator's command to drain a node. If the command is lost on its way to the
    /// node, that does no harm: the client repeats it until the node is ready.
    pub(crate) fn drain_node(
        &mut self,
        now: Now,
        tag: ClientTag,
        node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        if node == self.config.node {
            self.run_decommission(now, decommission::Input::Drain, out);
        } else if self.cluster.peers.alive.contains(&node) {
            let id = self.routing.calls.fresh(Owner::Commands);
            out.push(self.call(node, id, DRAIN_TIMEOUT, PeerRequest::Node(NodeRequest::Drain)));
        } else {
            let reason = format!("node {node} cannot be reached from here; see `shoal members`");
            return clients::respond(tag, Err(RequestError::NotServing { reason }), out);
        }
        clients::respond(tag, Ok(ClientResponse::Status(Box::new(self.status(now.instant)))), out);
    }

    /// Passes an input to the decommission module, and delivers everything that follows from it.
    pub(crate) fn run_decommission(
        &mut self,
        now: Now,
        input: decommission::Input,
        out: &mut Vec<Effect>,
    ) {
        let mut cx = self.begin_step(now, out);
        self.notify_decommission(&mut cx, input);
        self.end_step(cx);
    }

    /// Passes an input to the decommission module, and performs the effects.
    pub(crate) fn notify_decommission(
        &mut self,
        cx: &mut StepContext<'_>,
        input: decommission::Input,
    ) {
        let mut effects = Vec::new();
        let view = view_of(self.config.node, &self.cluster, &self.repairs.handoff, self.own_data());
        self.decommission.handle(cx.now.instant, &view, input, &mut effects);

        for effect in effects {
            match effect {
                decommission::Effect::PassHintsOn(passes_on) => {
                    self.repairs.handoff.pass_hints_on(cx.now.instant, passes_on)
                }
                decommission::Effect::Describe => self.announce_self(cx.now, cx.out),
                decommission::Effect::PutOff(peers) => {
                    self.notify_repair(cx, RepairInput::ReceivingHandoff(peers))
                }
            }
        }
    }

    /// Returns whether a peer must repeat this request later, because it begins anti-entropy while
    /// hinted handoff still delivers what the peer has missed.
    pub(crate) fn is_put_off(
        &mut self,
        cx: &mut StepContext<'_>,
        from: NodeId,
        request: &RepairRequest,
    ) -> bool {
        if !matches!(request, RepairRequest::Roots { .. }) {
            return false;
        }
        self.notify_decommission(cx, decommission::Input::RootsRequested(from));
        self.decommission.is_put_off(cx.now.instant, &self.decommission_view(), from)
    }

    /// Returns whether this node stays, is preparing to stop, or may be stopped.
    pub(crate) fn presence(&self) -> Presence {
        self.decommission.presence(&self.decommission_view())
    }

    pub(crate) fn decommission_view(&self) -> DecommissionView<'_> {
        view_of(self.config.node, &self.cluster, &self.repairs.handoff, self.own_data())
    }

    /// Returns what this node still has that may keep it from stopping.
    fn own_data(&self) -> OwnData {
        let me = self.config.node;
        let stability = self.cluster.metadata.state().stability();

        // `left` is set if no layout lists this node any more. Tombstone GC then waits until it has
        // handed its data over.
        let left = self.cluster.rings.as_ref().filter(|rings| !rings.lists(me));
        let is_awaited = left.is_some_and(|rings| {
            stability.past_owners(rings.target().layout()).any(|node| node == me)
        });
        OwnData {
            is_synced: self.is_synced(),
            is_searching_hints: self.repairs.handoff_calls.is_searching(),
            // Leftovers are rows of partitions that have moved to other nodes. Only a node that
            // leaves must hand them over before it stops. A member can do so after its restart, so
            // it need not wait for an owner that is down.
            has_leftovers: left.is_some() && self.has_leftovers() || is_awaited,
        }
    }
}

fn view_of<'a>(
    me: NodeId,
    cluster: &'a ClusterState,
    handoff: &'a Handoff,
    data: OwnData,
) -> DecommissionView<'a> {
    DecommissionView {
        me,
        rings: cluster.rings.as_ref(),
        replaced: &cluster.replaced,
        gossip: &cluster.peers.gossip,
        alive: &cluster.peers.alive,
        handoff,
        data,
    }
}

/// The response is ignored, so this only ends the request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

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
        let mut rig = Rig::start();
        let place = place_in(rig.keyspace());
        let value = Value::json("x".repeat(1 << 20));
        for n in 1..=10 {
            let mint =
                Mint { dot: Dot { actor: Actor(7), n }, prev: n - 1, hlc: Hlc(n), total: None };
            let sibling = Operation::AddSibling { value: value.clone() };
            let delta = bind(&sibling, &mint, &Object::default()).unwrap().encode();
            rig.peer_request(PeerRequest::Replica(ReplicaRequest::StoreHint {
                target: NodeId(9),
                place: place.clone(),
                delta,
            }));
        }
        assert_eq!(rig.refusals, [const { Refusal::Full }; 6]);
    }

    #[test]
    fn a_node_that_drains_takes_neither_requests_nor_hints_and_stays_until_it_keeps_none() {
        for holds in [false, true] {
            let mut rig = Rig::start();
            let place = place_in(rig.keyspace());
            let target = NodeId(9);
            let delta = Object::default().encode();
            let store_hint = ReplicaRequest::StoreHint { target, place: place.clone(), delta };
            if holds {
                rig.peer_request(PeerRequest::Replica(store_hint.clone()));
            }
            assert_eq!((rig.refusals.as_slice(), rig.node.presence()), (&[][..], Presence::Stays));
            let Ok(ClientResponse::Status(status)) =
                rig.request(ClientRequest::Cluster(ClusterRequest::Drain { node: NodeId(1) }))
            else {
                panic!("it drains");
            };
            // There is no other node to take the hint.
            let presence = if holds { Presence::Parting } else { Presence::Parted };
            assert_eq!((status.members[0].presence, status.serving.is_err()), (presence, true));
            rig.peer_request(PeerRequest::Replica(store_hint));
            assert_eq!(rig.refusals, [Refusal::NotReplica]);
            let refused = rig.request(ClientRequest::Data(DataRequest::Get(Get {
                place,
                r: None,
                min_ctx: None,
                level: None,
            })));
            assert!(matches!(refused, Err(RequestError::NotServing { .. })), "{refused:?}");
        }
    }
}
