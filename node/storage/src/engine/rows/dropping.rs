//! Removing rows for good.
//!
//! Shape: rows are removed chunk by chunk, one transaction each, with their ranges and counts. The first
//! chunk cuts off the partition's change feed. The WAL may still have the removed rows, so a mark keeps them
//! from being replayed, until the WAL no longer reaches back that far (`marks`).
//! Invariants: a row with a newer last delta than the given lsn stays; at every commit ranges, counts and
//! feed describe exactly the remaining rows; an interrupted removal can be repeated with the same result.

use std::ops::Bound;

use shoal_protocol::id::{Lsn, Partition};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{Extent, RowKey, successor};
use crate::maintenance::dropping::DropRows;
use crate::row::{Row, RowSize};
use crate::rowset::{CommittedChunk, WriteVolume};

use super::flush::{Bounds, RowTables, put_counts};
use super::marks::mark_dropped;
use super::objects::Objects;
use super::ranges::{RangeRow, Summary, Totals, TreeChange};
use super::row_counts::{self, FactsChange, RowFacts};
use super::sorted::Bytes;
use super::{DROPS, RowsWriter, feed, partition_counts, put_state};

/// The rows that one chunk may remove.
pub(super) struct Removal<'a> {
    pub(super) extent: Extent,
    /// The least key to look at.
    pub(super) start: &'a [u8],
    /// Takes the stored key and value.
    pub(super) is_unwanted: &'a dyn Fn(&[u8], &[u8]) -> bool,
}

struct RemovedRow {
    key: RowKey,
    totals: Totals,
    facts: RowFacts,
}

impl RemovedRow {
    /// Describes a value that has left the table `rows`, and removes its pieces.
    fn take(objects: &mut Objects<Bytes<'_>>, key: RowKey, value: &[u8]) -> Result<Self, StoreFailure> {
        let RangeRow { key, totals, .. } = RangeRow::read(objects, key, value)?;
        let facts = RowFacts::of_stored(objects, &key, value)?;
        objects.remove(key.as_bytes(), value)?;
        Ok(Self { key, totals, facts })
    }
}

impl RowsWriter {
    /// Removes rows. `throttle` is called after each committed chunk, and may sleep.
    pub(crate) fn drop_rows(
        &mut self,
        work: &DropRows,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<WriteVolume, StoreFailure> {
        let DropRows { extent, through, .. } = *work;
        let is_unwanted = |key: &[u8], value: &[u8]| Row::decode(key, value).is_none_or(|row| row.lsn <= through);
        let (drops, bounds) = (self.reader().at().drops + 1, self.bounds);

        let mut written = WriteVolume::default();
        let mut from = Some(extent.prefix());
        while let Some(start) = from {
            let is_first = written.chunks == 0;
            let mut chunk = WriteVolume { chunks: 1, ..WriteVolume::default() };
            from = self.change_rows(|transaction, tables| {
                if is_first {
                    mark_dropped(transaction, &extent, through)?;
                }
                let removal = Removal { extent, start: &start, is_unwanted: &is_unwanted };
                let next = remove_rows(tables, &removal, bounds, &mut chunk)?;

                // The feed starts again from this lsn, even if the partition was empty.
                let mut counts = partition_counts::load(tables, extent.partition)?;
                feed::cut(&mut tables.feed, &mut counts, extent.partition, through)?;
                chunk.feed_bytes += put_counts(&mut tables.counts, extent.partition, counts)?;
                if next.is_none() {
                    put_state(transaction, DROPS, drops)?;
                }
                Ok(next)
            })?;
            written.add(&chunk);
            throttle(CommittedChunk::of(&chunk, is_first));
        }
        Ok(written)
    }
}

/// Removes rows with their ranges, counts, row counts and expiries, until `chunk` is full. Their feed entries stay.
/// Returns the start of the next chunk, or `None` after the last.
pub(super) fn remove_rows(
    tables: &mut RowTables<'_>,
    removal: &Removal<'_>,
    bounds: Bounds,
    chunk: &mut WriteVolume,
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let partition = removal.extent.partition;
    tables.remove_strays(removal.start, successor(removal.extent.prefix()).as_deref(), bounds.rows_max)?;
    let mut extracted = Vec::new();
    let next = extract(tables, removal, |key, value| {
        chunk.rows += 1;
        let size = RowSize::of(Row::decode(key, value).as_ref(), value);
        chunk.rows_bytes += (key.len() + size.stored) as u64;
        chunk.weight += (key.len() + size.plain) as u64;
        extracted.extend(RowKey::decode(key).map(|key| (key, value.to_vec())));
        chunk.rows >= bounds.rows_max as u64 || chunk.weight >= bounds.bytes_max as u64
    })?;
    let gone = extracted.into_iter().map(|(key, value)| RemovedRow::take(&mut tables.objects, key, &value));
    let gone = gone.collect::<Result<Vec<_>, _>>()?;
    forget(tables, partition, &gone, chunk)?;
    Ok(next)
}

/// Removes rows that have ended, all of one partition, with everything that describes them. Returns their highest lsn.
pub(super) fn remove_ended(
    tables: &mut RowTables<'_>,
    keys: &[RowKey],
    chunk: &mut WriteVolume,
) -> Result<Lsn, StoreFailure> {
    let Some(partition) = keys.first().map(RowKey::partition) else { return Ok(Lsn(0)) };
    let (mut gone, mut lsns) = (Vec::new(), Vec::new());
    for key in keys {
        let Some(value) = tables.rows.remove(key.as_bytes()).map_err(failed)? else { continue };
        chunk.rows += 1;
        let row = RemovedRow::take(&mut tables.objects, key.clone(), value.value())?;
        chunk.rows_bytes += row.facts.row_counts.bytes;
        lsns.extend(Row::decode(key.as_bytes(), value.value()).map(|row| row.lsn));
        gone.push(row);
    }

    let mut counts = partition_counts::load(tables, partition)?;
    feed::unlist(&mut tables.feed, &mut counts, partition, lsns.iter().copied())?;
    put_counts(&mut tables.counts, partition, counts)?;
    forget(tables, partition, &gone, chunk)?;
    Ok(lsns.into_iter().max().unwrap_or_default())
}

/// Takes removed rows out of the row counts, expiries, ranges and counts.
fn forget(
    tables: &mut RowTables<'_>,
    partition: Partition,
    gone: &[RemovedRow],
    chunk: &mut WriteVolume,
) -> Result<(), StoreFailure> {
    let facts = gone.iter().map(|row| FactsChange { key: &row.key, before: Some(row.facts), after: None });
    chunk.feed_bytes += row_counts::update(tables, partition, facts)?;
    let changes =
        gone.iter().map(|row| TreeChange { key: row.key.clone(), before: row.totals, after: Summary::default() });
    tables.tree.changes.extend(changes);

    let mut counts = partition_counts::load(tables, partition)?;
    counts.rows = counts.rows.saturating_sub(gone.len() as u64);
    counts.bytes = counts.bytes.saturating_sub(gone.iter().map(|row| row.facts.row_counts.bytes).sum());
    chunk.feed_bytes += put_counts(&mut tables.counts, partition, counts)?;
    Ok(())
}

/// Removes the unwanted rows and calls `is_full` with each, until it returns true. Returns where to continue.
fn extract(
    tables: &mut RowTables<'_>,
    removal: &Removal<'_>,
    mut is_full: impl FnMut(&[u8], &[u8]) -> bool,
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let end = successor(removal.extent.prefix());
    let range = (Bound::Included(removal.start), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
    let mut next = None;
    // Calling `remove` for each row would write the same page many times.
    let mut rows = tables.rows.extract_from_if::<&[u8], _>(range, removal.is_unwanted).map_err(failed)?;
    for row in rows.by_ref() {
        let (key, value) = row.map_err(failed)?;
        if is_full(key.value(), value.value()) {
            // This makes the smallest key after the last one.
            next = Some([key.value(), &[0]].concat());
            break;
        }
    }
    rows.close().map_err(failed)?;
    Ok(next)
}
