//! A write transaction of a rows file. All tables are written through it.
//!
//! Shape: it counts the bytes by which the tables grow (`Usage`). While the file is copied, it also
//! lists the keys that change. So a copy needs no knowledge of what a flush or a sweep does.
//! Units: bytes of keys and values, and `ENTRY_BYTES` for each entry.

use std::borrow::Borrow;
use std::cell::{Cell, RefCell};
use std::ops::Bound;

use redb::{
    AccessGuard, Cursor, CursorMut, Database, ExtractIf, KeyRange, Range, ReadableDatabase,
    ReadableTable, ReadableTableMetadata, StorageError, Table, TableError, TableStats,
    WriteTransaction,
};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::row::{SealedKind, seal, unseal};

use super::copy::{TableKey, followed_table};
use super::{Pairs, RowsWriter, STATE, state_number};

pub(super) struct Transaction {
    /// Writes that bypass the counting and the list.
    pub(super) raw: WriteTransaction,
    /// The usage before this transaction.
    pub(super) usage: Usage,
    growth: Cell<i64>,
    /// Whether an entry has changed whose key is unknown.
    pub(super) has_unknown_change: Cell<bool>,
    /// The changed keys, if they are wanted.
    pub(super) changed: Option<RefCell<Vec<TableKey>>>,
}

/// What a file notes about itself with each commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// The number in the name of the file.
    pub(super) number: u64,
    /// Number of commits, including those of the files that it was copied from.
    pub(super) commits: u64,
    /// The size of all entries.
    pub(super) bytes: u64,
    /// The most that `bytes` has been.
    pub(super) peak_bytes: u64,
    /// The space that the file took beyond `bytes` when a compaction had written it.
    pub(super) overhead_bytes: u64,
    /// The last empty file whose partitions this one has taken.
    pub(super) absorbed: Option<u64>,
}

impl Transaction {
    /// Begins a transaction that lets the file be opened without a long repair after a crash
    /// (docs/design/storage.md#rows).
    pub(super) fn begin(database: &Database) -> Result<Self, StoreFailure> {
        let mut raw = database.begin_write().map_err(failed)?;
        raw.set_quick_repair(true);
        let usage = Usage::read(&raw.open_table(STATE).map_err(failed)?)?;
        Ok(Self {
            raw,
            usage,
            growth: Cell::new(0),
            has_unknown_change: Cell::new(false),
            changed: None,
        })
    }

    pub(super) fn open_table(&self, table: Pairs) -> Result<Bytes<'_>, TableError> {
        let changes = Changes { transaction: self, table: followed_table(table) };
        Ok(Bytes { table: self.raw.open_table(table)?, changes })
    }

    pub(super) fn commit(self) -> Result<(), StoreFailure> {
        let Usage { number, commits, bytes, peak_bytes, overhead_bytes, absorbed } = self.usage;
        let bytes = bytes.saturating_add_signed(self.growth.get());
        let numbers = [
            number,
            commits + 1,
            bytes,
            peak_bytes.max(bytes),
            overhead_bytes,
            absorbed.map_or(0, |file| file + 1),
        ];
        let sealed = seal(
            SealedKind::State,
            USAGE.as_bytes(),
            &[numbers.map(u64::to_be_bytes).as_flattened()],
        );
        self.raw
            .open_table(STATE)
            .map_err(failed)?
            .insert(USAGE, sealed.as_slice())
            .map_err(failed)?;
        self.raw.commit().map_err(failed)
    }
}

impl Usage {
    pub(super) fn read(
        state: &impl ReadableTable<&'static str, &'static [u8]>,
    ) -> Result<Self, StoreFailure> {
        let Some(sealed) = state.get(USAGE).map_err(failed)? else { return Ok(Self::default()) };
        let ([number, commits, bytes, peak_bytes, overhead_bytes, absorbed], _) =
            unseal(SealedKind::State, USAGE.as_bytes(), sealed.value())
                .and_then(split_numbers)
                .ok_or_else(|| StoreFailure::Damaged {
                    reason: format!("the entry `{USAGE}` is unreadable"),
                })?;
        Ok(Self {
            number,
            commits,
            bytes,
            peak_bytes,
            overhead_bytes,
            absorbed: absorbed.checked_sub(1),
        })
    }
}

/// Raises each number in the table `state` to that of another file. These numbers never fall.
pub(super) fn merge_state(
    transaction: &Transaction,
    from: &RowsWriter,
) -> Result<(), StoreFailure> {
    let source = from.database.begin_read().map_err(failed)?.open_table(STATE).map_err(failed)?;
    let mut state = transaction.raw.open_table(STATE).map_err(failed)?;
    for entry in source.iter().map_err(failed)? {
        let (name, sealed) = entry.map_err(failed)?;
        let name = name.value();
        let sealed = sealed.value();
        if name == USAGE {
            continue;
        }
        let own = state
            .get(name)
            .map_err(failed)?
            .map(|own| state_number(name, Some(own.value())))
            .transpose()?;
        if own < Some(state_number(name, Some(sealed))?) {
            state.insert(name, sealed).map_err(failed)?;
        }
    }
    Ok(())
}

/// Splits big-endian numbers off the beginning of `bytes`.
pub(super) fn split_numbers<const COUNT: usize>(bytes: &[u8]) -> Option<([u64; COUNT], &[u8])> {
    let numbers = bytes.as_chunks::<8>().0.first_chunk::<COUNT>()?;
    Some((numbers.map(u64::from_be_bytes), &bytes[8 * COUNT..]))
}

/// A table of bytes in a write transaction. Its methods are those of redb.
pub(super) struct Bytes<'txn> {
    table: Table<'txn, Slice, Slice>,
    changes: Changes<'txn>,
}

/// Notes the changes of one table in its transaction.
#[derive(Clone, Copy)]
pub(super) struct Changes<'txn> {
    transaction: &'txn Transaction,
    table: Option<u8>,
}

impl Changes<'_> {
    /// Notes that the value of `key` has changed. An absent entry is given as `None`.
    pub(super) fn note(self, key: &[u8], before: Option<&[u8]>, after: Option<&[u8]>) {
        let bytes = |value: Option<&[u8]>| {
            value.map_or(0, |value| (ENTRY_BYTES + key.len() + value.len()) as u64)
        };
        self.transaction
            .growth
            .update(|sum| sum + bytes(after).cast_signed() - bytes(before).cast_signed());
        if let Some((changed, table)) = self.transaction.changed.as_ref().zip(self.table) {
            changed.borrow_mut().push(TableKey { table, key: key.to_vec() });
        }
    }

    /// Notes the removal of an entry with a damaged key. A copy may have it under the true one.
    pub(super) fn note_unknown(self) {
        self.transaction.has_unknown_change.set(true);
    }

    /// Notes the removal of an entry if it `is_removed`, and returns that.
    fn removes(self, key: &[u8], value: &[u8], is_removed: bool) -> bool {
        if is_removed {
            self.note(key, Some(value), None);
        }
        is_removed
    }
}

impl<'txn> Bytes<'txn> {
    pub(super) fn insert(
        &mut self,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Guard<'_>>, StorageError> {
        let before = self.table.insert(key, value)?;
        self.changes.note(key, before.as_ref().map(AccessGuard::value), Some(value));
        Ok(before)
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Result<Option<Guard<'_>>, StorageError> {
        let before = self.table.remove(key)?;
        self.changes.note(key, before.as_ref().map(AccessGuard::value), None);
        Ok(before)
    }

    pub(super) fn retain_in<F: FnMut(&[u8], &[u8]) -> bool>(
        &mut self,
        range: impl KeyRange<Slice>,
        mut is_kept: F,
    ) -> Result<(), StorageError> {
        let changes = self.changes;
        self.table.retain_in(range, |key, value| !changes.removes(key, value, !is_kept(key, value)))
    }

    pub(super) fn extract_if<F: FnMut(&[u8], &[u8]) -> bool>(
        &mut self,
        range: impl KeyRange<Slice>,
        mut is_unwanted: F,
    ) -> Extracted<'_, impl for<'f> FnMut(&'f [u8], &'f [u8]) -> bool> {
        let changes = self.changes;
        self.table.extract_if(range, move |key, value| {
            changes.removes(key, value, is_unwanted(key, value))
        })
    }

    /// Opens a cursor at `start`. The caller must note what it writes there.
    pub(super) fn gap(
        &mut self,
        start: Bound<&[u8]>,
    ) -> Result<(CursorMut<'_, Slice, Slice>, Changes<'txn>), StorageError> {
        Ok((self.table.lower_bound_mut(start)?, self.changes))
    }
}

impl ReadableTableMetadata for Bytes<'_> {
    fn stats(&self) -> Result<TableStats, StorageError> {
        self.table.stats()
    }

    fn len(&self) -> Result<u64, StorageError> {
        self.table.len()
    }
}

impl ReadableTable<Slice, Slice> for Bytes<'_> {
    fn get<'a>(&self, key: impl Borrow<&'a [u8]>) -> Result<Option<Guard<'_>>, StorageError> {
        self.table.get(key)
    }

    fn range(&self, range: impl KeyRange<Slice>) -> Result<Range<'_, Slice, Slice>, StorageError> {
        self.table.range(range)
    }

    fn lower_bound<'a>(
        &self,
        bound: Bound<impl Borrow<&'a [u8]>>,
    ) -> Result<Cursor<'_, Slice, Slice>, StorageError> {
        self.table.lower_bound(bound)
    }

    fn upper_bound<'a>(
        &self,
        bound: Bound<impl Borrow<&'a [u8]>>,
    ) -> Result<Cursor<'_, Slice, Slice>, StorageError> {
        self.table.upper_bound(bound)
    }

    fn first(&self) -> Result<Option<(Guard<'_>, Guard<'_>)>, StorageError> {
        self.table.first()
    }

    fn last(&self) -> Result<Option<(Guard<'_>, Guard<'_>)>, StorageError> {
        self.table.last()
    }
}

type Slice = &'static [u8];
type Extracted<'a, F> = Result<ExtractIf<'a, Slice, Slice, F>, StorageError>;
type Guard<'a> = AccessGuard<'a, Slice>;

/// The name of the `Usage` in the table `state`.
pub(super) const USAGE: &str = "usage";
/// Bytes that redb adds to each entry: two offsets.
const ENTRY_BYTES: usize = 8;
