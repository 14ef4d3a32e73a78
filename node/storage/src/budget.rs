//! Memory and write-ahead log space of a store, and the write backpressure that follows from them.

use std::time::Duration;

/// The limits of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreBudget {
    /// Bytes for memtables and the cache of decoded objects together. The memtables may take seven
    /// eighths; the cache gets the rest.
    pub bytes: usize,
    /// Bytes of the WAL. When half of it is used the memtable is flushed, however small it is: each
    /// write takes at least one block of the WAL.
    pub wal_bytes: usize,
}

impl StoreBudget {
    /// Size at which the active memtable is frozen. A larger memtable writes fewer pages per row.
    pub(crate) const fn memtable_bytes_max(self) -> usize {
        self.bytes / 8 * 5
    }

    /// Size at which both memtables together are full. Writers get backpressure between
    /// `memtable_bytes_max` and this.
    pub(crate) const fn memtables_bytes_max(self) -> usize {
        self.bytes / 8 * 7 + 1
    }

    /// Returns the bytes left for the cache. There is always a minimum, otherwise an object could
    /// be evicted before it is shown.
    pub(crate) const fn cache_bytes_max(self, memtables_bytes: usize) -> usize {
        let least = self.bytes / 8;
        let left = self.bytes.saturating_sub(memtables_bytes);
        if left > least { left } else { least }
    }

    /// Flush debt at which the active memtable is frozen. Objects that fit into the cache together
    /// never reach it.
    pub(crate) fn flush_debt_max(self) -> usize {
        self.bytes.max(FLUSH_DEBT_MIN)
    }

    /// Size of a flushed piece, which is also the memory that its flush frees. The event loop frees
    /// it in one step.
    pub(crate) fn piece_bytes_max(self) -> usize {
        self.bytes.min(Self::default().bytes) / 16
    }

    /// The size from which the limits of the WAL follow while disk space is scarce. They must fit
    /// the disk's reserve, which does not grow with the memory.
    pub(crate) fn scarce_wal_bytes(self) -> usize {
        self.wal_bytes.min(Self::default().wal_bytes)
    }
}

impl Default for StoreBudget {
    fn default() -> Self {
        Self { bytes: 256 << 20, wal_bytes: 512 << 20 }
    }
}

/// Returns how long to delay the response to a write at this pressure. The delay is 0 at pressure 0
/// and rises smoothly. So writers that wait for their responses slow down to the speed of the flush
/// before any write is refused.
#[must_use]
pub fn slowdown(pressure: f32) -> Duration {
    SLOWDOWN_MAX.mul_f32(pressure.clamp(0.0, PRESSURE_FULL).powi(2))
}

/// The pressure at which a store has no room for writes. Acks are delayed from 0 on.
pub const PRESSURE_FULL: f32 = 1.0;
/// The most pressure that scarce disk space causes. The WAL can be large already when space becomes
/// scarce.
pub(crate) const PRESSURE_SCARCE: f32 = 1.75;
/// The pressure at which even the reserve for small writers is used up.
pub const PRESSURE_CEILING: f32 = 2.0 * PRESSURE_FULL;
const _: () = assert!(PRESSURE_FULL < PRESSURE_SCARCE && PRESSURE_SCARCE < PRESSURE_CEILING);
/// Least flush debt of a full memtable: sixteen objects of the largest size.
const FLUSH_DEBT_MIN: usize = 64 << 20;
/// Delay at full pressure. Guess: 64 writers then make 1,280 writes per second, far below the speed
/// of a flush. A longer delay adds to the latency of every write under pressure. With a shorter
/// one, many writers outrun the flush, and writes must be held back entirely.
const SLOWDOWN_MAX: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_backpressure_rises_smoothly() {
        assert_eq!(slowdown(0.0), Duration::ZERO);
        assert!(slowdown(1.0).abs_diff(SLOWDOWN_MAX) < Duration::from_micros(1));
        let delays: Vec<Duration> =
            (0..=100_u8).map(|percent| slowdown(f32::from(percent) / 100.0)).collect();
        assert!(
            delays
                .windows(2)
                .all(|pair| pair[0] <= pair[1] && pair[1] - pair[0] <= SLOWDOWN_MAX / 40)
        );
    }
}
