//! Postings: the index entries of the deltas in the memtables, in order.
//!
//! Shape: a delta adds its own entries. If its key had others, all are computed again from the
//! memtables, so that a hot key leaves no trail of old terms. For a large object that happens only
//! after many deltas.
//! Source: docs/design/storage.md#indexes. Units: bytes of memory.
//! Invariant: a key has postings only while a memtable has it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use shoal_protocol::id::{IndexId, KeyspaceId, Lsn, Partition};
use shoal_protocol::index::WILD_COUNT_MAX;

use super::entry::{EntryRange, Section, entries_of, is_summed, weight};
use super::first::FirstEntries;
use super::whole_rows::WholeRows;
use super::{IndexSpecs, IndexStats, Indexes};
use crate::invariants::{Violation, ensure, ensure_count};
use crate::key::{Extent, RowKey};
use crate::memtable::flush_debt::flush_debt;
use crate::memtable::pair::Memtables;
use crate::memtable::row_map::RowMap;
use crate::memtable::{Delta, MemtableEntry};

#[derive(Debug, Default)]
pub(crate) struct Postings {
    entries: EntrySet,
    keys: RowMap<KeyPostings>,
    /// The last delta that may have changed the postings of each partition.
    last: BTreeMap<Partition, Lsn>,
    sizes: PostingSizes,
}

#[derive(Debug, Default)]
struct PostingSizes {
    memory: usize,
    /// The number and the length of the postings of each index that has any.
    indexes: BTreeMap<(KeyspaceId, IndexId), [u64; 2]>,
    /// The indexes that have had a posting of a row with additions, with all these marks until they
    /// are taken or too many.
    summed: BTreeMap<(KeyspaceId, IndexId), Option<EntrySet>>,
}

pub(super) type EntrySet = BTreeSet<Arc<[u8]>>;

impl PostingSizes {
    /// Counts a posting that comes, with the `sign` 1, or goes, with -1.
    fn count(&mut self, entry: &[u8], sign: isize) {
        self.memory = self.memory.saturating_add_signed(sign * memory(entry).cast_signed());
        let Some(Section { keyspace, index, .. }) = Section::of(entry) else { return };
        if sign > 0 && is_summed(entry) {
            let known =
                self.summed.entry((keyspace, index)).or_insert_with(|| Some(EntrySet::new()));
            if let Some(marks) = known.as_mut().filter(|marks| marks.len() < WILD_COUNT_MAX) {
                marks.insert(Arc::from(entry));
            } else {
                *known = None;
            }
        }
        let [count, bytes] = self.indexes.entry((keyspace, index)).or_default();
        *count = count.saturating_add_signed(sign as i64);
        *bytes = bytes.saturating_add_signed((sign * entry.len().cast_signed()) as i64);
        if *count == 0 {
            self.indexes.remove(&(keyspace, index));
        }
    }
}

#[derive(Debug, Default)]
struct KeyPostings {
    entries: Vec<Arc<[u8]>>,
    /// The size of an object whose entries may be computed again now. Each delta adds to it.
    credit: usize,
}

impl Postings {
    pub(crate) const fn bytes(&self) -> usize {
        self.sizes.memory
    }

    pub(crate) fn stats(&self, keyspace: KeyspaceId, index: IndexId) -> IndexStats {
        let [entries, bytes] =
            self.sizes.indexes.get(&(keyspace, index)).copied().unwrap_or_default();
        IndexStats {
            entries,
            bytes,
            has_sums: self.sizes.summed.contains_key(&(keyspace, index)),
            ..IndexStats::default()
        }
    }

    /// Returns how many indexes have had additions.
    pub(super) fn summed_count(&self) -> usize {
        self.sizes.summed.len()
    }

    /// Returns the marks of all rows that have had additions in the memtables; `None` if they are
    /// no longer known.
    pub(super) fn take_summed(&mut self, index: (KeyspaceId, IndexId)) -> Option<EntrySet> {
        self.sizes.summed.get_mut(&index).map_or_else(|| Some(EntrySet::new()), Option::take)
    }

    pub(crate) fn last(&self, partition: Partition) -> Lsn {
        self.last.get(&partition).copied().unwrap_or_default()
    }

    pub(crate) fn has(&self, entry: &[u8]) -> bool {
        self.entries.contains(entry)
    }

    pub(super) const fn entries(&self) -> &EntrySet {
        &self.entries
    }

    pub(super) fn add(&mut self, key: &RowKey, entries: Vec<Vec<u8>>, lsn: Lsn) {
        self.last.insert(key.partition(), lsn.max(self.last(key.partition())));
        let mut entries: Vec<Arc<[u8]>> = entries.into_iter().map(Arc::from).collect();
        entries.retain(|entry| self.entries.insert(Arc::clone(entry)));
        for entry in entries.iter() {
            self.sizes.count(entry, 1);
        }
        match self.keys.get_mut(key) {
            Some(posted) => posted.entries.extend(entries),
            None if entries.is_empty() => {}
            None => _ = self.keys.insert(key.clone(), KeyPostings { entries, credit: 0 }),
        }
    }

    /// Replaces the postings of a key by sorted `entries`.
    pub(super) fn replace(&mut self, key: &RowKey, mut entries: Vec<Vec<u8>>, lsn: Lsn) {
        if let Some(posted) = self.keys.get_mut(key) {
            let is_old =
                |old: &mut Arc<[u8]>| entries.binary_search_by(|entry| entry[..].cmp(old)).is_err();
            for old in posted.entries.extract_if(.., is_old) {
                self.entries.remove(&old);
                self.sizes.count(&old, -1);
            }
            posted.credit = 0;
            if posted.entries.len() == entries.len() {
                entries.clear();
            }
        }
        self.add(key, entries, lsn);
    }

    fn remove(&mut self, key: &RowKey) {
        for entry in self.keys.remove(key).unwrap_or_default().entries {
            self.entries.remove(&entry);
            self.sizes.count(&entry, -1);
        }
    }
}

impl Memtables {
    /// Updates the postings after a delta was joined. Returns the bytes of the delta's entries.
    pub(crate) fn post(&mut self, specs: &IndexSpecs, key: &RowKey, delta: Delta<'_>) -> usize {
        let entries = entries_of(Some(specs), key, Some(delta.object));

        // If the key has other postings, some may be outdated now. Computing all of them again
        // costs by the size of the object, so each delta earns a credit towards that.
        let credit = match self.postings.keys.get_mut(key) {
            Some(posted)
                if posted
                    .entries
                    .iter()
                    .map(|old| &old[..])
                    .eq(entries.iter().map(Vec::as_slice)) =>
            {
                return 0;
            }
            Some(posted) => {
                posted.credit += DELTA_CREDIT_BYTES + 4 * delta.bytes.len();
                Some(posted.credit)
            }
            None if entries.is_empty() => return 0,
            None => None,
        };

        let bytes = entries.iter().map(Vec::len).sum();
        self.add_flush_debt(flush_debt(weight(&entries), 0));
        if credit.is_some_and(|credit| credit >= self.entries_bytes(key)) {
            self.post_again(specs, key, false);
        } else {
            self.postings.add(key, entries, delta.lsn);
        }
        bytes
    }

    /// Computes the postings of the next keys. Returns the last of them; `None` if no more are
    /// left.
    pub(crate) fn backfill(
        &mut self,
        indexes: &Indexes,
        after: Option<RowKey>,
        whole: &mut WholeRows,
    ) -> Option<RowKey> {
        let bounds = (after.map_or(Unbounded, Excluded), Unbounded);
        let tables = self.tables().into_iter().flatten();
        let keys = tables.flat_map(|table| {
            table.range(bounds.clone()).take(BACKFILL_KEYS_MAX).map(|(key, _)| key.clone())
        });

        let mut work = 0;
        for key in keys.collect::<BTreeSet<_>>() {
            work += BACKFILL_BYTES_MAX / BACKFILL_KEYS_MAX;
            if let Some(specs) = indexes.get(&key.keyspace()) {
                // The postings of a whole row must stay until it is read again.
                let keeps = whole.queue_older(specs, &key);
                work += self.post_again(specs, &key, keeps) + self.entries_bytes(&key);
            }
            if work >= BACKFILL_BYTES_MAX {
                return Some(key);
            }
        }
        None
    }

    /// Removes the postings of those keys that have left the memtables.
    pub(crate) fn unpost<'a>(&mut self, keys: impl Iterator<Item = &'a RowKey>) {
        for key in keys {
            if self.postings.keys.get(key).is_some() && self.entries_bytes(key) == 0 {
                self.postings.remove(key);
            }
        }
    }

    /// Does the same for all keys of an extent.
    pub(crate) fn unpost_extent(&mut self, extent: &Extent) {
        let keys: Vec<_> =
            self.postings.keys.range(extent.bounds()).map(|(key, _)| key.clone()).collect();
        self.unpost(keys.iter());
    }

    /// Computes the postings of a key from the memtables, and returns their weight. They replace
    /// the present ones unless it `keeps` these.
    fn post_again(&mut self, specs: &IndexSpecs, key: &RowKey, keeps: bool) -> usize {
        let mut entries = Vec::new();
        let mut lsn = Lsn::default();
        for part in self.entries(key).into_iter().flatten() {
            entries.extend(entries_of(Some(specs), key, Some(&part.object())));
            lsn = lsn.max(part.lsn);
        }
        entries.sort_unstable();
        entries.dedup();
        let weight = weight(&entries);
        if keeps {
            self.postings.add(key, entries, lsn);
        } else {
            self.postings.replace(key, entries, lsn);
        }
        weight
    }

    pub(super) fn entries_bytes(&self, key: &RowKey) -> usize {
        self.entries(key).into_iter().flatten().map(MemtableEntry::bytes).sum()
    }

    pub(crate) fn check_postings(&self) -> Result<(), Violation> {
        let Postings { entries, keys, sizes, .. } = &self.postings;
        ensure_count(
            "bytes of postings",
            sizes.memory,
            entries.iter().map(|entry| memory(entry)).sum(),
        )?;
        ensure_count("postings", entries.len(), keys.sum(|_, posted| posted.entries.len()))?;
        let is_held =
            keys.range((Unbounded, Unbounded)).all(|(key, _)| self.entries_bytes(key) > 0);
        ensure("postings leave with their deltas", is_held)
    }
}

/// Offers the entries of a range to a page.
pub(super) fn search_set(entries: &EntrySet, range: &EntryRange, page: &mut FirstEntries) {
    if page.is_over_limit() {
        return;
    }
    let mut entries =
        entries.range::<[u8], _>((Included(&range.from[..]), Excluded(&range.to[..])));
    while let Some(entry) = if page.reverse { entries.next_back() } else { entries.next() } {
        if !page.offer(range, entry) {
            break;
        }
    }
}

/// Returns the memory of a posting. Its bytes count twice, for the copy of a long row key.
const fn memory(entry: &[u8]) -> usize {
    POSTING_BYTES + 2 * entry.len()
}

/// Memory of a posting beside its bytes: its allocation, and its slots in both maps.
const POSTING_BYTES: usize = 144;
/// The postings of an object up to this size are computed again with every delta.
const DELTA_CREDIT_BYTES: usize = 8 << 10;
/// The limits of one step of a backfill. Guess: a few milliseconds. Larger steps stall requests;
/// smaller ones keep the index unusable for longer.
const BACKFILL_KEYS_MAX: usize = 1 << 11;
const BACKFILL_BYTES_MAX: usize = 1 << 20;
