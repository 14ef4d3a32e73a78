//! Progress of a store: which lsns are assigned, which are durable, and which are in the rows.
//!
//! Invariants: `durable` never falls while an engine lives. Every record at or below it survives
//! any crash, and so does every ingested object once it is reported. No new change ever appears at
//! or below `feed_limit`.

use std::collections::VecDeque;

use shoal_protocol::id::Lsn;

use crate::invariants::{Violation, ensure};

#[derive(Debug)]
pub(crate) struct StoreProgress {
    pub(crate) serving: bool,
    /// The last record passed to the WAL.
    appended: Lsn,
    /// The last object ingested without the WAL.
    ingested: Lsn,
    /// First and last lsn of each running ingestion, in order.
    ingesting: VecDeque<(Lsn, Lsn)>,
    durable: Lsn,
    /// Records through here are in the rows.
    pub(crate) rows: RowsAt,
}

/// State of the rows when they were read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowsAt {
    /// Logged records through here were in the rows.
    pub replay_from: Lsn,
    /// Ingested objects through here were in the rows.
    pub ingested: Lsn,
    /// Number of memtable pieces ever flushed into the rows.
    pub pieces: u64,
    /// Number of times that rows were dropped.
    pub drops: u64,
}

impl RowsAt {
    /// Returns the state that has the changes of both.
    pub(crate) fn joined(self, other: Self) -> Self {
        Self {
            replay_from: self.replay_from.max(other.replay_from),
            ingested: self.ingested.max(other.ingested),
            pieces: self.pieces.max(other.pieces),
            drops: self.drops.max(other.drops),
        }
    }

    /// Returns whether `other` has changes that this state lacks.
    pub(crate) fn is_behind(&self, other: &Self) -> bool {
        let a = [self.replay_from.0, self.ingested.0, self.pieces, self.drops];
        let b = [other.replay_from.0, other.ingested.0, other.pieces, other.drops];
        a.iter().zip(b).any(|(here, there)| *here < there)
    }
}

impl StoreProgress {
    /// Starts from a store found on disk: everything through `last` is durable.
    pub(crate) fn new(last: Lsn, rows: RowsAt) -> Self {
        Self {
            serving: true,
            appended: last,
            ingested: last,
            ingesting: VecDeque::new(),
            durable: last,
            rows,
        }
    }

    pub(crate) fn durable(&self) -> Lsn {
        self.durable
    }

    pub(crate) const fn appended(&self) -> Lsn {
        self.appended
    }

    pub(crate) fn append(&mut self, lsn: Lsn) {
        self.appended = lsn;
    }

    pub(crate) fn synced(&mut self, through: Lsn) {
        self.durable = self.durable.max(through);
        self.idle();
    }

    /// Notes that objects with these lsns are being ingested without the WAL.
    pub(crate) fn ingest(&mut self, first: Lsn, last: Lsn) {
        self.ingesting.push_back((first, last));
    }

    /// Notes that a piece of a memtable is in the rows, and with the last piece everything through
    /// `replay_from`.
    pub(crate) fn flushed(&mut self, replay_from: Option<Lsn>) {
        self.rows.pieces += 1;
        self.rows.replay_from = replay_from.unwrap_or(self.rows.replay_from);
    }

    /// Notes that rows were dropped.
    pub(crate) fn dropped(&mut self) {
        self.rows.drops += 1;
    }

    /// Notes that the oldest ingestion is in the rows. Records with lower lsns may still be
    /// unsynced.
    pub(crate) fn ingested(&mut self) {
        if let Some((_, last)) = self.ingesting.pop_front() {
            self.ingested = last;
            self.rows.ingested = last;
            self.idle();
        }
    }

    /// Returns whether all ingestions that began at or before `lsn` are in the rows.
    pub(crate) fn has_ingested(&self, lsn: Lsn) -> bool {
        self.ingesting.front().is_none_or(|(first, _)| *first > lsn)
    }

    /// Returns the last lsn of the changes that reads can show, synced or not.
    pub(crate) fn visible(&self) -> Lsn {
        self.appended.max(self.ingested)
    }

    /// Returns the last lsn of any record or object.
    pub(crate) fn given(&self) -> Lsn {
        self.ingesting.back().map_or(self.visible(), |(_, last)| self.appended.max(*last))
    }

    /// Returns the lsn up to which the feed is complete: every later change gets a higher lsn.
    pub(crate) fn feed_limit(&self) -> Lsn {
        self.ingesting.front().map_or(self.durable, |(first, _)| self.durable.min(Lsn(first.0 - 1)))
    }

    /// Counts ingested objects as durable, too, once no earlier record is unsynced.
    fn idle(&mut self) {
        if self.durable >= self.appended {
            self.durable = self.durable.max(self.ingested);
        }
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        let lsns = [self.rows.replay_from, self.durable, self.visible()];
        ensure("flushed <= durable <= visible", lsns.is_sorted())?;
        let running = self.ingesting.iter().flat_map(|(first, last)| [*first, *last]);
        ensure(
            "ingestions are in lsn order",
            [self.ingested].into_iter().chain(running).is_sorted(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::tests::broken;

    #[test]
    fn ingested_objects_are_durable_only_after_all_earlier_records() {
        let mut progress = StoreProgress::new(Lsn(10), RowsAt::default());
        progress.append(Lsn(11));
        progress.ingest(Lsn(12), Lsn(15));
        progress.ingested();
        assert_eq!(progress.durable(), Lsn(10));
        progress.append(Lsn(16));
        progress.synced(Lsn(11));
        assert_eq!(progress.durable(), Lsn(11));
        progress.synced(Lsn(16));
        assert_eq!(progress.durable(), Lsn(16));
        progress.ingest(Lsn(17), Lsn(18));
        progress.ingested();
        assert_eq!(progress.durable(), Lsn(18));
    }

    #[test]
    fn a_feed_stops_before_objects_that_are_still_being_ingested() {
        let mut progress = StoreProgress::new(Lsn(10), RowsAt::default());
        progress.ingest(Lsn(11), Lsn(15));
        progress.append(Lsn(16));
        progress.synced(Lsn(16));
        assert_eq!(progress.feed_limit(), Lsn(10));
        progress.ingested();
        assert_eq!(progress.feed_limit(), Lsn(16));
    }

    #[test]
    fn lsns_out_of_order_are_reported() {
        assert_eq!(broken(|store| store.progress.synced(Lsn(2))), "flushed <= durable <= visible");
        assert_eq!(
            broken(|store| store.progress.flushed(Some(Lsn(1)))),
            "flushed <= durable <= visible"
        );
        assert_eq!(
            broken(|store| store.progress.ingest(Lsn(3), Lsn(2))),
            "ingestions are in lsn order"
        );
    }
}
