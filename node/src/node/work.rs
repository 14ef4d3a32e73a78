//! Carries the effects of each room to the room or the host that they are for.
//!
//! Shape: while the node handles one input, a queue contains the effects that were not delivered yet.
//! Delivering one can add others, so this goes on until only effects for the host are left. Invariant:
//! nothing is decided here.

use std::collections::VecDeque;

use shoal_protocol::peer::{PeerRequest, PeerResponse, Refusal};
use shoal_protocol::time::Now;

use super::traced::{self, Traced};
use super::{Asker, ClientTag, Effect, Node};
use crate::coordinator::{self, Ask, ClusterView, Coordinator};
use crate::repair::{RepairEffect, RepairInput, ServeEffect};
use crate::replica::{Question, Replica, ReplicaEffect};
use crate::storage::{CellId, RepairEvent, is_hint_partition};
use crate::system::SystemInput;

/// An effect of a room that was not delivered yet.
#[derive(Debug)]
pub(super) enum Work {
    Coordinator(coordinator::Effect<ClientTag>),
    Replica(CellId, ReplicaEffect<Asker>),
    Repair(RepairEffect),
    Serve(ServeEffect<Asker>),
}

impl From<(CellId, ReplicaEffect<Asker>)> for Work {
    fn from((cell, effect): (CellId, ReplicaEffect<Asker>)) -> Self {
        Self::Replica(cell, effect)
    }
}

/// Queues that are empty between inputs. They are kept because nearly every input needs them, and would
/// allocate them again.
#[derive(Debug, Default)]
pub(super) struct Queues {
    work: VecDeque<Work>,
    coordinator: Vec<coordinator::Effect<ClientTag>>,
    replica: Vec<ReplicaEffect<Asker>>,
}

impl Node {
    /// Returns an empty queue, to be filled and passed to `route`.
    pub(super) fn queue(&mut self) -> VecDeque<Work> {
        std::mem::take(&mut self.queues.work)
    }

    /// Runs the coordinator, and adds its effects to `work`.
    pub(super) fn run_coordinator(
        &mut self,
        now: Now,
        work: &mut VecDeque<Work>,
        run: impl FnOnce(&mut Coordinator<ClientTag>, ClusterView<'_>, &mut Vec<coordinator::Effect<ClientTag>>),
    ) {
        let (Some(rings), Some(keys)) = (&self.rings, self.system.keys()) else { return };
        let around = ClusterView {
            now,
            me: self.config.node,
            rings,
            view: self.system.view(),
            alive: &self.alive,
            suspects: &self.suspects,
            replaced: &self.replaced,
            keyspaces: self.system.keyspaces(),
            context_keys: &keys.contexts,
            digest_key: &keys.digest,
        };
        let effects = &mut self.queues.coordinator;
        run(&mut self.coordinator, around, effects);
        work.extend(effects.drain(..).map(Work::Coordinator));
        effects.shrink_to(ROOM_KEPT_COUNT);
    }

    /// Runs the replica of a cell, and adds its effects to `work`.
    pub(super) fn run_cell(
        &mut self,
        cell: CellId,
        work: &mut VecDeque<Work>,
        run: impl FnOnce(&mut Replica<Asker>, &mut Vec<ReplicaEffect<Asker>>),
    ) {
        let effects = &mut self.queues.replica;
        run(self.cells.get_mut(cell), effects);
        work.extend(effects.drain(..).map(|effect| Work::Replica(cell, effect)));
        effects.shrink_to(ROOM_KEPT_COUNT);
    }

    /// Passes a question to the cell of its partition.
    pub(super) fn ask_cell(&mut self, now: Now, question: Question<Asker>, work: &mut VecDeque<Work>) {
        let (cell, _) = self.cells.of(question.partition);
        self.run_cell(cell, work, |replica, effects| replica.ask(now, question, effects));
    }

    /// Delivers effects until only those for the host are left.
    pub(super) fn route(&mut self, now: Now, mut work: VecDeque<Work>, out: &mut Vec<Effect>) {
        while let Some(next) = work.pop_front() {
            match next {
                Work::Coordinator(effect) => self.route_coordinator(now, effect, &mut work, out),
                Work::Replica(cell, effect) => self.route_replica(now, (cell, effect), &mut work, out),
                Work::Repair(effect) => self.route_repair(now, effect, &mut work, out),
                Work::Serve(effect) => self.route_serve(now, effect, &mut work, out),
            }
        }
        work.shrink_to(ROOM_KEPT_COUNT);
        self.queues.work = work;
    }

    fn route_coordinator(
        &mut self,
        now: Now,
        effect: coordinator::Effect<ClientTag>,
        work: &mut VecDeque<Work>,
        out: &mut Vec<Effect>,
    ) {
        match effect {
            coordinator::Effect::Ask(Ask { to, ask, deadline, request, caller }) => {
                if self.is_traced {
                    let (what, caller) = (traced::kind(&request), (caller.connection, caller.request));
                    out.push(Effect::Traced(Traced::Asked { ask, to, what, caller }));
                }
                if to == self.config.node {
                    self.serve(now, Asker::Coordinator(ask), (deadline, request, false), work);
                } else {
                    let request = PeerRequest::Replica(request);
                    out.push(self.call(to, ask, (deadline.since(now.instant), request)));
                }
            }
            coordinator::Effect::Answer { to: ClientTag { connection, request }, result, held } => {
                out.push(Effect::AnswerClient { connection, request, result, held: Some(held) });
            }
            coordinator::Effect::MissedWrite(owing) => self.owe(now, owing, work),
            coordinator::Effect::Exchange { with } => self.tell_system(now, SystemInput::Differs(with), out),
        }
    }

    fn route_replica(
        &mut self,
        now: Now,
        (cell, effect): (CellId, ReplicaEffect<Asker>),
        work: &mut VecDeque<Work>,
        out: &mut Vec<Effect>,
    ) {
        match effect {
            ReplicaEffect::Answer { to, response } => self.answer_asker(now, to, response, (work, out)),
            ReplicaEffect::Ack { to, partition, lsn, minted } => {
                let ack = self.ack((partition, lsn), minted);
                self.answer_asker(now, to, ack, (work, out));
            }
            ReplicaEffect::Leased => self.leased(now, cell, out),
            ReplicaEffect::Store(effect) => out.push(Effect::Store { cell, effect }),
            ReplicaEffect::Persisted(ticket) => {
                self.system_persisted(now, ticket, out);
                self.leases_persisted(now, ticket, out);
            }
            ReplicaEffect::Failed(failure) => {
                let store = self.place(cell);
                tracing::error!(%store, %failure, "storage failed: this store refuses requests until it is reopened");
                let me = self.config.node;
                if !self.cells.any_serves() {
                    self.alive.remove(&me);
                }
                // The coordinator knows nodes, not cells. So it also gives up its questions to the cells that
                // still work. At worst, writes that succeed are reported as `unknown`.
                self.coordinate(now, out, |coordinator, around, effects| {
                    coordinator.peer_down(around, me, effects);
                });
                self.repair_failed(now, cell, work);
            }
            ReplicaEffect::Reopened { damaged_records } => {
                self.alive.insert(self.config.node);
                self.handoff_reopened(now, cell, out);
                if cell.is_home() {
                    self.persist_again(out);
                    self.write_leases_again(out);
                }
                if damaged_records > 0 {
                    self.found_damaged(cell, damaged_records, out);
                } else {
                    self.renew_again(cell, out);
                }
            }
            ReplicaEffect::Damaged(keys) => {
                tracing::error!(rows = keys.len(), first = ?keys.first(), "rows cannot be read: restoring them");
                // No other node has the damaged hints. What they contained is found when their targets are
                // compared with other holders.
                let keys = keys.into_iter().filter(|key| !is_hint_partition(key.partition())).collect();
                self.tell_repair(now, RepairInput::Damaged { keys }, work);
            }
            ReplicaEffect::Refilled => {
                self.tell_repair(now, RepairInput::Refilled, work);
                self.drop_former(work);
            }
            ReplicaEffect::Repair(
                event @ (RepairEvent::Feed { .. } | RepairEvent::Scanned { .. } | RepairEvent::Dropped { .. }),
            ) => self.handoff_stored(now, (cell, event), (work, out)),
            ReplicaEffect::Repair(event) => {
                let is_listed = matches!(event, RepairEvent::Partitions { .. });
                self.repair_stored(now, cell, event, work);
                if is_listed {
                    self.depart(now, out);
                }
            }
        }
    }

    /// Passes an answer of this node's replica to the part of the node, or to the other node, that has asked.
    pub(super) fn answer_asker(
        &mut self,
        now: Now,
        to: Asker,
        response: PeerResponse,
        (work, out): (&mut VecDeque<Work>, &mut Vec<Effect>),
    ) {
        match to {
            Asker::Peer(link, request) => out.push(Effect::AnswerPeer { link, request, response }),
            Asker::Handoff(id) => self.handoff_given(now, (id, &response), (work, out)),
            Asker::Repair(ask) => self.tell_repair(now, RepairInput::Answered { ask, response }, work),
            Asker::View(ask) => self.view_answered(now, self.config.node, (ask, response), out),
            Asker::Coordinator(ask) => {
                self.tell_answered(ask, &response, out);
                self.run_coordinator(now, work, |coordinator, around, effects| {
                    coordinator.answered(around, ask, response, effects);
                });
            }
        }
    }
}

/// Returns a refusal that needs no cell.
pub(super) fn refused(to: Asker, why: Refusal) -> Work {
    Work::Replica(CellId::HOME, ReplicaEffect::Answer { to, response: PeerResponse::Refused(why) })
}

/// Most elements for which an empty queue keeps memory. Guess: as many as a busy node needs for one input.
const ROOM_KEPT_COUNT: usize = 256;
