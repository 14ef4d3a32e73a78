//! Carries the effects of each module to the module or the host that they are for.
//!
//! Shape: while the node handles one input, a queue contains the effects that were not delivered
//! yet. Delivering one can add others, so this goes on until only effects for the host are left.
//! Only the workers and repair use the queue; the effects of other modules are performed at once,
//! in the file of that name.
//!
//! A function that takes a `StepContext` adds to the caller's queue. A function that takes `now`
//! and `out` begins a `StepContext` of its own if it needs one, and has delivered everything when
//! it returns. So one input can cause many `StepContext`s; they are not the iterations of the
//! host's event loop.

use std::collections::{BTreeSet, VecDeque};

use shoal_protocol::client::ClientRequest;
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::{PeerCall, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{CellId, PersistId, RepairEvent, StoreEffect, is_hint_partition};

use super::calls::{CallId, CallNumbers, ReceivedResponse};
use super::metadata::MetadataCalls;
use super::rebalancing::PendingLists;
use super::worker::WorkerWork;
use super::{ClientTag, ConnectionId, Effect, Input, Node, PeerTag, Requester, WorkerId};
use crate::cluster::metadata::MetadataInput;
use crate::cluster::{directory_check, rebalancing};
use crate::coordinator::Call;
use crate::decommission;
use crate::repair::{RepairEffect, RepairInput, ServeEffect};
use crate::replica::ReplicaEffect;
use crate::{gc, report};

/// The context in which effects of modules are delivered. `Node::begin_step` creates it, and
/// `Node::route` ends it.
#[derive(Debug)]
pub(super) struct StepContext<'a> {
    pub(super) now: Now,
    /// Effects of modules that were not delivered yet.
    pub(super) work: VecDeque<Work>,
    /// Effects for the host.
    pub(super) out: &'a mut Vec<Effect>,
}

impl StepContext<'_> {
    /// Passes work for the storage engine of a cell to the host.
    pub(super) fn store(&mut self, cell: CellId, effects: impl IntoIterator<Item = StoreEffect>) {
        self.out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
    }

    /// Adds work for the whole node to the end of the queue.
    pub(super) fn pass(&mut self, work: PassedWork) {
        self.work.push_back(Work::Passed(Box::new(work)));
    }

    /// Returns work that a worker has just taken to the front of the queue, because only the whole
    /// node can do it.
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
    Serve(ServeEffect<Requester>),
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
    PeerResponse(CallId, ReceivedResponse),
    Serve {
        from: Requester,
        deadline: Instant,
        request: ReplicaRequest,
    },
    Respond {
        to: Requester,
        response: PeerResponse,
    },
    /// An effect of a replica that is no response.
    CellNews(CellId, ReplicaEffect<Requester>),
    /// This node has another view than that one.
    Differs(NodeId),
    /// The sweep of a store is due.
    Sweep,
}

/// The notes that lead responses of nodes and stores back to the part that asked.
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) calls: CallNumbers,
    pub(super) metadata_calls: MetadataCalls,
    /// The pending write of the notes of the directory check.
    pub(super) notes_write: Option<PersistId>,
    /// The pending write of the record of tombstone GC.
    pub(super) record_write: Option<PersistId>,
    pub(super) lists: PendingLists,
    /// A queue that is empty between inputs.
    spare_queue: VecDeque<Work>,
}

impl Node {
    /// Returns a step context with an empty queue, to be filled and passed to `route`.
    pub(super) fn begin_step<'a>(&mut self, now: Now, out: &'a mut Vec<Effect>) -> StepContext<'a> {
        StepContext { now, work: std::mem::take(&mut self.routing.spare_queue), out }
    }

    /// Delivers effects until only those for the host are left.
    pub(super) fn route(&mut self, mut cx: StepContext<'_>) {
        while let Some(next) = cx.work.pop_front() {
            match next {
                Work::Worker(id, _) => {
                    cx.work.push_front(next);
                    self.in_worker(id, |worker| worker.deliver(&mut cx));
                    self.take_pending_handoffs(&mut cx, id);
                }
                Work::Passed(work) => self.route_passed(&mut cx, *work),
                Work::Repair(effect) => self.route_repair(&mut cx, effect),
                Work::Serve(effect) => self.route_serve(&mut cx, effect),
            }
        }
        self.routing.spare_queue = cx.into_queue();
    }

    fn route_passed(&mut self, cx: &mut StepContext<'_>, work: PassedWork) {
        let now = cx.now;
        match work {
            PassedWork::Input(input) => self.handle(now, input, cx.out),
            PassedWork::ClientCall(tag, call) => self.client_call(now, tag, call, cx.out),
            PassedWork::ClientsGone(connections) => {
                let is_gone = |tag: ClientTag| connections.contains(&tag.connection);
                self.lookups.forget(is_gone);
                self.gatherings.forget(|tag| is_gone(*tag));
            }
            PassedWork::PeerCall(peer, call) => self.peer_call(cx, peer, call),
            PassedWork::PeerResponse(id, response) => {
                self.on_peer_response(now, id, response, cx.out)
            }
            PassedWork::Serve { from, deadline, request } => {
                self.serve(cx, from, deadline, request)
            }
            PassedWork::Respond { to, response } => self.respond_to(cx, to, response),
            PassedWork::CellNews(cell, news) => self.route_cell_news(cx, cell, news),
            PassedWork::Differs(node) => {
                self.notify_metadata(now, MetadataInput::Differs(node), cx.out)
            }
            PassedWork::Sweep => {
                self.sweep(now.instant, cx.out);
                self.repair_indexes(cx);
            }
        }
    }

    fn route_cell_news(
        &mut self,
        cx: &mut StepContext<'_>,
        cell: CellId,
        news: ReplicaEffect<Requester>,
    ) {
        match news {
            ReplicaEffect::Respond { .. }
            | ReplicaEffect::Ack { .. }
            | ReplicaEffect::Voted { .. }
            | ReplicaEffect::ChangedKeys { .. }
            | ReplicaEffect::Dropped { .. } => unreachable!("the cell's worker delivers responses"),
            ReplicaEffect::HintStored(key) => self.hint_stored(cx.now.instant, &key),
            ReplicaEffect::Leased => self.leased(cx.now, cell, cx.out),
            ReplicaEffect::Persisted(persist_id) => {
                self.metadata_persisted(cx.now, persist_id, cx.out);
                self.notes_persisted(cx.now, persist_id, cx.out);
                self.record_persisted(cx, persist_id);
            }
            ReplicaEffect::Failed(failure) => {
                self.note_failure(cx.now.instant, cell, &failure, cx.out);
                let me = self.config.node;
                if !self.cells.any_serves() {
                    self.cluster.peers.alive.remove(&me);
                }
                // The coordinator knows nodes, not cells. So it also gives up its requests to the
                // cells that still work. At worst, writes that succeed are reported as `unknown`.
                self.coordinate(cx.now, cx.out, |coordinator, view, effects| {
                    coordinator.peer_down(view, me, effects);
                });
                self.repair_failed(cx, cell);
            }
            ReplicaEffect::Reopened { damaged_records } => {
                self.cluster.peers.alive.insert(self.config.node);
                self.restart_handoff(cx.now, cell, cx.out);
                self.note_resumed_drop(cx, cell);
                self.notify_rebalancing(cx, rebalancing::Input::StoreReopened);
                if cell.is_home() {
                    self.persist_again(cx.out);
                    self.notify_directory(cx.now, directory_check::Input::HomeReopened, cx.out);
                }
                if damaged_records > 0 {
                    self.found_damaged(cell, damaged_records, cx.out);
                } else {
                    self.renew_again(cell, cx.out);
                }
                self.notify_gc(cx, gc::Input::StoreReopened { cell });
            }
            ReplicaEffect::Damaged(keys) => {
                tracing::error!(
                    rows = keys.len(), first = ?keys.first(),
                    "rows cannot be read; repairing them from other replicas (docs/runbooks/damaged-disk.md)"
                );
                // No other node has the damaged hints. What they contained is found when their
                // targets are compared with other holders.
                let keys =
                    keys.into_iter().filter(|key| !is_hint_partition(key.partition())).collect();
                self.notify_repair(cx, RepairInput::Damaged { keys });
            }
            ReplicaEffect::Refilled => {
                self.notify_repair(cx, RepairInput::Refilled);
                self.notify_rebalancing(cx, rebalancing::Input::LossNoted);
            }
            ReplicaEffect::Repair(
                event @ (RepairEvent::Feed { .. }
                | RepairEvent::Scanned { .. }
                | RepairEvent::Dropped { .. }),
            ) => self.handoff_stored(cx, cell, event),
            ReplicaEffect::Repair(event) => {
                let is_listed = matches!(event, RepairEvent::Partitions { .. });
                self.repair_stored(cx, cell, event);
                if is_listed {
                    self.notify_decommission(cx, decommission::Input::Changed);
                }
            }
        }
    }

    /// Passes a response to the part of the node, or to the other node, that has asked.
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
            | Requester::Proposer { request_id, .. }
            | Requester::Batch { request_id, .. } => {
                cx.work.push_front(Work::Worker(
                    self.worker_of_request(request_id),
                    WorkerWork::Respond { to, response },
                ));
            }
            Requester::Handoff(id) => self.handoff_delivered(cx, id, &response),
            Requester::Repair(request_id) => {
                self.notify_repair(cx, RepairInput::Response { request_id, response })
            }
            Requester::Gathering { number, .. } => {
                let input = report::Input::Response { from: self.config.node, number, response };
                self.run_operator(cx.now, input, cx.out);
            }
        }
    }
}

/// Returns a refusal that needs no cell.
pub(super) fn refused(to: Requester, why: Refusal) -> Work {
    response_work(to, PeerResponse::Refused(why))
}

/// Returns a response that needs no cell.
pub(super) fn response_work(to: Requester, response: PeerResponse) -> Work {
    Work::Passed(Box::new(PassedWork::Respond { to, response }))
}

/// Most elements for which an empty queue keeps memory. Guess: as many as a busy node needs for one
/// input.
pub(super) const QUEUE_KEPT_COUNT: usize = 256;
