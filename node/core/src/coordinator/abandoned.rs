//! Requests that replicas have not responded to when their operation ends.
//!
//! The requests of a watch are cancelled. Those of a read or a write are dropped if they have not
//! left this node yet. The pages of a scan cannot be called back, so they count against the
//! client's share until they arrive or expire, but never with more than the scan had reserved.
//!
//! Invariant: a client cannot pile up work at replicas by leaving, or by short deadlines.

use std::collections::BTreeMap;

use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::time::Instant;

use crate::admission::{Audit, RESPONSE_WITHIN, Reservation};
use crate::coordinator::{ClusterView, Coordinator, OpId, OutgoingRequest, RunningOp};
use crate::quorum::op::Op;

/// The pages that replicas still read for scans that were given up.
#[derive(Debug, Default)]
pub(crate) struct AbandonedPages(BTreeMap<RequestId, AbandonedPage>);

#[derive(Debug)]
struct AbandonedPage {
    replica: NodeId,
    /// When the replica drops the request.
    until: Instant,
    reservation: Reservation,
}

impl AbandonedPages {
    pub(crate) fn on_response(&mut self, request_id: RequestId) {
        self.0.remove(&request_id);
    }

    pub(crate) fn lost(&mut self, node: NodeId) {
        self.0.retain(|_, page| page.replica != node);
    }

    pub(crate) fn bytes_of(&self, tenant: Tenant) -> usize {
        let own = self.0.values().filter(|page| page.reservation.account().tenant() == tenant);
        own.map(|page| page.reservation.bytes()).sum()
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        self.0.retain(|_, page| now < page.until);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.0.values().map(|page| page.until).min()
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        for page in self.0.values() {
            audit.add_reservation(&page.reservation);
        }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Cancels the requests that a watch has made under an earlier view. It asks again, and they
    /// would wait for minutes.
    pub(crate) fn abandon_outdated_poll(&mut self, cluster: ClusterView<'_>, id: OpId) {
        if self
            .ops
            .get(&id)
            .is_some_and(|entry| matches!(entry.op, Op::Watch(_)) && entry.view != cluster.view)
            && let Some(entry) = self.ops.remove(&id)
        {
            self.abandon_requests(cluster.now.instant, &entry);
            self.ops.insert(id, entry);
        }
    }

    /// Gives up the open replica requests of an operation that has ended.
    pub(crate) fn abandon_requests(&mut self, now: Instant, ended: &RunningOp<T>) {
        // The operation was abandoned if it has reached its deadline, or ends without a response
        // because its client has gone. A watch reaches its deadline on purpose.
        let is_late = ended.deadline <= now && !ended.op.is_watch();
        let is_abandoned = is_late || ended.origin.is_some();

        let open: Vec<_> = ended
            .request_ids
            .iter()
            .filter_map(|request_id| Some((*request_id, self.in_flight.remove(request_id)?)))
            .collect();
        let page_bytes = self.budget.merged_response_bytes() / open.len().max(1);
        for (request_id, sent) in open {
            self.metrics.of(sent.to).late += u64::from(is_late);
            if let Op::Watch(watch) = &ended.op
                && sent.waits_for_changes
            {
                self.next_id += 1;
                let request = watch.cancellation(request_id);
                let request_id = RequestId(self.next_id);
                self.unsent.push_back(OutgoingRequest {
                    to: sent.to,
                    request_id,
                    deadline: now,
                    request,
                    partition: None,
                    tenant: Some(ended.reservation.account().tenant()),
                    is_relaxed: false,
                    follows_bulk: false,
                    horizon: sent.horizon,
                    caller: ended.caller,
                });
            } else if matches!(
                ended.op,
                Op::Read(_) | Op::Write(_) | Op::Proposing(_) | Op::Watch(_) | Op::Gather(_)
            ) {
                self.flow.withdraw(request_id);
            } else if matches!(ended.op, Op::Scan(_))
                && !self.flow.withdraw(request_id)
                && is_abandoned
            {
                let mut reservation = ended.reservation.account().reservation();
                reservation.set(page_bytes);
                let until = ended.deadline.max(now + RESPONSE_WITHIN);
                self.abandoned
                    .0
                    .insert(request_id, AbandonedPage { replica: sent.to, until, reservation });
            }
        }
    }
}
