//! Responses about large objects that wait while their client is throttled.
//!
//! A throttle keeps a client's requests from starting, but hundreds of them can be in flight, and merging each of their
//! responses can take milliseconds.
//! Shape: after the throttle, one portion of the client's responses is handled in each loop iteration, so that the next
//! throttle can begin in between.
//! Invariant: each waiting response counts in the share of its client. One operation can have dozens of them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::id::{PrincipalId, RequestId};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Instant;

use crate::admission::Audit;
use crate::admission::Hold;
use crate::coordinator::op::Op;
use crate::coordinator::{ClusterView, Coordinator, Effect, OVERLOADED};

#[derive(Debug, Default)]
pub(crate) struct DeferredAnswers {
    /// The responses of each client that has any.
    lines: BTreeMap<PrincipalId, VecDeque<DeferredAnswer>>,
    served_at: Instant,
}

#[derive(Debug)]
struct DeferredAnswer {
    arrived: Instant,
    ask: RequestId,
    response: PeerResponse,
    work_bytes: usize,
    held: Hold,
}

impl DeferredAnswers {
    pub(crate) fn audit(&self, audit: &mut Audit) {
        for deferred in self.lines.values().flatten() {
            audit.add_reservation(&deferred.held);
        }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Lets a response wait if it must. Otherwise returns it, or a refusal if its client has no memory for the wait.
    pub(crate) fn defer(&mut self, now: Instant, ask: RequestId, response: PeerResponse) -> Option<PeerResponse> {
        let bytes = response.shown_bytes();
        if let Some(entry) = self.asks.get(&ask).and_then(|asked| self.ops.get_mut(&asked.op))
            && let work_bytes = entry.op.work_bytes(&response)
            && work_bytes > CHEAP_BYTES
            && matches!(entry.op, Op::Read(_) | Op::Scan(_) | Op::Watch(_))
            && let principal = entry.held.account().id()
            && (self.backlog.paused_until(principal) > now || self.deferred.lines.contains_key(&principal))
        {
            if !entry.held.grow_to(bytes) || entry.held.account().is_far_above_limit() {
                return Some(PeerResponse::Refused(Refusal::Request(OVERLOADED)));
            }
            // This may exceed the share, because reads and scans have filled it with reserves for these very responses.
            let mut held = entry.held.account().hold();
            held.set(bytes);
            self.deferred.lines.entry(principal).or_default().push_back(DeferredAnswer {
                arrived: now,
                ask,
                response,
                work_bytes,
                held,
            });
            return None;
        }
        Some(response)
    }

    /// Handles a portion of the responses of a client whose throttle has ended.
    pub(crate) fn serve_deferred(&mut self, around: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        let now = around.now.instant;
        let Some((_, principal)) = self.next_deferred().filter(|(at, _)| *at <= now) else { return };
        let Some(mut line) = self.deferred.lines.remove(&principal) else { return };
        self.deferred.served_at = now;
        // The operations of some responses have ended meanwhile.
        line.retain(|answer| self.asks.get(&answer.ask).is_some());
        let mut bytes = 0;
        while let Some(answer) = line.pop_front_if(|_| bytes < PORTION_BYTES) {
            let DeferredAnswer { arrived, ask, response, work_bytes, held } = answer;
            // The replica was not slow.
            self.asks.get_mut(&ask).into_iter().for_each(|asked| asked.at = asked.at + now.since(arrived));
            bytes += work_bytes;
            drop(held);
            self.answered_one(around, ask, response, out);
        }
        self.deferred.lines.extend((!line.is_empty()).then_some((principal, line)));
    }

    /// Returns whether responses wait only for the next loop iteration.
    pub(crate) fn has_due_answers(&self) -> bool {
        self.next_deferred().is_some_and(|(at, _)| at <= self.deferred.served_at + Duration::from_micros(1))
    }

    /// Returns when the next waiting response can be handled, and its client.
    pub(crate) fn next_deferred(&self) -> Option<(Instant, PrincipalId)> {
        let ends = self.deferred.lines.keys().map(|principal| (self.backlog.paused_until(*principal), *principal));
        ends.min().map(|(at, principal)| (at.max(self.deferred.served_at + Duration::from_micros(1)), principal))
    }
}

/// Responses up to this size never wait. Merging nested maps of this length takes a fifth of a millisecond.
const CHEAP_BYTES: usize = 512;
/// Bytes after which a portion ends: as many small responses as a loop iteration starts requests.
pub(crate) const PORTION_BYTES: usize = 32 << 10;
