//! A worker: the part of a node that one event loop runs. It has a coordinator, a proposer and some
//! of the cells.
//!
//! Shape: a worker handles the requests for data. It reads the rest of the node, and changes only
//! itself, so all workers can run at the same time. Work that changes another module is *passed* to
//! the whole node, and stays in the worker's queue until the node takes the worker back
//! (`workers`). A cell of another worker is asked like a replica on another node.
//! Source: docs/decisions/0052.
//! Invariant: a worker that has passed work handles no further input until the node has done that
//! work.

mod batches;
mod clients;
mod peers;
mod proposer;
mod relays;
mod routing;
mod scheduling;

use std::collections::VecDeque;
use std::time::Duration;

use shoal_protocol::id::RequestId;
use shoal_protocol::object::Limits;
use shoal_protocol::time::{Instant, Now};

use self::batches::Batches;
use self::clients::Accounts;
use self::relays::RelaySenders;
pub(super) use self::routing::WorkerWork;
use self::scheduling::Scheduling;
use shoal_storage::CellId;

use super::calls::ReceivedResponse;
use super::work::{PassedWork, StepContext, Work};
use super::{ClientTag, Effect, Input, Node, PeerTag, Requester};
use crate::admission::Budget;
use crate::cluster::directory_check::Acked;
use crate::coordinator::{self, Coordinator, PendingHandoff};
use crate::paxos::{Proposer, ProposerInput, StoredResultLimits};
use crate::replica::{Replica, ReplicaEffect};

/// The number of a worker, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkerId(pub u8);

impl WorkerId {
    /// The worker with the home cell.
    pub const FIRST: Self = Self(0);

    /// Returns the `number`-th id for a connection or link of this worker.
    #[must_use]
    pub const fn connection_id(self, number: u64) -> u64 {
        number << WORKER_BITS | self.0 as u64
    }

    /// Returns the worker of a connection or link, among `count` workers.
    pub(super) const fn of_connection(id: u64, count: u8) -> Self {
        Self(id as u8 % WORKERS_COUNT_MAX % count)
    }

    /// Returns the worker that owns a cell, among `count` workers.
    #[must_use]
    pub const fn of_cell(cell: CellId, count: u8) -> Self {
        Self(cell.0 % count)
    }

    /// Returns the worker whose coordinator or proposer has sent a request, among `count` workers.
    pub(super) const fn of_request(request_id: RequestId, count: u8) -> Self {
        Self::of_connection(request_id.0 >> REQUEST_ID_BITS, count)
    }

    /// Returns the number of this worker's first request. Half of its numbers are left for the
    /// later ones.
    const fn first_request_id(self, random: u64) -> u64 {
        (self.0 as u64) << REQUEST_ID_BITS | random >> (u64::BITS - REQUEST_ID_BITS + 1)
    }
}

/// A worker that the node has lent to an event loop; see [`Node::lend_workers`].
#[derive(Debug)]
pub struct Worker {
    pub(super) id: WorkerId,
    pub(super) cells: Vec<Replica<Requester>>,
    pub(super) state: Box<WorkerState>,
}

/// A worker without its cells.
#[derive(Debug)]
pub(super) struct WorkerState {
    pub(super) coordinator: Coordinator<ClientTag>,
    pub(super) proposer: Proposer<Requester>,
    pub(super) cpu: Scheduling,
    accounts: Accounts,
    batches: Batches,
    relay_senders: RelaySenders,
    /// The load of the other workers, a moment ago.
    pub(super) others: WorkerLoad,
    /// The requests of clients, and the requests to replicas that were made for clients.
    pub(super) requests_count: u64,
    /// The acks of other nodes that the directory check has not seen yet.
    pub(super) acked: Acked,
    /// Missed writes not yet passed to hinted handoff, and the deadline for that.
    pub(super) pending_handoffs: Vec<PendingHandoff>,
    handoffs_due: Instant,
    /// The work that waits for the whole node.
    pub(super) work: VecDeque<Work>,
    /// Buffers that are empty between inputs. They are kept because nearly every input needs them.
    coordinator_effects: Vec<coordinator::Effect<ClientTag>>,
    replica_effects: Vec<ReplicaEffect<Requester>>,
}

/// What a worker has to do, as far as the limits of the whole node depend on it.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerLoad {
    /// Pending requests of clients.
    pub requests_count: usize,
    /// Requests that wait in cells.
    pub waiting_count: usize,
}

impl WorkerLoad {
    /// Returns the load of both together.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            requests_count: self.requests_count + other.requests_count,
            waiting_count: self.waiting_count + other.waiting_count,
        }
    }
}

/// A worker while it runs, with the node that it reads. That node has no cells or state of workers
/// to show.
pub(super) struct WorkerRun<'a> {
    node: &'a Node,
    id: WorkerId,
    cells: &'a mut [Replica<Requester>],
    pub(super) state: &'a mut WorkerState,
}

impl Worker {
    #[must_use]
    pub const fn id(&self) -> WorkerId {
        self.id
    }

    /// Handles an input that [`Node::worker_for`] gives to this worker, or to none. `Input::Tick`
    /// concerns this worker only. Afterwards the host must look at [`Worker::needs_node`].
    pub fn handle(&mut self, node: &Node, now: Now, input: Input, out: &mut Vec<Effect>) {
        debug_assert!(self.state.work.is_empty(), "the node has not taken this worker back");
        let mut cx = StepContext { now, work: std::mem::take(&mut self.state.work), out };
        let mut run = self.run(node);
        run.schedule(&mut cx, input);
        run.deliver(&mut cx);
        self.state.work = cx.into_queue();
    }

    /// Returns whether the node must take this worker back before its next input.
    #[must_use]
    pub fn needs_node(&self, now: Instant) -> bool {
        !self.state.work.is_empty() || self.state.handoffs_deadline().is_some_and(|at| at <= now)
    }

    /// Takes the processor time of the last input; see [`Node::took`].
    pub fn took(&mut self, time: Duration) {
        self.state.took(&mut self.cells, time);
    }

    /// Returns whether `Input::Resume` is due; see [`Node::may_resume`].
    #[must_use]
    pub fn may_resume(&self, now: Instant) -> bool {
        self.state.cpu.queue.may_pop(now)
    }

    /// Returns when this worker needs its next `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.state.next_deadline(&self.cells)
    }

    /// Returns whether requests wait for the next loop iteration; see [`Node::is_behind`].
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.state.is_behind()
    }

    /// Returns the pressure of one of this worker's cells; see [`Node::storage_pressure`].
    #[must_use]
    pub fn storage_pressure(&self, node: &Node, cell: CellId) -> f32 {
        self.cells[node.cells.position(cell)].store().pressure()
    }

    #[must_use]
    pub fn load(&self) -> WorkerLoad {
        self.state.load(&self.cells)
    }

    /// Takes the load of all other workers together.
    pub fn note_others(&mut self, others: WorkerLoad) {
        self.state.others = others;
    }

    pub(super) fn run<'a>(&'a mut self, node: &'a Node) -> WorkerRun<'a> {
        WorkerRun { node, id: self.id, cells: &mut self.cells, state: &mut self.state }
    }
}

impl WorkerState {
    /// Creates the state of a worker. `random` must differ from that of the node's earlier
    /// processes.
    pub(super) fn new(
        id: WorkerId,
        random: u64,
        budget: &Budget,
        limits: Limits,
        mut seed: [u8; 32],
    ) -> Self {
        seed[0] ^= id.0;
        Self {
            coordinator: Coordinator::new(id.first_request_id(random), budget.clone(), limits),
            proposer: Proposer::new(
                id.first_request_id(random),
                StoredResultLimits::default(),
                seed,
            ),
            cpu: Scheduling::new(budget.meter()),
            accounts: Accounts::default(),
            batches: Batches::new(id.first_request_id(random)),
            others: WorkerLoad::default(),
            requests_count: 0,
            acked: Acked::default(),
            relay_senders: RelaySenders::new(),
            pending_handoffs: Vec::new(),
            handoffs_due: Instant(0),
            work: VecDeque::new(),
            coordinator_effects: Vec::new(),
            replica_effects: Vec::new(),
        }
    }

    pub(super) fn next_deadline(&self, cells: &[Replica<Requester>]) -> Option<Instant> {
        let deadlines = [
            self.coordinator.next_deadline(),
            self.proposer.next_deadline(),
            self.handoffs_deadline(),
            self.batches.next_deadline(),
            cells.iter().filter_map(Replica::next_deadline).min(),
            next_sweep(cells),
        ];
        deadlines.into_iter().flatten().min()
    }

    pub(super) fn is_behind(&self) -> bool {
        !self.cpu.queue.is_empty()
    }

    pub(super) fn load(&self, cells: &[Replica<Requester>]) -> WorkerLoad {
        let of_cell = |cell: &Replica<Requester>| WorkerLoad {
            requests_count: 0,
            waiting_count: cell.waiting_count(),
        };
        let own =
            WorkerLoad { requests_count: self.open_requests_count(), ..WorkerLoad::default() };
        cells.iter().map(of_cell).fold(own, WorkerLoad::plus)
    }

    /// Returns the number of pending requests of clients, without watches that wait for a change.
    fn open_requests_count(&self) -> usize {
        self.coordinator.in_flight()
    }

    fn handoffs_deadline(&self) -> Option<Instant> {
        (!self.pending_handoffs.is_empty()).then_some(self.handoffs_due)
    }
}

impl WorkerRun<'_> {
    /// Begins the work for an input.
    fn take(&mut self, cx: &mut StepContext<'_>, input: Input) {
        match input {
            Input::Tick => self.tick(cx),
            Input::Resume { .. } => self.resume(cx),
            Input::ClientCall { connection, request, caller, call } => {
                self.client_called(cx, ClientTag { connection, request }, &caller, call);
            }
            Input::ClientsGone { connections } => self.clients_gone(cx, connections),
            Input::PeerCall { link, from, request, call } => {
                self.peer_call(cx, PeerTag { link, from, request }, call);
            }
            Input::PeerResponse { from, request, response } => {
                self.on_peer_response(cx, ReceivedResponse { from, request, response });
            }
            Input::Stored { cell, done } => {
                let now = cx.now;
                self.run_cell(cx, cell, |replica, effects| replica.stored(now, done, effects));
            }
            Input::PeerUp { .. }
            | Input::PeerDown { .. }
            | Input::Gossip { .. }
            | Input::PacketSize { .. }
            | Input::Drain
            | Input::AntiEntropy
            | Input::Leave
            | Input::SeedFound { .. }
            | Input::SeedFailed { .. }
            | Input::IssuerKeys(_)
            | Input::IssuerKeyMissing { .. }
            | Input::DuplicateNode => cx.pass(PassedWork::Input(input)),
        }
    }

    /// Begins the work that is due.
    fn tick(&mut self, cx: &mut StepContext<'_>) {
        let now = cx.now;
        self.run_coordinator(cx, |coordinator, view, effects| coordinator.tick(view, effects));
        if self.state.proposer.next_deadline().is_some_and(|at| at <= now.instant) {
            self.run_proposer(cx, ProposerInput::Tick);
        }
        self.expire_batches(cx);
        for cell in self.node.cells.ids_of(self.id) {
            self.run_cell(cx, cell, |replica, effects| replica.tick(now, effects));
        }
        if next_sweep(self.cells).is_some_and(|at| at <= now.instant) {
            cx.pass(PassedWork::Sweep);
        }
    }
}

fn next_sweep(cells: &[Replica<Requester>]) -> Option<Instant> {
    cells.iter().filter_map(|cell| cell.store().next_sweep()).min()
}

/// Most workers of a node.
pub const WORKERS_COUNT_MAX: u8 = 1 << WORKER_BITS;
/// The bits that name a worker: the lowest ones in the id of a connection, and the highest ones in
/// the number of a request.
const WORKER_BITS: u32 = 4;
const REQUEST_ID_BITS: u32 = super::calls::NUMBER_BITS - WORKER_BITS;
