//! Limits the disk space that small deltas take by lengthening large rows.
//!
//! The space of a large row is rounded up to a power of two, so a few bytes can double it. Only a flush shows that.
//! Shape: while the disk is tight, each principal may change rows of a small part of the spare space between two flushes.
//! Once space is scarce, a row that doubles counts against the principal's share of the last space (see `space`).
//! Source: docs/design/storage.md#full-disks. Units: bytes.

use shoal_protocol::object::{Object, merge};
use shoal_protocol::peer::Refusal;
use shoal_storage::{FLUSH_DELAY, RowKey, Store};

use super::space::RowWrite;
use crate::admission::LeakyBuckets;

/// The large rows that each principal has changed lately.
#[derive(Debug)]
pub(crate) struct Doubling(LeakyBuckets);

impl Default for Doubling {
    fn default() -> Self {
        Self(LeakyBuckets::new(FLUSH_DELAY))
    }
}

/// The bytes of large rows that a principal may change between two flushes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance(pub(crate) u64);

impl Allowance {
    /// Returns `None` if a write to `key` need not be counted: the disk is not tight, or an earlier write has counted the row.
    pub(crate) fn of(store: &Store, key: &RowKey) -> Option<Self> {
        let spare = store.spare_if_tight().filter(|_| !store.has_unflushed(key))?;
        Some(Self((spare / SPARE_PARTS_COUNT).max(ALLOWANCE_BYTES_MIN)))
    }
}

impl Doubling {
    /// Counts a write to the object `current`.
    ///
    /// # Errors
    /// `overloaded`. The client can try again.
    pub(crate) fn admit(&mut self, write: RowWrite<'_>, current: &Object, delta: &Object) -> Result<(), Refusal> {
        let Some(Allowance(allowed)) = write.allowance.filter(|_| current.weight() >= LARGE_BYTES) else {
            return Ok(());
        };
        // The space for the delta's own bytes is counted when it is logged.
        let bytes = current.weight().saturating_sub(wal_bytes(delta));
        if bytes < LARGE_BYTES || delta.is_removal() && merge(current, delta).weight() < current.weight() / 2 {
            return Ok(());
        }
        self.0
            .add(write.now, write.principal, FLUSH_DELAY.mul_f64(bytes as f64 / allowed as f64))
            .map_err(Refusal::Request)
    }
}

/// Returns the bytes of a delta that the WAL counts. The weight of nested maps in memory can be many times as much.
pub(crate) fn wal_bytes(delta: &Object) -> usize {
    delta.encode().len()
}

/// Returns the space that a row may take in addition when its object grows from `before` to `after` bytes.
pub(crate) fn doubled_bytes(key: &RowKey, before: usize, after: usize) -> usize {
    let [least, most] =
        [before, after + HEADERS_BYTES_MAX].map(|bytes| (key.as_bytes().len() + bytes).next_power_of_two());
    if after > before && most > least.max(PAGE_BYTES) { most } else { 0 }
}

/// Size of redb's pages. Smaller rows share them.
const PAGE_BYTES: usize = 4 << 10;
/// Size of an object from which its row, with its key, may need more than a page.
pub(crate) const LARGE_BYTES: usize = 2 << 10;
/// Most bytes that the headers of a row and of its page add.
const HEADERS_BYTES_MAX: usize = 128;
/// A principal may change this part of the spare space. Guess: a doubled row takes twice its length, the other
/// replicas validate as much, and a flush can be two periods late.
const SPARE_PARTS_COUNT: u64 = 32;
const ALLOWANCE_BYTES_MIN: u64 = 1 << 20;
