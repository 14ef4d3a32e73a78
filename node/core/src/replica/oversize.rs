//! Finds objects that grow far beyond their limit through writes that other replicas have
//! validated.
//!
//! A replica merges such a write without reading its row. But if it has missed a removal, it keeps
//! content that the validating replica no longer counts, and a writer could use that again and
//! again.
//! Shape: the replica reads the row for a random sample of the writes, on average once for each
//! limit's worth of bytes. While an object is *oversized*, the replica checks each write to it, as
//! if it were the first to get the write.
//! Source: docs/design/data-model.md#limits. Units: bytes of weight.

use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::object::{Limits, Object};
use shoal_storage::RowKey;

/// The keys whose objects are oversized, or are being read to find that out.
#[derive(Debug)]
pub(super) struct Oversize {
    rng: ChaCha8Rng,
    suspects: BTreeSet<RowKey>,
}

impl Oversize {
    /// `seed` must be unknown to clients.
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: ChaCha8Rng::seed_from_u64(seed), suspects: BTreeSet::new() }
    }

    /// Returns whether the object must be read and given to `confirms` before `delta` is merged.
    pub(super) fn suspects(&mut self, key: &RowKey, delta: &Object, limits: &Limits) -> bool {
        // Draw the key with a probability of the delta's weight divided by the limit.
        if (self.rng.next_u32() as usize) % limits.object_bytes_max.max(1) < delta.weight() {
            if self.suspects.len() >= SUSPECTS_COUNT_MAX {
                self.suspects.clear();
            }
            self.suspects.insert(key.clone());
        }
        self.suspects.contains(key)
    }

    /// Returns whether the object of a suspect is oversized. If not, the key is no suspect any
    /// more.
    pub(super) fn confirms(&mut self, key: &RowKey, object: &Object, limits: &Limits) -> bool {
        let is_oversized =
            object.weight() > limits.object_bytes_max.saturating_mul(OVERSIZE_FACTOR);
        if !is_oversized {
            self.suspects.remove(key);
        }
        is_oversized
    }
}

/// An object is oversized above this multiple of its limit. Validation alone keeps it below that.
const OVERSIZE_FACTOR: usize = 2;
/// Most suspects. To be dropped, a key needs a thousand times the limit in writes to other keys.
const SUSPECTS_COUNT_MAX: usize = 1_024;
