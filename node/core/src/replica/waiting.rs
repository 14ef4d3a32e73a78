//! Responses that wait for the disk, and requests that wait for a row.
//!
//! A write changes the object in memory at once, and is appended to the write-ahead log under a
//! *log sequence number* (lsn). The log is synced in the background, for many writes at a time. So
//! each response waits in `Unsynced` for the lsn of the newest write that it confirms or shows.
//! This holds for reads, too: otherwise a client could see a value that a power failure then takes
//! back. Dynamo (§6.1) can trade this durability for latency with a write buffer; Shoal has no such
//! setting.
//!
//! A request whose row is not cached waits in `Parked`, until the store has read it.
//!
//! Invariants: a response leaves once everything up to its lsn is synced. Requests for the same key
//! continue in the order in which they arrived.
//! Source: docs/design/storage.md#the-visible-object.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::frame::PROGRESS_EVERY;
use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::peer::ReplicaRequest;
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{RowKey, slowdown};

use super::{IncomingRequest, Replica, ReplicaEffect};
use crate::admission::Shares;

impl<T: Clone> Replica<T> {
    /// Sends a response once everything up to `lsn` is synced.
    pub(super) fn respond_when_synced(
        &mut self,
        lsn: Lsn,
        response: ReplicaEffect<T>,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        if lsn <= self.store.synced() {
            out.push(response);
        } else {
            self.unsynced.push(lsn, response);
        }
    }

    /// Sends the ack of a client's write like `respond_when_synced`, but later while the memtables
    /// are filling up. Writers that wait for their acks thus slow down to the speed of the flush,
    /// before any write has to be refused.
    pub(super) fn ack_with_backpressure(
        &mut self,
        now: Now,
        lsn: Lsn,
        ack: ReplicaEffect<T>,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        let wait = slowdown(self.store.pressure());
        if wait.is_zero() {
            self.respond_when_synced(lsn, ack, out);
        } else {
            self.delayed_acks.insert((now.instant + wait, lsn), ack);
        }
    }
}

/// Responses that wait for a sync.
#[derive(Debug)]
pub(crate) struct Unsynced<T> {
    /// Each response with the lsn that it waits for, in the order of their arrival.
    responses: Vec<(Lsn, ReplicaEffect<T>)>,
    /// The highest lsn that a response has waited for.
    last: Lsn,
    /// When the store last synced, or had nothing to sync. A hung disk shows as a long time since.
    progress_at: Instant,
    /// When the votes up to an lsn are reported as in progress, if they still wait.
    next_report: Option<(Instant, Lsn)>,
}

impl<T> Default for Unsynced<T> {
    fn default() -> Self {
        Self {
            responses: Vec::new(),
            last: Lsn::default(),
            progress_at: Instant(0),
            next_report: None,
        }
    }
}

impl<T> Unsynced<T> {
    pub(crate) fn push(&mut self, lsn: Lsn, response: ReplicaEffect<T>) {
        self.last = self.last.max(lsn);
        if matches!(response, ReplicaEffect::Voted { .. }) {
            self.next_report.get_or_insert((self.progress_at + PROGRESS_EVERY / 2, lsn));
        }
        self.responses.push((lsn, response));
    }

    /// Sends every response whose lsn is synced.
    pub(crate) fn release(&mut self, now: Instant, synced: Lsn, out: &mut Vec<ReplicaEffect<T>>) {
        self.progress_at = now;
        out.extend(
            self.responses.extract_if(.., |(lsn, _)| *lsn <= synced).map(|(_, response)| response),
        );
        // Give back the memory of a burst.
        if self.responses.is_empty() {
            self.responses.shrink_to(KEPT_COUNT);
            self.next_report = None;
        }
    }

    /// Returns when `report_slow_votes` must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_report.map(|(at, _)| at)
    }

    /// Tells the proposers of votes that have waited for a while that the disk is at work. Their
    /// next attempt would only give it the same value to write again.
    pub(crate) fn report_slow_votes(
        &mut self,
        now: Instant,
        parked: &Parked<T>,
        out: &mut Vec<ReplicaEffect<T>>,
    ) where
        T: Clone,
    {
        let Some((_, slow_through)) = self.next_report.take_if(|(at, _)| *at <= now) else {
            return;
        };
        if now.since(self.progress_at) > SLOW_SYNC_MAX {
            return;
        }
        // During a long sync, the newest votes will be slow, too.
        let is_sync_long = now.since(self.progress_at) >= PROGRESS_EVERY / 2;
        for (lsn, response) in &self.responses {
            let ReplicaEffect::Voted { to, .. } = response else { continue };
            if is_sync_long || *lsn <= slow_through {
                out.push(ReplicaEffect::InProgress { to: to.clone() });
            }
            self.next_report = Some((now + PROGRESS_EVERY, self.last));
        }

        // Votes that wait for their rows wait for the same disk.
        if is_sync_long {
            let requests = parked.by_key.values().flatten();
            let votes = requests.filter(|it| matches!(it.request, ReplicaRequest::Vote { .. }));
            out.extend(votes.map(|vote| ReplicaEffect::InProgress { to: vote.from.clone() }));
        }
    }

    /// Notes that no response waits at `now`, if that is so. Call it before a request is served, or
    /// an idle disk would seem to have hung since its last sync.
    pub(crate) const fn note_if_idle(&mut self, now: Instant) {
        if self.responses.is_empty() {
            self.progress_at = now;
        }
    }

    /// Returns whether responses wait, and the disk has synced nothing for a long time.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        !self.responses.is_empty() && now.since(self.progress_at) >= STALLED_AFTER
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

/// Requests that wait until a row was read. Requests to bind an operation also wait here while
/// their key has no free author (`authors`).
#[derive(Debug)]
pub(crate) struct Parked<T> {
    by_key: BTreeMap<RowKey, Vec<IncomingRequest<T>>>,
    /// The number of requests of each tenant that has any.
    counts: Shares,
    /// When to look for expired requests.
    sweep_at: Option<Instant>,
    contention: RowContention,
}

/// What is needed to keep a tenant with large rows from occupying the disk while others read, too.
#[derive(Debug, Default)]
struct RowContention {
    /// The tenants that have lately waited for large rows: the bytes of the largest, and until when
    /// that counts.
    large_rows: BTreeMap<Tenant, (usize, Instant)>,
    /// The tenant of the last request that had to wait.
    last_tenant: Option<Tenant>,
    /// Until when the store counts as shared by several tenants.
    shared_until: Instant,
}

impl<T> Default for Parked<T> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            counts: Shares::default(),
            sweep_at: None,
            contention: RowContention::default(),
        }
    }
}

impl<T> Parked<T> {
    /// Lets a request wait for `key`, behind those that wait for it already.
    pub(crate) fn push(&mut self, now: Instant, key: RowKey, incoming: IncomingRequest<T>) {
        self.sweep_at.get_or_insert(now + SWEEP_EVERY);
        if let Some(tenant) = incoming.tenant {
            self.contention.note_request(now, tenant);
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

    /// Removes and returns the requests that are past their deadline. Those that wait for an author
    /// could otherwise stay for ever.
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

    /// Returns whether a tenant has as many requests here as it may have. Its further ones wait in
    /// the scheduler, so that the reads of other tenants do not queue behind them at the disk.
    pub(crate) fn is_full_for(&self, now: Instant, tenant: Tenant) -> bool {
        let count_max = self.contention.requests_max(now, tenant);
        self.len() >= count_max && self.counts.of(tenant).has_reached(count_max)
    }

    /// Returns whether a tenant may take one more of `count_max` places. It may while it holds
    /// fewer than are free, so a lone tenant gets half of them, and always leaves some to others.
    pub(crate) fn has_capacity_for(&self, tenant: Option<Tenant>, count_max: usize) -> bool {
        let own = self.counts.of(tenant);
        self.len() + own.subject.midpoint(own.credential) < count_max
    }

    /// Notes that a row of `bytes` was read for a tenant. The larger its rows are, the fewer it may
    /// wait for while others read rows, too.
    pub(crate) fn note_row(&mut self, now: Instant, tenant: Tenant, bytes: usize) {
        self.contention.note_row(now, tenant, bytes);
    }

    pub(crate) fn len(&self) -> usize {
        self.counts.total()
    }
}

impl RowContention {
    fn note_request(&mut self, now: Instant, tenant: Tenant) {
        let last = self.last_tenant.replace(tenant);
        if last.is_some_and(|last| last != tenant) {
            self.shared_until = now + SHARED_FOR;
        }
    }

    fn note_row(&mut self, now: Instant, tenant: Tenant, bytes: usize) {
        if bytes > TENANT_BYTES_MAX / TENANT_COUNT_MAX {
            self.large_rows.retain(|_, (_, until)| now < *until);
            let (largest, until) = self.large_rows.entry(tenant).or_default();
            // A much smaller row does not prolong the limit that a large one has set.
            if bytes >= *largest / 2 {
                *largest = bytes.max(*largest);
                *until = now + LARGE_FOR;
            }
        }
    }

    /// Returns how many requests of a tenant may wait for rows. The size of a row is unknown before
    /// it is read, so the tenant's largest recent row stands in for it.
    fn requests_max(&self, now: Instant, tenant: Tenant) -> usize {
        match self.large_rows.get(&tenant) {
            Some(&(bytes, until)) if now < self.shared_until.min(until) => {
                TENANT_BYTES_MAX.div_ceil(bytes)
            }
            Some(_) | None => TENANT_COUNT_MAX,
        }
    }
}

/// Time without a sync after which a disk counts as hung. Guess. With a shorter time, a disk that
/// only pauses would be taken for hung; with a longer one, a hung disk would be noticed later.
const STALLED_AFTER: Duration = Duration::from_secs(20);
/// A disk that has synced nothing for longer is not reported to be at work. Guess: a few of the
/// largest values on a very slow disk. With more, a round waits longer for a hung disk, although
/// another replica may have returned.
const SLOW_SYNC_MAX: Duration = Duration::from_secs(3);
/// Most responses for which an empty list keeps memory. Guess. With fewer, a busy store would
/// allocate the list again after each sync; more is memory that lies idle.
const KEPT_COUNT: usize = 256;
/// Interval between two searches for expired requests. Guess. Each search visits all parked
/// requests, so a shorter one costs time, and a longer one keeps expired requests in memory.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Most requests of one tenant that wait for rows: twice as many as a store reads at a time by
/// default.
const TENANT_COUNT_MAX: usize = 128;
/// Bytes of the rows that one tenant waits for while others read rows, too: two loads.
const TENANT_BYTES_MAX: usize = 256 << 10;
/// How long a large row counts for its tenant. Guess. With a shorter time, the limit could end
/// before the tenant's next large row has been read. A longer one slows its small reads down for
/// longer.
const LARGE_FOR: Duration = Duration::from_secs(1);
/// How long a store counts as shared after two tenants have waited for rows. Guess. With a shorter
/// time, a tenant with large rows could fill the disk's queue in each pause of another one. With a
/// longer time, it stays limited after the other one has gone.
const SHARED_FOR: Duration = Duration::from_secs(10);
