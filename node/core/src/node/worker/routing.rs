//! Carries requests and responses between a worker's coordinator, proposer and cells.

use std::time::Duration;

use shoal_protocol::conditional::Voted;
use shoal_protocol::id::Partition;
use shoal_protocol::peer::{
    ApplyCause, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_storage::CellId;

use super::WorkerRun;
use super::scheduling::WorkSource;
use crate::coordinator::{self, ClusterView, Coordinator, OutgoingRequest};
use crate::node::work::{PassedWork, QUEUE_KEPT_COUNT, StepContext, Work};
use crate::node::{ClientTag, Effect, Requester, Traced, traced};
use crate::paxos::{ProposerEffect, ProposerInput};
use crate::replica::{IncomingRequest, Replica, ReplicaEffect};

/// An effect that one worker must deliver.
#[derive(Debug)]
pub(in crate::node) enum WorkerWork {
    Coordinator(coordinator::Effect<ClientTag>),
    Proposer(ProposerEffect<Requester>),
    Replica(CellId, ReplicaEffect<Requester>),
    Respond { to: Requester, response: PeerResponse },
}

impl WorkerRun<'_> {
    /// Delivers effects until the queue is empty, or its first one is not for this worker.
    pub(in crate::node) fn deliver(&mut self, cx: &mut StepContext<'_>) {
        let id = self.id;
        let is_own = |work: &mut Work| matches!(work, Work::Worker(of, _) if *of == id);
        while let Some(Work::Worker(_, work)) = cx.work.pop_front_if(is_own) {
            match work {
                WorkerWork::Coordinator(effect) => self.route_coordinator(cx, effect),
                WorkerWork::Proposer(effect) => self.route_proposer(cx, effect),
                WorkerWork::Replica(cell, effect) => self.route_replica(cx, cell, effect),
                WorkerWork::Respond { to, response } => self.respond_to(cx, to, response),
            }
        }
    }

    /// Runs the coordinator, sends its requests, and adds its effects to the step's queue.
    pub(in crate::node) fn run_coordinator(
        &mut self,
        cx: &mut StepContext<'_>,
        run: impl FnOnce(
            &mut Coordinator<ClientTag>,
            ClusterView<'_>,
            &mut Vec<coordinator::Effect<ClientTag>>,
        ),
    ) {
        let Some(view) = self.node.cluster.view(self.node.config.node, cx.now) else { return };
        let effects = &mut self.state.coordinator_effects;
        run(&mut self.state.coordinator, view, effects);
        self.state
            .cpu
            .queue
            .push_waiting(&mut self.state.coordinator.quantum, WorkSource::Coordinator);
        cx.work.extend(
            effects.drain(..).map(|effect| Work::Worker(self.id, WorkerWork::Coordinator(effect))),
        );
        effects.shrink_to(QUEUE_KEPT_COUNT);
        while let Some(outgoing) = self.state.coordinator.poll_request() {
            self.route_request(cx, outgoing);
        }
    }

    /// Runs the replica of a cell. Its storage work goes to the host, and its other effects to the
    /// step's queue.
    pub(in crate::node) fn run_cell(
        &mut self,
        cx: &mut StepContext<'_>,
        cell: CellId,
        run: impl FnOnce(&mut Replica<Requester>, &mut Vec<ReplicaEffect<Requester>>),
    ) {
        let effects = &mut self.state.replica_effects;
        let replica = &mut self.cells[self.node.cells.position(cell)];
        run(replica, effects);
        self.state.cpu.queue.push_waiting(&mut replica.quantum, WorkSource::Cell(cell));
        cx.store(cell, replica.store_effects());
        cx.work.extend(
            effects
                .drain(..)
                .map(|effect| Work::Worker(self.id, WorkerWork::Replica(cell, effect))),
        );
        effects.shrink_to(QUEUE_KEPT_COUNT);
    }

    /// Passes a request to the cell of its partition, which belongs to this worker.
    pub(in crate::node) fn send_to_cell(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        let now = cx.now;
        let cell = self.node.cells.id_of(incoming.partition);
        self.state.requests_count += u64::from(incoming.tenant.is_some());
        self.run_cell(cx, cell, |replica, effects| replica.handle_request(now, incoming, effects));
    }

    /// Refuses a request before it has reached a cell.
    pub(super) fn refuse(&self, cx: &mut StepContext<'_>, to: Requester, why: Refusal) {
        cx.work.push_back(Work::Worker(
            self.id,
            WorkerWork::Respond { to, response: PeerResponse::Refused(why) },
        ));
    }

    /// Passes a response to the coordinator, to the proposer, or to the other node that has asked.
    pub(super) fn respond_to(
        &mut self,
        cx: &mut StepContext<'_>,
        to: Requester,
        response: PeerResponse,
    ) {
        match to {
            Requester::Peer { link, request, .. } => {
                cx.out.push(Effect::RespondToPeer { link, request, response })
            }
            Requester::Coordinator { request_id, .. }
                if self.node.worker_of_request(request_id) == self.id =>
            {
                self.node.trace_response(request_id, &response, cx.out);
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.on_response(view, request_id, response, effects);
                });
            }
            Requester::Proposer { request_id, .. }
                if self.node.worker_of_request(request_id) == self.id =>
            {
                self.run_proposer(cx, ProposerInput::Response { request_id, response });
            }
            Requester::Batch { request_id, .. }
                if self.node.worker_of_request(request_id) == self.id =>
            {
                self.on_part_response(cx, request_id, response);
            }
            Requester::Coordinator { .. }
            | Requester::Proposer { .. }
            | Requester::Batch { .. }
            | Requester::Handoff(_)
            | Requester::Repair(_)
            | Requester::Gathering { .. } => cx.pass_now(PassedWork::Respond { to, response }),
        }
    }

    /// Passes a request of the coordinator to a cell of this worker, or sends it.
    fn route_request(&mut self, cx: &mut StepContext<'_>, outgoing: OutgoingRequest<ClientTag>) {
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
        if is_read_repair && horizon != self.node.cluster.metadata.calendar().horizon {
            return;
        }
        if self.node.is_traced {
            let what = traced::kind(&request);
            let caller = (caller.connection, caller.request);
            cx.out.push(Effect::Traced(Traced::RequestSent { request_id, to, what, caller }));
        }

        let from = Requester::Coordinator { request_id, tenant, is_relaxed };
        if to != self.node.config.node || self.is_for_other_worker(partition, &request) {
            let call =
                self.node.with_view(deadline.since(cx.now.instant), PeerRequest::Replica(request));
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

    pub(super) fn is_for_other_worker(
        &self,
        partition: Option<Partition>,
        request: &ReplicaRequest,
    ) -> bool {
        let owner = || {
            partition
                .map(|known| self.node.worker_of(known))
                .or_else(|| self.node.worker_serving(request))
        };
        self.node.config.workers_count > 1 && owner().is_some_and(|owner| owner != self.id)
    }

    fn route_coordinator(
        &mut self,
        cx: &mut StepContext<'_>,
        effect: coordinator::Effect<ClientTag>,
    ) {
        match effect {
            coordinator::Effect::Respond { to, mut result, reservation } => {
                self.node.add_addresses(&mut result);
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
                cx.pass_now(PassedWork::Differs(with))
            }
        }
    }

    /// Keeps a pending handoff for handoff. While a node is down every write is missed, and passing
    /// each would stop the other workers all the time.
    pub(super) fn on_pending_handoff(
        &mut self,
        cx: &StepContext<'_>,
        handoff: coordinator::PendingHandoff,
    ) {
        if self.state.pending_handoffs.is_empty() {
            self.state.handoffs_due = cx.now.instant + HANDOFFS_WITHIN;
        }
        self.state.pending_handoffs.push(handoff);
    }

    fn route_replica(
        &mut self,
        cx: &mut StepContext<'_>,
        cell: CellId,
        effect: ReplicaEffect<Requester>,
    ) {
        match effect {
            ReplicaEffect::Respond { to, response } => self.respond_to(cx, to, response),
            ReplicaEffect::Ack { to, partition, lsn, minted } => {
                self.respond_to(cx, to, self.node.ack(partition, lsn, minted));
            }
            ReplicaEffect::Voted { to, partition, lsn, vote } => {
                let voted = Voted { vote, applied: self.node.applied(partition, lsn) };
                self.respond_to(cx, to, PeerResponse::Voted(Box::new(voted)));
            }
            ReplicaEffect::ChangedKeys { to, partition, found } => {
                let store = self.node.own_store_generation(partition);
                self.respond_to(cx, to, PeerResponse::ChangedKeys { store, found });
            }
            ReplicaEffect::Dropped { to } => {
                // The modules of this node have deadlines for their requests.
                if let Requester::Peer { link, request, .. } = to {
                    cx.out.push(Effect::DropPeerCall { link, request });
                }
            }
            ReplicaEffect::Leased
            | ReplicaEffect::HintStored(_)
            | ReplicaEffect::Persisted(_)
            | ReplicaEffect::Failed(_)
            | ReplicaEffect::Reopened { .. }
            | ReplicaEffect::Damaged(_)
            | ReplicaEffect::Refilled
            | ReplicaEffect::Repair(_) => cx.pass_now(PassedWork::CellNews(cell, effect)),
        }
    }
}

/// How long a worker keeps pending handoffs from handoff. Guess: many loop iterations, and far less
/// than their delivery takes.
const HANDOFFS_WITHIN: Duration = Duration::from_millis(20);
