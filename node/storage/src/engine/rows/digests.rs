//! Bucket digests: sums over the rows of a partition, so that two replicas can compare them.

use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::Digest;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{RowKey, encode_partition};
use crate::row::Row;
use crate::rowset::{BucketDigest, PartitionDigests};

use super::snapshot::Snapshot;
use super::with_range;

pub(super) use shoal_protocol::repair::bucket_of;

pub(super) const BUCKETS_COUNT: usize = shoal_protocol::repair::BUCKETS_COUNT as usize;

/// All buckets of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BucketSums(Vec<BucketDigest>);

impl Default for BucketSums {
    fn default() -> Self {
        Self(vec![BucketDigest::default(); BUCKETS_COUNT])
    }
}

impl BucketSums {
    /// Computes the buckets from the rows of `partition`.
    pub(super) fn of_rows(
        Snapshot { rows, objects, .. }: &Snapshot,
        partition: Partition,
    ) -> Result<Self, StoreFailure> {
        let mut sums = Self::default();
        let rows = with_range(&encode_partition(partition), |range| rows.range::<&[u8]>(range)).map_err(failed)?;
        for row in rows {
            let (key, value) = row.map_err(failed)?;
            if let Some(key) = RowKey::decode(key.value()) {
                let row = Row::decode(key.as_bytes(), value.value());
                sums.add(&key, row.map_or(Ok(None), |row| objects.digest(&key, &row))?);
            }
        }
        Ok(sums)
    }

    /// Adds one row; `None` for an unreadable one.
    pub(super) fn add(&mut self, key: &RowKey, digest: Option<Digest>) {
        let bucket = &mut self.0[usize::from(bucket_of(&key.place()))];
        bucket.count += 1;
        bucket.sum = bucket.sum.wrapping_add(digest.map_or(0, |digest| digest.0));
    }

    pub(super) fn rows_count(&self) -> u64 {
        self.0.iter().map(|bucket| u64::from(bucket.count)).sum()
    }

    /// Returns the non-empty buckets.
    pub(super) fn sparse(&self) -> Vec<(u16, BucketDigest)> {
        (0..).zip(&self.0).filter(|(_, bucket)| bucket.count > 0).map(|(index, bucket)| (index, *bucket)).collect()
    }
}

impl Snapshot {
    /// Returns the digests of `partition`. If the stored ones are damaged, they are computed from the rows.
    /// `limit` is the highest lsn that was durable when the digests were requested.
    pub(crate) fn digests(&self, partition: Partition, limit: Lsn) -> Result<PartitionDigests, StoreFailure> {
        let (sums, recomputed) = (BucketSums::of_rows(self, partition)?, false);
        // A memtable may hold durable deltas that are not in the rows.
        let through = limit.min(self.at.replay_from);
        Ok(PartitionDigests { buckets: sums.sparse(), rows_count: sums.rows_count(), recomputed, through, at: self.at })
    }
}
