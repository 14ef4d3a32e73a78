//! Sloppy quorum: other nodes hold a write for primaries that cannot be reached (Dynamo §4.6).
//!
//! The *preference list* of a partition names its N primaries, and then its *fallbacks*. Suppose
//! that it is n1, n2, n3, n4, that W = 2, and that n2 and n3 are down:
//!
//! ```text
//! coordinator                  n1    n2    n3    n4
//!   |------ Validate --------->|     down  down  |
//!   |<----- Validated ---------|                 |    n1 alone cannot give two acks, so
//!   |------ StoreHint for n2 ------------------->|    n4 is asked to stand in for n2
//!   |<----- Applied -----------|                 |
//!   |<----- Applied -----------------------------|    counts as the ack of n2: success
//! ```
//!
//! n4 keeps the delta on disk as a *hint*, apart from its own rows. When n2 is back, n4 delivers
//! the hint and deletes it (`repair::hinted_handoff`). n3 gets the write from n1 (`settling`).
//!
//! # Where Shoal differs from Dynamo
//!
//! - Dynamo always writes to the first N healthy nodes. Shoal asks only the fallbacks that W needs.
//!   With one of three primaries down and W = 2, it usually stores no hint at all.
//! - Reads ask only primaries. So a read can miss a sloppy write until its hints are delivered,
//!   even if R + W > N.
//! - Sloppy quorums are therefore a choice of the keyspace or the request. A strict write has an
//!   empty list of fallbacks, and runs the same code.
//!
//! Invariant: no node stands in for two primaries of one write, so W acks always mean W disks.
//! Source: docs/design/requests.md#sloppy-writes.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_protocol::client::{QuorumMode, brings_content};
use shoal_protocol::error::{RequestError, saturating_u8};
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::peer::ApplyCause;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::Write;
use super::hint_authors::HintAuthor;
use super::payload::Payload;
use crate::quorum::tally::QuorumVerdict;
use crate::quorum::{ClusterView, OpContext, Step};
use crate::rules::Rule;

/// The fallbacks of one write. Each moves from `unasked` to `chosen`, and is also in `holding` once
/// it has sent its ack. One that refuses or is lost is removed, and never asked again.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks {
    /// Fallbacks that were not asked yet, in the order of the preference list.
    unasked: VecDeque<NodeId>,
    /// The fallbacks that were asked, each with the primary that it stands in for.
    chosen: SortedMap<NodeId, NodeId>,
    /// The fallbacks that have stored the write.
    holding: BTreeSet<NodeId>,
    /// Whether a fallback refused because it has no space for more hints.
    is_full: bool,
    /// From when on fallbacks also stand in for primaries that seem alive but have not responded.
    pub(super) hedge_at: Option<Instant>,
    /// Set if the coordinator had to bind the operation itself; see `hint_authors`.
    pub(super) author: Option<Box<HintAuthor>>,
}

impl Write {
    /// Asks a fallback for each missing primary, as long as the quorum needs one.
    pub(super) fn send_to_fallbacks(&mut self, cx: &mut OpContext<'_>) {
        // Strict writes leave here. And a hint is a delta: a fallback cannot bind an operation.
        if self.fallbacks.unasked_count() == 0
            || !matches!(self.content.payload, Payload::Bound { .. })
        {
            return;
        }

        let may_hedge = self.fallbacks.hedge_at.is_none_or(|at| at <= cx.cluster.now.instant);
        let region = cx.cluster.rings.target().own_set(self.partition, cx.cluster.region).region;
        for primary in self.replicas.primaries.clone() {
            if !self.needs_fallback_for(primary, may_hedge) {
                continue;
            }
            // A hint stays in the region of its primary. While a keyspace moves between regions,
            // some primaries can be in another region than the fallbacks.
            if cx.cluster.rings.region_of(primary) != region {
                continue;
            }

            let is_alive = |node| cx.cluster.alive.contains(&node);
            if let Some(fallback) = self.fallbacks.choose(primary, is_alive) {
                // The primary's place in the quorum can be filled again. This changes the verdict
                // for the next primary, so no more fallbacks are asked than are needed.
                self.tally.await_again(primary);
                self.send(cx, fallback);
            }
        }
    }

    /// Returns whether the quorum needs an ack in the place of that of `primary`.
    fn needs_fallback_for(&self, primary: NodeId, may_hedge: bool) -> bool {
        // The failure detector takes a while to notice a dead node. So a silent primary is replaced
        // as well, but only until enough fallbacks are in flight to complete the quorum.
        let is_waiting = self.replicas.waiting.contains(&primary);
        let missing_count = self.tally.needed().saturating_sub(self.tally.responses_count());
        let is_too_slow =
            may_hedge && is_waiting && self.fallbacks.open_count() < usize::from(missing_count);

        let is_missing = match self.tally.verdict() {
            QuorumVerdict::Reached => false,
            QuorumVerdict::Pending => is_too_slow,
            QuorumVerdict::Impossible => !is_waiting || is_too_slow,
        };
        is_missing && !self.acks.has(primary) && self.tally.awaits(primary)
    }

    /// Sets the time after which the primaries that were just asked count as too slow.
    pub(super) fn start_fallback_timer(&mut self, cx: &mut OpContext<'_>) {
        if self.fallbacks.unasked_count() > 0 {
            let waiting = self.replicas.waiting.iter().copied();
            let at = cx.cluster.after_crossing(waiting) + cx.hedge.delay();
            self.fallbacks.hedge_at = Some(at);
            cx.wake_at(at);
        }
    }

    /// Notes in the tally that `node`, a primary or a fallback, will send no ack. The place of a
    /// primary in the quorum is lost only if neither it nor its fallback can fill it.
    pub(super) fn stop_counting_on(&mut self, node: NodeId) {
        if let Some(primary) = self.fallbacks.lose(node) {
            if !self.replicas.waiting.contains(&primary) && !self.acks.has(primary) {
                self.tally.lose(primary);
            }
        } else if !self.fallbacks.covers(node) {
            self.tally.lose(node);
        }
    }

    /// Continues a write that no primary could validate, usually because all are down. A sloppy
    /// write goes to fallbacks without a validation; a strict one fails.
    pub(super) fn write_to_fallbacks_only(&mut self, cx: &mut OpContext<'_>) -> Step {
        // Hints are not checked when they are delivered, so they must not get around a refusal.
        if self.fallbacks.unasked_count() == 0 || self.outcome.was_rejected {
            return self.fail();
        }

        // An operation without a session is usually turned into a delta by a primary. The
        // coordinator can do that only for some operations.
        if let Err(error) = self.bind_for_fallbacks(cx) {
            return self.respond(Err(error));
        }
        let Payload::Bound { delta, .. } = &self.content.payload else { return self.fail() };

        if let Err(error) = self.admit_to_quotas(cx.cluster, delta) {
            // A primary that was lost may have stored the write before the quota refused it.
            return if self.may_take_effect() { self.fail() } else { self.respond(Err(error)) };
        }

        // With all primaries lost in the tally, `decide` asks fallbacks.
        for primary in std::mem::take(&mut self.replicas.unsent) {
            self.tally.lose(primary);
        }
        self.decide(cx)
    }

    /// Checks the storage quotas, which is otherwise the task of the validating replica.
    fn admit_to_quotas(&self, cluster: ClusterView<'_>, delta: &Bytes) -> Result<(), RequestError> {
        if self.content.cause == ApplyCause::Restore {
            return Ok(());
        }
        let now = cluster.now.instant;
        cluster.quotas.admit_unread(now, &self.place, delta.len(), brings_content(delta))?;
        cluster.quotas.throttle_new_row(now, &self.place, delta.len())
    }

    /// Returns the number of primaries for which only a fallback has sent an ack. The response
    /// names it, so that the client knows when reads may miss its write.
    pub(super) fn fallbacks_count(&self) -> u8 {
        let has_only_hint =
            |node: &&NodeId| self.fallbacks.has_hint_for(**node) && !self.acks.has(**node);
        let remote_primaries = self.relays.owners().filter(|node| self.tally.lists(**node));
        let primaries = self.replicas.primaries.iter().chain(remote_primaries);
        saturating_u8(primaries.filter(has_only_hint).count())
    }
}

impl Fallbacks {
    /// Creates the fallbacks of a sloppy write from the nodes that can be asked, in order.
    pub(crate) fn new(fallbacks: impl IntoIterator<Item = NodeId>) -> Self {
        Self { unasked: fallbacks.into_iter().collect(), ..Self::default() }
    }

    /// Creates the fallbacks of a write to `partition`: none if `mode` is strict.
    pub(crate) fn of(cluster: ClusterView<'_>, mode: QuorumMode, partition: Partition) -> Self {
        match mode {
            QuorumMode::Strict => Self::default(),
            QuorumMode::Sloppy => {
                // A fallback of the newest layout can still be a primary in an older active one.
                let is_available = |node: &NodeId| {
                    cluster.alive.contains(node) && !cluster.rings.is_owner(*node, partition)
                };
                let target = cluster.rings.target();
                let own = target.own_set(partition, cluster.region);
                if Rule::FallbacksStayInRegion.is_broken() {
                    let nodes = target.layout().intent().nodes.iter();
                    let elsewhere = nodes.filter(|(_, role)| role.region != own.region);
                    return Self::new(elsewhere.map(|(node, _)| *node).filter(is_available));
                }
                Self::new(own.fallbacks.iter().copied().filter(is_available))
            }
        }
    }

    pub(crate) fn unasked_count(&self) -> usize {
        self.unasked.len()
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
        while let Some(fallback) = self.unasked.pop_front() {
            if is_available(fallback) {
                tracing::debug!(%primary, %fallback, "sending a hint to a fallback");
                self.chosen.insert(fallback, primary);
                return Some(fallback);
            }
        }
        None
    }

    /// Notes that a relay in another region has chosen `node` to stand in for `primary`.
    pub(super) fn assign(&mut self, node: NodeId, primary: NodeId) {
        self.exclude(node);
        self.chosen.insert(node, primary);
    }

    /// Keeps `node` from being chosen, because it has another role in this write.
    pub(crate) fn exclude(&mut self, node: NodeId) {
        self.unasked.retain(|fallback| *fallback != node);
    }

    /// Returns the primary that `node` was asked to stand in for.
    pub(crate) fn primary_of(&self, node: NodeId) -> Option<NodeId> {
        self.chosen.get(&node).copied()
    }

    /// Returns whether `primary` has a fallback that has stored the write, or still can.
    pub(crate) fn covers(&self, primary: NodeId) -> bool {
        self.chosen.values().any(|of| *of == primary)
    }

    /// Returns the number of fallbacks that were asked and have not responded yet.
    pub(crate) fn open_count(&self) -> usize {
        self.chosen.len() - self.holding.len()
    }

    /// Notes that `node` has stored the write. Returns its primary; `None` if it is not a fallback.
    pub(crate) fn note_stored(&mut self, node: NodeId) -> Option<NodeId> {
        let primary = self.primary_of(node)?;
        self.holding.insert(node);
        Some(primary)
    }

    /// Removes `node`, which has refused or is lost. Returns its primary; `None` if it is not a
    /// fallback.
    pub(crate) fn lose(&mut self, node: NodeId) -> Option<NodeId> {
        self.holding.remove(&node);
        self.chosen.remove(&node)
    }

    /// Returns whether a fallback has stored the write for `primary`.
    pub(crate) fn has_hint_for(&self, primary: NodeId) -> bool {
        self.holding.iter().any(|node| self.chosen.get(node) == Some(&primary))
    }

    /// Notes that a fallback has no space for more hints.
    pub(crate) fn note_full(&mut self) {
        self.is_full = true;
    }

    /// Returns whether any fallback has refused for lack of space.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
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
