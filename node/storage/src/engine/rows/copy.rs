//! The copy that a compaction makes of the rows file.
//!
//! Shape: rows are copied in key order, which is partition by partition, as they are stored: a damaged row stays
//! damaged. Each gets its expiries. Ranges, feed, row counts, counts and state
//! are small, and are copied at the end. They are not computed again, so the scrub still notices a row that the old
//! file had lost.
//! Invariant: after each commit of the old file, the copy has the same rows below `next`.

use std::borrow::Cow;

use redb::{Database, ReadableDatabase, ReadableTable};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::RowKey;
use crate::row::{Row, RowSize};
use crate::rowset::WriteVolume;

use super::expiries::Due;
use super::flush::{Bounds, RowTables};
use super::objects::Codec;
use super::row_counts::RowFacts;
use super::snapshot::Snapshot;
use super::sorted::{Bytes, KeyValue, write_sorted};
use super::{COUNTS, FEED, PEAK_BYTES, QUARANTINE, RANGES, ROW_COUNTS, STATE, expiries, put_state, write};

#[derive(Debug)]
pub(super) struct RowsCopy {
    database: Database,
    codec: Codec,
    /// The least key that was not copied yet.
    next: Vec<u8>,
}

/// A key with its value, as a table stores them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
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
    pub(super) fn new(database: Database) -> Self {
        Self { database, codec: Codec::default(), next: Vec::new() }
    }

    /// Copies the next chunk. Returns what was written, and whether it was the last chunk.
    pub(super) fn take_chunk(&mut self, from: &Snapshot, bounds: Bounds) -> Result<(WriteVolume, bool), StoreFailure> {
        let (mut rows, mut bytes, mut plain_bytes, mut next) = (Vec::new(), 0, 0, None);
        for row in from.rows.range(self.next.as_slice()..).map_err(failed)? {
            let (key, value) = row.map_err(failed)?;
            if rows.len() >= bounds.rows_max || plain_bytes >= bounds.bytes_max {
                next = Some(key.value().to_vec());
                break;
            }
            let size = RowSize::of(Row::decode(key.value(), value.value()).as_ref(), value.value());
            bytes += key.value().len() + size.stored;
            plain_bytes += key.value().len() + size.plain;
            rows.push(StoredPair { key: key.value().to_vec(), value: value.value().to_vec() });
        }
        self.replace(from, &[], &rows)?;

        let is_last = next.is_none();
        self.next = next.unwrap_or_default();
        let written =
            WriteVolume { chunks: 1, rows: rows.len() as u64, rows_bytes: bytes as u64, ..WriteVolume::default() };
        Ok((written, is_last))
    }

    /// Copies those of the changed rows again that were copied before.
    pub(super) fn follow(&mut self, from: &Snapshot, mut changed: Vec<RowKey>) -> Result<(), StoreFailure> {
        changed.retain(|key| key.as_bytes() < self.next.as_slice());
        changed.sort_unstable();
        changed.dedup();

        let mut rows = Vec::new();
        for key in changed.iter().map(RowKey::as_bytes) {
            let value = from.rows.get(key).map_err(failed)?;
            rows.extend(value.map(|value| StoredPair { key: key.to_vec(), value: value.value().to_vec() }));
        }
        if changed.is_empty() { Ok(()) } else { self.replace(from, &changed, &rows) }
    }

    /// Copies the tables that describe the rows. Returns the complete and durable file, whose rows have `bytes`.
    pub(super) fn finish(self, from: &Database, bytes: u64) -> Result<Database, StoreFailure> {
        let (from, transaction) = (from.begin_read().map_err(failed)?, write(&self.database)?);
        for table in [RANGES, QUARANTINE, ROW_COUNTS, COUNTS, FEED] {
            let mut pairs = Vec::new();
            for pair in from.open_table(table).map_err(failed)?.iter().map_err(failed)? {
                let (key, value) = pair.map_err(failed)?;
                pairs.push(StoredPair { key: key.value().to_vec(), value: value.value().to_vec() });
            }
            insert(&mut transaction.open_table(table).map_err(failed)?, &pairs)?;
        }

        let mut state = transaction.open_table(STATE).map_err(failed)?;
        for pair in from.open_table(STATE).map_err(failed)?.iter().map_err(failed)? {
            let (name, sealed) = pair.map_err(failed)?;
            state.insert(name.value(), sealed.value()).map_err(failed)?;
        }
        drop(state);
        put_state(&transaction, PEAK_BYTES, bytes)?;
        transaction.commit().map_err(failed)?;
        Ok(self.database)
    }

    /// Removes the rows `old` and adds the sorted rows `new`, each with its expiries.
    fn replace(&mut self, from: &Snapshot, old: &[RowKey], new: &[StoredPair]) -> Result<(), StoreFailure> {
        let transaction = write(&self.database)?;
        let mut tables = RowTables::open(&transaction, &self.codec)?;
        for key in old {
            let Some(value) = tables.rows.remove(key.as_bytes()).map_err(failed)? else { continue };
            let expiry = RowFacts::of_stored(&tables.objects, key, value.value())?.due;
            expiries::reschedule(&mut tables.expiries, key, expiry, Due::default())?;
            tables.objects.remove(key.as_bytes(), value.value())?;
        }

        let mut due = Vec::new();
        for (key, value) in new.iter().filter_map(|row| Some((RowKey::decode(&row.key)?, &row.value))) {
            tables.objects.copy(&from.objects, key.as_bytes(), value)?;
            let expiry = RowFacts::of_stored(&from.objects, &key, value)?.due;
            due.extend(expiry.entries(&key).into_iter().flatten().map(|key| StoredPair { key, value: Vec::new() }));
        }
        due.sort_unstable();

        insert(&mut tables.rows, new)?;
        insert(&mut tables.expiries, &due)?;
        drop(tables);
        transaction.commit().map_err(failed)
    }
}

fn insert(table: &mut Bytes<'_>, sorted: &[StoredPair]) -> Result<(), StoreFailure> {
    write_sorted(table, sorted, |_| false, |pair, _| Ok(Some(Cow::Borrowed(&pair.value[..])))).map(drop)
}
