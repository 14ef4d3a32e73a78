//! Nodes that return: they first get the writes that they missed, and are repaired by anti-entropy
//! afterwards.
//!
//! An anti-entropy exchange would find the same keys, and so send them a second time while clients
//! wait. So this node begins no exchange with such a peer, and puts off the peer's own requests for
//! roots. Source: Dynamo §4.6, §4.7; docs/design/repair.md#hinted-handoff.
//! Invariants: a node that has lost its store waits for no handoff, and lets no peer wait, because
//! it cannot serve before its exchanges. No node is put off for longer than `PUT_OFF_MAX`, because
//! under steady writes the delivery of pending handoffs may never end.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::{DecommissionView, Effect};

/// When each peer returned, and which peers repair was last told to leave alone.
#[derive(Debug, Default)]
pub(super) struct Returning {
    returned_at: SortedMap<NodeId, Instant>,
    last_reported: BTreeSet<NodeId>,
}

impl Returning {
    /// Notes that a peer can be reached again.
    pub(super) fn peer_reachable(&mut self, now: Instant, node: NodeId) {
        self.returned_at.insert(node, now);
    }

    /// Notes that a peer cannot be reached any more.
    pub(super) fn peer_unreachable(&mut self, node: NodeId) {
        self.returned_at.remove(&node);
    }

    /// Notes a request of a peer. It can come before this node can reach the peer, or although it
    /// never can.
    pub(super) fn on_request(&mut self, now: Instant, node: NodeId) {
        self.returned_at.or_insert_with(node, || now);
    }

    /// Tells repair which peers are getting pending handoffs, if that has changed.
    pub(super) fn notify_repair(
        &mut self,
        now: Instant,
        view: &DecommissionView<'_>,
        out: &mut Vec<Effect>,
    ) {
        let put_off = self.put_off(now, view);
        if put_off != self.last_reported {
            self.last_reported = put_off.clone();
            out.push(Effect::PutOff(put_off));
        }
    }

    /// Returns the peers that are getting pending handoffs, and are exempt from anti-entropy
    /// meanwhile.
    pub(super) fn put_off(&self, now: Instant, view: &DecommissionView<'_>) -> BTreeSet<NodeId> {
        // Transfers use anti-entropy, too, and must not wait.
        let is_stable =
            view.rings.is_some_and(|rings| rings.older().is_empty()) && view.data.is_synced;
        let is_within_delay =
            |node: &NodeId| !view.replaced.contains_key(node) && self.is_within_delay(now, *node);
        view.handoff
            .pending_handoff_targets()
            .into_iter()
            .filter(|node| is_stable && is_within_delay(node))
            .collect()
    }

    /// Returns whether a peer came back so recently that it may still be getting pending handoffs,
    /// or has not come back yet.
    fn is_within_delay(&self, now: Instant, node: NodeId) -> bool {
        self.returned_at.get(&node).is_none_or(|at| now < *at + PUT_OFF_MAX)
    }
}

/// Longest time for which a peer is put off. Guess: enough to deliver some hundred thousand
/// objects. With less, more objects are sent twice; with more, differences that handoff does not
/// know stay for longer.
const PUT_OFF_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    /// Pending handoffs cannot be delivered to such a node, so only anti-entropy can repair it.
    #[test]
    fn a_node_that_sends_requests_but_cannot_be_reached_is_not_put_off_for_ever() {
        let mut returning = Returning::default();
        let node = NodeId(1);
        let began = Instant(1_000_000);
        returning.on_request(began, node);
        returning.on_request(began + PUT_OFF_MAX / 2, node);
        assert!(returning.is_within_delay(began + PUT_OFF_MAX / 2, node));
        assert!(!returning.is_within_delay(began + PUT_OFF_MAX, node));
    }
}
