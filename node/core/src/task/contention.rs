//! What a coordinator knows about the keys for which transactions compete.
//!
//! Shape: a key is *busy* for a while after two of this coordinator's transactions have wanted it
//! at once, or after its proposer has said so. Transactions on busy keys wait for a turn
//! (`transaction::turn`), so that they do not abort each other. All others skip that, and save its
//! messages.
//! Source: docs/design/transactions.md#turns. Keys are `Place::row_hash`es.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use shoal_protocol::time::Instant;

use crate::quorum::busy_keys::BusyKeys;

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The number of this coordinator's transactions that want each key.
    wanted: BTreeMap<u64, usize>,
    pub(crate) busy: BusyKeys,
}

impl Contention {
    /// Notes a new transaction. `leave` must follow when it has ended.
    pub(crate) fn enter(&mut self, now: Instant, keys: &[u64]) {
        for key in keys {
            let count = self.wanted.entry(*key).or_default();
            *count += 1;
            if *count > 1 {
                self.busy.insert(now, *key);
            }
        }
    }

    pub(crate) fn leave(&mut self, keys: &[u64]) {
        for key in keys {
            let Entry::Occupied(mut count) = self.wanted.entry(*key) else { continue };
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}
