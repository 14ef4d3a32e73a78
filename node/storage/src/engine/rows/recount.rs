//! Counting the rows of a partition again, after damage: sweeps do it chunk by chunk, behind a
//! stored cursor.
//!
//! Shape: the table `row_counts` has the cursor under the partition alone, and the *interim* counts
//! under the usual keys with a zero byte appended. After the last chunk these replace the row
//! counts and the partition's totals.
//! Invariant: the interim counts describe the rows before the cursor, because every change of these
//! corrects them.

use std::ops::Bound::Unbounded;

use bytes::Bytes;
use shoal_protocol::id::Partition;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::hint::keyspace_of;
use crate::key::{PARTITION_BYTES, encode_partition};
use crate::maintenance::row_counts::RowCounts;
use crate::row::{SealedKind, seal, unseal};
use crate::rowset::WriteVolume;
use crate::tree::KeySpan;

use super::ahead::RowsLeft;
use super::flush::{Bounds, RowTables, put_counts};
use super::objects::ReadPairs;
use super::partition_counts::{self, PartitionCounts};
use super::ranges::rows_within;
use super::row_counts::{self, PartitionRowCounts, RowFacts};
use super::{RowsWriter, expiries, with_range};

impl RowsWriter {
    /// Counts the next chunk of a partition's rows, and adds their missing expiries.
    pub(super) fn recount(&mut self, partition: Partition) -> Result<WriteVolume, StoreFailure> {
        let bounds = self.bounds;
        self.change_rows(|_, tables| count_chunk(tables, partition, bounds))?;
        Ok(WriteVolume { chunks: 1, ..WriteVolume::default() })
    }
}

/// Lets a recount begin, or begin again.
pub(super) fn begin(tables: &mut RowTables<'_>, partition: Partition) -> Result<(), StoreFailure> {
    with_range(&encode_partition(partition), |range| {
        tables.row_counts.retain_in(range, |key, _| key.len() == KEY_BYTES)
    })
    .map_err(failed)?;
    put_cursor(tables, partition, &[])
}

/// Returns the first position that a running recount has not passed.
pub(super) fn cursor(
    table: &impl ReadPairs,
    partition: Partition,
) -> Result<Option<Bytes>, StoreFailure> {
    let key = encode_partition(partition);
    let sealed = table.get(key.as_slice()).map_err(failed)?;
    Ok(sealed.and_then(|sealed| {
        unseal(SealedKind::RowCounts, &key, sealed.value()).map(Bytes::copy_from_slice)
    }))
}

fn count_chunk(
    tables: &mut RowTables<'_>,
    partition: Partition,
    bounds: Bounds,
) -> Result<(), StoreFailure> {
    let totals = partition_counts::load(tables, partition)?;
    let Some(from) = cursor(&tables.row_counts, partition)? else {
        return begin(tables, partition);
    };
    let mut found = PartitionRowCounts::new();
    let mut chunk = RowCounts::default();
    let mut next = None;
    let mut ahead = tables.ahead.clone();
    let whole = RowsLeft::of_bytes(bounds.bytes_max);
    let corrupt_at =
        rows_within(&tables.rows, partition, &KeySpan { from, to: None }, |key, value| {
            if chunk.rows() >= bounds.rows_max as u64
                || chunk.plain_bytes >= bounds.bytes_max as u64
            {
                next = Some(key);
                return Ok(false);
            }
            ahead.rows(key.as_bytes(), Unbounded, whole);
            let facts = RowFacts::of_stored(&tables.objects, &key, value)?;
            chunk.add(&facts.row_counts);
            found.entry(keyspace_of(&key)).or_default().add(&facts.row_counts);
            expiries::restore(&mut tables.expiries, &key, &facts).map(|()| true)
        })?;
    if let Some(key) = corrupt_at {
        return tables.remove_corrupt_keys(&key, None, 1);
    }

    for (keyspace, counts) in found {
        let key = [row_counts::row_counts_key(partition, keyspace), vec![0]].concat();
        if row_counts::adjust(&mut tables.row_counts, &key, counts, &RowCounts::default())?
            .is_none()
        {
            return begin(tables, partition);
        }
    }
    match next {
        Some(key) => put_cursor(tables, partition, key.position()),
        None => finish(tables, partition, totals),
    }
}

fn finish(
    tables: &mut RowTables<'_>,
    partition: Partition,
    totals: PartitionCounts,
) -> Result<(), StoreFailure> {
    let mut interim = Vec::new();
    let take = |key: &[u8], sealed: &[u8]| {
        if key.len() > KEY_BYTES {
            interim.extend(
                row_counts::decode(key, sealed).map(|counts| (key[..KEY_BYTES].to_vec(), counts)),
            );
        }
        false
    };
    with_range(&encode_partition(partition), |range| tables.row_counts.retain_in(range, take))
        .map_err(failed)?;

    let mut sum = RowCounts::default();
    for (key, counts) in interim {
        sum.add(&counts);
        row_counts::adjust(&mut tables.row_counts, &key, counts, &RowCounts::default())?;
    }
    put_counts(
        &mut tables.counts,
        partition,
        PartitionCounts { rows: sum.rows(), bytes: sum.bytes, ..totals },
    )
    .map(drop)
}

fn put_cursor(
    tables: &mut RowTables<'_>,
    partition: Partition,
    position: &[u8],
) -> Result<(), StoreFailure> {
    let key = encode_partition(partition);
    let sealed = seal(SealedKind::RowCounts, &key, &[position]);
    tables.row_counts.insert(key.as_slice(), sealed.as_slice()).map(drop).map_err(failed)
}

/// Length of the key of a row count.
const KEY_BYTES: usize = PARTITION_BYTES + 8;
