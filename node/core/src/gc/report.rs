//! The report on tombstone GC, for operators.

use std::collections::BTreeSet;

use shoal_protocol::healing::{AwaitedMember, GcReport};
use shoal_protocol::id::NodeId;

use super::GcView;
use super::round::partitions_of;
use crate::cluster::metadata::Stability;

/// Notes in `stability` the names of the members that gossip knows.
pub(super) fn note_names(view: &GcView<'_>, stability: &mut Stability) {
    let known =
        |node| if node == view.me { Some(view.gossip.own()) } else { view.gossip.member(node) };
    for member in view.members().filter_map(known) {
        stability.names.entry(member.node).or_insert_with(|| member.name.clone());
    }
}

impl GcView<'_> {
    /// Returns how far tombstone GC has come, and which nodes the horizon waits for.
    pub(crate) fn report(&self) -> GcReport {
        let stability = self.stability();
        let calendar = self.metadata.calendar();
        let nodes: Vec<NodeId> = self.members().chain(self.past_owners()).collect();
        let reached = calendar.horizon.max(stability.formed_on.previous());

        // Name only the nodes that are late at the earliest step. The others are merely waiting for
        // them.
        let is_absent = |node: &NodeId| !self.reaches(*node);
        let is_leaving = |node: &NodeId| !self.members().any(|member| member == *node);
        let is_open = |node: &NodeId| self.closed_by(*node) <= reached;
        let is_unsettled = |node: &NodeId| {
            self.progress(*node).settled.is_none_or(|(day, _)| day < calendar.closed())
        };
        let steps: [&dyn Fn(&NodeId) -> bool; 4] =
            [&is_absent, &is_leaving, &is_open, &is_unsettled];
        let first = steps
            .into_iter()
            .find(|is_late| reached < calendar.closed() && nodes.iter().any(is_late));

        let awaited = |node: &NodeId| AwaitedMember {
            name: stability.names.get(node).cloned().unwrap_or_else(|| node.to_string()),
            is_reachable: self.reaches(*node),
        };
        GcReport {
            today: calendar.today,
            horizon: calendar.horizon,
            awaited: nodes
                .iter()
                .filter(|node| first.is_some_and(|is_late| is_late(node)))
                .map(awaited)
                .collect(),
            waiting_days: calendar.closed().0.saturating_sub(reached.0).saturating_sub(1),
        }
    }

    /// Returns each member that cannot catch up, with each absent holder that it waits for.
    pub(crate) fn missing_sources(&self) -> BTreeSet<(NodeId, NodeId)> {
        let state = self.metadata.state();
        let mut missing = BTreeSet::new();
        let Some(ring) = self.rings.map(|rings| rings.target()) else { return missing };
        let replaced = state.replaced();
        for node in replaced.keys().copied().filter(|node| self.reaches(*node)) {
            for partition in partitions_of(&state.classes()) {
                let Some(own) = ring.set_of(partition, node) else { continue };
                let is_short =
                    ring.is_short(partition, own, |holder| !replaced.contains_key(&holder));
                for (set, needed) in ring.recovery_sources(partition, node, is_short) {
                    let others = set.primaries.iter().copied().filter(|other| *other != node);
                    let (reached, absent): (Vec<_>, Vec<_>) =
                        others.partition(|other| self.reaches(*other));
                    if reached.len() < needed {
                        missing.extend(absent.into_iter().map(|source| (node, source)));
                    }
                }
            }
        }
        missing
    }
}
