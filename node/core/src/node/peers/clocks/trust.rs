//! The trusted time: the time by which a node takes steps that cannot be undone.
//!
//! Shape: it begins at the time that the cluster has noted last, and runs with the monotonic clock.
//! It follows a step of the time in use when that has lasted for `DOUBTED_FOR`, or when another
//! node trusts it. So a start is doubted like a jump.
//! Units: clocks as in `super`. Source: docs/design/membership.md#trusted-time.

use std::time::Duration;

use shoal_protocol::time::{CLOCK_AHEAD_MS_MAX, Instant, WallTime};

use super::OFF_MS;
use crate::rules::Rule;

#[derive(Clone, Copy, Debug)]
pub(super) struct TrustedTime {
    pub(super) clock: i64,
    /// The clock in use while it differs, and since when it does.
    doubted: Option<(i64, Instant)>,
}

impl TrustedTime {
    pub(super) const fn new(clock: i64) -> Self {
        Self { clock, doubted: None }
    }

    /// Takes the clock that is in use, and the clocks that other nodes trust.
    pub(super) fn follow(&mut self, now: Instant, used: i64, others: impl Iterator<Item = i64>) {
        let doubted = self.doubted.filter(|(clock, _)| clock.abs_diff(used) <= CLOCK_AHEAD_MS_MAX);
        let (_, since) = *self.doubted.insert(doubted.unwrap_or((used, now)));
        let is_known = others.chain([self.clock]).any(|trusted| trusted.abs_diff(used) <= OFF_MS);
        if is_known || now.since(since) >= DOUBTED_FOR || Rule::StepsAreDoubted.is_broken() {
            *self = Self::new(used);
        }
    }

    /// Returns how far the clock in use is ahead, or behind if negative, if that is too far to give
    /// a value a lifetime.
    pub(super) fn large_step_ms(self, used: i64) -> Option<i64> {
        Some(used - self.clock).filter(|ms| !(-BEHIND_MS_MAX..=AHEAD_MS_MAX).contains(ms))
    }
}

/// How long a step of the clocks is doubted. Guess: time services correct a mistake sooner.
pub(super) const DOUBTED_FOR: Duration = Duration::from_secs(600);
/// Largest step ahead that is taken for an outage. A value can live longer by this much. Guess: a
/// long holiday.
const AHEAD_MS_MAX: i64 = 45 * WallTime::DAY_MS.cast_signed();
/// Largest step back that is taken for a correction. A value can expire sooner by this much. Guess:
/// less than a time zone.
const BEHIND_MS_MAX: i64 = 15 * 60_000;
