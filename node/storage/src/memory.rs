//! Memory use of a store.

use crate::Store;

/// Memory use and cache misses of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// Bytes of deltas that are not in the rows yet.
    pub memtables_bytes: u64,
    pub cache_bytes: u64,
    /// Number of objects read from the rows because they were not cached.
    pub loads_count: u64,
}

impl Memory {
    /// Adds the values of another store.
    pub fn add(&mut self, other: &Self) {
        self.memtables_bytes += other.memtables_bytes;
        self.cache_bytes += other.cache_bytes;
        self.loads_count += other.loads_count;
    }
}

impl Store {
    /// Returns the current values.
    #[must_use]
    pub fn memory(&self) -> Memory {
        Memory {
            memtables_bytes: self.memtables.bytes() as u64,
            cache_bytes: self.cache.bytes() as u64,
            loads_count: self.loads.count,
        }
    }
}
