//! Adapts a write to a change of the layout while it is in flight.
//!
//! The *layout* says which nodes hold which partition. While data moves, the old and the new layout
//! are both active, and a write needs W acks in each. Suppose that a key moves from n1, n2, n3 to
//! n3, n4, n5. With acks of n1 and n2 alone, a later read of n4 and n5 could miss the write. So a
//! running write adds the quorum of each new layout, and sends its delta to the new primaries.
//!
//! Invariant: quorums are only added, and a node keeps the role in which it was first asked.
//! Source: docs/design/layouts.md#rebalancing.

use super::{Write, WriteQuorum};
use crate::quorum::{OpContext, Scope};

impl Write {
    /// Adds the quorums of newly active layouts, and sends the delta to their primaries.
    pub(crate) fn view_changed(&mut self, cx: &mut OpContext<'_>) {
        if self.has_responded() {
            return;
        }

        // If this node is a relay, its sender still has the older view, and would count these acks
        // without the new quorums. The relay refuses instead, which makes the sender catch up.
        self.relays.collected_acks = None;

        let WriteQuorum { scope, w, .. } = self.quorum;
        if let Ok((tally, _)) = scope.quorum(cx.cluster, self.partition, w, |numbers| numbers.w) {
            self.tally.add_quorums(tally);
        }

        self.add_primaries(cx);
        if scope != Scope::Relay {
            let primaries = &self.replicas.primaries;
            self.relays.add_owners(cx.cluster, self.partition, |node| primaries.contains(&node));
            self.send_to_relays(cx);
        }
    }

    /// Adds the new primaries that this coordinator asks itself.
    fn add_primaries(&mut self, cx: &mut OpContext<'_>) {
        let is_validated = self.validators.current().is_none() && self.outcome.may_be_stored;
        let own_owners = self.quorum.scope.own_owners(cx.cluster, self.partition);

        for node in cx.cluster.rings.owners(self.partition) {
            // A node has one role in a write, because an ack does not say whether it is for a hint.
            // So a primary is not chosen as a fallback from now on.
            self.fallbacks.exclude(node);

            let is_fallback = self.fallbacks.primary_of(node).is_some();
            let is_direct = own_owners.contains(&node) || is_fallback;
            if !is_direct || self.replicas.primaries.contains(&node) || self.relays.lists(node) {
                continue;
            }

            self.replicas.primaries.push(node);
            if is_fallback {
                // Its ack counts for the primary that it stands in for, and cannot count twice.
                self.tally.lose(node);
            } else if !is_validated {
                self.replicas.unsent.insert(node);
            } else if cx.cluster.alive.contains(&node) {
                self.send(cx, node);
            } else {
                self.tally.lose(node);
            }
        }
    }
}
