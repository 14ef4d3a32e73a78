//! Carries requests and responses between a worker's coordinator, proposer and cells.

use std::time::Duration;

use shoal_protocol::conditional::Voted;
use shoal_protocol::id::{Partition, PrincipalId};
use shoal_protocol::peer::{ApplyCause, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest};
use shoal_storage::CellId;

use super::WorkerRun;
use crate::coordinator::{self, Ask, ClusterView, Coordinator};
use crate::node::work::{PassedWork, QUEUE_KEPT_COUNT, Turn, Work};
use crate::node::{Asker, ClientTag, Effect, Traced, traced};
use crate::paxos::{ProposerEffect, ProposerInput};
use crate::replica::{Question, Replica, ReplicaEffect};

/// An effect that one worker must deliver.
#[derive(Debug)]
pub(in crate::node) enum WorkerWork {
    Coordinator(coordinator::Effect<ClientTag>),
    Proposer(ProposerEffect<Asker>),
    Replica(CellId, ReplicaEffect<Asker>),
    Answer { to: Asker, response: PeerResponse },
}

impl WorkerRun<'_> {
    /// Delivers effects until the queue is empty, or its first one is not for this worker.
    pub(in crate::node) fn deliver(&mut self, turn: &mut Turn<'_>) {
        let id = self.id;
        let is_own = |work: &mut Work| matches!(work, Work::Worker(of, _) if *of == id);
        while let Some(Work::Worker(_, work)) = turn.work.pop_front_if(is_own) {
            match work {
                WorkerWork::Coordinator(effect) => self.route_coordinator(turn, effect),
                WorkerWork::Proposer(effect) => self.route_proposer(turn, effect),
                WorkerWork::Replica(cell, effect) => self.route_replica(turn, cell, effect),
                WorkerWork::Answer { to, response } => self.answer_asker(turn, to, response),
            }
        }
    }

    /// Runs the coordinator, sends its requests, and adds its effects to the step's queue.
    pub(in crate::node) fn run_coordinator(
        &mut self,
        turn: &mut Turn<'_>,
        run: impl FnOnce(&mut Coordinator<ClientTag>, ClusterView<'_>, &mut Vec<coordinator::Effect<ClientTag>>),
    ) {
        let Some(view) = self.node.cluster.view(self.node.config.node, turn.now) else { return };
        let effects = &mut self.state.coordinator_effects;
        run(&mut self.state.coordinator, view, effects);
        turn.work.extend(effects.drain(..).map(|effect| Work::Worker(self.id, WorkerWork::Coordinator(effect))));
        effects.shrink_to(QUEUE_KEPT_COUNT);
        while let Some(ask) = self.state.coordinator.poll_ask() {
            self.route_ask(turn, ask);
        }
    }

    /// Runs the replica of a cell. Its storage work goes to the host, and its other effects to the step's queue.
    pub(in crate::node) fn run_cell(
        &mut self,
        turn: &mut Turn<'_>,
        cell: CellId,
        run: impl FnOnce(&mut Replica<Asker>, &mut Vec<ReplicaEffect<Asker>>),
    ) {
        let effects = &mut self.state.replica_effects;
        let replica = &mut self.cells[self.node.cells.position(cell)];
        run(replica, effects);
        turn.store(cell, replica.store_effects());
        turn.work.extend(effects.drain(..).map(|effect| Work::Worker(self.id, WorkerWork::Replica(cell, effect))));
        effects.shrink_to(QUEUE_KEPT_COUNT);
    }

    /// Passes a request to the cell of its partition, which belongs to this worker.
    pub(in crate::node) fn ask_cell(&mut self, turn: &mut Turn<'_>, question: Question<Asker>) {
        let now = turn.now;
        let cell = self.node.cells.id_of(question.partition);
        self.state.requests_count += u64::from(question.principal.is_some());
        self.run_cell(turn, cell, |replica, effects| replica.ask(now, question, effects));
    }

    /// Refuses a request before it has reached a cell.
    pub(super) fn refuse(&self, turn: &mut Turn<'_>, to: Asker, why: Refusal) {
        turn.work.push_back(Work::Worker(self.id, WorkerWork::Answer { to, response: PeerResponse::Refused(why) }));
    }

    /// Passes a response to the coordinator, to the proposer, or to the other node that has asked.
    pub(super) fn answer_asker(&mut self, turn: &mut Turn<'_>, to: Asker, response: PeerResponse) {
        match to {
            Asker::Peer { link, request, .. } => turn.out.push(Effect::AnswerPeer { link, request, response }),
            Asker::Coordinator { ask, .. } if self.node.worker_of_ask(ask) == self.id => {
                self.node.trace_answer(ask, &response, turn.out);
                self.run_coordinator(turn, |coordinator, view, effects| {
                    coordinator.answered(view, ask, response, effects);
                });
            }
            Asker::Proposer { ask, .. } if self.node.worker_of_ask(ask) == self.id => {
                self.run_proposer(turn, ProposerInput::Answered { ask, response });
            }
            Asker::Coordinator { .. }
            | Asker::Proposer { .. }
            | Asker::Handoff(_)
            | Asker::Repair(_)
            | Asker::Gathering { .. } => turn.pass_now(PassedWork::Answer { to, response }),
        }
    }

    /// Passes a request of the coordinator to a cell of this worker, or sends it.
    fn route_ask(&mut self, turn: &mut Turn<'_>, question: Ask<ClientTag>) {
        let Ask { to, ask, deadline, request, partition, principal, horizon, caller } = question;
        let is_read_repair = matches!(request, ReplicaRequest::Apply { cause: ApplyCause::ReadRepair, .. });
        if is_read_repair && horizon != self.node.cluster.system.calendar().horizon {
            return;
        }
        if self.node.is_traced {
            let what = traced::kind(&request);
            let caller = (caller.connection, caller.request);
            turn.out.push(Effect::Traced(Traced::Asked { ask, to, what, caller }));
        }

        let from = Asker::Coordinator { ask, principal };
        if to != self.node.config.node || self.is_for_other_worker(partition, &request) {
            let call = self.node.with_view(deadline.since(turn.now.instant), PeerRequest::Replica(request));
            return turn.out.push(Effect::Call { to, request: ask, call: PeerCall { principal, ..call } });
        }
        self.count_own_write(principal, &request);
        if let Some(partition) = partition {
            self.serve_partition(turn, Question { from, deadline, partition, principal, request });
        } else {
            self.serve(turn, from, deadline, request);
        }
    }

    /// Counts a write that this worker asks of its own cells. Other writes are counted when their replica requests
    /// arrive.
    pub(super) fn count_own_write(&mut self, principal: Option<PrincipalId>, request: &ReplicaRequest) {
        if let Some(principal) = principal.filter(|_| request.written_bytes().is_some()) {
            let left = self.write_space();
            self.node.writers.count(principal, request, left);
        }
    }

    fn is_for_other_worker(&self, partition: Option<Partition>, request: &ReplicaRequest) -> bool {
        let owner = || partition.map(|known| self.node.worker_of(known)).or_else(|| self.node.worker_serving(request));
        self.node.config.workers_count > 1 && owner().is_some_and(|owner| owner != self.id)
    }

    fn route_coordinator(&mut self, turn: &mut Turn<'_>, effect: coordinator::Effect<ClientTag>) {
        match effect {
            coordinator::Effect::Answer { to, result, held } => {
                let ClientTag { connection, request } = to;
                turn.out.push(Effect::AnswerClient { connection, request, result, held: Some(held) });
            }
            coordinator::Effect::MissedWrite(missed) => self.write_missed(turn, missed),
            coordinator::Effect::Exchange { with } => turn.pass_now(PassedWork::Differs(with)),
        }
    }

    /// Keeps a pending handoff for handoff. While a node is down every write is missed, and passing each would stop the
    /// other workers all the time.
    pub(super) fn write_missed(&mut self, turn: &Turn<'_>, missed: coordinator::MissedWrite) {
        if self.state.missed.is_empty() {
            self.state.missed_due = turn.now.instant + MISSED_WITHIN;
        }
        self.state.missed.push(missed);
    }

    fn route_replica(&mut self, turn: &mut Turn<'_>, cell: CellId, effect: ReplicaEffect<Asker>) {
        match effect {
            ReplicaEffect::Answer { to, response } => self.answer_asker(turn, to, response),
            ReplicaEffect::Ack { to, partition, lsn, minted } => {
                self.answer_asker(turn, to, self.node.ack(partition, lsn, minted));
            }
            ReplicaEffect::Voted { to, partition, lsn, vote } => {
                let voted = Voted { vote, applied: self.node.applied(partition, lsn) };
                self.answer_asker(turn, to, PeerResponse::Voted(Box::new(voted)));
            }
            ReplicaEffect::Dropped { to } => {
                // The modules of this node have deadlines for their requests.
                if let Asker::Peer { link, request, .. } = to {
                    turn.out.push(Effect::DropPeerCall { link, request });
                }
            }
            ReplicaEffect::Leased
            | ReplicaEffect::Persisted(_)
            | ReplicaEffect::Failed(_)
            | ReplicaEffect::Reopened { .. }
            | ReplicaEffect::Damaged(_)
            | ReplicaEffect::Refilled
            | ReplicaEffect::Repair(_) => turn.pass_now(PassedWork::CellNews(cell, effect)),
        }
    }
}

/// How long a worker keeps pending handoffs from handoff. Guess: many loop iterations, and far less than their delivery
/// takes.
const MISSED_WITHIN: Duration = Duration::from_millis(20);
