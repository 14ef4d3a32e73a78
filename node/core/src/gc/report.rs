//! The report on tombstone GC, for operators.

use std::collections::BTreeSet;

use shoal_protocol::healing::{AwaitedMember, GcReport};
use shoal_protocol::id::NodeId;

use super::days::days_away;
use super::round::{Round, may_leave_out, partitions_of};
use super::{GcView, TombstoneGc};
use crate::cluster::metadata::Stability;

impl TombstoneGc {
    /// Returns how far tombstone GC has come, and which members the horizon waits for.
    pub(crate) fn report(&self, view: &GcView<'_>) -> GcReport {
        let (stability, calendar) = (view.stability(), view.metadata.calendar());
        let round = Round::of(view, self.config);
        let needed = needed(view);
        let in_round =
            |node: &_| needed.contains(node) || round.as_ref().is_none_or(|round| round.stores.contains_key(node));
        let members: Vec<_> = view.members().filter(in_round).collect();

        // While some members have not closed the day, the others cannot settle it.
        let is_open = |node: &_| view.closed_by(*node) < calendar.closed();
        let is_unsettled = |node: &_| view.progress(*node).settled.is_none_or(|(day, _)| day < calendar.closed());
        let is_absent = |node: &_| view.progress(*node).seen < calendar.today;
        let steps: [&dyn Fn(&_) -> bool; 3] = [&is_absent, &is_open, &is_unsettled];
        let first = steps.into_iter().find(|is_late| members.iter().any(is_late));
        let late = members.iter().filter(|node| needed.contains(node) || first.is_some_and(|is_late| is_late(node)));

        let is_down = |node: &NodeId| is_absent(node) && !view.reaches(*node) && !needed.contains(node);
        let awaited = |node: &_| {
            let away = days_away(stability, view.progress(*node).seen);
            let left_out_in = self.config.away_days.checked_sub(away).filter(|days| *days > 0 && is_down(node));
            AwaitedMember {
                node: *node,
                away_days: away as u64,
                left_out_in_days: left_out_in.map(|days| days as u64),
                is_needed: needed.contains(node),
            }
        };
        let isolated = self.isolated_since.map(|since| view.now.since(since)).unwrap_or_default();
        GcReport {
            today: calendar.today,
            horizon: calendar.horizon,
            awaited: late.filter(|_| calendar.horizon < calendar.closed()).map(awaited).collect(),
            left_out: view.members().filter(|node| !in_round(node)).collect(),
            behind_partitions: self.following.behind_count() as u64,
            isolated_days: isolated.as_millis() as u64 / self.config.day_ms.max(1) as u64,
        }
    }
}

/// Notes in `news` the names of the members that gossip knows.
pub(super) fn note_names(view: &GcView<'_>, news: &mut Stability) {
    let known = |node| if node == view.me { Some(view.gossip.own()) } else { view.gossip.member(node) };
    for member in view.members().filter_map(known) {
        news.names.entry(member.node).or_insert_with(|| member.name.clone());
    }
}

/// Returns the members that cannot be reached, and without which no round can end.
fn needed(view: &GcView<'_>) -> BTreeSet<NodeId> {
    let absent = view.members().filter(|node| !view.reaches(*node)).collect();
    let may_go_on =
        view.rings.is_none_or(|rings| may_leave_out(rings.target(), &view.metadata.state().classes(), &absent));
    if may_go_on { view.missing_sources().into_iter().map(|(_, source)| source).collect() } else { absent }
}

impl GcView<'_> {
    /// Returns each member that cannot catch up, with each absent holder that it waits for.
    pub(crate) fn missing_sources(&self) -> BTreeSet<(NodeId, NodeId)> {
        let (state, mut missing) = (self.metadata.state(), BTreeSet::new());
        let Some(ring) = self.rings.map(|rings| rings.target()) else { return missing };
        for node in state.replaced().into_keys().filter(|node| self.reaches(*node)) {
            for partition in partitions_of(&state.classes()).filter(|held| ring.preference(*held).is_primary(node)) {
                let others = ring.preference(partition).primaries.iter().copied().filter(|other| *other != node);
                let (reached, absent): (Vec<_>, Vec<_>) = others.partition(|other| self.reaches(*other));
                if reached.len() < ring.numbers(partition.class).pulls_of_others() {
                    missing.extend(absent.into_iter().map(|source| (node, source)));
                }
            }
        }
        missing
    }
}
