//! Writing rows in sorted chunks, one transaction each.
//!
//! Shape: a chunk has up to 8,000 rows or 8 MiB in row order, or fewer if redb's page cache is
//! small. They are joined with the stored rows; then feed, counts and trees are updated, partition
//! by partition. The last chunk also records the progress of the flush or load. A small delta can
//! cost as much as its whole object, so a flush pauses when it has merged much. Other work then
//! runs.
//! Invariant: interrupted work can be repeated from its beginning with the same result.
//! Source: docs/design/storage.md#rows. One transaction for all rows would double the file and
//! stall writers.

use std::borrow::Cow;
use std::cell::Cell;

use shoal_protocol::id::{Lsn, Partition};

use crate::effect::{DiskSpace, Flush, StoreFailure};
use crate::engine::{FEED_BYTES_MIN, failed};
use crate::key::{Extent, RowKey, encode_partition};
use crate::rowset::{CommittedChunk, IngestRow, WriteVolume};
use crate::rules::StorageRule;
use crate::tree::Fanout;

use super::ahead::ReadAhead;
use super::feed::{self, FeedEntry, Trim};
use super::files::ordinal;
use super::index::EntryChanges;
use super::join::{FrozenEntry, JoinSource, RowChange};
use super::marks::{forget_marks, ingested};
use super::objects::{Codec, Objects};
use super::partition_counts::{self, PartitionCounts};
use super::ranges::{SplitCost, TreeChange, TreeWork};
use super::row_counts::{self, FactsChange};
use super::sorted::write_sorted;
use super::transaction::{Bytes, Transaction};
use super::{
    COUNTS, EXPIRIES, FEED, INDEXES, INGESTED, PIECES, QUARANTINE, RANGES, REPLAY_FROM, ROW_COUNTS,
    ROWS, RowRules, RowsWriter, put_state,
};

/// Limits of chunks and feeds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// Most pages that the rows of a chunk may change.
    pub(super) pages_max: usize,
    /// Most rows of a chunk.
    pub(super) rows_max: usize,
    /// Plain bytes of objects after which a chunk ends.
    pub(super) bytes_max: usize,
    /// Weight of merged objects after which a chunk ends, and a flush pauses.
    pub(super) weight_max: usize,
    /// See `OpenOptions::feed_bytes_min`.
    pub(super) feed_bytes_min: u64,
    pub(super) fanout: Fanout,
}

impl Bounds {
    /// Returns the limits for a page cache of `cache_bytes`. redb holds changed pages in half of it
    /// until the commit. Pages that do not fit are written twice, because the commit reads every
    /// page again for its checksum.
    pub(super) fn within(cache_bytes: usize) -> Self {
        // An eighth is reserved for the feed and the counts.
        let pages_max = cache_bytes / 2 / PAGE_BYTES * 7 / 8;
        let rows_max = pages_max.clamp(CHUNK_ROWS_MIN, CHUNK_ROWS_MAX);
        let bytes_max = (cache_bytes / 4).clamp(PAGE_BYTES, CHUNK_BYTES_MAX);
        Self {
            pages_max,
            rows_max,
            bytes_max,
            weight_max: 2 * bytes_max,
            feed_bytes_min: FEED_BYTES_MIN,
            fanout: Fanout::default(),
        }
    }

    /// Lowers the limits for a file with `file_bytes` of entries. Each row can change a leaf of its
    /// own. In a large file it also has branches and a page of ranges to itself, which all rows
    /// share in a small one.
    pub(super) fn fitted(self, file_bytes: u64) -> Self {
        let shared_pages =
            usize::try_from(file_bytes / BYTES_PER_SHARED_PAGE).unwrap_or(usize::MAX);
        let fitting =
            self.pages_max.saturating_sub(shared_pages).max(self.pages_max / ROW_PAGES_MAX);
        Self { rows_max: self.rows_max.min(fitting.max(CHUNK_ROWS_MIN)), ..self }
    }
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            pages_max: usize::MAX,
            rows_max: CHUNK_ROWS_MAX,
            bytes_max: CHUNK_BYTES_MAX,
            weight_max: 2 * CHUNK_BYTES_MAX,
            feed_bytes_min: FEED_BYTES_MIN,
            fanout: Fanout::default(),
        }
    }
}

impl RowsWriter {
    /// Joins a piece of a memtable into the rows. `throttle` is called after each committed chunk,
    /// and may sleep. If the flush pauses, it also returns the first key that it has left.
    pub(crate) fn flush(
        &mut self,
        work: &Flush,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<(WriteVolume, Option<RowKey>), StoreFailure> {
        let rows: Vec<_> =
            work.rows.iter().map(|(key, entry)| FrozenEntry { key, entry }).collect();
        let rules = RowRules {
            lww: &work.lww,
            no_dictionary: &work.no_dictionary,
            indexes: &work.indexes,
            digest_key: &work.digest_key,
            free_space: work.free_space,
        };

        // The progress that the last chunk commits. `REPLAY_FROM` allows the WAL to drop its
        // records.
        let mut marks = vec![(PIECES, self.reader().at().pieces + 1)];
        marks.extend(work.replay_from.map(|replay_from| (REPLAY_FROM, replay_from.0)));
        let (written, left) = self.write(&rows, rules, &marks, &mut |chunk| {
            throttle(CommittedChunk {
                is_first: chunk.is_first && work.is_first,
                is_urgent: work.is_urgent,
                ..chunk
            });
        })?;
        Ok((written, left.first().map(|row| row.key.clone())))
    }

    /// Joins sorted rows with unique keys into the rows, without WAL and memtable. They are durable
    /// when this returns. They do not repair a damaged row, because they have the state of only one
    /// other replica.
    pub(crate) fn ingest(
        &mut self,
        rows: &[IngestRow],
        rules: RowRules<'_>,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<WriteVolume, StoreFailure> {
        assert!(
            rows.is_sorted_by(|a, b| a.key < b.key),
            "ingested rows must be in ascending order"
        );
        let through = rows.iter().map(|row| row.lsn).max().unwrap_or(self.reader().at().ingested);
        let partitions = rows.chunk_by(|a, b| a.key.partition() == b.key.partition());
        let of = |rows: &[IngestRow]| {
            Some((ingested(rows.first()?.key.partition()), rows.iter().map(|row| row.lsn).max()?))
        };
        let partitions: Vec<(String, Lsn)> = partitions.filter_map(of).collect();
        let mut marks = vec![(INGESTED, through.0)];
        marks.extend(partitions.iter().map(|(name, through)| (name.as_str(), through.0)));
        Ok(self.write(rows, rules, &marks, throttle)?.0)
    }

    /// Writes those of the rows that belong to this file, and the marks with the last of all rows.
    /// Returns the volume, and the rows that are left after a pause.
    fn write<'a, T: JoinSource>(
        &mut self,
        mut rest: &'a [T],
        rules: RowRules<'_>,
        marks: &[(&str, u64)],
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<(WriteVolume, &'a [T]), StoreFailure> {
        self.keep_digest_key(rules.digest_key)?;
        let mut written = WriteVolume::default();
        rest = &rest[rest.partition_point(|row| ordinal(row.key()) < self.run.start)..];
        loop {
            let own_count = rest.partition_point(|row| ordinal(row.key()) < self.run.end);
            let rows = &rest[..own_count.min(self.bounds.rows_max)];
            let bounds = self.bounds;
            let (done, chunk, pauses) = self.change_rows(|transaction, tables| {
                let (done, chunk) = write_chunk(tables, rows, rules, bounds)?;
                let pauses =
                    T::MAY_PAUSE && written.weight + chunk.weight >= bounds.weight_max as u64;

                // Record the progress in the same transaction as the last rows, so that a crash
                // cannot separate them.
                if done == rest.len()
                    || done == own_count && StorageRule::FlushesEndInLastFile.is_broken()
                {
                    marks
                        .iter()
                        .try_for_each(|(name, number)| put_state(transaction, name, *number))?;
                    let replay_from = marks.iter().find(|(name, _)| *name == REPLAY_FROM);
                    replay_from.map_or(Ok(()), |(_, replay_from)| {
                        forget_marks(transaction, Lsn(*replay_from))
                    })?;
                } else if pauses {
                    // Readers must see that the rows have changed, but the WAL is still needed for
                    // the rest.
                    let mut begun = marks.iter().filter(|(name, _)| *name != REPLAY_FROM);
                    begun.try_for_each(|(name, number)| put_state(transaction, name, *number))?;
                }
                Ok((done, chunk, pauses))
            })?;
            self.train(&rest[..done], rules)?;
            rest = &rest[done..];

            written.add(&WriteVolume { chunks: 1, ..chunk });
            throttle(CommittedChunk::of(&chunk, written.chunks == 1));
            if done == own_count || pauses {
                return Ok((written, if pauses { rest } else { &[] }));
            }
        }
    }
}

/// The tables with rows and the data that describes them, in a write transaction.
pub(super) struct RowTables<'txn> {
    pub(super) rows: Bytes<'txn>,
    pub(super) objects: Objects<Bytes<'txn>>,
    pub(super) ranges: Bytes<'txn>,
    pub(super) quarantine: Bytes<'txn>,
    pub(super) feed: Bytes<'txn>,
    pub(super) counts: Bytes<'txn>,
    pub(super) row_counts: Bytes<'txn>,
    pub(super) expiries: Bytes<'txn>,
    pub(super) indexes: Bytes<'txn>,
    pub(super) tree: TreeWork,
    /// Reads in the last commit. Each loop takes a clone.
    pub(super) ahead: ReadAhead,
    /// The highest lsn of the flushes and ingests that have ended.
    pub(super) newest: Lsn,
}

impl<'txn> RowTables<'txn> {
    pub(super) fn open(
        transaction: &'txn Transaction,
        codec: &Codec,
    ) -> Result<Self, StoreFailure> {
        Ok(Self {
            rows: transaction.open_table(ROWS).map_err(failed)?,
            objects: Objects::for_writing(transaction, codec)?,
            ranges: transaction.open_table(RANGES).map_err(failed)?,
            quarantine: transaction.open_table(QUARANTINE).map_err(failed)?,
            tree: TreeWork::default(),
            ahead: ReadAhead::default(),
            newest: Lsn(0),
            feed: transaction.open_table(FEED).map_err(failed)?,
            counts: transaction.open_table(COUNTS).map_err(failed)?,
            row_counts: transaction.open_table(ROW_COUNTS).map_err(failed)?,
            expiries: transaction.open_table(EXPIRIES).map_err(failed)?,
            indexes: transaction.open_table(INDEXES).map_err(failed)?,
        })
    }
}

/// Writes as many of `rows` as fit into a chunk, and returns how many were handled.
pub(super) fn write_chunk<T: JoinSource>(
    tables: &mut RowTables<'_>,
    rows: &[T],
    rules: RowRules<'_>,
    bounds: Bounds,
) -> Result<(usize, WriteVolume), StoreFailure> {
    let mut written = WriteVolume::default();
    let mut changes = Vec::new();
    let mut entries = EntryChanges::default();
    let indexes =
        tables.kept_indexes(rows.iter().filter_map(|row| Extent::of(row.key())), rules.indexes)?;
    let plain_bytes = Cell::new(0);
    let weight = Cell::new(0);
    let mut splits = SplitCost::default();
    let splits_much = Cell::new(false);
    let is_full = || {
        splits_much.get()
            || plain_bytes.get() >= bounds.bytes_max
            || weight.get() >= bounds.weight_max
    };

    // Merge each row with the stored one, and collect what changes in the derived tables.
    let mut ahead = tables.ahead.clone();
    let mut rest = rows.iter();
    let done = write_sorted(&mut tables.rows, rows, is_full, |row, existing| {
        let next = |count| rest.clone().take(count).map(T::sized_key).collect();
        ahead.writes(bounds.fanout, bounds.bytes_max.saturating_sub(plain_bytes.get()), next);
        rest.next();

        let Some(joined) = row.join(&rules, &mut tables.objects, &indexes, existing)? else {
            return Ok(None);
        };
        let key = joined.change.key.clone();
        let [before, after] = joined.totals;
        let change =
            TreeChange { after: bounds.fanout.ranked(rules.digest_key, &key, after), key, before };
        splits_much.set(splits.add(&tables.ranges, bounds.fanout, &change)?);
        tables.tree.changes.push(change);

        plain_bytes.update(|sum| sum + joined.size.plain);
        let work = joined.weight + entries.add(joined.entries);
        weight.update(|sum| sum + work);
        written.weight += work as u64;
        written.rows += 1;
        written.rows_bytes += (row.key().len() + joined.size.stored) as u64;
        changes.push(joined.change);
        Ok(Some(Cow::Owned(joined.value)))
    })?;

    // The write also stops before a row beside a corrupt key. Remove that, so that the next chunk
    // can go on.
    rows.get(done).map_or(Ok(()), |next| tables.remove_corrupt_keys(next.key(), None, 0))?;

    // Update the derived tables: indexes, counts, feeds and Merkle trees.
    written.feed_bytes += tables.change_entries(entries)?;

    for changes in changes.chunk_by(|a, b| a.key.partition() == b.key.partition()) {
        let partition = changes[0].key.partition();
        let facts = changes.iter().map(|change| FactsChange {
            key: change.key,
            before: change.facts_before,
            after: Some(change.facts),
        });
        written.feed_bytes += row_counts::update(tables, partition, facts)?;
        update_feed_and_counts(tables, changes, bounds, rules.free_space, &mut written)?;
    }
    tables.update_trees(bounds.fanout)?;
    written.digests_bytes = tables.tree.written_bytes;
    Ok((done, written))
}

/// Updates feed and counts after `changes`, all of one partition.
fn update_feed_and_counts(
    tables: &mut RowTables<'_>,
    changes: &[RowChange<'_>],
    bounds: Bounds,
    free_space: DiskSpace,
    written: &mut WriteVolume,
) -> Result<(), StoreFailure> {
    let partition = changes[0].key.partition();
    let mut counts = partition_counts::load(tables, partition)?;
    counts.rows += changes.iter().filter(|change| change.facts_before.is_none()).count() as u64;
    counts.bytes = counts.bytes.saturating_add_signed(changes.iter().map(RowChange::growth).sum());

    // Entries at or below the feed's floor (the lsn up to which it may have lost entries) would
    // never be read. Tell the readers of their keyspaces about the gap instead.
    for unlisted in changes.iter().filter(|change| change.lsn <= counts.floor) {
        counts.floors.raise(unlisted.key.keyspace(), unlisted.lsn);
    }
    let listed = changes.iter().filter(|change| change.lsn > counts.floor);
    let entries = listed.map(|change| FeedEntry::new(change.key, change.lsn)).collect();
    let added_bytes = feed::append(&mut tables.feed, &mut counts, entries)?;
    let trim = Trim::after(&counts, added_bytes, bounds, free_space);
    written.feed_bytes += added_bytes + feed::trim(tables, partition, counts, trim)?;
    Ok(())
}

/// Writes the counts of `partition` and returns the number of bytes written.
pub(super) fn put_counts(
    table: &mut Bytes<'_>,
    partition: Partition,
    counts: PartitionCounts,
) -> Result<u64, StoreFailure> {
    let key = encode_partition(partition);
    let sealed = counts.encode(&key);
    table.insert(key.as_slice(), sealed.as_slice()).map_err(failed)?;
    Ok((key.len() + sealed.len()) as u64)
}

/// Size of redb's pages.
const PAGE_BYTES: usize = 4096;
/// Pages that one row changes in a large file: its leaf, the leaf of its range, and a branch above
/// each.
const ROW_PAGES_MAX: usize = 4;
/// Bytes of entries for which a file has one branch or page of ranges. Guess, for keys of some ten
/// bytes. Too large a value makes chunks overflow the page cache, so that pages are written twice.
/// Too small a value makes chunks small, and so costs more commits.
const BYTES_PER_SHARED_PAGE: u64 = 32 * PAGE_BYTES as u64;
/// Fewest rows of a full chunk, however small the cache is. With fewer, the two syncs of each chunk
/// cost more than writing pages twice.
const CHUNK_ROWS_MIN: usize = 256;
/// Rows of a chunk. Source: docs/design/storage.md#rows.
const CHUNK_ROWS_MAX: usize = 8_000;
/// Plain bytes of objects after which a chunk ends: 8,000 rows of 1 KiB.
const CHUNK_BYTES_MAX: usize = 8 << 20;
