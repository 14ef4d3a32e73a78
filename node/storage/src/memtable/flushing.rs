//! Moving memtables into the rows.
//!
//! Shape: a memtable is frozen when it is full, or when a caller needs its content in the rows (`flush_all`).
//! Once everything in it is synced, it is flushed piece by piece.
//! Invariants: no memtable is flushed before it is synced and the digest key is set; a caller of `flush_all`
//! waits only for the memtables that exist at its call.

use std::sync::Arc;

use shoal_protocol::id::{Lsn, Partition};

use super::pair::Piece;
use crate::Store;
use crate::effect::{Flush, RowsEffect, StoreEffect, WalEffect};
use crate::key::RowKey;

impl Store {
    /// Starts to flush the active memtable, however small it is. Used before a stop, and before reads of the
    /// rows alone. Unsynced deltas follow once they are synced. Does nothing while a flush is running or the
    /// digest key is not set.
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

    /// Returns the partitions of which a memtable has data, possibly several times. `list_partitions` can lack them.
    pub fn unflushed_partitions(&self) -> impl Iterator<Item = Partition> {
        self.memtables.tables().into_iter().flatten().flat_map(|memtable| memtable.entries.partitions())
    }

    pub(crate) fn flushed(&mut self, replay_from: Option<Lsn>, paused_at: Option<RowKey>, out: &mut Vec<StoreEffect>) {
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
        out.extend(replay_from.map(|replay_from| StoreEffect::Wal(WalEffect::Trim { replay_from })));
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

    pub(crate) fn flush_frozen(&mut self, out: &mut Vec<StoreEffect>) {
        let Some(digest_key) = self.rules.digest_key.clone() else { return };
        if let Some(Piece { rows, replay_from, is_first }) = self.memtables.next_piece(self.synced()) {
            let lww = Arc::clone(&self.rules.lww);
            let (is_urgent, free_space) = (self.memtables.is_urgent(), self.free_space);
            let no_dictionary = Arc::clone(&self.rules.no_dictionary);
            let indexes = Arc::clone(&self.rules.indexes);
            let flush =
                Flush { rows, replay_from, is_first, is_urgent, lww, no_dictionary, indexes, digest_key, free_space };
            out.push(StoreEffect::Rows(RowsEffect::Flush(flush)));
        }
    }
}
