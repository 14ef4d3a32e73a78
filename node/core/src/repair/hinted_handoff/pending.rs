//! Pending handoffs: notes that another primary has not acknowledged a write which this node has.
//! `feed_jobs` delivers such writes later, from this node's change feed.
//!
//! For each target and partition there is at most one *cursor*: the lsn after which the target may
//! have missed changes. Cursors are kept in memory only, because a restarted node runs anti-entropy
//! with all others anyway.
//!
//! The feed lists each key once, at its latest change, so a key that changes again moves to the
//! end. That is why a cursor is removed only at the end of the feed, and only if no write was
//! missed since that last page was requested.
//!
//! The end may never come. If two nodes deliver the same partition to each other, each delivery
//! extends the other node's feed. So progress is counted in *laps*: a lap delivers what the feed
//! had when the lap began. After a few laps, the partition is left to anti-entropy.

use std::collections::BTreeMap;

use shoal_protocol::id::{Lsn, NodeId, Partition, ReplicationClass};

#[derive(Debug, Default)]
pub(crate) struct PendingHandoffs {
    cursors: BTreeMap<(NodeId, Partition), FeedCursor>,
    /// How many pages have been requested. Each such *reading* gets the next number.
    readings_count: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct FeedCursor {
    /// The target may have missed changes after this lsn.
    after: Lsn,
    /// Whether another write was missed since the current reading began.
    is_renewed: bool,
    /// The number of the last reading. The partitions of a target are served round robin.
    reading: u64,
    /// Where the feed ended when the current lap began.
    lap_end: Option<Lsn>,
    /// Laps since a reading has last reached the end of the feed.
    laps_count: u32,
}

/// The changes in `(from, through]` of a feed, which one page has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FeedStretch {
    pub(crate) from: Lsn,
    pub(crate) through: Lsn,
    /// The end of the feed when the page was read.
    pub(crate) limit: Lsn,
    /// Whether the feed had no more changes.
    pub(crate) finished: bool,
}

impl FeedStretch {
    /// Returns the stretch of a page that is not read yet.
    pub(crate) const fn after(from: Lsn) -> Self {
        Self { from, through: from, limit: from, finished: false }
    }
}

/// The state of a cursor after a page was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FeedProgress {
    Unfinished,
    CaughtUp,
    /// The cursor is removed, and the partition needs anti-entropy.
    GivenUp,
}

impl PendingHandoffs {
    /// Notes that `target` may have missed changes after `after`.
    pub(crate) fn note_pending_handoff(
        &mut self,
        target: NodeId,
        partition: Partition,
        after: Lsn,
    ) {
        let cursor = self.cursors.entry((target, partition)).or_insert(FeedCursor {
            after,
            reading: self.readings_count,
            ..FeedCursor::default()
        });
        cursor.after = cursor.after.min(after);
        cursor.is_renewed = true;
    }

    /// Begins to read a page of what `target` has missed. Returns the partition that has waited
    /// longest, and the lsn to read from.
    pub(crate) fn begin(&mut self, target: NodeId) -> Option<(Partition, Lsn)> {
        let first = Partition { class: ReplicationClass::new(0, 0, 0), index: 0 };
        let cursors =
            self.cursors.range_mut((target, first)..).take_while(|((of, _), _)| *of == target);
        let ((_, partition), cursor) = cursors.min_by_key(|(_, cursor)| cursor.reading)?;
        self.readings_count += 1;
        cursor.reading = self.readings_count;
        cursor.is_renewed = false;
        Some((*partition, cursor.after))
    }

    /// Notes that the target has synced the changes of a page.
    pub(crate) fn advance(
        &mut self,
        to: (NodeId, Partition),
        stretch: FeedStretch,
    ) -> FeedProgress {
        let Some(cursor) = self.cursors.get_mut(&to) else { return FeedProgress::CaughtUp };

        // A late notice may have moved the cursor back to before this page. It must then stay
        // there.
        if cursor.after >= stretch.from {
            cursor.after = cursor.after.max(stretch.through);
        }

        if stretch.finished {
            cursor.lap_end = None;
            cursor.laps_count = 0;
        } else if stretch.through >= *cursor.lap_end.get_or_insert(stretch.limit) {
            // The lap is complete, but the feed has grown meanwhile.
            cursor.lap_end = Some(stretch.limit);
            cursor.laps_count += 1;
        }

        let progress = if stretch.finished && !cursor.is_renewed {
            FeedProgress::CaughtUp
        } else if cursor.laps_count >= LAPS_MAX {
            FeedProgress::GivenUp
        } else {
            return FeedProgress::Unfinished;
        };
        self.cursors.remove(&to);
        progress
    }

    /// Drops the cursors for which `is_needed` is false.
    pub(crate) fn retain(&mut self, mut is_needed: impl FnMut(NodeId, Partition) -> bool) {
        self.cursors.retain(|(target, partition), _| is_needed(*target, *partition));
    }

    /// Returns the nodes that have missed something.
    pub(crate) fn targets(&self) -> Vec<NodeId> {
        let mut targets: Vec<NodeId> = self.cursors.keys().map(|(target, _)| *target).collect();
        targets.dedup();
        targets
    }

    /// Returns each target with the partitions of which it may have missed changes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, Partition)> {
        self.cursors.keys().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.cursors.len()
    }
}

/// Most laps of a reading. A lap delivers what the feed had when it began. Guess: if a delivery
/// gains on the feed, the third lap is short. More laps prolong a race that cannot be won; fewer
/// cause needless anti-entropy.
const LAPS_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PARTITION: Partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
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

    #[test]
    fn a_feed_that_grows_as_fast_as_it_is_delivered_is_left_to_anti_entropy() {
        let mut pending_handoffs = PendingHandoffs::default();
        pending_handoffs.note_pending_handoff(TARGET, PARTITION, Lsn(0));
        let deliver = |_| {
            let (_, from) = pending_handoffs.begin(TARGET)?;
            let stretch = FeedStretch {
                from,
                through: Lsn(from.0 + 10),
                limit: Lsn(from.0 + 100),
                finished: false,
            };
            Some(pending_handoffs.advance((TARGET, PARTITION), stretch))
        };
        let pages: Vec<_> = (0..1_000).map_while(deliver).collect();
        assert!(pages.len() > 10, "the first lap is delivered");
        assert_eq!(pages.last(), Some(&FeedProgress::GivenUp));
    }

    #[test]
    fn the_partitions_of_a_target_are_served_round_robin() {
        let mut pending_handoffs = PendingHandoffs::default();
        for index in 0..3 {
            pending_handoffs.note_pending_handoff(TARGET, Partition { index, ..PARTITION }, Lsn(0));
        }
        let order: Vec<_> =
            (0..5).map(|_| pending_handoffs.begin(TARGET).unwrap().0.index).collect();
        assert_eq!(order, [0, 1, 2, 0, 1]);
    }

    proptest! {
        #[test]
        fn a_target_without_a_cursor_has_every_change_it_missed(steps in steps()) {
            // For each key: the lsn of its last write, as in a feed; all its writes; the writes
            // that the target has.
            let mut feed = [0u64; 4];
            let mut writes = vec![Vec::new(); 4];
            let mut has = vec![Vec::<u64>::new(); 4];
            let mut pending_handoffs = PendingHandoffs::default();
            let mut lsn = 0;
            let mut reading = None;

            for step in steps {
                match step {
                    Step::Write(key, missed) => {
                        lsn += 1;
                        feed[key] = lsn;
                        writes[key].push(lsn);
                        if missed { pending_handoffs.note_pending_handoff(TARGET, PARTITION, Lsn(lsn - 1)) } else { has[key].push(lsn) }
                    }
                    Step::Begin(rows_max) if reading.is_none() => {
                        let Some((_, after)) = pending_handoffs.begin(TARGET) else { continue };
                        let mut found: Vec<_> = (0..4).filter(|key| feed[*key] > after.0).collect();
                        found.sort_by_key(|key| feed[*key]);
                        let finished = found.len() <= rows_max;
                        found.truncate(rows_max);
                        let through = if finished { lsn } else { feed[*found.last().unwrap()] };
                        let given: Vec<_> = found.iter().map(|key| (*key, writes[*key].clone())).collect();
                        let stretch = FeedStretch { from: after, through: Lsn(through), limit: Lsn(lsn), finished };
                        reading = Some((stretch, given));
                    }
                    Step::Begin(_) => {}
                    Step::End => {
                        let Some((stretch, given)) = reading.take() else { continue };
                        for (key, lsns) in given {
                            has[key].extend(lsns);
                        }
                        let progress = pending_handoffs.advance((TARGET, PARTITION), stretch);
                        if progress == FeedProgress::GivenUp {
                            has.clone_from(&writes);
                        } else if progress == FeedProgress::CaughtUp {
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
