//! Operations of a store for repair: change feed, digests, verification, and bulk loading.
//!
//! Sources: docs/design/storage.md#merkle-tree, docs/design/storage.md#change-feed.
//! Invariants: a feed shows only synced changes; digests describe exactly the rows, so a caller
//! first flushes the memtables.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use shoal_protocol::id::Lsn;

use super::cuts::TreeResult;
use crate::Store;
use crate::effect::{
    FeedContent, FeedId, FeedPage, FeedRequest, Ingest, IngestId, ReadEffect, RepairEvent,
    RowsEffect, ScanId, ScanRequest, StoreEffect, StoreEvent,
};
use crate::feed::join_feed;
use crate::hint::all_hints;
use crate::key::{Extent, RowKey};
use crate::rowset::{FeedRows, IngestRow, WriteVolume};

impl Store {
    /// Reads the changes of a partition after an lsn. `RepairEvent::Feed` follows with this id.
    pub fn feed(&mut self, wanted: FeedRequest, out: &mut Vec<StoreEffect>) -> FeedId {
        let request =
            self.feeds.begin(|id| FeedRequest { id, rows_max: wanted.rows_max.max(1), ..wanted });
        let id = request.id;
        if self.progress.serving {
            out.push(StoreEffect::Reads(ReadEffect::Feed(request)));
        }
        id
    }

    /// Lists the partitions that have rows. `RepairEvent::Partitions` follows.
    pub fn list_partitions(&self, out: &mut Vec<StoreEffect>) {
        if self.progress.serving {
            out.push(StoreEffect::Reads(ReadEffect::Partitions));
        }
    }

    /// Joins canonical objects, in row order, into the rows without writing them to the WAL. They
    /// are durable and visible when `RepairEvent::Ingested` follows with this id. After a failure
    /// before that, any part of them may be stored. Returns `None` while the store does not serve
    /// or the digest key is not set.
    pub fn ingest(
        &mut self,
        rows: Vec<(RowKey, Bytes)>,
        out: &mut Vec<StoreEffect>,
    ) -> Option<IngestId> {
        let digest_key = self.rules.digest_key.clone().filter(|_| self.progress.serving)?;
        let id = IngestId(self.ingests_count);
        self.ingests_count += 1;
        let rows: Arc<[_]> = rows
            .into_iter()
            .map(|(key, object)| IngestRow { key, object, lsn: self.leases.lsn() })
            .collect();
        if let (Some(first), Some(last)) = (rows.first(), rows.last()) {
            self.progress.ingest(first.lsn, last.lsn);
        }
        for row in &*rows {
            self.intents.raise(&row.key, row.lsn);
        }
        self.watches.ingest(&rows);
        self.renew_leases(out);
        let lww = Arc::clone(&self.rules.lww);
        out.push(StoreEffect::Rows(RowsEffect::Ingest(Ingest {
            id,
            rows,
            lww,
            no_dictionary: Arc::clone(&self.rules.no_dictionary),
            indexes: Arc::clone(&self.rules.indexes),
            digest_key,
            free_space: self.free_space,
        })));
        Some(id)
    }

    /// Reads a page of all hints kept here, for any node. `StoreEvent::Scanned` follows with this
    /// id.
    pub fn scan_hints(&mut self, after: Option<&RowKey>, out: &mut Vec<StoreEffect>) -> ScanId {
        let mut range = all_hints();
        if let Some(after) = after {
            range.from = Bound::Excluded(Bytes::copy_from_slice(after.as_bytes()));
        }
        let rows_max = HINTS_ROWS_MAX;
        let bytes_max = HINTS_BYTES_MAX;
        let request =
            self.scans.begin(|id| ScanRequest { id, range, reverse: false, rows_max, bytes_max });
        let id = request.id;
        if self.progress.serving {
            out.push(StoreEffect::Reads(ReadEffect::Scan(request)));
        }
        id
    }

    /// Returns the bytes written to the rows so far, and to the WAL since it was last opened.
    #[must_use]
    pub fn written(&self) -> (WriteVolume, u64) {
        (self.written, self.memtables.wal_end())
    }

    /// Returns the highest lsn in use.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.leases.last_lsn()
    }

    pub(crate) fn feed_read(
        &mut self,
        id: FeedId,
        read: FeedRows,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        let end = self.feed_end();
        let limit = self.watches.page_limit(id, self.synced()).unwrap_or(self.feed_limit());
        let Some((request, freshness)) = self.feeds.running(id) else { return };
        if self.watches.drop_orphan(id) {
            return self.feeds.finish(id);
        }
        if freshness.must_repeat(read.at.is_behind(&self.progress.rows)) {
            out.push(StoreEffect::Reads(ReadEffect::Feed(request.clone())));
            return;
        }
        self.memtables.put_in_order(request.partition);
        if matches!(request.content, FeedContent::Keys { .. }) {
            let page = join_feed(request, read, self.memtables.tables(), end);
            let floor = if request.after > end { Lsn(u64::MAX) } else { page.floor };
            self.feeds.finish(id);
            // An unsynced delta hides an earlier one of its key, which a crash would bring back
            // behind the reader.
            self.feeds.hold(self.progress.visible(), id, FeedPage { floor, ..page });
            return events.extend(self.feeds.release(self.synced()));
        }
        let page = join_feed(request, read, self.memtables.tables(), limit);
        self.feeds.finish(id);
        if !page.damaged.is_empty() {
            events.push(StoreEvent::Damaged { keys: page.damaged.clone() });
        }
        if !self.read_for_watch(id, &page, events) {
            events.push(StoreEvent::Repair(RepairEvent::Feed { id, page }));
        }
    }

    /// Passes on a result of the engine, and follows up the damage in it.
    pub(crate) fn pass_on(
        &mut self,
        event: RepairEvent,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        if let RepairEvent::Tree { result: TreeResult::Page { partition, suspects, .. }, .. } =
            &event
        {
            self.check_ranges(*partition, suspects.clone(), out);
        } else if let RepairEvent::Verified { partition, report } = &event {
            self.check_ranges(*partition, report.suspects.clone(), out);
            self.report_damaged(report.damaged_rows.clone(), events);
            for entry in report.lost_entries.iter() {
                self.rebuild_index(*partition, entry.clone(), out);
            }
            if report.next.is_none() && report.rows > 0 {
                // A sweep verifies row counts and dictionaries.
                self.sweeper.rows_changed();
            }
        } else if let RepairEvent::Quarantined { partition, .. } = &event {
            // The cache can hold a lost row as absent.
            self.cache.forget_extent(&Extent { partition: *partition, keyspace: None });
        }
        events.push(StoreEvent::Repair(event));
    }
}

/// Most rows in a page of hints.
const HINTS_ROWS_MAX: usize = 1_000;
/// Bytes after which a page of hints ends.
const HINTS_BYTES_MAX: usize = 1 << 20;
