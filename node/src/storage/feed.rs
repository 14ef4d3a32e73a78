//! Change feed of a partition: the changes after an lsn, in lsn order.
//!
//! Shape: a page merges the feed of the rows with the memtables. A change is (key, lsn, object). From a row
//! it has the whole object, from a memtable the join of its deltas. A reader that has the object as of some
//! lsn, and joins all later changes of the key, has the current object.
//! Source: docs/design/storage.md#change-feed.
//! Invariants: a page has no change above `StoreProgress::feed_limit`, so a reader that continues from `next`
//! misses nothing. Below `floor`, entries were removed, and the reader must compare digests instead.

use std::collections::BTreeMap;
use std::ops::Bound;

use shoal_protocol::id::Lsn;

use super::effect::{FeedId, FeedPage, FeedRequest};
use super::key::RowKey;
use super::memtable::{Memtable, MemtableEntry};
use super::memtables::Parts;
use super::rowset::{FeedRow, FeedRows};

/// Pending requests.
#[derive(Debug, Default)]
pub(super) struct Feeds {
    next: u64,
    running: BTreeMap<FeedId, FeedRequest>,
}

impl Feeds {
    pub(super) fn begin(&mut self, request: impl FnOnce(FeedId) -> FeedRequest) -> FeedRequest {
        let id = FeedId(self.next);
        self.next += 1;
        let request = request(id);
        self.running.insert(id, request.clone());
        request
    }

    pub(super) fn running(&self, id: FeedId) -> Option<&FeedRequest> {
        self.running.get(&id)
    }

    pub(super) fn finish(&mut self, id: FeedId) {
        self.running.remove(&id);
    }

    pub(super) fn clear(&mut self) {
        self.running.clear();
    }
}

/// Builds the page from `read` and the memtables, with changes up to `limit`.
pub(super) fn join_feed(request: &FeedRequest, read: FeedRows, memtables: Parts<&Memtable>, limit: Lsn) -> FeedPage {
    // If the page of rows is unfinished, later rows were not read yet.
    let horizon = if read.finished { limit } else { read.through.min(limit) };
    let mut changes: BTreeMap<Lsn, FeedChange<'_>> = BTreeMap::new();
    for memtable in memtables.into_iter().flatten() {
        // One more than fits, which shows that the page is unfinished.
        let held = memtable.changes(request.partition, request.after, request.rows_max + 1);
        changes.extend(held.into_iter().map(|(key, entry)| (entry.lsn, FeedChange::Held(key, entry))));
    }
    // A row that was just flushed is still in a memtable, with the same lsn. The row has the whole object, so
    // it wins.
    changes.extend(read.rows.into_iter().map(|change| (change.lsn, FeedChange::Row(change))));

    let next = horizon.max(request.after);
    let mut page = FeedPage { changes: Vec::new(), damaged: read.damaged, next, floor: read.floor, finished: true };
    let mut bytes = 0;
    for (_, change) in changes.range((Bound::Excluded(request.after), Bound::Included(page.next))) {
        if page.changes.len() >= request.rows_max || bytes >= request.bytes_max {
            page.finished = false;
            break;
        }
        let change = change.encode();
        bytes += change.object.len();
        page.changes.push(change);
    }

    page.finished &= horizon == limit;
    if let Some(last) = page.changes.last().filter(|_| !page.finished) {
        page.next = last.lsn;
    }
    page
}

enum FeedChange<'a> {
    Row(FeedRow),
    Held(&'a RowKey, &'a MemtableEntry),
}

impl FeedChange<'_> {
    fn encode(&self) -> FeedRow {
        match self {
            Self::Row(change) => change.clone(),
            Self::Held(key, entry) => {
                FeedRow { key: (*key).clone(), lsn: entry.lsn, object: entry.encoded().into_owned().into() }
            }
        }
    }
}
