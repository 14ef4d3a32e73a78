//! Nodes that return: they first get the writes that they missed, and are compared with this node afterwards.
//!
//! A comparison would find the same keys, and so send them a second time while clients wait. So this node
//! begins no comparison with such a peer, and puts off the peer's own questions for roots. Source: Dynamo
//! §4.6, §4.7; docs/decisions/0035.
//! Invariants: a node that has lost its store is not put off, because it cannot serve before it has pulled
//! its data. No node is put off for longer than `PUT_OFF_MAX`, even if the delivery of missed writes never
//! ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::repair::RepairAsk;
use shoal_protocol::time::{Instant, Now};

use super::Node;
use super::work::Turn;
use crate::repair::RepairInput;

/// When each peer returned, and which peers repair was last told to leave alone.
#[derive(Debug, Default)]
pub(super) struct Returning {
    came_at: BTreeMap<NodeId, Instant>,
    told: BTreeSet<NodeId>,
}

impl Returning {
    /// Notes a question of a peer. It can come before this node can reach the peer, or although it never can.
    fn asks(&mut self, now: Instant, node: NodeId) {
        self.came_at.entry(node).or_insert(now);
    }

    /// Returns whether a peer came back so recently that it may still be getting missed writes.
    fn is_back(&self, now: Instant, node: NodeId) -> bool {
        self.came_at.get(&node).is_none_or(|at| now < *at + PUT_OFF_MAX)
    }
}

impl Node {
    /// Notes that a peer can be reached again.
    pub(super) fn came(&mut self, now: Now, node: NodeId) {
        self.returning.came_at.insert(node, now.instant);
    }

    /// Notes that a peer cannot be reached any more.
    pub(super) fn went(&mut self, node: NodeId) {
        self.returning.came_at.remove(&node);
    }

    /// Returns whether a peer has to repeat this question later.
    pub(super) fn is_put_off(&mut self, now: Now, from: NodeId, request: &RepairAsk) -> bool {
        if !matches!(request, RepairAsk::Roots { .. }) {
            return false;
        }
        self.returning.asks(now.instant, from);
        self.given_to(now).contains(&from)
    }

    /// Tells repair which peers are getting missed writes, if that has changed.
    pub(super) fn tell_given_to(&mut self, turn: &mut Turn<'_>) {
        let given_to = self.given_to(turn.now);
        if given_to != self.returning.told {
            self.returning.told = given_to.clone();
            self.notify_repair(turn, RepairInput::GivenTo(given_to));
        }
    }

    fn given_to(&self, now: Now) -> BTreeSet<NodeId> {
        let is_settled = self.cluster.rings.as_ref().is_some_and(|rings| rings.older().is_empty()) && self.is_synced();
        let is_back =
            |node: &NodeId| !self.cluster.replaced.contains_key(node) && self.returning.is_back(now.instant, *node);
        self.repairs.handoff.missed_write_targets().into_iter().filter(|node| is_settled && is_back(node)).collect()
    }
}

/// Longest time for which a peer is put off. Guess: enough to deliver some hundred thousand objects.
const PUT_OFF_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    /// Missed writes cannot be delivered to such a node, so only a comparison can repair it.
    #[test]
    fn a_node_that_asks_but_cannot_be_reached_is_not_put_off_for_ever() {
        let (mut returning, node, began) = (Returning::default(), NodeId(1), Instant(1_000_000));
        returning.asks(began, node);
        returning.asks(began + PUT_OFF_MAX / 2, node);
        assert!(returning.is_back(began + PUT_OFF_MAX / 2, node));
        assert!(!returning.is_back(began + PUT_OFF_MAX, node));
    }
}
