//! Times and clocks. The current time is always passed in.
//!
//! Units: `Instant` in microseconds of a monotonic clock with an arbitrary zero; `WallTime` in
//! milliseconds since 1970-01-01 UTC; `Hlc` = 48 bits of wall milliseconds, then 16 bits of logical
//! counter (Kulkarni et al. 2014, §3).
//! Invariant: wall time decides only the winner between concurrent `lww` values, and expiry
//! (docs/design/README.md#promises).

use std::ops::Add;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A point on the monotonic clock, in µs.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Instant(pub u64);

impl Instant {
    /// Returns the time since `earlier`; 0 if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, rhs: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(rhs.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// A point on the wall clock, in ms since 1970-01-01 UTC.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Milliseconds in a day.
    pub const DAY_MS: u64 = 86_400_000;

    /// Returns the whole days since 1970-01-01.
    #[must_use]
    pub const fn day(self) -> u64 {
        self.0 / Self::DAY_MS
    }
}

/// A day of the cluster's calendar, which follows the days since 1970-01-01 and never goes back
/// (docs/design/tombstone-gc.md#days). `Day::NONE` comes before all days.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Day(pub u16);

impl Day {
    /// No day. No actor has ended by it.
    pub const NONE: Self = Self(0);
    /// The last day of the calendar, in 2057. An actor has 15 bits for a day, and ends some days
    /// after it was made.
    pub const LAST: Self = Self(32_000);

    /// Returns the date of a time.
    #[must_use]
    pub fn of(wall: WallTime) -> Self {
        u16::try_from(wall.day()).map_or(Self::LAST, Self).min(Self::LAST)
    }

    /// Returns the day that comes `days` later.
    #[must_use]
    pub const fn plus(self, days: u16) -> Self {
        Self(self.0.saturating_add(days))
    }

    /// Returns the day before.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns whether this is `Day::NONE`.
    #[must_use]
    pub const fn is_none(&self) -> bool {
        self.0 == 0
    }
}

/// The days that a node knows. `today` and `horizon` are `Day::NONE` until the cluster has begun to
/// purge tombstones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Calendar {
    /// The latest day that has begun.
    pub today: Day,
    /// Replicas may have purged the actors that ended by this day.
    pub horizon: Day,
    /// The date of the node's trusted time (docs/design/membership.md#trusted-time); `None` until
    /// the cluster is formed.
    pub trusted: Option<Day>,
}

impl Calendar {
    /// Returns the present day for a node whose time is `wall`. A clock that is ahead of the
    /// trusted time does not move it.
    #[must_use]
    pub fn day_at(self, wall: WallTime) -> Day {
        self.today.max(Day::of(wall).min(self.trusted.unwrap_or(Day::LAST)))
    }

    /// Returns `wall`, or the same time of `today` if the calendar is ahead of the date.
    #[must_use]
    pub fn time_at(self, wall: WallTime) -> WallTime {
        let date = Day::of(wall).max(self.trusted.unwrap_or(Day::LAST));
        WallTime(wall.0 + u64::from(self.today.0.saturating_sub(date.0)) * WallTime::DAY_MS)
    }

    /// Returns the last day that is over. Replicas refuse the writes of actors that have ended by
    /// it.
    #[must_use]
    pub const fn closed(self) -> Day {
        self.today.previous()
    }
}

/// The time of both clocks at one moment, passed from the host to the cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic clock, for deadlines and delays.
    pub instant: Instant,
    /// Wall clock, only for expiry and hlc.
    pub wall: WallTime,
}

/// A reading of a hybrid logical clock. A later event in causal order has a higher one, even if
/// wall clocks are wrong.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Hlc(pub u64);

impl Hlc {
    const LOGICAL_BITS: u32 = 16;

    /// Returns the wall time of this reading.
    #[must_use]
    pub const fn wall(self) -> WallTime {
        WallTime(self.0 >> Self::LOGICAL_BITS)
    }

    /// Returns whether the reading is further in the future than clocks may differ.
    #[must_use]
    pub const fn is_implausible(self, wall: WallTime) -> bool {
        self.wall().0 > wall.0.saturating_add(CLOCK_AHEAD_MS_MAX)
    }

    /// Returns the next reading for a write. It is higher than `self`, unless that is implausible
    /// and so came from a wrong clock, which must not affect the write.
    #[must_use]
    pub fn next_write(self, wall: WallTime) -> Self {
        if self.is_implausible(wall) { Self::default().next(wall) } else { self.next(wall) }
    }

    /// Returns the next reading: higher than `self`, and not behind the wall clock.
    #[must_use]
    pub fn next(self, wall: WallTime) -> Self {
        Self(self.0.saturating_add(1).max(wall.0 << Self::LOGICAL_BITS))
    }
}

/// Largest allowed difference between the clocks of clients and nodes, in ms. A write with a time
/// further ahead is refused, never changed.
pub const CLOCK_AHEAD_MS_MAX: u64 = 60_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hlc_grows_when_the_wall_clock_goes_back() {
        let first = Hlc::default().next(WallTime(1_000));
        let second = first.next(WallTime(10));
        assert!(second > first);
        assert_eq!(second.wall(), WallTime(1_000));
    }

    #[test]
    fn a_reading_from_a_wrong_clock_does_not_affect_later_writes() {
        let ahead = Hlc::default().next(WallTime(CLOCK_AHEAD_MS_MAX + 10));
        assert!(ahead.next_write(WallTime(10)) > ahead);
        assert_eq!(ahead.next_write(WallTime(9)).wall(), WallTime(9));
    }

    #[test]
    fn the_highest_hlc_does_not_overflow() {
        assert_eq!(Hlc(u64::MAX).next(WallTime(10)), Hlc(u64::MAX));
    }
}
