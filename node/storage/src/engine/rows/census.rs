//! Finds the largest collections of a file in its Merkle trees, without reading a row.
//!
//! Shape: a range whose bounds are in one collection counts for it. Any other range is replaced by
//! its children, unless it is small. So a size is never too high, and lacks at most two ranges of
//! level 1, or 1/32 of the partition.
//! Units: uncompressed bytes of keys and objects.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use shoal_protocol::id::Partition;

use super::snapshot::Snapshot;
use crate::effect::StoreFailure;
use crate::key::RowKey;
use crate::maintenance::row_counts::{RowCounts, SizedCollection};

/// The results for recently measured partitions.
#[derive(Debug, Default)]
pub(super) struct Census {
    /// The bytes of each partition at that time, and its largest collection.
    measured: BTreeMap<Partition, (u64, Option<SizedCollection>)>,
    calls_count: u64,
}

impl Census {
    /// Returns the largest collection of each of the largest partitions.
    pub(super) fn largest(
        &mut self,
        snapshot: &Snapshot,
        partitions: &BTreeMap<Partition, RowCounts>,
    ) -> Result<Vec<SizedCollection>, StoreFailure> {
        self.calls_count += 1;
        if self.calls_count.is_multiple_of(REUSES_MAX) {
            self.measured.clear();
        }
        let data = partitions
            .iter()
            .filter(|(_, counts)| counts.hints == 0 && counts.plain_bytes >= PARTITION_BYTES_MIN);
        let mut sizes: Vec<_> =
            data.map(|(partition, counts)| (Reverse(counts.plain_bytes), *partition)).collect();
        sizes.sort_unstable();

        let mut largest = Vec::new();
        for (Reverse(bytes), partition) in sizes.into_iter().take(PARTITIONS_MAX) {
            if self
                .measured
                .get(&partition)
                .is_none_or(|(then, _)| then.abs_diff(bytes) > bytes / PRECISION)
            {
                self.measured.insert(partition, (bytes, measure(snapshot, partition)?));
            }
            largest.extend(self.measured[&partition].1.clone());
        }
        Ok(largest)
    }
}

fn measure(
    snapshot: &Snapshot,
    partition: Partition,
) -> Result<Option<SizedCollection>, StoreFailure> {
    let collection_at = |position: &[u8]| {
        RowKey::at(partition, position).map(|key| (key.keyspace(), key.place().collection))
    };
    let root = snapshot.root(partition)?;
    let small_bytes = root.range.bytes / PRECISION;

    // Descend from the root. A range that begins and ends in the same collection has only its rows.
    let mut open = vec![(root.level, root.range)];
    let mut sums = BTreeMap::<_, (u64, u64)>::new();
    while let Some((level, range)) = open.pop() {
        let last = range.span.to.as_deref().and_then(collection_at);
        if let Some(collection) =
            collection_at(&range.span.from).filter(|first| Some(first) == last.as_ref())
        {
            let (bytes, rows_count) = sums.entry(collection).or_default();
            *bytes += range.bytes;
            *rows_count += range.rows_count;
        } else if level > 1 && range.bytes > small_bytes {
            let children = snapshot.ranges(partition, level - 1, &range.span, CHILDREN_MAX)?.ranges;
            open.extend(children.into_iter().map(|child| (level - 1, child)));
        }
    }

    // Under the layout `key`, the name is empty.
    let largest =
        sums.into_iter().filter(|((_, name), _)| !name.is_empty()).max_by_key(|(_, sum)| *sum);
    Ok(largest.map(|((keyspace, collection), (bytes, rows_count))| SizedCollection {
        keyspace,
        collection,
        rows_count,
        bytes,
    }))
}

/// A collection that fills a fifth of the file is always found.
const PARTITIONS_MAX: usize = 5;
/// Smaller partitions have too few ranges.
const PARTITION_BYTES_MIN: u64 = 16 << 10;
/// Ranges and changes below this fraction of a partition are ignored.
const PRECISION: u64 = 64;
/// Results are dropped after so many sweeps, because the content can change while the size does
/// not.
const REUSES_MAX: u64 = 256;
/// More than a range has.
const CHILDREN_MAX: usize = 1_024;
