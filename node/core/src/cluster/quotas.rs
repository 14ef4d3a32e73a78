//! Storage quotas: decides whether a client's write may add to its keyspace and its collection.
//!
//! A quota limits a *subtree*: a keyspace, or a collection with the collections below it. A
//! *pattern* gives the same limit to each of many subtrees. The limits come from the cluster
//! metadata. The use is in the `ledger`, which the coordinator and the replica share, and which
//! `rounds` of measurements keep current. A write to a keyspace without quotas takes no lock.
//!
//! Only live data counts against a limit, so that deleting always helps. The `throttle` bounds what
//! deletes leave behind.
//!
//! # Invariants
//!
//! - No write waits for a measurement, so a limit can be exceeded for a short time.
//! - Only the node that admits a write checks it. If other replicas refused a write that one has
//!   stored, they would differ for ever.
//!
//! Units: uncompressed bytes of the keys and objects of one replica. Source: docs/design/quotas.md.

mod ledger;
mod rounds;
#[cfg(test)]
mod tests;
mod throttle;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::error::{Quota, RequestError};
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_protocol::object::{Object, merge};
use shoal_protocol::quota::{
    QuotaInfo, QuotaScope, QuotaTarget, SEPARATORS, Subtree, SubtreeBytes, is_deleted,
};
use shoal_protocol::time::Instant;
use shoal_storage::RowKey;

use self::ledger::UsageLedger;
pub(crate) use self::rounds::{ROUND_DEADLINE, UsageRounds};
use self::throttle::residue_bytes;

/// The quotas of a cluster, with what this node knows of their use. Clones share that knowledge.
#[derive(Clone, Debug, Default)]
pub struct Quotas {
    limits: Arc<BTreeMap<KeyspaceId, KeyspaceQuotas>>,
    ledger: Arc<Mutex<UsageLedger>>,
}

/// The limits in one keyspace.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyspaceQuotas {
    pub(crate) name: KeyspaceName,
    pub(crate) class: ReplicationClass,
    pub(crate) is_lww: bool,
    /// Whether the keyspace is dropped. Its quotas are still measured, so that they hold from the
    /// moment of an undrop.
    pub(crate) is_hidden: bool,
    pub(crate) limits: BTreeMap<QuotaTarget, u64>,
}

/// The limit of one subtree.
#[derive(Clone, Debug)]
struct SubtreeLimit {
    subtree: Subtree,
    target: QuotaTarget,
    bytes: u64,
}

/// A limit that is reached.
#[derive(Debug)]
struct Excess {
    error: RequestError,
    /// Whether the use is so far above it that even tombstones are refused.
    is_far: bool,
}

impl Quotas {
    /// Checks a delta against the quotas of its row, which has the object `current`.
    pub(crate) fn admit(
        &self,
        now: Instant,
        key: &RowKey,
        current: &Object,
        delta: &Object,
    ) -> Result<(), RequestError> {
        let Some(keyspace) = self.limits.get(&key.keyspace()) else { return Ok(()) };
        let limits = self.limits_of(&key.place());
        let excess = self.excess(now, &limits, key.as_bytes().len() + delta.weight());

        // At a limit, the outcome depends on what the write does to the object.
        if excess.is_some() || self.is_throttled(&limits) {
            let mut merged = merge(current, delta);
            // A repeated write changes nothing, and must not fail.
            if merged == *current {
                return Ok(());
            }
            if keyspace.is_lww {
                merged.prune_lww();
            }

            let write = MergedWrite { key, current, delta, merged: &merged };
            let frees = write.frees_content();
            if let Some(Excess { error, is_far }) = excess
                && !write.may_pass_limit(frees, is_far)
            {
                return Err(error);
            }
            if self.is_throttled(&limits) {
                let bytes = residue_bytes(key, &merged).saturating_sub(residue_bytes(key, current));
                self.throttle(now, &limits, bytes, frees)?;
            }
        }

        let growth = least_growth(key, current, delta);
        self.ledger().grow(now, &limits, growth);
        Ok(())
    }

    /// Checks a write of about `bytes` without looking at its object.
    pub(crate) fn admit_unread(
        &self,
        now: Instant,
        place: &Place,
        bytes: usize,
        brings_content: bool,
    ) -> Result<(), RequestError> {
        let excess = self.excess(now, &self.limits_of(place), bytes);
        excess
            .filter(|excess| brings_content || excess.is_far)
            .map_or(Ok(()), |excess| Err(excess.error))
    }

    /// Notes a delta that another replica has admitted. A removal may have undone what this node
    /// has admitted.
    pub(crate) fn note_merged(&self, now: Instant, key: &RowKey, delta: &Object) {
        if self.limits.contains_key(&key.keyspace())
            && (delta.is_removal() || delta.has_removed_parts())
        {
            let limits = self.limits_of(&key.place());
            self.ledger().grow(now, &limits, i64::MIN);
        }
    }

    /// Replaces the limits. Returns whether they have changed; older clones must then be replaced.
    pub(crate) fn set_limits(
        &mut self,
        now: Instant,
        limits: BTreeMap<KeyspaceId, KeyspaceQuotas>,
    ) -> bool {
        if *self.limits == limits {
            return false;
        }
        self.limits = Arc::new(limits);
        self.ledger().follow(|subtree| self.limit_of(subtree));
        for (keyspace, target, _) in self.each() {
            if let QuotaTarget::One(collection) = target {
                self.track(now, &Subtree { keyspace, collection: collection.clone() });
            }
        }
        true
    }

    /// Lets the subtrees around a collection be measured, unless that was done.
    pub(crate) fn track(&self, now: Instant, found: &Subtree) {
        let limits = self.limits_of(&Place {
            keyspace: found.keyspace,
            collection: found.collection.clone(),
            key: Bytes::new(),
        });
        self.ledger().track(now, &limits);
    }

    /// Takes the totals of a round, of this node or another one.
    pub(crate) fn note_totals(&self, now: Instant, totals: &[(Subtree, SubtreeBytes)]) {
        for (subtree, bytes) in totals {
            if let Some(limit) = self.limit_of(subtree) {
                self.ledger().measured(now, &limit, *bytes);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// Returns the patterns with their limits, by keyspace.
    pub(crate) fn patterns(&self) -> Vec<(KeyspaceId, QuotaTarget, u64)> {
        let patterns = self.each().filter(|(_, target, _)| matches!(target, QuotaTarget::Each(_)));
        patterns.map(|(keyspace, target, bytes)| (keyspace, target.clone(), bytes)).collect()
    }

    /// Returns all quotas with their use, in the order of their scopes.
    pub(crate) fn report(&self) -> Vec<QuotaInfo> {
        let ledger = self.ledger();
        let info = |(keyspace, target, limit_bytes): (_, &QuotaTarget, _)| {
            let (fullest, exceeded, deleted_bytes) = ledger.summary(keyspace, target);
            let used_bytes = fullest.as_ref().map(|(bytes, _)| *bytes);
            let fullest =
                fullest.map(|(_, name)| QuotaTarget::One(name)).filter(|fullest| fullest != target);
            let fullest = fullest.map(|fullest| self.scope(keyspace, fullest));
            QuotaInfo {
                scope: self.scope(keyspace, target.clone()),
                limit_bytes,
                used_bytes,
                fullest,
                exceeded,
                deleted_bytes,
            }
        };
        let visible = self.each().filter(|(keyspace, ..)| !self.limits[keyspace].is_hidden);
        let mut all: Vec<_> = visible.map(info).collect();
        all.sort_by(|a, b| a.scope.cmp(&b.scope));
        all
    }

    /// Returns the gauges as of the last round.
    pub(crate) fn metrics(&self) -> [(&'static str, u64); 3] {
        self.ledger().metrics()
    }

    /// Notes an attempt to write `bytes`, and returns a limit that is reached, if any. One that is
    /// far exceeded comes first.
    fn excess(&self, now: Instant, limits: &[SubtreeLimit], bytes: usize) -> Option<Excess> {
        let reached = limits.iter().filter_map(|limit| {
            let used = self.ledger().attempt(now, limit, bytes as u64);
            Some((used.checked_sub(limit.bytes)? >= limit.bytes.max(FAR_BYTES_MIN), limit))
        });
        let (is_far, SubtreeLimit { subtree, bytes, .. }) =
            reached.max_by_key(|(is_far, _)| *is_far)?;
        let scope =
            self.scope(subtree.keyspace, QuotaTarget::One(subtree.collection.clone())).to_string();
        Some(Excess {
            error: RequestError::QuotaExceeded { quota: Quota::StoredBytes, scope, limit: *bytes },
            is_far,
        })
    }

    /// Returns the limits of all subtrees that contain a place, the outermost first.
    fn limits_of(&self, Place { keyspace, collection, .. }: &Place) -> Vec<SubtreeLimit> {
        if !self.limits.contains_key(keyspace) {
            return Vec::new();
        }

        // For the collection `a/b`, these are the keyspace itself, `a` and `a/b`.
        let ends = (0..=collection.len()).filter(|end| {
            *end == 0 || collection.get(*end).is_none_or(|next| SEPARATORS.contains(next))
        });
        ends.filter_map(|end| {
            self.limit_of(&Subtree { keyspace: *keyspace, collection: collection.slice(..end) })
        })
        .collect()
    }

    /// Returns the subtree's own limit, or else that of its pattern.
    fn limit_of(&self, subtree: &Subtree) -> Option<SubtreeLimit> {
        let limits = &self.limits.get(&subtree.keyspace)?.limits;
        let name = &subtree.collection;
        let (target, bytes) =
            limits.get_key_value(&QuotaTarget::One(name.clone())).or_else(|| {
                // A separator at the very beginning ends no segment.
                let last = name.get(1..)?.iter().rposition(|byte| SEPARATORS.contains(byte));
                limits.get_key_value(&QuotaTarget::Each(name.slice(..last.map_or(0, |at| at + 2))))
            })?;
        Some(SubtreeLimit { subtree: subtree.clone(), target: target.clone(), bytes: *bytes })
    }

    fn each(&self) -> impl Iterator<Item = (KeyspaceId, &QuotaTarget, u64)> {
        self.limits
            .iter()
            .flat_map(|(id, one)| one.limits.iter().map(|(target, bytes)| (*id, target, *bytes)))
    }

    fn scope(&self, keyspace: KeyspaceId, target: QuotaTarget) -> QuotaScope {
        QuotaScope { keyspace: self.limits[&keyspace].name.clone(), target }
    }

    fn ledger(&self) -> MutexGuard<'_, UsageLedger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A write to a subtree that is full or throttled, with the object before and after it.
struct MergedWrite<'a> {
    key: &'a RowKey,
    current: &'a Object,
    delta: &'a Object,
    merged: &'a Object,
}

impl MergedWrite<'_> {
    /// Returns whether the write is a removal that really frees space.
    fn frees_content(&self) -> bool {
        // A removal of a few bytes could bring a context of kilobytes, about writes that never
        // come.
        let adds_little =
            self.merged.history_weight() <= self.current.history_weight() + FAR_HISTORY_BYTES_MAX;
        self.delta.is_removal() && adds_little && self.current.is_reduced_by(self.delta)
    }

    /// Returns whether the write is admitted although a limit is reached. That is so for small
    /// removals, and for writes that make the object no larger.
    fn may_pass_limit(&self, frees: bool, is_far: bool) -> bool {
        let Self { key, current, delta, merged } = *self;
        let keyspace = key.keyspace();
        let revives = !is_deleted(merged, keyspace) && is_deleted(current, keyspace);
        // Removing an element from an array adds a mark, which does not count as growth.
        let marked = if frees { current.weight_marked_by(delta) } else { 0 };
        let shrinks = || !revives && growth_bytes(current, merged) <= marked;

        // Far above the limit only removals pass. Concurrent replacements become siblings, so they
        // could grow an object without end, although each looks harmless.
        if is_far && !(frees || (delta.is_removal() && shrinks())) {
            return false;
        }
        delta.is_small_removal() || shrinks()
    }
}

/// Returns a lower bound for the bytes that a write adds. The estimate of the use must not be too
/// high, or a write could be refused below its limit.
fn least_growth(key: &RowKey, current: &Object, delta: &Object) -> i64 {
    let is_new_row = current.context().is_empty();
    if is_new_row && is_deleted(delta, key.keyspace()) {
        0
    } else if is_new_row {
        (key.as_bytes().len() + live_bytes(delta, delta.encode().len())) as i64
    } else if delta.is_removal() || delta.has_removed_parts() {
        // A removal can free any amount, so the estimate falls to zero.
        i64::MIN
    } else {
        // The delta may replace all of the object.
        (delta.weight() as i64 - current.weight() as i64).min(0)
    }
}

/// Returns the growth of an object or that of its live data, whichever is greater.
fn growth_bytes(old: &Object, new: &Object) -> usize {
    let before = old.encode().len();
    let after = new.encode().len();
    after.saturating_sub(before).max(live_bytes(new, after).saturating_sub(live_bytes(old, before)))
}

fn live_bytes(object: &Object, encoded_bytes: usize) -> usize {
    encoded_bytes - object.removed_bytes(encoded_bytes)
}

/// A use is *far* above its limit when it exceeds it by the limit again, and by at least this much.
/// So one large value does not put a small quota far above.
const FAR_BYTES_MIN: u64 = 1 << 20;
/// Most bytes that a removal may add to an object's context and still count as freeing space:
/// enough for its own actor, and a few writes that this replica has missed.
const FAR_HISTORY_BYTES_MAX: usize = 128;
