//! Responses about large objects that wait while their client is throttled.
//!
//! A throttle keeps a client's requests from starting, but hundreds of them can be in flight, and merging each of their
//! responses can take milliseconds.
//! Shape: after the throttle, one portion of the client's responses is handled in each loop iteration, so that the next
//! throttle can begin in between.
//! Invariant: each waiting response counts in the share of its client. One operation can have dozens of them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::id::{RequestId, Tenant};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Instant;

use crate::admission::Audit;
use crate::admission::Reservation;
use crate::coordinator::op::Op;
use crate::coordinator::{ClusterView, Coordinator, Effect, OVERLOADED};

#[derive(Debug, Default)]
pub(crate) struct DeferredResponses {
    /// The responses of each client that has any.
    queues: BTreeMap<Tenant, VecDeque<DeferredResponse>>,
    served_at: Instant,
}

#[derive(Debug)]
struct DeferredResponse {
    arrived: Instant,
    request_id: RequestId,
    response: PeerResponse,
    work_bytes: usize,
    reservation: Reservation,
}

impl DeferredResponses {
    pub(crate) fn audit(&self, audit: &mut Audit) {
        for deferred in self.queues.values().flatten() {
            audit.add_reservation(&deferred.reservation);
        }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Lets a response wait if it must. Otherwise returns it, or a refusal if its client has no memory for the wait.
    pub(crate) fn defer(
        &mut self,
        now: Instant,
        request_id: RequestId,
        response: PeerResponse,
    ) -> Option<PeerResponse> {
        let bytes = response.shown_bytes();
        if let Some(entry) = self.in_flight.get(&request_id).and_then(|sent| self.ops.get_mut(&sent.op))
            && let work_bytes = entry.op.work_bytes(&response)
            && work_bytes > CHEAP_BYTES
            && matches!(entry.op, Op::Read(_) | Op::Scan(_) | Op::Watch(_))
            && let tenant = entry.reservation.account().tenant()
            && (self.backlog.throttled_until(tenant) > now || self.deferred.queues.contains_key(&tenant))
        {
            if !entry.reservation.grow_to(bytes) || entry.reservation.account().is_far_above_limit() {
                return Some(PeerResponse::Refused(Refusal::Request(OVERLOADED)));
            }
            // This may exceed the share, because reads and scans have filled it with reserves for these very responses.
            let mut reservation = entry.reservation.account().reservation();
            reservation.set(bytes);
            self.deferred.queues.entry(tenant).or_default().push_back(DeferredResponse {
                arrived: now,
                request_id,
                response,
                work_bytes,
                reservation,
            });
            return None;
        }
        Some(response)
    }

    /// Handles a portion of the responses of a client whose throttle has ended.
    pub(crate) fn serve_deferred(&mut self, around: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        let now = around.now.instant;
        let Some((_, tenant)) = self.next_deferred().filter(|(at, _)| *at <= now) else { return };
        let Some(mut queue) = self.deferred.queues.remove(&tenant) else { return };
        self.deferred.served_at = now;
        // The operations of some responses have ended meanwhile.
        queue.retain(|deferred| self.in_flight.get(&deferred.request_id).is_some());
        let mut bytes = 0;
        while let Some(deferred) = queue.pop_front_if(|_| bytes < PORTION_BYTES) {
            let DeferredResponse { arrived, request_id, response, work_bytes, reservation } = deferred;
            // The replica was not slow.
            self.in_flight.get_mut(&request_id).into_iter().for_each(|sent| sent.at = sent.at + now.since(arrived));
            bytes += work_bytes;
            drop(reservation);
            self.apply_response(around, request_id, response, out);
        }
        self.deferred.queues.extend((!queue.is_empty()).then_some((tenant, queue)));
    }

    /// Returns whether responses wait only for the next loop iteration.
    pub(crate) fn has_due_responses(&self) -> bool {
        self.next_deferred().is_some_and(|(at, _)| at <= self.deferred.served_at + Duration::from_micros(1))
    }

    /// Returns when the next waiting response can be handled, and its client.
    pub(crate) fn next_deferred(&self) -> Option<(Instant, Tenant)> {
        let ends = self.deferred.queues.keys().map(|tenant| (self.backlog.throttled_until(*tenant), *tenant));
        ends.min().map(|(at, tenant)| (at.max(self.deferred.served_at + Duration::from_micros(1)), tenant))
    }
}

/// Responses up to this size never wait. Merging nested maps of this length takes a fifth of a millisecond.
const CHEAP_BYTES: usize = 512;
/// Bytes after which a portion ends: as many small responses as a loop iteration starts requests.
pub(crate) const PORTION_BYTES: usize = 32 << 10;
