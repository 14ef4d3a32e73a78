//! Flush debt: counts the work that a memtable will cause in its flush, beyond the work for its own
//! bytes.
//!
//! A flush decodes the whole row of each entry, so a delta of 40 bytes can cost as much as 4 MB.
//! The size of a memtable does not show that.
//! Shape: the first delta of a key counts with the weight of its object, if the object is cached.
//! For the other keys a sample of the rows is read. A memtable is frozen when its *flush debt*
//! reaches a limit.
//! Units: bytes of weight. Source: docs/design/storage.md#flush-debt.

use crate::Store;
use crate::effect::{ReadEffect, StoreEffect};
use crate::key::RowKey;

impl Store {
    /// Returns the flush debt that was counted since the store was opened.
    #[must_use]
    pub const fn flush_debt(&self) -> u64 {
        self.memtables.total_flush_debt()
    }

    /// Returns whether the active memtable has reached its limit of flush debt, and must wait for
    /// the flush before it.
    #[must_use]
    pub fn is_flush_behind(&self) -> bool {
        self.memtables.has_full_flush_debt()
    }

    /// Counts the row of `key` for `rows_count` rows whose weight is unknown. Call it before a
    /// delta of `bytes` is applied.
    pub fn sample_flush_debt(
        &self,
        key: &RowKey,
        bytes: usize,
        rows_count: usize,
        out: &mut Vec<StoreEffect>,
    ) {
        if self.progress.serving && self.cached_bytes(key) == 0 && !self.memtables.is_active(key) {
            out.push(StoreEffect::Reads(ReadEffect::Weigh { key: key.clone(), bytes, rows_count }));
        }
    }

    /// Counts a delta of `bytes` that is about to enter the memtable. `cached_weight` is that of
    /// the object without it.
    pub(crate) fn count_flush_debt(
        &mut self,
        key: &RowKey,
        cached_weight: Option<usize>,
        weight: usize,
        bytes: usize,
    ) {
        let row = cached_weight
            .filter(|weight| flush_debt(*weight, bytes) > 0 && !self.memtables.is_active(key));
        self.memtables.add_flush_debt(flush_debt(weight.max(row.unwrap_or(0)), bytes));
    }
}

/// Returns the flush debt of a delta of `bytes` whose flush decodes an object of `weight`.
pub(crate) const fn flush_debt(weight: usize, bytes: usize) -> usize {
    if weight >= bytes + COUNTED_WEIGHT { weight - bytes } else { 0 }
}

/// Less work than this is not counted. Guess: it takes a few times as long as the flush of any row.
/// A larger value lets many medium objects make a flush long unnoticed; a smaller one adds a lookup
/// to more writes.
const COUNTED_WEIGHT: usize = 4 << 10;
