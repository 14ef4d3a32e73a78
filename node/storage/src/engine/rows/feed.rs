//! The change feed of a partition: its rows in the order of their last change.
//!
//! Shape: partition (5), lsn (8, big-endian) -> sealed: version (1), the row key without its partition. Every
//! chunk appends entries. An entry is outdated once its row has another lsn. If there are more than two
//! entries per row (and some slack, so that a few busy rows keep some history), the oldest entries are
//! removed and the floor rises to the last one removed. So the cost of an append is in proportion to its own
//! size. While disk space is scarce, the oldest entries also make space for those of changed rows.
//! Invariants: every row with an lsn above the floor has an entry. An unreadable entry is a gap: its reader
//! is told a floor above the gap, as if all older entries had been removed.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;

use redb::ReadableTable;
use shoal_protocol::id::{Lsn, Partition};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{PARTITION_BYTES, RowKey, encode_partition};
use crate::row::{Row, SealedKind, seal, unseal};
use crate::rowset::{FeedRow, FeedRows};

use super::objects::ReadPairs;
use super::partition_counts::PartitionCounts;
use super::snapshot::Snapshot;
use super::sorted::{self, KeyValue, write_sorted};
use super::with_range;

/// An entry to be added to the feed.
pub(super) struct FeedEntry {
    pub(super) key: [u8; KEY_BYTES],
    pub(super) value: Vec<u8>,
}

impl FeedEntry {
    pub(super) fn new(row: &RowKey, lsn: Lsn) -> Self {
        let key = feed_key(row.partition(), lsn);
        Self { key, value: seal(SealedKind::Feed, &key, &[&[VERSION], &row.as_bytes()[PARTITION_BYTES..]]) }
    }
}

impl KeyValue for FeedEntry {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

/// Adds entries to the feed, counts them, and returns the number of bytes written.
pub(super) fn append(
    feed: &mut sorted::Bytes<'_>,
    counts: &mut PartitionCounts,
    mut entries: Vec<FeedEntry>,
) -> Result<u64, StoreFailure> {
    entries.sort_by_key(|entry| entry.key);
    let mut bytes = 0;
    write_sorted(
        feed,
        &entries,
        |_| false,
        |entry, old| {
            match old {
                Some(old) if old == entry.value => return Ok(None),
                Some(old) if unseal(SealedKind::Feed, &entry.key, old).is_some() => return Err(claimed_twice()),
                Some(_) => {}
                None => counts.entries += 1,
            }
            bytes += (entry.key.len() + entry.value.len()) as u64;
            Ok(Some(Cow::Borrowed(&*entry.value)))
        },
    )?;
    Ok(bytes)
}

/// Returns whether the feed has an intact entry for a row.
pub(super) fn lists(feed: &impl ReadPairs, row: &RowKey, lsn: Lsn) -> Result<bool, StoreFailure> {
    let entry = FeedEntry::new(row, lsn);
    Ok(feed.get(entry.key.as_slice()).map_err(failed)?.is_some_and(|stored| stored.value() == entry.value))
}

/// Raises the floor above all entries, and at least to `through`.
pub(super) fn reset(
    feed: &sorted::Bytes<'_>,
    counts: &mut PartitionCounts,
    partition: Partition,
    through: Lsn,
) -> Result<(), StoreFailure> {
    let mut entries = with_range(&encode_partition(partition), |range| feed.range::<&[u8]>(range)).map_err(failed)?;
    let last = entries.next_back().transpose().map_err(failed)?.and_then(|(key, _)| lsn_of(key.value()));
    counts.floor = counts.floor.max(through).max(last.unwrap_or_default());
    Ok(())
}

/// Reports that two rows have the same lsn: one of them would be missing in the feed.
pub(super) fn claimed_twice() -> StoreFailure {
    StoreFailure::Damaged { reason: "two rows have the same lsn".into() }
}

/// Returns the most space that an entry for this row takes. Pages can be half empty.
pub(super) fn space_for(row: &RowKey) -> usize {
    2 * (KEY_BYTES + row.as_bytes().len())
}

/// Removes the oldest entries beyond two per row and `slack` more. Removes more of them until `pending_bytes` are free,
/// but keeps an eighth of `slack`.
pub(super) fn trim(
    feed: &mut sorted::Bytes<'_>,
    counts: &mut PartitionCounts,
    partition: Partition,
    slack: u64,
    pending_bytes: usize,
) -> Result<(), StoreFailure> {
    let amplification = counts.entries.saturating_sub(2 * counts.rows + slack);
    if amplification == 0 && pending_bytes == 0 {
        return Ok(());
    }

    let cut_max = counts.entries.saturating_sub(slack / 8);
    let (mut last, mut cut, mut freed_bytes) = (None, 0, 0);
    for entry in with_range(&encode_partition(partition), |range| feed.range::<&[u8]>(range)).map_err(failed)? {
        if cut == cut_max || cut >= amplification && freed_bytes >= pending_bytes {
            break;
        }
        let (key, value) = entry.map_err(failed)?;
        freed_bytes += key.value().len() + value.value().len();
        last = Some(key.value().to_vec());
        cut += 1;
    }

    if let Some(last) = last {
        let range = (Bound::Included(&encode_partition(partition)[..]), Bound::Included(last.as_slice()));
        feed.retain_in::<&[u8], _>(range, |_, _| false).map_err(failed)?;
        // If the key is damaged, the floor stays, and verifying the feed will find the gap.
        counts.floor = lsn_of(&last).map_or(counts.floor, |lsn| counts.floor.max(lsn));
    }
    // If there are fewer entries than counted, some were lost, and verifying will report that. They are not
    // removed a second time.
    counts.entries -= amplification.max(cut);
    Ok(())
}

/// Removes all entries through an lsn, even if they are not outdated.
pub(super) fn cut(
    feed: &mut sorted::Bytes<'_>,
    counts: &mut PartitionCounts,
    partition: Partition,
    through: Lsn,
) -> Result<(), StoreFailure> {
    let (from, to) = (encode_partition(partition), feed_key(partition, through));
    let mut cut = 0;
    let range = (Bound::Included(from.as_slice()), Bound::Included(to.as_slice()));
    feed.retain_in::<&[u8], _>(range, |_, _| {
        cut += 1;
        false
    })
    .map_err(failed)?;
    counts.entries = counts.entries.saturating_sub(cut);
    counts.floor = counts.floor.max(through);
    Ok(())
}

/// Removes the entries with these lsns, whose rows have a later one or are removed.
pub(super) fn unlist(
    feed: &mut sorted::Bytes<'_>,
    counts: &mut PartitionCounts,
    partition: Partition,
    lsns: impl Iterator<Item = Lsn>,
) -> Result<(), StoreFailure> {
    for lsn in lsns {
        let was_listed = feed.remove(feed_key(partition, lsn).as_slice()).map_err(failed)?.is_some();
        counts.entries = counts.entries.saturating_sub(was_listed.into());
    }
    Ok(())
}

/// Removes the entries of the rows that `is_gone` selects. The floor stays, because the other rows keep theirs.
pub(super) fn remove(
    feed: &mut sorted::Bytes<'_>,
    counts: &mut PartitionCounts,
    partition: Partition,
    is_gone: impl Fn(&RowKey) -> bool,
) -> Result<(), StoreFailure> {
    let mut removed = 0;
    let is_kept = |key: &[u8], sealed: &[u8]| {
        let is_gone = row_key(key, sealed).is_some_and(|row| is_gone(&row));
        removed += u64::from(is_gone);
        !is_gone
    };
    with_range(&encode_partition(partition), |range| feed.retain_in::<&[u8], _>(range, is_kept)).map_err(failed)?;
    counts.entries = counts.entries.saturating_sub(removed);
    Ok(())
}

impl Snapshot {
    /// Returns the rows of `partition` that changed after `after`, in order: at most `rows_max`, up to the
    /// row with which `bytes_max` bytes of objects were read. An unfinished page can be empty.
    pub(crate) fn feed(
        &self,
        partition: Partition,
        after: Lsn,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<FeedRows, StoreFailure> {
        let (rows_max, bytes_max) = (rows_max.max(1), bytes_max.max(1));
        let mut page = self.empty_page(partition, after)?;
        let (from, to) = (feed_key(partition, after), feed_key(partition, Lsn(u64::MAX)));
        let range = (Bound::Excluded(from.as_slice()), Bound::Included(to.as_slice()));
        let mut bytes = 0;
        let mut damaged = BTreeSet::new();
        for (examined, entry) in self.feed.range::<&[u8]>(range).map_err(failed)?.enumerate() {
            if page.rows.len() >= rows_max || bytes >= bytes_max || examined >= EXAMINED_MAX {
                page.finished = false;
                break;
            }
            let (key, value) = entry.map_err(failed)?;
            let Some(lsn) = lsn_of(key.value()) else { continue };
            page.through = lsn;
            let Some(row) = row_key(key.value(), value.value()) else {
                page.floor = page.floor.max(lsn);
                continue;
            };
            match self.listed(row, lsn)? {
                FeedListing::Stale => {}
                FeedListing::Row(row) => {
                    bytes += row.object.len();
                    page.rows.push(row);
                }
                FeedListing::Damaged(key) => {
                    damaged.insert(key);
                }
            }
        }
        page.damaged = damaged.into_iter().collect();
        Ok(page)
    }

    /// Returns the rows that changed after an lsn, and possibly some that did not. Returns `None` if the feed
    /// does not reach back that far, or lists more than `count_max`.
    pub(super) fn changed(
        &self,
        partition: Partition,
        after: Lsn,
        count_max: usize,
    ) -> Result<Option<BTreeSet<RowKey>>, StoreFailure> {
        let mut changed = BTreeSet::new();
        if self.empty_page(partition, after)?.floor > after {
            return Ok(None);
        }
        let (from, to) = (feed_key(partition, after), feed_key(partition, Lsn(u64::MAX)));
        let range = (Bound::Excluded(from.as_slice()), Bound::Included(to.as_slice()));
        for (examined, entry) in self.feed.range::<&[u8]>(range).map_err(failed)?.enumerate() {
            let (key, value) = entry.map_err(failed)?;
            let row = row_key(key.value(), value.value());
            let Some(row) = row.filter(|_| examined < count_max) else { return Ok(None) };
            changed.insert(row);
        }
        Ok(Some(changed))
    }

    /// Returns the floor of a partition's feed; `None` if its counts are damaged.
    pub(super) fn floor(&self, partition: Partition) -> Result<Option<Lsn>, StoreFailure> {
        let key = encode_partition(partition);
        let counts = self.counts.get(key.as_slice()).map_err(failed)?;
        let counts =
            counts.map_or(Some(PartitionCounts::default()), |sealed| PartitionCounts::decode(&key, sealed.value()));
        Ok(counts.map(|counts| counts.floor))
    }

    /// Creates an empty page with the floor of `partition`. If the counts are damaged the floor is unknown,
    /// and the page says that the feed cannot be used.
    fn empty_page(&self, partition: Partition, after: Lsn) -> Result<FeedRows, StoreFailure> {
        Ok(FeedRows {
            rows: Vec::new(),
            damaged: Vec::new(),
            floor: self.floor(partition)?.unwrap_or(Lsn(u64::MAX)),
            through: after,
            finished: true,
            at: self.at,
        })
    }

    /// Returns the row that an entry at `lsn` refers to.
    fn listed(&self, key: RowKey, lsn: Lsn) -> Result<FeedListing, StoreFailure> {
        let value = self.rows.get(key.as_bytes()).map_err(failed)?;
        let row = value.as_ref().and_then(|value| Row::decode(key.as_bytes(), value.value()));
        Ok(match row {
            Some(row) if row.lsn != lsn => FeedListing::Stale,
            Some(row) if !row.partial => match self.objects.object(&key, &row)? {
                Some(object) => FeedListing::Row(FeedRow { object: object.into_owned().into(), lsn, key }),
                None => FeedListing::Damaged(key),
            },
            // The row is unreadable, completely or in part, or missing although nothing above the floor was
            // dropped.
            Some(_) | None => FeedListing::Damaged(key),
        })
    }
}

enum FeedListing {
    Stale,
    Row(FeedRow),
    Damaged(RowKey),
}

/// Returns the row key of an entry; `None` if the entry is damaged.
pub(super) fn row_key(key: &[u8], sealed: &[u8]) -> Option<RowKey> {
    let (&version, rest) = unseal(SealedKind::Feed, key, sealed)?.split_first()?;
    let partition = key.get(..PARTITION_BYTES)?;
    (version == VERSION).then(|| RowKey::decode(&[partition, rest].concat()))?
}

/// Returns the lsn in an entry's key.
pub(super) fn lsn_of(key: &[u8]) -> Option<Lsn> {
    let lsn = key.get(PARTITION_BYTES..)?.try_into().ok()?;
    Some(Lsn(u64::from_be_bytes(lsn)))
}

pub(super) fn feed_key(partition: Partition, lsn: Lsn) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..PARTITION_BYTES].copy_from_slice(&encode_partition(partition));
    key[PARTITION_BYTES..].copy_from_slice(&lsn.0.to_be_bytes());
    key
}

const KEY_BYTES: usize = PARTITION_BYTES + 8;
const VERSION: u8 = 1;
/// Most entries examined for one page, so that a long run of outdated entries does not block the reader:
/// each costs the search for its row. Guess: these take a few milliseconds.
const EXAMINED_MAX: usize = 1_024;
