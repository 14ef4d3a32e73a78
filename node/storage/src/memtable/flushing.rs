//! Moving memtables into the rows.
//!
//! Shape: a memtable is frozen when it is full or old, or when a caller needs its content in the
//! rows (`flush_all`). Once everything in it is synced, it is flushed piece by piece.
//! Invariants: no memtable is flushed before it is synced and the digest key is set; a caller of
//! `flush_all` waits only for the memtables that exist at its call.

use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::time::Instant;

use super::pair::Piece;
use crate::Store;
use crate::effect::{Flush, RowsEffect, StoreEffect, WalEffect};
use crate::key::RowKey;

impl Store {
    /// Starts to flush the active memtable, however small it is. Used before a stop, and before
    /// reads of the rows alone. Unsynced deltas follow once they are synced. Does nothing while a
    /// flush is running or the digest key is not set.
    pub fn flush(&mut self, out: &mut Vec<StoreEffect>) {
        if self.progress.serving && self.rules.digest_key.is_some() {
            self.memtables.freeze(self.flushed_through());
            self.flush_frozen(out);
        }
    }

    /// Flushes everything held now, even if a flush is already running. It is in the rows once
    /// `flushed_through()` has reached the returned lsn (`RepairEvent::Flushed`).
    pub fn flush_all(&mut self, out: &mut Vec<StoreEffect>) -> Lsn {
        let last = self.memtables.last().unwrap_or(self.progress.rows.replay_from);
        self.flush_to = self.flush_to.max(last);
        self.flush(out);
        last
    }

    /// Returns the lsn up to which all logged records are in the rows.
    #[must_use]
    pub fn flushed_through(&self) -> Lsn {
        self.progress.rows.replay_from
    }

    /// Returns whether a memtable has data of a partition.
    #[must_use]
    pub fn holds_unflushed(&self, partition: Partition) -> bool {
        self.memtables.holds(partition)
    }

    /// Returns the partitions of which a memtable has data, possibly several times.
    /// `list_partitions` can lack them.
    pub fn unflushed_partitions(&self) -> impl Iterator<Item = Partition> {
        self.memtables
            .tables()
            .into_iter()
            .flatten()
            .flat_map(|memtable| memtable.entries.partitions())
    }

    /// Handles the end of a flush of one piece: frees its memory, releases the WAL after the last
    /// piece, and goes on with the next one.
    pub(crate) fn flushed(
        &mut self,
        replay_from: Option<Lsn>,
        paused_at: Option<RowKey>,
        out: &mut Vec<StoreEffect>,
    ) {
        if let Some(left) = paused_at {
            let keys = self.memtables.paused(&left);
            self.memtables.unpost(keys.iter());
            self.committed(keys.iter());
        } else {
            let Some(piece) = self.memtables.flushed() else { return };
            let keys: Vec<_> = piece.iter().map(|(key, _)| key).collect();
            self.memtables.unpost(keys.iter().copied());
            self.committed(keys.into_iter());
        }
        self.progress.flushed(replay_from);
        out.extend(
            replay_from.map(|replay_from| StoreEffect::Wal(WalEffect::Trim { replay_from })),
        );
        self.advance_cuts(out);
        self.flush_frozen(out);
        self.flush_when_due(out);
    }

    /// Flushes if the memtable is big, or has something that `flush_all` has asked for.
    pub(crate) fn flush_when_due(&mut self, out: &mut Vec<StoreEffect>) {
        self.flush_when_big(out);
        if self.progress.rows.replay_from < self.flush_to {
            self.flush(out);
        }
    }

    pub(crate) fn flush_when_big(&mut self, out: &mut Vec<StoreEffect>) {
        if self.memtables.is_big(self.free_space) {
            self.flush(out);
        }
    }

    /// Flushes a large memtable that fills slowly. Otherwise the next cut would wait for the writes
    /// of many minutes.
    pub(crate) fn flush_when_old(&mut self, now: Instant, out: &mut Vec<StoreEffect>) {
        if self.memtables.is_aging()
            && now.since(*self.memtables.aging_since.get_or_insert(now)) >= AGE_MAX
        {
            self.flush(out);
        }
    }

    /// Requests the flush of the next piece of the frozen memtable, if one is ready.
    pub(crate) fn flush_frozen(&mut self, out: &mut Vec<StoreEffect>) {
        let Some(digest_key) = self.rules.digest_key.clone() else { return };
        if let Some(Piece { rows, replay_from, is_first }) =
            self.memtables.next_piece(self.synced())
        {
            let lww = Arc::clone(&self.rules.lww);
            let is_urgent = self.memtables.is_urgent();
            let free_space = self.free_space;
            let no_dictionary = Arc::clone(&self.rules.no_dictionary);
            let indexes = Arc::clone(&self.rules.indexes);
            let flush = Flush {
                rows,
                replay_from,
                is_first,
                is_urgent,
                lww,
                no_dictionary,
                indexes,
                digest_key,
                free_space,
            };
            out.push(StoreEffect::Rows(RowsEffect::Flush(flush)));
        }
    }
}

/// Longest wait of a large memtable for its flush. Guess: a store that is short of disk bandwidth
/// fills its memtable sooner, and keeps its large batches. A longer wait delays the start of
/// anti-entropy; a shorter one writes more pages for the same rows.
const AGE_MAX: Duration = Duration::from_mins(1);

#[cfg(test)]
mod tests {
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::Actor;
    use shoal_protocol::object::{DigestKey, Mint, Object, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;
    use crate::invariants::tests::{empty_store, row_key};
    use crate::{StoreDone, StoreLeases};

    /// Writes 1 MB to each key. Returns the second in which the store begins a flush by itself.
    fn flush_second(keys: &[&'static str]) -> Option<u64> {
        let out = &mut Vec::new();
        let mut store = empty_store(256 << 20, out);
        store.handle(
            StoreDone::Leased(StoreLeases { lsns_end: 99, ..store.leases() }),
            out,
            &mut Vec::new(),
        );
        store.set_digest_key(DigestKey([1; 32]), out);

        let mint = Mint {
            dot: Dot { actor: Actor::incarnation(1), n: 1 },
            prev: 0,
            hlc: Hlc(1),
            total: None,
        };
        let put = Operation::Put { value: Value::json("1".repeat(1_000_000)) };
        let delta = bind(&put, &mint, &Object::default()).unwrap();
        for key in keys {
            let through = store.apply(&row_key(key), &delta, delta.encode(), out);
            store.handle(StoreDone::Synced { through, wal_end: 9 }, out, &mut Vec::new());
        }
        (0..600).find(|second| {
            store.sweep(Instant(second * 1_000_000), None, out);
            out.iter().any(|effect| matches!(effect, StoreEffect::Rows(RowsEffect::Flush(_))))
        })
    }

    #[test]
    fn a_large_memtable_is_flushed_after_a_minute() {
        assert_eq!(flush_second(&["a"]), None);
        assert_eq!(flush_second(&["a", "b", "c", "d", "e", "f", "g", "h", "i"]), Some(60));
    }
}
