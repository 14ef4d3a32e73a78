//! The results of the latest rounds of a shared poll.
//!
//! Shape: rounds are numbered. Each has the marks that it has reached and the rows that it has
//! read; the oldest one has only marks. A key is kept in the last round that has read it, so a slow
//! watch gets its newest state only.
//! Invariants: the mark of a watch advances only over rounds that began at or before that mark. A
//! row is left out only if the watch's receipt shows that this very state was the last one that it
//! got for the key.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::Row;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::{Day, Instant};
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use super::cursor::{MARK_BYTES, Marks, ReplicaProgress, WatchCursor};
use crate::quorum::ClusterView;

#[derive(Debug)]
pub(super) struct RecentChanges {
    partition: Partition,
    /// Never empty.
    rounds: VecDeque<RoundResult>,
    /// The number of the oldest round.
    first: u64,
    /// The round and the index of each row, by collection and key.
    index: BTreeMap<(Bytes, Bytes), (u64, usize)>,
    rows_bytes: usize,
}

#[derive(Debug)]
struct RoundResult {
    ended: Instant,
    marks: Marks,
    /// `None` for a key that a later round has read again.
    rows: Vec<Option<Box<RecentRow>>>,
}

#[derive(Debug)]
struct RecentRow {
    row: Row,
    horizon: Day,
    /// The first of the rounds that have read this same state. Each replica reports a write, and
    /// may cause a round of its own.
    since: u64,
}

impl RecentChanges {
    pub(super) fn new(now: Instant, partition: Partition, marks: Marks) -> Self {
        let rounds = [RoundResult { ended: now, marks, rows: Vec::new() }].into();
        Self { partition, rounds, first: 0, index: BTreeMap::new(), rows_bytes: 0 }
    }

    /// Returns the marks of the latest round.
    pub(super) fn marks(&self) -> &Marks {
        &self.rounds[self.rounds.len() - 1].marks
    }

    /// Returns the approximate memory.
    pub(super) fn bytes(&self) -> usize {
        self.rows_bytes
            + self.rounds.len() * (2 * size_of::<RoundResult>() + self.marks().len() * MARK_BYTES)
    }

    pub(super) fn object(&self, place: &Place) -> Option<Bytes> {
        let (round, at) = self.index.get(&(place.collection.clone(), place.key.clone()))?;
        Some(self.rounds[(round - self.first) as usize].rows[*at].as_ref()?.row.object.clone())
    }

    /// Adds a round. Its rows have different keys.
    pub(super) fn push(&mut self, now: Instant, marks: Marks, rows: Vec<Row>, horizon: Day) {
        // Nothing is known of a new replica before its first mark.
        for (node, first) in &marks {
            if !self.marks().contains_key(node) {
                for round in self.rounds.iter_mut() {
                    round.marks.insert(*node, *first);
                }
            }
        }

        let number = self.first + self.rounds.len() as u64;
        let mut round = RoundResult { ended: now, marks, rows: Vec::with_capacity(rows.len()) };
        for row in rows {
            let found = self
                .index
                .insert((row.collection.clone(), row.key.clone()), (number, round.rows.len()));
            let earlier = found
                .and_then(|(round, at)| self.rounds[(round - self.first) as usize].rows[at].take());
            self.rows_bytes -= earlier.as_ref().map_or(0, |earlier| earlier.bytes());
            let since = earlier
                .filter(|earlier| earlier.row.object == row.object)
                .map_or(number, |same| same.since);
            round.rows.push(Some(Box::new(RecentRow { row, horizon, since })));
        }
        self.rows_bytes += round.rows_bytes();
        self.rounds.push_back(round);
    }

    /// Returns when the oldest round that can be dropped has ended, and whether it is also the
    /// latest.
    pub(super) fn oldest(&self) -> Option<(Instant, bool)> {
        Some((self.rounds.get(1)?.ended, self.rounds.len() == 2))
    }

    /// Drops the rows of that round. Watches that have not got them must catch up by themselves.
    pub(super) fn drop_oldest(&mut self) {
        let Some(round) = self.rounds.get_mut(1) else { return };
        self.rows_bytes -= round.rows_bytes();
        for kept in std::mem::take(&mut round.rows).into_iter().flatten() {
            self.index.remove(&(kept.row.collection, kept.row.key));
        }
        self.rounds.pop_front();
        self.first += 1;
        if self.rounds.len() == 1 {
            self.rounds.shrink_to_fit();
            self.index = BTreeMap::new();
        }
    }

    /// Returns whether the rounds go back to `marks`.
    pub(super) fn covers(&self, cluster: ClusterView<'_>, marks: &Marks) -> bool {
        self.last_reached(cluster, marks).is_some()
    }

    /// Moves a cursor to the latest round, and returns the rows in between with their horizon.
    /// Returns `None` if the rounds do not go back to the cursor.
    pub(super) fn advance(
        &self,
        cluster: ClusterView<'_>,
        cursor: &mut WatchCursor,
    ) -> Option<(Vec<Row>, Day)> {
        let at = self.last_reached(cluster, &cursor.marks)?;
        let reached = self.first + at as u64;
        let latest = self.first + self.rounds.len() as u64 - 1;
        let receipt = cursor.receipt.as_mut()?;
        // The receipt covers an unbroken range of rounds. If the marks are not where it ends, it
        // begins anew.
        if std::mem::replace(&mut receipt.through, latest) != reached {
            receipt.after = reached;
        }

        let mut rows = Vec::new();
        let mut horizon = cluster.calendar.horizon;
        for kept in self.rounds.range(at + 1..).flat_map(|round| &round.rows).flatten() {
            // Leave out a state that was first read in a round whose rows the client has got.
            if kept.since <= receipt.after || reached < kept.since {
                rows.push(kept.row.clone());
                horizon = horizon.min(kept.horizon);
            }
        }

        // A mark that is ahead goes back, because these rows can be older than the changes that it
        // has passed.
        for ((node, from), to) in self.rounds[at].marks.iter().zip(self.marks().values()) {
            let mut own = cursor
                .marks
                .get(node)
                .copied()
                .unwrap_or(ReplicaProgress { is_whole: false, ..*from });
            if reached < latest && own.has_reached(from) {
                own.through = to.through;
            }
            cursor.marks.insert(*node, own);
        }
        Some((rows, horizon))
    }

    /// Returns the index of the last round that `marks` have reached, at all replicas where a watch
    /// could catch up now.
    fn last_reached(&self, cluster: ClusterView<'_>, marks: &Marks) -> Option<usize> {
        let readable = cluster.readable_replicas(self.partition);
        let has_reached = |round: &RoundResult, node: &NodeId| {
            marks
                .get(node)
                .zip(round.marks.get(node))
                .is_none_or(|(own, other)| own.has_reached(other))
        };
        self.rounds
            .partition_point(|round| readable.iter().all(|node| has_reached(round, node)))
            .checked_sub(1)
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        ensure_count(
            "bytes of recent rows",
            self.rows_bytes,
            self.rounds.iter().map(RoundResult::rows_bytes).sum(),
        )?;
        let rows = self.rounds.iter().flat_map(|round| &round.rows).flatten();
        ensure_count("recent rows", self.index.len(), rows.count())?;
        let follows = |(earlier, later): (&RoundResult, &RoundResult)| {
            earlier.marks.keys().eq(later.marks.keys())
                && later
                    .marks
                    .values()
                    .zip(earlier.marks.values())
                    .all(|(later, earlier)| later.has_reached(earlier))
        };
        ensure(
            "the marks of rounds ascend",
            self.rounds.iter().zip(self.rounds.range(1..)).all(follows),
        )
    }
}

impl RoundResult {
    fn rows_bytes(&self) -> usize {
        size_of_val(&self.rows[..])
            + self.rows.iter().flatten().map(|kept| kept.bytes()).sum::<usize>()
    }
}

impl RecentRow {
    /// Returns the approximate memory, with the entry in the index.
    fn bytes(&self) -> usize {
        let Row { collection, key, object, context } = &self.row;
        let context_bytes = context.as_ref().map_or(0, |context| context.0.len());
        3 * size_of::<Self>() + collection.len() + key.len() + object.len() + context_bytes
    }
}
