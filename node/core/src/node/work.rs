//! Carries the effects of each module to the module or the host that they are for.
//!
//! Shape: while the node handles one input, a queue contains the effects that were not delivered yet.
//! Delivering one can add others, so this goes on until only effects for the host are left. Only the workers
//! and repair use the queue; the effects of other modules are performed at once, in the file of that name.
//!
//! A function that takes a `Turn` adds to the caller's queue. A function that takes `now` and `out` begins a `Turn`
//! of its own if it needs one, and has delivered everything when it returns. So one input can cause many `Turn`s;
//! they are not the iterations of the host's event loop.

use std::collections::{BTreeSet, VecDeque};

use shoal_protocol::client::ClientRequest;
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::{PeerCall, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{CellId, PersistTicket, RepairEvent, StoreEffect, is_hint_partition};

use super::calls::{CallId, CallNumbers, PeerAnswer};
use super::metadata::SystemCalls;
use super::rebalancing::PendingLists;
use super::worker::WorkerWork;
use super::{Asker, ClientTag, ConnectionId, Effect, Input, Node, PeerTag, WorkerId};
use crate::cluster::metadata::SystemInput;
use crate::cluster::{leases, rebalancing};
use crate::coordinator::Call;
use crate::decommission;
use crate::repair::{RepairEffect, RepairInput, ServeEffect};
use crate::replica::ReplicaEffect;
use crate::{gc, report};

/// The context in which effects of modules are delivered. `Node::begin_turn` creates it, and `Node::route` ends it.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    pub(super) now: Now,
    /// Effects of modules that were not delivered yet.
    pub(super) work: VecDeque<Work>,
    /// Effects for the host.
    pub(super) out: &'a mut Vec<Effect>,
}

impl Turn<'_> {
    /// Passes work for the storage engine of a cell to the host.
    pub(super) fn store(&mut self, cell: CellId, effects: impl IntoIterator<Item = StoreEffect>) {
        self.out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
    }

    /// Adds work for the whole node to the end of the queue.
    pub(super) fn pass(&mut self, work: PassedWork) {
        self.work.push_back(Work::Passed(Box::new(work)));
    }

    /// Returns work that a worker has just taken to the front of the queue, because only the whole node can do it.
    pub(super) fn pass_now(&mut self, work: PassedWork) {
        self.work.push_front(Work::Passed(Box::new(work)));
    }

    /// Returns the queue, to be used again.
    pub(super) fn into_queue(mut self) -> VecDeque<Work> {
        self.work.shrink_to(QUEUE_KEPT_COUNT);
        self.work
    }
}

/// An effect of a module that was not delivered yet.
#[derive(Debug)]
pub(super) enum Work {
    Worker(WorkerId, WorkerWork),
    Passed(Box<PassedWork>),
    Repair(RepairEffect),
    Serve(ServeEffect<Asker>),
}

/// Work that a worker cannot do, because it changes other modules or other workers.
#[derive(Debug)]
pub(super) enum PassedWork {
    /// An input about membership.
    Input(Input),
    /// An admitted request that is not about data, or names an unknown keyspace.
    ClientCall(ClientTag, Call<ClientRequest>),
    ClientsGone(BTreeSet<ConnectionId>),
    /// Another node's request that is not for a replica.
    PeerCall(PeerTag, PeerCall),
    PeerAnswer(CallId, PeerAnswer),
    Serve {
        from: Asker,
        deadline: Instant,
        request: ReplicaRequest,
    },
    Answer {
        to: Asker,
        response: PeerResponse,
    },
    /// An effect of a replica that is no response.
    CellNews(CellId, ReplicaEffect<Asker>),
    /// This node has another view than that one.
    Differs(NodeId),
    /// The sweep of a store is due.
    Sweep,
}

/// The notes that lead responses of nodes and stores back to the part that asked.
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) calls: CallNumbers,
    pub(super) system_calls: SystemCalls,
    /// The pending write of the noted leases.
    pub(super) leases_write: Option<PersistTicket>,
    /// The pending write of the record of tombstone GC.
    pub(super) record_write: Option<PersistTicket>,
    pub(super) lists: PendingLists,
    /// A queue that is empty between inputs.
    spare_queue: VecDeque<Work>,
}

impl Node {
    /// Returns a step context with an empty queue, to be filled and passed to `route`.
    pub(super) fn begin_turn<'a>(&mut self, now: Now, out: &'a mut Vec<Effect>) -> Turn<'a> {
        Turn { now, work: std::mem::take(&mut self.routing.spare_queue), out }
    }

    /// Delivers effects until only those for the host are left.
    pub(super) fn route(&mut self, mut turn: Turn<'_>) {
        while let Some(next) = turn.work.pop_front() {
            match next {
                Work::Worker(id, _) => {
                    turn.work.push_front(next);
                    self.in_worker(id, |worker| worker.deliver(&mut turn));
                    self.take_missed_writes(&mut turn, id);
                }
                Work::Passed(work) => self.route_passed(&mut turn, *work),
                Work::Repair(effect) => self.route_repair(&mut turn, effect),
                Work::Serve(effect) => self.route_serve(&mut turn, effect),
            }
        }
        self.routing.spare_queue = turn.into_queue();
    }

    fn route_passed(&mut self, turn: &mut Turn<'_>, work: PassedWork) {
        let now = turn.now;
        match work {
            PassedWork::Input(input) => self.handle(now, input, turn.out),
            PassedWork::ClientCall(tag, call) => self.client_call(now, tag, call, turn.out),
            PassedWork::ClientsGone(connections) => {
                let is_gone = |tag: ClientTag| connections.contains(&tag.connection);
                self.lookups.forget(is_gone);
                self.gatherings.forget(|tag| is_gone(*tag));
            }
            PassedWork::PeerCall(peer, call) => self.peer_call(turn, peer, call),
            PassedWork::PeerAnswer(id, answer) => self.peer_answer(now, id, answer, turn.out),
            PassedWork::Serve { from, deadline, request } => self.serve(turn, from, deadline, request),
            PassedWork::Answer { to, response } => self.answer_asker(turn, to, response),
            PassedWork::CellNews(cell, news) => self.route_cell_news(turn, cell, news),
            PassedWork::Differs(node) => self.notify_system(now, SystemInput::Differs(node), turn.out),
            PassedWork::Sweep => self.sweep(now.instant, turn.out),
        }
    }

    fn route_cell_news(&mut self, turn: &mut Turn<'_>, cell: CellId, news: ReplicaEffect<Asker>) {
        match news {
            ReplicaEffect::Answer { .. }
            | ReplicaEffect::Ack { .. }
            | ReplicaEffect::Voted { .. }
            | ReplicaEffect::Dropped { .. } => unreachable!("the cell's worker delivers responses"),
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
                // The coordinator knows nodes, not cells. So it also gives up its requests to the cells that
                // still work. At worst, writes that succeed are reported as `unknown`.
                self.coordinate(turn.now, turn.out, |coordinator, view, effects| {
                    coordinator.peer_down(view, me, effects);
                });
                self.repair_failed(turn, cell);
            }
            ReplicaEffect::Reopened { damaged_records } => {
                self.cluster.peers.alive.insert(self.config.node);
                self.restart_handoff(turn.now, cell, turn.out);
                self.notify_transition(turn, rebalancing::Input::StoreReopened);
                if cell.is_home() {
                    self.persist_again(turn.out);
                    self.notify_leases(turn.now, leases::Input::HomeReopened, turn.out);
                }
                if damaged_records > 0 {
                    self.found_damaged(cell, damaged_records, turn.out);
                } else {
                    self.renew_again(cell, turn.out);
                }
                self.notify_forgetting(turn, gc::Input::StoreReopened { cell });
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
                self.notify_transition(turn, rebalancing::Input::LossNoted);
            }
            ReplicaEffect::Repair(
                event @ (RepairEvent::Feed { .. } | RepairEvent::Scanned { .. } | RepairEvent::Dropped { .. }),
            ) => self.handoff_stored(turn, cell, event),
            ReplicaEffect::Repair(event) => {
                let is_listed = matches!(event, RepairEvent::Partitions { .. });
                self.repair_stored(turn, cell, event);
                if is_listed {
                    self.notify_departure(turn, decommission::Input::Changed);
                }
            }
        }
    }

    /// Passes a response to the part of the node, or to the other node, that has asked.
    pub(super) fn answer_asker(&mut self, turn: &mut Turn<'_>, to: Asker, response: PeerResponse) {
        match to {
            Asker::Peer { link, request, .. } => turn.out.push(Effect::AnswerPeer { link, request, response }),
            Asker::Coordinator { ask, .. } | Asker::Proposer { ask, .. } => {
                turn.work.push_front(Work::Worker(self.worker_of_ask(ask), WorkerWork::Answer { to, response }));
            }
            Asker::Handoff(id) => self.handoff_delivered(turn, id, &response),
            Asker::Repair(ask) => self.notify_repair(turn, RepairInput::Answered { ask, response }),
            Asker::Gathering { number, .. } => {
                let answered = report::Input::Answered { from: self.config.node, number, response };
                self.run_operator(turn.now, answered, turn.out);
            }
        }
    }
}

/// Returns a refusal that needs no cell.
pub(super) fn refused(to: Asker, why: Refusal) -> Work {
    answered(to, PeerResponse::Refused(why))
}

/// Returns a response that needs no cell.
pub(super) fn answered(to: Asker, response: PeerResponse) -> Work {
    Work::Passed(Box::new(PassedWork::Answer { to, response }))
}

/// Most elements for which an empty queue keeps memory. Guess: as many as a busy node needs for one input.
pub(super) const QUEUE_KEPT_COUNT: usize = 256;
