//! Updating the trees at the end of a transaction, once for all its rows.
//!
//! Shape: a change is added to the sum of its range. Only a range that splits, or has damage, is
//! summed from its rows. Then the ancestors of the changed ranges are grouped again, level by
//! level.
//! Invariant: rows are compared with their old sum before it is replaced. If they differ, their
//! range is quarantined.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use redb::ReadableTable;
use shoal_protocol::id::Partition;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::rows::ahead::RowsLeft;
use crate::engine::rows::corrupt_keys::{self, IntactNeighbors, Search};
use crate::engine::rows::flush::RowTables;
use crate::engine::rows::{quarantine, recount};
use crate::key::{PARTITION_BYTES, RowKey, encode_partition, split_partition};
use crate::row::{Row, SealedKind};
use crate::rules::StorageRule;
use crate::tree::{Fanout, KeySpan, ROOT_LEVEL};

use super::{
    CHECKED_RANGES_MAX, Level, RangeRow, Searched, StoredRange, Summary, Totals, TreeChange,
    rows_within,
};

/// Updates one level of one tree.
struct LevelWriter<'a, 'txn> {
    tables: &'a mut RowTables<'txn>,
    fanout: Fanout,
    level: Level,
    /// The positions of the ranges that were written or removed, on this level or a lower one.
    changed: BTreeSet<Bytes>,
}

/// The rows of a range, as a check has found them.
#[derive(Default)]
struct FoundRows {
    rows: Vec<(Bytes, Summary)>,
    /// The first row that was left out, if there were too many.
    stop: Option<Bytes>,
}

impl RowTables<'_> {
    /// Applies the changes of this transaction to the trees, and checks the suspect ranges.
    pub(crate) fn update_trees(&mut self, fanout: Fanout) -> Result<(), StoreFailure> {
        let mut changes = std::mem::take(&mut self.tree.changes);
        changes.sort_by(|a, b| a.key.cmp(&b.key));
        for changes in changes.chunk_by(|a, b| a.key.partition() == b.key.partition()) {
            LevelWriter::new(self, fanout, changes[0].key.partition()).apply(changes)?;
        }
        while let Some((partition, span)) = self.tree.suspects.pop() {
            LevelWriter::new(self, fanout, partition).check(&span)?;
        }
        Ok(())
    }

    /// Removes the corrupt keys around the first `count` rows of `from..to`, so that redb can
    /// search and change these.
    pub(crate) fn remove_corrupt_keys(
        &mut self,
        from: &[u8],
        to: Option<&[u8]>,
        count: usize,
    ) -> Result<(), StoreFailure> {
        self.search_and_repair(SealedKind::Row, |tables| {
            let mut left = 0..count;
            let mut ahead = tables.ahead.clone();
            let goes_on = |key: &[u8], _: &[u8]| {
                let rest = RowsLeft { count: left.len(), ..RowsLeft::of_bytes(usize::MAX) };
                ahead.rows(
                    key,
                    to.map_or(Unbounded, Excluded),
                    RowsLeft { with_pieces: false, ..rest },
                );
                Ok(left.next().is_some() && to.is_none_or(|to| key < to))
            };
            Ok(((), Search::ascending(SealedKind::Row, from).run(&tables.rows, goes_on)?))
        })
    }

    /// Repeats a search until it meets no corrupt key. Each corrupt key is removed, and the ranges
    /// that it may belong to become suspects.
    fn search_and_repair<T>(
        &mut self,
        kind: SealedKind,
        search: impl Fn(&Self) -> Result<Searched<T>, StoreFailure>,
    ) -> Result<T, StoreFailure> {
        loop {
            let (found, corrupt_at) = search(self)?;
            let Some(key) = corrupt_at else { return Ok(found) };
            let table = if kind == SealedKind::Row { &mut self.rows } else { &mut self.ranges };
            let gap = corrupt_keys::remove_beside(table, kind, &key)?
                .ok_or_else(corrupt_keys::out_of_order)?;
            self.suspect(kind, &gap)?;
        }
    }

    /// Schedules a check of every range that a removed entry may have belonged to. Its true key is
    /// unknown, but lies between its intact neighbors.
    fn suspect(&mut self, kind: SealedKind, gap: &IntactNeighbors) -> Result<(), StoreFailure> {
        let ends = [gap.before.as_deref(), gap.after.as_deref()];
        let [first, last] = ends
            .map(|key| key.and_then(|key| key.get(..PARTITION_BYTES)).map_or(Unbounded, Included));
        let ends = ends.map(|key| split_partition(key?));
        let mut partitions: BTreeSet<_> =
            ends.iter().flatten().map(|(partition, _)| *partition).collect();
        // The corrupt key can have been the only entry of its partition.
        for pair in self.counts.range((first, last)).map_err(failed)? {
            partitions.extend(
                split_partition(pair.map_err(failed)?.0.value()).map(|(partition, _)| partition),
            );
        }

        for partition in partitions {
            let [before, after] =
                ends.map(|end| end.filter(|(of, _)| *of == partition).map(|(_, rest)| rest));
            let span = |from, to: Option<&[u8]>| KeySpan {
                from: Bytes::copy_from_slice(from),
                to: to.map(Bytes::copy_from_slice),
            };
            if kind == SealedKind::Row {
                self.tree.suspects.push((partition, span(before.unwrap_or_default(), after)));
                continue;
            }

            // The lost range came after its neighbor, or was the first of its level.
            let (level, from) = before.and_then(<[u8]>::split_first).unwrap_or((&1, &[]));
            self.tree
                .suspects
                .extend([from, &[]].map(|position| (partition, KeySpan::only(position))));
            // If its rows are lost with it, no sum shows that.
            let lost = span(from, after.and_then(|after| after.strip_prefix(&[1])));
            if *level == 1 && lost.ends_after(from) {
                quarantine::add(&mut self.quarantine, partition, lost, false)?;
            }
        }
        Ok(())
    }
}

impl<'a, 'txn> LevelWriter<'a, 'txn> {
    const fn new(tables: &'a mut RowTables<'txn>, fanout: Fanout, partition: Partition) -> Self {
        Self { tables, fanout, level: Level::lowest(partition), changed: BTreeSet::new() }
    }

    /// Applies the sorted changes of one partition, range by range.
    fn apply(mut self, mut rest: &[TreeChange]) -> Result<(), StoreFailure> {
        while let Some(first) = rest.first() {
            let range = self.find(first.key.position())?;
            let (own, later) = rest.split_at(
                rest.partition_point(|change| range.span.ends_after(change.key.position())),
            );
            self.update(&range, own)?;
            rest = later;
        }
        self.update_ancestors()
    }

    /// Compares each range that overlaps `span` with its rows.
    fn check(mut self, span: &KeySpan) -> Result<(), StoreFailure> {
        self.tables.remove_corrupt_keys(
            &[&encode_partition(self.level.partition), &span.from[..]].concat(),
            None,
            1,
        )?;
        // A higher level can have a wrong bound here, at which no range of level 1 begins.
        self.changed.insert(span.from.clone());

        let mut next = Some(span.from.clone());
        while let Some(position) = next {
            let range = self.find(&position)?;
            self.update(&range, &[])?;
            next = range.span.to.filter(|to| span.ends_after(to));
        }
        self.update_ancestors()
    }

    /// Applies changes to a range of level 1. Without any, checks it.
    fn update(&mut self, range: &StoredRange, changes: &[TreeChange]) -> Result<(), StoreFailure> {
        let KeySpan { from, to } = &range.span;

        // Usually it is enough to subtract the old digests and add the new ones. The rows must be
        // read if a row begins a new range, or if an old digest is unknown.
        let mut summary = range.summary.unwrap_or_default();
        let mut needs_rows = changes.is_empty() || range.summary.is_none();
        for TreeChange { key, before, after } in changes {
            summary.totals = summary.totals.minus(*before).plus(after.totals);
            let is_first = from == key.position();
            summary.rank = if is_first { after.rank } else { summary.rank };
            needs_rows |= *before == Totals::UNREADABLE || after.rank > 0 && !is_first;
        }

        let mut last = summary;
        if needs_rows || self.fanout.is_overfull(summary.totals, 1) {
            let parts = self.split(&range.span, summary.totals, changes)?;
            parts.iter().try_for_each(|(from, part)| self.put(from, part))?;
            summary = parts[0].1;
            last = parts[parts.len() - 1].1;
        } else {
            self.put(from, &summary)?;
        }

        // Remove bounds that are no longer needed: a forced one after a range that has shrunk, and
        // one whose row has gone or lost its rank.
        if let Some(to) = to.as_ref().filter(|_| last.totals.bytes < range.totals().bytes) {
            self.merge_at(to)?;
        }
        if summary.rank == 0 && !from.is_empty() { self.merge_at(from) } else { Ok(()) }
    }

    /// Checks the rows of a span, and groups them into one or more ranges.
    fn split(
        &mut self,
        span: &KeySpan,
        expected: Totals,
        changes: &[TreeChange],
    ) -> Result<Vec<(Bytes, Summary)>, StoreFailure> {
        let fanout = self.fanout;
        let partition = self.level.partition;
        let was_unreadable = changes.iter().any(|change| change.before == Totals::UNREADABLE);
        let is_thorough = changes.is_empty() || was_unreadable || expected.damaged > 0;
        let check = RowsCheck { fanout, partition, span, changes, is_thorough };
        let FoundRows { mut rows, stop } =
            self.tables.search_and_repair(SealedKind::Row, |tables| check.run(tables))?;

        // Compare before the old sum is replaced. Afterwards a lost row would leave no trace.
        let found = Summary::of(1, &rows).totals;
        let is_unreadable =
            was_unreadable || rows.iter().any(|(_, row)| row.totals == Totals::UNREADABLE);
        let is_trusted = !is_thorough && StorageRule::SplitsAreChecked.is_broken();
        let is_wrong = !expected.accounts_for(found, is_unreadable) && !is_trusted;
        if is_wrong {
            // A lost sum leaves more rows than are expected.
            let has_lost_rows = found.rows.cast_signed() <= expected.rows.cast_signed();
            quarantine::add(&mut self.tables.quarantine, partition, span.clone(), has_lost_rows)?;
        }
        if (is_wrong || was_unreadable)
            && recount::cursor(&self.tables.row_counts, partition)?
                .is_none_or(|next| span.from < next)
        {
            recount::begin(self.tables, partition)?;
        }

        // The first part keeps the range's bound, even if no row is there.
        if rows.first().is_none_or(|(position, _)| *position != span.from) {
            rows.insert(0, (span.from.clone(), Summary::default()));
        }
        let mut parts = fanout.group(1, &rows);
        if let Some(stop) = stop {
            // The rest equals nothing, and fails its next check.
            parts.push((
                stop.clone(),
                Summary { totals: Totals { damaged: 1, ..Totals::default() }, root: None, rank: 1 },
            ));
            self.tables.tree.unchecked.push((partition, stop));
        }
        Ok(parts)
    }

    /// Removes a bound of level 1 that has no rank, if both its sides fit into one range.
    fn merge_at(&mut self, bound: &[u8]) -> Result<(), StoreFailure> {
        let right = self.find(bound)?;
        if right.span.from.is_empty() || right.summary.is_some_and(|summary| summary.rank > 0) {
            return Ok(());
        }
        let left = self.find_before(&right.span.from)?;
        let totals = left.totals().plus(right.totals());
        if self.fanout.is_overfull(totals, 1) {
            return Ok(());
        }
        self.remove(&right.span.from)?;
        self.put(&left.span.from, &Summary { totals, ..left.summary.unwrap_or_default() })
    }

    /// Computes the parents of the changed ranges again, level by level, up to the first level that
    /// has only one range.
    fn update_ancestors(mut self) -> Result<(), StoreFailure> {
        let mut first = self.find(&[])?;
        while first.span.to.is_some() && self.level.number < ROOT_LEVEL {
            self.level.number += 1;
            let mut done: Option<KeySpan> = None;
            // The positions are kept for the higher levels, too. Mostly they lie in ranges that are
            // computed anyway. But a bound that this level has lost by damage shows no change here,
            // and would stay on the levels above.
            for position in self.changed.clone() {
                if done.as_ref().is_none_or(|done| !done.ends_after(&position)) {
                    done = Some(self.regroup(&position)?);
                }
            }
            first = self.find(&[])?;
        }

        if self.level.number == 1 && first.totals() == Totals::default() {
            self.remove(&[])?;
        }
        // The tree can have become lower.
        while self.level.number < ROOT_LEVEL {
            self.level.number += 1;
            let above = self.within(self.level, &KeySpan::ALL)?;
            if above.is_empty() {
                break;
            }
            above.iter().try_for_each(|(from, _)| self.remove(from))?;
        }
        Ok(())
    }

    /// Computes the range at a position again from its children, together with the neighbors from
    /// which no rank separates it. Returns the span of all these.
    fn regroup(&mut self, position: &[u8]) -> Result<KeySpan, StoreFailure> {
        let level = self.level;
        let mut span = self.find(position)?.span;
        let mut old = BTreeSet::from([span.from.clone()]);
        if let Some(to) = span.to.clone() {
            let next = self.find(&to)?;
            if next.summary.is_some_and(|next| next.rank < level.number) {
                span.to = next.span.to;
                old.insert(to);
            }
        }

        let mut children = self.within(level.below(), &span)?;
        let has_rank = children
            .first()
            .is_some_and(|(from, first)| *from == span.from && first.rank >= level.number);
        if !has_rank && !span.from.is_empty() {
            span.from = self.find_before(&span.from)?.span.from;
            old.insert(span.from.clone());
            children = self.within(level.below(), &span)?;
        }

        for (from, summary) in self.fanout.group(level.number, &children) {
            old.remove(&from);
            self.put(&from, &summary)?;
        }
        old.iter().try_for_each(|from| self.remove(from))?;
        Ok(span)
    }

    fn find(&mut self, position: &[u8]) -> Result<StoredRange, StoreFailure> {
        self.tables.search_and_repair(SealedKind::Range, |tables| {
            self.level.find(&tables.ranges, position)
        })
    }

    /// Returns the range that ends at a bound.
    fn find_before(&mut self, bound: &[u8]) -> Result<StoredRange, StoreFailure> {
        let level = self.level;
        let key = self.level.key(bound);
        let from = self.tables.search_and_repair(SealedKind::Range, |tables| {
            let search =
                Search { kind: SealedKind::Range, start: Excluded(&key[..]), reverse: true };
            let mut from = None;
            let corrupt_at = search.run(&tables.ranges, |key, _| {
                from = level.position(key);
                Ok(false)
            })?;
            Ok((from, corrupt_at))
        })?;
        self.find(&from.unwrap_or_default())
    }

    fn within(
        &mut self,
        level: Level,
        span: &KeySpan,
    ) -> Result<Vec<(Bytes, Summary)>, StoreFailure> {
        self.tables
            .search_and_repair(SealedKind::Range, |tables| level.within(&tables.ranges, span))
    }

    fn put(&mut self, from: &[u8], summary: &Summary) -> Result<(), StoreFailure> {
        let key = self.level.key(from);
        let sealed = summary.encode(&key);
        // A corrupt key could misdirect the search for a new key.
        if self.tables.ranges.get(key.as_slice()).map_err(failed)?.is_none() {
            self.find(from)?;
        }
        self.tables.ranges.insert(key.as_slice(), sealed.as_slice()).map_err(failed)?;
        self.tables.tree.written_bytes += (key.len() + sealed.len()) as u64;
        self.changed.insert(Bytes::copy_from_slice(from));
        Ok(())
    }

    fn remove(&mut self, from: &[u8]) -> Result<(), StoreFailure> {
        self.find(from)?;
        self.tables.ranges.remove(self.level.key(from).as_slice()).map_err(failed)?;
        self.changed.insert(Bytes::copy_from_slice(from));
        Ok(())
    }
}

/// Reads the rows of a range that is summed again.
struct RowsCheck<'a> {
    fanout: Fanout,
    partition: Partition,
    span: &'a KeySpan,
    /// These rows were just written, and need not be unpacked.
    changes: &'a [TreeChange],
    /// Whether there may be damage. Otherwise only the headers of the rows are read.
    is_thorough: bool,
}

impl RowsCheck<'_> {
    fn run(&self, tables: &RowTables<'_>) -> Result<Searched<FoundRows>, StoreFailure> {
        let mut found = FoundRows::default();
        let mut read = Totals::default();
        let corrupt_at = rows_within(&tables.rows, self.partition, self.span, |key, value| {
            let position = Bytes::copy_from_slice(key.position());
            let earlier = &self.changes[..self.changes.partition_point(|change| change.key <= key)];
            if let Some(change) = earlier.last().filter(|change| change.key == key) {
                found.rows.push((position, change.after));
            } else if self.fanout.is_overfull(read, CHECKED_RANGES_MAX) {
                found.stop = Some(position);
            } else {
                let summary = self.summary(tables, &key, value)?;
                read = read.plus(summary.totals);
                found.rows.push((position, summary));
            }
            Ok(found.stop.is_none())
        })?;
        Ok((found, corrupt_at))
    }

    fn summary(
        &self,
        tables: &RowTables<'_>,
        key: &RowKey,
        value: &[u8],
    ) -> Result<Summary, StoreFailure> {
        let totals = match Row::decode(key.as_bytes(), value).filter(|_| !self.is_thorough) {
            Some(row) => Totals::of_row(key, row.digest, row.size, row.partial),
            None => RangeRow::read(&tables.objects, key.clone(), value)?.totals,
        };
        Ok(self.fanout.ranked(&tables.objects.digest_key, key, totals))
    }
}
