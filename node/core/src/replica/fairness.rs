//! Lets requests pass the replica's two queues, and charges their work to their tenants.
//!
//! A *tenant* is the client for which a request is made. So that a busy tenant cannot starve the
//! others, a request can have to wait twice before it is served:
//!
//! 1. In the `scheduler`, for the processor or for its tenant's earlier reads. Waiting tenants take
//!    turns, and one turn is a *quantum* of time.
//! 2. If it is a write, in the write queue (`backpressure::queue`), until the store has room.
//!
//! On an idle node both queues are empty, and a request passes them at once.
//! Source: docs/design/admission.md#cpu.

use shoal_protocol::error::Resource;
use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{Refusal, ReplicaRequest};
use shoal_protocol::time::Now;
use shoal_storage::RowKey;

use super::backpressure::queue::Passage;
use super::scheduler::{Arrival, Gate, Released, Scheduler};
use super::{IncomingRequest, Replica, ReplicaEffect, refuse};

/// The counters of the store before a request is served. Their growth is the request's cost.
pub(super) struct UsageBefore {
    /// The size of the request's delta. Serving the request takes the delta out of it.
    written_bytes: usize,
    memtables_bytes: usize,
    /// The responses, and the bytes of the WAL, that wait for a sync.
    unsynced_count: usize,
    unsynced_bytes: usize,
    flush_debt: u64,
}

impl<T: Clone> Replica<T> {
    /// Serves the requests that waited for `key`. The first one does not wait for its tenant's
    /// turn, because the row could be evicted from the cache again meanwhile.
    pub(super) fn resume_parked(
        &mut self,
        now: Now,
        key: &RowKey,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        let mut requests = self.parked.take(key).into_iter();
        let bytes = self.store.cached_bytes(key);
        if bytes > 0
            && let Some(first) = requests.next()
        {
            // Reading the row took time, even if the request has expired meanwhile.
            self.charge(first.tenant, bytes);
            if let Some(tenant) = first.tenant {
                self.parked.note_row(now.instant, tenant, bytes);
            }
            self.serve(now, first, out);
        }
        for incoming in requests {
            self.serve_scheduled(now, incoming, Arrival::Resumed, out);
        }
    }

    /// Serves the waiting requests of a tenant whose turn has come, until its quantum ends.
    pub(crate) fn resume(&mut self, now: Now, tenant: Tenant, out: &mut Vec<ReplicaEffect<T>>) {
        // Serve the oldest requests first, so that the writes of a key stay in order: those that
        // have waited for their row, then the write queue, then the rest.
        while self.scheduler.has_resumed(tenant)
            && let Some(next) = self.at_gate(now, |scheduler, gate| scheduler.next(gate, tenant))
        {
            self.release(now, next, out);
        }
        self.release_writes(now, tenant, out);
        while let Some(next) = self.at_gate(now, |scheduler, gate| scheduler.next(gate, tenant)) {
            self.release(now, next, out);
        }
        self.at_gate(now, |scheduler, gate| scheduler.wake_subjects(gate, tenant.credential));
    }

    /// Asks for turns for the tenants whose requests no longer wait for the store.
    pub(super) fn wake_scheduled(&mut self, now: Now) {
        self.scheduler.on_synced(self.store.synced());
        self.at_gate(now, Scheduler::wake);
    }

    /// Charges a tenant for work on objects that take `bytes` of memory. The quantum counts encoded
    /// bytes, and a decoded object is several times as large.
    pub(super) fn charge(&mut self, tenant: Option<Tenant>, bytes: usize) {
        self.quantum.spend(tenant.unwrap_or(Tenant::BACKGROUND), bytes / 4);
    }

    /// Lets a request pass the first queue, or wait in it.
    pub(super) fn serve_scheduled(
        &mut self,
        now: Now,
        incoming: IncomingRequest<T>,
        arrival: Arrival,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        // On an idle node none of these holds, and the scheduler is not even asked.
        let may_wait = |tenant| {
            !self.quantum.has_time()
                || self.scheduler.knows(tenant)
                || self.parked.is_full_for(now.instant, tenant)
        };
        match incoming.tenant {
            Some(tenant) if may_wait(tenant) => {
                let released = self.at_gate(now, |scheduler, gate| {
                    scheduler.admit(gate, tenant, incoming, arrival)
                });
                if let Some(released) = released {
                    self.release(now, released, out);
                }
            }
            Some(_) | None => self.serve(now, incoming, out),
        }
    }

    /// Continues a request that leaves the scheduler.
    fn release(&mut self, now: Now, released: Released<T>, out: &mut Vec<ReplicaEffect<T>>) {
        match released {
            Released::Served(incoming) => self.serve(now, incoming, out),
            Released::Refused(incoming) => {
                out.push(refuse(incoming.from, Refusal::overloaded(Resource::Cpu)))
            }
            Released::Expired(incoming) => out.push(ReplicaEffect::Dropped { to: incoming.from }),
        }
    }

    /// Calls the scheduler with the state of the replica that it decides by.
    fn at_gate<R>(
        &mut self,
        now: Now,
        run: impl FnOnce(&mut Scheduler<T>, &mut Gate<'_>) -> R,
    ) -> R {
        let lacks_row = |tenant, key: &RowKey| {
            self.parked.is_full_for(now.instant, tenant) && self.store.cached_bytes(key) == 0
        };
        run(
            &mut self.scheduler,
            &mut Gate { now: now.instant, quantum: &mut self.quantum, lacks_row: &lacks_row },
        )
    }

    /// Lets a request pass the write queue, or wait in it. Reads always pass.
    fn serve(&mut self, now: Now, incoming: IncomingRequest<T>, out: &mut Vec<ReplicaEffect<T>>) {
        match self.writes.passage(&self.store, &incoming) {
            Some(passage) => self.serve_passed(now, incoming, passage, out),
            None => {
                self.writes.push(now.instant, incoming, out);
                self.wake_writes(now, out);
            }
        }
    }

    /// Reads the counters by which `charge_measured` finds the cost of a request.
    pub(super) fn begin_measuring(
        &mut self,
        now: Now,
        incoming: &IncomingRequest<T>,
    ) -> UsageBefore {
        // Discard what earlier work has left in this counter.
        self.store.take_used_bytes();
        self.unsynced.note_if_idle(now.instant);
        UsageBefore {
            written_bytes: incoming.request.written_bytes().unwrap_or(0),
            memtables_bytes: self.store.memtables_bytes(),
            unsynced_count: self.unsynced.len(),
            unsynced_bytes: self.store.unsynced_bytes(),
            flush_debt: self.store.flush_debt(),
        }
    }

    /// Charges the tenant of a request that was just attempted.
    pub(super) fn charge_measured(
        &mut self,
        now: Now,
        incoming: &IncomingRequest<T>,
        passage: Passage,
        before: &UsageBefore,
    ) {
        // Processor time. The size of the request is not enough, because a small delta can make the
        // store decode a large entry of a memtable.
        let grown = self.store.memtables_bytes().saturating_sub(before.memtables_bytes);
        let bytes = grown.max(before.written_bytes + self.store.take_used_bytes());
        self.charge(incoming.tenant, bytes);

        // Room in the store. A repeated write grows only the WAL, and a small removal can log a
        // large delta.
        let appended = self.store.unsynced_bytes().saturating_sub(before.unsynced_bytes);
        if appended > 0 {
            self.writes.window.appended(now.instant, self.store.last_appended());
            let cost = appended.max(grown) + (self.store.flush_debt() - before.flush_debt) as usize;
            self.writes.charge(incoming.tenant.into(), passage, cost);
        }

        // Memory. The response to a read holds a copy of its object while it waits for a sync.
        if let Some(tenant) = incoming.tenant.filter(|_| bytes >= COUNTED_BYTES) {
            let is_read =
                matches!(incoming.request, ReplicaRequest::Get { .. } | ReplicaRequest::Watch(_));
            if is_read && self.unsynced.len() > before.unsynced_count {
                self.scheduler.on_response(tenant, self.unsynced.last_lsn(), bytes);
            }
        }
    }
}

/// Size from which a response that waits for a sync counts for its tenant. Smaller ones are limited
/// by their number.
const COUNTED_BYTES: usize = 8 << 10;
