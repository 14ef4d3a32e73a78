//! Notices of pending handoffs. A coordinator knows which replicas have acknowledged a write, but
//! it may not have the write itself. So it sends a *notice* to one replica that has: "n3 has missed
//! this; deliver it from your change feed."
//!
//! Shape: notices wait for a moment, so that many writes of a partition need only one.
//! Invariant: a notice is sent again until it is confirmed, or until one of its nodes no longer
//! holds the partition.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::{Lsn, NodeId, Partition, RequestId};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

/// A notice to a node that another one has missed writes of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HandoffNotice {
    /// The node that has the writes, and is to deliver them.
    pub(crate) by: NodeId,
    pub(crate) target: NodeId,
    pub(crate) partition: Partition,
}

/// The notices that are not confirmed yet. Each has the lsn after which writes were missed, or
/// `None` if both nodes must run anti-entropy on the partition.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    unsent: SortedMap<HandoffNotice, Option<Lsn>>,
    sent: SortedMap<RequestId, (HandoffNotice, Option<Lsn>)>,
    send_at: Option<Instant>,
}

impl Notices {
    pub(crate) fn add(&mut self, now: Instant, notice: HandoffNotice, after: Option<Lsn>) {
        self.queue(now + SEND_AFTER, notice, after);
    }

    /// Passes the notices that are due to `send`, which returns the id of its request.
    pub(crate) fn send_due(
        &mut self,
        now: Instant,
        alive: &BTreeSet<NodeId>,
        mut send: impl FnMut(HandoffNotice, Option<Lsn>) -> RequestId,
    ) {
        if self.send_at.is_none_or(|at| now < at) {
            return;
        }
        for (notice, after) in self.unsent.take_if(|notice, _| alive.contains(&notice.by)) {
            self.sent.insert(send(notice, after), (notice, after));
        }
        self.send_at = (!self.unsent.is_empty()).then(|| now + SEND_AGAIN_AFTER);
    }

    /// Takes the response to a request, if that request was a notice.
    pub(crate) fn on_response(
        &mut self,
        now: Instant,
        from: NodeId,
        request: RequestId,
        is_confirmed: bool,
    ) {
        let Some(&(notice, after)) =
            self.sent.get(&request).filter(|(notice, _)| notice.by == from)
        else {
            return;
        };
        self.sent.remove(&request);
        if !is_confirmed {
            self.queue(now + SEND_AGAIN_AFTER, notice, after);
        }
    }

    /// Queues the notices again that a lost node has not responded to.
    pub(crate) fn peer_lost(&mut self, now: Instant, node: NodeId) {
        let pending = self.sent.take_if(|_, (notice, _)| notice.by == node);
        for (_, (notice, after)) in pending {
            self.queue(now + SEND_AGAIN_AFTER, notice, after);
        }
    }

    /// Drops the notices that name a node which no longer holds the partition. A removed node would
    /// never confirm.
    pub(crate) fn retain(&mut self, holds: impl Fn(NodeId, Partition) -> bool) {
        let is_needed = |&HandoffNotice { by, target, partition }: &_| {
            holds(by, partition) && holds(target, partition)
        };
        self.unsent.retain(|notice, _| is_needed(notice));
        self.sent.retain(|_, (notice, _)| is_needed(notice));
    }

    pub(crate) fn count(&self) -> usize {
        self.unsent.len() + self.sent.len()
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.send_at
    }

    fn queue(&mut self, send_at: Instant, notice: HandoffNotice, after: Option<Lsn>) {
        // A notice beyond the limit is dropped. Anti-entropy finds the missed writes later.
        if self.unsent.len() < COUNT_MAX || self.unsent.contains_key(&notice) {
            let known = self.unsent.or_insert_with(notice, || after);
            // Keep the earlier lsn. `None` sorts first, which is right: it asks for anti-entropy,
            // which covers every lsn.
            *known = after.min(*known);
        }
        self.send_at.get_or_insert(send_at);
    }
}

/// Delay before notices are sent, so that many are sent together.
const SEND_AFTER: Duration = Duration::from_millis(200);
/// Delay before a notice is sent again that its node did not hear of or did not accept. Guess: a
/// shorter delay sends more notices in vain while a node restarts; a longer one delays the handoff.
const SEND_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Most notices that are kept until their nodes can be reached. Guess: enough for all partitions of
/// several replication classes and nodes. More take memory; with fewer, more missed writes wait for
/// anti-entropy.
const COUNT_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    const BY: NodeId = NodeId(1);

    fn one_notice() -> Notices {
        let mut notices = Notices::default();
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 0 };
        notices.add(Instant(0), HandoffNotice { by: BY, target: NodeId(2), partition }, None);
        notices
    }

    /// Waits for the deadline, and returns whether a notice is sent then.
    fn sends(notices: &mut Notices) -> bool {
        let mut is_sent = false;
        if let Some(at) = notices.next_deadline() {
            notices.send_due(at, &[BY].into(), |_, _| {
                is_sent = true;
                RequestId(7)
            });
        }
        is_sent
    }

    #[test]
    fn a_notice_is_sent_again_after_a_lost_connection_or_a_refusal_until_it_is_confirmed() {
        let mut notices = one_notice();
        assert!(sends(&mut notices));
        notices.peer_lost(Instant(0), BY);
        assert!(sends(&mut notices));
        notices.on_response(Instant(0), BY, RequestId(7), false);
        assert!(sends(&mut notices));
        notices.on_response(Instant(0), BY, RequestId(7), true);
        assert!(!sends(&mut notices));
        assert_eq!(notices.count(), 0);
    }

    #[test]
    fn a_notice_to_a_removed_node_is_forgotten() {
        let mut notices = one_notice();
        notices.retain(|_, _| true);
        assert_eq!(notices.count(), 1);
        notices.retain(|node, _| node != BY);
        assert_eq!(notices.count(), 0);
    }
}
