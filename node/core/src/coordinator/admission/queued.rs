//! The coordinator's side of the CPU queue: requests that have not started, and costly steps of
//! those in flight.
//!
//! When the processor is busy, clients (*tenants*) take turns, and one turn is a *quantum* of time.
//! A tenant's quantum goes to its operations in flight first, because they hold memory. Each one
//! that responds lets a request start, so that other nodes work meanwhile. A long query *yields*
//! between its steps, and these alternate with the start of requests.
//!
//! Invariants: the requests of one tenant start in order. Each waiting item counts in the share of
//! its tenant. A tick that comes `SWEEP_EVERY` after the deadline of a request leaves that request
//! in no queue.

use shoal_protocol::id::{RequestId, Tenant};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Instant;

use crate::admission::{Audit, Backlog, CountedRequest, QUANTUM_BYTES, Reservation, SWEEP_EVERY};
use crate::coordinator::{Call, ClusterView, Coordinator, Effect, OVERLOADED, OpId, ReplySlot};
use crate::quorum::op::Op;

#[derive(Debug)]
pub(crate) struct QueuedWork<T> {
    pub(crate) calls: Backlog<PendingCall<T>>,
    steps: Backlog<PendingStep>,
    alternations: Backlog<Alternation>,
    /// When expired requests are removed next.
    sweep_at: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct PendingCall<T> {
    pub(crate) reply: ReplySlot<T>,
    pub(crate) call: Call,
    _counted: CountedRequest,
}

#[derive(Debug)]
enum PendingStep {
    /// The response of a replica that is costly to merge.
    Response {
        arrived: Instant,
        request_id: RequestId,
        response: Box<PeerResponse>,
        reservation: Reservation,
    },
    /// A timer of an operation, which will work on `bytes`.
    Wake { op: OpId, bytes: usize },
    /// The start of the tenant's next waiting request.
    Start,
}

/// What gets the rest of a quantum while a tenant has operations that yield.
#[derive(Debug)]
enum Alternation {
    Calls,
    Yielded(OpId),
}

impl<T> QueuedWork<T> {
    pub(crate) const fn new() -> Self {
        Self {
            calls: Backlog::new(),
            steps: Backlog::new(),
            alternations: Backlog::new(),
            sweep_at: None,
        }
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.sweep_at
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        for pending in self.calls.iter() {
            audit.add_reservation(&pending.reply.reservation);
            audit.add_request(&pending.call.account);
        }
        for step in self.steps.iter() {
            if let PendingStep::Response { reservation, .. } = step {
                audit.add_reservation(reservation);
            }
        }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Does the waiting work of a tenant until the quantum ends.
    pub(crate) fn resume(
        &mut self,
        cluster: ClusterView<'_>,
        tenant: Tenant,
        out: &mut Vec<Effect<T>>,
    ) {
        while let Some(step) = self.queued.steps.pop(tenant, &mut self.quantum) {
            let known_count = out.len();
            match step {
                PendingStep::Start => {
                    if let Some(pending) = self.queued.calls.pop(tenant, &mut self.quantum) {
                        self.start_late(cluster, pending, out);
                    }
                }
                PendingStep::Wake { op, bytes } => self.wake_fairly(cluster, op, bytes, out),
                PendingStep::Response { arrived, request_id, response, reservation } => {
                    drop(reservation);
                    // The time in this queue must not count as the latency of the replica.
                    if let Some(sent) = self.in_flight.get_mut(&request_id) {
                        sent.at = sent.at + cluster.now.instant.since(arrived);
                    }
                    if let Some(response) = self.defer(cluster.now.instant, request_id, *response) {
                        self.apply_response(cluster, request_id, response, out);
                    }
                }
            }
            // A request has completed, so the next one may start before further steps.
            if out[known_count..]
                .iter()
                .any(|effect| matches!(effect, Effect::Respond { result: Ok(_), .. }))
            {
                self.queued.steps.interpose(tenant, PendingStep::Start);
            }
        }
        while let Some(next) = self.queued.alternations.pop(tenant, &mut self.quantum) {
            match next {
                Alternation::Calls => self.start_queued(cluster, tenant, out),
                Alternation::Yielded(op) => self.wake_fairly(cluster, op, QUANTUM_BYTES, out),
            }
        }
        self.start_queued(cluster, tenant, out);
        self.start_waiting(cluster, out);
    }

    fn start_queued(&mut self, cluster: ClusterView<'_>, tenant: Tenant, out: &mut Vec<Effect<T>>) {
        while let Some(pending) = self.queued.calls.pop(tenant, &mut self.quantum) {
            self.start_late(cluster, pending, out);
        }
    }

    /// Returns the number of requests that have not started.
    pub(crate) const fn queued_count(&self) -> usize {
        self.queued.calls.len()
    }

    pub(crate) fn queued_tenants(&self) -> impl Iterator<Item = Tenant> {
        self.queued
            .calls
            .tenants()
            .chain(self.queued.steps.tenants())
            .chain(self.queued.alternations.tenants())
    }

    pub(super) fn queue_call(&mut self, now: Instant, reply: ReplySlot<T>, call: Call) {
        self.queued.sweep_at.get_or_insert(now + SWEEP_EVERY);
        let tenant = call.account.tenant();
        let pending = PendingCall { _counted: CountedRequest::new(&call.account), reply, call };
        self.queued.calls.push(tenant, pending, &mut self.quantum);
    }

    /// Refuses the waiting requests that have expired.
    pub(crate) fn sweep_queued(&mut self, cluster: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        let now = cluster.now.instant;
        if self.queued.sweep_at.is_some_and(|at| at <= now) {
            for (_, expired) in self.queued.calls.extract_if(|pending| pending.call.deadline <= now)
            {
                self.start_late(cluster, expired, out);
            }
            self.queued.sweep_at = (self.queued.calls.len() > 0).then(|| now + SWEEP_EVERY);
        }
    }

    /// Wakes an operation that will work on `bytes`: now, or in a later quantum of its tenant.
    pub(crate) fn wake_fairly(
        &mut self,
        cluster: ClusterView<'_>,
        op: OpId,
        bytes: usize,
        out: &mut Vec<Effect<T>>,
    ) {
        let Some(entry) = self.ops.get(&op) else { return };
        let tenant = entry.reservation.account().tenant();
        if self.quantum.has_time() {
            self.quantum.spend(tenant, bytes);
            self.step(cluster, op, out, Op::woken);
        } else if matches!(&entry.op, Op::Scan(scan) if scan.is_yielding()) {
            self.queued.alternations.push(tenant, Alternation::Calls, &mut self.quantum);
            self.queued.alternations.push(tenant, Alternation::Yielded(op), &mut self.quantum);
        } else {
            self.queued.steps.push(tenant, PendingStep::Wake { op, bytes }, &mut self.quantum);
        }
    }

    /// Lets a response wait if it must. Otherwise returns it, or a refusal if its tenant has no
    /// memory for the wait.
    pub(crate) fn defer(
        &mut self,
        now: Instant,
        request_id: RequestId,
        response: PeerResponse,
    ) -> Option<PeerResponse> {
        let Some(entry) =
            self.in_flight.get(&request_id).and_then(|sent| self.ops.get_mut(&sent.op))
        else {
            return Some(response);
        };
        let tenant = entry.reservation.account().tenant();
        let work_bytes = entry.op.work_bytes(&response);
        // The responses to a write must keep their order, and none of them is merged.
        if self.quantum.has_time()
            || work_bytes <= CHEAP_BYTES
            || matches!(entry.op, Op::Write(_) | Op::Proposing(_))
        {
            self.quantum.spend(tenant, work_bytes);
            return Some(response);
        }

        let bytes = response.shown_bytes();
        if !entry.reservation.grow_to(bytes) || entry.reservation.account().is_far_above_limit() {
            return Some(PeerResponse::Refused(Refusal::Request(OVERLOADED)));
        }
        // This may exceed the share, because reads and scans have filled it with reserves for these
        // very responses.
        let mut reservation = entry.reservation.account().reservation();
        reservation.set(bytes);
        let step = PendingStep::Response {
            arrived: now,
            request_id,
            response: Box::new(response),
            reservation,
        };
        self.queued.steps.push(tenant, step, &mut self.quantum);
        None
    }
}

/// Responses up to this size never wait. Their number is limited by the requests that have started.
const CHEAP_BYTES: usize = QUANTUM_BYTES / 64;
