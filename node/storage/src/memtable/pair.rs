//! The memtables of a store: the active one takes deltas; the frozen one is moved into the rows
//! piece by piece. Anti-entropy can freeze further ones during a flush (`maintenance/cuts.rs`),
//! which wait for their turn.
//!
//! Shape: `active` is frozen when it reaches its limit in memory, in the WAL, in flush debt or in
//! age. The flush begins once everything in it is synced, so rows never have data that the WAL
//! lacks. Pieces are taken from the end, and each is dropped once it is in the rows, so memory
//! becomes free while the flush is running. `replay_from` is set with the last piece. If the flush
//! of a piece pauses, the remainder of that piece is the next one.
//! Units: bytes as `Memtable::bytes` counts them, and bytes of the WAL as `Synced` reports them.
//! Invariant: at most `FROZEN_MAX` memtables are frozen, and at most one piece is being flushed; no
//! key is in both the piece and the rest.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use shoal_protocol::causality::Context;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::time::Instant;

use super::{Delta, Memtable, MemtableEntry};
use crate::budget::{PRESSURE_SCARCE, StoreBudget};
use crate::effect::{DiskSpace, WalRecord};
use crate::index::postings::Postings;
use crate::invariants::{Violation, ensure, ensure_count};
use crate::key::{Extent, RowKey, RowRange};

#[derive(Debug)]
pub(crate) struct Memtables {
    active: Memtable,
    /// The oldest first. Only that one is being flushed.
    frozen: VecDeque<FrozenMemtable>,
    pub(crate) postings: Postings,
    /// Length of the WAL.
    wal_end: u64,
    /// The lsn and the memory of each record that waits for the disk. A repeated delta grows no
    /// memtable, and its client may have left.
    unsynced: VecDeque<(Lsn, usize)>,
    unsynced_bytes: usize,
    /// Length of the WAL when `active` began.
    active_from: u64,
    /// When `active` was first seen to be aging.
    pub(super) aging_since: Option<Instant>,
    /// The flush debt of all memtables so far, and of those before `active`.
    flush_debt: u64,
    flush_debt_before: u64,
    budget: StoreBudget,
}

#[derive(Debug)]
struct FrozenMemtable {
    /// Entries not yet passed to the flush.
    rest: Memtable,
    /// The piece being flushed.
    piece: Option<Arc<Memtable>>,
    /// Whether the flush of `piece` has paused, and must be requested again.
    is_paused: bool,
    /// The drops since `piece` was passed to the flush. They apply to its remainder after a pause.
    drops: Vec<(Extent, Lsn)>,
    pieces_count: u64,
    /// Whether the piece is the last one. An empty `rest` does not tell, because a drop can empty
    /// it.
    is_ending: bool,
    wal_from: u64,
    flush_debt_before: u64,
}

/// A piece of a frozen memtable.
pub(crate) struct Piece {
    pub(crate) rows: Arc<Memtable>,
    /// Set for the last piece: the last lsn of the memtable.
    pub(crate) replay_from: Option<Lsn>,
    pub(crate) is_first: bool,
}

/// The parts in which something may be held. For the same key, older parts come first.
pub(crate) type Parts<T> = [Option<T>; FROZEN_MAX + 2];

impl Memtables {
    /// Starts with the replayed WAL, all of which is synced.
    pub(crate) fn new(budget: StoreBudget, replayed: Memtable) -> Self {
        let (unsynced, unsynced_bytes) = Default::default();
        Self {
            active: replayed,
            frozen: VecDeque::new(),
            postings: Postings::default(),
            wal_end: 0,
            unsynced,
            unsynced_bytes,
            active_from: 0,
            aging_since: None,
            flush_debt: 0,
            flush_debt_before: 0,
            budget,
        }
    }

    /// Joins `delta`. For an `lww` keyspace, `lost` is used as in `Memtable::join_lww`.
    pub(crate) fn join(&mut self, key: &RowKey, delta: Delta<'_>, lost: Option<&mut Context>) {
        match lost {
            Some(lost) => self.active.join_lww(key, delta, lost),
            None => self.active.join(key, delta),
        }
    }

    /// Replaces the entry of an object by the whole object. Returns whether the entry was a whole
    /// object before.
    pub(crate) fn replace_with_whole(
        &mut self,
        key: &RowKey,
        whole: &[u8],
        lsn: Lsn,
        heals: bool,
    ) -> bool {
        self.active.replace_with_whole(key, whole, lsn, heals)
    }

    /// Removes what is held of `extent` up to an lsn, except for the piece being flushed.
    pub(crate) fn drop_range(&mut self, extent: &Extent, through: Lsn) {
        self.active.drop_range(&extent.bounds(), through);
        for frozen in &mut self.frozen {
            frozen.rest.drop_range(&extent.bounds(), through);
            frozen.drops.push((*extent, through));
        }
        self.unpost_extent(extent);
    }

    /// Prepares the memtables for readers of a partition's changes. The piece being flushed is
    /// small, and is left as it is.
    pub(crate) fn put_in_order(&mut self, partition: Partition) {
        self.active.put_in_order(partition);
        for frozen in &mut self.frozen {
            frozen.rest.put_in_order(partition);
        }
    }

    /// Prepares the memtables for a scan, as `put_in_order` does for readers of changes.
    pub(crate) fn prepare_scan(&mut self, range: &RowRange) {
        if !range.is_empty() {
            let bounds = range.bounds();
            for memtable in self.unflushed() {
                memtable.prepare_range(&bounds);
            }
        }
    }

    /// Does the same for all keys of a partition.
    pub(crate) fn prepare_partition(&mut self, partition: Partition) {
        for memtable in self.unflushed() {
            memtable.prepare_partition(partition);
        }
    }

    /// Returns the memtables without the piece that is being flushed.
    fn unflushed(&mut self) -> impl Iterator<Item = &mut Memtable> {
        self.frozen.iter_mut().map(|frozen| &mut frozen.rest).chain([&mut self.active])
    }

    pub(crate) fn tables(&self) -> Parts<&Memtable> {
        let mut parts = self.parts();
        std::array::from_fn(|_| parts.next())
    }

    fn parts(&self) -> impl Iterator<Item = &Memtable> {
        let piece = self.frozen.front().and_then(|frozen| frozen.piece.as_deref());
        piece.into_iter().chain(self.frozen.iter().map(|frozen| &frozen.rest)).chain([&self.active])
    }

    /// Returns the entries of `key`.
    pub(crate) fn entries(&self, key: &RowKey) -> Parts<&MemtableEntry> {
        self.tables().map(|memtable| memtable?.get(key))
    }

    /// Returns whether there is any entry of `partition`.
    pub(crate) fn holds(&self, partition: Partition) -> bool {
        self.parts().any(|memtable| memtable.has(partition))
    }

    /// Returns the highest lsn that is not being flushed yet; `None` if there is none.
    pub(crate) fn last(&self) -> Option<Lsn> {
        if self.active.is_empty() {
            self.frozen.back().map(|frozen| frozen.rest.last())
        } else {
            Some(self.active.last())
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.parts().map(|memtable| memtable.bytes()).sum::<usize>() + self.postings.bytes()
    }

    pub(crate) fn wal_end(&self) -> u64 {
        self.wal_end
    }

    /// Counts a record until it is synced.
    pub(crate) fn appended(&mut self, record: &WalRecord) {
        let bytes = RECORD_BYTES + record.key.as_bytes().len() + record.delta.len();
        self.unsynced.push_back((record.lsn, bytes));
        self.unsynced_bytes += bytes;
    }

    pub(crate) fn synced(&mut self, through: Lsn) {
        while let Some((_, bytes)) = self.unsynced.pop_front_if(|(lsn, _)| *lsn <= through) {
            self.unsynced_bytes -= bytes;
        }
    }

    /// Returns the memory of the records that wait for the disk.
    pub(crate) const fn unsynced_bytes(&self) -> usize {
        self.unsynced_bytes
    }

    pub(crate) fn wal_ends(&mut self, wal_end: u64) {
        self.wal_end = self.wal_end.max(wal_end);
        // Records can be synced after their memtable was frozen. An unused memtable is never
        // flushed, so they must not count for it.
        if self.active.last() == Lsn::default() {
            self.active_from = self.wal_end;
        }
    }

    /// Returns whether the active memtable has an entry of `key`.
    pub(crate) fn is_active(&self, key: &RowKey) -> bool {
        self.active.get(key).is_some()
    }

    /// Counts flush debt for the active memtable.
    pub(crate) const fn add_flush_debt(&mut self, weight: usize) {
        self.flush_debt += weight as u64;
    }

    pub(crate) const fn total_flush_debt(&self) -> u64 {
        self.flush_debt
    }

    /// Returns whether the active memtable has reached its limit of flush debt.
    pub(crate) fn has_full_flush_debt(&self) -> bool {
        self.flush_debt - self.flush_debt_before >= self.budget.flush_debt_max() as u64
            && !self.active.is_empty()
    }

    /// Returns whether both memtables together have so much flush debt that the flush must not
    /// rest.
    pub(crate) fn is_urgent(&self) -> bool {
        let before =
            self.frozen.front().map_or(self.flush_debt_before, |frozen| frozen.flush_debt_before);
        self.flush_debt - before >= self.budget.flush_debt_max() as u64 / 4
    }

    /// Returns whether the active memtable should be frozen. While space is scarce, the WAL must
    /// not grow into the reserve. Without any free space, a flush could fail.
    pub(crate) fn is_big(&self, free_space: DiskSpace) -> bool {
        let wal_bytes_max = match free_space {
            DiskSpace::Enough | DiskSpace::None => self.budget.wal_bytes / 2,
            DiskSpace::Reused | DiskSpace::Scarce | DiskSpace::Low => {
                self.budget.scarce_wal_bytes() / 64
            }
        };
        self.active.bytes() + self.postings.bytes() >= self.budget.memtable_bytes_max()
            || self.has_full_flush_debt()
            || self.active.has_oversized_entry()
            || (self.wal_end - self.active_from >= wal_bytes_max as u64 && !self.active.is_empty())
    }

    /// Returns whether the active memtable is so large that its age is limited.
    pub(crate) fn is_aging(&self) -> bool {
        self.active.bytes() >= AGING_BYTES_MIN
    }

    /// Returns whether the key's unflushed deltas are larger than an object may be. Writes to it
    /// then wait for the flush.
    pub(crate) fn exceeds_object_limit(&self, key: &RowKey) -> bool {
        self.active.has_oversized_entry()
            && self.active.get(key).is_some_and(|entry| entry.exceeds_object_limit())
    }

    /// Freezes the active memtable, unless another one is frozen or it has had no delta after
    /// `flushed`. One that a drop has emptied is frozen, too, because a caller may wait until its
    /// last lsn is flushed.
    pub(crate) fn freeze(&mut self, flushed: Lsn) {
        if self.frozen.is_empty() && (!self.active.is_empty() || self.active.last() > flushed) {
            self.freeze_active();
        }
    }

    /// Freezes the active memtable behind the one that is being flushed, unless too many wait
    /// there.
    pub(crate) fn freeze_behind(&mut self) {
        if (1..FROZEN_MAX).contains(&self.frozen.len()) && !self.active.is_empty() {
            self.freeze_active();
        }
    }

    fn freeze_active(&mut self) {
        self.aging_since = None;
        self.frozen.push_back(FrozenMemtable {
            rest: std::mem::take(&mut self.active),
            piece: None,
            is_paused: false,
            drops: Vec::new(),
            pieces_count: 0,
            is_ending: false,
            wal_from: std::mem::replace(&mut self.active_from, self.wal_end),
            flush_debt_before: std::mem::replace(&mut self.flush_debt_before, self.flush_debt),
        });
    }

    /// Returns the next piece to flush, if everything in the frozen memtable is synced and no other
    /// piece is being flushed.
    pub(crate) fn next_piece(&mut self, synced: Lsn) -> Option<Piece> {
        let budget = self.budget;
        let is_idle = |frozen: &FrozenMemtable| frozen.piece.is_none() || frozen.is_paused;
        let frozen = self
            .frozen
            .front_mut()
            .filter(|frozen| is_idle(frozen) && frozen.rest.last() <= synced)?;
        let split = || Arc::new(frozen.rest.split_end(PIECE_ROWS_MAX, budget.piece_bytes_max()));
        let rows = Arc::clone(frozen.piece.get_or_insert_with(split));
        frozen.is_paused = false;
        frozen.drops.clear();
        frozen.pieces_count += 1;
        frozen.is_ending = frozen.rest.is_empty();
        let replay_from = frozen.is_ending.then(|| frozen.rest.last());
        Some(Piece { rows, replay_from, is_first: frozen.pieces_count == 1 })
    }

    /// Removes the piece that is in the rows now, if there was one.
    pub(crate) fn flushed(&mut self) -> Option<Arc<Memtable>> {
        let piece = self.frozen.front_mut()?.piece.take()?;
        self.frozen.pop_front_if(|frozen| frozen.is_ending);
        Some(piece)
    }

    /// Removes the part of the piece before `left`, which is in the rows now, and returns its keys.
    pub(crate) fn paused(&mut self, left: &RowKey) -> Vec<RowKey> {
        let Some(FrozenMemtable { piece: Some(piece), is_paused, drops, .. }) =
            self.frozen.front_mut()
        else {
            return Vec::new();
        };
        let piece = Arc::make_mut(piece);
        let done = (Bound::Unbounded, Bound::Excluded(left.clone()));
        let keys = piece.range(done.clone()).map(|(key, _)| key.clone()).collect();
        piece.drop_range(&done, piece.last());

        // Rows that were dropped during the flush must not be written with the remainder.
        let drops = drops.clone();
        for (extent, through) in &drops {
            piece.drop_range(&extent.bounds(), *through);
        }
        *is_paused = true;
        for (extent, _) in drops.iter() {
            self.unpost_extent(extent);
        }
        keys
    }

    /// Returns 0 while the memtables together hold less than the size at which one is frozen and at
    /// most half of the WAL is used, 1 when memtables or WAL are full, and more beyond that.
    /// Unsynced records count like memtables. While space is scarce, a far smaller WAL counts as
    /// full, but only for large writers.
    pub(crate) fn pressure(&self, free_space: DiskSpace) -> f32 {
        // The part of the WAL's budget that unflushed records use.
        let wal_from = self.frozen.front().map_or(self.active_from, |frozen| frozen.wal_from);
        let wal = (self.wal_end - wal_from) as f32 / self.budget.wal_bytes as f32;

        // Memory: 0 where a memtable is frozen, and 1 where all together are full.
        let begin = self.budget.memtable_bytes_max();
        let full = self.budget.memtables_bytes_max();
        let written =
            self.parts().map(Memtable::written_bytes).sum::<usize>() + self.postings.bytes();
        let memory =
            written.max(self.unsynced_bytes).saturating_sub(begin) as f32 / (full - begin) as f32;
        let low_space_wal = match free_space {
            DiskSpace::Enough | DiskSpace::None => 0.0,
            DiskSpace::Reused | DiskSpace::Scarce | DiskSpace::Low => {
                let wal =
                    wal * (self.budget.wal_bytes as f32 / self.budget.scarce_wal_bytes() as f32);
                (2.0 * wal * LOW_SPACE_WAL_PART - 1.0).min(PRESSURE_SCARCE)
            }
        };
        (2.0 * wal - 1.0).max(low_space_wal).max(memory).max(0.0)
    }

    pub(crate) fn check_invariants(&self, synced: Lsn) -> Result<(), Violation> {
        self.parts().try_for_each(Memtable::check_invariants)?;
        self.check_postings()?;
        ensure_count(
            "unsynced bytes",
            self.unsynced_bytes,
            self.unsynced.iter().map(|(_, bytes)| bytes).sum(),
        )?;
        let frozen_from = self.frozen.front().map_or(0, |frozen| frozen.wal_from);
        ensure(
            "memtables follow each other in the WAL",
            [frozen_from, self.active_from, self.wal_end].is_sorted(),
        )?;

        let Some(FrozenMemtable { rest, piece: Some(piece), .. }) = self.frozen.front() else {
            return Ok(());
        };
        ensure("no key is flushed twice", piece.iter().all(|(key, _)| rest.get(key).is_none()))?;
        ensure("only synced deltas are flushed", piece.last() <= synced)
    }
}

/// Most frozen memtables: a full one, and the cuts of two own exchanges and of some peers.
/// `pressure` bounds their sum.
const FROZEN_MAX: usize = 8;
/// Size from which a memtable is also flushed by age. Guess: a smaller one is flushed within a
/// second or two, so it may stay. A larger value makes anti-entropy wait longer for its flush; a
/// smaller one causes more small flushes.
const AGING_BYTES_MIN: usize = 8 << 20;
/// While space is scarce, the WAL is full at its size divided by this: by default a quarter of the
/// disk's reserve.
const LOW_SPACE_WAL_PART: f32 = 8.0;
/// Memory of a record beside its key and its delta.
const RECORD_BYTES: usize = size_of::<WalRecord>();
/// Rows of a piece: one chunk of the rows file. Source: docs/design/storage.md#rows.
const PIECE_ROWS_MAX: usize = 8_000;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};
    use shoal_protocol::object::Object;

    use super::*;
    use crate::invariants::tests::broken;

    const BUDGET: StoreBudget = StoreBudget { bytes: 64 << 10, wal_bytes: 1 << 20 };

    /// Joins deltas under new keys until `memtables` hold this many bytes.
    fn fill(memtables: &mut Memtables, lsns: &mut std::ops::RangeFrom<u64>, bytes: usize) {
        while memtables.bytes() < bytes {
            let lsn = lsns.next().unwrap();
            let place = Place {
                keyspace: KeyspaceId(1),
                collection: "".into(),
                key: lsn.to_string().into(),
            };
            let key =
                RowKey::new(Partition { class: ReplicationClass::new(3, 2, 2), index: 1 }, &place);
            let object = Object::default();
            memtables.join(
                &key,
                Delta { object: &object, bytes: &object.encode(), lsn: Lsn(lsn), heals: false },
                None,
            );
        }
    }

    #[test]
    fn records_that_are_synced_after_their_memtable_was_frozen_cause_no_pressure_after_its_flush() {
        let mut memtables = Memtables::new(BUDGET, Memtable::default());
        fill(&mut memtables, &mut (1..), 1);
        memtables.freeze(Lsn(0));
        memtables.wal_ends(2 * BUDGET.wal_bytes as u64);
        assert!(
            memtables.pressure(DiskSpace::Enough) > 1.0
                && memtables.next_piece(Lsn(1)).is_some()
                && memtables.flushed().is_some()
        );
        assert!(memtables.pressure(DiskSpace::Enough) <= 0.0);
    }

    #[test]
    fn records_that_wait_for_the_disk_raise_the_pressure() {
        let mut memtables = Memtables::new(BUDGET, Memtable::default());
        let place = Place { keyspace: KeyspaceId(1), collection: "c".into(), key: "k".into() };
        let key = RowKey::new(place.partition(ReplicationClass::new(3, 2, 2)), &place);
        let delta = bytes::Bytes::from(vec![0; BUDGET.bytes / 8]);
        for lsn in 1..=8 {
            memtables.appended(&WalRecord {
                lsn: Lsn(lsn),
                key: key.clone(),
                delta: delta.clone(),
                heals: false,
                index_bytes: 0,
            });
        }
        assert!(memtables.pressure(DiskSpace::Enough) > 1.0);
        memtables.synced(Lsn(4));
        assert!(
            memtables.pressure(DiskSpace::Enough) <= 0.0
                && memtables.unsynced_bytes() > 4 * delta.len()
        );
    }

    #[test]
    fn a_reader_of_the_feed_does_not_raise_the_pressure() {
        let mut memtables = Memtables::new(BUDGET, Memtable::default());
        fill(&mut memtables, &mut (1..), BUDGET.memtables_bytes_max());
        let bytes = memtables.bytes();
        let pressure = memtables.pressure(DiskSpace::Enough);
        memtables.put_in_order(Partition { class: ReplicationClass::new(3, 2, 2), index: 1 });
        assert!(memtables.bytes() > bytes && memtables.pressure(DiskSpace::Enough) <= pressure);
    }

    #[test]
    fn the_wal_stays_small_while_disk_space_is_scarce() {
        let mut memtables = Memtables::new(BUDGET, Memtable::default());
        fill(&mut memtables, &mut (1..), 1);
        memtables.wal_ends(BUDGET.wal_bytes as u64 / 32);
        assert!(memtables.is_big(DiskSpace::Low) && !memtables.is_big(DiskSpace::Enough));
    }

    #[test]
    fn while_disk_space_is_scarce_a_small_wal_stops_large_writers_only() {
        let mut memtables = Memtables::new(BUDGET, Memtable::default());
        fill(&mut memtables, &mut (1..), 1);
        for part in [4, 2] {
            memtables.wal_ends(BUDGET.wal_bytes as u64 / part);
            assert!(memtables.pressure(DiskSpace::Enough) <= 0.0);
            assert!((1.6..2.0).contains(&memtables.pressure(DiskSpace::Scarce)));
        }
    }

    #[test]
    fn a_flush_reaches_the_last_lsn_even_if_a_drop_has_removed_its_deltas() {
        let partition = Partition { class: ReplicationClass::new(3, 2, 2), index: 1 };
        for dropped_at in 0..3 {
            let mut memtables = Memtables::new(BUDGET, Memtable::default());
            fill(&mut memtables, &mut (1..), BUDGET.memtable_bytes_max());
            let last = memtables.last().unwrap();
            let mut flushed = Lsn(0);
            for step in 0..100 {
                if step == dropped_at {
                    memtables.drop_range(&Extent { partition, keyspace: None }, last);
                }
                memtables.flushed();
                memtables.freeze(flushed);
                flushed = memtables
                    .next_piece(last)
                    .and_then(|piece| piece.replay_from)
                    .unwrap_or(flushed);
            }
            assert_eq!((flushed, memtables.last()), (last, None), "dropped at step {dropped_at}");
        }
    }

    #[test]
    fn a_flush_gives_way_to_new_deltas_piece_by_piece_and_ends_with_replay_from() {
        let mut memtables = Memtables::new(BUDGET, Memtable::default());
        let mut lsns = 1..;
        fill(&mut memtables, &mut lsns, BUDGET.memtable_bytes_max());
        assert!(
            memtables.is_big(DiskSpace::Enough) && memtables.pressure(DiskSpace::Enough) <= 0.01
        );

        memtables.freeze(Lsn(0));
        let last = memtables.last().unwrap();
        assert!(memtables.next_piece(Lsn(last.0 - 1)).is_none(), "a part of it is not synced");

        fill(&mut memtables, &mut lsns, BUDGET.memtables_bytes_max());
        assert!(
            memtables.pressure(DiskSpace::Enough) > 1.0,
            "the last delta went beyond the limit"
        );

        let mut rows_count = 0;
        let mut pieces_count = 0;
        while let Some(piece) = memtables.next_piece(last) {
            let before = memtables.bytes();
            let rows = piece.rows;
            assert!(memtables.next_piece(last).is_none(), "only one piece at a time");
            assert_eq!(
                (piece.is_first, piece.replay_from.is_some()),
                (pieces_count == 0, rows_count + rows.iter().len() as u64 == last.0)
            );
            assert!(piece.replay_from.is_none_or(|replay_from| replay_from == last));
            rows_count += rows.iter().len() as u64;
            pieces_count += 1;
            memtables.flushed();
            assert_eq!(memtables.bytes(), before - rows.bytes());
        }

        assert!(
            (pieces_count, rows_count) >= (5, last.0),
            "{pieces_count} pieces of {rows_count} rows"
        );
        assert!(memtables.last() > Some(last) && memtables.pressure(DiskSpace::Enough) < 0.01);
    }

    #[test]
    fn corrupt_memtables_are_reported() {
        fn flush_early(memtables: &mut Memtables) -> Memtable {
            memtables.freeze(Lsn(0));
            Memtable::clone(&memtables.next_piece(Lsn(1)).unwrap().rows)
        }
        assert_eq!(broken(|store| store.memtables.unsynced.clear()), "unsynced bytes");
        assert_eq!(
            broken(|store| store.memtables.active_from += 1),
            "memtables follow each other in the WAL"
        );
        assert_eq!(
            broken(|store| _ = flush_early(&mut store.memtables)),
            "only synced deltas are flushed"
        );
        assert_eq!(
            broken(|store| store.memtables.frozen.front_mut().unwrap().rest =
                flush_early(&mut store.memtables)),
            "no key is flushed twice"
        );
    }
}
