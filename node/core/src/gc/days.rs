//! The calendar of tombstone GC: begins the first day and each later one, and notes which members run on a day.
//!
//! Shape: a day begins when the date changes, or when a majority has known the present day for the length of a day. So the
//! calendar goes on after wrong clocks have moved it ahead, and no single node can make it run. The first day begins when a
//! majority has run for the length of a day.
//! Source: docs/design/tombstone-gc.md#days.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::{Day, Instant};

use super::{GcConfig, GcView};
use crate::cluster::metadata::Stability;

#[derive(Debug, Default)]
pub(super) struct Days {
    /// The present day, and since when this process has known it.
    known: Option<(Day, Instant)>,
}

impl Days {
    /// Begins a day in `news` if one is due.
    pub(super) fn advance(&mut self, view: &GcView<'_>, config: GcConfig, news: &mut Stability) {
        let today = news.today;
        let since = self.known.filter(|(day, _)| *day == today).map_or(view.now, |(_, since)| since);
        self.known = Some((today, since));

        let tomorrow = today.plus(1);
        if since + Duration::from_millis(config.day_ms as u64) <= view.now && view.members().any(|node| node == view.me)
        {
            news.members.entry(view.me).or_default().ready = tomorrow;
        }

        let is_ready = |node: &NodeId| news.members.get(node).is_some_and(|member| member.ready >= tomorrow);
        let has_lasted = 2 * view.members().filter(is_ready).count() > view.members().count();
        let date = view.passed.map_or(Day::NONE, |passed| Day::of(passed).min(DATE_MAX));
        let is_due = if today.is_none() { has_lasted && !date.is_none() } else { has_lasted || date > today };
        if is_due && today < Day::LAST {
            news.today = tomorrow.max(date);
            // No member was away on the days on which the cluster did not run.
            let skipped = news.today.0 - tomorrow.0;
            let seen = news.members.values_mut().map(|member| &mut member.seen).filter(|seen| !seen.is_none());
            seen.for_each(|seen| *seen = seen.plus(skipped));
        }
    }
}

/// Notes in `news` that this node runs today. The days of a new member count from today.
pub(super) fn attend(view: &GcView<'_>, news: &mut Stability) {
    for node in view.members().filter(|node| *node == view.me || view.progress(*node).seen.is_none()) {
        news.members.entry(node).or_default().seen = news.today;
    }
}

/// Returns for how many whole days a member has not run.
pub(super) fn days_away(stability: &Stability, seen: Day) -> usize {
    if seen.is_none() { 0 } else { stability.today.0.saturating_sub(seen.0).saturating_sub(1).into() }
}

/// The latest date that the calendar jumps to, in 2049. A clock that is far ahead must leave days for the years to come.
const DATE_MAX: Day = Day(29_000);
