//! Secondary indexes of a store: their definitions, and lookups.
//!
//! An index has one *entry* for each row and *term* (a value of the indexed field). The entries of
//! flushed rows are in the rows file. Those of deltas in the memtables are kept in memory, and are
//! called *postings*. A lookup returns the union of both.
//!
//! That works because a merge invents no value: each term of a merged object is a term of one of
//! its sides. So a write need not read its row. The union may name rows that no longer match, which
//! is harmless, because a query reads each row to decide. Sums and combinations of fields are the
//! exception, and need the whole row (`whole_rows`). A row whose terms are unknown or too many is
//! *wild*: every lookup names it.
//!
//! A *backfill* computes the postings of deltas that were in the memtables before their index, or
//! were replayed from the WAL.
//!
//! Source: docs/design/storage.md#indexes.
//! Invariants: a page names every row that had a term in one of its ranges throughout the
//! lookup, also if a write has moved it to another of them. It may name others. It leaves only when
//! the deltas that have shaped it are synced.

pub(crate) mod entry;
pub(crate) mod first;
pub(crate) mod postings;
mod skip_scan;
mod whole_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::id::{IndexId, KeyspaceId, Lsn, Partition};
use shoal_protocol::index::{
    IndexEntry, IndexPage, IndexProgress, IndexSpec, LOOKUP_COUNT_MAX, LookupRange, PeerLookup,
    WILD_COUNT_MAX,
};
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::Instant;

use self::entry::{EntryRange, Section};
use self::first::FirstEntries;
use self::postings::{EntrySet, search_set};
use self::skip_scan::SkipScan;
use self::whole_rows::WholeRows;
use crate::Store;
use crate::effect::{ReadEffect, StoreEffect, StoreEvent};
use crate::key::RowKey;

/// The indexes of all keyspaces that have any.
pub type Indexes = BTreeMap<KeyspaceId, IndexSpecs>;
/// The indexes of one keyspace.
pub type IndexSpecs = BTreeMap<IndexId, IndexSpec>;

/// Identifies a lookup of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LookupId(pub u64);

/// A request for a page of one or more indexes.
#[derive(Clone, Debug)]
pub struct LookupRequest {
    pub(crate) id: LookupId,
    /// Ascending.
    pub(crate) partitions: Vec<Partition>,
    /// A partition of the file that is being searched.
    pub(crate) partition: Partition,
    pub(crate) searches: Vec<IndexSearch>,
    pub(crate) found: Found,
    /// Whether some rows are wild only until they are read, or until their index is merged.
    is_unsettled: bool,
    /// The last delta that has changed the postings of the partitions.
    pub(crate) lsn: Lsn,
}

/// What a lookup asks of one index.
#[derive(Clone, Debug)]
pub(crate) struct IndexSearch {
    /// The section that is being searched.
    pub(crate) section: Section,
    /// The requested ranges in that section.
    pub(crate) ranges: Vec<EntryRange>,
    pub(crate) wild_ranges: Vec<EntryRange>,
    /// See `Section::wild_range`.
    lists_sums: bool,
    skip_scan: Option<SkipScan>,
}

/// The entries that a lookup has found so far, in all its indexes.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) requested: FirstEntries,
    pub(crate) wild: FirstEntries,
}

impl IndexSearch {
    /// Returns whether the search finds the collections of a subtree first.
    pub(crate) const fn is_skip_scan(&self) -> bool {
        self.skip_scan.is_some()
    }

    /// Prepares the search of a partition.
    pub(crate) fn move_to(&mut self, partition: Partition) {
        self.section.partition = partition;
        for range in self.ranges.iter_mut().chain(&mut self.wild_ranges) {
            range.move_to(partition);
        }
    }

    /// Searches a set of entries in all partitions of a lookup.
    fn search_memory(&mut self, lookup: &PeerLookup, entries: &EntrySet, found: &mut Found) {
        if entries.is_empty() {
            return;
        }
        for partition in lookup.each_partition() {
            self.move_to(partition);
            self.find_collections_in(entries, &mut found.wild);
            for range in &self.ranges {
                search_set(entries, range, &mut found.requested);
            }
            for range in &self.wild_ranges {
                search_set(entries, range, &mut found.wild);
            }
        }
    }
}

impl Found {
    fn new(lookup: &PeerLookup) -> Self {
        let count_max = lookup.entries_max.clamp(1, LOOKUP_COUNT_MAX) as usize;
        let requested = match &lookup.by_key {
            Some(by_key) => FirstEntries::by_key(count_max, lookup.reverse, by_key),
            None => FirstEntries::new(count_max, lookup.reverse),
        };
        Self { requested, wild: FirstEntries::new(WILD_COUNT_MAX, false) }
    }

    fn page(&self) -> IndexPage {
        let Self { requested, wild } = self;
        let searched_count = requested.searched_count();
        if requested.is_over_limit() {
            let (entries, rows) = Default::default();
            return IndexPage { entries, finished: true, wild: None, searched_count, rows };
        }
        let names = wild.decode().into_iter().map(|entry| (entry.collection, entry.key));
        IndexPage {
            entries: requested.decode(),
            finished: requested.has_all(),
            wild: wild.has_all().then(|| names.collect()),
            searched_count,
            rows: Vec::new(),
        }
    }
}

/// The result of a `LookupRequest`.
#[derive(Clone, Debug)]
pub struct LookedUp {
    pub(crate) request: LookupRequest,
    /// An error concerns the last partition that was searched.
    pub(crate) result: Result<(), LookupError>,
}

/// Why a rows file cannot name all keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LookupError {
    Unbuilt,
    /// Rows may be missing, and their entries with them.
    Quarantined,
    /// There is a damaged entry beside this key.
    CorruptKey(Vec<u8>),
}

/// The size of an index, and the progress of its build.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexStats {
    /// Rows of the keyspace.
    pub rows_count: u64,
    /// An estimate of the rows that the build has not passed. It is 0 only if the index is built.
    pub rows_left: u64,
    pub entries: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Whether the only field of the index has had additions.
    pub has_sums: bool,
}

impl IndexStats {
    pub fn add(&mut self, other: &Self) {
        self.rows_count += other.rows_count;
        self.rows_left += other.rows_left;
        self.entries += other.entries;
        self.bytes += other.bytes;
        self.has_sums |= other.has_sums;
    }

    #[must_use]
    pub fn progress(&self) -> IndexProgress {
        let left =
            u8::try_from((100 * self.rows_left).div_ceil(self.rows_count.max(1))).unwrap_or(100);
        IndexProgress {
            percent: 100u8.saturating_sub(left),
            entries: self.entries,
            bytes: self.bytes,
        }
    }
}

/// The lookups of a store, and the indexes that are not ready for them.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    count: u64,
    /// Pages that wait for a sync.
    held: Vec<(Lsn, StoreEvent)>,
    /// The indexes that lack the postings of older deltas, after `backfilled`.
    backfilling: BTreeSet<(KeyspaceId, IndexId)>,
    backfilled: Option<RowKey>,
    backfill_at: Instant,
    /// `Postings::summed_count` at the last backfill.
    summed_count: usize,
    whole: WholeRows,
}

impl Lookups {
    pub(crate) fn release(&mut self, synced: Lsn, events: &mut Vec<StoreEvent>) {
        events.extend(self.held.extract_if(.., |(lsn, _)| *lsn <= synced).map(|(_, event)| event));
    }
}

impl Store {
    /// Sets the indexes. Sweeps build the new ones, and remove all others. Call it together with
    /// `set_lww`, because flushes and sweeps write the entries of the indexes that are set at that
    /// time.
    pub fn set_indexes(&mut self, indexes: &Arc<Indexes>) {
        if self.rules.indexes != *indexes {
            let before = ids(&self.rules.indexes);
            self.rules.indexes = Arc::clone(indexes);
            self.sweeper.rows_changed();
            self.sweeper.hurry();
            self.begin_backfill(&ids(indexes) - &before);
        }
    }

    /// Returns the state of an index: what the last sweep has found, and its postings.
    #[must_use]
    pub fn index_stats(&self, keyspace: KeyspaceId, index: IndexId) -> IndexStats {
        let mut stats =
            self.row_stats().indexes.get(&(keyspace, index)).copied().unwrap_or_else(|| {
                let rows_count =
                    self.row_stats().keyspaces.get(&keyspace).map_or(1, |counts| counts.rows());
                IndexStats { rows_count, rows_left: rows_count, ..IndexStats::default() }
            });
        stats.add(&self.memtables.postings.stats(keyspace, index));
        stats.rows_left += u64::from(
            self.lookups.backfilling.contains(&(keyspace, index))
                || self.lookups.whole.is_pending(keyspace, index),
        );
        stats
    }

    /// Reads a page of indexes. `StoreEvent::LookedUp` follows with the returned id.
    ///
    /// # Errors
    /// `NotIndexed`: an index is unknown, not built, or does not cover the collection. `Storage`:
    /// the engine has failed.
    pub fn look_up(
        &mut self,
        lookup: &PeerLookup,
        out: &mut Vec<StoreEffect>,
    ) -> Result<LookupId, Refusal> {
        let partition = lookup.each_partition().next().ok_or(Refusal::Malformed)?;
        if lookup.indexes.is_empty() {
            return Err(Refusal::Malformed);
        }
        if !self.progress.serving {
            return Err(Refusal::Storage);
        }

        // The postings of all indexes are read first, and then one snapshot of the file. A flush
        // moves entries only from the postings to the file, and so cannot hide one.
        let postings = &self.memtables.postings;
        let mut found = Found::new(lookup);
        let mut searches = Vec::new();
        let mut is_unsettled = false;
        for requested in &lookup.indexes {
            let section = Section { partition, keyspace: lookup.keyspace, index: requested.index };
            let mut search = self.begin_search(lookup, section, &requested.ranges, &mut found)?;
            search.search_memory(lookup, postings.entries(), &mut found);
            searches.push(search);
            is_unsettled |= self.lookups.whole.is_unsettled(lookup.keyspace, requested.index);
        }

        let mut partitions: Vec<Partition> = lookup.each_partition().collect();
        partitions.sort_unstable();
        let lsn = partitions.iter().map(|each| postings.last(*each)).max().unwrap_or_default();
        self.lookups.count += 1;
        let id = LookupId(self.lookups.count);
        let request =
            LookupRequest { id, partitions, partition, searches, found, is_unsettled, lsn };
        out.push(StoreEffect::Reads(ReadEffect::Lookup(Box::new(request))));
        Ok(id)
    }

    /// Checks one index of a lookup, and prepares its search.
    fn begin_search(
        &self,
        lookup: &PeerLookup,
        section: Section,
        ranges: &[LookupRange],
        found: &mut Found,
    ) -> Result<IndexSearch, Refusal> {
        let Section { keyspace, index, .. } = section;

        // Refuse unless the index is complete. Half an index would silently miss rows.
        let spec = self
            .rules
            .indexes
            .get(&keyspace)
            .and_then(|specs| specs.get(&index))
            .ok_or(Refusal::NotIndexed)?;
        if !spec.covers(&lookup.collection) || self.lookups.backfilling.contains(&(keyspace, index))
        {
            return Err(Refusal::NotIndexed);
        }

        let is_merged = self.lookups.whole.is_merged(keyspace, index);
        if spec.paths.len() > 1 && !is_merged {
            return Err(Refusal::NotIndexed);
        }

        let own = (!spec.across).then_some(&lookup.collection[..]);
        let skip_scan = (lookup.below && !spec.across)
            .then(|| SkipScan { root: lookup.collection.clone(), ranges: ranges.to_vec() });
        let mut search = IndexSearch {
            section,
            ranges: ranges.iter().map(|range| section.range(own, range)).collect(),
            wild_ranges: vec![section.wild_range(own, false)],
            lists_sums: false,
            skip_scan,
        };

        // Rows with early additions are wild, also if the index lists later ones.
        let early_sums = self.lookups.whole.early_sums(keyspace, index);
        if let Some(marks) = early_sums {
            search.search_memory(lookup, marks, found);
        }
        search.lists_sums = is_merged || early_sums.is_some();
        search.wild_ranges = vec![search.section.wild_range(own, search.lists_sums)];
        Ok(search)
    }

    pub(crate) fn looked_up(
        &mut self,
        done: LookedUp,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        let LookedUp { request, result } = done;
        if result.is_ok() && self.is_mostly_stale(&request) {
            self.sweeper.want_flush();
        }
        let page = result.map(|()| request.found.page()).map_err(|error| match error {
            LookupError::Unbuilt | LookupError::Quarantined => Refusal::NotIndexed,
            LookupError::CorruptKey(key) => {
                self.rebuild_index(request.partition, key, out);
                Refusal::NotIndexed
            }
        });

        // There are too many wild rows, but some are wild only for now. Treat the index as not
        // ready.
        let page = page.and_then(|page| {
            if !request.found.wild.has_all() && request.is_unsettled {
                Err(Refusal::NotIndexed)
            } else {
                Ok(page)
            }
        });
        self.lookups.held.push((request.lsn, StoreEvent::LookedUp { id: request.id, page }));
        self.lookups.release(self.synced(), events);
    }

    /// Returns whether a flush would probably remove most entries of a page, as at the head of a
    /// queue.
    fn is_mostly_stale(&self, request: &LookupRequest) -> bool {
        let row_of = |(order, whole): (&Vec<u8>, &Vec<u8>)| {
            let section = Section::of(whole)?;
            let IndexEntry { collection, key, .. } = entry::decode(order)?;
            Some(RowKey::new(
                section.partition,
                &Place { keyspace: section.keyspace, collection, key },
            ))
        };
        let first = request.found.requested.iter().take(2 * STALE_COUNT);
        let stored = first.filter(|(_, whole)| !self.memtables.postings.has(whole));
        stored.filter_map(row_of).filter(|row| self.memtables.is_active(row)).count() >= STALE_COUNT
    }

    /// Starts again with a replayed memtable, which has no postings.
    pub(crate) fn reopen_indexes(&mut self) {
        self.lookups.held.clear();
        self.lookups.whole.reopen();
        self.begin_backfill(ids(&self.rules.indexes));
    }

    /// Returns when `backfill` is due. That is also after the first addition to an indexed field,
    /// which the node must learn of.
    pub(crate) fn next_backfill(&self) -> Option<Instant> {
        let Lookups { backfilled, whole, summed_count, backfill_at, .. } = &self.lookups;
        let has_news = *summed_count != self.memtables.postings.summed_count();
        (backfilled.is_some() || has_news || self.progress.serving && whole.has_work())
            .then_some(*backfill_at)
    }

    /// Adds the postings of some older deltas, if that is due. They can be far larger than these,
    /// and then wait for a flush.
    pub(crate) fn backfill(&mut self, now: Instant, out: &mut Vec<StoreEffect>) {
        if self.next_backfill().is_some_and(|at| at <= now) {
            self.lookups.backfill_at = now + BACKFILL_PERIOD;
            if self.lookups.backfilled.is_some()
                && self.memtables.bytes() < self.budget.memtables_bytes_max()
            {
                self.backfill_step();
            }
            self.read_whole_rows(out);
            self.lookups.summed_count = self.memtables.postings.summed_count();
            self.flush_when_big(out);
        }
    }

    fn backfill_step(&mut self) {
        let Lookups { backfilled, backfilling, whole, .. } = &mut self.lookups;
        *backfilled = self.memtables.backfill(&self.rules.indexes, backfilled.take(), whole);
        if backfilled.is_none() {
            backfilling.clear();
            whole.end_backfill();
        }
    }

    fn begin_backfill(&mut self, indexes: BTreeSet<(KeyspaceId, IndexId)>) {
        self.lookups.backfilling.extend(indexes);
        self.lookups.backfilled = None;
        if !self.lookups.backfilling.is_empty() || self.lookups.whole.is_backfilling() {
            self.backfill_step();
        }
    }
}

pub(crate) fn ids(indexes: &Indexes) -> BTreeSet<(KeyspaceId, IndexId)> {
    indexes
        .iter()
        .flat_map(|(keyspace, specs)| specs.keys().map(|index| (*keyspace, *index)))
        .collect()
}

/// Stale entries at the beginning of a page that are worth an early flush. Guess: they double the
/// cost of a short query. With more, queries read more rows in vain; with fewer, there are more
/// small flushes.
const STALE_COUNT: usize = 16;
/// Time between the steps of a backfill. Guess: twice as long as a step takes. A longer pause keeps
/// the index unusable for longer; a shorter one leaves less time for requests.
const BACKFILL_PERIOD: Duration = Duration::from_millis(5);
