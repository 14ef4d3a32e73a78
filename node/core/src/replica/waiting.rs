//! Requests that wait for a row or for an author, and responses that wait for a sync.
//!
//! Invariants: requests for the same key continue in the order in which they arrived. A response
//! leaves once everything up to its lsn is synced.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::time::Instant;
use shoal_storage::RowKey;

use super::{IncomingRequest, ReplicaEffect};
use crate::admission::Shares;

/// Requests that wait until a row was read, and requests to bind an operation that wait for a free
/// author.
#[derive(Debug)]
pub(crate) struct Parked<T> {
    by_key: BTreeMap<RowKey, Vec<IncomingRequest<T>>>,
    /// The number of requests of each tenant that has any.
    counts: Shares,
    sweep_at: Option<Instant>,
    /// The tenants that have lately waited for large rows: the bytes of the largest, and until when
    /// that counts.
    large_rows: BTreeMap<Tenant, (usize, Instant)>,
    /// The tenant of the last request, and until when the store counts as shared with another one.
    last_tenant: Option<Tenant>,
    shared_until: Instant,
}

impl<T> Default for Parked<T> {
    fn default() -> Self {
        let (by_key, counts, large_rows, shared_until) = Default::default();
        Self { by_key, counts, sweep_at: None, large_rows, last_tenant: None, shared_until }
    }
}

impl<T> Parked<T> {
    pub(crate) fn push(&mut self, now: Instant, key: RowKey, incoming: IncomingRequest<T>) {
        self.sweep_at.get_or_insert(now + SWEEP_EVERY);
        if let Some(tenant) = incoming.tenant
            && self.last_tenant.replace(tenant).is_some_and(|last| last != tenant)
        {
            self.shared_until = now + SHARED_FOR;
        }
        self.counts.add(incoming.tenant, 1);
        self.by_key.entry(key).or_default().push(incoming);
    }

    /// Removes and returns the requests that wait for `key`, in order.
    pub(crate) fn take(&mut self, key: &RowKey) -> Vec<IncomingRequest<T>> {
        let requests = self.by_key.remove(key).unwrap_or_default();
        self.uncount(&requests);
        requests
    }

    /// Removes and returns the requests that are past their deadline, because an author may never
    /// come back.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<IncomingRequest<T>> {
        if self.sweep_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.sweep_at = (self.len() > 0).then(|| now + SWEEP_EVERY);
        self.take_if(|incoming| incoming.deadline < now)
    }

    /// Returns when `take_expired` must be called next.
    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.sweep_at
    }

    /// Removes and returns the requests that `is_taken` selects.
    pub(crate) fn take_if(
        &mut self,
        is_taken: impl Fn(&IncomingRequest<T>) -> bool,
    ) -> Vec<IncomingRequest<T>> {
        let mut taken = Vec::new();
        self.by_key.retain(|_, requests| {
            taken.extend(requests.extract_if(.., |incoming| is_taken(incoming)));
            !requests.is_empty()
        });
        self.uncount(&taken);
        taken
    }

    fn uncount(&mut self, taken: &[IncomingRequest<T>]) {
        for incoming in taken {
            self.counts.remove(incoming.tenant, 1);
        }
    }

    /// Returns whether a tenant has as many requests here as it may have. Others wait behind their
    /// rows.
    pub(crate) fn is_full_for(&self, now: Instant, tenant: Tenant) -> bool {
        let large =
            self.large_rows.get(&tenant).filter(|(_, until)| now < self.shared_until.min(*until));
        let count_max =
            large.map_or(TENANT_COUNT_MAX, |(bytes, _)| TENANT_BYTES_MAX.div_ceil(*bytes));
        self.len() >= count_max && self.counts.of(tenant).has_reached(count_max)
    }

    /// Returns whether a tenant has fewer requests here than places are free, of `count_max`. So it
    /// leaves places to others.
    pub(crate) fn has_capacity_for(&self, tenant: Option<Tenant>, count_max: usize) -> bool {
        let own = self.counts.of(tenant);
        self.len() + own.subject.midpoint(own.credential) < count_max
    }

    /// Notes that a row of `bytes` was read for a tenant. The larger its rows are, the fewer it may
    /// wait for while others read rows, too.
    pub(crate) fn note_row(&mut self, now: Instant, tenant: Tenant, bytes: usize) {
        if bytes > TENANT_BYTES_MAX / TENANT_COUNT_MAX {
            self.large_rows.retain(|_, (_, until)| now < *until);
            let (largest, until) = self.large_rows.entry(tenant).or_default();
            if bytes >= *largest / 2 {
                *largest = bytes.max(*largest);
                *until = now + LARGE_FOR;
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.counts.total()
    }
}

/// Responses that wait for a sync.
#[derive(Debug)]
pub(crate) struct Unsynced<T> {
    /// Each response with the lsn that it waits for, in the order of their arrival.
    responses: Vec<(Lsn, ReplicaEffect<T>)>,
    last: Lsn,
    /// When the store last synced, or was found without a waiting response.
    moved_at: Instant,
}

impl<T> Default for Unsynced<T> {
    fn default() -> Self {
        Self { responses: Vec::new(), last: Lsn::default(), moved_at: Instant(0) }
    }
}

impl<T> Unsynced<T> {
    pub(crate) fn push(&mut self, lsn: Lsn, response: ReplicaEffect<T>) {
        self.last = self.last.max(lsn);
        self.responses.push((lsn, response));
    }

    /// Sends every response whose lsn is synced.
    pub(crate) fn release(&mut self, now: Instant, synced: Lsn, out: &mut Vec<ReplicaEffect<T>>) {
        self.moved_at = now;
        out.extend(
            self.responses.extract_if(.., |(lsn, _)| *lsn <= synced).map(|(_, response)| response),
        );
        if self.responses.is_empty() {
            self.responses.shrink_to(KEPT_COUNT);
        }
    }

    /// Notes the time before a request is served, whose response may be the first that waits.
    pub(crate) const fn look(&mut self, now: Instant) {
        if self.responses.is_empty() {
            self.moved_at = now;
        }
    }

    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        !self.responses.is_empty() && now.since(self.moved_at) >= STALLED_AFTER
    }

    /// Returns the highest lsn that a response has waited for.
    pub(crate) const fn last_lsn(&self) -> Lsn {
        self.last
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = ReplicaEffect<T>> {
        std::mem::take(self).responses.into_iter().map(|(_, response)| response)
    }

    pub(crate) const fn len(&self) -> usize {
        self.responses.len()
    }
}

/// Time without a sync after which a disk counts as hung. Guess: longer than the slowest sync of a
/// useful disk.
const STALLED_AFTER: Duration = Duration::from_secs(20);
/// Most responses for which an empty list keeps memory. Guess: as many as a busy store syncs at
/// once.
const KEPT_COUNT: usize = 256;
/// Interval between two searches for expired requests. Guess: short compared with the usual
/// deadlines.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Most requests of one tenant that wait for rows: twice as many as a store reads at a time by
/// default.
const TENANT_COUNT_MAX: usize = 128;
/// Bytes of the rows that one tenant waits for while others read rows, too: two loads.
const TENANT_BYTES_MAX: usize = 256 << 10;
/// How long a large row counts for its tenant. Guess: far longer than reading it takes.
const LARGE_FOR: Duration = Duration::from_secs(1);
/// How long a store counts as shared after two tenants have waited for rows. Guess: the pause
/// between a user's requests.
const SHARED_FOR: Duration = Duration::from_secs(10);
