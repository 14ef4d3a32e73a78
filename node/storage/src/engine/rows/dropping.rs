//! Removing rows for good.
//!
//! Shape: rows are removed chunk by chunk, one transaction each, with their ranges and counts. The
//! first chunk of a drop resets the partition's feed. The WAL may still have the removed rows, so a
//! mark keeps them from being replayed, until the WAL no longer reaches back that far (`marks`).
//! Invariants: a row with a newer last delta than the given lsn stays; at every commit ranges and
//! counts describe exactly the remaining rows; an interrupted removal can be repeated with the same
//! result.

use std::ops::Bound;

use shoal_protocol::id::Partition;
use shoal_protocol::object::Object;

use crate::effect::{DiskSpace, StoreFailure};
use crate::engine::failed;
use crate::index::{Indexes, entry};
use crate::key::{Extent, RowKey, successor};
use crate::maintenance::dropping::DropRows;
use crate::row::{Row, RowSize};
use crate::rowset::{CommittedChunk, WriteVolume};

use super::feed::Trim;
use super::flush::{Bounds, RowTables, put_counts};
use super::index::{EntryChanges, KeptIndexes};
use super::marks::mark_dropped;
use super::objects::Objects;
use super::ranges::{RangeRow, Summary, Totals, TreeChange};
use super::row_counts::{self, FactsChange, RowFacts};
use super::transaction::Bytes;
use super::{DROPS, RowsWriter, feed, partition_counts, put_state};

/// The rows that one chunk may remove.
pub(super) struct Removal<'a> {
    pub(super) partition: Partition,
    /// The common prefix of the keys.
    pub(super) prefix: &'a [u8],
    /// The least key to look at.
    pub(super) start: &'a [u8],
    /// Takes the stored key and value.
    pub(super) is_unwanted: &'a dyn Fn(&[u8], &[u8]) -> bool,
}

struct RemovedRow {
    key: RowKey,
    totals: Totals,
    facts: RowFacts,
    entries: Vec<Vec<u8>>,
}

impl RemovedRow {
    /// Describes a value that has left the table `rows`, and removes its pieces.
    fn take(
        objects: &mut Objects<Bytes<'_>>,
        indexes: &KeptIndexes,
        key: RowKey,
        value: &[u8],
    ) -> Result<Self, StoreFailure> {
        let row = RangeRow::read(objects, key, value)?;
        objects.remove(row.key.as_bytes(), value)?;
        let header = Row::decode(row.key.as_bytes(), value);
        let object = row.content.and_then(|(_, bytes)| Object::decode(&bytes).ok());
        let facts = RowFacts::of(
            &row.key,
            RowSize::of(header.as_ref(), value),
            object.as_ref(),
            header.and_then(|row| row.ends_at),
        );
        let entries = indexes
            .entries(&row.key, object.as_ref().filter(|_| header.is_some_and(|row| !row.partial)));
        Ok(Self { facts, entries, key: row.key, totals: row.totals })
    }
}

impl RowsWriter {
    /// Removes one chunk of rows, and then calls `throttle`, which may sleep. Also returns where
    /// the next step begins, if one is needed.
    pub(crate) fn drop_rows(
        &mut self,
        work: &DropRows,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<(WriteVolume, Option<Vec<u8>>), StoreFailure> {
        let DropRows { extent, through, ref from, .. } = *work;
        let partition = extent.partition;
        let prefix = &extent.prefix();
        let is_unwanted =
            |key: &[u8], value: &[u8]| Row::decode(key, value).is_none_or(|row| row.lsn <= through);
        let removal = Removal {
            partition,
            prefix,
            start: from.as_ref().unwrap_or(prefix),
            is_unwanted: &is_unwanted,
        };
        let drops = self.reader().at().drops + 1;
        let bounds = self.bounds;

        let mut chunk = WriteVolume { chunks: 1, ..WriteVolume::default() };
        let next = self.change_rows(|transaction, tables| {
            put_state(transaction, DROPS, drops)?;

            // The first step keeps a replay from restoring the rows, and tells readers of the feed
            // that they have missed changes.
            if from.is_none() {
                mark_dropped(transaction, &extent, through)?;
                let mut counts = partition_counts::load(tables, partition)?;
                feed::reset(&tables.feed, &mut counts, partition, through)?;
                put_counts(&mut tables.counts, partition, counts)?;
            }
            let oldest = feed::oldest(&tables.feed, partition)?;
            let next = remove_rows(tables, &removal, bounds, &mut chunk)?;
            // The feed can take more steps than the rows.
            let is_trimming = feed::oldest(&tables.feed, partition)?
                .is_some_and(|lsn| Some(lsn) != oldest && lsn <= through);
            Ok(next.or_else(|| is_trimming.then(|| removal.start.to_vec())))
        })?;
        throttle(CommittedChunk::of(&chunk, from.is_none()));
        Ok((chunk, next))
    }
}

/// Removes rows with their ranges, counts, row counts and expiries, until `chunk` is full. Their
/// feed entries stay. Returns the start of the next chunk, or `None` after the last.
pub(super) fn remove_rows(
    tables: &mut RowTables<'_>,
    removal: &Removal<'_>,
    bounds: Bounds,
    chunk: &mut WriteVolume,
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let partition = removal.partition;
    tables.remove_corrupt_keys(
        removal.start,
        successor(removal.prefix.to_vec()).as_deref(),
        bounds.rows_max,
    )?;
    let indexes = indexes_of(tables, partition)?;
    let mut gone = Vec::new();
    let next = extract(&mut tables.rows, removal, |key, value| {
        chunk.rows += 1;
        let size = RowSize::of(Row::decode(key, value).as_ref(), value);
        chunk.rows_bytes += (key.len() + size.stored) as u64;
        chunk.weight += (key.len() + size.plain) as u64;
        if let Some(key) = RowKey::decode(key) {
            let row = RemovedRow::take(&mut tables.objects, &indexes, key, value)?;
            chunk.weight += entry::weight(&row.entries) as u64;
            gone.push(row);
        }
        Ok(chunk.rows >= bounds.rows_max as u64 || chunk.weight >= bounds.bytes_max as u64)
    })?;
    forget(tables, partition, &gone, bounds, chunk)?;
    Ok(next)
}

/// Removes the rows of sorted keys. Their feed entries stay.
pub(super) fn remove_ended(
    tables: &mut RowTables<'_>,
    keys: &[RowKey],
    bounds: Bounds,
    chunk: &mut WriteVolume,
) -> Result<(), StoreFailure> {
    for keys in keys.chunk_by(|a, b| a.partition() == b.partition()) {
        let indexes = indexes_of(tables, keys[0].partition())?;
        let mut gone = Vec::new();
        for key in keys {
            let Some(value) = tables.rows.remove(key.as_bytes()).map_err(failed)? else { continue };
            let row = RemovedRow::take(&mut tables.objects, &indexes, key.clone(), value.value())?;
            chunk.rows += 1;
            chunk.rows_bytes += row.facts.row_counts.bytes;
            gone.push(row);
        }
        forget(tables, keys[0].partition(), &gone, bounds, chunk)?;
    }
    Ok(())
}

fn indexes_of(
    tables: &mut RowTables<'_>,
    partition: Partition,
) -> Result<KeptIndexes, StoreFailure> {
    tables.kept_indexes(std::iter::once(Extent { partition, keyspace: None }), &Indexes::new())
}

/// Takes removed rows out of the row counts, indexes, expiries, ranges and counts, and trims the
/// feed to its new limit.
fn forget(
    tables: &mut RowTables<'_>,
    partition: Partition,
    gone: &[RemovedRow],
    bounds: Bounds,
    chunk: &mut WriteVolume,
) -> Result<(), StoreFailure> {
    let removed = gone.iter().flat_map(|row| &row.entries).cloned().collect();
    tables.change_entries(EntryChanges { removed, added: Vec::new() })?;
    let facts =
        gone.iter().map(|row| FactsChange { key: &row.key, before: Some(row.facts), after: None });
    chunk.feed_bytes += row_counts::update(tables, partition, facts)?;
    let changes = gone.iter().map(|row| TreeChange {
        key: row.key.clone(),
        before: row.totals,
        after: Summary::default(),
    });
    tables.tree.changes.extend(changes);

    let mut counts = partition_counts::load(tables, partition)?;
    counts.rows = counts.rows.saturating_sub(gone.len() as u64);
    counts.bytes =
        counts.bytes.saturating_sub(gone.iter().map(|row| row.facts.row_counts.bytes).sum());
    chunk.feed_bytes +=
        feed::trim(tables, partition, counts, Trim::after(&counts, 0, bounds, DiskSpace::Enough))?;
    Ok(())
}

/// Removes the unwanted rows and calls `is_full` with each, until it returns true. Returns where to
/// continue.
fn extract(
    rows: &mut Bytes<'_>,
    removal: &Removal<'_>,
    mut is_full: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreFailure>,
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let end = successor(removal.prefix.to_vec());
    let range =
        (Bound::Included(removal.start), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
    let mut next = None;
    // Calling `remove` for each row would write the same page many times.
    let mut rows = rows.extract_if(range, removal.is_unwanted).map_err(failed)?;
    for row in rows.by_ref() {
        let (key, value) = row.map_err(failed)?;
        if is_full(key.value(), value.value())? {
            // This makes the smallest key after the last one.
            next = Some([key.value(), &[0]].concat());
            break;
        }
    }
    rows.close().map_err(failed)?;
    Ok(next)
}
