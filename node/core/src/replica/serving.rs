//! Serves one request to a replica, or lets it wait.
//!
//! Shape: a request that lacks its quantum, a row or an author is kept as it came, and served again
//! from its beginning.
//! Invariant: a request has changed no object when it begins to wait.

use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use rand_core::Rng;
use shoal_protocol::address::Place;
use shoal_protocol::error::Resource;
use shoal_protocol::id::{Partition, Tenant};
use shoal_protocol::object::{Digest, Footprint, Object};
use shoal_protocol::peer::{ApplyCause, PeerResponse, PeerScan, Refusal, ReplicaRequest};
use shoal_protocol::time::{Instant, Now};
use shoal_protocol::watch::{ShownRow, WatchRequest, WatchResponse};
use shoal_storage::{
    DiskSpace, HintKey, ObjectRef, RowKey, Store, StoreEffect, Visible, is_hint_partition,
};

use super::backpressure::queue::Passage;
use super::backpressure::space::{ROW_BYTES, check_space};
use super::minting::Basis;
use super::scheduler::{Arrival, Gate, Released, Scheduler};
use super::validating::{WriterTerms, check_actor, check_date};
use super::watching::WatchEnd;
use super::{IncomingRequest, Replica, ReplicaEffect, refuse};

/// The context of one attempt to serve a request.
pub(super) struct RequestContext<'a, T> {
    pub(super) now: Now,
    pub(super) from: T,
    pub(super) deadline: Instant,
    pub(super) partition: Partition,
    pub(super) tenant: Option<Tenant>,
    pub(super) out: &'a mut Vec<ReplicaEffect<T>>,
}

/// The terms of a read; see `ReplicaRequest::Get`.
#[derive(Clone, Copy, Default)]
struct WantedCopy<'a> {
    have: Option<Digest>,
    bytes_max: Option<u32>,
    footprint: Option<&'a Footprint>,
}

/// Why a request was not served.
pub(super) enum Unserved {
    /// The caller no longer waits for a response.
    Expired,
    /// The request waits for this row, or for an author that is free for it.
    Parked(RowKey),
    Refused(Refusal),
}

impl From<Refusal> for Unserved {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl<T> RequestContext<'_, T> {
    /// Returns the visible object if it is in memory. Otherwise its row is read, and the request
    /// must wait.
    pub(super) fn load<'s>(
        &self,
        store: &'s mut Store,
        key: &'s RowKey,
        effects: &mut Vec<StoreEffect>,
    ) -> Result<ObjectRef<'s>, Unserved> {
        if self.deadline < self.now.instant {
            return Err(Unserved::Expired);
        }

        match store.visible(key, effects) {
            Visible::Ready(visible) => Ok(visible),
            Visible::Loading => Err(Unserved::Parked(key.clone())),
            Visible::Damaged => Err(Refusal::NotSynced.into()),
            Visible::Failed => Err(Refusal::Storage.into()),
        }
    }
}

impl<T: Clone> Replica<T> {
    /// Handles a request.
    pub fn handle_request(
        &mut self,
        now: Now,
        incoming: IncomingRequest<T>,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        if self.store.is_serving() {
            self.serve_scheduled(now, incoming, Arrival::New, out);
        } else {
            out.push(refuse(incoming.from, Refusal::Storage));
        }
    }

    /// Serves the requests that waited for `key`. The first one needs no quantum, so that the row
    /// was not read in vain.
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

    /// Serves the waiting requests of a tenant until the quantum ends.
    pub(crate) fn resume(&mut self, now: Now, tenant: Tenant, out: &mut Vec<ReplicaEffect<T>>) {
        // Writes that were released earlier may be among these.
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

    /// Asks for tickets for tenants whose requests no longer wait for the store.
    pub(super) fn wake_scheduled(&mut self, now: Now) {
        self.scheduler.on_synced(self.store.synced());
        self.at_gate(now, Scheduler::wake);
    }

    /// Notes that a tenant has caused work on objects of `bytes` in memory, which is several times
    /// their encoding.
    pub(super) fn charge(&mut self, tenant: Option<Tenant>, bytes: usize) {
        self.quantum.spend(tenant.unwrap_or(Tenant::BACKGROUND), bytes / 4);
    }

    fn serve_scheduled(
        &mut self,
        now: Now,
        incoming: IncomingRequest<T>,
        arrival: Arrival,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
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

    fn release(&mut self, now: Now, released: Released<T>, out: &mut Vec<ReplicaEffect<T>>) {
        match released {
            Released::Served(incoming) => self.serve(now, incoming, out),
            Released::Refused(incoming) => {
                out.push(refuse(incoming.from, Refusal::overloaded(Resource::Cpu)))
            }
            Released::Expired(incoming) => out.push(ReplicaEffect::Dropped { to: incoming.from }),
        }
    }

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

    fn serve(&mut self, now: Now, incoming: IncomingRequest<T>, out: &mut Vec<ReplicaEffect<T>>) {
        match self.writes.passage(&self.store, &incoming) {
            Some(passage) => self.serve_passed(now, incoming, passage, out),
            None => {
                self.writes.push(now.instant, incoming, out);
                self.wake_writes(now, out);
            }
        }
    }

    /// Serves a request that has passed the write queue.
    pub(super) fn serve_passed(
        &mut self,
        now: Now,
        mut incoming: IncomingRequest<T>,
        passage: Passage,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        let written_bytes = incoming.request.written_bytes().unwrap_or(0);
        let memtables_bytes = self.store.memtables_bytes();
        let unsynced_count = self.unsynced.len();
        let unsynced_bytes = self.store.unsynced_bytes();
        self.store.take_used_bytes();
        self.unsynced.look(now.instant);
        let flush_debt = self.store.flush_debt();
        let served = self.attempt(now, &mut incoming, out);

        // A small delta can make the store decode a large entry of a memtable.
        let grown = self.store.memtables_bytes().saturating_sub(memtables_bytes);
        let bytes = grown.max(written_bytes + self.store.take_used_bytes());
        self.charge(incoming.tenant, bytes);
        // A repeated write grows only the WAL, and a small removal can log a large delta.
        let appended = self.store.unsynced_bytes().saturating_sub(unsynced_bytes);
        if appended > 0 {
            self.writes.window.appended(now.instant, self.store.last_appended());
            let cost = appended.max(grown) + (self.store.flush_debt() - flush_debt) as usize;
            self.writes.charge(incoming.tenant.into(), passage, cost);
        }
        if let Some(tenant) = incoming.tenant.filter(|_| bytes >= COUNTED_BYTES) {
            let shows =
                matches!(incoming.request, ReplicaRequest::Get { .. } | ReplicaRequest::Watch(_));
            if shows && self.unsynced.len() > unsynced_count {
                self.scheduler.on_response(tenant, self.unsynced.last_lsn(), bytes);
            }
        }
        self.store.evict();

        match served {
            Ok(()) => {}
            Err(Unserved::Expired) => out.push(ReplicaEffect::Dropped { to: incoming.from }),
            Err(Unserved::Parked(key)) => self.parked.push(now.instant, key, incoming),
            Err(Unserved::Refused(refusal)) => out.push(refuse(incoming.from, refusal)),
        }
    }

    fn attempt(
        &mut self,
        now: Now,
        incoming: &mut IncomingRequest<T>,
        out: &mut Vec<ReplicaEffect<T>>,
    ) -> Result<(), Unserved> {
        let IncomingRequest { deadline, partition, tenant, .. } = *incoming;
        let cx =
            RequestContext { now, from: incoming.from.clone(), deadline, partition, tenant, out };
        let key = |place: &Place| RowKey::new(partition, place);

        let is_mint = matches!(incoming.request, ReplicaRequest::Mint { .. });
        match &mut incoming.request {
            ReplicaRequest::Get { place, have, bytes_max, footprint } => self.read(
                cx,
                &key(place),
                WantedCopy { have: *have, bytes_max: *bytes_max, footprint: footprint.as_ref() },
            ),
            ReplicaRequest::Validate { place, delta, visitor, must_win, has_read } => self
                .validate(
                    cx,
                    &key(place),
                    delta,
                    WriterTerms { visitor: *visitor, must_win: *must_win, has_read: *has_read },
                ),
            ReplicaRequest::Apply { place, delta, cause: ApplyCause::Unused } => {
                self.free_author(cx, &key(place), delta)
            }
            ReplicaRequest::Apply { place, delta, cause } => {
                self.join(cx, &key(place), delta, *cause)
            }
            ReplicaRequest::Mint {
                place,
                operation,
                expires_at,
                observed,
                dated_after,
                is_blind,
                offline,
                seen_totals,
            }
            | ReplicaRequest::Bind {
                place,
                operation,
                expires_at,
                observed,
                dated_after,
                is_blind,
                offline,
                seen_totals,
            } => {
                operation.expire_values_by_default(*expires_at);
                let observed = observed.as_deref();
                let offline = offline.as_deref();
                let basis = Basis {
                    observed,
                    seen_totals: seen_totals.as_deref(),
                    dated_after: *dated_after,
                    is_blind: *is_blind,
                    offline,
                    is_mint,
                };
                self.bind(cx, &key(place), operation, basis)
            }
            ReplicaRequest::StoreHint { target, place, delta } => self.join(
                cx,
                &HintKey { target: *target, place }.row_key(partition),
                delta,
                ApplyCause::Handoff,
            ),
            ReplicaRequest::Held { target, place } => self.read(
                cx,
                &HintKey { target: *target, place }.row_key(partition),
                WantedCopy::default(),
            ),
            ReplicaRequest::Watch(WatchRequest::Show { place, bytes_max }) => {
                self.show(cx, &key(place), *bytes_max)
            }
            &mut ReplicaRequest::Watch(
                ref watch @ (WatchRequest::Changes { after, wait_ms, watch_number, .. }
                | WatchRequest::PartitionChanges { after, wait_ms, watch_number, .. }),
            ) => {
                let wait = WatchEnd {
                    until: now.instant + Duration::from_millis(wait_ms.into()),
                    watch_number,
                };
                self.watch(cx, watch, after, wait);
                Ok(())
            }
            ReplicaRequest::Watch(WatchRequest::Cancel { watch_number, .. }) => {
                self.cancel_watch(cx, *watch_number);
                Ok(())
            }
            ReplicaRequest::Vote { place, request } => self.vote(cx, &key(place), request),
            // The node gives these to its proposer or its coordinator, or takes them apart.
            ReplicaRequest::Propose(_)
            | ReplicaRequest::Batch { .. }
            | ReplicaRequest::Relay { .. } => Err(Refusal::Malformed.into()),
            ReplicaRequest::Lookup(lookup) => self.look_up(cx, lookup),
            ReplicaRequest::ChangedKeys(request) => {
                self.list_changes(cx, *request);
                Ok(())
            }
            ReplicaRequest::Scan(scan) => {
                self.scan(cx, scan);
                Ok(())
            }
        }
    }

    /// Responds with the object or its excerpt, or with `Same` if the caller has its digest.
    fn read(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        WantedCopy { have, bytes_max, footprint }: WantedCopy<'_>,
    ) -> Result<(), Unserved> {
        let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
        let excerpt = footprint.map(|footprint| visible.object().excerpt(footprint).encode());
        let digest = if let Some(excerpt) = &excerpt {
            visible.digest_of(excerpt)
        } else {
            visible.digest()
        };
        let response = match digest {
            None => PeerResponse::Refused(Refusal::NotSynced),
            Some(digest) if have == Some(digest) => PeerResponse::Same,
            Some(digest) => {
                let object = excerpt.unwrap_or_else(|| visible.bytes());
                too_large(key, &object, bytes_max).unwrap_or(PeerResponse::State { object, digest })
            }
        };
        let lsn = visible.lsn();
        self.leave_at(lsn, ReplicaEffect::Respond { to: cx.from, response }, cx.out);
        Ok(())
    }

    /// Responds to a watch with the object and its position in the change feed.
    fn show(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        bytes_max: Option<u32>,
    ) -> Result<(), Unserved> {
        // A row that was removed has no lsn any more. Its watch still needs a response that is
        // newer than its last change.
        let place = key.place();
        let limit = self.store.watch_limit(key.partition(), &place, false);
        let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
        let lsn = visible.lsn();
        let object = visible.bytes();
        let digest = visible.digest().ok_or(Refusal::NotSynced)?;
        let bytes = u32::try_from(object.len()).unwrap_or(u32::MAX);
        let object = bytes_max.is_none_or(|max| bytes <= max).then_some(object);
        let Place { collection, key, .. } = place;
        let row =
            ShownRow { collection, key, object, digest, bytes, at: self.mark(lsn.max(limit)) };
        let response = PeerResponse::Watch(WatchResponse::Shown(Box::new(row)));
        self.leave_at(lsn, ReplicaEffect::Respond { to: cx.from, response }, cx.out);
        Ok(())
    }

    /// Merges a delta into the stored object, and takes its `bytes`. The row is read only for a
    /// removal on a nearly full disk, if the object may be oversized, or while the replica checks
    /// dates.
    fn join(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        bytes: &mut Bytes,
        cause: ApplyCause,
    ) -> Result<(), Unserved> {
        if self.store.awaits_flush(key) {
            return Err(Refusal::overloaded(Resource::Writes).into());
        }
        let RequestContext { now, partition, tenant, .. } = cx;
        let delta = Object::decode_shared(bytes).map_err(|_| Refusal::Malformed)?;
        let is_write = matches!(cause, ApplyCause::Write | ApplyCause::Restore);
        // A hint without a tenant was accepted earlier, and is handed on by a node that drains or
        // leaves.
        let is_new_hint = is_hint_partition(partition) && tenant.is_some();
        if is_new_hint && self.store.free_space() >= DiskSpace::Scarce {
            if delta.is_removal() {
                // A hint takes space whether or not it will remove anything.
                self.last_space.grow(tenant, ROW_BYTES + 2 * key.as_bytes().len() + bytes.len())?;
            } else {
                self.last_space.add(tenant, key, None, bytes.len())?;
            }
        }
        if is_write || is_hint_partition(partition) {
            check_actor(&delta, self.calendar)?;
        }
        if (cause == ApplyCause::Write || is_new_hint)
            && self.oversize.suspects(key, &delta, &self.limits)
        {
            let checks = self.write_checks(&cx, key, true);
            let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
            if self.oversize.confirms(key, visible.object(), &self.limits) {
                checks.check_fit(visible.object(), &delta)?;
            }
        }
        if is_write
            && now.instant < self.checks_dates_until
            && self.store.is_lww(key)
            && delta.has_value()
        {
            match cx.load(&mut self.store, key, &mut self.store_effects) {
                Ok(mut visible) => check_date(visible.object(), &delta, false, now.wall)?,
                // A damaged row hides nothing.
                Err(Unserved::Refused(Refusal::NotSynced)) => {}
                Err(unserved) => return Err(unserved),
            }
        }
        if is_write || !self.takes_repair(cause, bytes.len()) {
            let free_space = self.store.free_space();
            check_space(free_space, &delta)?;
            if free_space >= DiskSpace::Low {
                let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
                self.last_space.remove(key, tenant, visible.object(), &delta)?;
            }
        }
        if is_hint_partition(partition) {
            cx.out.push(ReplicaEffect::HintStored(key.clone()));
        } else {
            self.repaired.count(cause, bytes.len());
            self.quotas.note_merged(now.instant, key, &delta);
        }

        if (self.samples.next_u32() as usize).is_multiple_of(WEIGHED_ONE_OF) {
            self.store.sample_flush_debt(key, bytes.len(), WEIGHED_ONE_OF, &mut self.store_effects);
        }

        let RequestContext { from, out, .. } = cx;
        let lsn = self.store.apply(key, &delta, take(bytes), &mut self.store_effects);
        let ack = ReplicaEffect::Ack { to: from, partition, lsn, minted: None };
        if is_write {
            self.leave_with_backpressure(now, lsn, ack, out);
        } else {
            self.leave_at(lsn, ack, out);
        }

        // Requests to bind an operation on this key may have waited for this delta; see `authors`.
        if self.authors.covered(key, delta.context()) {
            self.resume_parked(now, key, out);
        }
        Ok(())
    }

    /// Returns whether the disk has free space for a repair. Repair may use the reserve, but not
    /// the space that the store needs to go on. A little read repair is always taken: without it, a
    /// value that one read has shown can be missing in the next.
    fn takes_repair(&mut self, cause: ApplyCause, bytes: usize) -> bool {
        if self.store.free_space() < DiskSpace::None {
            return true;
        }
        let taken = self.repaired_when_full + ROW_BYTES + bytes;
        let fits = cause == ApplyCause::ReadRepair && taken <= FULL_DISK_REPAIR_BYTES;
        if fits {
            self.repaired_when_full = taken;
        }
        fits
    }

    /// Frees the author of an unused delta. Its dots are not stored: the other replicas would lack
    /// them, and they may cover values that the delta was to replace. The author's next delta on
    /// the key covers the unused dot.
    fn free_author(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        dots: &Bytes,
    ) -> Result<(), Unserved> {
        let dots = Object::decode_shared(dots).map_err(|_| Refusal::Malformed)?;
        cx.out.push(ReplicaEffect::Respond { to: cx.from, response: PeerResponse::Same });
        if self.authors.covered(key, dots.context()) {
            self.resume_parked(cx.now, key, cx.out);
        }
        Ok(())
    }

    fn scan(&mut self, cx: RequestContext<'_, T>, scan: &PeerScan) {
        let id = self.store.scan(scan, &mut self.store_effects);
        self.scans.insert(
            id,
            super::RunningScan { from: cx.from, tenant: cx.tenant, request: scan.clone() },
        );
        if let Some(tenant) = cx.tenant {
            self.scheduler.scan_began(tenant);
        }
    }
}

/// Returns the response for a caller that has no capacity for `object`; `None` if the object fits.
fn too_large(key: &RowKey, object: &Bytes, bytes_max: Option<u32>) -> Option<PeerResponse> {
    let bytes = u32::try_from(object.len()).unwrap_or(u32::MAX);
    (bytes > bytes_max?).then(|| {
        let Place { collection, key, .. } = key.place();
        PeerResponse::TooLarge { key, bytes, collection }
    })
}

/// Size of a request with its object from which its work is counted. Smaller ones are limited by
/// their number.
const COUNTED_BYTES: usize = 8 << 10;
/// One in this many blind merges is sampled to estimate the cost of the next flush.
const WEIGHED_ONE_OF: usize = 16;
/// The read repair that a full disk takes. Guess: more than the writes that are in flight when
/// disks fill up, and an eighth of the default ballast.
const FULL_DISK_REPAIR_BYTES: usize = 4 << 20;
