//! Missed writes: notes that another primary has not acknowledged a write which this node has. This node delivers
//! such writes later, from its change feed.
//!
//! Shape: for each (target, partition) a *cursor*, the lsn after which the target may have missed changes. Cursors are
//! kept in memory only, because a restarted node is compared with all others anyway.
//! Invariants: there is at most one cursor for each target and partition. A cursor is removed only when a reading
//! that began after the last missed write has reached the end of the feed: a key that changes again
//! moves to the end.

use std::collections::BTreeMap;

use shoal_protocol::id::{Lsn, NodeId, Partition};

#[derive(Debug, Default)]
pub(super) struct MissedWrites(BTreeMap<(NodeId, Partition), FeedCursor>);

#[derive(Clone, Copy, Debug)]
struct FeedCursor {
    /// The target may have missed changes after this lsn.
    after: Lsn,
    /// Whether another write was missed since the current reading began.
    is_renewed: bool,
}

impl MissedWrites {
    /// Notes that `target` may have missed changes after `after`.
    pub(super) fn note_missed_write(&mut self, target: NodeId, partition: Partition, after: Lsn) {
        let cursor = self.0.entry((target, partition)).or_insert(FeedCursor { after, is_renewed: true });
        cursor.after = cursor.after.min(after);
        cursor.is_renewed = true;
    }

    /// Begins to read what `target` has missed. Returns one of its partitions and the lsn to read from.
    pub(super) fn begin(&mut self, target: NodeId) -> Option<(Partition, Lsn)> {
        let partition = self.partitions(target).next()?;
        Some((partition, self.read_on(target, partition)?))
    }

    /// Returns the lsn to continue reading from, and notes that a reading begins.
    pub(super) fn read_on(&mut self, target: NodeId, partition: Partition) -> Option<Lsn> {
        let cursor = self.0.get_mut(&(target, partition))?;
        cursor.is_renewed = false;
        Some(cursor.after)
    }

    /// Notes that the target has synced the changes in `(from, through]`; `finished` if the feed has no more.
    /// Returns whether the target has caught up.
    pub(super) fn advance(&mut self, to: (NodeId, Partition), from: Lsn, through: Lsn, finished: bool) -> bool {
        let Some(cursor) = self.0.get_mut(&to) else { return true };
        if cursor.after >= from {
            cursor.after = cursor.after.max(through);
        }
        let is_caught_up = finished && !cursor.is_renewed;
        if is_caught_up {
            self.0.remove(&to);
        }
        is_caught_up
    }

    /// Drops the cursors for which `is_needed` is false, because the target no longer holds the partition.
    pub(super) fn keep(&mut self, is_needed: impl Fn(NodeId, Partition) -> bool) {
        self.0.retain(|(target, partition), _| is_needed(*target, *partition));
    }

    /// Returns the nodes that have missed something.
    pub(super) fn targets(&self) -> Vec<NodeId> {
        let mut targets: Vec<NodeId> = self.0.keys().map(|(target, _)| *target).collect();
        targets.dedup();
        targets
    }

    /// Returns each target with the partitions of which it may have missed changes.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, Partition)> {
        self.0.keys().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn partitions(&self, target: NodeId) -> impl Iterator<Item = Partition> {
        let first = Partition { class: shoal_protocol::id::Class { n: 0, r: 0, w: 0 }, index: 0 };
        self.0
            .range((target, first)..)
            .take_while(move |((of, _), _)| *of == target)
            .map(|((_, partition), _)| *partition)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shoal_protocol::id::Class;

    use super::*;

    const PARTITION: Partition = Partition { class: Class { n: 3, r: 0, w: 0 }, index: 7 };
    const TARGET: NodeId = NodeId(4);

    #[derive(Clone, Debug)]
    enum Step {
        /// The key is written; `true` if the target misses the write.
        Write(usize, bool),
        Begin(usize),
        End,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0..4usize, any::<bool>()).prop_map(|(key, missed)| Step::Write(key, missed)),
            (1..3usize).prop_map(Step::Begin),
            Just(Step::End),
        ];
        proptest::collection::vec(step, 1..40)
    }

    proptest! {
        #[test]
        fn a_target_without_a_cursor_has_every_change_it_missed(steps in steps()) {
            // For each key: the lsn of its last write, as in a feed; all its writes; the writes that the target has.
            let mut feed = [0u64; 4];
            let mut writes = vec![Vec::new(); 4];
            let mut has = vec![Vec::<u64>::new(); 4];
            let mut missed_writes = MissedWrites::default();
            let mut lsn = 0;
            let mut reading = None;

            for step in steps {
                match step {
                    Step::Write(key, missed) => {
                        lsn += 1;
                        feed[key] = lsn;
                        writes[key].push(lsn);
                        if missed { missed_writes.note_missed_write(TARGET, PARTITION, Lsn(lsn - 1)) } else { has[key].push(lsn) }
                    }
                    Step::Begin(rows_max) if reading.is_none() => {
                        let Some((_, after)) = missed_writes.begin(TARGET) else { continue };
                        let mut found: Vec<_> = (0..4).filter(|key| feed[*key] > after.0).collect();
                        found.sort_by_key(|key| feed[*key]);
                        let finished = found.len() <= rows_max;
                        found.truncate(rows_max);
                        let through = if finished { lsn } else { feed[*found.last().unwrap()] };
                        let given: Vec<_> = found.iter().map(|key| (*key, writes[*key].clone())).collect();
                        reading = Some((after, Lsn(through), finished, given));
                    }
                    Step::Begin(_) => {}
                    Step::End => {
                        let Some((from, through, finished, given)) = reading.take() else { continue };
                        given.into_iter().for_each(|(key, lsns)| has[key].extend(lsns));
                        if missed_writes.advance((TARGET, PARTITION), from, through, finished) {
                            for key in 0..4 {
                                prop_assert!(writes[key].iter().all(|lsn| has[key].contains(lsn)), "key {key}");
                            }
                        }
                    }
                }
            }
        }
    }
}
