//! Bounds what deletes leave behind, which a quota does not charge: tombstones, and the removed
//! parts of live objects.
//!
//! Without a bound, a client could fill the disk by writing and deleting new keys for ever. Deleted
//! keys are free up to an *allowance*. Beyond it, a leaky bucket limits how fast writes add
//! *residue*: the bytes that would stay if the key were deleted. Tombstone GC removes most residue
//! after some days, so limiting its rate also limits its sum.
//!
//! Source: docs/design/quotas.md#deleted-keys.
//!
//! Invariant: each refusal names a delay, and ends without an operator or tombstone GC.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::error::{Quota, RequestError};
use shoal_protocol::object::{Content, Object};
use shoal_protocol::quota::{QuotaTarget, is_deleted};
use shoal_protocol::time::Instant;
use shoal_storage::RowKey;

use super::{Quotas, SubtreeLimit};

/// The deleted keys of one subtree.
#[derive(Debug, Default)]
pub(super) struct DeletedKeys {
    /// Their size at the last measurement.
    pub(super) bytes: u64,
    /// When this node's bucket is empty.
    drained_at: Instant,
}

impl DeletedKeys {
    pub(super) fn exceed_allowance(&self, limit_bytes: u64) -> bool {
        self.bytes > allowance_bytes(limit_bytes)
    }
}

impl Quotas {
    /// Throttles a write that may create a row, whose residue is its key, a context and
    /// `more_bytes`.
    pub(crate) fn throttle_new_row(
        &self,
        now: Instant,
        place: &Place,
        more_bytes: usize,
    ) -> Result<(), RequestError> {
        let bytes = place.collection.len() + place.key.len() + ROW_BYTES + more_bytes;
        self.throttle(now, &self.limits_of(place), bytes, false)
    }

    pub(super) fn is_throttled(&self, limits: &[SubtreeLimit]) -> bool {
        limits.iter().any(|limit| self.ledger().throttled(&limit.subtree).is_some())
    }

    /// Adds `bytes` of residue to the buckets of all throttled subtrees, or to none. A write that
    /// `frees` content never waits.
    pub(super) fn throttle(
        &self,
        now: Instant,
        limits: &[SubtreeLimit],
        bytes: usize,
        frees: bool,
    ) -> Result<(), RequestError> {
        if bytes == 0 || limits.is_empty() {
            return Ok(());
        }
        let mut ledger = self.ledger();

        // Check all buckets before filling any, so that a refused write costs nothing.
        for SubtreeLimit { subtree, bytes: limit_bytes, .. } in limits {
            let Some(deleted) = ledger.throttled(subtree) else { continue };
            if !frees && deleted.drained_at > now + BURST {
                let wait = deleted.drained_at.since(now + BURST);
                let quota = Quota::Rate {
                    retry_after_ms: u32::try_from(wait.as_millis() + 1).unwrap_or(u32::MAX),
                };
                let scope = self
                    .scope(subtree.keyspace, QuotaTarget::One(subtree.collection.clone()))
                    .to_string();
                return Err(RequestError::QuotaExceeded {
                    quota,
                    scope,
                    limit: bytes_per_s(*limit_bytes),
                });
            }
        }

        for limit in limits {
            let Some(deleted) = ledger.throttled(&limit.subtree) else { continue };
            let cost = Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_s(limit.bytes));
            deleted.drained_at = deleted.drained_at.max(now) + cost;
        }
        Ok(())
    }
}

/// Returns the bytes of a row without those of its live values; 0 if there is no row. An array that
/// can be edited counts, because it stays when its elements are removed.
pub(super) fn residue_bytes(key: &RowKey, object: &Object) -> usize {
    if *object == Object::default() {
        return 0;
    }
    let mut bytes = key.as_bytes().len() + object.encode().len();
    if !is_deleted(object, key.keyspace()) {
        for piece in object.live() {
            if let Content::Value(value, _) = piece.content
                && (piece.path.is_empty() || value.elements().is_none())
            {
                bytes = bytes.saturating_sub(value.bytes.len());
            }
        }
    }
    bytes
}

fn allowance_bytes(limit_bytes: u64) -> u64 {
    limit_bytes.saturating_mul(ALLOWANCE_FACTOR).max(ALLOWANCE_BYTES_MIN)
}

fn bytes_per_s(limit_bytes: u64) -> u64 {
    (allowance_bytes(limit_bytes) / TOMBSTONE_LIFETIME_S).max(BYTES_PER_S_MIN)
}

/// The allowance as a multiple of the limit. Guess: a quota full of the smallest keys can be
/// deleted and refilled this often at full speed. With less, ordinary churn would be throttled;
/// with more, tombstones could take more of the disk.
const ALLOWANCE_FACTOR: u64 = 4;
/// About a million tombstones.
pub(super) const ALLOWANCE_BYTES_MIN: u64 = 64 << 20;
/// The time within which tombstone GC purges a deleted key, if all nodes run.
const TOMBSTONE_LIFETIME_S: u64 = 10 * 86_400;
/// About ten small keys a second.
const BYTES_PER_S_MIN: u64 = 1 << 10;
/// A bucket holds the rate of this time.
const BURST: Duration = Duration::from_secs(60);
/// About the bytes of a deleted consistent key, without its name.
const ROW_BYTES: usize = 128;
