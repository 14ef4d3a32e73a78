//! The recent changes that watches do not report, because a read shows the same before and after
//! them.
//!
//! Shape: promises, refused writes and intents change the row of a consistent key, and so enter the
//! feed. A *run* is a series of such changes of one key. Runs are kept in memory; one that is
//! forgotten costs a repeated event.
//! Source: docs/design/conditional-writes.md#watches.
//! Invariant: the feed shows only the last change of a key, which stands for the earlier ones. So a
//! run is forgotten as soon as any watch reads from before the change that precedes it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use shoal_protocol::id::Lsn;

use crate::Store;
use crate::key::RowKey;

#[derive(Debug, Default)]
pub(crate) struct HiddenChanges {
    /// The latest changes that are not in `runs` yet, oldest first. A store without watches thus
    /// pays for no search.
    queued: VecDeque<QueuedChange>,
    /// The latest run of each row key.
    runs: BTreeMap<Vec<u8>, HiddenRun>,
    /// No purged row had a later change; `None` if that is not known yet.
    pub(crate) purged_through: Option<Lsn>,
    /// The change at which old runs were last dropped, and the number of hidden changes since.
    trimmed_at: Lsn,
    added_count: usize,
}

#[derive(Clone, Copy, Debug)]
struct HiddenRun {
    /// The last change that is not hidden, or a later position.
    after: Lsn,
    last: Lsn,
}

#[derive(Debug)]
struct QueuedChange {
    key: RowKey,
    previous: Lsn,
    /// The run that the change begins, unless it continues one.
    new: HiddenRun,
}

impl Store {
    /// Lets watches skip the change `lsn`, which was just applied. `previous` is the lsn that the
    /// key had before; 0 without a row.
    pub fn hide_from_watches(&mut self, key: &RowKey, previous: Lsn, lsn: Lsn) {
        if self.is_serving() {
            self.watches.hidden.add(key, previous, lsn);
        }
    }
}

impl HiddenChanges {
    fn add(&mut self, key: &RowKey, previous: Lsn, last: Lsn) {
        // A key without a row may have had a delete, which a slow watch has not seen yet.
        let purged_through = *self.purged_through.get_or_insert(Lsn(last.0 - 1));
        let new =
            HiddenRun { after: if previous == Lsn(0) { purged_through } else { previous }, last };
        if self.queued.len() == KEPT_COUNT_MIN {
            self.queued.pop_front();
        }
        self.queued.push_back(QueuedChange { key: key.clone(), previous, new });
    }

    fn update_runs(&mut self) {
        while let Some(QueuedChange { key, previous, new }) = self.queued.pop_front() {
            let run = self.runs.entry(key.as_bytes().to_vec()).or_insert(new);
            *run = if run.last == previous { HiddenRun { last: new.last, ..*run } } else { new };

            self.added_count += 1;
            if self.added_count == KEPT_COUNT_MIN {
                self.runs.retain(|_, run| run.last > self.trimmed_at);
                self.trimmed_at = new.last;
                self.added_count = 0;
            }
        }
    }

    /// Forgets the run of a key, because an ingested change may lie within it.
    pub(super) fn reveal(&mut self, key: &RowKey) {
        self.update_runs();
        self.runs.remove(key.as_bytes());
    }

    /// Removes the hidden ones from the changes that a watch of `scope` has found after `through`.
    pub(super) fn filter(&mut self, scope: &[u8], through: Lsn, changes: &mut Vec<(RowKey, Lsn)>) {
        self.update_runs();
        let runs = self.runs.range::<[u8], _>((Bound::Included(scope), Bound::Unbounded));
        let unseen = runs
            .take_while(|(key, _)| key.starts_with(scope))
            .filter(|(_, run)| run.after > through);
        for key in unseen.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.runs.remove(&key);
        }
        changes
            .retain(|(key, lsn)| self.runs.get(key.as_bytes()).is_none_or(|run| *lsn > run.last));
    }
}

/// The latest hidden changes that a store remembers at least; it keeps up to three times as many.
/// Guess: a tenth of a second at full load. More cost memory; with fewer, watches report more
/// events in which nothing has changed.
const KEPT_COUNT_MIN: usize = 1_024;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};

    use super::*;

    fn key(number: u64) -> RowKey {
        let place = Place {
            keyspace: KeyspaceId(1),
            collection: "c".into(),
            key: number.to_string().into(),
        };
        RowKey::new(Partition { class: ReplicationClass::new(3, 0, 0), index: 0 }, &place)
    }

    fn is_reported(hidden: &mut HiddenChanges, through: u64, lsn: u64) -> bool {
        let mut changes = vec![(key(0), Lsn(lsn))];
        hidden.filter(key(0).scopes()[1], Lsn(through), &mut changes);
        !changes.is_empty()
    }

    #[test]
    fn a_run_hides_neither_the_write_before_it_nor_the_one_after_it() {
        // The write before it is in the row, or was purged.
        for previous in [5, 0] {
            let hidden =
                &mut HiddenChanges { purged_through: Some(Lsn(5)), ..HiddenChanges::default() };
            hidden.add(&key(0), Lsn(previous), Lsn(7));
            hidden.add(&key(0), Lsn(7), Lsn(9));
            assert!(!is_reported(hidden, 5, 9) && is_reported(hidden, 5, 10));

            // The first page of a slow watch ends between that write and the change that stands for
            // it.
            hidden.filter(key(0).scopes()[1], Lsn(4), &mut Vec::new());
            assert!(is_reported(hidden, 8, 9));
        }
    }

    #[test]
    fn a_write_between_two_hidden_changes_is_reported() {
        let hidden = &mut HiddenChanges::default();
        hidden.add(&key(0), Lsn(5), Lsn(7));
        hidden.add(&key(0), Lsn(8), Lsn(9));
        assert!(!is_reported(hidden, 8, 9) && is_reported(hidden, 7, 9));
    }

    #[test]
    fn an_ingestion_reveals_a_change_that_is_still_queued() {
        let hidden = &mut HiddenChanges::default();
        hidden.add(&key(0), Lsn(5), Lsn(7));
        hidden.reveal(&key(0));
        assert!(is_reported(hidden, 5, 7));
    }

    #[test]
    fn only_the_latest_runs_take_memory() {
        let mut hidden = HiddenChanges::default();
        for number in 1..5_000 {
            hidden.add(&key(number), Lsn(0), Lsn(number));
            if number < 3_000 {
                hidden.update_runs();
            }
        }
        assert_eq!(hidden.queued.len(), KEPT_COUNT_MIN);
        assert!((KEPT_COUNT_MIN..2 * KEPT_COUNT_MIN).contains(&hidden.runs.len()));
    }
}
