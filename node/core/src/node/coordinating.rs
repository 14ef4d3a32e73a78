//! Connects the coordinator with clients and replicas.
//!
//! Shape: the coordinator's requests go to other nodes as `Effect::Call`, or straight to this
//! node's replica (`serving`). Their responses come back through `Node::respond_to`. The
//! coordinator's own responses go to the client. `proposer` does the same for consistent keyspaces,
//! and `relays` for the writes of other regions.

mod proposer;
pub(super) mod relays;

use shoal_protocol::id::RequestId;
use shoal_protocol::peer::{ApplyCause, PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Now;

use super::scheduling::WorkSource;
use super::step::{KEPT_COUNT, StepContext, Work};
use super::{ClientTag, Effect, Node, Requester, Traced, traced};
use crate::cluster::metadata::MetadataInput;
use crate::coordinator::{self, ClusterView, Coordinator, OutgoingRequest};
use crate::replica::IncomingRequest;

impl Node {
    /// Runs the coordinator, sends its requests, and adds its effects to the step's queue.
    pub(super) fn run_coordinator(
        &mut self,
        cx: &mut StepContext<'_>,
        run: impl FnOnce(
            &mut Coordinator<ClientTag>,
            ClusterView<'_>,
            &mut Vec<coordinator::Effect<ClientTag>>,
        ),
    ) {
        let Some(view) = self.cluster.view(self.config.node, cx.now) else { return };
        let effects = &mut self.buffers.coordinator;
        run(&mut self.coordinator, view, effects);
        self.cpu.queue.push_waiting(&mut self.coordinator.quantum, WorkSource::Coordinator);
        cx.work.extend(effects.drain(..).map(Work::Coordinator));
        effects.shrink_to(KEPT_COUNT);
        while let Some(outgoing) = self.coordinator.poll_request() {
            self.send_request(cx, outgoing);
        }
    }

    /// Runs the coordinator, and delivers everything that follows from it.
    pub(super) fn coordinate(
        &mut self,
        now: Now,
        out: &mut Vec<Effect>,
        run: impl FnOnce(
            &mut Coordinator<ClientTag>,
            ClusterView<'_>,
            &mut Vec<coordinator::Effect<ClientTag>>,
        ),
    ) {
        let mut cx = self.begin_step(now, out);
        self.run_coordinator(&mut cx, run);
        self.end_step(cx);
    }

    /// Sends a request of the coordinator to another node, or passes it to this node's replica.
    fn send_request(&mut self, cx: &mut StepContext<'_>, outgoing: OutgoingRequest<ClientTag>) {
        let OutgoingRequest {
            to,
            request_id,
            deadline,
            request,
            partition,
            tenant,
            is_relaxed,
            follows_bulk,
            horizon,
            caller,
        } = outgoing;
        let is_read_repair =
            matches!(request, ReplicaRequest::Apply { cause: ApplyCause::ReadRepair, .. });
        if is_read_repair && horizon != self.cluster.metadata.calendar().horizon {
            return;
        }
        if self.is_traced {
            let what = traced::kind(&request);
            let caller = (caller.connection, caller.request);
            cx.out.push(Effect::Traced(Traced::RequestSent { request_id, to, what, caller }));
        }

        let from = Requester::Coordinator { request_id, tenant, is_relaxed };
        if to != self.config.node {
            let call =
                self.with_view(deadline.since(cx.now.instant), PeerRequest::Replica(request));
            return cx.out.push(Effect::Call {
                to,
                request: request_id,
                call: PeerCall { tenant, is_relaxed, follows_bulk, ..call },
            });
        }
        if let Some(partition) = partition {
            self.serve_partition(
                cx,
                IncomingRequest::new(from, deadline, partition, tenant, request),
            );
        } else {
            self.serve(cx, from, deadline, request);
        }
    }

    /// Passes the response of a replica to the coordinator.
    pub(super) fn on_replica_response(
        &mut self,
        cx: &mut StepContext<'_>,
        request_id: RequestId,
        response: PeerResponse,
    ) {
        self.trace_response(request_id, &response, cx.out);
        self.run_coordinator(cx, |coordinator, view, effects| {
            coordinator.on_response(view, request_id, response, effects);
        });
    }

    /// Performs an effect of the coordinator.
    pub(super) fn route_coordinator(
        &mut self,
        cx: &mut StepContext<'_>,
        effect: coordinator::Effect<ClientTag>,
    ) {
        match effect {
            coordinator::Effect::Respond { to, mut result, reservation } => {
                self.add_addresses(&mut result);
                let ClientTag { connection, request } = to;
                cx.out.push(Effect::RespondToClient {
                    connection,
                    request,
                    result,
                    reservation: Some(reservation),
                });
            }
            coordinator::Effect::Relayed { number, response } => {
                self.on_relayed(cx, number, response)
            }
            coordinator::Effect::PendingHandoff(handoff) => self.on_pending_handoff(cx, handoff),
            coordinator::Effect::ExchangeMetadata { with } => {
                self.notify_metadata(cx.now, MetadataInput::Differs(with), cx.out)
            }
        }
    }
}
