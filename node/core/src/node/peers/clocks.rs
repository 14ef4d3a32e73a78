//! Chooses the time that this node uses: its own clock, or that of the majority if they differ
//! much.
//!
//! Wall time dates last-write-wins values and expires values. One node with a clock that is a year
//! ahead could thus expire all data, or write values that no later write replaces. So every node
//! sends the time of its clock when it connects, and with each exchange of cluster metadata. Then:
//!
//! - If more than half of the clocks agree, and this node's clock is far from them, the node uses
//!   their time until its own clock is right again. The result is the *time in use*.
//! - Without such a majority, as when one of three nodes is down, only the clocks count that still
//!   show the time of an earlier majority.
//! - If that decides nothing either, the time is *disputed*, and the node refuses writes that
//!   depend on it.
//!
//! Smaller differences are not corrected, but make each last-write-wins put begin with a read
//! (`differed_lately`). A report that has waited on a busy link looks like a clock that is behind,
//! and must not add these reads to an overload. But no delay makes a clock seem ahead. So a node
//! that really is behind sees that the others are ahead, and says so in its reports.
//!
//! Most clocks can also be wrong together. Steps that cannot be undone therefore go by the *trusted
//! time*, which follows a jump only after a while (`trust`).
//!
//! Units: a *clock* is stored as an offset: the wall time, in ms since 1970, at which this
//! process's monotonic clock showed zero. The offset stays the same while a clock runs, so clocks
//! can be compared at any time, and any change means that the clock was set.
//!
//! Source: docs/design/membership.md#clocks.
//!
//! Invariant: the time of an earlier majority only selects among clocks, and is never used itself.
//! It advances with the monotonic clock, which stands still while a machine is suspended.

mod trust;

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::{CLOCK_AHEAD_MS_MAX, Instant, Now, WallTime};

use self::trust::TrustedTime;
use crate::paxos::ClocksSinceStart;
use crate::rules::Rule;

/// The clocks of this node and of all connected nodes.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    own: NodeClock,
    others: SortedMap<NodeId, NodeClock>,
    /// The last clocks of nodes whose link has ended. They do not vote, but show whether the next
    /// report is late.
    disconnected: SortedMap<NodeId, NodeClock>,
    /// The last reading of this node's clocks.
    last: Now,
    /// How far this node's clock is ahead of the majority's; 0 if the difference is small.
    ahead_ms: i64,
    /// The largest difference between the clocks, while the time is disputed.
    dispute_ms: Option<u64>,
    /// The median clock. More than half of all clocks have reached its time.
    reached: i64,
    /// The latest time that another node's report shows to have passed.
    confirmed_until: Option<WallTime>,
    /// The clock in use when the connected clients were told the time.
    welcomed: i64,
    /// Whether another node's clock is ahead of this node's by more than `CLOSE_MS`.
    is_behind: bool,
    /// When that was last so, or this node's clock was set.
    was_behind_at: Option<Instant>,
    /// Whether another node's clock seems as much behind this node's, and that node agrees.
    is_other_behind: bool,
    /// When such a report was last ignored, because it may have been late.
    ignored_at: Option<Instant>,
    /// `None` until the cluster is formed.
    trusted: Option<TrustedTime>,
    first_agreed: FirstAgreedClock,
    /// While this node was cut off from the majority, others may have dated writes by clocks that
    /// it has not seen. It must expect such dates until this time. `None` while it is cut off.
    rejoins_until: Option<Instant>,
}

/// The clock on which this process first agreed with a majority.
#[derive(Clone, Copy, Debug, Default)]
enum FirstAgreedClock {
    #[default]
    Awaited,
    /// It is in use, and has run with the monotonic clock `since` then.
    Running { clock: i64, since: Instant },
    /// The time in use has jumped, so it cannot measure lifetimes any more.
    Left,
}

/// One node's clock, and the time of the last majority that the node has seen.
#[derive(Clone, Copy, Debug, Default)]
struct NodeClock {
    /// What the node's wall clock shows, as an offset.
    shows: i64,
    /// The clock of the last majority that the node has seen.
    agreed: Option<i64>,
    /// The clock that another node trusts.
    trusted: Option<i64>,
    /// When another node's report has arrived.
    heard_at: Instant,
    /// See `ClockReport`.
    may_be_behind: bool,
}

/// The times that a node sends to others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReport {
    /// The reading of its wall clock, right or wrong.
    pub(crate) wall: WallTime,
    /// The time according to the last majority that it has seen.
    pub(crate) agreed: Option<WallTime>,
    pub(crate) trusted: Option<WallTime>,
    /// Whether it has lately seen a clock that is ahead of its own, or its own was set.
    pub(crate) may_be_behind: bool,
}

impl NodeClock {
    /// Returns the latest time that this report of another node vouches for. This node's monotonic
    /// clock can jump, too, so the report is assumed to run on for a short time only.
    fn confirms_until(&self) -> WallTime {
        wall_at(self.trusted.unwrap_or(self.shows).min(self.shows), self.heard_at + REPORT_RUNS_FOR)
    }
}

impl Clocks {
    /// Creates the clocks of a process that starts now.
    pub(crate) fn started(now: Now) -> Self {
        let shows = at_zero(now.wall, now.instant);
        let own = NodeClock { shows, ..NodeClock::default() };
        Self {
            own,
            last: now,
            reached: shows,
            welcomed: shows,
            rejoins_until: Some(Instant(0)),
            ..Self::default()
        }
    }

    /// Takes a reading of this node's clocks, and returns the time to use.
    pub(crate) fn read(&mut self, now: Now) -> Now {
        let shows = at_zero(now.wall, now.instant);

        // A change of the offset means that the wall clock was set.
        let step_ms = shows - self.own.shows;
        self.last = now;
        if self.is_behind || step_ms.unsigned_abs() > CLOSE_MS {
            self.was_behind_at = Some(now.instant);
        }
        if step_ms.unsigned_abs() > OFF_MS && self.others.is_empty() {
            // The correction was for the clock as it was before.
            self.ahead_ms = 0;
        }
        if step_ms.unsigned_abs() > STEP_MS {
            self.own.shows = shows;
            self.compare();
        }
        self.corrected(now)
    }

    const fn corrected(&self, now: Now) -> Now {
        Now { wall: WallTime(now.wall.0.saturating_add_signed(-self.ahead_ms)), ..now }
    }

    /// Returns the times to send to other nodes.
    pub(crate) fn report(&self) -> ClockReport {
        let Now { instant, wall } = self.last;
        ClockReport {
            wall,
            agreed: self.own.agreed.map(|agreed| wall_at(agreed, instant)),
            trusted: self.trusted(instant),
            may_be_behind: self.was_behind_lately(instant),
        }
    }

    /// Takes the times that another node has sent.
    pub(crate) fn heard(&mut self, node: NodeId, report: ClockReport, now: Instant) {
        let shows = at_zero(report.wall, now);
        let known = self.others.get(&node).or_else(|| self.disconnected.get(&node));

        // A report that was delayed looks like a clock that is behind. Such reports are ignored for
        // a while, so that busy links cannot set the time back.
        if known.is_some_and(|known| self.may_be_late(known, shows, now)) {
            if report.may_be_behind {
                self.ignored_at = Some(now);
            }
            return;
        }
        let agreed = report.agreed.map(|wall| at_zero(wall, now));
        let trusted = report.trusted.map(|wall| at_zero(wall, now));
        let may_be_behind = report.may_be_behind;
        self.others
            .insert(node, NodeClock { shows, agreed, trusted, heard_at: now, may_be_behind });
        self.compare();
    }

    /// Returns whether a report may have waited on a busy link: its clock was right a moment ago,
    /// and now seems a little behind.
    fn may_be_late(&self, known: &NodeClock, shows: i64, now: Instant) -> bool {
        let used = self.used();
        let is_behind = shows < used && (OFF_MS + 1..=DELAY_MS_MAX).contains(&shows.abs_diff(used));
        is_behind && known.shows.abs_diff(used) <= OFF_MS && now.since(known.heard_at) < LATE_FOR
    }

    /// Stops counting the clock of a node whose connection has ended.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.disconnected.retain(|_, clock| self.last.instant.since(clock.heard_at) < LATE_FOR);
        self.disconnected.extend(self.others.remove(&node).map(|clock| (node, clock)));
        self.compare();
    }

    /// Returns how far this node's clock is ahead of the majority's, or behind it if negative;
    /// `None` if the difference is small.
    pub(crate) fn is_off_by_ms(&self) -> Option<i64> {
        (self.ahead_ms != 0).then_some(self.ahead_ms)
    }

    /// Returns the largest difference between the clocks, if it is large and no majority decides
    /// which one is right.
    pub(crate) const fn dispute_ms(&self) -> Option<u64> {
        self.dispute_ms
    }

    /// Returns whether the time in use has jumped since the last call that returned true. Connected
    /// clients still have the earlier time.
    pub(crate) const fn take_jump(&mut self) -> bool {
        let used = self.used();
        let has_jumped = used.abs_diff(self.welcomed) > OFF_MS;
        if has_jumped {
            self.welcomed = used;
        }
        has_jumped
    }

    /// Returns whether clocks have differed so recently that a stored value may have a date which
    /// the time of this node, or of the replica that dates a put, has not reached.
    pub(crate) fn differed_lately(&self, now: Instant) -> bool {
        // A clock that is behind leaves no dates in the future, so it matters only while it is.
        self.was_behind_lately(now)
            || self.is_other_behind
            || self.ignored_at.is_some_and(|at| now.since(at) < LATE_FOR)
            || now < self.rejoins_until()
    }

    /// Returns whether another clock, or this one before it was set, may have given dates that this
    /// node's clock has not reached.
    fn was_behind_lately(&self, now: Instant) -> bool {
        self.is_behind || self.was_behind_at.is_some_and(|at| now.since(at) < DATES_AHEAD_FOR)
    }

    /// Returns until when this node may lack writes that were dated while it had no link to a
    /// majority.
    pub(crate) fn rejoins_until(&self) -> Instant {
        if Rule::RejoinersCheckDates.is_broken() {
            Instant(0)
        } else {
            self.rejoins_until.unwrap_or(Instant(u64::MAX))
        }
    }

    /// Updates the trusted time. `noted` is the one in the cluster metadata; a new cluster has
    /// none, and trusts its clocks.
    pub(crate) fn follow(&mut self, now: Instant, members_count: usize, noted: Option<WallTime>) {
        let has_majority = 2 * (self.others.len() + 1) > members_count;

        // After a start, the trusted time goes on from the last note, not from the wall clock.
        if let Some(noted) = noted {
            self.trusted.get_or_insert(TrustedTime::new(at_zero(noted, now)));
            self.rejoins_until =
                has_majority.then(|| self.rejoins_until.unwrap_or(now + DATES_AHEAD_FOR));
        }
        if has_majority && self.dispute_ms.is_none() {
            let used = self.used();
            let others = self.others.values().filter_map(|clock| clock.trusted);
            self.trusted.get_or_insert(TrustedTime::new(used)).follow(now, used, others);
            if matches!(self.first_agreed, FirstAgreedClock::Awaited) {
                self.first_agreed = FirstAgreedClock::Running { clock: used, since: now };
            }
        }
    }

    /// Returns the time in use.
    pub(crate) const fn wall(&self, now: Instant) -> WallTime {
        wall_at(self.used(), now)
    }

    pub(crate) fn trusted(&self, now: Instant) -> Option<WallTime> {
        Some(wall_at(self.trusted?.clock, now))
    }

    /// Returns whether the time in use is the trusted time, and this node has links to a majority.
    pub(crate) fn is_trusted(&self) -> bool {
        self.trusted.is_some_and(|trusted| trusted.clock == self.used())
            && self.rejoins_until.is_some()
    }

    /// Returns how far the time in use is from the trusted time; see `TrustedTime::large_step_ms`.
    pub(crate) fn large_step_ms(&self) -> Option<i64> {
        self.trusted?.large_step_ms(self.used())
    }

    /// Returns the time that most clocks of the connected nodes have reached, and the time in use,
    /// too. While the clocks are trusted, `passed` is the same.
    pub(crate) fn reached(&self, now: Instant) -> WallTime {
        wall_at(self.reached.min(self.used()), now)
    }

    /// Returns a time that has certainly passed: the trusted time and most clocks of the connected
    /// nodes have reached it, and another node confirms it. Returns `None` if this node is cut off
    /// from all others of `members_count` nodes. Hiding a value too early can be undone, but
    /// deleting it cannot.
    pub(crate) fn passed(&self, now: Instant, members_count: usize) -> Option<WallTime> {
        let reached = wall_at(self.reached, now).min(self.trusted(now)?);
        if members_count > 1 {
            self.confirmed_until.map(|until| until.min(reached))
        } else {
            Some(reached)
        }
    }

    /// Returns what is known of the time after a start, while the clocks are ahead of the trusted
    /// time and so not trusted yet. Returns `None` once they are trusted, or if they have jumped
    /// since the start. As for `passed`, another node must confirm them.
    pub(crate) fn since_start(
        &self,
        now: Instant,
        members_count: usize,
    ) -> Option<ClocksSinceStart> {
        let FirstAgreedClock::Running { since, .. } = self.first_agreed else { return None };
        if self.trusted?.clock >= self.used() || self.dispute_ms.is_some() {
            return None;
        }

        let mut reached = wall_at(self.reached, now);
        if members_count > 1 {
            let reports = self
                .others
                .values()
                .map(|other| wall_at(other.shows, other.heard_at + REPORT_RUNS_FOR));
            reached = reached.min(reports.max()?);
        }
        Some(ClocksSinceStart { reached, running_ms: now.since(since).as_millis() as u64 })
    }

    /// Returns the clock in use: this node's, corrected by the majority.
    const fn used(&self) -> i64 {
        self.own.shows - self.ahead_ms
    }

    /// Compares all clocks, after one of them has changed.
    fn compare(&mut self) {
        self.choose_time();
        if let FirstAgreedClock::Running { clock, .. } = self.first_agreed
            && clock.abs_diff(self.used()) > OFF_MS
        {
            self.first_agreed = FirstAgreedClock::Left;
        }
    }

    /// Decides which time to use. A node that is alone keeps its correction.
    fn choose_time(&mut self) {
        let all = self.sorted();
        let own = self.own.shows;
        self.reached = all[(all.len() - 1) / 2];
        self.confirmed_until = self.others.values().map(NodeClock::confirms_until).max();
        self.is_behind = all[all.len() - 1].abs_diff(own) > CLOSE_MS;
        self.is_other_behind = self.others.values().any(|other| {
            other.may_be_behind && other.shows < own && other.shows.abs_diff(own) > CLOSE_MS
        });
        if self.others.is_empty() {
            self.dispute_ms = None;
            return;
        }

        // Find the right time: that of a majority of all clocks, or else of a majority of those
        // that an earlier majority backs.
        let earlier: Vec<i64> = self.all().filter_map(|clock| clock.agreed).collect();
        let is_backed =
            |clock: &i64| earlier.iter().any(|agreed| agreed.abs_diff(*clock) <= OFF_MS);
        let right = majority(&all)
            .or_else(|| majority(&all.iter().copied().filter(is_backed).collect::<Vec<_>>()));

        // A small difference is not corrected. Without a right time, a large one is a dispute.
        let ahead_ms =
            right.map(|right| own - right).filter(|ms| ms.unsigned_abs() > OFF_MS).unwrap_or(0);
        let spread_ms = all[all.len() - 1].abs_diff(all[0]);
        let dispute_ms = (right.is_none() && spread_ms > CLOCK_AHEAD_MS_MAX).then_some(spread_ms);
        if right.is_some() {
            self.own.agreed = Some(own - ahead_ms);
        }

        // Log only changes.
        if dispute_ms.is_some() && self.dispute_ms.is_none() {
            tracing::warn!(
                spread_ms,
                "the clocks of the connected nodes differ, and no majority agrees; check NTP on all nodes"
            );
        } else if (ahead_ms != 0) != (self.ahead_ms != 0) {
            let verdict = if ahead_ms == 0 { "agree" } else { "differ; check NTP on this node" };
            tracing::warn!(ahead_ms, "this node's clock and those of most others {verdict}");
        }
        self.ahead_ms = ahead_ms;
        self.dispute_ms = dispute_ms;
    }

    fn all(&self) -> impl Iterator<Item = &NodeClock> {
        self.others.values().chain([&self.own])
    }

    fn sorted(&self) -> Vec<i64> {
        let mut all: Vec<i64> = self.all().map(|clock| clock.shows).collect();
        all.sort_unstable();
        all
    }
}

/// Returns the time on which more than half of these sorted clocks agree.
fn majority(clocks: &[i64]) -> Option<i64> {
    // A group of more than half of the clocks always includes the median.
    let middle = *clocks.get(clocks.len() / 2)?;
    let agree = clocks.iter().filter(|clock| clock.abs_diff(middle) <= OFF_MS).count();
    (agree * 2 > clocks.len()).then_some(middle)
}

/// Returns what a clock shows at `instant`.
const fn wall_at(clock: i64, instant: Instant) -> WallTime {
    WallTime((instant.0 / 1_000).saturating_add_signed(clock))
}

/// Returns the wall time at which the monotonic clock was 0.
fn at_zero(wall: WallTime, instant: Instant) -> i64 {
    wall.0.min(WALL_MS_MAX).cast_signed() - (instant.0 / 1_000).cast_signed()
}

/// Largest difference between clocks that is not corrected. Guess: more than a message takes on
/// busy machines. With less, delays would be taken for wrong clocks; with more, a wrong clock could
/// misdate writes and expire values by that much.
const OFF_MS: u64 = 5_000;
/// Longest delay of a report that is not taken for a difference of clocks at once. Guess: longer
/// than a busy link delays one. With less, late reports could set the time back; with more, it
/// would take `LATE_FOR` to notice even a large step back.
const DELAY_MS_MAX: u64 = 60_000;
/// How long such reports are ignored. After that, the other node's clock is taken to be behind.
const LATE_FOR: Duration = Duration::from_secs(60);
/// Largest difference at which clocks count as equal. Guess: more than a message takes between two
/// regions. With less, puts to last-write-wins keys would needlessly begin with a read; with more,
/// they would skip it although a stored date can be that far ahead.
const CLOSE_MS: u64 = 250;
/// How long a date from a wrong clock can stay ahead. A later date is implausible, and is replaced.
const DATES_AHEAD_FOR: Duration = Duration::from_secs(60);
/// How long another node's clock is assumed to run on after its report. Guess: a few exchanges of
/// cluster metadata. With less, expiry would pause between reports; with more, a jump of this
/// node's monotonic clock could delete values that much too early.
const REPORT_RUNS_FOR: Duration = Duration::from_secs(10);
/// If this node's clock is set by more than this, all clocks are compared again.
const STEP_MS: u64 = 100;
/// A later reading counts as this one, so that differences of clocks cannot overflow. It is the
/// last that an `Hlc` can hold.
const WALL_MS_MAX: u64 = (1 << 48) - 1;

#[cfg(test)]
mod tests {
    use super::trust::DOUBTED_FOR;
    use super::*;

    fn now(wall: u64) -> Now {
        Now { instant: Instant(1_000_000), wall: WallTime(wall) }
    }

    fn clocks(others: &[u64]) -> Clocks {
        let mut clocks = Clocks::started(now(1_000_000));
        clocks.follow(now(0).instant, 1, None);
        for (node, wall) in (2..).zip(others) {
            hear(&mut clocks, node, *wall, None);
        }
        clocks
    }

    fn hear(clocks: &mut Clocks, node: u64, wall: u64, agreed: Option<u64>) {
        clocks.heard(
            NodeId(node),
            ClockReport {
                wall: WallTime(wall),
                agreed: agreed.map(WallTime),
                trusted: None,
                may_be_behind: false,
            },
            now(0).instant,
        );
    }

    #[test]
    fn a_clock_that_differs_from_the_majority_is_not_used_until_it_is_right_again() {
        let mut clocks = clocks(&[1_000_000, 1_000_400]);
        assert_eq!(clocks.read(now(8_000_000)).wall, WallTime(1_000_400));
        assert_eq!(
            (clocks.is_off_by_ms(), clocks.report().wall),
            (Some(6_999_600), WallTime(8_000_000))
        );
        assert_eq!(clocks.read(now(1_000_100)).wall, WallTime(1_000_100));
        assert_eq!(clocks.is_off_by_ms(), None);
        assert_eq!(clocks.read(now(10)).wall, WallTime(1_000_000), "a clock may be behind, too");
    }

    #[test]
    fn reports_that_were_delayed_do_not_set_the_time_back_unless_all_are_late_for_long() {
        for has_reconnected in [false, true] {
            let mut clocks = clocks(&[1_000_000, 1_000_000]);
            if has_reconnected {
                for node in [2, 3] {
                    clocks.forget(NodeId(node));
                }
            }
            let mut hear_late = |after: Duration| {
                let report = ClockReport {
                    wall: WallTime(992_000 + after.as_millis() as u64),
                    agreed: None,
                    trusted: None,
                    may_be_behind: false,
                };
                for node in [2, 3] {
                    clocks.heard(NodeId(node), report, now(0).instant + after);
                }
                clocks.is_off_by_ms()
            };
            assert_eq!(hear_late(LATE_FOR / 2), None);
            assert_eq!(hear_late(LATE_FOR), Some(8_000));
        }
    }

    #[test]
    fn a_time_has_passed_only_when_most_connected_nodes_have_reached_it() {
        let at = Instant(1_000_000);
        assert_eq!(clocks(&[9_000_000, 999_000]).passed(at, 3), Some(WallTime(1_000_000)));
        assert_eq!(clocks(&[9_000_000]).passed(at, 3), Some(WallTime(1_000_000)));
        assert_eq!(clocks(&[999_000, 998_000]).passed(at, 9), Some(WallTime(999_000)));
        assert_eq!(clocks(&[]).passed(at, 3), None);
        assert_eq!(clocks(&[]).passed(at, 1), Some(WallTime(1_000_000)));
    }

    #[test]
    fn one_recent_report_keeps_the_time_running_in_a_large_cluster() {
        let mut clocks = clocks(&[1_000_000; 99]);
        let later = now(0).instant + Duration::from_secs(60);
        clocks.heard(
            NodeId(2),
            ClockReport {
                wall: WallTime(1_060_000),
                agreed: None,
                trusted: None,
                may_be_behind: false,
            },
            later,
        );
        assert_eq!(clocks.passed(later, 100), Some(WallTime(1_060_000)));
    }

    #[test]
    fn a_jump_of_the_monotonic_clock_does_not_advance_the_clocks_of_other_nodes() {
        let mut clocks = clocks(&[1_000_000, 1_000_000]);
        let jumped = clocks.read(Now {
            instant: now(0).instant + Duration::from_secs(7_200),
            wall: WallTime(8_200_000),
        });
        assert_eq!(clocks.passed(jumped.instant, 3), Some(WallTime(1_010_000)));
    }

    #[test]
    fn a_jump_and_a_start_are_doubted_for_a_while() {
        for mut alone in [clocks(&[]), Clocks::started(now(9_000_000))] {
            let start = alone.read(now(9_000_000)).instant;
            let passed = [start, start + DOUBTED_FOR / 2, start + DOUBTED_FOR].map(|at| {
                alone.follow(at, 1, Some(WallTime(1_000_000)));
                alone.passed(at, 1).unwrap().0
            });
            assert_eq!(passed, [1_000_000, 1_300_000, 9_600_000]);
        }
    }

    #[test]
    fn a_node_that_starts_trusts_at_once_what_another_node_trusts() {
        let at = now(0).instant;
        let wall = WallTime(9_000_000);
        let mut clocks = Clocks::started(now(wall.0));
        for trusted in [Some(WallTime(1_000_000)), Some(wall)] {
            clocks.heard(
                NodeId(2),
                ClockReport { wall, agreed: None, trusted, may_be_behind: false },
                at,
            );
            clocks.follow(at, 3, Some(WallTime(1_000_000)));
            assert_eq!(clocks.passed(at, 3), trusted);
        }
    }

    #[test]
    fn a_node_keeps_the_time_of_the_majority_when_other_nodes_go_down() {
        let mut clocks = clocks(&[1_000_000, 1_000_000]);
        clocks.read(now(50_000_000));
        for node in [2, 3] {
            clocks.forget(NodeId(node));
            assert_eq!(
                (clocks.read(now(50_000_000)).wall, clocks.dispute_ms()),
                (WallTime(1_000_000), None)
            );
        }
        assert_eq!(
            clocks.read(now(1_000_200)).wall,
            WallTime(1_000_200),
            "the clock was corrected"
        );
    }

    #[test]
    fn of_two_clocks_the_one_counts_that_shows_the_time_of_an_earlier_majority() {
        let mut jumping = clocks(&[1_000_000]);
        assert_eq!(jumping.read(now(50_000_000)).wall, WallTime(1_000_000));

        let mut restarted = clocks(&[]);
        hear(&mut restarted, 2, 50_000_000, Some(50_000_000));
        assert_eq!(restarted.read(now(1_000_000)).wall, WallTime(50_000_000));
        assert!(restarted.take_jump() && !restarted.take_jump());

        let mut right = clocks(&[1_000_000]);
        hear(&mut right, 2, 50_000_000, None);
        assert_eq!(
            (right.read(now(1_000_000)).wall, right.dispute_ms()),
            (WallTime(1_000_000), None)
        );
        assert!(!right.take_jump());
    }

    #[test]
    fn the_time_is_disputed_while_clocks_are_far_apart_and_no_majority_decides() {
        let mut disputed = clocks(&[50_000_000]);
        assert_eq!(
            (disputed.read(now(1_000_000)).wall, disputed.dispute_ms()),
            (WallTime(1_000_000), Some(49_000_000))
        );
        hear(&mut disputed, 3, 90_000_000, None);
        assert!(disputed.dispute_ms().is_some());
        hear(&mut disputed, 3, 1_000_000, None);
        assert_eq!(disputed.dispute_ms(), None);
        assert_eq!(clocks(&[1_030_000]).dispute_ms(), None, "clocks may differ by a minute");
    }

    #[test]
    fn a_machine_that_was_suspended_takes_the_time_of_the_others() {
        let mut clocks = clocks(&[1_000_000, 1_000_000]);
        clocks.forget(NodeId(3));
        clocks.read(now(50_000_000));
        hear(&mut clocks, 2, 50_000_000, Some(50_000_000));
        assert_eq!(clocks.read(now(50_000_000)).wall, WallTime(50_000_000));
    }

    #[test]
    fn a_small_difference_is_remembered_until_the_dates_from_that_time_have_passed() {
        let at = Instant(1_000_000);
        assert!(!clocks(&[1_000_000, 1_000_100]).differed_lately(at));

        let mut clocks = clocks(&[1_000_000, 1_003_000]);
        clocks.read(now(1_000_000));
        clocks.forget(NodeId(3));
        assert!(clocks.differed_lately(at + DATES_AHEAD_FOR / 2));
        assert!(!clocks.differed_lately(at + DATES_AHEAD_FOR));
    }

    /// Lets a node with the clock `wall` hear `node`, and returns its report.
    fn report_of_other(wall: u64, node: &Clocks) -> ClockReport {
        let mut other = Clocks::started(now(wall));
        other.heard(NodeId(1), node.report(), now(0).instant);
        other.report()
    }

    #[test]
    fn a_late_report_of_a_right_clock_makes_no_put_begin_with_a_read() {
        for delay_ms in [300, 8_000] {
            let mut clocks = clocks(&[1_000_000, 1_000_000]);
            let report = report_of_other(1_000_000, &clocks);
            let arrival = now(0).instant + Duration::from_millis(delay_ms);
            clocks.heard(NodeId(2), report, arrival);
            assert!(!clocks.differed_lately(arrival), "{delay_ms} ms");
        }
    }

    #[test]
    fn a_clock_that_is_behind_makes_puts_begin_with_a_read() {
        for behind_ms in [300, 8_000] {
            let mut clocks = clocks(&[1_000_000, 1_000_000]);
            let report = report_of_other(1_000_000 - behind_ms, &clocks);
            clocks.heard(NodeId(2), report, now(0).instant);
            assert!(clocks.differed_lately(now(0).instant), "{behind_ms} ms");
        }
    }

    #[test]
    fn a_peer_that_reports_an_absurd_time_is_outvoted() {
        assert_eq!(clocks(&[1 << 63, 1_000_000]).is_off_by_ms(), None);
    }

    #[test]
    fn clocks_measure_lifetimes_after_a_start_until_they_jump() {
        let start = now(0).instant;
        let mut clocks = Clocks::started(now(9_000_000));
        clocks.follow(start, 1, Some(WallTime(1_000_000)));
        let later = start + Duration::from_secs(2);
        let measured = ClocksSinceStart { reached: WallTime(9_002_000), running_ms: 2_000 };
        assert_eq!(clocks.since_start(later, 1), Some(measured));
        assert_eq!(clocks.since_start(later, 3), None, "no other node confirms the time");

        for wall in [50_000_000, 9_000_000] {
            clocks.read(now(wall));
            clocks.follow(start, 1, Some(WallTime(1_000_000)));
            assert_eq!(clocks.since_start(later, 1), None);
        }
    }
}
