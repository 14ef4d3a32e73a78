//! Connects the coordinator with clients and replicas.
//!
//! The coordinator decides which replicas to ask and when it has enough responses, but it sends
//! nothing itself. This file carries its messages:
//!
//! 1. `run_coordinator` gives it an input, and `send_request` sends each request that it wants to
//!    make: to another node, or straight to this node's replica (`serving`).
//! 2. `on_replica_response` returns each response to it, from either kind of replica.
//! 3. `route_coordinator` sends its result to the client.
//!
//! Two kinds of requests have a part of their own. `proposer` connects Paxos, for consistent
//! keyspaces. `relays` takes the writes that another region sends to one node of this region.
//!
//! Source: Dynamo §4.5 and §5. A Dynamo coordinator is normally one of the key's replicas, and
//! writes its own copy directly. Here it need not hold the key. If it does, it sends its own
//! replica the same request as the others.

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
    /// Gives the coordinator an input by calling `run`, sends the requests that it then wants to
    /// make, and adds its other effects to the step's queue.
    pub(super) fn run_coordinator(
        &mut self,
        cx: &mut StepContext<'_>,
        run: impl FnOnce(
            &mut Coordinator<ClientTag>,
            ClusterView<'_>,
            &mut Vec<coordinator::Effect<ClientTag>>,
        ),
    ) {
        // Without a layout no request was admitted, so the coordinator has nothing to do.
        let Some(view) = self.cluster.view(self.config.node, cx.now) else { return };
        let effects = &mut self.buffers.coordinator;
        run(&mut self.coordinator, view, effects);

        // If the coordinator has put work off for lack of CPU time, its tenants queue for a turn.
        self.cpu.queue.push_waiting(&mut self.coordinator.quantum, WorkSource::Coordinator);
        cx.work.extend(effects.drain(..).map(Work::Coordinator));
        effects.shrink_to(KEPT_COUNT);

        while let Some(outgoing) = self.coordinator.poll_request() {
            self.send_request(cx, outgoing);
        }
    }

    /// Like `run_coordinator`, in a step of its own.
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

        // Tombstones may have been purged since the read that asks for this repair. Writing back
        // what it saw could then bring a deleted value back.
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

        // Another node gets the request from the host, and responds with `Input::PeerResponse`.
        if to != self.config.node {
            let left = deadline.since(cx.now.instant);
            let call = self.call_with_view(left, PeerRequest::Replica(request));
            let call = PeerCall { tenant, is_relaxed, follows_bulk, ..call };
            return cx.out.push(Effect::Call { to, request: request_id, call });
        }

        // This node's own replica gets it at once. For a plain read or write the coordinator has
        // computed the partition already, which saves hashing the key again.
        let from = Requester::Coordinator { request_id, tenant, is_relaxed };
        if let Some(partition) = partition {
            let incoming = IncomingRequest::new(from, deadline, partition, tenant, request);
            self.serve_partition(cx, incoming);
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
            // The plain case: the request has its result.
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
            // This node has distributed a write of another region, which gets the result.
            coordinator::Effect::Relayed { number, response } => {
                self.on_relayed(cx, number, response)
            }
            coordinator::Effect::InProgress { to: ClientTag { connection, request } } => {
                cx.out.push(Effect::ProgressToClient { connection, request })
            }
            coordinator::Effect::RelayInProgress { number } => {
                if let Some(sender) = self.relay_senders.get(&number) {
                    self.report_progress(cx, *sender);
                }
            }
            // A replica has not acknowledged a write, so another one must deliver it later.
            coordinator::Effect::PendingHandoff(handoff) => self.on_pending_handoff(cx, handoff),
            // A replica has another view of the cluster. One of the two nodes has news for the
            // other.
            coordinator::Effect::ExchangeMetadata { with } => {
                self.notify_metadata(cx.now, MetadataInput::Differs(with), cx.out)
            }
        }
    }
}
