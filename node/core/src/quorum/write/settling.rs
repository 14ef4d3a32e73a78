//! Settles a write for hinted handoff, after its response: notes the replicas that may miss it, and
//! the replica that can deliver it.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::NodeId;

use super::super::{OpContext, PendingHandoff, Scope};
use super::payload::Payload;
use super::{Write, WriteStage};

impl Write {
    /// Notes the primaries that missed a completed write, once no more acks are expected. Until
    /// then, frees the delta if possible. `is_over` says that the time to wait for acks has ended.
    pub(super) fn settle(&mut self, cx: &mut OpContext<'_>, is_over: bool) {
        if self.stage != WriteStage::Responded {
            return;
        }

        if self.behind.is_empty() && self.binders.is_empty() && self.validators.at().is_none() {
            self.payload = Payload::Sent;
            self.place = Place { collection: Bytes::new(), key: Bytes::new(), ..self.place };
            self.bound = None;
        }

        if !is_over
            && cx.may_linger
            && (!self.waiting.is_empty() || !self.behind.is_empty() || self.relays.is_waiting())
        {
            return;
        }
        self.stage = WriteStage::Settled;

        let has = |node: &NodeId| self.acks.counts(*node, cx.cluster.replaced);
        let far = self.relays.handoff_targets(cx.cluster, has);
        // If coordinators chose different nodes, `target` would get each missed object several
        // times.
        let can_give = |node: &NodeId| has(node) && cx.cluster.alive.contains(node);
        let by = self
            .primaries
            .iter()
            .copied()
            .find(can_give)
            .or_else(|| self.primaries.iter().copied().find(has));
        let Some((by, lsn)) = by.and_then(|by| Some((by, self.acks.lsn(by)?))) else {
            return self.request_anti_entropy(cx, &far);
        };

        let lsn = Some(lsn);
        let near = self
            .primaries
            .iter()
            .copied()
            .filter(|node| !has(node) && !self.fallbacks.has_hint_for(*node));
        for target in near.chain(far) {
            cx.note_pending_handoff(PendingHandoff { target, partition: self.partition, by, lsn });
        }
    }

    /// Lets every pair of replicas run anti-entropy on the partition, if no replica has
    /// acknowledged the write and any of them may have it. This happens to a coordinator that can
    /// send to the replicas and receives nothing from them.
    fn request_anti_entropy(&self, cx: &mut OpContext<'_>, far: &[NodeId]) {
        // The sender of a relay hands the write off.
        if !self.may_apply() || self.scope == Scope::Relay {
            return;
        }
        for (index, by) in self.primaries.iter().enumerate() {
            for target in self.primaries[index + 1..].iter().chain(far) {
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
