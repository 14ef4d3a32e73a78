//! The first half of a write: finds a replica that validates it, then sends it to all other
//! primaries.
//!
//! Invariant: a refusal reaches the client only if no replica can have accepted the write.

use shoal_protocol::client::brings_content;
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::{ApplyCause, Refusal};

use super::Write;
use crate::quorum::tally::QuorumVerdict;
use crate::quorum::write::payload::Payload;
use crate::quorum::{OpContext, Step, VIEW_RETRY};

impl Write {
    pub(super) fn send_to_next_validator(&mut self, cx: &mut OpContext<'_>) -> Step {
        if let Some(node) = self.validators.next(cx.cluster) {
            self.send(cx, node);
            if let Some(at) = self.validators.until() {
                cx.wake_at(at);
            }
            Step::Pending
        } else if self.validators.back() {
            Step::Pending
        } else {
            self.not_validated(cx)
        }
    }

    /// Asks the next replica to validate the write, because the current one is too slow.
    pub(super) fn pass_by(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.validators.pass_by();
        self.send_to_next_validator(cx)
    }

    /// Continues a write that no primary has validated. Fallbacks can still hold it, unless a
    /// primary has refused it for its content, for lack of space, or for the load of its sender:
    /// hints are not checked when they are delivered.
    fn not_validated(&mut self, cx: &mut OpContext<'_>) -> Step {
        let may_hint = self.fallbacks.left() > 0 && !self.is_unfit;
        if may_hint && let Err(error) = self.bind_for_fallbacks(cx) {
            return self.respond(Err(error));
        }
        if may_hint && let Payload::Bound { delta, .. } = &self.payload {
            let quotas = cx.cluster.quotas;
            let now = cx.cluster.now.instant;
            if self.cause != ApplyCause::Restore
                && let Err(error) = quotas
                    .admit_unread(now, &self.place, delta.len(), brings_content(delta))
                    .and_then(|()| quotas.throttle_new_row(now, &self.place, delta.len()))
            {
                return self.respond(Err(if self.may_apply() {
                    self.outcome_unknown()
                } else {
                    error
                }));
            }
            for primary in std::mem::take(&mut self.others) {
                self.tally.lose(primary);
            }
            return self.decide(cx);
        }
        self.respond(Err(self.outcome_unknown()))
    }

    /// Notes that `node` has validated the delta, and sends it to all others.
    pub(super) fn validated_by(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        self.may_be_stored = true;
        self.relays.may_send = true;
        if !self.validators.open(node) {
            return;
        }
        self.others.remove(&node);
        self.spread(cx);
    }

    /// Sends the delta to all primaries that were not asked yet.
    pub(super) fn spread(&mut self, cx: &mut OpContext<'_>) {
        self.may_be_stored = true;
        self.relays.may_send = true;
        for other in std::mem::take(&mut self.others) {
            if self.waiting.contains(&other) {
                // This replica was asked to validate or to bind the write, and has not responded.
            } else if cx.cluster.alive.contains(&other) {
                self.send(cx, other);
            } else {
                self.tally.lose(other);
            }
        }
        if self.fallbacks.left() > 0 {
            let at = cx.cluster.after_crossing(self.waiting.iter().copied()) + cx.hedge.delay();
            self.hedge_at = Some(at);
            cx.wake_at(at);
        }
    }

    pub(super) fn refused(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        refusal: Refusal,
    ) -> Step {
        if refusal == Refusal::UnknownView {
            cx.exchange_metadata(from);
            self.behind.insert(from);
            cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
            return Step::Pending;
        }

        if refusal == Refusal::Full && self.fallbacks.primary_of(from).is_some() {
            self.fallbacks.note_full();
        } else if refusal == Refusal::Full {
            cx.full_replicas.note(from, cx.cluster.now.instant);
            self.is_unfit = true;
        }
        self.is_unfit |= matches!(
            refusal,
            Refusal::Behind | Refusal::Malformed | Refusal::Request(_) | Refusal::Overloaded { .. }
        );
        if self.validators.close(from) {
            return Step::Pending;
        }

        if self.validators.at() == Some(from) {
            return match refusal {
                Refusal::Full => {
                    self.others.remove(&from);
                    self.tally.lose(from);
                    self.is_full = true;
                    if self.tally.verdict() == QuorumVerdict::Impossible
                        && self.fallbacks.left() == 0
                    {
                        return self.respond(Err(self.outcome_unknown()));
                    }
                    self.send_to_next_validator(cx)
                }
                // A replica that was asked before may still validate the write, so this refusal is
                // not final.
                Refusal::Request(_) if self.validators.has_passed() && !self.is_unbound() => {
                    self.validators.settle();
                    self.send_to_next_validator(cx)
                }
                // The refusal is final only if no replica can have accepted the write before.
                Refusal::Request(error) if !self.may_be_stored => self.respond(Err(error)),
                Refusal::Request(_) => self.respond(Err(self.outcome_unknown())),
                Refusal::UnknownView
                | Refusal::NotReplica
                | Refusal::NotSynced
                | Refusal::Behind
                | Refusal::Storage
                | Refusal::Overloaded { .. }
                | Refusal::Malformed
                | Refusal::Unsupported
                | Refusal::Taken
                | Refusal::NotIndexed
                | Refusal::OtherEpoch => self.send_to_next_validator(cx),
            };
        }

        self.lose(from);
        self.decide(cx)
    }
}
