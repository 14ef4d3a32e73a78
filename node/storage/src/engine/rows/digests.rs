//! Bucket digests: sums over the rows of a partition, so that two replicas can compare them.
//!
//! Shape: a partition has 1,024 buckets (the top 10 bits of a place's row hash), stored in groups of 64 under
//! partition (5), group (1). Body = version (1), bitmap of the non-empty buckets (8), then for each of those
//! its number of rows (4) and the sum of their digests modulo 2^128 (16), big-endian. Empty groups are not
//! stored.
//! Invariants: an unreadable row is counted, but adds no digest. Inconsistent digests are never updated: the
//! writer rebuilds them from the partition's rows, and until then a reader adds up the rows itself.
//! Source: docs/design/storage.md#digests.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use redb::ReadableTable;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::Digest;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{PARTITION_BYTES, RowKey, encode_partition};
use crate::row::{Row, SealedKind, seal, unseal};
use crate::rowset::{BucketDigest, PartitionDigests};

use super::join::{Before, RowChange};
use super::partition_counts::PartitionCounts;
use super::snapshot::Snapshot;
use super::sorted::Bytes;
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

    pub(super) fn iter(&self) -> impl Iterator<Item = &BucketDigest> {
        self.0.iter()
    }

    pub(super) fn rows_count(&self) -> u64 {
        self.0.iter().map(|bucket| u64::from(bucket.count)).sum()
    }

    /// Returns the non-empty buckets.
    pub(super) fn sparse(&self) -> Vec<(u16, BucketDigest)> {
        (0..).zip(&self.0).filter(|(_, bucket)| bucket.count > 0).map(|(index, bucket)| (index, *bucket)).collect()
    }

    /// Writes every group of `partition` and returns the number of bytes written.
    pub(super) fn write(&self, table: &mut Bytes<'_>, partition: Partition) -> Result<u64, StoreFailure> {
        let mut bytes = 0;
        for (group, buckets) in (0..).zip(self.0.chunks_exact(GROUP_BUCKETS)) {
            let mut full = BucketGroup::default();
            full.0.copy_from_slice(buckets);
            bytes += full.write(table, &group_key(partition, group))?;
        }
        Ok(bytes)
    }

    /// Reads the stored buckets. Also returns the damaged groups, which are left empty.
    pub(super) fn read(
        table: &impl ReadableTable<&'static [u8], &'static [u8]>,
        partition: Partition,
    ) -> Result<(Self, Vec<u8>), StoreFailure> {
        let mut sums = Self::default();
        let mut damaged = Vec::new();
        for (group, buckets) in (0u8..).zip(sums.0.chunks_exact_mut(GROUP_BUCKETS)) {
            let key = group_key(partition, group);
            if let Some(sealed) = table.get(key.as_slice()).map_err(failed)? {
                match BucketGroup::decode(&key, sealed.value()) {
                    Some(read) => buckets.copy_from_slice(&read.0),
                    None => damaged.push(group),
                }
            }
        }
        Ok((sums, damaged))
    }
}

/// Applies `changes`, all of one partition, to its digests, and returns the number of bytes written. Returns
/// `None` if a change contradicts the stored digests. They may then be partly updated and must be rebuilt.
pub(super) fn update(
    table: &mut Bytes<'_>,
    partition: Partition,
    changes: &[RowChange<'_>],
) -> Result<Option<u64>, StoreFailure> {
    change_buckets(table, partition, changes.iter().map(|change| (change.bucket, |to: &mut _| carry(to, change))))
}

/// Removes rows from the digests of `partition`, each given by its bucket and its digest if known, and
/// returns the number of bytes written. Returns `None` if a row contradicts the stored digests. They may then
/// be partly updated and must be rebuilt.
pub(super) fn remove(
    table: &mut Bytes<'_>,
    partition: Partition,
    gone: &[(u16, Option<Digest>)],
) -> Result<Option<u64>, StoreFailure> {
    change_buckets(table, partition, gone.iter().map(|(bucket, digest)| (*bucket, |to: &mut _| give_up(to, *digest))))
}

/// Applies a change to each bucket, until one contradicts the stored digests.
fn change_buckets(
    table: &mut Bytes<'_>,
    partition: Partition,
    changes: impl Iterator<Item = (u16, impl FnOnce(&mut BucketDigest) -> bool)>,
) -> Result<Option<u64>, StoreFailure> {
    let mut groups: BTreeMap<u8, BucketGroup> = BTreeMap::new();
    for (bucket, change) in changes {
        let (index, bucket) = (usize::from(bucket) / GROUP_BUCKETS, usize::from(bucket) % GROUP_BUCKETS);
        let index = u8::try_from(index).expect("there are 1,024 buckets in 16 groups");
        let group = match groups.entry(index) {
            Entry::Occupied(read) => read.into_mut(),
            Entry::Vacant(unread) => {
                let key = group_key(partition, index);
                let sealed = table.get(key.as_slice()).map_err(failed)?;
                let group =
                    sealed.map_or(Some(BucketGroup::default()), |sealed| BucketGroup::decode(&key, sealed.value()));
                let Some(group) = group else { return Ok(None) };
                unread.insert(group)
            }
        };
        if !change(&mut group.0[bucket]) {
            return Ok(None);
        }
    }

    let mut bytes = 0;
    for (index, group) in groups {
        bytes += group.write(table, &group_key(partition, index))?;
    }
    Ok(Some(bytes))
}

/// Subtracts a row. Returns false if the bucket cannot have contained it, or if its digest is unknown.
fn give_up(bucket: &mut BucketDigest, digest: Option<Digest>) -> bool {
    let Some(digest) = digest.filter(|_| bucket.count > 0) else { return false };
    bucket.count -= 1;
    bucket.sum = bucket.sum.wrapping_sub(digest.0);
    bucket.count > 0 || bucket.sum == 0
}

/// Applies `change` to a bucket. Returns false if it contradicts the bucket.
fn carry(bucket: &mut BucketDigest, change: &RowChange<'_>) -> bool {
    match change.before {
        Before::Absent => bucket.count += 1,
        Before::Row(digest) if bucket.count > 0 => bucket.sum = bucket.sum.wrapping_sub(digest.0),
        Before::Row(_) | Before::Unreadable => return false,
    }
    bucket.sum = bucket.sum.wrapping_add(change.digest.0);
    true
}

impl Snapshot {
    /// Returns the digests of `partition`. If the stored ones are damaged, they are computed from the rows.
    /// `limit` is the highest lsn that was durable when the digests were requested.
    pub(crate) fn digests(&self, partition: Partition, limit: Lsn) -> Result<PartitionDigests, StoreFailure> {
        let key = encode_partition(partition);
        let counts = self.counts.get(key.as_slice()).map_err(failed)?;
        let counts =
            counts.map_or(Some(PartitionCounts::default()), |sealed| PartitionCounts::decode(&key, sealed.value()));
        let (mut sums, damaged) = BucketSums::read(&self.digests, partition)?;
        let recomputed = !damaged.is_empty() || counts.is_none_or(|counts| counts.rows != sums.rows_count());
        if recomputed {
            sums = BucketSums::of_rows(self, partition)?;
        }
        // A memtable may hold durable deltas that are not in the rows.
        let through = limit.min(self.at.replay_from);
        Ok(PartitionDigests { buckets: sums.sparse(), rows_count: sums.rows_count(), recomputed, through, at: self.at })
    }
}

/// The buckets of one stored value.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BucketGroup([BucketDigest; GROUP_BUCKETS]);

impl Default for BucketGroup {
    fn default() -> Self {
        Self([BucketDigest::default(); GROUP_BUCKETS])
    }
}

impl BucketGroup {
    fn write(&self, table: &mut Bytes<'_>, key: &[u8]) -> Result<u64, StoreFailure> {
        if self.0.iter().all(|bucket| bucket.count == 0) {
            table.remove(key).map_err(failed)?;
            return Ok(0);
        }
        let sealed = self.encode(key);
        table.insert(key, sealed.as_slice()).map_err(failed)?;
        Ok((key.len() + sealed.len()) as u64)
    }

    fn encode(&self, key: &[u8]) -> Vec<u8> {
        let mut body = Vec::with_capacity(HEAD_BYTES + GROUP_BUCKETS * BUCKET_BYTES);
        let present = |(bit, bucket): (u32, &BucketDigest)| u64::from(bucket.count > 0) << bit;
        let bitmap: u64 = (0..).zip(&self.0).map(present).sum();
        body.push(VERSION);
        body.extend_from_slice(&bitmap.to_be_bytes());
        for bucket in self.0.iter().filter(|bucket| bucket.count > 0) {
            body.extend_from_slice(&bucket.count.to_be_bytes());
            body.extend_from_slice(&bucket.sum.to_be_bytes());
        }
        seal(SealedKind::Digests, key, &[&body])
    }

    /// Decodes a group; `None` if it is damaged.
    fn decode(key: &[u8], sealed: &[u8]) -> Option<Self> {
        let (&version, body) = unseal(SealedKind::Digests, key, sealed)?.split_first()?;
        let (bitmap, body) = body.split_first_chunk::<8>()?;
        let bitmap = u64::from_be_bytes(*bitmap);
        let (buckets, rest) = body.as_chunks::<BUCKET_BYTES>();
        if version != VERSION || !rest.is_empty() || buckets.len() != bitmap.count_ones() as usize {
            return None;
        }
        let mut group = Self::default();
        let present = (0..).zip(&mut group.0).filter(|(bit, _)| bitmap >> bit & 1 == 1);
        for ((_, bucket), bytes) in present.zip(buckets) {
            let (count, sum) = bytes.split_first_chunk::<4>()?;
            *bucket = BucketDigest { count: u32::from_be_bytes(*count), sum: u128::from_be_bytes(*sum.first_chunk()?) };
        }
        Some(group)
    }
}

fn group_key(partition: Partition, group: u8) -> [u8; PARTITION_BYTES + 1] {
    let [n, r, w, high, low] = encode_partition(partition);
    [n, r, w, high, low, group]
}

const GROUP_BUCKETS: usize = 64;
const VERSION: u8 = 1;
const HEAD_BYTES: usize = 1 + 8;
const BUCKET_BYTES: usize = 4 + 16;
