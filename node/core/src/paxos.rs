//! Paxos proposer: decides the reads and writes of keys in consistent keyspaces, by CASPaxos on
//! each key's replicas.
//!
//! Shape: requests wait in a `queue` for each key. One *round* takes all that wait, applies them to
//! the newest state (`batch`, `apply`, `ledger`), and has the result accepted by a majority.
//! `rounds` leads a round through its phases, and `poll` counts the votes of one phase. A proposer
//! that has written a key keeps its epoch, so its next round needs one phase only. `lease_timers`
//! starts a round for a lock that is not renewed, and `due_reads` for an expired value or an open
//! transaction. In `turns`, transactions on busy keys wait before they begin.
//! Any node may propose for any key at any time. Coordinators choose the same one only
//! because that is faster.
//! Source: docs/design/conditional-writes.md.
//! Invariants: every request gets one response, by its deadline. A write that was part of an
//! `Accept` completes with its outcome or with `unknown`. Nothing here needs to survive a restart.

mod apply;
mod batch;
mod due_reads;
mod fair_cache;
mod in_flight;
mod invariants;
mod lease_ages;
mod lease_timers;
mod ledger;
mod poll;
mod queue;
mod rounds;
mod turns;

use std::collections::BTreeSet;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use shoal_protocol::address::Place;
use shoal_protocol::conditional::{IdempotencyKey, Proposal};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::{NodeId, Partition, RequestId, Tenant};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::{
    IntentName, StepResult, TURN_POLL, TransactionRecord, TransactionStep, TurnStep,
};

use self::due_reads::DueReads;
use self::in_flight::OpenVotes;
pub use self::ledger::StoredResultLimits;
pub use self::ledger::expiry::{ClocksSinceStart, ExpiryClock};
use shoal_storage::table::Table;
use shoal_storage::{DueRows, RowKey};

use self::queue::{KeyQueue, ProposerShares, Waiter};
use self::rounds::Remembered;
use self::turns::{TurnDemand, TurnName, Turns};
use crate::quorum::busy_keys::BusyKeys;
use crate::quorum::{ClusterView, PendingHandoff};

/// The requests for which this node proposes. `T` is the node's name for a request.
#[derive(Debug)]
pub struct Proposer<T> {
    queues: Table<Place, Box<KeyQueue<T>>>,
    /// When to look at each queue again.
    timers: BTreeSet<(Instant, Place)>,
    shares: ProposerShares,
    votes: OpenVotes,
    remembered: Remembered,
    due: DueReads,
    turns: Turns<Waiter<T>>,
    /// The keys of this proposer for which transactions have competed lately.
    busy: BusyKeys,
    expiry_clock: ExpiryClock,
    limits: StoredResultLimits,
    rng: ChaCha8Rng,
    metrics: ProposerMetrics,
}

#[derive(Debug)]
pub enum ProposerInput<T> {
    /// A coordinator asks for a decision. It has checked the request.
    Proposed(ProposalRequest<T>),
    /// A replica has responded to `ProposerEffect::Request`.
    Response { request_id: RequestId, response: PeerResponse },
    /// A node will respond to no open request.
    PeerDown(NodeId),
    /// The time of `Proposer::next_deadline` has come.
    Tick,
    /// The store has these rows. They may have changed since.
    Found(DueRows),
}

/// A request of a coordinator.
#[derive(Debug)]
pub struct ProposalRequest<T> {
    pub from: T,
    pub deadline: Instant,
    pub partition: Partition,
    pub tenant: Tenant,
    /// Whether the tenant is stopped for disk space. Its write is then made only if it deletes a
    /// value or renews a lease.
    pub may_only_remove: bool,
    pub proposal: Proposal,
}

#[derive(Debug)]
pub enum ProposerEffect<T> {
    /// Ask a replica, which can be this node's own.
    Request(OutgoingVoteRequest),
    Respond {
        to: T,
        response: PeerResponse,
    },
    /// Note for handoff that a replica lacks an accepted state.
    PendingHandoff(PendingHandoff),
    /// Exchange cluster metadata, because views differ.
    ExchangeMetadata {
        with: NodeId,
    },
    /// The proposer's own read has found an intent or open records, whose coordinators may have
    /// died.
    Unsettled {
        place: Place,
        intent: Option<IntentName>,
        records: Vec<TransactionRecord>,
    },
}

/// A request to a replica.
#[derive(Debug)]
pub struct OutgoingVoteRequest {
    pub to: NodeId,
    pub request_id: RequestId,
    pub deadline: Instant,
    pub partition: Partition,
    /// The client whose shares at the replica the request counts for.
    pub tenant: Tenant,
    pub request: ReplicaRequest,
}

/// Counts since the process began.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProposerMetrics {
    /// Rounds that have responded to their requests.
    pub rounds: u64,
    /// Epochs that were asked for. Each costs a round trip and a sync.
    pub prepares: u64,
    /// Rounds that had to begin again, because of a competing proposer, a lost message or a new
    /// view.
    pub retries: u64,
    /// Writes that ended with `unknown`.
    pub unknown: u64,
}

/// The data that one input can use, and the effects that it causes.
struct Moment<'a, T> {
    cluster: ClusterView<'a>,
    out: &'a mut Vec<ProposerEffect<T>>,
}

/// A step, and the turn that it is about.
struct NamedTurnStep {
    name: TurnName,
    step: TurnStep,
}

impl<T> Proposer<T> {
    /// Creates a proposer that numbers its requests from `first_id`, which no earlier process of
    /// this node has used.
    #[must_use]
    pub fn new(first_id: u64, limits: StoredResultLimits, seed: [u8; 32]) -> Self {
        Self {
            queues: Table::default(),
            timers: BTreeSet::new(),
            shares: ProposerShares::default(),
            votes: OpenVotes::new(first_id),
            remembered: Remembered::new(),
            due: DueReads::default(),
            turns: Turns::new(),
            busy: BusyKeys::default(),
            expiry_clock: ExpiryClock::default(),
            limits,
            rng: ChaCha8Rng::from_seed(seed),
            metrics: ProposerMetrics::default(),
        }
    }

    /// Sets the times by which values expire. Until then, no value does.
    pub const fn set_expiry_clock(&mut self, clock: ExpiryClock) {
        self.expiry_clock = clock;
    }

    /// Handles one input, and appends the effects to `out`.
    pub fn handle(
        &mut self,
        cluster: ClusterView<'_>,
        input: ProposerInput<T>,
        out: &mut Vec<ProposerEffect<T>>,
    ) {
        let mut at = Moment { cluster, out };
        match input {
            ProposerInput::Proposed(request) => self.enqueue(&mut at, request),
            ProposerInput::Response { request_id, response } => {
                self.on_response(&mut at, request_id, response)
            }
            ProposerInput::PeerDown(node) => {
                for request_id in self.votes.in_flight_to(node) {
                    self.on_response(&mut at, request_id, PeerResponse::Refused(Refusal::Storage));
                }
            }
            ProposerInput::Tick => self.tick(&mut at),
            ProposerInput::Found(rows) => self.found(cluster, rows),
        }
        self.read_due(cluster);

        while let Some((tenant, place)) = self.shares.next_permit() {
            self.with_queue(&mut at, &place, |this, at, queue| this.begin_round(at, queue, tenant));
        }
    }

    /// Returns when `ProposerInput::Tick` must be sent next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let of_queues = self.timers.first().map(|(at, _)| *at);
        [
            of_queues,
            self.turns.next_deadline(),
            self.votes.next_deadline(),
            self.remembered.timers.next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    #[must_use]
    pub const fn metrics(&self) -> ProposerMetrics {
        self.metrics
    }

    fn enqueue(&mut self, at: &mut Moment<'_, T>, request: ProposalRequest<T>) {
        let ProposalRequest { from, deadline, partition, tenant, may_only_remove, proposal } =
            request;
        let bytes = REQUEST_BYTES + proposal.written_bytes();
        if !self.shares.admit(tenant, bytes) {
            let overloaded = RequestError::overloaded(Resource::Requests);
            return at
                .out
                .push(ProposerEffect::Respond { to: from, response: refused(overloaded) });
        }

        // The coordinator must get the response before its own deadline.
        let now = at.cluster.now.instant;
        let left = deadline.since(now);
        let deadline = now + left.saturating_sub((left / 10).min(RESPONSE_TRANSIT));

        let reads_record = matches!(proposal.step(), Some(TransactionStep::ReadRecord));
        let Proposal { place, mut write, .. } = proposal;
        let record = write.take_if(|_| reads_record).map(|read| read.idempotency_key);
        let may_only_remove = may_only_remove && write.is_some();
        let waiter = Waiter {
            from: Some(from),
            deadline,
            tenant,
            bytes,
            write,
            may_only_remove,
            was_proposed: false,
            outcome: None,
            record,
            blocked_until: None,
        };
        match waiter.turn_step() {
            None => self.push(place, partition, waiter),
            Some((id, step)) => {
                let name = TurnName::new(waiter.tenant, place.keyspace, id);
                self.on_turn_step(at, &place, NamedTurnStep { name, step }, waiter);
            }
        }
    }

    /// Serves a step about a turn. It needs no round.
    fn on_turn_step(
        &mut self,
        at: &mut Moment<'_, T>,
        place: &Place,
        NamedTurnStep { name, step }: NamedTurnStep,
        waiter: Waiter<T>,
    ) {
        let now = at.cluster.now.instant;
        match step {
            TurnStep::Take { keys, is_reader } => {
                let deadline = waiter.deadline.min(now + TURN_POLL);
                let demand = TurnDemand { name, keys, is_reader };
                if let Err(waiter) = self.turns.take(demand, waiter, deadline) {
                    return self.give_up(at, waiter, RequestError::overloaded(Resource::Requests));
                }
            }
            TurnStep::End => {
                self.turns.end(now, name);
                self.respond(at, waiter, turn_response(false));
            }
            TurnStep::Announce => {
                self.busy.insert(now, place.row_hash());
                return self.respond(at, waiter, turn_response(false));
            }
        }
        self.advance_turns(at);
    }

    fn advance_turns(&mut self, at: &mut Moment<'_, T>) {
        for (waiter, is_granted) in self.turns.advance(at.cluster.now.instant) {
            self.respond(at, waiter, turn_response(is_granted));
        }
    }

    /// Reads a key on behalf of no client. Like every read, that deletes a value whose lease or
    /// lifetime has ended.
    fn read_lock(&mut self, now: Instant, key: &RowKey) {
        if self.shares.admit(LEASE_READER, REQUEST_BYTES) {
            let waiter = Waiter {
                from: None,
                deadline: now + lease_timers::READ_TIMEOUT,
                tenant: LEASE_READER,
                bytes: REQUEST_BYTES,
                write: None,
                may_only_remove: false,
                was_proposed: false,
                outcome: None,
                record: None,
                blocked_until: None,
            };
            self.push(key.place(), key.partition(), waiter);
        }
    }

    fn push(&mut self, place: Place, partition: Partition, waiter: Waiter<T>) {
        let mut queue = self
            .queues
            .remove(&place)
            .unwrap_or_else(|| Box::new(KeyQueue::new(place.clone(), partition)));
        if queue.must_yield_to(waiter.tenant) {
            queue.release_permit(&mut self.shares);
        }
        queue.push(waiter);
        self.put_back(place, queue);
    }

    fn on_response(
        &mut self,
        at: &mut Moment<'_, T>,
        request_id: RequestId,
        response: PeerResponse,
    ) {
        let is_granted = matches!(&response, PeerResponse::Voted(voted) if voted.vote.is_granted);
        let Some(sent) = self.votes.end(request_id) else { return };
        at.out.extend(sent.handoff.filter(|_| !is_granted).map(ProposerEffect::PendingHandoff));

        if self.queues.get(&sent.place).is_some_and(|queue| queue.awaits(request_id)) {
            self.with_queue(at, &sent.place, |this, at, queue| {
                this.count(at, queue, sent.to, response)
            });
        }
    }

    fn tick(&mut self, at: &mut Moment<'_, T>) {
        let now = at.cluster.now.instant;
        while let Some(request_id) = self.votes.overdue(now) {
            self.on_response(
                at,
                request_id,
                PeerResponse::Refused(Refusal::overloaded(Resource::Links)),
            );
        }

        while let Some((_, place)) = self.timers.first().filter(|(due, _)| *due <= now).cloned() {
            self.with_queue(at, &place, |this, at, queue| {
                this.end_waits(at, queue);
                for waiter in queue.take_expired(now) {
                    this.give_up(at, waiter, queue.unavailable());
                }
                this.wake(at, queue);
            });
        }

        if self.turns.next_deadline().is_some_and(|due| due <= now) {
            self.advance_turns(at);
        }
        for key in self.remembered.timers.take_due(at.cluster) {
            self.read_lock(now, &key);
        }
    }

    /// Runs `step` on the queue of a key.
    fn with_queue(
        &mut self,
        at: &mut Moment<'_, T>,
        place: &Place,
        step: impl FnOnce(&mut Self, &mut Moment<'_, T>, &mut KeyQueue<T>),
    ) {
        let Some((place, mut queue)) = self.queues.remove_entry(place) else { return };
        step(self, at, &mut queue);
        self.put_back(place, queue);
    }

    /// Gives a queue its next permit and its timer, or drops it.
    fn put_back(&mut self, place: Place, mut queue: Box<KeyQueue<T>>) {
        queue.wait_for_permit(&mut self.shares);

        let due = queue.next_deadline();
        if due != queue.timer {
            if let Some(earlier) = queue.timer {
                self.timers.remove(&(earlier, place.clone()));
            }
            self.timers.extend(due.map(|due| (due, place.clone())));
            queue.timer = due;
        }
        if !queue.is_idle() {
            self.queues.insert(place, queue);
        }
    }

    fn respond(&mut self, at: &mut Moment<'_, T>, waiter: Waiter<T>, response: PeerResponse) {
        self.shares.release(waiter.tenant, waiter.bytes);
        at.out.extend(waiter.from.map(|to| ProposerEffect::Respond { to, response }));
    }

    /// Ends a request without an outcome.
    fn give_up(&mut self, at: &mut Moment<'_, T>, waiter: Waiter<T>, why: RequestError) {
        self.metrics.unknown += u64::from(waiter.was_proposed);
        let error =
            if waiter.was_proposed { RequestError::Unknown { acked: 0, needed: 1 } } else { why };
        self.respond(at, waiter, refused(error));
    }
}

impl<T> Waiter<T> {
    /// Returns the name of a turn and the step about it, if this request is one.
    fn turn_step(&self) -> Option<(IdempotencyKey, TurnStep)> {
        let TransactionStep::Turn(step) = self.step()? else { return None };
        Some((self.write.as_ref()?.idempotency_key, step.clone()))
    }

    /// Returns why the write is made only if it deletes a value or renews a lease.
    fn lack_of_space(&self, cluster: ClusterView<'_>, place: &Place) -> Option<RequestError> {
        if self.ends_transaction() {
            return None;
        }
        if self.may_only_remove {
            return Some(RequestError::DiskFull);
        }
        let brings_content = self.write.as_ref()?.change.brings_content();
        cluster.quotas.admit_unread(cluster.now.instant, place, self.bytes, brings_content).err()
    }
}

/// Copies a place. Its names can be parts of a large message, which the cache of epochs must not
/// keep.
fn detached(place: &Place) -> Place {
    Place { collection: place.collection.to_vec().into(), key: place.key.to_vec().into(), ..*place }
}

fn turn_response(is_granted: bool) -> PeerResponse {
    PeerResponse::Stepped(Box::new(StepResult::Turn { is_granted }))
}

const fn refused(error: RequestError) -> PeerResponse {
    PeerResponse::Refused(Refusal::Request(error))
}

/// The tenant whose shares the proposer's own reads count for.
const LEASE_READER: Tenant = Tenant::BACKGROUND;
/// Memory of a waiting request without its value, in bytes: its places in the queues.
const REQUEST_BYTES: usize = 1 << 10;
/// Time reserved for the way of a response to the coordinator.
const RESPONSE_TRANSIT: Duration = Duration::from_millis(100);
