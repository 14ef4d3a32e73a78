//! Notes that a replica request is in progress, and tells whoever waits for its operation.
//!
//! The operation itself is not called. When its timer fires, it finds the report in its context.
//! Source: docs/design/wire.md#narrow-links.

use shoal_protocol::frame::{PROGRESS_EVERY, PROGRESS_LASTS};
use shoal_protocol::id::RequestId;
use shoal_protocol::time::Instant;

use super::{ClusterView, Coordinator, Effect, OpId, Origin, RunningOp};
use crate::quorum::op::Op;

impl<T: Copy> Coordinator<T> {
    /// Takes the report that the replica request `request_id` is in progress.
    pub fn on_progress(
        &mut self,
        cluster: ClusterView<'_>,
        request_id: RequestId,
        out: &mut Vec<Effect<T>>,
    ) {
        let now = cluster.now.instant;
        let waiting_behind = self.flow.on_progress(now, request_id);
        for request_id in waiting_behind.into_iter().chain([request_id]) {
            if let Some(sent) = self.in_flight.get(&request_id) {
                self.note_progress(now, sent.op, out);
            }
        }
    }

    fn note_progress(&mut self, now: Instant, id: OpId, out: &mut Vec<Effect<T>>) {
        let Some(entry) = self.ops.get_mut(&id) else { return };
        entry.progress_at = Some(now);
        let waits_for_turn =
            matches!(&entry.op, Op::Proposing(proposing) if proposing.waits_for_turn());
        let caller = entry.caller;

        // Find the request of which the operation is a part.
        let mut origin = entry.origin;
        if let Op::Gather(gather) = &entry.op {
            origin = gather.first_read().and_then(|read| self.ops.get(&read)?.origin);
        }
        while let Some(Origin::Task { id, .. }) = origin {
            let Some(running) = self.tasks.get_mut(&id) else {
                origin = self.ops.get(&id).and_then(|scan| scan.origin);
                continue;
            };
            if waits_for_turn && let Origin::Outside(Some(permit)) = &mut running.reply.origin {
                self.shedding.suspend(now, permit);
            }
            // A batch can have a thousand parts, and its client needs only one report.
            if now < running.next_report_at {
                return;
            }
            running.next_report_at = now + PROGRESS_EVERY;
            origin = Some(running.reply.origin);
        }

        match origin {
            Some(Origin::Outside(_)) => out.push(Effect::InProgress { to: caller }),
            Some(Origin::Relay(number)) => out.push(Effect::RelayInProgress { number }),
            Some(Origin::Task { .. } | Origin::Detached) | None => {}
        }
    }
}

impl<T> RunningOp<T> {
    /// Returns until when the last report of progress lasts; `None` if it is over.
    pub(super) fn in_progress_until(&self, cluster: ClusterView<'_>) -> Option<Instant> {
        let reported_at = self.progress_at?;
        // Once a proposal has arrived, its rounds over far links take a while to be reported.
        let lasts = if let Op::Proposing(proposing) = &self.op {
            PROGRESS_LASTS.max(proposing.patience(cluster))
        } else {
            PROGRESS_LASTS
        };
        Some(reported_at + lasts).filter(|until| cluster.now.instant < *until)
    }
}
