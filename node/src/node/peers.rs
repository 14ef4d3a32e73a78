//! Other nodes: checks whether they may connect, and passes their requests to the part of this node that
//! answers them.
//!
//! Invariant: a request for data is served only if this node and the sender have the same view. Otherwise it
//! is refused with `UnknownView`, and both nodes exchange their system state (docs/design/layouts.md#views).

use std::collections::VecDeque;
use std::time::Duration;

use shoal_protocol::client::PROTOCOL_VERSIONS;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Class, KeyspaceId, NodeId, Partition, RequestId, ViewId};
use shoal_protocol::layout::Layout;
use shoal_protocol::peer::{
    COMPACT_EPOCH, NodeRequest, PeerCall, PeerHello, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::time::{Instant, Now};

use super::leases::Claim;
use super::work::refused;
use super::{Asker, Effect, LinkId, Node, Work};
use crate::replica::Question;
use crate::storage::hint_partition;
use crate::system::{SystemAsk, SystemInput};

impl Node {
    /// Returns this node's description of itself, which it sends when it connects to another node.
    #[must_use]
    pub fn hello(&self) -> PeerHello {
        PeerHello {
            versions: PROTOCOL_VERSIONS,
            cluster: self.config.cluster,
            member: self.own_member(),
            view: self.system.view(),
            founded: self.system.state().formed().map(Layout::id),
            wall: self.clocks.last(),
        }
    }

    /// Checks whether this node may work with the sender of a hello.
    ///
    /// # Errors
    /// `Incompatible`: the sender belongs to another cluster, or there is no common protocol version.
    /// `Doubled`: it is another process of this node, and this process stays. `NotServing`: it is another
    /// process of this node, and the data of this process was not confirmed yet.
    pub fn check_peer(&self, hello: &PeerHello) -> Result<(), RequestError> {
        let incompatible = |reason: String| Err(RequestError::Incompatible { reason });
        if hello.cluster != self.config.cluster {
            return incompatible(format!("this is cluster {}, not {}", self.config.cluster, hello.cluster));
        }
        if hello.versions.0 > PROTOCOL_VERSIONS.1 || hello.versions.1 < PROTOCOL_VERSIONS.0 {
            return incompatible(format!("protocol versions {PROTOCOL_VERSIONS:?} against {:?}", hello.versions));
        }
        if hello.member.node == self.config.node && hello.member.boot_nonce != self.config.boot_nonce {
            return Err(if self.leases.is_proven() {
                RequestError::Doubled { name: hello.member.name.clone() }
            } else {
                RequestError::NotServing { reason: "another process of this node is starting, too".into() }
            });
        }
        let founded = self.system.state().formed().map(Layout::id);
        if founded.is_some() && hello.founded.is_some() && founded != hello.founded {
            return incompatible("this is another cluster, which was formed with the same name and secret".into());
        }
        Ok(())
    }

    /// Handles a request of another node.
    pub(super) fn peer_call(
        &mut self,
        now: Now,
        (link, from, request): (LinkId, NodeId, RequestId),
        call: PeerCall,
        out: &mut Vec<Effect>,
    ) {
        if call.compact_epoch != COMPACT_EPOCH {
            let response = PeerResponse::Refused(Refusal::OtherEpoch);
            return out.push(Effect::AnswerPeer { link, request, response });
        }
        let (asker, peer) = (Asker::Peer(link, request), (link, from, request));
        match call.request {
            PeerRequest::Node(ask) => self.node_asked(now, peer, ask, out),
            PeerRequest::Replica(ask) => {
                if self.admits(now, peer, call.view, out) {
                    let deadline = now.instant + Duration::from_millis(u64::from(call.deadline_ms));
                    let mut work = self.queue();
                    self.serve(now, asker, (deadline, ask, call.view.is_none()), &mut work);
                    self.route(now, work, out);
                }
            }
            PeerRequest::Repair(ask) => {
                if self.admits(now, peer, call.view, out) {
                    let mut work = self.queue();
                    if self.is_put_off(now, from, &ask) {
                        work.push_back(refused(asker, Refusal::Overloaded));
                    } else {
                        self.compare_asked(asker, ask, &mut work);
                    }
                    self.route(now, work, out);
                }
            }
        }
    }

    /// Answers a peer without asking a replica.
    fn node_asked(
        &mut self,
        now: Now,
        (link, from, request): (LinkId, NodeId, RequestId),
        ask: NodeRequest,
        out: &mut Vec<Effect>,
    ) {
        let response = match ask {
            NodeRequest::CompareSystem { fingerprint, wall } => {
                self.clocks.heard(from, wall, now.instant);
                return self.system_asked(now, (link, from, request), SystemAsk::Compare(fingerprint), out);
            }
            NodeRequest::JoinSystem { state } => {
                return self.system_asked(now, (link, from, request), SystemAsk::Join(state), out);
            }
            NodeRequest::ConfirmLeases { stores, boot_nonce, earlier, held } => {
                return self.leases_asked(now, Claim { link, request, from, stores, boot_nonce, earlier, held }, out);
            }
            NodeRequest::Owe { target, partition, after } => self.asked_to_owe(now, (target, partition, after), out),
            NodeRequest::Members => PeerResponse::Members(self.members_status()),
            NodeRequest::Report => PeerResponse::Report(Box::new(self.repair_report(now.instant))),
            NodeRequest::Drain => {
                self.drain(now, out);
                PeerResponse::Members(self.members_status())
            }
        };
        out.push(Effect::AnswerPeer { link, request, response });
    }

    /// Checks whether the replicas may answer a peer now. If not, refuses its request.
    fn admits(
        &mut self,
        now: Now,
        (link, from, request): (LinkId, NodeId, RequestId),
        view: Option<ViewId>,
        out: &mut Vec<Effect>,
    ) -> bool {
        let refused = |why: Refusal| Effect::AnswerPeer { link, request, response: PeerResponse::Refused(why) };
        if view.is_some_and(|view| view != self.system.view()) {
            out.push(refused(Refusal::UnknownView));
            self.tell_system(now, SystemInput::Differs(from), out);
            return false;
        }
        let is_overloaded = self.cells.waiting_count() >= self.config.limits.replica_requests_max;
        if is_overloaded {
            out.push(refused(Refusal::Overloaded));
        }
        !is_overloaded
    }

    /// Passes a request to the cell of its partition, if this node holds that partition.
    pub(super) fn serve(
        &mut self,
        now: Now,
        asker: Asker,
        (deadline, request, is_repair): (Instant, ReplicaRequest, bool),
        work: &mut VecDeque<Work>,
    ) {
        match self.owned(now, (&request, is_repair), work) {
            Ok(partition) => self.ask_cell(now, Question { from: asker, deadline, partition, request }, work),
            Err(why) => work.push_back(refused(asker, why)),
        }
    }

    /// Returns the partition of a request for data, if the keyspace exists and this node may serve the
    /// partition. Hints have partitions of their own.
    fn owned(
        &mut self,
        now: Now,
        (request, is_repair): (&ReplicaRequest, bool),
        work: &mut VecDeque<Work>,
    ) -> Result<Partition, Refusal> {
        if let ReplicaRequest::Hold { target, place, delta } = request {
            return self.check_hold(now, *target, (place, delta), work);
        }
        let class = self.class_of(request.keyspace())?;
        let partition = request.partition(class);
        if let ReplicaRequest::Held { .. } = request {
            return Ok(hint_partition(partition));
        }
        // Hints are stored in partitions of other classes. So this also keeps them from being scanned.
        if partition.class != class {
            return Err(Refusal::Malformed);
        }
        let rings = self.rings.as_ref().ok_or(Refusal::UnknownView)?;
        if !rings.is_owner(self.config.node, partition) {
            return Err(Refusal::NotReplica);
        }
        self.check_may_serve(partition, (request, is_repair)).map(|()| partition)
    }

    /// Returns the class of a keyspace.
    pub(super) fn class_of(&self, keyspace: KeyspaceId) -> Result<Class, Refusal> {
        match self.system.keyspace_by_id(keyspace) {
            Some(info) => Ok(info.spec.class),
            None if self.system.state().is_dropped(keyspace) => {
                Err(Refusal::Request(RequestError::KeyspaceGone { id: keyspace }))
            }
            // The keyspace may have been created a moment ago, and this node has not heard of it yet.
            None => Err(Refusal::UnknownView),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::rig::Rig;
    use super::*;

    /// Old content would bring back what was deleted before the partition was compacted.
    #[test]
    fn content_of_another_compaction_epoch_is_refused() {
        let mut rig = Rig::start(1);
        let call = |compact_epoch| PeerCall {
            compact_epoch,
            ..PeerCall::new(Duration::from_secs(1), None, PeerRequest::Node(NodeRequest::Report))
        };
        rig.called(call(COMPACT_EPOCH));
        assert_eq!(rig.refusals, []);
        rig.called(call(COMPACT_EPOCH + 1));
        assert_eq!(rig.refusals, [Refusal::OtherEpoch]);
    }
}
