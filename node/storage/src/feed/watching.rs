//! Watches: waiting for the next change of a key, a collection, or a subtree or a keyspace in one
//! partition.
//!
//! Shape: a watch reads the change feed of its partition after an lsn. If there is no change of its
//! key or collection, it sleeps until a matching delta is joined, and reads the feed again once
//! that delta is synced. So an idle watch costs no reads, and nothing for the deltas of other
//! places. A delta visits only the watches that sleep, because its writer pays for that time. A
//! watch ends with the first changes that it finds. A scope is still followed for a while after an
//! idle watch has ended, so that its renewal needs no read either. An ingestion can wait for a long
//! flush, so it holds back only the watches of its own rows.
//! Invariants: reported changes are synced; the report has all changes of the place between the
//! requested lsn and `through`, except `hidden` ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use shoal_protocol::address::Place;
use shoal_protocol::id::{Lsn, Partition, Tenant};

use super::hidden::HiddenChanges;
use crate::Store;
use crate::effect::{FeedContent, FeedId, FeedPage, FeedRequest, StoreEffect, StoreEvent};
use crate::key::{RowKey, subtree_prefixes, subtree_scope};
use crate::rowset::IngestRow;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchId {
    partition: Partition,
    number: u64,
}

/// A watch for a change after the lsn `after`.
#[derive(Clone, Copy, Debug)]
pub struct NewWatch<'a> {
    pub partition: Partition,
    /// A key; its whole collection if the key is empty; the keyspace if the collection is empty,
    /// too.
    pub place: &'a Place,
    /// Whether the collections below that of `place` count, too.
    pub below: bool,
    pub after: Lsn,
    pub tenant: Option<Tenant>,
    /// Whether to wait if there is no change yet. Otherwise the watch ends when it has read the
    /// feed.
    pub waits: bool,
}

/// Result of a watch, which has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The id that `watch` returned.
    pub id: WatchId,
    /// The changed keys, each with the lsn of its last change.
    pub keys: Vec<(RowKey, Lsn)>,
    /// The feed was read up to here.
    pub through: Lsn,
    /// Whether changes after the requested lsn may be missing because the feed was trimmed, or a
    /// changed row was removed.
    pub is_gap: bool,
    /// Whether the feed goes on after `through`.
    pub has_more: bool,
}

#[derive(Debug, Default)]
pub(crate) struct FeedWatches {
    next: u64,
    by_id: BTreeMap<WatchId, FeedWatch>,
    by_scope: BTreeMap<Vec<u8>, ScopeWatches>,
    /// The scopes of the watches that were last ended in their sleep, oldest first. Each still
    /// counts in `by_scope`.
    lingering: VecDeque<Vec<u8>>,
    /// Watches that will read their feed once it is complete up to an lsn.
    due: BTreeSet<(Lsn, WatchId)>,
    /// Entries of `due` that wait for an ingestion.
    held_back: Vec<(Lsn, WatchId)>,
    /// The rows of each running ingestion, oldest first. Keys and lsns ascend within each.
    ingesting: VecDeque<Arc<[IngestRow]>>,
    /// Watches that can read now. The tenants are served round robin.
    ready: BTreeMap<Option<Tenant>, ReadyWatches>,
    last_tenant: Option<Tenant>,
    reading: BTreeMap<FeedId, WatchId>,
    pub(crate) hidden: HiddenChanges,
}

/// The watches of one keyspace, subtree, collection or key.
#[derive(Debug)]
struct ScopeWatches {
    count: usize,
    asleep: BTreeSet<WatchId>,
    /// Lsn of the last matching delta since the first of these watches began.
    joined: Lsn,
    /// The end of the feed at that time.
    since: Lsn,
}

/// The watches of one tenant that can read now.
#[derive(Debug, Default)]
struct ReadyWatches {
    /// Each watch with the lsn after which it reads.
    by_cursor: BTreeSet<(Lsn, WatchId)>,
    /// The same watches by partition, in the order in which they came. Entries that are not in
    /// `by_cursor` are outdated.
    queues: BTreeMap<Partition, VecDeque<(Lsn, WatchId)>>,
    /// The partition whose queue had the last turn.
    last_queue: Option<Partition>,
    are_queues_next: bool,
}

#[derive(Debug)]
struct FeedWatch {
    waits: bool,
    tenant: Option<Tenant>,
    /// The watched keyspace, subtree, collection or key, as one of `RowKey::all_scopes`.
    scope: Vec<u8>,
    /// There was no matching change between the requested lsn and this one.
    through: Lsn,
    /// An upper bound of the lsns of matching deltas when the watch began.
    joined: Lsn,
}

impl FeedWatches {
    /// Wakes the watches of a delta that was joined or will be ingested.
    pub(crate) fn joined(&mut self, key: &RowKey, lsn: Lsn) {
        if self.by_id.is_empty() {
            return;
        }
        for scope in key.all_scopes() {
            let Some(watches) = self.by_scope.get_mut(scope) else { continue };
            watches.joined = lsn;
            for id in std::mem::take(&mut watches.asleep) {
                let Some(watch) = self.by_id.get_mut(&id) else { continue };
                watch.through = watch.through.max(Lsn(lsn.0 - 1));
                self.due.insert((lsn, id));
            }
        }
    }

    /// Notes rows that have got their lsns, and are not in the feed yet.
    pub(crate) fn ingest(&mut self, rows: &Arc<[IngestRow]>) {
        for row in rows.iter() {
            self.joined(&row.key, row.lsn);
        }
        self.ingesting.push_back(Arc::clone(rows));
    }

    /// Notes that the oldest ingestion is in the feed.
    pub(crate) fn ingested(&mut self) {
        if let Some(rows) = self.ingesting.pop_front() {
            for row in rows.iter() {
                self.hidden.reveal(&row.key);
            }
        }
        self.due.extend(self.held_back.drain(..));
    }

    /// Returns the lowest lsn of the rows in `scope` that are being ingested.
    fn first_ingesting(&self, scope: &[u8]) -> Option<Lsn> {
        self.ingesting.iter().find_map(|rows| {
            let first_from = |start: &[u8]| {
                let first = rows.get(rows.partition_point(|row| row.key.as_bytes() < start))?;
                first.key.is_in(scope).then_some(first.lsn)
            };
            // Other collections lie between the parts of a subtree.
            first_from(scope)
                .or_else(|| subtree_prefixes(scope).iter().find_map(|start| first_from(&start[..])))
        })
    }

    /// Returns the lsn up to which the feed has all changes in `scope`, if the WAL is complete up
    /// to `synced`.
    fn limit(&self, scope: &[u8], synced: Lsn) -> Lsn {
        self.first_ingesting(scope).map_or(synced, |first| synced.min(Lsn(first.0 - 1)))
    }

    /// Returns the lsn up to which a page may go, if a watch has asked for that page.
    pub(crate) fn page_limit(&self, feed: FeedId, synced: Lsn) -> Option<Lsn> {
        Some(self.limit(&self.by_id.get(self.reading.get(&feed)?)?.scope, synced))
    }

    /// Drops a page whose watch has ended. Returns whether `feed` is such a page.
    pub(crate) fn drop_orphan(&mut self, feed: FeedId) -> bool {
        let is_orphan = self.reading.get(&feed).is_some_and(|id| !self.by_id.contains_key(id));
        is_orphan && self.reading.remove(&feed).is_some()
    }

    /// Drops all watches after the engine has failed.
    pub(crate) fn clear(&mut self) {
        *self = Self { next: self.next, ..Self::default() };
    }

    /// Adds a watch, which reads its feed once that is complete up to `joined`, unless it can have
    /// missed nothing.
    fn add(&mut self, request: NewWatch<'_>, joined: Lsn, feed_end: Lsn) -> WatchId {
        let NewWatch { partition, place, below, after, tenant, waits } = request;
        let id = WatchId { partition, number: self.next };
        self.next += 1;
        let scope = scope_of(partition, place, below);
        let first =
            ScopeWatches { count: 0, asleep: BTreeSet::new(), joined: Lsn(0), since: feed_end };
        let scope_watches = self.by_scope.entry(scope.clone()).or_insert(first);
        scope_watches.count += 1;

        // If the scope was followed since before `after` and has had no delta, the feed has nothing
        // for this watch.
        if waits && scope_watches.since.max(scope_watches.joined) <= after {
            scope_watches.asleep.insert(id);
        } else {
            self.due.insert((joined, id));
        }
        self.by_id.insert(id, FeedWatch { waits, tenant, scope, through: after, joined });
        id
    }

    /// Ends a watch, and returns how far it has read.
    fn remove(&mut self, id: WatchId) -> Option<Lsn> {
        let watch = self.by_id.remove(&id)?;
        if let Some(ready) = self.ready.get_mut(&watch.tenant) {
            ready.by_cursor.remove(&(watch.through, id));
        }
        if self.by_id.is_empty() {
            // Deltas are not followed any more.
            (self.by_scope, self.lingering) = Default::default();
        } else if self.by_scope.get_mut(&watch.scope)?.asleep.remove(&id) {
            if self.lingering.len() == LINGERING_MAX
                && let Some(oldest) = self.lingering.pop_front()
            {
                self.release(&oldest);
            }
            self.lingering.push_back(watch.scope);
        } else {
            self.release(&watch.scope);
        }
        Some(watch.through)
    }

    fn release(&mut self, scope: &[u8]) {
        let Some(scope_watches) = self.by_scope.get_mut(scope) else { return };
        scope_watches.count -= 1;
        if scope_watches.count == 0 {
            self.by_scope.remove(scope);
        }
    }

    fn is_asleep(&self, id: WatchId) -> bool {
        let scope_watches = self.by_id.get(&id).and_then(|watch| self.by_scope.get(&watch.scope));
        scope_watches.is_some_and(|scope_watches| scope_watches.asleep.contains(&id))
    }

    /// Returns the watch that reads next, if the WAL is complete up to `synced`.
    fn take_next(&mut self, synced: Lsn) -> Option<WatchId> {
        // Watches whose delta is synced now become ready, unless an ingestion still holds back
        // their feed.
        while let Some((lsn, id)) = self.due.first().copied().filter(|(lsn, _)| *lsn <= synced) {
            self.due.pop_first();
            if self.by_id.get(&id).is_some_and(|watch| self.limit(&watch.scope, synced) < lsn) {
                self.held_back.push((lsn, id));
            } else {
                self.make_ready(id);
            }
        }

        // Serve the tenants round robin.
        loop {
            let later = (Bound::Excluded(self.last_tenant), Bound::Unbounded);
            self.last_tenant =
                *self.ready.range(later).next().or_else(|| self.ready.first_key_value())?.0;
            match self.ready.get_mut(&self.last_tenant)?.take_next() {
                Some(id) => return Some(id),
                None => self.ready.remove(&self.last_tenant),
            };
        }
    }

    fn make_ready(&mut self, id: WatchId) {
        let Some((tenant, entry)) =
            self.by_id.get(&id).map(|watch| (watch.tenant, (watch.through, id)))
        else {
            return;
        };
        let ready = self.ready.entry(tenant).or_default();
        if ready.by_cursor.insert(entry) {
            ready.queues.entry(id.partition).or_default().push_back(entry);
        }
    }

    /// Checks a page of the feed for a watch. Returns its result, or `None` if the watch continues.
    fn read(&mut self, id: WatchId, page: &FeedPage) -> Option<Changed> {
        let watch = self.by_id.get_mut(&id)?;
        let is_gap = page.floor > watch.through;
        let changes = page.changes.iter().filter(|change| change.key.is_in(&watch.scope));
        let mut keys: Vec<(RowKey, Lsn)> =
            changes.map(|change| (change.key.clone(), change.lsn)).collect();
        self.hidden.filter(&watch.scope, watch.through, &mut keys);
        let scope_watches = self.by_scope.get_mut(&watch.scope)?;
        let joined = watch.joined.max(scope_watches.joined);
        if is_gap || !keys.is_empty() || (!watch.waits && page.finished && joined <= page.next) {
            self.remove(id);
            return Some(Changed {
                id,
                keys,
                through: page.next,
                is_gap,
                has_more: !page.finished,
            });
        }

        if page.finished && joined > page.next {
            // An unsynced delta hides an earlier delta of the same key. After a crash only the
            // earlier one may be left, so this part of the feed must be read again.
            self.due.insert((joined, id));
            return None;
        }
        watch.through = page.next;
        if page.finished {
            scope_watches.asleep.insert(id);
        } else {
            self.make_ready(id);
        }
        None
    }
}

impl ReadyWatches {
    /// Removes and returns the watch that reads next. The watch with the latest cursor has least to
    /// read, so it gets every second turn. The other turns go from partition to partition, so that
    /// no watch starves.
    fn take_next(&mut self) -> Option<WatchId> {
        self.are_queues_next = !self.are_queues_next;
        let next =
            if self.are_queues_next { self.take_queued() } else { self.by_cursor.pop_last() };
        next.map(|(_, id)| id)
    }

    /// Removes and returns the first ready watch of the next partition.
    fn take_queued(&mut self) -> Option<(Lsn, WatchId)> {
        loop {
            let later =
                (self.last_queue.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
            let (&partition, _) =
                self.queues.range(later).next().or_else(|| self.queues.first_key_value())?;
            self.last_queue = Some(partition);

            let queue = self.queues.get_mut(&partition)?;
            let first =
                std::iter::from_fn(|| queue.pop_front()).find(|entry| self.by_cursor.remove(entry));
            if queue.is_empty() {
                self.queues.remove(&partition);
            }
            if first.is_some() {
                return first;
            }
        }
    }
}

impl Store {
    /// Waits for a change. `StoreEvent::Changed` follows once.
    pub fn watch(&mut self, request: NewWatch<'_>, out: &mut Vec<StoreEffect>) -> WatchId {
        // Deltas that are joined but not synced yet would be missing in a page read now, so wait
        // for them.
        let is_ingesting = self
            .watches
            .first_ingesting(&scope_of(request.partition, request.place, request.below))
            .is_some();
        let joined = if is_ingesting { self.progress.given() } else { self.progress.visible() };
        let id = self.watches.add(request, joined, self.feed_end());
        self.read_for_watches(out);
        id
    }

    /// Ends a watch. Returns the lsn up to which it found no change.
    pub fn unwatch(&mut self, id: WatchId) -> Option<Lsn> {
        let is_asleep = self.watches.is_asleep(id);
        let through = self.watches.remove(id)?;
        Some(if is_asleep { through.max(self.synced()) } else { through })
    }

    /// Returns the lsn up to which all changes of a watched place are synced and in the feed.
    #[must_use]
    pub fn watch_limit(&self, partition: Partition, place: &Place, below: bool) -> Lsn {
        self.watches.limit(&scope_of(partition, place, below), self.synced())
    }

    /// Returns the lsn up to which everything is synced and in the feeds.
    #[must_use]
    pub fn feed_limit(&self) -> Lsn {
        self.progress.feed_limit().min(self.leases.lsn_limit())
    }

    /// Returns the last lsn of any change, synced or not.
    #[must_use]
    pub fn feed_end(&self) -> Lsn {
        self.progress.given().max(self.progress.durable())
    }

    /// Starts to read the feeds that are complete enough. Only a few are read at a time, so that
    /// other reads can run.
    pub(crate) fn read_for_watches(&mut self, out: &mut Vec<StoreEffect>) {
        let synced = self.synced();
        while self.watches.reading.len() < READING_MAX {
            let Some(id) = self.watches.take_next(synced) else { return };
            let Some(watch) = self.watches.by_id.get(&id) else { continue };
            let request = FeedRequest {
                id: FeedId(0),
                partition: id.partition,
                after: watch.through,
                rows_max: KEYS_MAX,
                bytes_max: PAGE_BYTES,
                content: FeedContent::Watched { scope: watch.scope.clone() },
            };
            let feed = self.feed(request, out);
            self.watches.reading.insert(feed, id);
        }
    }

    /// Passes a page to the watch that requested it. Returns false if the page was not for a watch.
    pub(crate) fn read_for_watch(
        &mut self,
        feed: FeedId,
        page: &FeedPage,
        events: &mut Vec<StoreEvent>,
    ) -> bool {
        let Some(id) = self.watches.reading.remove(&feed) else { return false };
        events.extend(self.watches.read(id, page).map(StoreEvent::Changed));
        true
    }
}

/// Returns the one of `RowKey::all_scopes` that a watch of `place` covers.
fn scope_of(partition: Partition, place: &Place, below: bool) -> Vec<u8> {
    let key = RowKey::new(partition, place);
    let [keyspace, _, whole] = key.scopes();
    if below {
        return subtree_scope(keyspace, &place.collection);
    }
    if place.collection.is_empty() && place.key.is_empty() { keyspace } else { whole }.to_vec()
}

/// Most scopes that are followed without a watch. Guess: the watches that a store renews in a
/// quarter of a second. More cost memory; with fewer, more renewals must read the feed.
const LINGERING_MAX: usize = if cfg!(test) { 4 } else { 1_024 };
/// Most pages read at once for watches.
const READING_MAX: usize = 2;
/// Most changes in a page, and so in one report.
const KEYS_MAX: usize = 256;
/// Bytes of keys after which a page ends, including those of other places. Guess: a few
/// milliseconds of reading. Larger pages keep other watches waiting; smaller ones need more reads
/// to catch up.
const PAGE_BYTES: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};

    use super::*;

    /// Adds a watch that is due and reads after `through`. Each thousand of numbers belongs to one
    /// tenant.
    fn add(watches: &mut FeedWatches, index: u16, number: u64, through: u64) {
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index };
        let place = &place("c", "");
        let tenant = Some(Tenant::of(number / 1_000));
        watches.next = number;
        watches.add(
            NewWatch { partition, place, below: false, after: Lsn(through), tenant, waits: true },
            Lsn(9),
            Lsn(9),
        );
    }

    fn place(collection: &'static str, key: &'static str) -> Place {
        Place { keyspace: KeyspaceId(1), collection: collection.into(), key: key.into() }
    }

    fn empty_page(next: u64) -> FeedPage {
        let changes = Vec::new();
        let damaged = Vec::new();
        let next = Lsn(next);
        FeedPage { changes, damaged, next, limit: next, floor: Lsn(0), finished: true }
    }

    #[test]
    fn a_delta_touches_only_the_watches_of_its_key_its_collection_and_its_keyspace() {
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 1 };
        let mut watches = FeedWatches::default();
        let places = [
            place("c", "key"),
            place("c", ""),
            place("", ""),
            place("c", "k"),
            place("cc", ""),
            place("", "key"),
        ];
        let ids = places.each_ref().map(|place| {
            watches.add(
                NewWatch {
                    partition,
                    place,
                    below: false,
                    after: Lsn(0),
                    tenant: None,
                    waits: true,
                },
                Lsn(1),
                Lsn(1),
            )
        });

        while let Some(id) = watches.take_next(Lsn(1)) {
            assert_eq!(watches.read(id, &empty_page(1)), None);
        }

        watches.joined(&RowKey::new(partition, &places[0]), Lsn(2));
        assert_eq!(ids.map(|id| watches.is_asleep(id)), [false, false, false, true, true, true]);
        assert!(ids.iter().all(|id| watches.remove(*id).is_some()));
        assert!(watches.by_scope.is_empty());
    }

    #[test]
    fn a_watch_that_was_awake_during_a_delta_does_not_sleep_before_it_has_read_that_delta() {
        let mut watches = FeedWatches::default();
        add(&mut watches, 1, 0, 8);
        let id = watches.take_next(Lsn(9)).unwrap();
        watches.joined(&RowKey::new(id.partition, &place("c", "key")), Lsn(10));

        assert_eq!(watches.read(id, &empty_page(9)), None);
        assert_eq!([9, 10].map(|synced| watches.take_next(Lsn(synced))), [None, Some(id)]);
    }

    #[test]
    fn many_new_watches_starve_neither_a_current_watch_nor_a_lagging_one_of_another_partition() {
        let mut watches = FeedWatches::default();
        add(&mut watches, 1, 0, 8);
        add(&mut watches, 2, 1, 0);
        add(&mut watches, 3, 2, 8);
        for number in 3..100 {
            add(&mut watches, 3, number, 1);
        }
        add(&mut watches, 3, 100, 7);

        let order: Vec<u64> =
            std::iter::from_fn(|| watches.take_next(Lsn(9))).map(|id| id.number).collect();
        assert_eq!((&order[..4], order.len()), (&[0, 2, 1, 100][..], 101));
    }

    #[test]
    fn the_watches_of_one_principal_hold_up_that_of_another_for_one_iteration_only() {
        let mut watches = FeedWatches::default();
        for number in 0..999 {
            add(&mut watches, 1, number, 8 * (number % 2));
        }
        add(&mut watches, 1, 1_000, 4);
        assert!(
            std::iter::from_fn(|| watches.take_next(Lsn(9))).take(2).any(|id| id.number == 1_000)
        );
    }

    #[test]
    fn a_renewed_watch_reads_the_feed_only_if_its_place_may_have_changed() {
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 1 };
        let reads = |watches: &mut FeedWatches, collection, after, end| {
            let request = NewWatch {
                partition,
                place: &place(collection, ""),
                below: false,
                after: Lsn(after),
                tenant: None,
                waits: true,
            };
            let id = watches.add(request, Lsn(end), Lsn(end));
            let reads = watches.take_next(Lsn(end)) == Some(id);
            watches.remove(id);
            reads
        };
        let watches = &mut FeedWatches::default();
        add(watches, 2, 0, 9);

        assert!(reads(watches, "a", 8, 9) && !reads(watches, "a", 9, 9));
        watches.joined(&RowKey::new(partition, &place("b", "key")), Lsn(10));
        assert!(!reads(watches, "a", 9, 10));
        watches.joined(&RowKey::new(partition, &place("a", "key")), Lsn(11));
        assert!(reads(watches, "a", 10, 11));

        assert!((0..LINGERING_MAX).all(|_| !reads(watches, "b", 11, 11)));
        assert_eq!(watches.by_scope.len(), 2);
    }
}
