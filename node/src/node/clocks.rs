//! Chooses the time that this node uses: its own clock, or that of the majority if they differ much.
//!
//! Shape: every node sends the time of its clock when it connects, and with each comparison of system state.
//! If more than half of the clocks agree and this node's clock is far from them, the node uses their time and
//! reports that, until its own clock is right again. So a wrong clock gives no write a wrong date and lets no
//! value expire early.
//! Units: a clock is stored as the wall time, in ms since 1970, at which this process's monotonic clock was
//! 0. This number stays the same while a clock runs, so any change means that the clock was set.
//! Source: docs/decisions/0041. Invariant: two nodes alone never correct each other, because neither is a
//! majority.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::{Instant, Now, WallTime};

/// The clocks of this node and of all connected nodes.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    own: i64,
    others: BTreeMap<NodeId, i64>,
    /// The last reading of this node's wall clock.
    last: WallTime,
    /// How far this node's clock is ahead of the majority's; 0 if the difference is small.
    ahead_ms: i64,
    /// Whether another node's clock differs from this node's by more than `CLOSE_MS`.
    differs: bool,
    /// When that was last so, or this node's clock was set.
    differed_at: Option<Instant>,
    /// When this node's clock last jumped ahead by more than `OFF_MS`.
    jumped_at: Option<Instant>,
}

impl Clocks {
    /// Creates the clocks of a process that starts now.
    pub(super) fn started(now: Now) -> Self {
        Self { own: at_zero(now.wall, now.instant), last: now.wall, ..Self::default() }
    }

    /// Takes a reading of this node's clocks, and returns the time to use.
    pub(super) fn read(&mut self, now: Now) -> Now {
        let own = at_zero(now.wall, now.instant);
        self.last = now.wall;
        if self.differs || own.abs_diff(self.own) > CLOSE_MS {
            self.differed_at = Some(now.instant);
        }
        if own - self.own > OFF_MS.cast_signed() {
            self.jumped_at = Some(now.instant);
        }
        if own.abs_diff(self.own) > STEP_MS {
            self.own = own;
            self.compare();
        }
        Now { wall: WallTime(now.wall.0.saturating_add_signed(-self.ahead_ms)), ..now }
    }

    /// Returns the last reading of this node's wall clock, right or wrong.
    pub(super) const fn last(&self) -> WallTime {
        self.last
    }

    /// Takes a reading of another node's clock.
    pub(super) fn heard(&mut self, node: NodeId, wall: WallTime, now: Instant) {
        self.others.insert(node, at_zero(wall, now));
        self.compare();
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.others.remove(&node);
        self.compare();
    }

    /// Returns how far this node's clock is ahead of the majority's, or behind it if negative; `None` if the
    /// difference is small.
    pub(super) fn is_off_by_ms(&self) -> Option<i64> {
        (self.ahead_ms != 0).then_some(self.ahead_ms)
    }

    /// Returns whether a stored value may have a date that this node's time has not reached.
    pub(super) fn differed_lately(&self, now: Instant) -> bool {
        self.differs || self.differed_at.is_some_and(|at| now.since(at) < DATES_AHEAD_FOR)
    }

    /// Returns a time that has certainly passed: the clocks of a majority of `members_count` nodes have reached it.
    /// Returns `None` if too few clocks are known, or if this node's clock has just jumped ahead. Hiding a value too
    /// early can be undone, but taking its bytes cannot.
    pub(super) fn passed(&self, now: Instant, members_count: usize) -> Option<WallTime> {
        if self.jumped_at.is_some_and(|at| now.since(at) < JUMP_DOUBTED_FOR) {
            return None;
        }
        let mut all: Vec<i64> = self.others.values().copied().chain([self.own]).collect();
        all.sort_unstable();
        let reached = all.iter().rev().nth(members_count.max(all.len()) / 2)?;
        Some(WallTime((now.0 / 1_000).saturating_add_signed(*reached)))
    }

    /// Compares all clocks, and decides whether to use the majority's time.
    fn compare(&mut self) {
        let mut all: Vec<i64> = self.others.values().copied().chain([self.own]).collect();
        all.sort_unstable();
        self.differs = all.iter().any(|clock| clock.abs_diff(self.own) > CLOSE_MS);

        let middle = all[all.len() / 2];
        let agree = all.iter().filter(|clock| clock.abs_diff(middle) <= OFF_MS).count();
        let is_off = agree * 2 > all.len() && self.own.abs_diff(middle) > OFF_MS;
        let ahead_ms = if is_off { self.own - middle } else { 0 };
        if is_off != (self.ahead_ms != 0) {
            tracing::warn!(
                ahead_ms,
                "this node's clock and those of most others {}",
                if is_off { "differ" } else { "agree" }
            );
        }
        self.ahead_ms = ahead_ms;
    }
}

/// Returns the wall time at which the monotonic clock was 0.
fn at_zero(wall: WallTime, instant: Instant) -> i64 {
    wall.0.cast_signed() - (instant.0 / 1_000).cast_signed()
}

/// Largest difference that is ignored. Guess: more than a message takes on busy machines, less than people
/// notice.
const OFF_MS: u64 = 5_000;
/// Largest difference at which clocks count as equal. Guess: more than a message takes between two regions.
const CLOSE_MS: u64 = 250;
/// How long a date from a wrong clock can stay ahead. A later date is implausible, and is replaced.
const DATES_AHEAD_FOR: Duration = Duration::from_secs(60);
/// How long a clock that has jumped ahead takes no value's bytes. Guess: time services correct a mistake sooner.
const JUMP_DOUBTED_FOR: Duration = Duration::from_secs(600);
/// If this node's clock is set by more than this, all clocks are compared again.
const STEP_MS: u64 = 100;

#[cfg(test)]
mod tests {
    use super::*;

    fn now(wall: u64) -> Now {
        Now { instant: Instant(1_000_000), wall: WallTime(wall) }
    }

    fn clocks(others: &[u64]) -> Clocks {
        let mut clocks = Clocks::started(now(1_000_000));
        for (node, wall) in (2..).zip(others) {
            clocks.heard(NodeId(node), WallTime(*wall), Instant(1_000_000));
        }
        clocks
    }

    #[test]
    fn a_clock_that_differs_from_the_majority_is_not_used_until_it_is_right_again() {
        let mut clocks = clocks(&[1_000_000, 1_000_400]);
        assert_eq!(clocks.read(now(8_000_000)).wall, WallTime(1_000_400));
        assert_eq!((clocks.is_off_by_ms(), clocks.last()), (Some(6_999_600), WallTime(8_000_000)));
        assert_eq!(clocks.read(now(1_000_100)).wall, WallTime(1_000_100));
        assert_eq!(clocks.is_off_by_ms(), None);
        assert_eq!(clocks.read(now(10)).wall, WallTime(1_000_000), "a clock may be behind, too");
    }

    #[test]
    fn a_time_has_passed_only_when_a_majority_of_the_members_has_reached_it() {
        let at = Instant(1_000_000);
        assert_eq!(clocks(&[9_000_000, 999_000]).passed(at, 3), Some(WallTime(1_000_000)));
        assert_eq!(clocks(&[9_000_000]).passed(at, 3), Some(WallTime(1_000_000)));
        assert_eq!(clocks(&[9_000_000]).passed(at, 5), None);
        assert_eq!(clocks(&[]).passed(at, 1), Some(WallTime(1_000_000)));
    }

    #[test]
    fn a_clock_that_has_jumped_ahead_is_doubted_for_a_while() {
        let mut alone = clocks(&[]);
        let at = alone.read(now(9_000_000)).instant;
        assert_eq!(alone.passed(at, 1), None);
        assert!(alone.passed(at + JUMP_DOUBTED_FOR, 1).is_some());
    }

    #[test]
    fn without_a_majority_that_agrees_a_node_uses_its_own_clock() {
        for others in [&[][..], &[1_000_000], &[1_000_000, 90_000_000]] {
            let mut clocks = clocks(others);
            assert_eq!(clocks.read(now(50_000_000)).wall, WallTime(50_000_000), "{others:?}");
        }
        let mut alone = clocks(&[1_000_000, 1_000_000]);
        assert_ne!(alone.read(now(50_000_000)).wall, WallTime(50_000_000));
        alone.forget(NodeId(2));
        assert_eq!(alone.read(now(50_000_000)).wall, WallTime(50_000_000));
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
}
