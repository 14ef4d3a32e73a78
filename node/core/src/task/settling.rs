//! A request that has met the *intent* of a transaction: a prepared write that locks the key.
//!
//! The key alone cannot tell whether that transaction has committed; only its *record* can, which
//! is in another key. So this task *settles* the intent: it reads the record, applies or drops the
//! intent accordingly (`Resolve`), and repeats the request. If the transaction is still pending, a
//! plain read returns the old value. A write waits, or aborts the transaction if that is overdue or
//! younger than its own (*wound-wait*, which rules out deadlocks). So does a read whose old value
//! is past its expiry.
//!
//! A write is repeated at once, and waits in the key's queue while the record is read. So it is
//! there when the key becomes free. A read is repeated after the `Resolve`.
//!
//! Source: docs/design/transactions.md#meeting-an-intent.
//! Invariant: an intent is dropped only when its record can no longer commit it. Clocks decide only
//! which attempt is aborted.

use std::time::Duration;

use shoal_protocol::client::{ClientResponse, DataRequest};
use shoal_protocol::conditional::Proposal;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::{
    IntentName, RecordState, StepResult, TransactionStep, intent_patience, intent_wait,
};

use super::{RequestResult, TaskContext};
use crate::quorum::OP_BYTES;
use crate::quorum::op::Op;
use crate::quorum::proposing::{BlockedRequest, Proposing, verdict};
use crate::rules::Rule;

#[derive(Debug)]
pub(crate) struct IntentSettling {
    /// The request, with the intent that it has met last.
    blocked: BlockedRequest,
    /// When it first met that intent.
    met_at: Instant,
    /// Different intents that it has met.
    met_count: u32,
    /// The intent for which a step is in flight.
    asked: Option<IntentName>,
    /// The error of the last step, if too few replicas could be reached.
    unavailable: Option<RequestError>,
}

impl IntentSettling {
    pub(crate) const fn new(now: Instant, blocked: BlockedRequest) -> Self {
        Self { blocked, met_at: now, met_count: 1, asked: None, unavailable: None }
    }

    /// Continues after the request was blocked.
    pub(super) fn settle(&mut self, cx: &mut TaskContext<'_>) {
        let intents_max =
            if self.blocked.waits { WAITING_READ_INTENTS_MAX } else { READ_INTENTS_MAX };
        if self.is_write() {
            if self.is_out_of_time(cx) {
                return self.give_up(cx);
            }
            self.repeat(cx);
        } else if self.met_count >= intents_max && self.blocked.got.is_some() {
            return self.respond_with_value(cx);
        }

        if self.asked.is_some() {
            return;
        }
        let intent = self.blocked.by.clone();
        if !cx.cluster.is_dropped(intent.anchor.keyspace) {
            self.send(cx, intent, TransactionStep::ReadRecord);
        } else if self.is_overdue(cx, 0) {
            self.resolve(cx, intent, false);
        } else {
            // The record is gone, but the coordinator may know that it had committed.
            self.pause(cx);
        }
    }

    /// Takes a repetition that was blocked, too.
    pub(crate) fn blocked_again(&mut self, cx: &mut TaskContext<'_>, again: BlockedRequest) {
        if again.by.version != self.blocked.by.version {
            self.met_at = cx.cluster.now.instant;
            self.met_count += 1;
        }
        let unknown = self.blocked.unknown.take().or(again.unknown);
        self.blocked = BlockedRequest { unknown, waits: self.blocked.waits, ..again };
        self.settle(cx);
    }

    pub(super) fn on_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        index: usize,
        result: RequestResult,
    ) {
        // The repetition got through. An earlier attempt with an unknown outcome overrides its
        // error.
        if index != STEP_INDEX {
            return cx
                .respond(result.map_err(|error| self.blocked.unknown.take().unwrap_or(error)));
        }
        let Some(intent) = self.asked.take() else { return };
        self.unavailable = result
            .as_ref()
            .err()
            .filter(|why| matches!(why, RequestError::Unavailable { .. }))
            .cloned();
        let Ok(ClientResponse::Stepped(stepped)) = result else { return self.pause(cx) };

        if let StepResult::Record(record) = *stepped {
            self.on_record(cx, intent, record.as_ref());
        } else if !self.is_write() {
            self.repeat(cx);
        }
    }

    /// Sends the request again. It was admitted and permitted before.
    pub(super) fn repeat(&mut self, cx: &mut TaskContext<'_>) {
        self.blocked.got = None;
        cx.reservation.set(OP_BYTES);
        cx.spend(self.blocked.proposal.written_bytes() / 16);
        let proposal = self.blocked.proposal.clone();
        let op = if self.blocked.waits {
            Proposing::of_step(cx.cluster, proposal)
        } else {
            Proposing::new(cx.cluster, proposal)
        };
        cx.run(op.map(|op| Op::Proposing(Box::new(op))), cx.client.deadline);
    }

    /// Acts on the record of the transaction that has left `intent`.
    fn on_record(
        &mut self,
        cx: &mut TaskContext<'_>,
        intent: IntentName,
        record: Option<&RecordState>,
    ) {
        let is_plain_read = self.blocked.got.is_some() && !self.blocked.waits;
        let is_overdue = match record {
            Some(RecordState::Pending { timeouts, .. }) => {
                self.is_overdue(cx, timeouts.blocking_ms)
            }
            Some(
                RecordState::Committed { .. } | RecordState::Finished(_) | RecordState::Refused(_),
            )
            | None => false,
        };
        let may_abort =
            intent.version == self.blocked.by.version && (self.is_older() || is_overdue);
        match verdict(&intent, &self.blocked.proposal.place, record) {
            Some(false) if is_plain_read && Rule::ReadsLookAgain.is_broken() => {
                self.respond_with_value(cx)
            }
            Some(commits) => self.resolve(cx, intent, commits),
            // The transaction is pending, so the value under its intent is still current.
            None if is_plain_read => self.respond_with_value(cx),
            None if !may_abort => self.pause(cx),
            None if Rule::AbortsAreRecordedFirst.is_broken() => self.resolve(cx, intent, false),
            None => {
                // The record must say so before the intent is dropped, or the attempt could still
                // commit.
                let abort = TransactionStep::Abort(intent.attempt);
                self.send(cx, intent, abort);
            }
        }
    }

    fn resolve(&mut self, cx: &mut TaskContext<'_>, intent: IntentName, commits: bool) {
        let resolve = TransactionStep::Resolve { intent: intent.version, commits };
        self.send(cx, intent, resolve);
    }

    fn send(&mut self, cx: &mut TaskContext<'_>, intent: IntentName, step: TransactionStep) {
        let is_resolve = matches!(step, TransactionStep::Resolve { .. });
        let place = if is_resolve { &self.blocked.proposal.place } else { &intent.anchor };
        cx.request(
            STEP_INDEX,
            DataRequest::Step(Proposal::of_step(place.clone(), intent.idempotency_key, step)),
        );
        self.asked = Some(intent);
    }

    /// Repeats a read after a while. A write already waits at its proposer.
    fn pause(&mut self, cx: &mut TaskContext<'_>) {
        if self.is_write() {
            return;
        }
        if self.is_out_of_time(cx) {
            self.give_up(cx);
        } else {
            cx.sleep_until(cx.cluster.now.instant + intent_wait(self.blocked.farthest));
        }
    }

    /// Responds to a read with the value under the intent.
    fn respond_with_value(&mut self, cx: &mut TaskContext<'_>) {
        cx.respond(
            self.blocked.got.take().map(ClientResponse::Got).ok_or(RequestError::Unsupported),
        );
    }

    fn give_up(&mut self, cx: &mut TaskContext<'_>) {
        let error = if self.blocked.proposal.step().is_some() {
            RequestError::Conflict
        } else {
            self.unavailable.take().unwrap_or(RequestError::overloaded(Resource::Requests))
        };
        cx.respond(Err(self.blocked.unknown.take().unwrap_or(error)));
    }

    const fn is_write(&self) -> bool {
        self.blocked.proposal.write.is_some()
    }

    /// Returns whether the request is a `Prepare` of an older transaction than that of the intent.
    /// If both are of the same transaction, the pending attempt has replaced that of the request.
    /// A `Begin` holds no key, so it cannot be part of a deadlock, and waits for younger ones, too.
    fn is_older(&self) -> bool {
        let BlockedRequest { proposal, by, .. } = &self.blocked;
        let (Some(TransactionStep::Prepare { arrived, .. }), Some(write)) =
            (proposal.step(), &proposal.write)
        else {
            return false;
        };
        let own = write.idempotency_key;
        let other = by.idempotency_key;
        own != other && (*arrived, own.slot) < (by.arrived, other.slot)
    }

    fn is_overdue(&self, cx: &TaskContext<'_>, timeout_ms: u64) -> bool {
        cx.cluster.now.instant.since(self.met_at)
            >= intent_patience(self.blocked.farthest).max(Duration::from_millis(timeout_ms))
    }

    /// Returns whether a repetition would still be in flight at the deadline, which makes a write
    /// `unknown`.
    fn is_out_of_time(&self, cx: &TaskContext<'_>) -> bool {
        cx.client.deadline <= cx.cluster.now.instant + intent_wait(self.blocked.farthest) * 2
    }
}

/// The index of the steps that settle an intent. Repetitions have 0.
const STEP_INDEX: usize = 1;
/// A read returns the value under the second intent that it meets, so that a busy key cannot starve
/// it. That intent was prepared during the read, so the value under it was current then.
const READ_INTENTS_MAX: u32 = 2;
/// The same for the read of a backup. It needs an intent that not even a minority had stored when
/// the read began, which is certain only for the third.
const WAITING_READ_INTENTS_MAX: u32 = 3;
