//! Counts of a partition: its rows and their bytes, and the bytes of its change feed with the floor
//! above which the feed is complete.
//!
//! Shape: sealed; version (1), rows (8), bytes (8), feed bytes (8), floor (8), floors of keyspaces,
//! big-endian. The key is the partition (5).
//! Invariant: a partition without counts is empty, or its counts were lost, which its tree shows.

use std::collections::{BTreeMap, BTreeSet};

use redb::ReadableTable;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::{Lsn, Partition};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{PARTITION_BYTES, decode_partition, encode_partition, successor};
use crate::row::{SealedKind, seal, unseal};

use super::floors::KeyspaceFloors;
use super::flush::{RowTables, put_counts};
use super::ranges::Level;
use super::snapshot::Snapshot;
use super::{feed, recount};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionCounts {
    /// Rows, including unreadable ones.
    pub(super) rows: u64,
    /// Bytes of their keys and values.
    pub(super) bytes: u64,
    /// Bytes of the feed's entries above the floor.
    pub(super) feed_bytes: u64,
    /// Every change with a higher lsn has a feed entry.
    pub(super) floor: Lsn,
    pub(super) floors: KeyspaceFloors,
}

impl PartitionCounts {
    pub(super) fn encode(self, key: &[u8]) -> Vec<u8> {
        let mut body = vec![VERSION];
        for number in [self.rows, self.bytes, self.feed_bytes, self.floor.0]
            .into_iter()
            .chain(self.floors.encode(self.floor))
        {
            body.extend_from_slice(&number.to_be_bytes());
        }
        seal(SealedKind::Counts, key, &[&body])
    }

    /// Decodes counts; `None` if they are damaged.
    pub(super) fn decode(key: &[u8], sealed: &[u8]) -> Option<Self> {
        let (&version, numbers) = unseal(SealedKind::Counts, key, sealed)?.split_first()?;
        let (numbers, rest) = numbers.as_chunks::<8>();
        let &[rows, bytes, feed_bytes, floor, ref floors @ ..] = numbers else { return None };
        let floor = Lsn(u64::from_be_bytes(floor));
        (version == VERSION && rest.is_empty()).then_some(Self {
            rows: u64::from_be_bytes(rows),
            bytes: u64::from_be_bytes(bytes),
            feed_bytes: u64::from_be_bytes(feed_bytes),
            floor,
            floors: KeyspaceFloors::decode(floor, floors),
        })
    }
}

/// Returns the counts of a partition. If they are lost, its feed begins again, and sweeps count its
/// rows.
pub(super) fn load(
    tables: &mut RowTables<'_>,
    partition: Partition,
) -> Result<PartitionCounts, StoreFailure> {
    let key = encode_partition(partition);
    let stored = tables
        .counts
        .get(key.as_slice())
        .map_err(failed)?
        .map(|sealed| PartitionCounts::decode(&key, sealed.value()));
    let mut counts = stored.flatten().unwrap_or_default();

    // Missing counts are normal for a new partition, but not for one that has a Merkle tree.
    let is_lost = match stored {
        Some(counts) => counts.is_none(),
        None => Level::lowest(partition).find(&tables.ranges, &[])?.0.summary.is_some(),
    };
    if is_lost {
        feed::reset(&tables.feed, &mut counts, partition, tables.newest)?;
        put_counts(&mut tables.counts, partition, counts)?;
        recount::begin(tables, partition)?;
    }
    Ok(counts)
}

impl Snapshot {
    /// Returns every partition that has any data in the file.
    pub(crate) fn partitions(&self) -> Result<BTreeSet<Partition>, StoreFailure> {
        let mut found = BTreeSet::new();
        for table in [&self.ranges, &self.counts] {
            let mut from = Some(Vec::new());
            while let Some(start) = from {
                let Some(pair) = table.range(start.as_slice()..).map_err(failed)?.next() else {
                    break;
                };
                // A damaged key must not lead back.
                let key = pair.map_err(failed)?.0.value().to_vec().max(start);
                from = match key.first_chunk::<PARTITION_BYTES>() {
                    Some(partition) => {
                        found.insert(decode_partition(*partition));
                        successor(partition.to_vec())
                    }
                    None => Some([&key[..], &[0]].concat()),
                };
            }
        }
        Ok(found)
    }

    /// Returns the partitions with the number and the plain bytes of their rows.
    pub(crate) fn sizes(&self) -> Result<BTreeMap<Partition, Amount>, StoreFailure> {
        let size = |partition: Partition| {
            let root = self.root(partition)?.range;
            // A partition with a damaged tree must not look empty.
            Ok((
                partition,
                Amount { keys: root.rows_count.max(root.hash.is_none().into()), bytes: root.bytes },
            ))
        };
        self.partitions()?.into_iter().map(size).collect()
    }
}

const VERSION: u8 = 2;
