//! The write queue: lets the writes of a store wait while it has no room, and serves their tenants
//! fairly.
//!
//! A store has *room* while three things are below their limits: the bytes of the WAL that wait for
//! a sync, the memtables, and the *flush debt*, which is the size of the objects that the next
//! flush must decode. Syncs and flushes make room, so writes are served at the rate of the disk.
//!
//! That can take seconds, and one client's import should not stall the small writes of all others.
//! So tenants that write little pass the queue on a *reserve* of memory, up to a hard ceiling.
//!
//! Units: the *cost* of a write is its bytes in the WAL plus its flush debt.
//! Invariant: while writes wait, the reserve is renewed only after they were given as much. So
//! small writers cannot starve the large ones either.
//! Source: docs/design/admission.md#writes.

use shoal_protocol::conditional::VoteRequest;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{ApplyCause, Refusal, ReplicaRequest};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::invariants::{Violation, ensure};
use shoal_storage::{PRESSURE_CEILING, PRESSURE_FULL, RowKey, Store};

use super::wal_window::{WINDOW_BYTES_MIN, WalWindow};
use crate::admission::{FairQueue, Meter, Shares, Used};
use crate::replica::scheduler::{EXPIRY_PERIOD, QUEUE_BYTES_MAX, REQUEST_BYTES, memory_of};
use crate::replica::{IncomingRequest, Replica, ReplicaEffect, refuse};

#[derive(Debug)]
pub(crate) struct WriteQueue<T> {
    /// Each write with the time at which it is refused.
    waiting: FairQueue<(Instant, IncomingRequest<T>)>,
    /// The cost that tenants have taken of the reserve, and that of the writes released since its
    /// renewal.
    reserve: Shares,
    released: usize,
    /// What `Immediate` writes have taken. They count apart, so that a tenant's import does not
    /// cost it its locks.
    immediate: Shares,
    pub(crate) window: WalWindow,
    expiry_at: Instant,
    pub(crate) meter: Meter,
}

/// Why a request may pass the queue. This decides what its cost is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passage {
    /// The store has room and no write waits, or the request writes nothing.
    Free,
    /// It fits into its tenant's share of the reserve.
    Reserve,
    /// It cannot wait, and fits into its tenant's separate share for such writes.
    Immediate,
    /// It cannot wait and exceeds that share, so its tenant goes into debt in the queue.
    Advance,
    /// It has waited, and its turn has come.
    Released,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    /// No replica has accepted it. It needs its row.
    New,
    /// Another replica has accepted it, or it is a repair.
    Accepted,
    /// A vote or a hint. It cannot wait, because the Paxos rounds of other tenants or a handoff
    /// count on it.
    Immediate,
}

impl WriteKind {
    const fn of(request: &ReplicaRequest) -> Option<Self> {
        use ReplicaRequest::{Apply, Bind, Mint, StoreHint, Validate, Vote};
        if matches!(request, Validate { .. } | Mint { .. } | Bind { .. }) {
            Some(Self::New)
        } else if matches!(request, Apply { cause, .. } if !matches!(cause, ApplyCause::Unused)) {
            Some(Self::Accepted)
        } else if matches!(
            request,
            StoreHint { .. }
                | Vote { request: VoteRequest::Prepare { .. } | VoteRequest::Accept { .. }, .. }
        ) {
            Some(Self::Immediate)
        } else {
            None
        }
    }
}

impl<T> WriteQueue<T> {
    pub(crate) fn new() -> Self {
        let (reserve, released, immediate, window, expiry_at, meter) = Default::default();
        Self { waiting: FairQueue::new(), reserve, released, immediate, window, expiry_at, meter }
    }

    /// Returns how a request may pass now; `None` if it must go to `push`.
    pub(crate) fn passage(&self, store: &Store, incoming: &IncomingRequest<T>) -> Option<Passage> {
        let Some(kind) = WriteKind::of(&incoming.request) else { return Some(Passage::Free) };
        // This write has had its turn, and has then waited for its row. Back in the queue, it would
        // be behind later writes of its key, so it passes. But there is a limit: such writes take
        // no room while they wait, so the whole queue may have been released with this one.
        if incoming.is_released
            && spares_reserve(store)
            && store.unsynced_bytes() < 2 * self.window.bytes()
        {
            return Some(Passage::Released);
        }
        let fills_wal = kind != WriteKind::Immediate && self.window.is_full(store);
        if self.waiting.is_empty() && !fills_wal && has_memory(store) {
            return Some(Passage::Free);
        }
        // A new write whose row is not cached only asks for that row, and comes here again.
        let lacks_row = |place| store.cached_bytes(&RowKey::new(incoming.partition, place)) == 0;
        if kind == WriteKind::New && incoming.request.place().is_some_and(lacks_row) {
            return Some(Passage::Reserve);
        }

        // There is no room. Try the reserve, unless the write would overtake others of its tenant.
        let tenant = Tenant::from(incoming.tenant);
        let bytes = incoming.request.written_bytes().unwrap_or(0);
        let share = (store.reserve_bytes() / RESERVE_SHARES).max(WINDOW_BYTES_MIN);
        let share = if fills_wal { share.min(self.window.bytes()) } else { share };
        let (taken, passage) = match kind {
            WriteKind::Immediate => (self.immediate.of(tenant), Passage::Immediate),
            WriteKind::New | WriteKind::Accepted => (self.reserve.of(tenant), Passage::Reserve),
        };
        let fits = taken.credential + bytes <= share && taken.subject + bytes <= share / 2;
        let is_first = kind == WriteKind::Immediate || self.waiting.size_of(tenant) == 0;
        if fits && is_first && store.pressure() < PRESSURE_CEILING {
            return Some(passage);
        }

        // Waiting writes take all room that a flush makes, so those that cannot wait get their
        // share of it in advance. Their debt shrinks by weight as the waiting ones are served.
        let (next, _) = self.waiting.peek().filter(|_| kind == WriteKind::Immediate)?;
        let debt_max = store.reserve_bytes() as u64 / 2 * u64::from(tenant.weight)
            / u64::from(next.weight.max(1));
        let is_due = self.waiting.debt(tenant).saturating_add(bytes as u64) <= debt_max;
        (is_due && spares_reserve(store)).then_some(Passage::Advance)
    }

    /// Lets a write wait, if it can. Refuses writes of the tenant with the most while the queue is
    /// too large.
    pub(crate) fn push(
        &mut self,
        now: Instant,
        incoming: IncomingRequest<T>,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        let until = match WriteKind::of(&incoming.request) {
            // Refuse it well before its deadline, so that the client hears that nothing was
            // written.
            Some(WriteKind::New) => now + incoming.deadline.since(now) / 2,
            Some(WriteKind::Accepted) => incoming.deadline,
            Some(WriteKind::Immediate) | None => {
                return out.push(refuse(incoming.from, OVERLOADED));
            }
        };
        if self.waiting.is_empty() {
            self.expiry_at = now + EXPIRY_PERIOD;
        }
        let tenant = Tenant::from(incoming.tenant);
        let bytes = memory_of(&incoming.request);
        self.meter.delayed(tenant, Resource::Writes);
        // The repair of an object that is far above its limit must fit, too.
        self.waiting.push_sized(tenant, (until, incoming), bytes.min(QUEUE_BYTES_MAX));
        for (_, (_, shed)) in self.waiting.shed(QUEUE_BYTES_MAX) {
            out.push(refuse(shed.from, OVERLOADED));
        }
    }

    /// Charges a write after it ran.
    pub(crate) fn charge(&mut self, tenant: Tenant, passage: Passage, cost: usize) {
        self.meter.add(tenant, Used::WrittenBytes, cost as u64);
        match passage {
            Passage::Free => return,
            Passage::Reserve => self.reserve.add(tenant, cost),
            Passage::Immediate => self.immediate.add(tenant, cost),
            Passage::Advance => {}
            Passage::Released => self.released += cost,
        }
        self.waiting.charge(tenant, cost as u64);
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = IncomingRequest<T>> + use<T> {
        self.waiting.extract_if(|_, _| true).into_iter().map(|(_, (_, incoming))| incoming)
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the tenant of the next write, if the store has room for it.
    pub(crate) fn ready(&self, store: &Store) -> Option<Tenant> {
        self.waiting.peek().map(|(tenant, _)| tenant).filter(|_| self.has_room(store))
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.expiry_at)
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        ensure("the write queue is bounded", self.waiting.size() <= QUEUE_BYTES_MAX)?;
        self.waiting.check_invariants()
    }

    fn has_room(&self, store: &Store) -> bool {
        !self.window.is_full(store) && has_memory(store)
    }
}

impl<T: Clone> Replica<T> {
    /// Serves the writes of a tenant while they are next, the store has room, and the quantum
    /// lasts.
    pub(crate) fn release_writes(
        &mut self,
        now: Now,
        tenant: Tenant,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        while self.quantum.has_time()
            && self.writes.ready(&self.store) == Some(tenant)
            && let Some((_, (_, incoming))) = self.writes.waiting.pop()
        {
            self.serve_passed(
                now,
                IncomingRequest { is_released: true, ..incoming },
                Passage::Released,
                out,
            );
        }
        self.wake_writes(now, out);
    }

    /// Refuses the writes that have waited too long. If there is room, asks for the processor for
    /// the next one.
    pub(crate) fn wake_writes(&mut self, now: Now, out: &mut Vec<ReplicaEffect<T>>) {
        let writes = &mut self.writes;
        if !writes.waiting.is_empty() && writes.expiry_at <= now.instant {
            writes.expiry_at = now.instant + EXPIRY_PERIOD;
            let expired = writes.waiting.extract_if(|_, (until, _)| *until <= now.instant);
            out.extend(
                expired.into_iter().map(|(_, (_, incoming))| refuse(incoming.from, OVERLOADED)),
            );
        }

        // Renew the reserve once the waiting writes have got as much as was taken from it.
        let taken = writes.reserve.total() + writes.immediate.total();
        let is_repaid = writes.waiting.is_empty() || writes.released >= taken;
        if taken + writes.released > 0 && is_repaid && writes.has_room(&self.store) {
            (writes.reserve, writes.immediate, writes.released) = Default::default();
        }
        if let Some(next) = writes.ready(&self.store) {
            self.quantum.wait(next);
        }
    }
}

fn has_memory(store: &Store) -> bool {
    store.pressure() < PRESSURE_FULL && !store.is_flush_behind()
}

/// Returns whether half of the reserve is left for small writers.
fn spares_reserve(store: &Store) -> bool {
    store.pressure() < PRESSURE_FULL.midpoint(PRESSURE_CEILING)
}

const OVERLOADED: Refusal = Refusal::Request(RequestError::overloaded(Resource::Writes));
/// A credential may take this part of the reserve, and one of its subjects half of that.
const RESERVE_SHARES: usize = 4;
const _: () = assert!(REQUEST_BYTES < WINDOW_BYTES_MIN);
