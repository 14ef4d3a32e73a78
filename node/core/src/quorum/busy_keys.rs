//! The keys for which transactions have competed lately.
//!
//! A transaction that wants such a key first waits for its *turn* on it, in the order of arrival.
//! That costs a message, but is cheaper than a conflict that aborts one of the two.
//!
//! Shape: two generations of hashes, of which the older one is dropped each period. So a key stays
//! busy for one to two periods after its last conflict.
//! Source: docs/design/transactions.md#turns.
//! Invariant: correctness does not depend on this set. A missing key costs a conflict, and a
//! needless one a message.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::time::Instant;

/// A set of `Place::row_hash`es that forgets.
#[derive(Debug, Default)]
pub(crate) struct BusyKeys {
    newer: BTreeSet<u64>,
    older: BTreeSet<u64>,
    /// When `newer` was begun.
    began: Instant,
}

impl BusyKeys {
    pub(crate) fn insert(&mut self, now: Instant, key: u64) {
        self.forget_old(now);
        if self.newer.len() < KEYS_COUNT_MAX {
            self.newer.insert(key);
        }
    }

    pub(crate) fn contains(&mut self, now: Instant, key: u64) -> bool {
        self.forget_old(now);
        self.newer.contains(&key) || self.older.contains(&key)
    }

    fn forget_old(&mut self, now: Instant) {
        let age = now.since(self.began);
        if age < PERIOD {
            return;
        }
        self.older = std::mem::take(&mut self.newer);
        if age >= 2 * PERIOD {
            self.older.clear();
        }
        self.began = now;
    }
}

/// With a shorter period, transactions would find out again and again that a key is busy. With a
/// longer one, they would ask for turns long after a burst.
const PERIOD: Duration = Duration::from_secs(2);
/// Most keys of a generation. For further ones, conflicts are resolved as they occur.
const KEYS_COUNT_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_busy_for_a_while_after_its_last_conflict() {
        let mut keys = BusyKeys::default();
        keys.insert(Instant(0), 7);
        assert!(!keys.contains(Instant(0), 8));
        assert!(keys.contains(Instant(0) + PERIOD, 7));
        assert!(!keys.contains(Instant(0) + 2 * PERIOD, 7));
    }
}
