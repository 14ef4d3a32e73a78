//! The node's workers: which of them an input or effect belongs to, and how the node lends them to
//! event loops.
//!
//! Shape: while the workers are lent, each handles inputs with `Worker::handle`, and the node does
//! not change. When one of them needs the node, the host returns all of them. Then every module
//! sees every cell, as in a node with one worker. `Node::handle` lends a worker and takes it back
//! for each input, so simulated histories take the same way.
//! Source: docs/decisions/0052.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientRequest, DataRequest, ScanScope};
use shoal_protocol::id::{Partition, RequestId};
use shoal_protocol::object::Limits;
use shoal_protocol::peer::{PeerRequest, ReplicaRequest};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::CellId;

use super::calls::{CallId, Owner};
use super::work::StepContext;
use super::worker::{Worker, WorkerId, WorkerLoad, WorkerRun, WorkerState};
use super::{ClientTag, ConnectionId, Effect, Input, LinkId, Node, Requester, Traced};
use crate::admission::Budget;
use crate::coordinator::{self, ClusterView, Coordinator};
use crate::replica::{IncomingRequest, Replica, ReplicaEffect};

/// The state of each worker; `None` while it is lent.
#[derive(Debug)]
pub(super) struct Workers(Vec<Option<Box<WorkerState>>>);

impl Workers {
    pub(super) fn new(
        count: u8,
        random: u64,
        budget: &Budget,
        limits: Limits,
        seed: [u8; 32],
    ) -> Self {
        Self(
            (0..count)
                .map(|id| {
                    Some(Box::new(WorkerState::new(WorkerId(id), random, budget, limits, seed)))
                })
                .collect(),
        )
    }

    pub(super) fn get_mut(&mut self, id: WorkerId) -> &mut WorkerState {
        self.0[usize::from(id.0)].as_mut().expect(LENT)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (WorkerId, &WorkerState)> {
        (0..=u8::MAX).map(WorkerId).zip(self.0.iter().map(|state| state.as_deref().expect(LENT)))
    }
}

/// An effect, with the worker whose event loop must get it.
#[derive(Debug)]
pub enum Addressed {
    /// The loop has the connection or store that the effect is for.
    Effect(WorkerId, Effect),
    /// The effect was a request or response from one worker to another, and has become an input.
    Input(WorkerId, Input),
}

impl Node {
    /// Returns the worker that must handle an input; `None` if any of them can. `ClientsGone` is
    /// for each of them.
    #[must_use]
    pub fn worker_for(&self, input: &Input) -> Option<WorkerId> {
        if self.config.workers_count == 1 {
            return None;
        }
        match input {
            Input::ClientCall { connection, call, .. } => Some(
                self.worker_coordinating(&call.request)
                    .unwrap_or(self.worker_of_client(*connection)),
            ),
            Input::PeerCall { call, .. } => match &call.request {
                PeerRequest::Replica(request) => self.worker_serving(request),
                PeerRequest::Node(_) | PeerRequest::Repair(_) => None,
            },
            Input::PeerResponse { request, .. } => self.worker_calling(*request),
            Input::Resume { worker } => Some(*worker),
            Input::Stored { cell, .. } => Some(self.cells.worker_of(*cell)),
            Input::Tick
            | Input::ClientsGone { .. }
            | Input::PeerUp { .. }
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
            | Input::DuplicateNode => None,
        }
    }

    /// Returns where an effect must go. The effects that one loop gets must stay in their order.
    #[must_use]
    pub fn address(&self, effect: Effect) -> Addressed {
        let from = self.config.node;
        let to = match effect {
            Effect::Call { to, request, call }
                if to == from && self.worker_calling(request).is_some() =>
            {
                return self.address_input(Input::PeerCall { link: OWN_LINK, from, request, call });
            }
            Effect::RespondToPeer { link: OWN_LINK, request, response } => {
                return self.address_input(Input::PeerResponse { from, request, response });
            }
            Effect::RespondToClient { connection, .. } => self.worker_of_client(connection),
            Effect::Call { request, .. } => self.worker_calling(request).unwrap_or(WorkerId::FIRST),
            Effect::RespondToPeer { link, .. } | Effect::DropPeerCall { link, .. } => {
                WorkerId::of_connection(link.0, self.config.workers_count)
            }
            Effect::Traced(
                Traced::RequestSent { request_id, .. }
                | Traced::ResponseReceived { request_id, .. },
            ) => self.worker_of_request(request_id),
            Effect::Store { cell, .. } => self.cells.worker_of(cell),
            Effect::Gossip { .. }
            | Effect::Learn { .. }
            | Effect::TimeJumped
            | Effect::End(_)
            | Effect::FetchIssuerKeys(_) => WorkerId::FIRST,
        };
        Addressed::Effect(to, effect)
    }

    /// Takes all workers out of the node. Until [`Node::take_back`], the node can only check
    /// credentials and sessions, address inputs and effects, and tell the time and its deadline.
    /// Its other functions panic.
    pub fn lend_workers(&mut self) -> Vec<Worker> {
        self.worker_ids().map(|id| self.lend(id)).collect()
    }

    /// Takes all workers back, and does the work that they have passed.
    pub fn take_back(&mut self, now: Now, workers: Vec<Worker>, out: &mut Vec<Effect>) {
        for worker in workers {
            self.put_back(worker);
        }
        self.do_passed_work(now, self.worker_ids(), out);
        self.conclude(now, out);
    }

    /// Takes the processor time that the host has measured for a worker's last input, and charges
    /// it to its tenant.
    pub fn took(&mut self, id: WorkerId, time: Duration) {
        self.workers.get_mut(id).took(self.cells.of_worker_mut(id), time);
    }

    /// Returns whether a worker has waiting work, and time for it in the loop iteration that began
    /// at `now`.
    #[must_use]
    pub fn may_resume(&self, id: WorkerId, now: Instant) -> bool {
        self.workers.0[usize::from(id.0)].as_ref().is_some_and(|state| state.cpu.queue.may_pop(now))
    }

    /// Lets a worker handle an input, and does the work that it has passed.
    pub(super) fn handle_in_worker(
        &mut self,
        id: WorkerId,
        now: Now,
        input: Input,
        out: &mut Vec<Effect>,
    ) {
        let mut worker = self.lend_with_load(id);
        worker.handle(self, now, input, out);
        let has_passed = !worker.state.work.is_empty() || !worker.state.pending_handoffs.is_empty();
        self.put_back(worker);
        if has_passed {
            self.do_passed_work(now, [id], out);
        }
    }

    /// Calls a worker on behalf of a module.
    pub(super) fn in_worker<T>(
        &mut self,
        id: WorkerId,
        run: impl FnOnce(&mut WorkerRun<'_>) -> T,
    ) -> T {
        let mut worker = self.lend_with_load(id);
        let result = run(&mut worker.run(self));
        self.put_back(worker);
        result
    }

    /// Calls each worker, and delivers everything that follows from it.
    pub(super) fn in_each_worker(
        &mut self,
        now: Now,
        out: &mut Vec<Effect>,
        run: impl Fn(&mut WorkerRun<'_>, &mut StepContext<'_>),
    ) {
        let mut cx = self.begin_step(now, out);
        for id in self.worker_ids() {
            self.in_worker(id, |worker| run(worker, &mut cx));
        }
        self.route(cx);
    }

    /// Runs each coordinator, and delivers everything that follows from it.
    pub(super) fn coordinate(
        &mut self,
        now: Now,
        out: &mut Vec<Effect>,
        run: impl Fn(
            &mut Coordinator<ClientTag>,
            ClusterView<'_>,
            &mut Vec<coordinator::Effect<ClientTag>>,
        ),
    ) {
        self.in_each_worker(now, out, |worker, cx| worker.run_coordinator(cx, &run));
    }

    /// Runs the replica of a cell. Its storage work goes to the host, and its other effects to the
    /// step's queue.
    pub(super) fn run_cell(
        &mut self,
        cx: &mut StepContext<'_>,
        cell: CellId,
        run: impl FnOnce(&mut Replica<Requester>, &mut Vec<ReplicaEffect<Requester>>),
    ) {
        self.in_worker(self.cells.worker_of(cell), |worker| worker.run_cell(cx, cell, run));
    }

    /// Passes a request to the cell of its partition.
    pub(super) fn send_to_cell(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        self.in_worker(self.worker_of(incoming.partition), |worker| {
            worker.send_to_cell(cx, incoming)
        });
    }

    /// Tells handoff the pending handoffs that a worker has kept.
    pub(super) fn take_pending_handoffs(&mut self, cx: &mut StepContext<'_>, id: WorkerId) {
        for handoff in std::mem::take(&mut self.workers.get_mut(id).pending_handoffs) {
            self.on_pending_handoff(cx, handoff);
        }
    }

    pub fn worker_ids(&self) -> impl Iterator<Item = WorkerId> + use<> {
        (0..self.config.workers_count).map(WorkerId)
    }

    pub(super) fn worker_of(&self, partition: Partition) -> WorkerId {
        self.cells.worker_of(self.cells.id_of(partition))
    }

    /// Returns the worker whose event loop has a connection.
    #[must_use]
    pub const fn worker_of_client(&self, connection: ConnectionId) -> WorkerId {
        WorkerId::of_connection(connection.0, self.config.workers_count)
    }

    pub(super) const fn worker_of_request(&self, request_id: RequestId) -> WorkerId {
        WorkerId::of_request(request_id, self.config.workers_count)
    }

    /// Returns the worker with the cell for a request; `None` if its keyspace is unknown, and for a
    /// batch.
    pub(super) fn worker_serving(&self, request: &ReplicaRequest) -> Option<WorkerId> {
        let has_cell = !matches!(request, ReplicaRequest::Batch { .. });
        self.partition_of(request)
            .ok()
            .filter(|_| has_cell)
            .map(|partition| self.worker_of(partition))
    }

    /// Returns the worker with the cell of a client's request; `None` if the request stays with its
    /// connection.
    fn worker_coordinating(&self, request: &ClientRequest) -> Option<WorkerId> {
        let ClientRequest::Data(request) = request else { return None };
        // Workers without a cell would be idle. The spans of a trace belong to one loop.
        if self.cells.count() < self.config.workers_count || self.is_traced {
            return None;
        }
        let keyspace = request.subject().keyspace;
        let class = self.class_of(keyspace).ok()?;
        let of = |place: &Place| {
            coordinator::names(&place.collection, &place.key).ok().map(|_| place.partition(class))
        };

        let partition = match request {
            DataRequest::Get(get) => of(&get.place),
            DataRequest::GetPart(get, _) => of(&get.place),
            DataRequest::Write(write) => of(&write.place),
            DataRequest::Operate(operate) => of(&operate.place),
            DataRequest::OperateOnCopy(operate) => of(&operate.place),
            DataRequest::Numbered { operate, .. } => of(&operate.place),
            DataRequest::Propose(proposal)
            | DataRequest::ProposeOnce(proposal)
            | DataRequest::Step(proposal) => of(&proposal.place),
            DataRequest::Watch(watch) => {
                watch.partition.map(|index| Partition { class, index }).or_else(|| of(&watch.place))
            }
            DataRequest::Scan(_) | DataRequest::Find(_) | DataRequest::Backup(_) => {
                match &request.scan()?.scope {
                    ScanScope::Collection(name) => {
                        of(&Place { keyspace, collection: name.clone(), key: Default::default() })
                    }
                    ScanScope::Partition(index) | ScanScope::SubtreeInPartition(_, index) => {
                        Some(Partition { class, index: *index })
                    }
                    ScanScope::Keyspace | ScanScope::Subtree(_) => None,
                }
            }
        };
        Some(self.worker_of(partition?))
    }

    /// Returns the worker that has sent a request; `None` if another module has.
    #[must_use]
    pub fn worker_calling(&self, request: RequestId) -> Option<WorkerId> {
        let is_workers = matches!(
            CallId::read(request)?.owner,
            Owner::Coordinator | Owner::Proposer | Owner::Batches
        );
        is_workers.then(|| self.worker_of_request(request))
    }

    fn address_input(&self, input: Input) -> Addressed {
        Addressed::Input(self.worker_for(&input).unwrap_or(WorkerId::FIRST), input)
    }

    fn do_passed_work(
        &mut self,
        now: Now,
        ids: impl IntoIterator<Item = WorkerId>,
        out: &mut Vec<Effect>,
    ) {
        let mut cx = self.begin_step(now, out);
        for id in ids {
            cx.work.append(&mut self.workers.get_mut(id).work);
            self.take_pending_handoffs(&mut cx, id);
        }
        self.route(cx);
    }

    /// Lends one worker, and tells it the load of the others.
    fn lend_with_load(&mut self, id: WorkerId) -> Worker {
        if self.config.workers_count > 1 {
            let others = self.workers.iter().filter(|(other, _)| *other != id);
            let loads = others.map(|(other, state)| state.load(self.cells.of_worker(other)));
            self.workers.get_mut(id).others = loads.fold(WorkerLoad::default(), WorkerLoad::plus);
        }
        self.lend(id)
    }

    fn lend(&mut self, id: WorkerId) -> Worker {
        Worker {
            id,
            cells: self.cells.lend(id),
            state: self.workers.0[usize::from(id.0)].take().expect(LENT),
        }
    }

    fn put_back(&mut self, Worker { id, cells, state }: Worker) {
        self.cells.put_back(id, cells);
        self.workers.0[usize::from(id.0)] = Some(state);
    }
}

/// The link on which the requests of this node's other workers arrive.
const OWN_LINK: LinkId = LinkId(1 << 62);
const LENT: &str = "the worker is not lent";
