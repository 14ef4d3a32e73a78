//! Joining a new delta into cache, memtable and WAL.
//!
//! Shape: if the object is cached and not much larger than the delta, the memtable takes the whole
//! object, which avoids decoding and joining its own entry. Otherwise the delta is joined into the
//! memtable's entry. The WAL gets the delta. If values of an `lww` keyspace lost, the WAL also gets
//! their removal. When an entry first takes the whole object, so does the WAL: a replay reads no
//! rows, and would keep all parts of later deltas that the row covers.
//! Source: docs/decisions/0036.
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

    /// Returns whether `key` has so many deltas that it must take no more until the running flush
    /// has ended.
    #[must_use]
    pub fn awaits_flush(&self, key: &RowKey) -> bool {
        self.memtables.is_swollen(key)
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
        self.cache.remove(key);
        self.post_whole_rows([key]);
        lsn
    }

    pub(crate) fn join(
        &mut self,
        key: &RowKey,
        delta: &Object,
        appended: WalPayload,
        out: &mut Vec<StoreEffect>,
    ) -> Lsn {
        if !self.progress.serving {
            return NEVER;
        }

        let lsn = self.leases.lsn();
        self.progress.append(lsn);
        if delta.has_intent() {
            self.intents.raise(key, lsn);
        }

        let WalPayload { bytes, heals } = appended;
        let is_lww = self.rules.lww.contains(key.keyspace());
        let cached = self.cache.join(key, delta, lsn, is_lww);
        self.count_flush_debt(
            key,
            cached.as_ref().map(|joined| joined.weight_before),
            delta.weight(),
            bytes.len(),
        );
        let bytes = match cached {
            Some(CacheJoin { whole: Some(whole), lost, .. }) => {
                let was_whole = self.memtables.hold(key, &whole, lsn, heals);
                if was_whole && lost.is_empty() { bytes } else { whole }
            }
            at_hand => {
                let lost = at_hand.map(|joined| joined.lost);
                self.join_delta(
                    key,
                    Delta { object: delta, bytes: &bytes, lsn, heals },
                    is_lww,
                    lost,
                )
                .unwrap_or(bytes)
            }
        };

        let index_bytes = self.post(key, Delta { object: delta, bytes: &bytes, lsn, heals });
        let index_bytes = u32::try_from(index_bytes).unwrap_or(u32::MAX);
        self.watches.joined(key, lsn);
        self.sweeper.joined(delta);
        let record = WalRecord { lsn, key: key.clone(), delta: bytes, heals, index_bytes };
        self.memtables.appended(&record);
        out.push(StoreEffect::Wal(WalEffect::Append(record)));

        self.renew_leases(out);
        self.flush_when_big(out);
        lsn
    }

    /// Joins a delta into the memtable's entry. `lost_here` has the values that lost in the cache,
    /// if the object is cached. If any value lost, returns the bytes to log instead of the delta.
    fn join_delta(
        &mut self,
        key: &RowKey,
        delta: Delta<'_>,
        is_lww: bool,
        lost_here: Option<Context>,
    ) -> Option<Bytes> {
        let mut lost = lost_here.clone().unwrap_or_default();
        self.memtables.join(key, delta, is_lww.then_some(&mut lost));
        if lost.is_empty() {
            return None;
        }
        let removal = Object::of_context(lost);
        if lost_here.is_some_and(|known| !known.covers_all(removal.context())) {
            self.cache.join(key, &removal, delta.lsn, is_lww);
        }
        Some(merge(delta.object, &removal).encode())
    }
}

/// The bytes to log for a delta.
pub(crate) struct WalPayload {
    pub(crate) bytes: Bytes,
    pub(crate) heals: bool,
}

/// An lsn that no record ever has.
const NEVER: Lsn = Lsn(u64::MAX);
