//! The copy that a compaction makes of a run of partitions in a rows file.
//!
//! Shape: table after table is copied in key order, behind a cursor. Nothing is computed again, so
//! a damaged row stays damaged and a lost one is still missed. Each commit of the source is
//! repeated in the copy, for the keys that the cursor has passed. The source stores these keys in
//! that commit, and the copy stores its cursor in each of its own.
//! Source: docs/design/storage.md#compaction.
//! Invariants: below its cursor, a copy equals the source's last commit, or after a crash the one
//! before. A copy that meets a row with a corrupt key is given up, because the true key would
//! simply be absent in it.

use std::borrow::Cow;
use std::ops::Bound::Unbounded;

use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition, TableHandle,
};

use crate::effect::StoreFailure;
use crate::engine::read_ahead::{self, Window};
use crate::engine::{failed, guarded};
use crate::index::entry::INTERLEAVED;
use crate::key::encode_partition;
use crate::row::{Row, RowSize, SealedKind, seal, unseal};
use crate::rowset::WriteVolume;
use crate::rules::StorageRule;

use super::ahead::{ReadAhead, RowsLeft};
use super::corrupt_keys::Search;
use super::files::{Run, ordinal, prefix};
use super::objects::{Codec, DICTIONARIES, Objects, ROW_PIECES, ReadPairs};
use super::snapshot::ReadBytes;
use super::sorted::{KeyValue, write_sorted};
use super::transaction::{Transaction, Usage, merge_state, split_numbers};
use super::{
    COUNTS, EXPIRIES, FEED, INDEXES, Pairs, QUARANTINE, RANGES, ROW_COUNTS, ROWS, RowsWriter,
};

#[derive(Debug)]
pub(super) struct RowsCopy {
    database: Database,
    /// The number of the file that is copied.
    pub(super) source: u64,
    pub(super) run: Run,
    /// The least entry that was not copied yet.
    next: TableKey,
    /// The commit of the source that the copy equals.
    followed: u64,
}

/// A key in one of `TABLES`. They sort in the order in which they are copied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TableKey {
    pub(super) table: u8,
    pub(super) key: Vec<u8>,
}

enum CopiedChunk {
    Written(WriteVolume),
    /// The table of rows or of index entries has a corrupt key beside this one.
    CorruptKey(TableKey),
    /// The feed has a corrupt key beside this one. A copy without that entry would hide from its
    /// readers that a change is missing.
    CorruptFeedKey(Vec<u8>),
}

/// A key with its value, as a table stores them.
struct StoredPair {
    key: Vec<u8>,
    value: Vec<u8>,
}

impl KeyValue for StoredPair {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl RowsCopy {
    /// Begins a copy in an empty file.
    pub(super) fn begin(database: Database, source: u64, run: Run) -> Result<Self, StoreFailure> {
        let copy = Self { database, source, run, next: FIRST, followed: 0 };
        let transaction = Transaction::begin(&copy.database)?;
        TABLES
            .iter()
            .try_for_each(|(table, _)| transaction.open_table(*table).map(drop))
            .map_err(failed)?;
        copy.commit(transaction)?;
        Ok(copy)
    }

    /// Opens an interrupted copy. It must `catch_up` before its source changes.
    pub(super) fn open(database: Database) -> Result<Self, StoreFailure> {
        let note = read_note(&database, CURSOR)?;
        let ([source, start, end, followed], rest) = split_numbers(&note).ok_or_else(unusable)?;
        let (next, _) = TableKey::decode(rest).ok_or_else(unusable)?;
        Ok(Self { database, source, run: start..end, next, followed })
    }

    /// Repeats the last commit of the source, if a crash has kept it from the copy.
    pub(super) fn catch_up(&mut self, from: &RowsWriter) -> Result<(), StoreFailure> {
        if self.next == FIRST
            || self.followed == from.usage().commits
            || StorageRule::CopiesCatchUp.is_broken()
        {
            return Ok(());
        }

        // The source has stored the keys that its last commit changed. A copy that is further
        // behind cannot be continued.
        let note = read_note(&from.database, CHANGED)?;
        let ([commit], mut rest) = split_numbers(&note).ok_or_else(unusable)?;
        if commit != from.usage().commits || commit != self.followed + 1 {
            return Err(unusable());
        }
        let mut changed = Vec::new();
        while let Some((key, after)) = TableKey::decode(rest) {
            changed.push(key);
            rest = after;
        }
        self.follow(from, &changed)
    }

    fn is_complete(&self) -> bool {
        usize::from(self.next.table) >= TABLES.len()
    }

    /// Copies the next entries, about `bytes_max` of them.
    fn take_chunk(
        &mut self,
        from: &RowsWriter,
        bytes_max: usize,
    ) -> Result<CopiedChunk, StoreFailure> {
        let transaction = Transaction::begin(&self.database)?;
        let mut written = WriteVolume { chunks: 1, ..WriteVolume::default() };
        let mut left = bytes_max;
        while left > 0 && !self.is_complete() {
            let table = self.next.table;
            let start = self.next.key.clone().max(prefix(self.first_ordinal(table)));
            let source = from.table(table)?;
            let pairs = self.advance(&source, from.reader().snapshot().read_ahead(), &mut left)?;
            if let Some(key) =
                find_corrupt_key(table, &source, &start, |key| self.has_passed(table, key))?
            {
                return Ok(CopiedChunk::CorruptKey(TableKey { table, key }));
            }
            if Some(table) == followed_table(FEED)
                && let Ok(Some(key)) = Search::ascending(SealedKind::Feed, &start)
                    .run(&source, |key, _| Ok(self.has_passed(table, key)))
            {
                return Ok(CopiedChunk::CorruptFeedKey(key));
            }
            put(&transaction, from, table, &pairs)?;
            written.rows += if table == ROWS_TABLE { pairs.len() as u64 } else { 0 };
            written.rows_bytes += pairs.iter().map(|pair| pair.bytes(table) as u64).sum::<u64>();
        }
        self.followed = from.usage().commits;
        self.commit(transaction)?;
        Ok(CopiedChunk::Written(written))
    }

    /// Reads sorted entries of the run until `left` bytes are spent or their table ends, and moves
    /// the cursor.
    fn advance(
        &mut self,
        source: &ReadBytes,
        mut ahead: ReadAhead,
        left: &mut usize,
    ) -> Result<Vec<StoredPair>, StoreFailure> {
        let table = self.next.table;
        let is_contiguous = TABLES[usize::from(table)].1 == Some(0);
        let least = if is_contiguous { prefix(self.first_ordinal(table)) } else { Vec::new() };
        let start =
            std::mem::replace(&mut self.next, TableKey { table: table + 1, key: Vec::new() })
                .key
                .max(least);

        read_ahead::decline();
        let mut pairs = Vec::new();
        let mut last = start.clone();
        let mut entries = source.range(start.as_slice()..).map_err(failed)?.peekable();
        while let Some(entry) = entries.next() {
            let (key, value) = entry.map_err(failed)?;
            let key = key.value();
            // A damaged key can be out of order. As a cursor it would skip entries, or return to
            // earlier ones.
            let following = entries.peek().and_then(|entry| entry.as_ref().ok());
            let is_in_order = *start < *key
                && *last < *key
                && following.is_none_or(|(next, _)| key < next.value());
            if is_in_order && is_contiguous && ordinal(key) >= self.run.end {
                break;
            }
            if is_in_order && *left == 0 {
                self.next = TableKey { table, key: key.to_vec() };
                break;
            }
            if table == ROWS_TABLE {
                ahead.rows(key, Unbounded, RowsLeft::of_bytes(*left));
            }
            key.clone_into(&mut last);
            let pair = StoredPair { key: key.to_vec(), value: value.value().to_vec() };
            let factor =
                if table != ROWS_TABLE && read_ahead::is_offered() { COLD_FACTOR } else { 1 };
            *left = left.saturating_sub(factor * (pair.bytes(table) + PAIR_BYTES));
            pairs.push(pair);
        }

        // Keep only the entries of this copy's partitions, in order and once each.
        pairs.retain(|pair| start <= pair.key && self.has_passed(table, &pair.key));
        pairs.sort_by(|a, b| a.key.cmp(&b.key));
        pairs.dedup_by(|a, b| a.key == b.key);
        Ok(pairs)
    }

    /// Copies those of the sorted keys again that the cursor has passed.
    fn follow(&mut self, from: &RowsWriter, changed: &[TableKey]) -> Result<(), StoreFailure> {
        if self.next == FIRST {
            return Ok(());
        }
        let transaction = Transaction::begin(&self.database)?;
        for keys in changed.chunk_by(|a, b| a.table == b.table) {
            let table = keys[0].table;
            let mut pairs = Vec::new();
            let source = from.table(table)?;
            let definition = TABLES[usize::from(table)].0;
            let target = transaction.open_table(definition).map_err(failed)?;
            let mut keys = keys.iter().filter(|changed| self.has_passed(table, &changed.key));
            let mut window = Window::default();
            while let Some(TableKey { key, .. }) = keys.next() {
                if let Some(count) = window.step() {
                    let own = self
                        .database
                        .begin_read()
                        .map_err(failed)?
                        .open_table(definition)
                        .map_err(failed)?;
                    let next =
                        keys.clone().take(count).map(|changed| changed.key.clone()).collect();
                    read_ahead::fetch(next, move |key: &Vec<u8>| {
                        if table == ROWS_TABLE {
                            _ = find_corrupt_key(table, &own, key, |found| found == key);
                        } else {
                            _ = own.get(key.as_slice());
                        }
                    });
                }
                // The wait for this page starts the read-ahead.
                target.get(key.as_slice()).map_err(failed)?;
                let is_key = |found: &[u8]| found == key;
                if find_corrupt_key(table, &source, key, is_key)?
                    .or(find_corrupt_key(table, &target, key, is_key)?)
                    .is_some()
                {
                    return Err(unusable());
                }
                let value = source.get(key.as_slice()).map_err(failed)?;
                pairs.push((key.clone(), value.map(|value| value.value().to_vec())));
            }
            drop(target);
            remove(
                &transaction,
                table,
                pairs.iter().filter(|pair| pair.1.is_none()).map(|pair| &pair.0[..]),
            )?;
            let kept = pairs
                .into_iter()
                .filter_map(|(key, value)| Some(StoredPair { key, value: value? }));
            put(&transaction, from, table, &kept.collect::<Vec<_>>())?;
        }
        self.followed = from.usage().commits;
        self.commit(transaction)
    }

    /// Gives a complete copy the state of its source, and returns it as the file `number`. It takes
    /// `file_bytes` on the disk.
    pub(super) fn finish(
        self,
        from: &RowsWriter,
        number: u64,
        file_bytes: u64,
    ) -> Result<Database, StoreFailure> {
        let mut transaction = Transaction::begin(&self.database)?;
        merge_state(&transaction, from)?;
        // Entries that were removed during the copy have left free pages, which are no overhead.
        let overhead_bytes = file_bytes.saturating_sub(transaction.usage.peak_bytes);
        transaction.usage =
            Usage { number, commits: from.usage().commits, overhead_bytes, ..transaction.usage };
        transaction.commit()?;
        Ok(self.database)
    }

    /// Returns whether the entry belongs to this copy's partitions, and lies before its cursor.
    fn has_passed(&self, table: u8, key: &[u8]) -> bool {
        let run = self.first_ordinal(table)..self.run.end;
        let is_in_run =
            |offset: usize| run.contains(&ordinal(key.get(offset..).unwrap_or_default()));
        (table, key) < (self.next.table, &self.next.key[..])
            && TABLES[usize::from(table)].1.is_none_or(is_in_run)
    }

    /// Returns the first partition that is copied of a table. The interleaved sections lie before
    /// all others. They can have entries of other runs, so the new file builds its own.
    fn first_ordinal(&self, table: u8) -> u64 {
        let interleaved = ordinal(&encode_partition(INTERLEAVED));
        if table == INDEXES_TABLE { self.run.start.max(interleaved + 1) } else { self.run.start }
    }

    fn commit(&self, transaction: Transaction) -> Result<(), StoreFailure> {
        let numbers = [self.source, self.run.start, self.run.end, self.followed];
        put_note(&transaction, CURSOR, &numbers, std::slice::from_ref(&self.next))?;
        transaction.commit()
    }
}

impl RowsWriter {
    pub(super) fn is_copied(&self) -> bool {
        !self.copies.borrow().is_empty()
    }

    /// Copies the next chunk into the first unfinished copy, or gives up. Also returns whether all
    /// copies are complete.
    pub(super) fn copy_chunk(&mut self) -> Result<(WriteVolume, bool), StoreFailure> {
        let chunk = self.with_copies(|copies| {
            let unfinished = copies.iter_mut().find(|copy| !copy.is_complete());
            unfinished.map(|copy| copy.take_chunk(self, self.bounds.bytes_max)).transpose()
        });
        let written = match chunk.flatten() {
            None => WriteVolume::default(),
            Some(CopiedChunk::Written(written)) => written,
            Some(CopiedChunk::CorruptFeedKey(key)) => {
                self.copies.get_mut().clear();
                self.change_rows(|_, tables| super::feed::remove_corrupt_key(tables, &key))?;
                return Ok((WriteVolume::default(), false));
            }
            Some(CopiedChunk::CorruptKey(TableKey { table, key })) => {
                self.copies.get_mut().clear();
                self.change_rows(|_, tables| {
                    if table == ROWS_TABLE {
                        tables.remove_corrupt_keys(&key, None, 1)
                    } else {
                        tables.discard_section(&key).map(drop)
                    }
                })?;
                return Ok((WriteVolume::default(), false));
            }
        };
        Ok((written, self.is_copied() && self.copies.borrow().iter().all(RowsCopy::is_complete)))
    }

    /// Runs `work` on the copies. If it fails, they are given up and the store goes on, because
    /// this file has everything.
    pub(super) fn with_copies<T>(
        &self,
        work: impl FnOnce(&mut Vec<RowsCopy>) -> Result<T, StoreFailure>,
    ) -> Option<T> {
        let done = guarded(|| {
            let mut copies = self.copies.take();
            let done = work(&mut copies)?;
            self.copies.replace(copies);
            Ok(done)
        });
        done.inspect_err(
            |failure| tracing::warn!(%failure, "compaction failed; the old rows file stays in use"),
        )
        .ok()
    }

    /// Commits a transaction together with the keys that the copies must repeat, and repeats them.
    pub(super) fn commit_with_copies(
        &self,
        mut transaction: Transaction,
    ) -> Result<(), StoreFailure> {
        let mut copies = self.copies.take();
        copies.retain(|_| !transaction.has_unknown_change.get());

        // Keys beyond the cursors will be copied later anyway.
        let mut changed = transaction.changed.take().unwrap_or_default().into_inner();
        changed.retain(|changed| {
            copies.iter().any(|copy| copy.has_passed(changed.table, &changed.key))
        });
        changed.sort_unstable();
        changed.dedup();
        if copies.is_empty() {
            transaction.raw.delete_table(NOTES).map_err(failed)?;
        } else {
            put_note(&transaction, CHANGED, &[transaction.usage.commits + 1], &changed)?;
        }

        // The source commits first. After a crash in between, `catch_up` repeats the noted keys.
        transaction.commit()?;
        self.publish()?;

        self.copies.replace(copies);
        self.with_copies(|copies| {
            copies.iter_mut().try_for_each(|copy| copy.follow(self, &changed))
        });
        Ok(())
    }

    /// Returns whether the file has no rows, and so few other entries that one commit can take
    /// them.
    pub(super) fn is_empty(&self) -> Result<bool, StoreFailure> {
        if !self.reader().snapshot().rows.is_empty().map_err(failed)? {
            return Ok(false);
        }
        let count = |table| self.table(table)?.len().map_err(failed);
        Ok(absorbed_tables().map(count).sum::<Result<u64, _>>()? <= ABSORBED_COUNT_MAX)
    }

    /// Takes what is left in the empty file `number`, such as the floors of feeds and the marks of
    /// dropped rows.
    pub(super) fn absorb(&self, from: &Self, number: u64) -> Result<(), StoreFailure> {
        let mut transaction = Transaction::begin(&self.database)?;
        for table in absorbed_tables() {
            let mut target =
                transaction.open_table(TABLES[usize::from(table)].0).map_err(failed)?;
            for entry in from.table(table)?.iter().map_err(failed)? {
                let (key, value) = entry.map_err(failed)?;
                target.insert(key.value(), value.value()).map_err(failed)?;
            }
        }
        if !StorageRule::EmptyFilesLeaveState.is_broken() {
            merge_state(&transaction, from)?;
        }
        transaction.usage.absorbed = Some(number);
        transaction.commit()?;
        self.publish()
    }

    fn table(&self, table: u8) -> Result<ReadBytes, StoreFailure> {
        self.database
            .begin_read()
            .map_err(failed)?
            .open_table(TABLES[usize::from(table)].0)
            .map_err(failed)
    }
}

/// Searches the rows or index entries from `start` on, while `goes_on` accepts them. If there is a
/// corrupt key among or next to them, returns a key beside it.
fn find_corrupt_key(
    table: u8,
    pairs: &impl ReadPairs,
    start: &[u8],
    goes_on: impl Fn(&[u8]) -> bool,
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let kind = match table {
        ROWS_TABLE => SealedKind::Row,
        INDEXES_TABLE => SealedKind::Index,
        _ => return Ok(None),
    };
    Search::ascending(kind, start).run(pairs, |key, _| Ok(goes_on(key)))
}

/// Writes sorted entries. Rows bring their pieces and dictionaries.
fn put(
    transaction: &Transaction,
    from: &RowsWriter,
    table: u8,
    pairs: &[StoredPair],
) -> Result<(), StoreFailure> {
    let mut target = transaction.open_table(TABLES[usize::from(table)].0).map_err(failed)?;
    let mut objects = (table == ROWS_TABLE)
        .then(|| Objects::for_writing(transaction, &Codec::default()))
        .transpose()?;
    let source = from.reader().snapshot();
    let written = write_sorted(
        &mut target,
        pairs,
        || false,
        |pair, old| {
            if let Some(objects) = &mut objects {
                old.map_or(Ok(()), |old| objects.remove(&pair.key, old))?;
                objects.copy(&source.objects, &pair.key, &pair.value)?;
            }
            Ok(Some(Cow::Borrowed(&pair.value[..])))
        },
    );
    written.map(drop)
}

fn remove<'a>(
    transaction: &Transaction,
    table: u8,
    keys: impl Iterator<Item = &'a [u8]>,
) -> Result<(), StoreFailure> {
    let mut target = transaction.open_table(TABLES[usize::from(table)].0).map_err(failed)?;
    let mut objects = (table == ROWS_TABLE)
        .then(|| Objects::for_writing(transaction, &Codec::default()))
        .transpose()?;
    for key in keys {
        if let Some((old, objects)) = target.remove(key).map_err(failed)?.zip(objects.as_mut()) {
            objects.remove(key, old.value())?;
        }
    }
    Ok(())
}

fn put_note(
    transaction: &Transaction,
    name: &str,
    numbers: &[u64],
    keys: &[TableKey],
) -> Result<(), StoreFailure> {
    let mut body: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    for TableKey { table, key } in keys {
        body.extend_from_slice(&(key.len() as u64).to_be_bytes());
        body.push(*table);
        body.extend_from_slice(key);
    }
    let sealed = seal(SealedKind::State, name.as_bytes(), &[&body]);
    transaction
        .raw
        .open_table(NOTES)
        .map_err(failed)?
        .insert(name, sealed.as_slice())
        .map(drop)
        .map_err(failed)
}

fn read_note(database: &Database, name: &str) -> Result<Vec<u8>, StoreFailure> {
    let notes = database.begin_read().map_err(failed)?.open_table(NOTES).map_err(failed)?;
    let sealed = notes.get(name).map_err(failed)?.ok_or_else(unusable)?;
    unseal(SealedKind::State, name.as_bytes(), sealed.value())
        .map(<[u8]>::to_vec)
        .ok_or_else(unusable)
}

pub(super) fn unusable() -> StoreFailure {
    StoreFailure::Damaged { reason: "the copy does not match its source".into() }
}

impl TableKey {
    /// Returns the key at the beginning of `bytes`, and the rest.
    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let ([len], rest) = split_numbers(bytes)?;
        let (&table, rest) = rest.split_first()?;
        let (key, rest) = rest.split_at_checked(len.try_into().ok()?)?;
        Some((Self { table, key: key.to_vec() }, rest))
    }
}

impl StoredPair {
    /// Returns the size of an entry of `table`; that of a row includes its pieces.
    fn bytes(&self, table: u8) -> usize {
        let row = if table == ROWS_TABLE { Row::decode(&self.key, &self.value) } else { None };
        self.key.len() + RowSize::of(row.as_ref(), &self.value).stored
    }
}

/// Returns the index of a table in `TABLES`; `None` for the pieces, which are copied with their
/// rows.
pub(super) fn followed_table(table: Pairs) -> Option<u8> {
    let index = (0..)
        .zip(TABLES)
        .find(|(_, (known, _))| known.name() == table.name())
        .map(|(index, _)| index);
    assert!(
        index.is_some() || table.name() == ROW_PIECES.name(),
        "a copy would leave out `{}`",
        table.name()
    );
    index
}

/// Returns the tables that move out of an empty file. Its feeds and indexes begin again instead.
fn absorbed_tables() -> impl Iterator<Item = u8> {
    (ROWS_TABLE + 1..INDEXES_TABLE).filter(|table| Some(*table) != followed_table(FEED))
}

/// The tables, each with the offset of the partition in its keys. The cursor begins after the
/// dictionaries, so a copy gets only those that its rows need or that change meanwhile.
pub(super) const TABLES: [(Pairs, Option<usize>); 9] = [
    (DICTIONARIES, None),
    (ROWS, Some(0)),
    (RANGES, Some(0)),
    (EXPIRIES, Some(8)),
    (FEED, Some(0)),
    (ROW_COUNTS, Some(0)),
    (COUNTS, Some(0)),
    (QUARANTINE, Some(0)),
    (INDEXES, Some(0)),
];
const ROWS_TABLE: u8 = 1;
const INDEXES_TABLE: u8 = 8;
const FIRST: TableKey = TableKey { table: ROWS_TABLE, key: Vec::new() };

/// Name -> numbers and keys. The table exists only while a file is copied.
const NOTES: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("copy");
/// In a copy: its source, its run, the commit that it equals, and its cursor.
const CURSOR: &str = "cursor";
/// In a source: its last commit, and the keys which that has changed.
const CHANGED: &str = "changed";
/// Only rows can be read ahead in order. So a chunk of another table is this many times shorter if
/// it waits for the disk.
const COLD_FACTOR: usize = 8;
/// Memory of a `StoredPair` besides its bytes.
const PAIR_BYTES: usize = 64;
/// Most entries that move out of a file without rows: about one chunk.
const ABSORBED_COUNT_MAX: u64 = 8_000;
