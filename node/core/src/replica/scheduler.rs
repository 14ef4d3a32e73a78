//! Fair scheduling of tenants at a replica: bounds the work that the requests of one tenant cause at a time.
//!
//! Shape: a request can be cheap when it arrives and costly later, when its row or page has been read. So requests pass
//! this gate when they arrive and whenever they continue. A request waits in the queue of its tenant while the
//! tenant is throttled, has used its work of this loop iteration, or has too many reads, unsynced responses or
//! unsynced writes in flight.
//! Source: docs/decisions/0043. Units: bytes of objects in memory. An iteration is one reading of the clock.
//! Invariants: requests of one tenant for one key stay in order, unless they are for a watch or a vote. No request waits for another tenant.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::peer::ReplicaRequest;
use shoal_protocol::time::Instant;
use shoal_protocol::watch::WatchRequest;
use shoal_storage::RowKey;

use super::backpressure::wal_shares::WalShares;
use super::{IncomingRequest, PAST};

/// The queues of all tenants that have waiting requests or have lately caused much work.
#[derive(Debug)]
pub(super) struct Scheduler<T> {
    queues: BTreeMap<Tenant, TenantQueue<T>>,
    count: usize,
    due_at: Option<Instant>,
    /// Whether a request waits only for the next loop iteration.
    is_behind: bool,
}

#[derive(Debug)]
struct TenantQueue<T> {
    /// One queue for each kind of `Need`, so that no kind waits for another.
    queues: [VecDeque<Queued<T>>; 4],
    /// The number of queued requests for each key.
    keys: BTreeMap<RowKey, usize>,
    /// The memory of the queued requests.
    bytes: usize,
    scans_count: usize,
    throttled_until: Instant,
    /// The last loop iteration with work, and the bytes of that work.
    work: (Instant, usize),
    /// The lsn that the last unsynced response waits for, and the bytes of all of them.
    unsynced: (Lsn, usize),
}

#[derive(Debug)]
struct Queued<T> {
    since: Instant,
    need: Need,
    incoming: IncomingRequest<T>,
}

/// What a request takes from the store.
#[derive(Debug)]
pub(super) enum Need {
    Object(RowKey),
    /// An object for a watch. Watches of other tenants that share the response ask again if it is late.
    Shown(RowKey),
    /// The state of a consistent key. The rounds of other tenants wait for the response, so it does not wait for a
    /// throttle.
    Vote(RowKey),
    Scan,
}

/// The state of the replica that decides whether a request may go on.
pub(super) struct Gate<'a> {
    pub(super) now: Instant,
    /// Returns whether a tenant would have too many requests that wait for rows.
    pub(super) lacks_row: &'a dyn Fn(Tenant, &RowKey) -> bool,
    pub(super) wal_shares: &'a WalShares,
}

/// A request that does not wait in its queue.
pub(super) enum Released<T> {
    Served(IncomingRequest<T>),
    /// The queue is full, or its tenant has been throttled for too long. The request takes capacity that others
    /// need.
    Refused(IncomingRequest<T>),
    /// Its deadline has passed.
    Expired(IncomingRequest<T>),
}

impl Need {
    /// Returns the need of a request that can be queued.
    /// A delta that was validated elsewhere must not wait across a change of the view.
    pub(super) fn of<T>(incoming: &IncomingRequest<T>) -> Option<Self> {
        match &incoming.request {
            ReplicaRequest::Watch(WatchRequest::Show { place, .. }) => {
                Some(Self::Shown(RowKey::new(incoming.partition, place)))
            }
            ReplicaRequest::Vote { place, .. } => Some(Self::Vote(RowKey::new(incoming.partition, place))),
            ReplicaRequest::Get { place, .. }
            | ReplicaRequest::Validate { place, .. }
            | ReplicaRequest::Mint { place, .. }
            | ReplicaRequest::Bind { place, .. } => Some(Self::Object(RowKey::new(incoming.partition, place))),
            ReplicaRequest::ChangedKeys(request) => request.after.map(|_| Self::Scan),
            ReplicaRequest::Scan(_) | ReplicaRequest::Lookup(_) => Some(Self::Scan),
            ReplicaRequest::Apply { .. }
            | ReplicaRequest::StoreHint { .. }
            | ReplicaRequest::Held { .. }
            | ReplicaRequest::Propose(_)
            | ReplicaRequest::Watch(
                WatchRequest::Changes { .. } | WatchRequest::PartitionChanges { .. } | WatchRequest::Cancel { .. },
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
    pub(super) const fn new() -> Self {
        Self { queues: BTreeMap::new(), count: 0, due_at: None, is_behind: false }
    }

    /// Returns whether anything was noted for a tenant.
    pub(super) fn knows(&self, tenant: Tenant) -> bool {
        self.queues.contains_key(&tenant)
    }

    /// Returns the request if it may be served now, or if the queue is full. Otherwise it waits for `next`.
    pub(super) fn admit(
        &mut self,
        gate: &Gate<'_>,
        tenant: Tenant,
        incoming: IncomingRequest<T>,
    ) -> Option<Released<T>> {
        let Some(need) = Need::of(&incoming) else { return Some(Released::Served(incoming)) };
        let queue = self.queue(gate.now, tenant);
        let is_behind_others = match &need {
            Need::Object(key) => queue.keys.contains_key(key),
            // The key's next round waits for this one, and may be that of another tenant.
            Need::Vote(_) => false,
            Need::Shown(_) | Need::Scan => !queue.queues[need.queue()].is_empty(),
        };
        let at = queue.ready_at(gate, tenant, &need, &incoming.request);
        if at <= gate.now && !is_behind_others {
            return Some(Released::Served(incoming));
        }

        if queue.bytes >= QUEUE_BYTES_MAX {
            return Some(Released::Refused(incoming));
        }
        queue.bytes += memory_of(&incoming.request);

        if let Need::Object(key) = &need {
            *queue.keys.entry(key.clone()).or_default() += 1;
        }
        queue.queues[need.queue()].push_back(Queued { since: gate.now, need, incoming });
        self.count += 1;
        self.wake(gate.now, at);
        None
    }

    /// Removes a request that need not wait any longer. Call it until it returns `None`: after each completion of the
    /// store, and at `next_deadline`.
    pub(super) fn next(&mut self, gate: &Gate<'_>) -> Option<Released<T>> {
        (self.due_at, self.is_behind) = (None, false);
        if self.count == 0 {
            return None;
        }
        let mut earliest = gate.now + LOOK_AGAIN_AFTER;
        for (tenant, queue) in &mut self.queues {
            for kind in 0..queue.queues.len() {
                let Some(Queued { since, need, incoming }) = queue.queues[kind].front() else { continue };
                let at = queue.ready_at(gate, *tenant, need, &incoming.request);
                let next = match at {
                    _ if incoming.deadline < gate.now => Released::Expired,
                    _ if at <= gate.now => Released::Served,
                    _ if queue.throttled_until > *since && gate.now.since(*since) >= WAIT_MAX => Released::Refused,
                    _ => {
                        earliest = earliest.min(at);
                        continue;
                    }
                };
                self.count -= 1;
                queue.add_work(gate.now, QUEUED_BYTES);
                return queue.pop(kind).map(next);
            }
        }
        self.wake(gate.now, earliest);
        None
    }

    /// Removes and returns the waiting requests that `is_taken` selects.
    pub(super) fn take_if(&mut self, is_taken: impl Fn(&IncomingRequest<T>) -> bool) -> Vec<IncomingRequest<T>> {
        let mut taken = Vec::new();
        for queue in self.queues.values_mut() {
            for kind in 0..queue.queues.len() {
                for _ in 0..queue.queues[kind].len() {
                    if is_taken(&queue.queues[kind][0].incoming) {
                        taken.extend(queue.pop(kind));
                    } else {
                        queue.queues[kind].rotate_left(1);
                    }
                }
            }
        }
        self.count -= taken.len();
        taken
    }

    /// Removes and returns all waiting requests, and drops the work in flight.
    pub(super) fn take_all(&mut self) -> Vec<IncomingRequest<T>> {
        std::mem::replace(self, Self::new()).take_if(|_| true)
    }

    /// Counts the work of a request on objects of `bytes`.
    pub(super) fn worked(&mut self, now: Instant, tenant: Tenant, bytes: usize) {
        self.queue(now, tenant).add_work(now, bytes);
    }

    /// Counts a response of `bytes` that leaves when `lsn` is synced.
    pub(super) fn on_response(&mut self, now: Instant, tenant: Tenant, lsn: Lsn, bytes: usize) {
        let queue = self.queue(now, tenant);
        queue.unsynced = (lsn, queue.unsynced.1 + bytes);
    }

    pub(super) fn scan_began(&mut self, now: Instant, tenant: Tenant) {
        self.queue(now, tenant).scans_count += 1;
    }

    pub(super) fn scan_ended(&mut self, tenant: Tenant) {
        self.queues.entry(tenant).and_modify(|queue| queue.scans_count -= 1);
    }

    pub(super) fn throttle(&mut self, now: Instant, tenant: Tenant, until: Instant) {
        self.queue(now, tenant).throttled_until = until;
    }

    /// Drops the responses that have left, and the queues that hold nothing back.
    pub(super) fn tidy(&mut self, now: Instant, synced: Lsn) {
        self.queues.retain(|_, queue| {
            if queue.unsynced.0 <= synced {
                queue.unsynced.1 = 0;
            }
            let is_busy =
                queue.scans_count > 0 || queue.unsynced.1 > 0 || queue.throttled_until.max(queue.work.0) >= now;
            is_busy || queue.queues.iter().any(|queue| !queue.is_empty())
        });
    }

    pub(super) const fn len(&self) -> usize {
        self.count
    }

    pub(super) fn len_of(&self, tenant: Tenant) -> usize {
        self.queues.get(&tenant).map_or(0, |queue| queue.queues.iter().map(VecDeque::len).sum())
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.due_at
    }

    pub(super) const fn is_behind(&self) -> bool {
        self.is_behind
    }

    fn wake(&mut self, now: Instant, at: Instant) {
        let at = at.clamp(now + PAST, now + LOOK_AGAIN_AFTER);
        self.is_behind |= at == now + PAST;
        self.due_at = Some(self.due_at.map_or(at, |due| due.min(at)));
    }

    fn queue(&mut self, now: Instant, tenant: Tenant) -> &mut TenantQueue<T> {
        self.queues.entry(tenant).or_insert_with(|| TenantQueue {
            queues: Default::default(),
            keys: BTreeMap::new(),
            bytes: 0,
            scans_count: 0,
            throttled_until: Instant(0),
            work: (now, 0),
            unsynced: (Lsn(0), 0),
        })
    }
}

impl<T> TenantQueue<T> {
    /// Returns when a request may be served; `NEVER` if it waits for a completion of the store.
    fn ready_at(&self, gate: &Gate<'_>, tenant: Tenant, need: &Need, request: &ReplicaRequest) -> Instant {
        let is_new_write = matches!(request, ReplicaRequest::Validate { .. } | ReplicaRequest::Mint { .. });
        let waits_for_store = match need {
            Need::Scan => self.scans_count >= SCANS_COUNT_MAX,
            Need::Object(key) | Need::Shown(key) | Need::Vote(key) => {
                self.unsynced.1 >= UNSYNCED_BYTES_MAX
                    || (gate.lacks_row)(tenant, key)
                    || is_new_write && gate.wal_shares.is_full_for(gate.now, tenant)
            }
        };
        let next_iteration = if self.work.1 >= QUANTUM_BYTES { self.work.0 + PAST } else { Instant(0) };
        match need {
            _ if waits_for_store => NEVER,
            Need::Vote(_) => next_iteration,
            Need::Object(_) | Need::Shown(_) | Need::Scan => self.throttled_until.max(next_iteration),
        }
    }

    fn add_work(&mut self, now: Instant, bytes: usize) {
        self.work = (now, bytes + if self.work.0 == now { self.work.1 } else { 0 });
    }

    fn pop(&mut self, kind: usize) -> Option<IncomingRequest<T>> {
        let Queued { need, incoming, .. } = self.queues[kind].pop_front()?;
        self.bytes -= memory_of(&incoming.request);
        if let Need::Object(key) = need
            && let Some(count @ 2..) = self.keys.remove(&key)
        {
            self.keys.insert(key, count - 1);
        }
        Some(incoming)
    }
}

fn memory_of(request: &ReplicaRequest) -> usize {
    REQUEST_BYTES + request.written_bytes().unwrap_or(0)
}

/// Work of one tenant in one loop iteration. Decoding an object of this size can take 20 ms.
const QUANTUM_BYTES: usize = 4 << 20;
/// Work that counts for each request that has waited, so that a long queue takes several loop iterations.
const QUEUED_BYTES: usize = 8 << 10;
/// Most memory of one queue. Requests stay here when their client leaves, and then count nowhere else. This allows
/// more small ones than a coordinator has by default (10,000), and far fewer than make a node refuse others (50,000).
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Memory of a queued request without its content: the longest names twice, and its places in the queue.
const REQUEST_BYTES: usize = 2_560;
/// Pages that the store reads for one tenant at a time.
const SCANS_COUNT_MAX: usize = 4;
/// Responses for one tenant that wait for a sync. Each can be another copy of an object that changes.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;
/// Longest wait of a request whose tenant is throttled, as for requests that have not reached the replica.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Time between two looks for requests that have waited too long.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(250);
const NEVER: Instant = Instant(u64::MAX);
