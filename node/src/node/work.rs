//! Carries the effects of each room to the room or the host that they are for.
//!
//! Shape: while the node handles one input, a queue contains the effects that were not delivered yet.
//! Delivering one can add others, so this goes on until only effects for the host are left. Only the coordinator,
//! the proposer, the replicas and repair use the queue; the effects of other rooms are performed at once, in the file of that name.
//!
//! A function that takes a `Turn` adds to the caller's queue. A function that takes `now` and `out` begins a `Turn`
//! of its own if it needs one, and has delivered everything when it returns. So one input can cause many `Turn`s;
//! they are not the turns of the host's event loop.

use std::collections::VecDeque;

use shoal_protocol::conditional::Voted;
use shoal_protocol::peer::{ApplyCause, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Now;

use super::calls::CallNumbers;
use super::system::SystemCalls;
use super::transition::PendingLists;
use super::{Asker, ClientTag, Effect, Node, Traced, traced};
use crate::coordinator::{self, Ask, ClusterView, Coordinator};
use crate::departure;
use crate::forgetting;
use crate::leases;
use crate::operator;
use crate::proposer::{ProposerEffect, ProposerInput};
use crate::repair::{RepairEffect, RepairInput, ServeEffect};
use crate::replica::{Question, Replica, ReplicaEffect};
use crate::storage::{CellId, PersistTicket, RepairEvent, StoreEffect, is_hint_partition};
use crate::system::SystemInput;
use crate::transition;

/// The context in which effects of rooms are delivered. `Node::begin_turn` creates it, and `Node::route` ends it.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub(super) now: Now,
    /// Effects of rooms that were not delivered yet.
    pub(super) work: VecDeque<Work>,
    /// Effects for the host.
    pub(super) out: &'a mut Vec<Effect>,
}

impl Turn<'_> {
    /// Passes work for the storage engine of a cell to the host.
    pub(super) fn store(&mut self, cell: CellId, effects: impl IntoIterator<Item = StoreEffect>) {
        self.out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
    }
}

/// An effect of a room that was not delivered yet.
#[derive(Debug)]
pub(super) enum Work {
    Coordinator(coordinator::Effect<ClientTag>),
    Proposer(ProposerEffect<Asker>),
    Replica(CellId, ReplicaEffect<Asker>),
    Repair(RepairEffect),
    Serve(ServeEffect<Asker>),
}

/// The notes that lead answers of nodes and stores back to the part that asked, and the spare queues.
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) calls: CallNumbers,
    pub(super) system_calls: SystemCalls,
    /// The pending write of the noted leases.
    pub(super) leases_write: Option<PersistTicket>,
    /// The pending write of the record of forgetting.
    pub(super) record_write: Option<PersistTicket>,
    pub(super) lists: PendingLists,
    /// The requests of clients, and the questions to replicas that were asked for clients.
    pub(super) requests_count: u64,
    queues: SpareQueues,
}

/// Queues that are empty between inputs. They are kept because nearly every input needs them, and would
/// allocate them again.
#[derive(Debug, Default)]
struct SpareQueues {
    work: VecDeque<Work>,
    coordinator: Vec<coordinator::Effect<ClientTag>>,
    replica: Vec<ReplicaEffect<Asker>>,
}

impl Node {
    /// Returns a turn with an empty queue, to be filled and passed to `route`.
    pub(super) fn begin_turn<'a>(&mut self, now: Now, out: &'a mut Vec<Effect>) -> Turn<'a> {
        Turn { now, work: std::mem::take(&mut self.routing.queues.work), out }
    }

    /// Delivers effects until only those for the host are left.
    pub(super) fn route(&mut self, mut turn: Turn<'_>) {
        loop {
            while let Some(ask) = self.clients.coordinator.poll_ask() {
                self.route_ask(&mut turn, ask);
            }
            let Some(next) = turn.work.pop_front() else { break };
            match next {
                Work::Coordinator(effect) => self.route_coordinator(&mut turn, effect),
                Work::Proposer(effect) => self.route_proposer(&mut turn, effect),
                Work::Replica(cell, effect) => self.route_replica(&mut turn, cell, effect),
                Work::Repair(effect) => self.route_repair(&mut turn, effect),
                Work::Serve(effect) => self.route_serve(&mut turn, effect),
            }
        }
        turn.work.shrink_to(ROOM_KEPT_COUNT);
        self.routing.queues.work = turn.work;
    }

    /// Runs the coordinator, and adds its effects to the turn's queue.
    pub(super) fn run_coordinator(
        &mut self,
        turn: &mut Turn<'_>,
        run: impl FnOnce(&mut Coordinator<ClientTag>, ClusterView<'_>, &mut Vec<coordinator::Effect<ClientTag>>),
    ) {
        let Some(view) = self.cluster.view(self.config.node, turn.now) else { return };
        let effects = &mut self.routing.queues.coordinator;
        run(&mut self.clients.coordinator, view, effects);
        turn.work.extend(effects.drain(..).map(Work::Coordinator));
        effects.shrink_to(ROOM_KEPT_COUNT);
    }

    /// Runs the replica of a cell. Its storage work goes to the host, and its other effects to the turn's queue.
    pub(super) fn run_cell(
        &mut self,
        turn: &mut Turn<'_>,
        cell: CellId,
        run: impl FnOnce(&mut Replica<Asker>, &mut Vec<ReplicaEffect<Asker>>),
    ) {
        let effects = &mut self.routing.queues.replica;
        let replica = self.cells.get_mut(cell);
        run(replica, effects);
        turn.store(cell, replica.store_effects());
        turn.work.extend(effects.drain(..).map(|effect| Work::Replica(cell, effect)));
        effects.shrink_to(ROOM_KEPT_COUNT);
    }

    /// Passes a question to the cell of its partition.
    pub(super) fn ask_cell(&mut self, turn: &mut Turn<'_>, question: Question<Asker>) {
        let now = turn.now;
        let (cell, _) = self.cells.of(question.partition);
        self.routing.requests_count += u64::from(question.principal.is_some());
        self.run_cell(turn, cell, |replica, effects| replica.ask(now, question, effects));
    }

    /// Passes a question of the coordinator to this node's replica, or to another node.
    fn route_ask(&mut self, turn: &mut Turn<'_>, question: Ask<ClientTag>) {
        let Ask { to, ask, deadline, request, partition, principal, horizon, caller } = question;
        let is_read_repair = matches!(request, ReplicaRequest::Apply { cause: ApplyCause::ReadRepair, .. });
        if is_read_repair && horizon != self.cluster.system.calendar().horizon {
            return;
        }
        if self.clients.is_traced {
            let what = traced::kind(&request);
            let caller = (caller.connection, caller.request);
            turn.out.push(Effect::Traced(Traced::Asked { ask, to, what, caller }));
        }
        let from = Asker::Coordinator { ask, principal };
        if to != self.config.node {
            let call = self.with_view(deadline.since(turn.now.instant), PeerRequest::Replica(request));
            turn.out.push(Effect::Call { to, request: ask, call: PeerCall { principal, ..call } });
        } else if let Some(partition) = partition {
            self.serve_partition(turn, Question { from, deadline, partition, principal, request });
        } else {
            self.serve(turn, from, deadline, request);
        }
    }

    fn route_coordinator(&mut self, turn: &mut Turn<'_>, effect: coordinator::Effect<ClientTag>) {
        match effect {
            coordinator::Effect::Answer { to, result, held } => {
                self.clients.old_clients.send(super::old_clients::Answer { to, result, held }, turn.out);
            }
            coordinator::Effect::MissedWrite(missed) => self.write_missed(turn, missed),
            coordinator::Effect::Exchange { with } => {
                self.notify_system(turn.now, SystemInput::Differs(with), turn.out)
            }
        }
    }

    fn route_replica(&mut self, turn: &mut Turn<'_>, cell: CellId, effect: ReplicaEffect<Asker>) {
        match effect {
            ReplicaEffect::Answer { to, response } => self.answer_asker(turn, to, response),
            ReplicaEffect::Ack { to, partition, lsn, minted } => {
                let ack = self.ack(partition, lsn, minted);
                self.answer_asker(turn, to, ack);
            }
            ReplicaEffect::Voted { to, partition, lsn, vote } => {
                let voted = Voted { vote, applied: self.applied(partition, lsn) };
                self.answer_asker(turn, to, PeerResponse::Voted(Box::new(voted)));
            }
            ReplicaEffect::Dropped { to } => {
                // The rooms of this node have deadlines for their questions.
                if let Asker::Peer { link, request, .. } = to {
                    turn.out.push(Effect::DropPeerCall { link, request });
                }
            }
            ReplicaEffect::Leased => self.leased(turn.now, cell, turn.out),
            ReplicaEffect::Persisted(ticket) => {
                self.system_persisted(turn.now, ticket, turn.out);
                self.leases_persisted(turn.now, ticket, turn.out);
                self.record_persisted(turn, ticket);
            }
            ReplicaEffect::Failed(failure) => {
                let store = self.place(cell);
                tracing::error!(%store, %failure, "storage failed: this store refuses requests until it is reopened");
                let me = self.config.node;
                if !self.cells.any_serves() {
                    self.cluster.peers.alive.remove(&me);
                }
                // The coordinator knows nodes, not cells. So it also gives up its questions to the cells that
                // still work. At worst, writes that succeed are reported as `unknown`.
                self.coordinate(turn.now, turn.out, |coordinator, view, effects| {
                    coordinator.peer_down(view, me, effects);
                });
                self.repair_failed(turn, cell);
            }
            ReplicaEffect::Reopened { damaged_records } => {
                self.cluster.peers.alive.insert(self.config.node);
                self.restart_handoff(turn.now, cell, turn.out);
                self.notify_transition(turn, transition::Input::StoreReopened);
                if cell.is_home() {
                    self.persist_again(turn.out);
                    self.notify_leases(turn.now, leases::Input::HomeReopened, turn.out);
                }
                if damaged_records > 0 {
                    self.found_damaged(cell, damaged_records, turn.out);
                } else {
                    self.renew_again(cell, turn.out);
                }
                self.notify_forgetting(turn, forgetting::Input::StoreReopened { cell });
            }
            ReplicaEffect::Damaged(keys) => {
                tracing::error!(rows = keys.len(), first = ?keys.first(), "rows cannot be read: restoring them");
                // No other node has the damaged hints. What they contained is found when their targets are
                // compared with other holders.
                let keys = keys.into_iter().filter(|key| !is_hint_partition(key.partition())).collect();
                self.notify_repair(turn, RepairInput::Damaged { keys });
            }
            ReplicaEffect::Refilled => {
                self.notify_repair(turn, RepairInput::Refilled);
                self.notify_transition(turn, transition::Input::LossNoted);
            }
            ReplicaEffect::Repair(
                event @ (RepairEvent::Feed { .. } | RepairEvent::Scanned { .. } | RepairEvent::Dropped { .. }),
            ) => self.handoff_stored(turn, cell, event),
            ReplicaEffect::Repair(event) => {
                let is_listed = matches!(event, RepairEvent::Partitions { .. });
                self.repair_stored(turn, cell, event);
                if is_listed {
                    self.notify_departure(turn, departure::Input::Changed);
                }
            }
        }
    }

    /// Passes an answer of this node's replica to the part of the node, or to the other node, that has asked.
    pub(super) fn answer_asker(&mut self, turn: &mut Turn<'_>, to: Asker, response: PeerResponse) {
        match to {
            Asker::Peer { link, request, .. } => turn.out.push(Effect::AnswerPeer { link, request, response }),
            Asker::Proposer { ask, .. } => self.notify_proposer(turn, ProposerInput::Answered { ask, response }),
            Asker::Handoff(id) => self.handoff_delivered(turn, id, &response),
            Asker::Repair(ask) => self.notify_repair(turn, RepairInput::Answered { ask, response }),
            Asker::Gathering { number, .. } => {
                let answered = operator::Input::Answered { from: self.config.node, number, response };
                self.run_operator(turn.now, answered, turn.out);
            }
            Asker::Coordinator { ask, .. } => {
                self.trace_answer(ask, &response, turn.out);
                self.run_coordinator(turn, |coordinator, view, effects| {
                    coordinator.answered(view, ask, response, effects);
                });
            }
        }
    }
}

/// Returns a refusal that needs no cell.
pub(super) fn refused(to: Asker, why: Refusal) -> Work {
    answered(to, PeerResponse::Refused(why))
}

/// Returns an answer that needs no cell.
pub(super) fn answered(to: Asker, response: PeerResponse) -> Work {
    Work::Replica(CellId::HOME, ReplicaEffect::Answer { to, response })
}

/// Most elements for which an empty queue keeps memory. Guess: as many as a busy node needs for one input.
const ROOM_KEPT_COUNT: usize = 256;
