//! Settles a write after its response: notes the primaries that have missed it, for hinted handoff.
//!
//! Suppose that n1 and n2 have acknowledged a write, and n3 has not. In Dynamo (§4.6), a fourth
//! node would keep a copy for n3. Shoal stores such *hints* only if the quorum needs them
//! (`sloppy_quorum`). Otherwise it notes a *pending handoff* at n1: "n3 may lack the changes of
//! this partition from this position of your change feed on". n1 has the data anyway, and delivers
//! it when n3 can be reached (`repair::hinted_handoff`). The *change feed* of a partition is the
//! list of its recently changed keys, in the order in which a node has stored the changes
//! (docs/design/storage.md#change-feed). A position in it is a *log sequence number* (lsn), which
//! the store gives to each change.
//!
//! A write that has responded and still waits for acks *lingers*. It costs memory, so a busy
//! coordinator settles it at once (`OpContext::may_linger`). A replica that was only slow then gets
//! the write a second time, which does no harm.
//!
//! Source: docs/design/repair.md#hinted-handoff.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{Lsn, NodeId};

use super::payload::Payload;
use super::{Write, WriteStage};
use crate::quorum::{ClusterView, OpContext, PendingHandoff, Scope};

impl Write {
    /// Settles a write that has responded, unless it can wait for further acks.
    pub(super) fn try_settle(&mut self, cx: &mut OpContext<'_>) {
        if self.stage != WriteStage::Responded {
            return;
        }
        self.free_delta();
        if !(cx.may_linger && self.expects_acks()) {
            self.settle(cx);
        }
    }

    /// Settles a write that has responded, without waiting for the acks that are missing.
    pub(super) fn settle_now(&mut self, cx: &mut OpContext<'_>) {
        if self.stage == WriteStage::Responded {
            self.free_delta();
            self.settle(cx);
        }
    }

    pub(super) fn expects_acks(&self) -> bool {
        !self.replicas.waiting.is_empty()
            || !self.replicas.to_retry.is_empty()
            || self.relays.is_waiting()
    }

    /// Frees the delta and the key, unless the write may have to be sent to another node.
    fn free_delta(&mut self) {
        let may_send_again = !self.replicas.to_retry.is_empty()
            || !self.replicas.binding.is_empty()
            || self.validators.current().is_some();
        if !may_send_again {
            self.content.payload = Payload::Sent;
            self.content.version = None;
            self.place = Place { collection: Bytes::new(), key: Bytes::new(), ..self.place };
        }
    }

    /// Notes a pending handoff for each primary that may lack the write.
    fn settle(&mut self, cx: &mut OpContext<'_>) {
        self.stage = WriteStage::Settled;

        let replaced = cx.cluster.replaced;
        let has_write = |node: &NodeId| self.acks.counts(*node, replaced);
        let remote_targets = self.relays.handoff_targets(cx.cluster, has_write);
        let Some((by, lsn)) = self.handoff_source(cx.cluster) else {
            return self.request_anti_entropy(cx, &remote_targets);
        };

        // A primary for which a fallback holds a hint gets the write from that fallback.
        let primaries = self.replicas.primaries.iter().copied();
        let local_targets =
            primaries.filter(|node| !has_write(node) && !self.fallbacks.has_hint_for(*node));
        for target in local_targets.chain(remote_targets) {
            let handoff = PendingHandoff { target, partition: self.partition, by, lsn: Some(lsn) };
            cx.note_pending_handoff(handoff);
        }
    }

    /// Returns the primary that is to deliver the write, and the write's position in its change
    /// feed; `None` if no primary has acknowledged it.
    fn handoff_source(&self, cluster: ClusterView<'_>) -> Option<(NodeId, Lsn)> {
        // Take the first one in the preference list, not the quickest. If coordinators chose
        // different nodes, each of these would send the target the same objects.
        let primaries = &self.replicas.primaries;
        let has_write = |node: &&NodeId| self.acks.counts(**node, cluster.replaced);
        let reachable =
            primaries.iter().find(|node| has_write(node) && cluster.alive.contains(*node));
        let source = *reachable.or_else(|| primaries.iter().find(has_write))?;
        Some((source, self.acks.lsn(source)?))
    }

    /// Lets every pair of replicas run anti-entropy on the partition, if no primary has
    /// acknowledged the write and any of them may have it. This happens to a coordinator that can
    /// send to the replicas and receives nothing from them.
    fn request_anti_entropy(&self, cx: &mut OpContext<'_>, remote_targets: &[NodeId]) {
        // If a relay reports no ack, its sender hands the write off.
        if !self.may_take_effect() || self.quorum.scope == Scope::Relay {
            return;
        }
        let primaries = &self.replicas.primaries;
        for (index, by) in primaries.iter().enumerate() {
            for target in primaries[index + 1..].iter().chain(remote_targets) {
                cx.note_pending_handoff(PendingHandoff {
                    target: *target,
                    partition: self.partition,
                    by: *by,
                    lsn: None,
                });
            }
        }
    }
}
