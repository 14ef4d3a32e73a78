//! Postings of whole rows, for indexes of merged values. A delta alone gives neither a sum nor a
//! combination of fields.
//!
//! Shape: the postings of a cached row are computed from its object. Any other row is wild until it
//! is loaded, which no write waits for. Source: docs/design/storage.md#indexes.
//! Invariant: unless an index is `backfilling`, each key of the memtables has the postings of its
//! visible object, or is wild.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_protocol::id::{IndexId, KeyspaceId, Lsn};
use shoal_protocol::index::IndexStage;

use super::IndexSpecs;
use super::entry::{Section, entries_of, weight};
use super::postings::EntrySet;
use crate::effect::StoreEffect;
use crate::key::RowKey;
use crate::memtable::Delta;
use crate::memtable::flush_debt::flush_debt;
use crate::{Store, Visible, is_hint_partition};

/// The indexes of merged values, and the rows that they wait for.
#[derive(Debug, Default)]
pub(crate) struct WholeRows {
    /// The indexes that are not plain.
    stages: BTreeMap<(KeyspaceId, IndexId), IndexStage>,
    /// Those that wait for the `older` rows.
    backfilling: BTreeSet<(KeyspaceId, IndexId)>,
    /// The marks of the rows that had additions while their index was plain, where all are known.
    early_sums: BTreeMap<(KeyspaceId, IndexId), EntrySet>,
    /// The rows that a backfill has found. They are not wild.
    older: BTreeSet<RowKey>,
    /// All rows that lack their postings.
    wanted: BTreeSet<RowKey>,
    /// Those that are not `loading`, the oldest first, and some that are no longer wanted.
    queue: VecDeque<RowKey>,
    loading: BTreeSet<RowKey>,
}

impl WholeRows {
    /// Returns whether lookups can rely on the merged values of an index.
    pub(super) fn is_merged(&self, keyspace: KeyspaceId, index: IndexId) -> bool {
        self.stages.get(&(keyspace, index)) == Some(&IndexStage::Merged)
            && !self.backfilling.contains(&(keyspace, index))
    }

    /// Returns whether an index is on its way there.
    pub(super) fn is_pending(&self, keyspace: KeyspaceId, index: IndexId) -> bool {
        self.stages.contains_key(&(keyspace, index)) && !self.is_merged(keyspace, index)
    }

    /// Returns the marks of the only sums that a pending index may not list. Later writes have
    /// repaired their own rows.
    pub(super) fn early_sums(&self, keyspace: KeyspaceId, index: IndexId) -> Option<&EntrySet> {
        self.early_sums.get(&(keyspace, index)).filter(|_| self.is_pending(keyspace, index))
    }

    /// Returns whether an index may have rows that are wild only for now.
    pub(super) fn is_unsettled(&self, keyspace: KeyspaceId, index: IndexId) -> bool {
        self.is_pending(keyspace, index)
            || self.is_merged(keyspace, index) && !self.wanted.is_empty()
    }

    pub(super) fn is_backfilling(&self) -> bool {
        !self.backfilling.is_empty()
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queue.is_empty() && self.loading.len() < LOADS_COUNT_MAX
    }

    /// Starts again with a replayed memtable.
    pub(super) fn reopen(&mut self) {
        let stages = std::mem::take(&mut self.stages);
        *self = Self { backfilling: stages.keys().copied().collect(), stages, ..Self::default() };
    }

    /// Takes a key that a backfill has found. Returns whether its whole row is needed.
    pub(super) fn queue_older(&mut self, specs: &IndexSpecs, key: &RowKey) -> bool {
        let is_needed = self.covers(specs, key);
        if is_needed {
            self.older.insert(key.clone());
            self.want(key);
        }
        is_needed
    }

    /// Ends a backfill that has passed all keys, unless it waits for rows.
    pub(super) fn end_backfill(&mut self) {
        if self.older.is_empty() {
            self.backfilling.clear();
        }
    }

    fn covers(&self, specs: &IndexSpecs, key: &RowKey) -> bool {
        specs.iter().any(|(id, spec)| {
            self.stages.contains_key(&(key.keyspace(), *id)) && spec.covers(&key.names().0)
        }) && !is_hint_partition(key.partition())
    }

    fn want(&mut self, key: &RowKey) {
        if self.wanted.insert(key.clone()) {
            self.queue.push_back(key.clone());
        }
    }
}

impl Store {
    /// Sets the stages of the indexes that are not plain. Call it after `set_indexes`, once no
    /// write of an earlier view can follow.
    pub fn set_index_stages(&mut self, stages: &BTreeMap<(KeyspaceId, IndexId), IndexStage>) {
        let whole = &mut self.lookups.whole;
        let new: Vec<_> =
            stages.keys().filter(|index| !whole.stages.contains_key(*index)).copied().collect();
        whole.stages.clone_from(stages);
        whole.early_sums.retain(|index, _| stages.contains_key(index));
        for index in &new {
            // If the rows file had no sums at the last sweep, the postings have seen all additions.
            let stored = self.row_stats().indexes.get(index);
            let has_seen_all = stored.is_some_and(|stats| stats.rows_left == 0 && !stats.has_sums)
                && !self.lookups.backfilling.contains(index);
            if let Some(marks) =
                self.memtables.postings.take_summed(*index).filter(|_| has_seen_all)
            {
                self.lookups.whole.early_sums.insert(*index, marks);
            }
        }
        if !new.is_empty() {
            self.lookups.whole.backfilling.extend(new);
            self.begin_backfill(BTreeSet::new());
        }
    }

    /// Updates the postings after a delta was joined. Returns the bytes of the new entries.
    #[inline]
    pub(crate) fn update_postings(&mut self, key: &RowKey, delta: Delta<'_>) -> usize {
        let Some(specs) = self.rules.indexes.get(&key.keyspace()) else { return 0 };
        if !self.lookups.whole.covers(specs, key) {
            return self.memtables.post(specs, key, delta);
        }
        // Plain indexes of the keyspace do not wait for the row.
        let is_cached = matches!(self.cache.get(key, None), Visible::Ready(_));
        let delta_bytes = if is_cached { 0 } else { self.memtables.post(specs, key, delta) };
        delta_bytes + self.post_whole_row(key)
    }

    /// Updates the postings of rows that have changed below the memtables.
    pub(crate) fn post_whole_rows<'a>(&mut self, keys: impl IntoIterator<Item = &'a RowKey>) {
        if !self.lookups.whole.stages.is_empty() {
            for key in keys {
                self.post_whole_row(key);
            }
        }
    }

    /// Takes the keys whose loads have ended, with or without their rows.
    pub(crate) fn whole_rows_loaded(&mut self, keys: &[RowKey], out: &mut Vec<StoreEffect>) {
        for key in keys {
            let whole = &mut self.lookups.whole;
            whole.loading.remove(key);
            if whole.wanted.remove(key) {
                self.post_whole_row(key);
            }
        }
        self.read_whole_rows(out);
    }

    /// Posts or loads some of the wanted rows.
    pub(super) fn read_whole_rows(&mut self, out: &mut Vec<StoreEffect>) {
        let mut work = 0;
        while self.lookups.whole.has_work()
            && self.progress.serving
            && work < STEP_BYTES_MAX
            && let Some(key) = self.lookups.whole.queue.pop_front()
        {
            work += KEY_WORK_BYTES;
            if !self.lookups.whole.wanted.contains(&key) {
                continue;
            }
            let cached_bytes = self.cache.slot_bytes(&key);
            if cached_bytes == 0 && self.memtables.entries_bytes(&key) > 0 {
                self.loads.want(&key, out);
                self.lookups.whole.loading.insert(key);
            } else {
                work += cached_bytes + self.post_whole_row(&key);
            }
        }
    }

    /// Gives a key of the memtables the postings of its object, or else makes it wild. Returns the
    /// bytes of the new entries.
    fn post_whole_row(&mut self, key: &RowKey) -> usize {
        let whole = &mut self.lookups.whole;
        if whole.older.remove(key) && self.lookups.backfilled.is_none() {
            whole.end_backfill();
        }
        let specs =
            self.rules.indexes.get(&key.keyspace()).filter(|specs| whole.covers(specs, key));
        let lsn: Option<Lsn> =
            self.memtables.entries(key).into_iter().flatten().map(|entry| entry.lsn).max();
        let Some(lsn) = lsn.filter(|_| specs.is_some()) else {
            whole.wanted.remove(key);
            return 0;
        };

        let visible = self.cache.get(key, None);
        if matches!(visible, Visible::Loading) {
            whole.want(key);
        } else {
            whole.wanted.remove(key);
        }

        // The row is not cached, or is damaged. Its terms are unknown, so every lookup must name
        // it.
        let Visible::Ready(mut visible) = visible else {
            let mut wild = entries_of(specs, key, None);
            wild.retain(|entry| {
                Section::of(entry)
                    .is_some_and(|of| whole.stages.contains_key(&(of.keyspace, of.index)))
            });
            self.memtables.postings.add(key, wild, lsn);
            return 0;
        };

        let entries = entries_of(specs, key, Some(visible.object()));
        let new: Vec<_> =
            entries.iter().filter(|entry| !self.memtables.postings.has(entry)).cloned().collect();
        if !new.is_empty() {
            self.memtables.add_flush_debt(flush_debt(weight(&new), 0));
        }
        self.memtables.postings.replace(key, entries, lsn);
        new.iter().map(Vec::len).sum()
    }
}

/// Loads in flight. Guess: half of those that keep a disk busy. With more, the reads of clients
/// queue behind them; with fewer, rows stay wild for longer.
const LOADS_COUNT_MAX: usize = 16;
/// The work of one step, and the least for one key, in bytes. Guess: a few milliseconds. Larger
/// steps stall requests; with smaller ones, rows stay wild for longer.
const STEP_BYTES_MAX: usize = 1 << 20;
const KEY_WORK_BYTES: usize = 512;
