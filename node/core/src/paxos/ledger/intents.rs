//! The steps of a transaction on each of its keys: `Prepare` stores an intent, and `Resolve`
//! applies or drops it.
//!
//! Source: docs/design/transactions.md#steps.
//! Invariant: while a key has an intent, only its `Resolve` changes the value, version or fencing
//! token.

use shoal_protocol::conditional::{ConditionalWrite, IdempotencyKey, Unmet, Version};
use shoal_protocol::object::LeaseTerms;
use shoal_protocol::transaction::{
    ActionKind, ActionResult, AttemptId, IntentName, PendingWrite, RecordState, StepResult,
    TransactionStep, WriteIntent,
};

use super::{Draft, Unapplied};
use crate::paxos::detached;
use crate::rules::Rule;

impl Draft {
    /// Applies a step of the transaction with this idempotency key. If it `lacks_space`, it stores
    /// no new intent.
    pub(in crate::paxos) fn step(
        &mut self,
        idempotency_key: IdempotencyKey,
        step: &TransactionStep,
        lacks_space: bool,
    ) -> Result<StepResult, Unapplied> {
        match *step {
            TransactionStep::Prepare { ref anchor, attempt, arrived, ref kind, fence } => {
                let version = Version(self.last.0 + 1);
                let name = IntentName {
                    anchor: detached(anchor),
                    idempotency_key,
                    attempt,
                    arrived,
                    version,
                };
                return self.prepare(name, kind, fence, lacks_space);
            }
            TransactionStep::Resolve { intent, commits } => {
                self.resolve(intent, commits);
                // The next request of the batch may bring another intent.
                self.expire();
                return Ok(StepResult::Resolved);
            }
            TransactionStep::Begin { digest, coordinator, overdue, timeouts } => {
                let pending = RecordState::Pending {
                    attempt: AttemptId(self.last.0 + 1),
                    coordinator,
                    timeouts,
                };
                self.begin_record(idempotency_key, digest, pending, overdue)?;
            }
            TransactionStep::Commit { attempt, ref keys } => {
                self.commit_record(idempotency_key, attempt, keys)?
            }
            TransactionStep::Abort(attempt) => self.abort_record(idempotency_key, attempt),
            TransactionStep::Refuse { digest, ref unmet } => {
                self.refuse_record(idempotency_key, digest, unmet)?
            }
            TransactionStep::Finish(attempt) => self.finish_record(idempotency_key, attempt),
            TransactionStep::ReadRecord => {}
        }
        Ok(super::record_in(&self.state.ledger, idempotency_key))
    }

    /// Checks that no intent holds off a write that is not part of a transaction.
    pub(super) fn check_unblocked(&self, write: &ConditionalWrite) -> Result<(), Unapplied> {
        let Some(intent) = &self.state.ledger.intent else { return Ok(()) };
        let is_unmet =
            || self.pending_write(&ActionKind::Write(write.change.clone()), write.fence).is_err();
        if Rule::WritesWaitForIntents.is_broken()
            || (Rule::RefusalsWaitForIntents.is_broken() && is_unmet())
        {
            return Ok(());
        }
        Err(Unapplied::Blocked(Box::new(intent.name.clone())))
    }

    fn prepare(
        &mut self,
        name: IntentName,
        kind: &ActionKind,
        fence: Option<Version>,
        lacks_space: bool,
    ) -> Result<StepResult, Unapplied> {
        if let Some(intent) = &self.state.ledger.intent {
            let held = &intent.name;
            if held.attempt == name.attempt
                && held.idempotency_key == name.idempotency_key
                && held.anchor == name.anchor
            {
                return Ok(self.prepared(intent, kind));
            }
            // The other transaction may have committed, so the stored value cannot justify a
            // refusal.
            if !Rule::RefusalsWaitForIntents.is_broken() || self.pending_write(kind, fence).is_ok()
            {
                return Err(Unapplied::Blocked(Box::new(held.clone())));
            }
        }
        if lacks_space {
            return Err(Unapplied::TakesSpace);
        }

        let intent = match self.pending_write(kind, fence) {
            Ok(write) => WriteIntent { name, write },
            Err(unmet) => return Ok(StepResult::Unmet(unmet)),
        };
        let result = self.prepared(&intent, kind);
        self.last.0 += 1;
        if !matches!(kind, ActionKind::Check { .. }) || !Rule::ChecksLeaveIntents.is_broken() {
            self.state.ledger.intent = Some(Box::new(intent));
        }
        Ok(result)
    }

    /// Returns what an action would make of the key; `None` if it writes nothing.
    fn pending_write(
        &self,
        kind: &ActionKind,
        fence: Option<Version>,
    ) -> Result<Option<PendingWrite>, Unmet> {
        // An intent would keep the holder from renewing its lease.
        if let Some(LeaseTerms { fence, lease_ms }) = self.state.ledger.lease {
            return Err(Unmet::Held { fence, lease_ms });
        }
        match kind {
            ActionKind::Write(change) => {
                let next = self.next_content(change, fence, Version(self.last.0 + 1))?;
                Ok(Some(PendingWrite { value: next.value, fence: next.fence, number: next.number }))
            }
            ActionKind::Check { condition, filter } => {
                self.state.unmet_check(*condition, filter.as_deref()).map_or(Ok(None), Err)
            }
            ActionKind::Get => Ok(None),
        }
    }

    fn prepared(&self, intent: &WriteIntent, kind: &ActionKind) -> StepResult {
        let result = if let Some(write) = &intent.write {
            ActionResult { version: Some(intent.name.version), number: write.number, value: None }
        } else {
            let value = self.state.expiring_value().filter(|_| *kind == ActionKind::Get);
            ActionResult { version: self.state.version(), number: None, value }
        };
        StepResult::Prepared { intent: intent.name.version, result }
    }

    fn resolve(&mut self, version: Version, commits: bool) {
        let held = &mut self.state.ledger.intent;
        let taken = held.take_if(|intent| {
            intent.name.version == version || Rule::ResolvesNameIntents.is_broken()
        });
        if let Some(WriteIntent { name, write: Some(write) }) =
            taken.filter(|_| commits).map(|intent| *intent)
        {
            self.state.set_value(write.value);
            self.state.written_at = self.state.written_at.next_write(self.wall);
            self.state.ledger.fence = write.fence;
            self.state.ledger.version = name.version;
        }
    }
}
