//! Row counts: the rows of each keyspace in each partition, counted by kind.
//!
//! Shape: partition (5), keyspace id (8) -> sealed: version (1), live, tombstones, expired, hints,
//! stored bytes, plain bytes (8 each, big-endian). A hint counts for the keyspace of the object
//! that it changes.
//! Invariant: the row counts of a partition add up to its counts. If they do not, they were
//! damaged, and sweeps count the partition again (`recount`). That is not a loss of data.

use std::collections::BTreeMap;

use redb::ReadableTable;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::object::Object;
use shoal_protocol::time::WallTime;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::hint::{is_hint_partition, keyspace_of};
use crate::key::{Extent, PARTITION_BYTES, RowKey, decode_partition};
use crate::maintenance::row_counts::RowCounts;
use crate::row::{Row, RowSize, SealedKind, seal, unseal};

use super::expiries::Due;
use super::flush::RowTables;
use super::objects::{Objects, ReadPairs};
use super::transaction::Bytes;
use super::{expiries, recount, with_range};

/// The row counts of one partition.
pub(super) type PartitionRowCounts = BTreeMap<KeyspaceId, RowCounts>;

/// What one row adds to the row counts and the expiries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowFacts {
    pub(super) row_counts: RowCounts,
    pub(super) due: Due,
}

impl RowFacts {
    /// Describes a row. `object` is `None` if the row is unreadable.
    pub(super) fn of(
        key: &RowKey,
        size: RowSize,
        object: Option<&Object>,
        ends_at: Option<WallTime>,
    ) -> Self {
        let bytes = (key.as_bytes().len() + size.stored) as u64;
        let plain_bytes = (key.as_bytes().len() + size.plain) as u64;
        let mut counts = RowCounts { bytes, plain_bytes, ..RowCounts::default() };
        let is_hint = is_hint_partition(key.partition());
        match object {
            _ if is_hint => counts.hints = 1,
            Some(object) if object.is_tombstone_in(key.keyspace()) || object.has_only_ledger() => {
                counts.tombstones = 1
            }
            Some(object) if object.is_emptied() => counts.expired = 1,
            Some(_) | None => counts.live = 1,
        }
        // A hint that changes would be delivered again. Its values expire at its target.
        let due = object
            .filter(|_| !is_hint)
            .map(|object| Due::of(key, object, size.plain, ends_at))
            .unwrap_or_default();
        Self { row_counts: counts, due }
    }

    pub(super) fn of_stored(
        objects: &Objects<impl ReadPairs>,
        key: &RowKey,
        value: &[u8],
    ) -> Result<Self, StoreFailure> {
        let row = Row::decode(key.as_bytes(), value);
        let object = row
            .map_or(Ok(None), |row| objects.object(key, &row))?
            .and_then(|bytes| Object::decode(&bytes).ok());
        Ok(Self::of(
            key,
            RowSize::of(row.as_ref(), value),
            object.as_ref(),
            row.and_then(|row| row.ends_at),
        ))
    }
}

/// The change of one row. `None` means that there is no row.
pub(super) struct FactsChange<'a> {
    pub(super) key: &'a RowKey,
    pub(super) before: Option<RowFacts>,
    pub(super) after: Option<RowFacts>,
}

/// Applies changes, all of one partition, to its row counts and to the expiries. Returns the number
/// of bytes written.
pub(super) fn update<'a>(
    tables: &mut RowTables<'_>,
    partition: Partition,
    changes: impl Iterator<Item = FactsChange<'a>>,
) -> Result<u64, StoreFailure> {
    let cursor = recount::cursor(&tables.row_counts, partition)?;
    let mut sums = BTreeMap::<_, [RowCounts; 2]>::new();
    let mut moved = Vec::new();
    for FactsChange { key, before, after } in changes {
        // The rows that a recount has passed are in its interim counts, too.
        let is_passed = cursor.as_deref().is_some_and(|cursor| key.position() < cursor);
        for zeros_count in 0..=usize::from(is_passed) {
            let [added, removed] = sums.entry((keyspace_of(key), zeros_count)).or_default();
            added.add(&after.map(|facts| facts.row_counts).unwrap_or_default());
            removed.add(&before.map(|facts| facts.row_counts).unwrap_or_default());
        }
        let before = before.map(|facts| facts.due).unwrap_or_default();
        let after = after.map(|facts| facts.due).unwrap_or_default();
        moved.extend((before != after).then_some((key, before, after)));
    }
    let mut bytes = expiries::reschedule(tables, &moved)?;

    let mut needs_recount = false;
    for ((keyspace, zeros_count), [added, removed]) in sums {
        let key = [row_counts_key(partition, keyspace), vec![0; zeros_count]].concat();
        match adjust(&mut tables.row_counts, &key, added, &removed)? {
            Some(written) => bytes += written,
            None => needs_recount |= cursor.is_none() || zeros_count > 0,
        }
    }
    if needs_recount {
        recount::begin(tables, partition)?;
    }
    Ok(bytes)
}

/// Changes a row count, and returns the number of bytes written; `None` if it is damaged, or
/// contradicts the change.
pub(super) fn adjust(
    table: &mut Bytes<'_>,
    key: &[u8],
    mut added: RowCounts,
    removed: &RowCounts,
) -> Result<Option<u64>, StoreFailure> {
    let stored = table
        .get(key)
        .map_err(failed)?
        .map_or(Some(RowCounts::default()), |sealed| decode(key, sealed.value()));
    let Some(stored) = stored else { return Ok(None) };
    added.add(&stored);
    added.without(removed).map(|counts| put(table, key, counts)).transpose()
}

/// Reads the row counts whose keys begin with `prefix`, and leaves out damaged ones.
pub(super) fn read(
    table: &impl ReadableTable<&'static [u8], &'static [u8]>,
    prefix: &[u8],
    mut each: impl FnMut(Partition, KeyspaceId, RowCounts),
) -> Result<(), StoreFailure> {
    for pair in with_range(prefix, |range| table.range(range)).map_err(failed)? {
        let (key, sealed) = pair.map_err(failed)?;
        if let Some(counts) = decode(key.value(), sealed.value())
            && let Some((partition, keyspace)) = key.value().split_first_chunk::<PARTITION_BYTES>()
            && let Ok(keyspace) = keyspace.try_into()
        {
            each(decode_partition(*partition), KeyspaceId(u64::from_be_bytes(keyspace)), counts);
        }
    }
    Ok(())
}

pub(super) fn row_counts_key(partition: Partition, keyspace: KeyspaceId) -> Vec<u8> {
    Extent { partition, keyspace: Some(keyspace) }.prefix()
}

/// Writes a row count, or removes it if it has no rows. Returns the number of bytes written.
fn put(table: &mut Bytes<'_>, key: &[u8], counts: RowCounts) -> Result<u64, StoreFailure> {
    if counts.rows() == 0 {
        table.remove(key).map_err(failed)?;
        return Ok(0);
    }
    let RowCounts { live, tombstones, expired, hints, bytes, plain_bytes } = counts;
    let numbers = [live, tombstones, expired, hints, bytes, plain_bytes].map(u64::to_be_bytes);
    let sealed = seal(SealedKind::RowCounts, key, &[&[VERSION], numbers.as_flattened()]);
    table.insert(key, sealed.as_slice()).map_err(failed)?;
    Ok((key.len() + sealed.len()) as u64)
}

pub(super) fn decode(key: &[u8], sealed: &[u8]) -> Option<RowCounts> {
    let (&VERSION, numbers) = unseal(SealedKind::RowCounts, key, sealed)?.split_first()? else {
        return None;
    };
    let (numbers, []) = numbers.as_chunks::<8>() else { return None };
    let [live, tombstones, expired, hints, bytes, plain_bytes] =
        <[[u8; 8]; 6]>::try_from(numbers).ok()?.map(u64::from_be_bytes);
    Some(RowCounts { live, tombstones, expired, hints, bytes, plain_bytes })
}

const VERSION: u8 = 1;
