//! The trusted time: the time by which a node takes steps that cannot be undone, such as deleting
//! expired values.
//!
//! All clocks can be wrong together, for example after a fault of the time service. So the trusted
//! time does not follow a jump at once. It begins at the time that the cluster metadata has noted
//! last, and runs with the monotonic clock. It follows a jump when that has lasted for
//! `DOUBTED_FOR`, or when another node trusts the new time. A start of the whole cluster after a
//! pause looks like a jump, and is treated as one.
//!
//! Units: clocks are offsets, as in `super`. Source: docs/design/membership.md#trusted-time.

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
        // The wait goes on while the clock in use stays the same. A further jump restarts it.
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

/// How long a jump of the clocks is not trusted. Guess: time services correct a mistake sooner.
/// With less, such a mistake could delete values; with more, expiry would lag longer after each
/// start of the whole cluster.
pub(super) const DOUBTED_FOR: Duration = Duration::from_secs(600);
/// Largest jump ahead that is taken for the time in which the cluster was off. Guess: a long
/// holiday. With less, a cluster that was off longer would refuse expiring values for
/// `DOUBTED_FOR`; with more, a wrong clock could extend their lifetime by more.
const AHEAD_MS_MAX: i64 = 45 * WallTime::DAY_MS.cast_signed();
/// Largest jump back that is taken for a correction. Guess: less than a time zone. With less,
/// ordinary corrections would refuse expiring values for `DOUBTED_FOR`; with more, a wrong clock
/// could shorten their lifetime by more.
const BEHIND_MS_MAX: i64 = 15 * 60_000;
