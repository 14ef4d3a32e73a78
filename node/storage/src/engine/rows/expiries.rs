//! Expiries: the rows that have expiring values or an end, in the order in which they are due.
//!
//! Shape: time (8, big-endian, ms since 1970), row key -> nothing. An entry needs no checksum, because it only
//! says where to look: the row itself says what has expired. Locks that are held come last, under the time `HELD`.
//! Invariant: every readable row that is due at some time has an entry for that time. Other entries are stale, and
//! are removed when they are due.

use shoal_protocol::object::Object;
use shoal_protocol::time::WallTime;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::RowKey;
use crate::maintenance::sweeping::LockLease;

use super::objects::ReadPairs;
use super::row_counts::RowFacts;
use super::sorted::Bytes;

/// Returns when a sweep must look at a row of `row_bytes`: to take its expired values, which watches see, or at its end.
pub(super) fn due_at(object: &Object, row_bytes: usize, ends_at: Option<WallTime>) -> Option<WallTime> {
    let due = emptied_at(object, row_bytes).into_iter().chain(ends_at).min();
    due.map(|at| at.min(WallTime(HELD.0 - 1))).or_else(|| LockLease::in_object(object).map(|_| HELD))
}

/// Returns when a row loses expired values: when an eighth of it has expired, but an hour after its first value at
/// the latest. Otherwise a large map whose fields expire one by one would be written again every second.
fn emptied_at(object: &Object, row_bytes: usize) -> Option<WallTime> {
    let mut values = object.expiring();
    values.sort_unstable();
    let latest = WallTime(values.first()?.at.0.saturating_add(DELAY_MS_MAX));

    let mut weight = 0;
    let worthwhile = values.iter().find(|value| {
        weight += value.weight;
        weight >= row_bytes / 8
    });
    Some(worthwhile.map_or(latest, |value| value.at.min(latest)))
}

/// Moves the entry of a row from one time to another. Returns the number of bytes written.
pub(super) fn reschedule(
    table: &mut Bytes<'_>,
    row: &RowKey,
    before: Option<WallTime>,
    after: Option<WallTime>,
) -> Result<u64, StoreFailure> {
    if before == after {
        return Ok(0);
    }
    if let Some(before) = before {
        table.remove(entry_key(before, row).as_slice()).map_err(failed)?;
    }
    let Some(after) = after else { return Ok(0) };
    let key = entry_key(after, row);
    table.insert(key.as_slice(), [].as_slice()).map_err(failed)?;
    Ok(key.len() as u64)
}

/// Returns the entries that a row should have, and lacks.
pub(super) fn missing(table: &impl ReadPairs, row: &RowKey, facts: &RowFacts) -> Result<Vec<Vec<u8>>, StoreFailure> {
    let mut missing = Vec::new();
    for entry in facts.expiry.iter().map(|at| entry_key(*at, row)) {
        if table.get(entry.as_slice()).map_err(failed)?.is_none() {
            missing.push(entry);
        }
    }
    Ok(missing)
}

/// Adds the entries that a row lacks.
pub(super) fn restore(table: &mut Bytes<'_>, row: &RowKey, facts: &RowFacts) -> Result<(), StoreFailure> {
    missing(&*table, row, facts)?
        .iter()
        .try_for_each(|entry| table.insert(entry.as_slice(), [].as_slice()).map(drop).map_err(failed))
}

pub(super) fn entry_key(at: WallTime, row: &RowKey) -> Vec<u8> {
    [&at.0.to_be_bytes(), row.as_bytes()].concat()
}

/// Returns the time and the row of an entry. A damaged entry has no row, and may be due at once.
pub(super) fn decode(entry: &[u8]) -> (WallTime, Option<RowKey>) {
    let Some((at, row)) = entry.split_first_chunk() else { return (WallTime(0), None) };
    (WallTime(u64::from_be_bytes(*at)), RowKey::decode(row))
}

/// The time of a lock that is held. It never comes, because no wall clock may end a lease.
pub(super) const HELD: WallTime = WallTime(u64::MAX);
/// Longest time that an expired value keeps its bytes because it is a small part of its object.
const DELAY_MS_MAX: u64 = 3_600_000;
