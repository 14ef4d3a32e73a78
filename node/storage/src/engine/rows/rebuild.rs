//! Rebuilding digests, feed, counts and row counts of a partition from its rows.
//!
//! This happens when they are damaged or contradict the rows: the chunk that notices it rebuilds them, or a
//! scrub does. It takes two passes over the partition. Afterwards the feed has exactly one entry for each
//! readable row above its floor.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use redb::ReadableTable;
use shoal_protocol::id::Partition;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{RowKey, encode_partition};
use crate::row::{Row, RowSize};
use crate::rowset::WriteVolume;

use super::digests::BucketSums;
use super::feed::{self, FeedEntry};
use super::flush::{RowTables, put_counts};
use super::partition_counts::PartitionCounts;
use super::{RowsWriter, row_counts, with_range};

impl RowsWriter {
    /// Rebuilds digests, feed, counts and row counts of `partition`, after a scrub found them wrong.
    pub(crate) fn rebuild(&mut self, partition: Partition) -> Result<WriteVolume, StoreFailure> {
        self.change_rows(|_, tables| {
            let mut written = WriteVolume { chunks: 1, ..WriteVolume::default() };
            rebuild(tables, partition, &mut written)?;
            Ok(written)
        })
    }
}

/// Rebuilds digests, feed, counts and row counts of `partition` from its rows.
pub(super) fn rebuild(
    tables: &mut RowTables<'_>,
    partition: Partition,
    written: &mut WriteVolume,
) -> Result<(), StoreFailure> {
    // The file has lost something that a copy may still have, and the new counts would not fit that copy.
    tables.changed = None;

    let prefix = encode_partition(partition);
    let mut sums = BucketSums::default();
    let mut bytes = 0;
    let mut by_lsn = BTreeMap::new();
    for row in with_range(&prefix, |range| tables.rows.range::<&[u8]>(range)).map_err(failed)? {
        let (key, value) = row.map_err(failed)?;
        let Some(key) = RowKey::decode(key.value()) else { continue };
        let row = Row::decode(key.as_bytes(), value.value());
        bytes += (key.as_bytes().len() + RowSize::of(row.as_ref(), value.value()).stored) as u64;
        sums.add(&key, row.map_or(Ok(None), |row| tables.objects.digest(&key, &row))?);
        if let Some(row) = row
            && by_lsn.insert(row.lsn, key).is_some()
        {
            return Err(feed::claimed_twice());
        }
    }

    written.digests_bytes += sums.write(&mut tables.digests, partition)?;
    with_range(&prefix, |range| tables.feed.retain_in::<&[u8], _>(range, |_, _| false)).map_err(failed)?;

    // Entries at or below the floor stay removed: their rows are gone or may have changed. So keep the floor,
    // if it is known.
    let sealed = tables.counts.get(prefix.as_slice()).map_err(failed)?;
    let before = sealed.and_then(|sealed| PartitionCounts::decode(&prefix, sealed.value())).unwrap_or_default();
    let mut counts = PartitionCounts { rows: sums.rows_count(), bytes, entries: 0, floor: before.floor };
    let entries =
        by_lsn.range((Excluded(counts.floor), Unbounded)).map(|(lsn, key)| FeedEntry::new(key, *lsn)).collect();
    written.feed_bytes += feed::append(&mut tables.feed, &mut counts, entries)?;

    written.feed_bytes += put_counts(&mut tables.counts, partition, counts)?;
    written.feed_bytes += row_counts::recount(tables, partition)?;
    Ok(())
}
