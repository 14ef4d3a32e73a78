//! Removing rows for good.
//!
//! Shape: rows are removed chunk by chunk, one transaction each, with their digests and counts. The first
//! chunk cuts off the partition's change feed. The log may still have the removed rows, so a mark keeps them
//! from being replayed, until the log no longer reaches back that far (`marks`).
//! Invariants: a row with a newer last delta than the given lsn stays; at every commit digests, counts and
//! feed describe exactly the remaining rows; an interrupted removal can be repeated with the same result.

use std::ops::Bound;

use redb::{ReadableTable, WriteTransaction};
use shoal_protocol::id::Partition;

use crate::storage::dropping::DropRows;
use crate::storage::effect::StoreFailure;
use crate::storage::engine::failed;
use crate::storage::key::{RowKey, encode_partition, successor};
use crate::storage::row::Row;
use crate::storage::rowset::{CommittedChunk, WriteVolume};

use super::counts::RowCounts;
use super::digests::bucket_of;
use super::flush::{RowTables, put_counts};
use super::marks::mark_dropped;
use super::rebuild::rebuild;
use super::{DROPS, RowsWriter, digests, feed, put_state, with_range};

impl RowsWriter {
    /// Removes rows. `throttle` is called after each committed chunk, and may sleep.
    pub(in crate::storage) fn drop_rows(
        &mut self,
        work: &DropRows,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<WriteVolume, StoreFailure> {
        let mut written = WriteVolume::default();
        let mut from = Some(work.extent.prefix());
        let drops = self.reader().at().drops + 1;
        while let Some(start) = from {
            let rows_max = self.bounds.rows_max;
            let is_first = written.chunks == 0;
            let (next, chunk) = self.commit(|transaction| {
                if is_first {
                    mark_dropped(transaction, &work.extent, work.through)?;
                }
                let (next, chunk) = drop_chunk(transaction, work, &start, rows_max)?;
                if next.is_none() {
                    put_state(transaction, DROPS, drops)?;
                }
                Ok((next, chunk))
            })?;
            written.add(&chunk);
            let bytes = chunk.rows_bytes + chunk.digests_bytes + chunk.feed_bytes;
            throttle(CommittedChunk { rows: chunk.rows, bytes, is_first });
            from = next;
        }
        Ok(written)
    }
}

/// Removes up to `rows_max` rows from `start` on. Returns the start of the next chunk, or `None` after the
/// last.
fn drop_chunk(
    transaction: &WriteTransaction,
    work: &DropRows,
    start: &[u8],
    rows_max: usize,
) -> Result<(Option<Vec<u8>>, WriteVolume), StoreFailure> {
    let mut tables = RowTables::open(transaction)?;
    let mut written = WriteVolume { chunks: 1, ..WriteVolume::default() };
    let mut gone = Vec::new();
    let mut gone_bytes = 0;
    let next = extract(&mut tables, work, start, rows_max, |key, value| {
        written.rows += 1;
        written.rows_bytes += key.len() as u64;
        // A row with an invalid key is in no bucket.
        if let Some(row_key) = RowKey::decode(key) {
            gone.push((bucket_of(&row_key.place()), Row::decode(key, value).map(|row| row.digest)));
            gone_bytes += (key.len() + value.len()) as u64;
        }
    })?;

    let partition = work.extent.partition;
    let Some(digests_bytes) = digests::remove(&mut tables.digests, partition, &gone)? else {
        rebuild(&mut tables, partition, &mut written)?;
        return cut(&mut tables, work, None, &mut written).map(|()| (next, written));
    };
    written.digests_bytes += digests_bytes;

    match counted(&tables, partition)? {
        Some(counts) if counts.rows >= gone.len() as u64 && counts.bytes >= gone_bytes => {
            let rows = counts.rows - gone.len() as u64;
            let bytes = counts.bytes - gone_bytes;
            let counts = RowCounts { rows, bytes, ..counts };
            cut(&mut tables, work, Some(counts), &mut written)?;
        }
        // The partition is empty. Its feed still starts again from this lsn.
        None if is_empty(&tables, partition)? => cut(&mut tables, work, None, &mut written)?,
        Some(_) | None => {
            rebuild(&mut tables, partition, &mut written)?;
            cut(&mut tables, work, None, &mut written)?;
        }
    }
    Ok((next, written))
}

/// Removes up to `rows_max` matching rows from `start` on and calls `each` for every one. Returns where to
/// continue.
fn extract(
    tables: &mut RowTables<'_>,
    work: &DropRows,
    start: &[u8],
    rows_max: usize,
    mut each: impl FnMut(&[u8], &[u8]),
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let end = successor(work.extent.prefix());
    let range = (Bound::Included(start), end.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
    let is_unwanted = |key: &[u8], value: &[u8]| Row::decode(key, value).is_none_or(|row| row.lsn <= work.through);
    let mut count = 0;
    let mut last = Vec::new();
    // Calling `remove` for each row would write the same page many times.
    let mut rows = tables.rows.extract_from_if::<&[u8], _>(range, is_unwanted).map_err(failed)?;
    for row in rows.by_ref().take(rows_max) {
        let (key, value) = row.map_err(failed)?;
        each(key.value(), value.value());
        count += 1;
        last.clear();
        last.extend_from_slice(key.value());
    }
    rows.close().map_err(failed)?;
    // This makes the smallest key after the last one.
    last.push(0);
    Ok((count == rows_max).then_some(last))
}

fn is_empty(tables: &RowTables<'_>, partition: Partition) -> Result<bool, StoreFailure> {
    let mut rows =
        with_range(&encode_partition(partition), |range| tables.rows.range::<&[u8]>(range)).map_err(failed)?;
    Ok(rows.next().is_none())
}

fn counted(tables: &RowTables<'_>, partition: Partition) -> Result<Option<RowCounts>, StoreFailure> {
    let key = encode_partition(partition);
    let sealed = tables.counts.get(key.as_slice()).map_err(failed)?;
    Ok(sealed.and_then(|sealed| RowCounts::decode(&key, sealed.value())))
}

/// Cuts off the feed and writes the counts: `counts`, or the ones that a rebuild has just written.
fn cut(
    tables: &mut RowTables<'_>,
    work: &DropRows,
    counts: Option<RowCounts>,
    written: &mut WriteVolume,
) -> Result<(), StoreFailure> {
    let partition = work.extent.partition;
    let rebuilt = if counts.is_some() { None } else { counted(tables, partition)? };
    let mut counts = counts.or(rebuilt).unwrap_or_default();
    feed::cut(&mut tables.feed, &mut counts, partition, work.through)?;
    written.feed_bytes += put_counts(&mut tables.counts, partition, counts)?;
    Ok(())
}
