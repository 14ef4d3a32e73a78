//! A worker's share of the requests and responses of other nodes: those for data.

use std::time::Duration;

use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::peer::{Applied, PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_storage::hint_partition;

use super::WorkerRun;
use crate::admission::Held;
use crate::node::calls::{CallId, Owner, ReceivedResponse};
use crate::node::work::{PassedWork, StepContext};
use crate::node::{PeerTag, Requester};
use crate::paxos::ProposerInput;
use crate::replica::{IncomingRequest, Replica};

impl WorkerRun<'_> {
    /// Handles a request of another node.
    pub(super) fn peer_call(&mut self, cx: &mut StepContext<'_>, peer: PeerTag, call: PeerCall) {
        if !self.node.admits_call(cx, peer, &call, self.is_full_for(call.tenant)) {
            return;
        }
        let requester = peer.requester(&call);
        let PeerRequest::Replica(request) = call.request else {
            return cx.pass(PassedWork::PeerCall(peer, call));
        };

        let deadline = cx.now.instant + Duration::from_millis(u64::from(call.deadline_ms));
        self.serve(cx, requester, deadline, request);
    }

    /// Returns whether too many requests wait in the cells. A client with short queues can exceed
    /// the limit by a reserve.
    fn is_full_for(&self, tenant: Option<Tenant>) -> bool {
        let count = self.cells.iter().map(Replica::waiting_count).sum::<usize>()
            + self.state.others.waiting_count;
        let count_max = self.node.config.limits.replica_requests_max;
        let own = |tenant| self.cells.iter().map(|cell| cell.queued_count(tenant)).sum::<Held>();
        count >= count_max && !tenant.is_some_and(|tenant| own(tenant).admits(count_max, count, 1))
    }

    /// Serves a request for data. Hints need the whole node, and so does a request for another
    /// worker's cell, whose keyspace was unknown when it arrived.
    pub(super) fn serve(
        &mut self,
        cx: &mut StepContext<'_>,
        from: Requester,
        deadline: Instant,
        request: ReplicaRequest,
    ) {
        if let ReplicaRequest::Batch { lists, .. } = request {
            return self.serve_batch(cx, from, deadline, lists);
        }
        match self.node.partition_of(&request) {
            Err(why) => self.refuse(cx, from, why),
            Ok(partition)
                if self.node.worker_of(partition) == self.id
                    && !matches!(request, ReplicaRequest::StoreHint { .. }) =>
            {
                self.dispatch_request(
                    cx,
                    IncomingRequest::new(from, deadline, partition, from.tenant(), request),
                );
            }
            Ok(_) => cx.pass(PassedWork::Serve { from, deadline, request }),
        }
    }

    /// Passes a request to the proposer, the coordinator, or the cell of its partition. Hints have
    /// partitions of their own.
    pub(in crate::node) fn dispatch_request(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        let IncomingRequest { from, deadline, partition, .. } = incoming;
        if let ReplicaRequest::Propose(proposal) = incoming.request {
            self.run_proposer(cx, self.proposed(from, deadline, partition, proposal));
        } else if matches!(incoming.request, ReplicaRequest::Relay { .. }) {
            self.serve_relay(cx, incoming);
        } else if matches!(
            incoming.request,
            ReplicaRequest::StoreHint { .. } | ReplicaRequest::Held { .. }
        ) {
            self.send_to_cell(
                cx,
                IncomingRequest { partition: hint_partition(partition), ..incoming },
            );
        } else {
            self.serve_partition(cx, incoming);
        }
    }

    /// Passes a request for data to its cell, if the keyspace exists and this node may serve the
    /// partition.
    pub(super) fn serve_partition(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        match self.node.check_holder(&incoming) {
            Ok(()) => self.send_to_cell(cx, incoming),
            Err(why) => self.refuse(cx, incoming.from, why),
        }
    }

    /// Passes another node's response to the coordinator or the proposer, if one of them has asked.
    pub(super) fn on_peer_response(
        &mut self,
        cx: &mut StepContext<'_>,
        received: ReceivedResponse,
    ) {
        let ReceivedResponse { from, request, response } = received;
        match CallId::read(request) {
            Some(CallId { owner: Owner::Coordinator, .. }) => {
                if let PeerResponse::Applied(applied) | PeerResponse::Minted { applied, .. } =
                    &response
                {
                    self.note_ack(from, applied);
                }
                self.respond_to(
                    cx,
                    Requester::Coordinator { request_id: request, tenant: None, is_relaxed: false },
                    response,
                );
            }
            Some(CallId { owner: Owner::Proposer, number }) => {
                if let PeerResponse::Voted(voted) = &response {
                    self.note_ack(from, &voted.applied);
                }
                self.run_proposer(
                    cx,
                    ProposerInput::Response { request_id: RequestId(number), response },
                );
            }
            Some(CallId { owner: Owner::Batches, number }) => {
                self.on_part_response(cx, RequestId(number), response)
            }
            Some(id) => {
                cx.pass(PassedWork::PeerResponse(id, ReceivedResponse { from, request, response }))
            }
            None => {}
        }
    }

    fn note_ack(&mut self, from: NodeId, applied: &Applied) {
        if let Some(process) = self.node.cluster.peers.linked.get(&from) {
            self.state.acked.note(*process, applied);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::error::Resource;
    use shoal_protocol::peer::Refusal;

    use super::*;
    use crate::node::rig::{Rig, config, place_in};

    #[test]
    fn the_waiting_reads_of_one_client_leave_capacity_for_those_of_another_one() {
        let mut config = config();
        config.limits.replica_requests_max = 4_000;
        let mut rig = Rig::with(config, 1);
        let place = place_in(rig.keyspace(), 0, 1);
        // The rig reads no rows, so each read waits.
        let mut read = |tenant, key: u32| {
            let place = Place { key: key.to_string().into(), ..place.clone() };
            let get = PeerRequest::Replica(ReplicaRequest::Get {
                place,
                have: None,
                bytes_max: None,
                footprint: None,
            });
            let call = PeerCall::new(Duration::from_secs(1), Some(rig.node.hello().view), get);
            rig.called(PeerCall { tenant: Some(Tenant::of(tenant)), ..call });
            std::mem::take(&mut rig.refusals)
        };
        assert!((0..4_000).all(|key| read(1, key).is_empty()));
        assert_eq!(read(1, 4_000), [Refusal::overloaded(Resource::Disk)]);
        assert_eq!(read(2, 4_000), []);
    }
}
