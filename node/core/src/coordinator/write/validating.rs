//! The first half of a write: finds a replica that validates it, then sends it to all other primaries.
//!
//! Invariant: a refusal reaches the client only if no replica can have accepted the write.

use shoal_protocol::id::NodeId;
use shoal_protocol::peer::Refusal;

use super::Write;
use crate::coordinator::quorum::QuorumVerdict;
use crate::coordinator::write::payload::Payload;
use crate::coordinator::{Step, StepContext, VIEW_RETRY};

impl Write {
    pub(super) fn ask_next_admitter(&mut self, cx: &mut StepContext<'_>) -> Step {
        if let Some(node) = self.admitters.next(cx.around) {
            self.send(cx, node);
            self.admitters.until().into_iter().for_each(|at| cx.wake_at(at));
            Step::Pending
        } else if self.admitters.back() {
            Step::Pending
        } else {
            self.not_admitted(cx)
        }
    }

    /// Asks the next replica to validate the write, because the current one is too slow.
    pub(super) fn pass_by(&mut self, cx: &mut StepContext<'_>) -> Step {
        self.admitters.pass_by();
        self.ask_next_admitter(cx)
    }

    /// Continues a write that no primary has validated. Fallbacks can still hold a bound one, unless a primary has
    /// refused it for its content, for lack of space, or for the load of its sender: hints are not checked when they are delivered.
    fn not_admitted(&mut self, cx: &mut StepContext<'_>) -> Step {
        if matches!(self.payload, Payload::Bound { .. }) && self.stand_ins.left() > 0 && !self.is_unfit {
            for primary in std::mem::take(&mut self.others) {
                self.tally.lose(primary);
            }
            return self.decide(cx);
        }
        self.answer(Err(self.outcome_unknown()))
    }

    /// Notes that `node` has validated the delta, and sends it to all others.
    pub(super) fn admitted_by(&mut self, cx: &mut StepContext<'_>, node: NodeId) {
        self.may_be_stored = true;
        if !self.admitters.open(node) {
            return;
        }
        self.others.remove(&node);
        self.spread(cx);
    }

    /// Sends the delta to all primaries that were not asked yet.
    pub(super) fn spread(&mut self, cx: &mut StepContext<'_>) {
        self.may_be_stored = true;
        for other in std::mem::take(&mut self.others) {
            if self.waiting.contains(&other) {
                // This replica was asked to validate or to bind the write, and has not responded.
            } else if cx.around.alive.contains(&other) {
                self.send(cx, other);
            } else {
                self.tally.lose(other);
            }
        }
        if self.stand_ins.left() > 0 {
            let at = cx.around.now.instant + cx.hedge.delay();
            self.patience = Some(at);
            cx.wake_at(at);
        }
    }

    pub(super) fn refused(&mut self, cx: &mut StepContext<'_>, from: NodeId, refusal: Refusal) -> Step {
        if refusal == Refusal::UnknownView {
            cx.exchange(from);
            self.behind.insert(from);
            cx.wake_at(cx.around.now.instant + VIEW_RETRY);
            return Step::Pending;
        }

        if refusal == Refusal::Full && self.stand_ins.primary_of(from).is_some() {
            self.stand_ins.note_full();
        } else if refusal == Refusal::Full {
            cx.full_replicas.note(from, cx.around.now.instant);
            self.is_unfit = true;
        }
        self.is_unfit |=
            matches!(refusal, Refusal::Behind | Refusal::Malformed | Refusal::Request(_) | Refusal::Overloaded);
        if self.admitters.close(from) {
            return Step::Pending;
        }

        if self.admitters.at() == Some(from) {
            return match refusal {
                Refusal::Full => {
                    self.others.remove(&from);
                    self.tally.lose(from);
                    self.is_full = true;
                    if self.tally.verdict() == QuorumVerdict::Impossible && self.stand_ins.left() == 0 {
                        return self.answer(Err(self.outcome_unknown()));
                    }
                    self.ask_next_admitter(cx)
                }
                // A replica that was asked before may still validate the write, so this refusal is not final.
                Refusal::Request(_) if self.admitters.has_passed() && !self.is_unbound() => {
                    self.admitters.settle();
                    self.ask_next_admitter(cx)
                }
                // The refusal is final only if no replica can have accepted the write before.
                Refusal::Request(error) if !self.may_be_stored => self.answer(Err(error)),
                Refusal::Request(_) => self.answer(Err(self.outcome_unknown())),
                Refusal::UnknownView
                | Refusal::NotReplica
                | Refusal::NotSynced
                | Refusal::Behind
                | Refusal::Storage
                | Refusal::Overloaded
                | Refusal::Malformed
                | Refusal::Unsupported
                | Refusal::Taken
                | Refusal::OtherEpoch => self.ask_next_admitter(cx),
            };
        }

        self.lose(from);
        self.decide(cx)
    }
}
