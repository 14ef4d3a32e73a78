//! Verification of a partition: reads every row, and computes digests, counts and feed again for comparison.
//!
//! Shape: one partition at a time, in two passes. The first decodes the objects and, if the digest key is known, checks
//! their digests. That is slow, so a scrub does it in chunks, between which the rows may change. The second pass uses one
//! snapshot. It checks rows against their checksums, and buckets and counts against the rows. The feed must
//! have an entry for each row above its floor.
//! Invariants: a bucket with unreadable rows is compared only by its count, because its correct sum is
//! unknown. Row counts are compared only if both passes have seen the same rows; a sweep compares their sum in any
//! case.
//! Memory: 24 bytes per row of the largest partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Excluded;

use shoal_protocol::healing::Amount;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::{Digest, DigestKey, Object};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::hint::keyspace_of;
use crate::key::{PARTITION_BYTES, RowKey, decode_partition, encode_partition, successor};
use crate::row::{Row, RowSize};
use crate::rowset::VerifyReport;

use super::digests::{BucketSums, bucket_of};
use super::feed::{lsn_of, row_key};
use super::partition_counts::PartitionCounts;
use super::row_counts::{self, PartitionRowCounts, RowFacts};
use super::snapshot::{ReadBytes, Snapshot};
use super::{RowsWriter, expiries, with_range};

impl RowsWriter {
    /// Verifies the next chunk of `partition`. After the last one, rebuilds what follows from the rows if it is wrong,
    /// and returns the findings.
    pub(crate) fn scrub(
        &mut self,
        partition: Partition,
        digest_key: &DigestKey,
    ) -> Result<Option<Box<VerifyReport>>, StoreFailure> {
        let mut objects = self.scrubs.remove(&partition).unwrap_or_default();
        let snapshot = self.reader().snapshot();
        if !snapshot.verify_objects(partition, Some(digest_key), self.bounds.weight_max, &mut objects)? {
            self.scrubs.insert(partition, objects);
            return Ok(None);
        }

        let mut report = Box::<VerifyReport>::default();
        snapshot.verify_tables(partition, &objects, &mut report)?;
        drop(snapshot);
        if !report.digests_wrong.is_empty() || !report.counts_wrong.is_empty() {
            self.rebuild(partition)?;
        } else if !report.uncounted.is_empty() {
            self.recount(partition)?;
        }
        Ok(Some(report))
    }
}

impl Snapshot {
    /// Returns every partition that has any data in the file.
    pub(crate) fn partitions(&self) -> Result<BTreeSet<Partition>, StoreFailure> {
        let mut found = BTreeSet::new();
        for table in [&self.rows, &self.digests, &self.feed, &self.counts] {
            let mut from = Some(Vec::new());
            while let Some(start) = from {
                let Some(pair) = table.range(start.as_slice()..).map_err(failed)?.next() else { break };
                let key = pair.map_err(failed)?.0.value().to_vec();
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

    /// Returns the partitions with the number and the plain bytes of their rows; zeros if the counts are unreadable.
    pub(crate) fn sizes(&self) -> Result<BTreeMap<Partition, Amount>, StoreFailure> {
        let size = |partition: Partition| {
            let key = encode_partition(partition);
            let sealed = self.counts.get(key.as_slice()).map_err(failed)?;
            let counts = sealed.and_then(|sealed| PartitionCounts::decode(&key, sealed.value())).unwrap_or_default();
            let mut bytes = 0;
            row_counts::read(&self.row_counts, &key, |_, _, counts| bytes += counts.plain_bytes)?;
            Ok((partition, Amount { keys: counts.rows, bytes }))
        };
        self.partitions()?.into_iter().map(size).collect()
    }

    /// Verifies `partition` in one piece, and adds the findings to `report`.
    pub(crate) fn verify(
        &self,
        partition: Partition,
        digest_key: Option<&DigestKey>,
        report: &mut VerifyReport,
    ) -> Result<(), StoreFailure> {
        let mut objects = VerifiedObjects::default();
        self.verify_objects(partition, digest_key, usize::MAX, &mut objects)?;
        self.verify_tables(partition, &objects, report)
    }

    /// Decodes the rows that follow those in `objects`, up to `weight_max`. Returns whether it has reached the end.
    fn verify_objects(
        &self,
        partition: Partition,
        digest_key: Option<&DigestKey>,
        weight_max: usize,
        objects: &mut VerifiedObjects,
    ) -> Result<bool, StoreFailure> {
        let rows = with_range(&encode_partition(partition), |(start, end)| {
            self.rows.range::<&[u8]>((objects.last.as_ref().map_or(start, |key| Excluded(key.as_bytes())), end))
        });
        let mut weight = 0;
        for row in rows.map_err(failed)? {
            let (key, value) = row.map_err(failed)?;
            let Some(key) = RowKey::decode(key.value()) else { continue };
            let row = Row::decode(key.as_bytes(), value.value());
            let bytes = row.map_or(Ok(None), |row| self.objects.object(&key, &row))?;
            let digest = row.map_or(Ok(None), |row| self.objects.digest(&key, &row))?;
            objects.sums.add(&key, digest);

            let object = bytes.as_ref().and_then(|bytes| Object::decode(bytes).ok());
            let size = RowSize::of(row.as_ref(), value.value());
            let facts = RowFacts::of(&key, size, object.as_ref(), row.and_then(|row| row.ends_at));
            objects.row_counts.entry(keyspace_of(&key)).or_default().add(&facts.row_counts);
            if let Some(at) = facts.expiry {
                let entry = expiries::entry_key(at, &key);
                objects.lacks_expiries |= self.expiries.get(entry.as_slice()).map_err(failed)?.is_none();
            }

            // The key of an unreadable row can be damaged, so no chunk ends there.
            let Some(row) = row else { continue };
            let is_digested =
                |key_: &DigestKey| bytes.map(|bytes| Digest::of_encoded(key_, &key.place(), &bytes)) == digest;
            if row.partial || object.is_none() || !digest_key.is_none_or(is_digested) {
                objects.unsound.insert(key.clone(), row.lsn);
            }
            weight += key.as_bytes().len() + object.map_or(0, |object| object.weight());
            if weight >= weight_max {
                objects.last = Some(key);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Compares the other tables with the rows, without decoding their objects again.
    fn verify_tables(
        &self,
        partition: Partition,
        objects: &VerifiedObjects,
        report: &mut VerifyReport,
    ) -> Result<(), StoreFailure> {
        report.partitions += 1;
        let rows = self.verify_rows(partition, objects, report)?;
        self.verify_digests(partition, &rows, report)?;
        self.verify_row_counts(partition, &rows, objects, report)?;
        let (floor, entries) = self.verify_counts(partition, &rows, report)?;
        let found = self.verify_feed(partition, floor, rows.listed, report)?;
        if entries.is_some_and(|entries| entries != found) {
            note(report, || format!("the feed of {partition:?} has {found} entries, but another number was counted"));
            report.counts_wrong.push(partition);
        }
        Ok(())
    }

    fn verify_rows(
        &self,
        partition: Partition,
        objects: &VerifiedObjects,
        report: &mut VerifyReport,
    ) -> Result<Rows, StoreFailure> {
        let mut rows = Rows::default();
        for row in range(&self.rows, partition)? {
            let (key, value) = row.map_err(failed)?;
            let Some(key) = RowKey::decode(key.value()) else {
                note(report, || format!("a row of {partition:?} has an invalid key"));
                report.nameless_count += 1;
                continue;
            };

            report.rows += 1;
            let row = Row::decode(key.as_bytes(), value.value());
            let bytes = (key.as_bytes().len() + RowSize::of(row.as_ref(), value.value()).stored) as u64;
            report.rows_bytes += bytes;
            rows.bytes += bytes;
            report.census.count(&key.place(), bytes);

            let digest = row.map_or(Ok(None), |row| self.objects.digest(&key, &row))?;
            rows.sums.add(&key, digest);
            rows.listed.extend(row.map(|row| (row.lsn, key.place().row_hash())));
            if digest.is_none() {
                rows.unknown.insert(bucket_of(&key.place()));
            }

            if row.is_none_or(|row| objects.unsound.get(&key) == Some(&row.lsn)) {
                note(report, || format!("the row {key:?} is damaged"));
                report.damaged_rows.push(key);
            }
        }
        Ok(rows)
    }

    fn verify_digests(&self, partition: Partition, rows: &Rows, report: &mut VerifyReport) -> Result<(), StoreFailure> {
        let (stored, damaged) = BucketSums::read(&self.digests, partition)?;
        for group in damaged {
            note(report, || format!("group {group} of the digests of {partition:?} is damaged"));
        }
        for (bucket, (added, said)) in (0..).zip(rows.sums.iter().zip(stored.iter())) {
            let comparable = !rows.unknown.contains(&bucket);
            if added.count != said.count || comparable && added.sum != said.sum {
                note(report, || format!("bucket {bucket} of {partition:?} does not match its rows"));
                report.digests_wrong.push((partition, bucket));
            }
        }
        Ok(())
    }

    fn verify_row_counts(
        &self,
        partition: Partition,
        rows: &Rows,
        objects: &VerifiedObjects,
        report: &mut VerifyReport,
    ) -> Result<(), StoreFailure> {
        let mut stored = PartitionRowCounts::new();
        row_counts::read(&self.row_counts, &encode_partition(partition), |_, keyspace, counts| {
            stored.insert(keyspace, counts);
        })?;
        let is_unchanged = objects.last.is_none() || objects.sums == rows.sums && objects.bytes() == rows.bytes;
        if is_unchanged && stored != objects.row_counts || objects.lacks_expiries {
            report.uncounted.push(partition);
        }
        Ok(())
    }

    /// Returns the floor of the feed and the number of its entries as counted.
    fn verify_counts(
        &self,
        partition: Partition,
        rows: &Rows,
        report: &mut VerifyReport,
    ) -> Result<(Lsn, Option<u64>), StoreFailure> {
        let key = encode_partition(partition);
        let sealed = self.counts.get(key.as_slice()).map_err(failed)?;
        if sealed.is_none() && rows.bytes == 0 && range(&self.feed, partition)?.next().is_none() {
            // The partition is empty.
            return Ok((Lsn::default(), None));
        }
        let counts = sealed.and_then(|sealed| PartitionCounts::decode(&key, sealed.value()));
        // The pieces of an unreadable row have an unknown size.
        if counts.is_none_or(|counts| {
            counts.rows != rows.sums.rows_count() || counts.bytes != rows.bytes && rows.unknown.is_empty()
        }) {
            note(report, || format!("the counts of {partition:?} are wrong or unreadable"));
            report.counts_wrong.push(partition);
            return Ok((counts.unwrap_or_default().floor, None));
        }
        Ok(counts.map_or((Lsn::default(), None), |counts| (counts.floor, Some(counts.entries))))
    }

    /// Returns the number of feed entries.
    fn verify_feed(
        &self,
        partition: Partition,
        floor: Lsn,
        mut listed: Vec<(Lsn, u64)>,
        report: &mut VerifyReport,
    ) -> Result<u64, StoreFailure> {
        listed.retain(|(lsn, _)| *lsn > floor);
        listed.sort_unstable();
        let mut rows = listed.into_iter().peekable();

        let (mut found, mut missing) = (0, 0);
        for entry in range(&self.feed, partition)? {
            let (key, value) = entry.map_err(failed)?;
            found += 1;
            let row = row_key(key.value(), value.value()).map(|key| key.place().row_hash());
            let entry = lsn_of(key.value()).zip(row);
            let Some((lsn, row)) = entry else {
                note(report, || format!("an entry of the feed of {partition:?} is damaged"));
                report.feed_damaged += 1;
                continue;
            };
            while rows.next_if(|row| row.0 < lsn).is_some() {
                missing += 1;
            }
            rows.next_if_eq(&(lsn, row));
        }

        missing += rows.count() as u64;
        if missing > 0 {
            note(report, || format!("{missing} rows of {partition:?} are not in its feed"));
        }
        report.feed_entries += found;
        report.feed_missing += missing;
        Ok(found)
    }
}

/// Summary of the rows of a partition.
#[derive(Default)]
struct Rows {
    sums: BucketSums,
    /// Bytes of keys and values.
    bytes: u64,
    /// Buckets with unreadable rows.
    unknown: BTreeSet<u16>,
    /// The entries that the feed should have: lsn and row hash.
    listed: Vec<(Lsn, u64)>,
}

/// Summary of the objects of a partition that were decoded so far.
#[derive(Debug, Default)]
pub(super) struct VerifiedObjects {
    /// The row with which the last chunk ended.
    last: Option<RowKey>,
    sums: BucketSums,
    row_counts: PartitionRowCounts,
    /// Whether a row with expiring values has no entry in the expiries.
    lacks_expiries: bool,
    /// The rows that are damaged in spite of a right checksum, with their lsn.
    unsound: BTreeMap<RowKey, Lsn>,
}

impl VerifiedObjects {
    fn bytes(&self) -> u64 {
        self.row_counts.values().map(|counts| counts.bytes).sum()
    }
}

type ReadTable = redb::Range<'static, &'static [u8], &'static [u8]>;

fn range(table: &ReadBytes, partition: Partition) -> Result<ReadTable, StoreFailure> {
    with_range(&encode_partition(partition), |range| table.range::<&[u8]>(range)).map_err(failed)
}

fn note(report: &mut VerifyReport, what: impl FnOnce() -> String) {
    report.first_damage.get_or_insert_with(what);
}
