//! The requests of tenants that wait at a replica: for the processor, or for the tenant's earlier
//! reads from the disk.
//!
//! A *tenant* is a client: a *credential*, such as an application's token, and one of its
//! *subjects*, such as a user. Limits apply to each subject, and to its credential as a whole.
//!
//! A request can be cheap when it arrives and costly later, when its row has been read. So requests
//! pass this gate when they arrive and whenever they continue. A request waits while its tenant has
//! too many rows, pages or unsynced responses in flight. Then it asks the node's CPU queue for a
//! *ticket*, which gives its tenant one turn, a *quantum* of time.
//!
//! Invariant: requests of one tenant for one key stay in order, unless they are for a watch or a
//! vote.
//! Source: docs/design/admission.md#cpu.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::peer::ReplicaRequest;
use shoal_protocol::time::Instant;
use shoal_protocol::watch::WatchRequest;
use shoal_storage::RowKey;

use super::IncomingRequest;
use crate::admission::{HEADS_MAX, Held, Quantum, Shares};

/// The queues of all tenants that have waiting requests.
#[derive(Debug)]
pub(super) struct Scheduler<T> {
    queues: BTreeMap<Tenant, TenantQueue<T>>,
    /// For each credential with waiting requests, the subject that was looked at last.
    cursors: BTreeMap<u64, Tenant>,
    /// The responses in `held.unsynced` with their bytes, in the order of their lsns.
    unsynced: VecDeque<(Lsn, Tenant, usize)>,
    held: StoreShares,
    count: usize,
    due_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct StoreShares {
    /// The memory of the queued requests.
    queued: Shares,
    scans: Shares,
    /// The bytes of the responses that wait for a sync.
    unsynced: Shares,
}

#[derive(Debug)]
struct TenantQueue<T> {
    /// One queue for each kind of `Need`, so that no kind waits for another.
    queues: [VecDeque<Queued<T>>; 4],
    /// The number of queued requests for each key.
    keys: BTreeMap<RowKey, usize>,
}

#[derive(Debug)]
struct Queued<T> {
    since: Instant,
    arrival: Arrival,
    need: Need,
    incoming: IncomingRequest<T>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    New,
    /// The request has passed the gate before, so it is older than the new ones.
    Resumed,
}

/// What a request takes from the store.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Need {
    Object(RowKey),
    /// An object for a watch. Watches of other tenants that share the response ask again if it is
    /// late.
    Shown(RowKey),
    /// The state of a consistent key. The rounds of other tenants wait for the response, so it
    /// needs no quantum.
    Vote(RowKey),
    Scan,
}

/// The state of the replica that decides whether a request may go on.
pub(super) struct Gate<'a> {
    pub(super) now: Instant,
    pub(super) quantum: &'a mut Quantum,
    /// Returns whether a tenant would have too many requests that wait for rows.
    pub(super) lacks_row: &'a dyn Fn(Tenant, &RowKey) -> bool,
}

/// A request that does not wait in its queue.
pub(super) enum Released<T> {
    Served(IncomingRequest<T>),
    /// The queue is full.
    Refused(IncomingRequest<T>),
    /// Its deadline has passed.
    Expired(IncomingRequest<T>),
}

impl Need {
    /// Returns the need of a request that can be queued. A delta that was validated elsewhere is
    /// not queued here, because it must not wait across a change of the view.
    pub(super) fn of<T>(incoming: &IncomingRequest<T>) -> Option<Self> {
        match &incoming.request {
            ReplicaRequest::Watch(WatchRequest::Show { place, .. }) => {
                Some(Self::Shown(RowKey::new(incoming.partition, place)))
            }
            ReplicaRequest::Vote { place, .. } => {
                Some(Self::Vote(RowKey::new(incoming.partition, place)))
            }
            ReplicaRequest::Get { place, .. }
            | ReplicaRequest::Validate { place, .. }
            | ReplicaRequest::Mint { place, .. }
            | ReplicaRequest::Bind { place, .. } => {
                Some(Self::Object(RowKey::new(incoming.partition, place)))
            }
            ReplicaRequest::ChangedKeys(request) => request.reads_keys().then_some(Self::Scan),
            ReplicaRequest::Scan(_) | ReplicaRequest::Lookup(_) | ReplicaRequest::Named(_) => {
                Some(Self::Scan)
            }
            ReplicaRequest::Apply { .. }
            | ReplicaRequest::StoreHint { .. }
            | ReplicaRequest::Relay { .. }
            | ReplicaRequest::Held { .. }
            | ReplicaRequest::Batch { .. }
            | ReplicaRequest::Propose(_)
            | ReplicaRequest::Watch(
                WatchRequest::Changes { .. }
                | WatchRequest::PartitionChanges { .. }
                | WatchRequest::Cancel { .. },
            ) => None,
        }
    }

    const fn queue(&self) -> usize {
        match self {
            Self::Object(_) => 0,
            Self::Shown(_) => 1,
            Self::Vote(_) => 2,
            Self::Scan => 3,
        }
    }
}

impl<T> Scheduler<T> {
    pub(super) fn new() -> Self {
        let (queues, cursors, unsynced, held) = Default::default();
        Self { queues, cursors, unsynced, held, count: 0, due_at: None }
    }

    /// Returns whether a tenant has waiting requests, or its credential has pages or unsynced
    /// responses in flight. If not, neither can hold up its next request.
    pub(super) fn knows(&self, tenant: Tenant) -> bool {
        self.queues.contains_key(&tenant)
            || [&self.held.scans, &self.held.unsynced]
                .iter()
                .any(|held| held.total() > 0 && held.of(tenant).credential > 0)
    }

    /// Returns whether a tenant's next request for an object has passed the gate before.
    pub(super) fn has_resumed(&self, tenant: Tenant) -> bool {
        let first = self.queues.get(&tenant).and_then(|queue| queue.queues[0].front());
        first.is_some_and(|queued| queued.arrival == Arrival::Resumed)
    }

    /// Returns the request if it may be served now, or if the queue is full. Otherwise it waits for
    /// `next`.
    pub(super) fn admit(
        &mut self,
        gate: &mut Gate<'_>,
        tenant: Tenant,
        incoming: IncomingRequest<T>,
        arrival: Arrival,
    ) -> Option<Released<T>> {
        let Some(need) = Need::of(&incoming) else { return Some(Released::Served(incoming)) };
        let is_behind_others = self.queues.get(&tenant).is_some_and(|queue| match &need {
            Need::Object(key) => queue.keys.contains_key(key),
            // The key's next round waits for this one, and may be that of another tenant.
            Need::Vote(_) => false,
            Need::Shown(_) | Need::Scan => !queue.queues[need.queue()].is_empty(),
        });
        let is_ready = !self.held.waits_for_store(gate, tenant, &need);
        if is_ready
            && !is_behind_others
            && (gate.quantum.has_time() || matches!(need, Need::Vote(_)))
        {
            return Some(Released::Served(incoming));
        }

        // The request must wait. A subject's first one always may.
        let queued = self.held.queued.of(tenant);
        if queued.subject > 0 && queued.has_reached(QUEUE_BYTES_MAX) {
            return Some(Released::Refused(incoming));
        }
        self.held.queued.add(tenant, memory_of(&incoming.request));

        self.cursors.entry(tenant.credential).or_insert(tenant);
        let queue = self.queues.entry(tenant).or_insert_with(TenantQueue::new);
        if let Need::Object(key) = &need {
            *queue.keys.entry(key.clone()).or_default() += 1;
        }
        let requests = &mut queue.queues[need.queue()];
        // New requests go to the end, and resumed ones before all new ones.
        let index = match arrival {
            Arrival::New => requests.len(),
            Arrival::Resumed => {
                // A request whose row was evicted comes back a second time, and is older than those
                // that have stayed.
                let has_stayed =
                    |queued: &Queued<T>| queued.since < gate.now && queued.need == need;
                let end = requests.partition_point(|queued| queued.arrival == arrival);
                is_behind_others
                    .then(|| requests.range(..end).position(has_stayed))
                    .flatten()
                    .unwrap_or(end)
            }
        };
        requests.insert(index, Queued { since: gate.now, arrival, need, incoming });
        self.count += 1;
        self.due_at.get_or_insert(gate.now + EXPIRY_PERIOD);
        if is_ready {
            gate.quantum.wait(tenant);
        }
        None
    }

    /// Removes a request of a tenant that can go on, or asks for another ticket if the quantum has
    /// ended.
    pub(super) fn next(&mut self, gate: &mut Gate<'_>, tenant: Tenant) -> Option<Released<T>> {
        let queue = self.queues.get_mut(&tenant)?;
        let kind = queue.ready_kind(&self.held, gate, tenant)?;
        if !gate.quantum.has_time() {
            gate.quantum.wait(tenant);
            return None;
        }
        let incoming = queue.pop(kind, &mut self.held)?;
        self.count -= 1;
        if queue.is_idle() {
            self.queues.remove(&tenant);
        }
        Some(if incoming.deadline < gate.now {
            Released::Expired(incoming)
        } else {
            Released::Served(incoming)
        })
    }

    /// Asks for tickets for the requests that can go on. Call it after each completion of the
    /// store, and at `next_deadline`.
    pub(super) fn wake(&mut self, gate: &mut Gate<'_>) {
        self.due_at = (self.count > 0).then(|| gate.now + EXPIRY_PERIOD);
        let mut after = Unbounded;
        while let Some((&credential, _)) = self.cursors.range((after, Unbounded)).next() {
            self.wake_subjects(gate, credential);
            after = Excluded(credential);
        }
    }

    /// Like `wake`, for the next few subjects of a credential, because another tenant may pay for
    /// this search. Call it after each ticket, too. No subject is left out: each of these gets a
    /// ticket or waits for a completion, and both lead here again.
    pub(super) fn wake_subjects(&mut self, gate: &mut Gate<'_>, credential: u64) {
        let Some(cursor) = self.cursors.remove(&credential) else { return };
        let (first, last) = cursor.credential_range().into_inner();
        let subjects = self
            .queues
            .range((Excluded(cursor), Included(last)))
            .chain(self.queues.range(first..=cursor));
        for (tenant, queue) in subjects.take(HEADS_MAX) {
            self.cursors.insert(credential, *tenant);
            if queue.ready_kind(&self.held, gate, *tenant).is_some() {
                gate.quantum.wait(*tenant);
            }
        }
    }

    /// Removes and returns the waiting requests that `is_taken` selects.
    pub(super) fn take_if(
        &mut self,
        is_taken: impl Fn(&IncomingRequest<T>) -> bool,
    ) -> Vec<IncomingRequest<T>> {
        let mut taken = Vec::new();
        for queue in self.queues.values_mut() {
            for kind in 0..queue.queues.len() {
                // Rotate through the queue once, so that the remaining requests keep their order.
                for _ in 0..queue.queues[kind].len() {
                    if is_taken(&queue.queues[kind][0].incoming) {
                        taken.extend(queue.pop(kind, &mut self.held));
                    } else {
                        queue.queues[kind].rotate_left(1);
                    }
                }
            }
        }
        self.queues.retain(|_, queue| !queue.is_idle());
        self.count -= taken.len();
        taken
    }

    /// Removes and returns all waiting requests, and drops the work in flight.
    pub(super) fn take_all(&mut self) -> Vec<IncomingRequest<T>> {
        std::mem::replace(self, Self::new()).take_if(|_| true)
    }

    /// Counts a response of `bytes` that leaves when `lsn` is synced.
    pub(super) fn on_response(&mut self, tenant: Tenant, lsn: Lsn, bytes: usize) {
        self.unsynced.push_back((lsn, tenant, bytes));
        self.held.unsynced.add(tenant, bytes);
    }

    pub(super) fn scan_began(&mut self, tenant: Tenant) {
        self.held.scans.add(tenant, 1);
    }

    pub(super) fn scan_ended(&mut self, tenant: Tenant) {
        // `take_all` may have dropped the count.
        self.held.scans.remove(tenant, self.held.scans.of(tenant).subject.min(1));
    }

    /// Stops counting the responses that have left.
    pub(super) fn on_synced(&mut self, synced: Lsn) {
        while let Some((_, tenant, bytes)) = self.unsynced.pop_front_if(|(lsn, ..)| *lsn <= synced)
        {
            self.held.unsynced.remove(tenant, bytes);
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.count
    }

    /// Returns the queued requests of a tenant. A large one counts as several.
    pub(super) fn len_of(&self, tenant: Tenant) -> Held {
        let Held { credential, subject } = self.held.queued.of(tenant);
        Held { credential: credential / REQUEST_BYTES, subject: subject / REQUEST_BYTES }
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.due_at
    }
}

impl StoreShares {
    /// Returns whether the tenant has as much of this kind of work in flight as it may have.
    fn waits_for_store(&self, gate: &Gate<'_>, tenant: Tenant, need: &Need) -> bool {
        match need {
            Need::Scan => self.scans.of(tenant).has_reached(SCANS_COUNT_MAX),
            Need::Object(key) | Need::Shown(key) | Need::Vote(key) => {
                self.unsynced.of(tenant).has_reached(UNSYNCED_BYTES_MAX)
                    || (gate.lacks_row)(tenant, key)
            }
        }
    }
}

impl<T> TenantQueue<T> {
    fn new() -> Self {
        Self { queues: Default::default(), keys: BTreeMap::new() }
    }

    fn is_idle(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }

    /// Returns the queue with the oldest request that can go on, or has expired.
    fn ready_kind(&self, held: &StoreShares, gate: &Gate<'_>, tenant: Tenant) -> Option<usize> {
        let ready = self.queues.iter().filter_map(VecDeque::front).filter(
            |Queued { need, incoming, .. }| {
                incoming.deadline < gate.now || !held.waits_for_store(gate, tenant, need)
            },
        );
        ready.min_by_key(|queued| queued.since).map(|queued| queued.need.queue())
    }

    fn pop(&mut self, kind: usize, held: &mut StoreShares) -> Option<IncomingRequest<T>> {
        let Queued { need, incoming, .. } = self.queues[kind].pop_front()?;
        held.queued.remove(incoming.tenant, memory_of(&incoming.request));
        if let Need::Object(key) = need
            && let Some(count @ 2..) = self.keys.remove(&key)
        {
            self.keys.insert(key, count - 1);
        }
        Some(incoming)
    }
}

pub(super) fn memory_of(request: &ReplicaRequest) -> usize {
    REQUEST_BYTES + request.written_bytes().unwrap_or_else(|| request.query_bytes())
}

/// Most memory of one queue. Requests stay here when their client leaves, and then count nowhere
/// else. This allows more small ones than a coordinator has by default (10,000), and far fewer than
/// make a node refuse others (50,000).
pub(super) const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Memory of a queued request without its content: the longest names twice, and its places in the
/// queue.
pub(super) const REQUEST_BYTES: usize = 2_560;
/// Pages that the store reads for one tenant at a time.
const SCANS_COUNT_MAX: usize = 4;
/// Responses for one tenant that wait for a sync. Each can be another copy of an object that
/// changes.
const UNSYNCED_BYTES_MAX: usize = QUEUE_BYTES_MAX / 2;
/// Time between two looks for requests that have waited too long.
pub(super) const EXPIRY_PERIOD: Duration = Duration::from_millis(100);
