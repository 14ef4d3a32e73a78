//! Lists the keys and digests of some buckets, for anti-entropy.
//!
//! Shape: rows are in key order, not in the order of buckets. So this reads all rows of the partition, or only the changed
//! ones if the change feed lists them. The pages of a single bucket follow the order of the rows.
//! Invariants: the list never takes much more memory than its response may have, unless the request allows no paging. A
//! first page that has read all rows has checked them against the digests, because a peer that takes over deletes the
//! keys that are not listed.

use std::collections::BTreeMap;
use std::ops::Bound;

use shoal_protocol::object::Digest;
use shoal_protocol::repair::{KeyPaging, bucket_of};

use super::digests::BucketSums;
use super::snapshot::Snapshot;
use super::with_range;
use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{RowKey, encode_partition};
use crate::maintenance::repair::KeysRequest;
use crate::row::Row;
use crate::rowset::BucketKeys;

/// The rows that were found so far, by bucket.
struct GrowingList<'a> {
    request: &'a KeysRequest,
    after: Option<RowKey>,
    found: BTreeMap<u16, BTreeMap<RowKey, Digest>>,
    bytes: usize,
    /// The list without its keys.
    list: BucketKeys,
}

impl Snapshot {
    /// Performs a `Keys`.
    pub(crate) fn bucket_keys(&self, request: &KeysRequest) -> Result<BucketKeys, StoreFailure> {
        let mut list = GrowingList::new(request);
        let changed = request.after.map(|after| self.changed(request.partition, after, CHANGED_MAX)).transpose()?;
        if let Some(changed) = changed.flatten() {
            for key in changed {
                if let Some(value) = self.rows.get(key.as_bytes()).map_err(failed)? {
                    let row = Row::decode(key.as_bytes(), value.value());
                    let digest = row.map_or(Ok(None), |row| self.objects.digest(&key, &row))?;
                    list.add(key, row.zip(digest));
                }
            }
            return Ok(list.finish());
        }

        let rows = with_range(&encode_partition(request.partition), |(start, end)| {
            self.rows.range::<&[u8]>((list.after.as_ref().map_or(start, |key| Bound::Excluded(key.as_bytes())), end))
        });
        let (is_first_page, mut sums) = (list.after.is_none(), BucketSums::default());
        for row in rows.map_err(failed)? {
            let (key, value) = row.map_err(failed)?;
            if let Some(key) = RowKey::decode(key.value()) {
                let row = Row::decode(key.as_bytes(), value.value());
                let digest = row.map_or(Ok(None), |row| self.objects.digest(&key, &row))?;
                sums.add(&key, digest);
                list.add(key, row.zip(digest));
            }
            if !is_first_page && list.is_cut_in_first_bucket() {
                break;
            }
        }

        let mut keys = list.finish();
        // The digest of a damaged row is unknown, so the sums say nothing until the row is restored.
        if is_first_page && keys.damaged.is_empty() {
            keys.has_lost_rows = sums.rows_count() != self.root(request.partition)?.range.rows_count;
        }
        Ok(keys)
    }
}

impl<'a> GrowingList<'a> {
    fn new(request: &'a KeysRequest) -> Self {
        let after = match &request.paging {
            KeyPaging::After(place) => Some(RowKey::new(request.partition, place)),
            KeyPaging::FirstPage => None,
        };
        let list = BucketKeys { through: request.buckets.last().copied().unwrap_or(0), ..BucketKeys::default() };
        Self { request, after, found: BTreeMap::new(), bytes: 0, list }
    }

    /// Adds a row if it is wanted and lies before the end of the list. That end moves back while the list is too long.
    fn add(&mut self, key: RowKey, row: Option<(Row<'_>, Digest)>) {
        let bucket = bucket_of(&key.place());
        let BucketKeys { through, cut_after, damaged, .. } = &mut self.list;
        // The damage can be in the key, so the row may belong to any bucket.
        let Some((row, digest)) = row else { return damaged.push(key) };
        let is_beyond = bucket > *through || bucket == *through && cut_after.as_ref().is_some_and(|last| key > *last);
        if is_beyond
            || !self.request.buckets.contains(&bucket)
            || self.after.as_ref().is_some_and(|after| key <= *after)
        {
            return;
        }
        if row.partial {
            return damaged.push(key);
        }
        self.bytes += listed_bytes(&key);
        self.found.entry(bucket).or_default().insert(key, digest);
        while self.bytes > self.request.bytes_max && self.drop_last().is_some() {}
    }

    /// Drops the last bucket, or the last row of the only one. Returns `None` if nothing may be dropped.
    fn drop_last(&mut self) -> Option<()> {
        if self.found.len() > 1 {
            let (bucket, rows) = self.found.pop_last()?;
            self.bytes -= rows.keys().map(listed_bytes).sum::<usize>();
            (self.list.through, self.list.cut_after) = (*self.request.buckets.range(..bucket).next_back()?, None);
        } else {
            let (bucket, rows) = self.found.iter_mut().next().filter(|(_, rows)| rows.len() > 1)?;
            self.bytes -= listed_bytes(&rows.pop_last()?.0);
            (self.list.through, self.list.cut_after) = (*bucket, rows.keys().next_back().cloned());
        }
        Some(())
    }

    /// Returns whether the rows that follow in key order cannot change the list.
    fn is_cut_in_first_bucket(&self) -> bool {
        self.list.cut_after.is_some() && self.request.buckets.first() == Some(&self.list.through)
    }

    fn finish(self) -> BucketKeys {
        BucketKeys { keys: self.found.into_values().flatten().collect(), ..self.list }
    }
}

fn listed_bytes(key: &RowKey) -> usize {
    key.as_bytes().len() + size_of::<Digest>()
}

/// Most changed rows that are looked up one by one. Guess: for more, reading all rows in order is not more
/// work.
const CHANGED_MAX: usize = 1_000;
