//! What a write does when a replica refuses it, or when the validating replica is slow or lost.
//!
//! There are two kinds of refusals. `Refusal::Request` is about the write itself, which has the
//! wrong type, for example. Another replica would say the same, so the error goes to the client.
//! All other refusals are about the replica, such as a failed disk, and the next primary is asked.
//!
//! One replica is not enough to tell that a key has no type yet, because it may have missed the
//! first write. So it refuses a counter, a set or a flag as `Absent`, and further replicas are
//! asked until one has the key, or a read quorum has been asked.
//!
//! Invariant: a refusal reaches the client only if no replica can have accepted the write.
//! Source: docs/design/requests.md#writes.

use shoal_protocol::id::NodeId;
use shoal_protocol::peer::Refusal;

use super::Write;
use super::payload::Payload;
use crate::quorum::tally::QuorumVerdict;
use crate::quorum::{OpContext, Step, VIEW_RETRY};

impl Write {
    /// Asks the next replica to validate the write as well, because the current one is slow.
    pub(super) fn hedge_validation(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.validators.mark_current_slow();
        self.send_to_next_validator(cx)
    }

    /// Continues after the validating replica was lost.
    pub(super) fn on_validator_lost(&mut self, cx: &mut OpContext<'_>) -> Step {
        match self.content.payload {
            // The same delta counts once, even if the lost replica has stored it.
            Payload::Bound { .. } => self.send_to_next_validator(cx),
            Payload::Unbound { .. } if !self.outcome.may_be_stored => {
                self.send_to_next_validator(cx)
            }
            // The lost replica may have made a delta of the operation and stored it. A second
            // replica would make another delta, and an addition to a counter would count twice.
            Payload::Unbound { .. } | Payload::Sent => self.fail(),
        }
    }

    /// Continues when every reachable primary has been asked, and none has validated the write.
    pub(super) fn on_no_validator_left(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.validators.return_to_slow() {
            return Step::Pending;
        }
        self.write_to_fallbacks_only(cx)
    }

    /// Handles the refusal of a primary or a fallback.
    pub(super) fn on_refusal(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        refusal: Refusal,
    ) -> Step {
        // The two nodes disagree about the layout. They exchange their views, and the write tries
        // the same node again.
        if refusal == Refusal::UnknownView {
            cx.exchange_metadata(from);
            self.replicas.to_retry.insert(from);
            cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
            return Step::Pending;
        }
        if refusal == Refusal::Absent {
            return self.on_absent(cx, from);
        }
        self.note_reason(cx, from, &refusal);

        // The write no longer waits for this slow replica: another one was asked in its place.
        if self.validators.remove_slow(from) {
            return Step::Pending;
        }
        if self.validators.current() == Some(from) {
            return self.on_validator_refusal(cx, from, refusal);
        }

        // The validation is over. A refusal now only means one ack less.
        self.stop_counting_on(from);
        self.decide(cx)
    }

    /// Returns whether the next replica may give the write's type to a key that it lacks. Together
    /// with those that have refused, it must overlap every write quorum.
    pub(super) fn may_create(&self) -> bool {
        let asked_count = usize::from(self.validators.absent_count()) + 1;
        self.is_relaxed
            || asked_count + usize::from(self.quorum.keyspace_w) > self.replicas.primaries.len()
    }

    /// Handles a replica that has nothing for the key, and so cannot tell its type by itself.
    fn on_absent(&mut self, cx: &mut OpContext<'_>, from: NodeId) -> Step {
        let was_slow = self.validators.remove_slow(from);
        match self.validators.current() {
            Some(current) if current == from => {
                self.validators.note_absent(from);
                self.send_to_next_validator(cx)
            }
            Some(_) if was_slow => {
                self.validators.note_absent(from);
                Step::Pending
            }
            // Another replica has validated the write meanwhile, and this one has not got it yet.
            None if self.relays.may_send => {
                self.send(cx, from);
                self.decide(cx)
            }
            Some(_) | None => {
                self.stop_counting_on(from);
                self.decide(cx)
            }
        }
    }

    /// Remembers what a refusal means for the error of this write, and for later writes.
    fn note_reason(&mut self, cx: &mut OpContext<'_>, from: NodeId, refusal: &Refusal) {
        if *refusal == Refusal::Full {
            if self.fallbacks.primary_of(from).is_some() {
                self.fallbacks.note_full();
            } else {
                cx.full_replicas.note(from, cx.cluster.now.instant);
                self.outcome.was_rejected = true;
            }
        }
        self.outcome.was_rejected |= matches!(
            refusal,
            Refusal::Behind | Refusal::Malformed | Refusal::Request(_) | Refusal::Overloaded { .. }
        );
    }

    /// Handles the refusal of the replica whose validation the write waits for.
    fn on_validator_refusal(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        refusal: Refusal,
    ) -> Step {
        match refusal {
            // The write itself is wrong, but a slow replica that was asked earlier may still accept
            // it. Ask no further one, and wait for that replica.
            Refusal::Request(_) if self.validators.has_slow() && !self.is_unbound() => {
                self.validators.drop_candidates();
                self.send_to_next_validator(cx)
            }
            // A replica that was lost earlier may have accepted it, so the outcome is unknown.
            Refusal::Request(_) if self.outcome.may_be_stored => self.fail(),
            Refusal::Request(error) => self.respond(Err(error)),

            // This replica would refuse the validated delta, too, so its ack will not come.
            Refusal::Full => {
                self.replicas.unsent.remove(&from);
                self.tally.lose(from);
                self.outcome.met_full_disk = true;

                // Fail before another replica stores a write that cannot reach its quorum.
                if self.tally.verdict() == QuorumVerdict::Impossible
                    && self.fallbacks.unasked_count() == 0
                {
                    return self.fail();
                }
                self.send_to_next_validator(cx)
            }

            // This replica cannot check the write now. It stays in `unsent`, because it may still
            // take the delta once another one has validated it.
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
            | Refusal::Absent
            | Refusal::OtherEpoch => self.send_to_next_validator(cx),
        }
    }
}
