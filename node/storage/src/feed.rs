//! Change feed of a partition: the changes after an lsn, in lsn order.
//!
//! Watches, hinted handoff and incremental backups use it to find what has changed without reading
//! all rows.
//!
//! Shape: a page merges the feed of the rows with the memtables. A change is (key, lsn, object).
//! From a row it has the whole object, from a memtable the join of its deltas. A reader that has
//! the object as of some lsn, and joins all later changes of the key, has the current object.
//! Source: docs/design/storage.md#change-feed.
//! Invariants: a page has no change above `Store::feed_limit`, or `Store::watch_limit` for a watch,
//! so a reader that continues from `next` misses nothing. (A page of keys goes on to
//! `Store::feed_end`.) Below `floor`, entries were removed (a *gap*), and the reader must compare
//! digests instead.

mod hidden;
pub(crate) mod intents;
pub(crate) mod watching;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::Object;

use crate::effect::{FeedContent, FeedId, FeedPage, FeedRequest, RepairEvent, StoreEvent};
use crate::key::{RowKey, partition_bounds};
use crate::memtable::pair::Parts;
use crate::memtable::{Memtable, MemtableEntry};
use crate::read::freshness::{Committed, Freshness};
use crate::rowset::{FeedRow, FeedRows};

/// Pending requests.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    next: u64,
    running: BTreeMap<FeedId, (FeedRequest, Freshness)>,
    /// Pages that wait until an lsn is synced.
    held: Vec<(Lsn, FeedId, FeedPage)>,
}

impl Feeds {
    pub(crate) fn begin(&mut self, request: impl FnOnce(FeedId) -> FeedRequest) -> FeedRequest {
        let id = FeedId(self.next);
        self.next += 1;
        let request = request(id);
        self.running.insert(id, (request.clone(), Freshness::default()));
        request
    }

    pub(crate) fn running(&mut self, id: FeedId) -> Option<(&FeedRequest, &mut Freshness)> {
        self.running.get_mut(&id).map(|(request, freshness)| (&*request, freshness))
    }

    pub(crate) fn is_reading(&self) -> bool {
        !self.running.is_empty()
    }

    pub(crate) fn is_repeating(&self) -> bool {
        self.running.values().any(|(_, freshness)| freshness.is_repeated())
    }

    pub(crate) fn touch(&mut self, committed: &Committed<'_>) {
        for (request, freshness) in self.running.values_mut() {
            freshness.touch(committed.has_between(partition_bounds(request.partition)));
        }
    }

    pub(crate) fn finish(&mut self, id: FeedId) {
        self.running.remove(&id);
    }

    pub(crate) fn hold(&mut self, until: Lsn, id: FeedId, page: FeedPage) {
        self.held.push((until, id, page));
    }

    /// Removes and returns the pages that have waited for `synced`.
    pub(crate) fn release(&mut self, synced: Lsn) -> impl Iterator<Item = StoreEvent> {
        let released = self.held.extract_if(.., move |(until, ..)| *until <= synced);
        released.map(|(_, id, page)| StoreEvent::Repair(RepairEvent::Feed { id, page }))
    }

    pub(crate) fn clear(&mut self) {
        self.held.clear();
        self.running.clear();
    }
}

/// Builds the page from `read` and the memtables, with changes up to `limit`.
pub(crate) fn join_feed(
    request: &FeedRequest,
    read: FeedRows,
    memtables: Parts<&Memtable>,
    limit: Lsn,
) -> FeedPage {
    // If the page of rows is unfinished, later rows were not read yet.
    let horizon = if read.finished { limit } else { read.through.min(limit) };
    let mut changes: BTreeMap<Lsn, FeedChange<'_>> = BTreeMap::new();
    for memtable in memtables.into_iter().flatten() {
        // One more than fits, which shows that the page is unfinished.
        let held = memtable.changes(request.partition, request.after, request.rows_max + 1);
        changes
            .extend(held.into_iter().map(|(key, entry)| (entry.lsn, FeedChange::Held(key, entry))));
    }
    // A row that was just flushed is still in a memtable, with the same lsn. The row has the whole
    // object, so it wins.
    changes.extend(read.rows.into_iter().map(|change| (change.lsn, FeedChange::Row(change))));

    let next = horizon.max(request.after);
    let mut page = FeedPage {
        changes: Vec::new(),
        damaged: read.damaged,
        next,
        limit,
        floor: read.floor,
        finished: true,
    };
    let mut bytes = 0;
    for (_, change) in changes.range((Bound::Excluded(request.after), Bound::Included(page.next))) {
        if page.changes.len() >= request.rows_max || bytes >= request.bytes_max {
            page.finished = false;
            break;
        }
        let change = match change {
            FeedChange::Row(change) => change.clone(),
            FeedChange::Held(key, entry) => {
                let object = if request.content != FeedContent::Objects {
                    Bytes::new()
                } else if entry.has_oversized_encoding() {
                    // The entry is too large to encode. Report a gap instead: the reader then
                    // compares digests, which gets it the whole object.
                    page.floor = page.floor.max(entry.lsn);
                    Object::default().encode()
                } else {
                    entry.encoded().into_owned().into()
                };
                FeedRow { key: (*key).clone(), lsn: entry.lsn, object }
            }
        };
        bytes += change.key.as_bytes().len() + change.object.len();
        page.changes.push(change);
    }

    if let Some(last) = page.changes.last().filter(|_| !page.finished) {
        page.next = last.lsn;
    }
    page.finished &= horizon == limit;
    page
}

enum FeedChange<'a> {
    Row(FeedRow),
    Held(&'a RowKey, &'a MemtableEntry),
}
