//! Sloppy quorum: fallbacks hold a write for primaries that cannot be reached.
//!
//! Shape: fallbacks are asked in the order of the preference list, each once, and one for each
//! missing primary. The ack of a fallback counts in the place of its primary's. A strict write has
//! no fallbacks.
//! Source: Dynamo §4.6; docs/design/requests.md#sloppy-writes.
//! Invariant: no node stands in for two primaries of one write.

use std::collections::{BTreeSet, VecDeque};

use shoal_protocol::client::QuorumMode;
use shoal_protocol::error::saturating_u8;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::sorted::SortedMap;

use super::Write;
use super::payload::Payload;
use crate::quorum::tally::QuorumVerdict;
use crate::quorum::{ClusterView, OpContext};
use crate::rules::Rule;

/// The fallbacks of one write.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks {
    /// Fallbacks that were not asked yet.
    fallbacks: VecDeque<NodeId>,
    /// The fallbacks that were asked, each with its primary.
    chosen: SortedMap<NodeId, NodeId>,
    /// The fallbacks that have stored the write.
    holding: BTreeSet<NodeId>,
    /// Whether a fallback refused because its hint store is full.
    is_full: bool,
}

impl Fallbacks {
    /// Creates the fallbacks of a sloppy write from the nodes that can be asked, in order.
    pub(crate) fn new(fallbacks: impl IntoIterator<Item = NodeId>) -> Self {
        Self { fallbacks: fallbacks.into_iter().collect(), ..Self::default() }
    }

    /// Creates the fallbacks of a write to `partition`: none if `mode` is strict.
    pub(crate) fn of(cluster: ClusterView<'_>, mode: QuorumMode, partition: Partition) -> Self {
        match mode {
            QuorumMode::Strict => Self::default(),
            QuorumMode::Sloppy => {
                let is_available = |node: &NodeId| {
                    cluster.alive.contains(node) && !cluster.rings.is_owner(*node, partition)
                };
                let target = cluster.rings.target();
                let own = target.own_set(partition, cluster.region);
                if Rule::FallbacksStayInRegion.is_broken() {
                    let nodes = target
                        .layout()
                        .intent()
                        .nodes
                        .iter()
                        .filter(|(_, role)| role.region != own.region);
                    return Self::new(nodes.map(|(node, _)| *node).filter(is_available));
                }
                Self::new(own.fallbacks.iter().copied().filter(is_available))
            }
        }
    }

    /// Keeps a node from being chosen, because it has become a primary.
    pub(crate) fn exclude(&mut self, node: NodeId) {
        self.fallbacks.retain(|fallback| *fallback != node);
    }

    /// Returns the number of fallbacks that were not asked yet.
    pub(crate) fn left(&self) -> usize {
        self.fallbacks.len()
    }

    /// Chooses a fallback to stand in for `primary`. Returns `None` if `primary` has a fallback
    /// already, or if no fallback is left.
    pub(crate) fn choose(
        &mut self,
        primary: NodeId,
        is_available: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        if self.covers(primary) {
            return None;
        }
        while let Some(fallback) = self.fallbacks.pop_front() {
            if is_available(fallback) {
                tracing::debug!(%primary, %fallback, "sending a hint to a fallback");
                self.chosen.insert(fallback, primary);
                return Some(fallback);
            }
        }
        None
    }

    /// Notes that a relay has chosen `node` for `primary`.
    pub(super) fn assign(&mut self, node: NodeId, primary: NodeId) {
        self.exclude(node);
        self.chosen.insert(node, primary);
    }

    /// Returns the primary that `node` was asked to stand in for.
    pub(crate) fn primary_of(&self, node: NodeId) -> Option<NodeId> {
        self.chosen.get(&node).copied()
    }

    /// Returns whether `primary` has a fallback that has not refused.
    pub(crate) fn covers(&self, primary: NodeId) -> bool {
        self.chosen.values().any(|of| *of == primary)
    }

    /// Returns the number of fallbacks that have not responded yet.
    pub(crate) fn open_count(&self) -> usize {
        self.chosen.len() - self.holding.len()
    }

    /// Notes that `node` has stored the write; returns its primary.
    pub(crate) fn note_stored(&mut self, node: NodeId) -> Option<NodeId> {
        let primary = self.primary_of(node)?;
        self.holding.insert(node);
        Some(primary)
    }

    /// Removes the fallback `node`, which has refused or is lost; returns its primary.
    pub(crate) fn lose(&mut self, node: NodeId) -> Option<NodeId> {
        self.holding.remove(&node);
        self.chosen.remove(&node)
    }

    /// Returns whether a fallback has stored the write for `primary`.
    pub(crate) fn has_hint_for(&self, primary: NodeId) -> bool {
        self.holding.iter().any(|node| self.chosen.get(node) == Some(&primary))
    }

    /// Notes that a fallback's hint store is full.
    pub(crate) fn note_full(&mut self) {
        self.is_full = true;
    }

    /// Returns whether the hint store of any fallback is full.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }
}

impl Write {
    /// Returns the number of acks that came from fallbacks.
    pub(super) fn fallbacks_count(&self) -> u8 {
        let covered =
            |node: &&NodeId| self.fallbacks.has_hint_for(**node) && !self.acks.has(**node);
        let far = self.relays.owners().filter(|node| self.tally.lists(**node));
        saturating_u8(self.primaries.iter().chain(far).filter(covered).count())
    }

    /// Asks fallbacks to stand in for primaries that will not respond, if the quorum cannot be
    /// reached without them. Once `hedge_at` has passed, they also stand in for primaries that have
    /// not responded yet.
    pub(super) fn send_to_fallbacks(&mut self, cx: &mut OpContext<'_>) {
        if self.fallbacks.left() == 0 || !matches!(self.payload, Payload::Bound { .. }) {
            return;
        }

        let is_before_hedge = self.hedge_at.is_some_and(|until| until > cx.cluster.now.instant);
        let region = cx.cluster.rings.target().own_set(self.partition, cx.cluster.region).region;
        for primary in self.primaries.clone() {
            let verdict = self.tally.verdict();
            let missing =
                usize::from(self.tally.needed().saturating_sub(self.tally.responses_count()));
            let is_slow = !is_before_hedge
                && self.waiting.contains(&primary)
                && self.fallbacks.open_count() < missing;
            let is_needed = match verdict {
                QuorumVerdict::Reached => false,
                QuorumVerdict::Impossible => !self.waiting.contains(&primary) || is_slow,
                QuorumVerdict::Pending => is_slow,
            };
            // While an area changes, the own sets of two layouts can be in different regions.
            let can_help =
                || self.tally.awaits(primary) && cx.cluster.rings.region_of(primary) == region;
            if !is_needed || self.acks.has(primary) || !can_help() {
                continue;
            }

            let is_available = |node| cx.cluster.alive.contains(&node);
            if let Some(fallback) = self.fallbacks.choose(primary, is_available) {
                self.tally.await_again(primary);
                self.send(cx, fallback);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_primary_gets_one_fallback_and_each_fallback_is_used_once() {
        let mut fallbacks = Fallbacks::new([7, 8, 9].map(NodeId));
        let can = |node: NodeId| node != NodeId(7);
        assert_eq!(fallbacks.choose(NodeId(1), can), Some(NodeId(8)));
        assert_eq!(fallbacks.choose(NodeId(1), can), None, "node 8 is its fallback");
        assert_eq!(fallbacks.choose(NodeId(2), can), Some(NodeId(9)));
        assert_eq!(
            (fallbacks.note_stored(NodeId(9)), fallbacks.note_stored(NodeId(7))),
            (Some(NodeId(2)), None)
        );
        assert!(fallbacks.has_hint_for(NodeId(2)) && !fallbacks.has_hint_for(NodeId(1)));
        assert_eq!(fallbacks.lose(NodeId(8)), Some(NodeId(1)));
        assert_eq!(
            (fallbacks.choose(NodeId(1), can), fallbacks.open_count()),
            (None, 0),
            "no fallback is left"
        );
    }
}
