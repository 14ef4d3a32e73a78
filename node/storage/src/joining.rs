//! The write path of a store: joins (merges) a delta into memory, and requests its WAL record.
//!
//! A write reads nothing from the disk. Merging is associative and commutative, so the store can
//! collect the deltas of a key in the *memtable*, and merge them with the key's row later: when the
//! key is read, or when the memtable is flushed.
//!
//! # Example
//!
//! A set has the row `{a, b}`, and a delta adds `c`:
//!
//! ```text
//!                                  WAL             memtable   row         the replica
//! `apply` returns lsn 7            (requested)     {c}        {a, b}      holds back its ack
//! `StoreDone::Synced` through 7    7: add c        {c}        {a, b}      acknowledges
//! `StoreDone::Flushed`             (released)                 {a, b, c}
//! ```
//!
//! A read returns `{a, b, c}` at each stage, but in the first it waits for the sync, like the ack.
//! A crash in the first stage may lose `c`, which no client has seen. After a crash in the second,
//! the replay of the WAL fills the memtable again.
//!
//! # Two refinements
//!
//! Usually memtable and WAL both get the delta as it came. The exceptions:
//!
//! - If the object is cached, and is not much larger than the delta, the memtable takes the whole
//!   merged object. That saves decoding its own entry, and merging a second time.
//! - In an `lww` keyspace the store drops the values that lose. The WAL then gets their removal,
//!   too, so that a replay ends with the same object.
//!
//! Source: the memtable and commit log of Bigtable (§5.3); Dynamo (§5) leaves this to a pluggable
//! engine. Shoal differs from an LSM tree in that it merges the memtable into one B-tree, and has
//! no sorted runs. See docs/design/storage.md#the-visible-object.
//! Invariant: a memtable's entry contains every change of the object that was logged since the last
//! freeze, and no change that was not logged.

use bytes::Bytes;
use shoal_protocol::causality::Context;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::{Object, merge};

use crate::Store;
use crate::effect::{StoreEffect, WalEffect, WalRecord};
use crate::key::RowKey;
use crate::memtable::Delta;
use crate::read::cache::CacheJoin;

impl Store {
    /// Joins `delta` without reading its row, and logs `bytes`, its canonical form. The delta is
    /// durable, and may be acknowledged, once `synced()` has reached the returned lsn. While the
    /// store does not serve, nothing is stored and the returned lsn is never reached.
    pub fn apply(
        &mut self,
        key: &RowKey,
        delta: &Object,
        bytes: Bytes,
        out: &mut Vec<StoreEffect>,
    ) -> Lsn {
        self.join(key, delta, WalPayload { bytes, heals: false }, out)
    }

    /// Does the work of `apply` and `heal`.
    pub(crate) fn join(
        &mut self,
        key: &RowKey,
        delta: &Object,
        payload: WalPayload,
        out: &mut Vec<StoreEffect>,
    ) -> Lsn {
        // The engine has failed. The caller waits for an lsn that never comes, so it sends no ack.
        if !self.progress.serving {
            return NEVER;
        }

        // Give the write its place in the log.
        let lsn = self.leases.lsn();
        self.progress.append(lsn);

        // Merge it in memory. Reads find it from now on, and wait until its lsn is synced.
        let heals = payload.heals;
        let bytes = self.join_in_memory(key, delta, payload, lsn);

        // Tell the parts that follow changes: indexes, watches, sweeps, and backups.
        let index_bytes =
            self.update_postings(key, Delta { object: delta, bytes: &bytes, lsn, heals });
        let index_bytes = u32::try_from(index_bytes).unwrap_or(u32::MAX);
        self.watches.joined(key, lsn);
        self.sweeper.joined(delta);
        if delta.has_intent() {
            self.intents.raise(key, lsn);
        }

        // Request the record. The WAL's thread syncs it together with all others that are waiting.
        let record = WalRecord { lsn, key: key.clone(), delta: bytes, heals, index_bytes };
        self.memtables.appended(&record);
        out.push(StoreEffect::Wal(WalEffect::Append(record)));

        // The write may have used up the reserved lsns, or filled the memtable.
        self.renew_leases(out);
        self.flush_when_big(out);
        lsn
    }

    /// Joins a delta into the cached object, if there is one, and into the memtable. Returns the
    /// bytes to log.
    fn join_in_memory(
        &mut self,
        key: &RowKey,
        delta: &Object,
        payload: WalPayload,
        lsn: Lsn,
    ) -> Bytes {
        let WalPayload { bytes, heals } = payload;
        let is_lww = self.rules.lww.contains(key.keyspace());

        // Update the cached object in place, so that the next read needs no disk either.
        let cached = self.cache.join(key, delta, lsn, is_lww);

        // A small delta of a large object makes the flush decode that whole object.
        let cached_weight = cached.as_ref().map(|joined| joined.weight_before);
        self.count_flush_debt(key, cached_weight, delta.weight(), bytes.len());

        let lost_in_cache = match cached {
            None => None,
            Some(CacheJoin { whole: None, lost, .. }) => Some(lost),
            // The merged object is small, so it simply replaces the memtable's entry.
            Some(CacheJoin { whole: Some(whole), lost, .. }) => {
                let was_whole = self.memtables.replace_with_whole(key, &whole, lsn, heals);
                // Log the whole object the first time. A replay reads no rows, so it could not
                // discard the parts of later deltas that the row covers, and would need more memory
                // than the memtable had. The whole object also carries the removal of lost values.
                return if was_whole && lost.is_empty() { bytes } else { whole };
            }
        };

        let delta = Delta { object: delta, bytes: &bytes, lsn, heals };
        if is_lww {
            return self.join_lww(key, delta, lost_in_cache).unwrap_or(bytes);
        }
        self.memtables.join(key, delta, None);
        bytes
    }

    /// Joins a delta of an `lww` keyspace into the memtable, and drops the values that lose.
    /// `lost_in_cache` has those that the cache has dropped; `None` if the object is not cached. If
    /// any value lost, returns the bytes to log instead of the delta.
    fn join_lww(
        &mut self,
        key: &RowKey,
        delta: Delta<'_>,
        lost_in_cache: Option<Context>,
    ) -> Option<Bytes> {
        // The memtable drops the cache's losers, too, and adds its own to `lost`.
        let mut lost = lost_in_cache.clone().unwrap_or_default();
        self.memtables.join(key, delta, Some(&mut lost));
        if lost.is_empty() {
            return None;
        }

        // Cache, memtable and WAL must all agree on what was removed.
        let removal = Object::of_context(lost);
        if lost_in_cache.is_some_and(|known| !known.covers_all(removal.context())) {
            let is_lww = true;
            self.cache.join(key, &removal, delta.lsn, is_lww);
        }
        Some(merge(delta.object, &removal).encode())
    }

    /// Repairs a damaged row. `whole` must be joined from enough other replicas to contain every
    /// write acknowledged so far. Afterwards the object can be shown again.
    pub fn heal(
        &mut self,
        key: &RowKey,
        whole: &Object,
        bytes: Bytes,
        out: &mut Vec<StoreEffect>,
    ) -> Lsn {
        let lsn = self.join(key, whole, WalPayload { bytes, heals: true }, out);
        // The cache may still say that the row is damaged.
        self.cache.remove(key);
        self.post_whole_rows([key]);
        lsn
    }

    /// Returns whether the unflushed deltas of `key` are larger than an object may be. Writes to it
    /// must then wait until the running flush has ended.
    #[must_use]
    pub fn awaits_flush(&self, key: &RowKey) -> bool {
        self.memtables.exceeds_object_limit(key)
    }
}

/// The bytes to log for a delta.
pub(crate) struct WalPayload {
    pub(crate) bytes: Bytes,
    /// Whether the delta is a whole object that repairs a damaged row.
    pub(crate) heals: bool,
}

/// An lsn that no record ever has.
const NEVER: Lsn = Lsn(u64::MAX);
