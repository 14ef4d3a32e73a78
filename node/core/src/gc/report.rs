//! The report on tombstone GC, for operators.

use shoal_protocol::healing::{AwaitedMember, GcReport};
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Liveness;

use super::days::days_away;
use super::round::Round;
use super::{GcView, TombstoneGc};

impl TombstoneGc {
    /// Returns how far tombstone GC has come, and which members the horizon waits for.
    pub(crate) fn report(&self, view: &GcView<'_>) -> GcReport {
        let (stability, calendar) = (view.stability(), view.metadata.calendar());
        let round = Round::of(view, self.config);
        let in_round = |node: &_| round.as_ref().is_none_or(|round| round.stores.contains_key(node));
        let members: Vec<_> = view.members().filter(in_round).collect();

        // While some members have not closed the day, the others cannot settle it.
        let is_open = |node: &_| view.closed_by(*node) < calendar.closed();
        let is_unsettled = |node: &_| view.progress(*node).settled.is_none_or(|(day, _)| day < calendar.closed());
        let is_absent = |node: &_| view.progress(*node).seen < calendar.today;
        let steps: [&dyn Fn(&_) -> bool; 3] = [&is_absent, &is_open, &is_unsettled];
        let first = steps.into_iter().find(|is_late| members.iter().any(is_late));
        let late = members.iter().filter(|node| first.is_some_and(|is_late| is_late(node)));

        let runs = |node: &NodeId| {
            view.gossip.members().any(|(known, liveness)| known.node == *node && liveness == Liveness::Alive)
        };
        let is_down = |node: &NodeId| is_absent(node) && *node != view.me && !runs(node);
        let awaited = |node: &_| {
            let away = days_away(stability, view.progress(*node).seen);
            let left_out_in = self.config.away_days.checked_sub(away).filter(|days| *days > 0 && is_down(node));
            AwaitedMember { node: *node, away_days: away as u64, left_out_in_days: left_out_in.map(|days| days as u64) }
        };
        GcReport {
            today: calendar.today,
            horizon: calendar.horizon,
            awaited: late.filter(|_| calendar.horizon < calendar.closed()).map(awaited).collect(),
            left_out: view.members().filter(|node| !in_round(node)).collect(),
            behind_partitions: self.following.behind_count() as u64,
        }
    }
}
