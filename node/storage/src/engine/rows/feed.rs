//! The change feed of a partition: the keys of its latest changes, in lsn order.
//!
//! Shape: partition (5), lsn (8, big-endian) -> sealed: version (1), the row key without its
//! partition. Every chunk adds entries. They stay when their row changes again or is removed. Only
//! the oldest ones go, when the feed is beyond its limit, and the floor rises to the last of them.
//! Entries at or below the floor are never read.
//! Source: docs/design/storage.md#change-feed.
//! Invariants: every change of a row above the floor has an entry. A reader that meets damage is
//! told that it has missed changes.

use std::borrow::Cow;
use std::ops::Bound;

use bytes::Bytes;
use redb::ReadableTable;
use shoal_protocol::id::{KeyspaceId, Lsn, Partition};

use crate::effect::{DiskSpace, FeedContent, FeedRequest, StoreFailure};
use crate::engine::failed;
use crate::key::{Extent, PARTITION_BYTES, RowKey, decode_partition, encode_partition};
use crate::row::{Row, SealedKind, seal, unseal};
use crate::rowset::{FeedRow, FeedRows};

use super::ahead::{ReadAhead, named_rows};
use super::corrupt_keys::{Search, is_corrupt, remove_beside};
use super::floors::KeyspaceFloors;
use super::flush::{Bounds, RowTables, put_counts};
use super::objects::ReadPairs;
use super::partition_counts::{self, PartitionCounts};
use super::snapshot::Snapshot;
use super::sorted::{KeyValue, write_sorted};
use super::transaction;
use super::with_range;

/// An entry to be added to the feed.
pub(super) struct FeedEntry {
    pub(super) key: [u8; KEY_BYTES],
    pub(super) value: Vec<u8>,
}

impl FeedEntry {
    pub(super) fn new(row: &RowKey, lsn: Lsn) -> Self {
        let key = feed_key(row.partition(), lsn);
        Self {
            key,
            value: seal(SealedKind::Feed, &key, &[&[VERSION], &row.as_bytes()[PARTITION_BYTES..]]),
        }
    }
}

impl KeyValue for FeedEntry {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

/// Adds entries to the feed, counts them, and returns the number of bytes written.
pub(super) fn append(
    feed: &mut transaction::Bytes<'_>,
    counts: &mut PartitionCounts,
    mut entries: Vec<FeedEntry>,
) -> Result<u64, StoreFailure> {
    entries.sort_by_key(|entry| entry.key);
    let mut bytes = 0;
    write_sorted(
        feed,
        &entries,
        || false,
        |entry, old| {
            match old {
                Some(old) if old == entry.value => return Ok(None),
                Some(old) if unseal(SealedKind::Feed, &entry.key, old).is_some() => {
                    return Err(claimed_twice());
                }
                Some(_) => {}
                None => counts.feed_bytes += (entry.key.len() + entry.value.len()) as u64,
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
    Ok(feed
        .get(entry.key.as_slice())
        .map_err(failed)?
        .is_some_and(|stored| stored.value() == entry.value))
}

/// Raises the floor above all entries, and at least to `through`. `trim` removes them later.
pub(super) fn reset(
    feed: &transaction::Bytes<'_>,
    counts: &mut PartitionCounts,
    partition: Partition,
    through: Lsn,
) -> Result<(), StoreFailure> {
    counts.floor = counts.floor.max(through);
    counts.feed_bytes = 0;
    for entry in
        with_range(&encode_partition(partition), |range| feed.range(range)).map_err(failed)?.rev()
    {
        let (key, value) = entry.map_err(failed)?;
        if !is_corrupt(SealedKind::Feed, key.value(), value.value()) {
            counts.floor = counts.floor.max(lsn_of(key.value()).unwrap_or_default());
            break;
        }
    }
    counts.floors = KeyspaceFloors::all(counts.floor);
    Ok(())
}

/// Reports that two rows have the same lsn: one of them would be missing in the feed.
fn claimed_twice() -> StoreFailure {
    StoreFailure::Damaged { reason: "two rows have the same lsn".into() }
}

/// How far one chunk trims a feed, in bytes of entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trim {
    kept_max: u64,
    removed_max: u64,
}

impl Trim {
    /// Returns the trim after a chunk that has led to `counts`, and has added `added_bytes` to the
    /// feed.
    pub(super) fn after(
        counts: &PartitionCounts,
        added_bytes: u64,
        bounds: Bounds,
        free_space: DiskSpace,
    ) -> Self {
        // A feed may take a share of its partition, and at least `feed_bytes_min`. But it should
        // not be much larger than the rows: reading a small partition whole is cheaper.
        let slack = bounds.feed_bytes_min / SLACK_DIVISOR;
        let mut kept_max =
            (counts.bytes / SHARE_DIVISOR).max(bounds.feed_bytes_min.min(counts.bytes + slack));
        if free_space >= DiskSpace::Scarce {
            // Space is scarce, so remove twice as much as was added. Deletes and sweeps still add
            // entries, and pages can be half empty.
            kept_max = kept_max.min(counts.feed_bytes.saturating_sub(2 * added_bytes).max(slack));
        }
        Self { kept_max, removed_max: 2 * added_bytes + bounds.bytes_max as u64 / 2 }
    }
}

/// Removes the oldest entries that are below the floor or beyond the limit, and stores `counts`.
/// Returns the number of bytes written.
pub(super) fn trim(
    tables: &mut RowTables<'_>,
    partition: Partition,
    mut counts: PartitionCounts,
    trim: Trim,
) -> Result<u64, StoreFailure> {
    let start = encode_partition(partition);
    let mut last = None;
    let mut removed_bytes = 0;
    let mut cursor = tables.feed.lower_bound(Bound::Included(start.as_slice())).map_err(failed)?;
    let before = cursor.peek_prev().map_err(failed)?;
    let mut has_corrupt_key =
        before.is_some_and(|(key, value)| is_corrupt(SealedKind::Feed, key.value(), value.value()));
    while removed_bytes < trim.removed_max
        && let Some((key, value)) = cursor.next().map_err(failed)?
    {
        let key = key.value();
        let value = value.value();
        has_corrupt_key |= is_corrupt(SealedKind::Feed, key, value);
        let Some(lsn) = lsn_of(key).filter(|_| !has_corrupt_key && key.starts_with(&start)) else {
            break;
        };
        let bytes = (key.len() + value.len()) as u64;

        // An entry above the floor still counts. Remove it only while the feed is too large, and
        // raise the floor so that slow readers notice.
        if lsn > counts.floor {
            if counts.feed_bytes <= trim.kept_max {
                break;
            }
            counts.floor = lsn;
            counts.feed_bytes = counts.feed_bytes.saturating_sub(bytes);
            match keyspace_in(key, value) {
                Some(keyspace) => counts.floors.raise(keyspace, lsn),
                None => counts.floors = KeyspaceFloors::all(lsn),
            }
        }
        last = last.max(Some(lsn));
        removed_bytes += bytes;
    }
    drop(cursor);

    if let Some(end) = last.map(|lsn| feed_key(partition, lsn)) {
        let range = (Bound::Included(start.as_slice()), Bound::Included(end.as_slice()));
        tables.feed.retain_in(range, |_, _| false).map_err(failed)?;
    }
    let written = put_counts(&mut tables.counts, partition, counts)?;
    if has_corrupt_key {
        remove_corrupt_key(tables, &start)?;
    }
    Ok(written)
}

/// Returns whether a corrupt key lies beside the place of `key`.
pub(super) fn has_corrupt_key(feed: &impl ReadPairs, key: &[u8]) -> Result<bool, StoreFailure> {
    for start in [Bound::Included(key), Bound::Excluded(key)] {
        let mut cursor = feed.lower_bound(start).map_err(failed)?;
        let neighbors = [cursor.peek_prev().map_err(failed)?, cursor.peek_next().map_err(failed)?];
        if neighbors
            .iter()
            .flatten()
            .any(|(key, value)| is_corrupt(SealedKind::Feed, key.value(), value.value()))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes a corrupt key beside the place of `key`, if there is one. Readers from before then see a
/// gap: they are told that the feed may have lost entries.
pub(super) fn remove_corrupt_key(
    tables: &mut RowTables<'_>,
    key: &[u8],
) -> Result<(), StoreFailure> {
    let is_removed = has_corrupt_key(&tables.feed, key)?
        && remove_beside(&mut tables.feed, SealedKind::Feed, key)?.is_some();
    if is_removed { reset_all(tables) } else { Ok(()) }
}

/// Lets all feeds begin again: in an empty file, and after damage, because an entry then does not
/// tell which partition it belonged to.
pub(super) fn reset_all(tables: &mut RowTables<'_>) -> Result<(), StoreFailure> {
    let mut partitions = Vec::new();
    for pair in tables.counts.iter().map_err(failed)? {
        partitions.extend(pair.map_err(failed)?.0.value().try_into().ok().map(decode_partition));
    }
    for partition in partitions {
        let mut counts = partition_counts::load(tables, partition)?;
        reset(&tables.feed, &mut counts, partition, tables.newest)?;
        put_counts(&mut tables.counts, partition, counts)?;
    }
    Ok(())
}

/// Returns the lsn of the oldest entry, which may be below the floor.
pub(super) fn oldest(
    feed: &impl ReadPairs,
    partition: Partition,
) -> Result<Option<Lsn>, StoreFailure> {
    let mut entries =
        with_range(&encode_partition(partition), |range| feed.range(range)).map_err(failed)?;
    Ok(entries.next().transpose().map_err(failed)?.and_then(|(key, _)| lsn_of(key.value())))
}

impl Snapshot {
    /// Returns a page of the changes in the rows. An unfinished page can be empty.
    pub(crate) fn feed(&self, request: &FeedRequest) -> Result<FeedRows, StoreFailure> {
        let counts = self.feed_counts(request.partition)?;
        let through = request.after.max(counts.unwrap_or_default().floor);
        let keyspace = match &request.content {
            FeedContent::Watched { scope } => Extent::of(scope).and_then(|extent| extent.keyspace),
            FeedContent::Keys { keyspace } => *keyspace,
            FeedContent::Objects => None,
        };
        let floor = counts
            .map(|counts| keyspace.map_or(counts.floor, |keyspace| counts.floors.of(keyspace)));
        let rows = Vec::new();
        let damaged = Vec::new();
        let floor = floor.unwrap_or(UNUSABLE);
        let page = FeedRows { rows, damaged, floor, through, finished: true, at: self.at };
        let mut reading = FeedReading {
            snapshot: self,
            ahead: self.read_ahead(),
            request,
            page,
            bytes: 0,
            searches_count: 0,
        };

        let start = feed_key(request.partition, through);
        let search =
            Search { kind: SealedKind::Feed, start: Bound::Excluded(&start), reverse: false };
        let mut failure = None;
        let corrupt_at = search.run(&self.feed, |key, sealed| {
            let goes_on = if key.starts_with(&start[..PARTITION_BYTES]) {
                reading.take(key, sealed)
            } else {
                Ok(false)
            };
            Ok(goes_on.map_err(|error| failure = Some(error)) == Ok(true))
        });
        match corrupt_at {
            Ok(None) => {}
            // Entries that were written beside a corrupt key can be out of order.
            Ok(Some(_)) | Err(StoreFailure::Damaged { .. }) => reading.page.floor = UNUSABLE,
            Err(other) => return Err(other),
        }

        reading.page.damaged.sort_unstable();
        reading.page.damaged.dedup();
        failure.map_or(Ok(reading.page), Err)
    }

    /// Returns the floor of a partition's feed; `None` if its counts are damaged or lost.
    pub(super) fn floor(&self, partition: Partition) -> Result<Option<Lsn>, StoreFailure> {
        Ok(self.feed_counts(partition)?.map(|counts| counts.floor))
    }

    fn feed_counts(&self, partition: Partition) -> Result<Option<PartitionCounts>, StoreFailure> {
        let key = encode_partition(partition);
        Ok(match self.counts.get(key.as_slice()).map_err(failed)? {
            Some(sealed) => PartitionCounts::decode(&key, sealed.value()),
            None => oldest(&self.feed, partition)?.is_none().then(PartitionCounts::default),
        })
    }
}

/// A page that is being read.
struct FeedReading<'a> {
    snapshot: &'a Snapshot,
    ahead: ReadAhead,
    request: &'a FeedRequest,
    page: FeedRows,
    /// Bytes of the keys and objects that were read, also of those that are left out.
    bytes: usize,
    searches_count: usize,
}

impl FeedReading<'_> {
    /// Takes the next entry. Returns false if the page is full without it.
    fn take(&mut self, entry: &[u8], sealed: &[u8]) -> Result<bool, StoreFailure> {
        let FeedRequest { rows_max, bytes_max, ref content, .. } = *self.request;
        if self.page.rows.len() >= rows_max.max(1)
            || self.bytes >= bytes_max.max(1)
            || self.searches_count >= SEARCHES_MAX
        {
            self.page.finished = false;
            return Ok(false);
        }
        let Some((lsn, key)) = lsn_of(entry).zip(row_key(entry, sealed)) else {
            self.page.floor = UNUSABLE;
            return Ok(false);
        };

        self.page.through = lsn;
        self.bytes += key.as_bytes().len();
        match content {
            FeedContent::Keys { .. } => {
                self.page.rows.push(FeedRow { key, lsn, object: Bytes::new() })
            }
            FeedContent::Watched { scope } if !key.is_in(scope) => {}
            FeedContent::Watched { .. } | FeedContent::Objects => self.take_row(key, lsn)?,
        }
        Ok(true)
    }

    fn read_ahead(&mut self, from: Lsn) {
        let FeedRequest { partition, rows_max, bytes_max, ref content, .. } = *self.request;
        let bytes_left =
            if *content == FeedContent::Objects { bytes_max.saturating_sub(self.bytes) } else { 0 };
        self.ahead.keys(bytes_left, |count| {
            let count = count.min(rows_max.saturating_sub(self.page.rows.len()));
            let mut keys = named_rows(
                &self.snapshot.feed,
                &feed_key(partition, from),
                count,
                |entry, sealed| row_key(entry, sealed).filter(|key| key.partition() == partition),
            );
            if let FeedContent::Watched { scope } = content {
                keys.retain(|key| key.is_in(scope));
            }
            keys
        });
    }

    /// Adds a row to the page if its last change has this lsn.
    fn take_row(&mut self, key: RowKey, lsn: Lsn) -> Result<(), StoreFailure> {
        let is_watched = self.request.content != FeedContent::Objects;
        self.read_ahead(lsn);
        self.searches_count += 1;

        // The row was removed since. A watch cannot report what it was, and must be told of a gap.
        let Some(value) = self.snapshot.rows.get(key.as_bytes()).map_err(failed)? else {
            if is_watched {
                self.page.floor = self.page.floor.max(lsn);
            }
            return Ok(());
        };

        let object = match Row::decode(key.as_bytes(), value.value()) {
            // The row has changed again, and a later entry will report it.
            Some(row) if row.lsn != lsn => return Ok(()),
            Some(Row { partial: true, .. }) | None => None,
            Some(_) if is_watched => Some(Bytes::new()),
            Some(row) => {
                self.snapshot.objects.object(&key, &row)?.map(|object| object.into_owned().into())
            }
        };
        match object {
            Some(object) => {
                self.bytes += object.len();
                self.page.rows.push(FeedRow { key, lsn, object });
            }
            None => self.page.damaged.push(key),
        }
        Ok(())
    }
}

/// Returns the row key of an entry; `None` if the entry is damaged.
pub(super) fn row_key(key: &[u8], sealed: &[u8]) -> Option<RowKey> {
    let (&version, rest) = unseal(SealedKind::Feed, key, sealed)?.split_first()?;
    let partition = key.get(..PARTITION_BYTES)?;
    (version == VERSION).then(|| RowKey::decode(&[partition, rest].concat()))?
}

/// Returns the keyspace of an entry; `None` if the entry is damaged.
fn keyspace_in(key: &[u8], sealed: &[u8]) -> Option<KeyspaceId> {
    let id = unseal(SealedKind::Feed, key, sealed)?.strip_prefix(&[VERSION])?.first_chunk()?;
    Some(KeyspaceId(u64::from_be_bytes(*id)))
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
/// The floor for a reader that has met damage.
const UNUSABLE: Lsn = Lsn(u64::MAX);
/// The feed of a large partition has the stored bytes of its rows divided by this.
const SHARE_DIVISOR: u64 = 20;
/// A feed may be larger than its rows by `Bounds::feed_bytes_min` divided by this: some hundred
/// changes of a few busy rows.
const SLACK_DIVISOR: u64 = 64;
/// Most rows searched for one page, so that a long run of outdated entries does not block the
/// reader. Guess: a second of a slow disk. More would hold a reader thread for longer; fewer would
/// give more empty pages.
const SEARCHES_MAX: usize = 1_024;
