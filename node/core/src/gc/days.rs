//! The calendar of tombstone GC: begins the first day and each later one.
//!
//! The calendar is a number in the cluster metadata. The *trusted time* is the node's clock, except
//! that it follows a jump only after that has lasted. A day begins when its date changes, or when a
//! majority has known the present day for the length of a day, with or without restarts. So the
//! calendar goes on after wrong clocks have moved it ahead, and no single node can make it run. The
//! first day begins a day after the cluster was formed. The trusted time is noted in the cluster
//! metadata, for the next start.
//! Source: docs/design/tombstone-gc.md#days.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::{Day, Instant, WallTime};

use super::record::Record;
use super::{GcConfig, GcView};
use crate::cluster::metadata::{NotedTime, Stability};

#[derive(Debug, Default)]
pub(super) struct Days {
    /// When this process may note the trusted time again.
    note_at: Instant,
}

impl Days {
    /// Begins a day in `stability` if one is due.
    pub(super) fn advance(
        &mut self,
        view: &GcView<'_>,
        config: GcConfig,
        record: &mut Record,
        stability: &mut Stability,
    ) {
        self.note_time(view, stability);

        let today = stability.today;
        let tomorrow = stability.today.plus(1);
        let waits =
            view.members().any(|node| node == view.me) && view.progress(view.me).ready < tomorrow;
        if waits && has_known_for_a_day(view, config, record) {
            stability.members.entry(view.me).or_default().ready = tomorrow;
        }

        let is_ready = |node: &NodeId| {
            stability.members.get(node).is_some_and(|member| member.ready >= tomorrow)
        };
        let has_lasted = 2 * view.members().filter(is_ready).count() > view.members().count();
        let date = view.passed.map_or(Day::NONE, |passed| Day::of(passed).min(DATE_MAX));

        // The first day must not begin by the date, which may change right after the cluster was
        // formed.
        let is_due = if today.is_none() {
            has_lasted && stability.noted.is_some()
        } else {
            has_lasted || date > today
        };
        if is_due && today < Day::LAST {
            stability.today = tomorrow.max(date).max(stability.formed_on.plus(1));
        }
    }

    /// Records the trusted time in the cluster metadata now and then, so that a node has a time to
    /// compare its clock with after a restart.
    fn note_time(&mut self, view: &GcView<'_>, stability: &mut Stability) {
        let is_due = stability
            .noted
            .is_none_or(|noted| noted.wall.0.abs_diff(view.wall.0) >= NOTE_PERIOD_MS);
        if is_due && view.is_wall_trusted && self.note_at <= view.now {
            self.note_at = view.now + NOTE_PAUSE;
            if stability.noted.is_none() {
                stability.formed_on = Day::of(view.wall).min(DATE_MAX);
            }
            let number = stability.noted.map_or(0, |noted| noted.number.saturating_add(1));
            stability.noted = Some(NotedTime { number, wall: view.wall });
        }
    }
}

/// Returns whether this node has known the present day for the length of a day. After a large jump
/// of the clock, the measurement starts again.
fn has_known_for_a_day(view: &GcView<'_>, config: GcConfig, record: &mut Record) -> bool {
    let today = view.stability().today;
    let day_ms = config.day_ms as u64;
    let age_ms = |since: WallTime| view.wall.0.saturating_sub(since.0);
    let is_near = |since: WallTime| view.wall.0.abs_diff(since.0) < day_ms + STEP_MS_MAX;
    let known = record.known.filter(|(day, since)| *day == today && is_near(*since));
    let since = known.map_or(view.wall, |(_, since)| since.min(view.wall));
    record.known = Some((today, since));
    age_ms(since) >= day_ms
}

impl GcConfig {
    /// Returns by how many days wrong clocks have moved the calendar ahead of `wall`, if that is
    /// worth a warning.
    pub(crate) fn days_ahead(self, today: Day, wall: WallTime) -> Option<u16> {
        let days = today.0.saturating_sub(Day::of(wall).0);
        (days > AHEAD_DAYS_MAX && self.day_ms as u64 >= WallTime::DAY_MS).then_some(days)
    }
}

/// The latest date that the calendar jumps to, in 2049. A clock that is far ahead must leave days
/// for the years to come.
const DATE_MAX: Day = Day(29_000);
/// Time between two notes of the trusted time. Guess: each note is a write of the cluster metadata
/// on every node, so a shorter period costs more of those. With a longer one, a restarted node
/// begins from an older time.
const NOTE_PERIOD_MS: u64 = 3_600_000;
/// Least time between two notes of one process, so that nodes that trust different times do not
/// answer each other without end.
const NOTE_PAUSE: Duration = Duration::from_secs(60);
/// Largest jump of the clock that can end a day before the new time is trusted. Guess: a long
/// weekend, for which a cluster may be switched off. With less, such a pause starts the day again;
/// with more, larger errors of the clocks end days early.
const STEP_MS_MAX: u64 = 3 * WallTime::DAY_MS;
/// Lead of the calendar without a warning. Each wrong step within `STEP_MS_MAX` can add a day.
const AHEAD_DAYS_MAX: u16 = 7;
