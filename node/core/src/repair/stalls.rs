//! Finds repairs that make no progress, so that operators can be warned.
//!
//! When the comparison of a partition with a peer fails, a `Setback` begins. A verdict without a
//! failure ends it, and progress restarts its clock. If it still fails after `STALL_AFTER`, the
//! repair is *stalled*. A mere response is no progress: each attempt walks from the start and finds
//! a few recent writes, even if it always fails at the same row.
//!
//! Source: docs/design/repair.md#stalled-repair.
//! Invariant: only a failure makes a repair stalled, never the passing of time, because a partition
//! may just be waiting for its turn or for the rate limit.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::healing::FailingRepair;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

/// A partition, and the peer with which it is compared.
pub(super) type ReplicaPair = (Partition, NodeId);

#[derive(Debug, Default)]
pub(super) struct Stalls {
    setbacks: SortedMap<ReplicaPair, Setback>,
    /// When any walk last merged an object.
    merged_at: Instant,
    /// The number of merges and good verdicts with each peer.
    successes: BTreeMap<NodeId, u64>,
}

/// A step of an exchange that has failed, or is overdue.
#[derive(Clone, Debug)]
pub(super) struct FailedStep {
    pub(super) began: Instant,
    pub(super) at: Instant,
    /// The node at fault.
    pub(super) node: NodeId,
    /// What went wrong, as the rest of a sentence that begins with the node's name.
    pub(super) fault: String,
    pub(super) kind: FailedStepKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailedStepKind {
    /// A request for roots, with which all partitions of the exchange fail.
    Cut,
    Walk,
    /// A walk has left out an object. It is tried again only in the next period.
    Omission,
}

#[derive(Debug, Default)]
struct Setback {
    /// The start of the first failed step, or the last progress since.
    since: Instant,
    /// `None` after progress.
    last: Option<FailedStep>,
    /// The greatest position at which a page of rows has begun.
    furthest: Bytes,
    /// Objects merged since the last failure.
    merged_count: u64,
    /// The peer's `successes` at the last failure.
    successes_count: u64,
}

impl Stalls {
    pub(super) fn failed(&mut self, pair: ReplicaPair, step: &FailedStep) {
        let successes_count = self.successes.get(&pair.1).copied().unwrap_or(0);
        // A cut may take all the time that it was given for its flush.
        let since = if step.kind == FailedStepKind::Cut { step.at } else { step.began };
        let setback =
            self.setbacks.or_insert_with(pair, || Setback { since, ..Setback::default() });
        setback.last = Some(step.clone());
        setback.merged_count = 0;
        setback.successes_count = successes_count;

        // If all walks with a peer time out one after the other, it takes long until any is tried
        // again. So this failure also renews the peer's other setbacks, if nothing has succeeded
        // since they failed.
        if step.kind == FailedStepKind::Walk {
            let unrelieved = self
                .setbacks
                .iter_mut()
                .filter(|(of, one)| of.1 == pair.1 && one.successes_count == successes_count);
            for last in unrelieved.filter_map(|(_, one)| one.last.as_mut()) {
                last.at = step.at;
            }
        }
    }

    /// Notes a step that still has no response. A slow step alone is no failure.
    pub(super) fn overdue(&mut self, pair: ReplicaPair, step: &FailedStep) {
        let hangs = step.kind == FailedStepKind::Walk && step.at.since(step.began) >= STALL_AFTER;
        if hangs || self.setbacks.get(&pair).is_some_and(|one| one.last.is_some()) {
            self.failed(pair, step);
        }
    }

    /// Notes that the rows of a node have changed. A cut that waits for its flush is then only
    /// slow.
    pub(super) fn flushing(&mut self, node: NodeId) {
        let waits = |last: &FailedStep| {
            last.kind == FailedStepKind::Cut && last.node == node && last.fault == SILENT
        };
        self.setbacks.retain(|_, setback| !setback.last.as_ref().is_some_and(waits));
    }

    pub(super) fn succeeded(&mut self, pair: ReplicaPair) {
        self.setbacks.remove(&pair);
        *self.successes.entry(pair.1).or_default() += 1;
    }

    /// Notes that both sides have told their roots.
    pub(super) fn cut(&mut self, peer: NodeId) {
        let is_of_cut = |setback: &Setback| {
            setback.last.as_ref().is_some_and(|last| last.kind == FailedStepKind::Cut)
        };
        self.setbacks.retain(|(_, with), setback| *with != peer || !is_of_cut(setback));
    }

    /// Notes that the peer has sent the rows from a position on.
    pub(super) fn reached(&mut self, now: Instant, pair: ReplicaPair, position: &[u8]) {
        if let Some(setback) =
            self.setbacks.get_mut(&pair).filter(|setback| *setback.furthest < *position)
        {
            setback.since = now;
            setback.last = None;
            setback.furthest = Bytes::copy_from_slice(position);
        }
    }

    pub(super) fn merged(&mut self, now: Instant, pair: ReplicaPair, count: u64) {
        self.merged_at = now;
        *self.successes.entry(pair.1).or_default() += 1;
        let Some(setback) = self.setbacks.get_mut(&pair) else { return };
        setback.merged_count += count;
        if setback.merged_count >= PROGRESS_COUNT_MIN {
            setback.since = now;
            setback.last = None;
        }
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(ReplicaPair) -> bool) {
        self.setbacks.retain(|pair, _| is_kept(*pair));
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = ReplicaPair> {
        self.setbacks.keys().copied()
    }

    /// Returns the failures, grouped by peer and cause.
    pub(super) fn report(
        &self,
        now: Instant,
        name_of: impl Fn(NodeId) -> String,
    ) -> Vec<FailingRepair> {
        let mut groups = BTreeMap::new();
        for (&(partition, peer), Setback { since, last, .. }) in &self.setbacks {
            let Some(last) = last.as_ref().filter(|last| !self.waits_its_turn(last)) else {
                continue;
            };
            let is_stalled = last.at.since(*since) >= STALL_AFTER;
            let group =
                groups.entry((peer, last.node, &last.fault, is_stalled)).or_insert_with(|| {
                    let cause = format!("{} {}", name_of(last.node), last.fault);
                    FailingRepair { peer, partitions: Vec::new(), cause, for_s: 0, is_stalled }
                });
            group.partitions.push(partition);
            group.for_s = group.for_s.max(now.since(*since).as_secs());
        }
        groups.into_values().collect()
    }

    /// Returns whether walks that advance have delayed the next attempt. The cause may be long
    /// gone.
    fn waits_its_turn(&self, last: &FailedStep) -> bool {
        last.kind != FailedStepKind::Omission && self.merged_at > last.at + RETRIED_WITHIN
    }
}

/// The fault of a node whose step has timed out.
pub(super) const SILENT: &str = "does not respond in time";
/// How long a repair must fail to count as stalled. It is longer than a peer refuses anti-entropy
/// while it delivers hints to a returning node.
const STALL_AFTER: Duration = Duration::from_secs(90);
/// Longer than the delay before an attempt and all its timeouts.
const RETRIED_WITHIN: Duration = Duration::from_mins(2);
/// An attempt that merges this many objects makes progress, wherever they are. Guess: more than the
/// writes in flight at a cut. A smaller value would take those for progress and hide a stall; a
/// larger one would report slow repairs as stalled.
const PROGRESS_COUNT_MIN: u64 = 1_000;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::FailedStepKind::{Cut, Walk};
    use super::*;

    const PAIR: ReplicaPair =
        (Partition { class: ReplicationClass::new(3, 0, 0), index: 7 }, NodeId(2));

    fn step(minute: u8, kind: FailedStepKind) -> FailedStep {
        let at = Instant(u64::from(minute) * 60_000_000);
        FailedStep { began: at, at, node: PAIR.1, fault: SILENT.into(), kind }
    }

    /// Lets an attempt fail every minute.
    fn after_attempts(kind: FailedStepKind, attempt: impl Fn(&mut Stalls, Instant, u8)) -> Stalls {
        let mut stalls = Stalls::default();
        for minute in 0..5 {
            attempt(&mut stalls, step(minute, kind).at, minute);
            stalls.failed(PAIR, &step(minute, kind));
        }
        stalls
    }

    fn is_stalled(stalls: &Stalls) -> bool {
        stalls
            .report(step(200, Walk).at, |_| String::new())
            .iter()
            .any(|failing| failing.is_stalled)
    }

    #[test]
    fn attempts_that_fail_at_the_same_place_are_stalled_although_each_finds_recent_writes() {
        assert!(is_stalled(&after_attempts(Walk, |stalls, now, _| {
            stalls.cut(PAIR.1);
            stalls.reached(now, PAIR, b"k");
            stalls.merged(now, PAIR, 600);
        })));
    }

    #[test]
    fn attempts_that_get_further_are_not_stalled() {
        assert!(!is_stalled(&after_attempts(Walk, |stalls, now, minute| stalls.reached(
            now,
            PAIR,
            &[minute]
        ))));
        assert!(!is_stalled(&after_attempts(Walk, |stalls, now, _| stalls.merged(
            now,
            PAIR,
            PROGRESS_COUNT_MIN
        ))));
    }

    #[test]
    fn a_partition_that_waits_its_turn_is_not_stalled() {
        assert!(!is_stalled(&after_attempts(Cut, |stalls, _, _| stalls.cut(PAIR.1))));
        let mut stalls = after_attempts(Walk, |_, _, _| ());
        stalls.merged(step(7, Walk).at, (Partition { index: 8, ..PAIR.0 }, PAIR.1), 1);
        assert!(!is_stalled(&stalls));
    }

    #[test]
    fn a_cut_that_waits_for_a_long_flush_is_not_stalled() {
        assert!(is_stalled(&after_attempts(Cut, |stalls, _, _| stalls.flushing(NodeId(1)))));
        assert!(!is_stalled(&after_attempts(Cut, |stalls, _, _| stalls.flushing(PAIR.1))));
        let mut stalls = Stalls::default();
        stalls.overdue(PAIR, &FailedStep { began: Instant(0), ..step(5, Cut) });
        assert_eq!(stalls.pairs().count(), 0);
    }

    #[test]
    fn walks_that_fail_one_after_the_other_are_stalled_unless_some_succeed() {
        let pair = |index: u8| (Partition { index: index.into(), ..PAIR.0 }, PAIR.1);
        let mut failing = Stalls::default();
        let mut mixed = Stalls::default();
        for minute in 0..3 {
            failing.failed(pair(minute), &step(minute, Walk));
            mixed.failed(pair(minute), &step(minute, Walk));
            mixed.succeeded(PAIR);
        }
        assert!(is_stalled(&failing) && !is_stalled(&mixed));
    }

    #[test]
    fn a_step_that_never_ends_stalls_and_a_slow_one_does_not() {
        let mut stalls = Stalls::default();
        stalls.overdue(PAIR, &FailedStep { began: Instant(0), ..step(1, Walk) });
        assert_eq!(stalls.pairs().count(), 0);
        stalls.overdue(PAIR, &FailedStep { began: Instant(0), ..step(2, Walk) });
        assert!(is_stalled(&stalls));
    }
}
