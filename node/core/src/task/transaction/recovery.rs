//! Recovery: ends the open transactions that the store's background sweep has found in one key.
//! Their coordinators may have died, and no other request may ever meet their intents.
//!
//! Shape: the task waits, and then takes one attempt after the other. It reads the record, and
//! aborts the attempt if that is pending after its coordinator's deadline. Then it resolves the
//! key's intent or, for a committed record of this key, all intents.
//! Source: docs/design/transactions.md#recovery.
//! Invariant: after an error the attempt stays as it is, so the next sweep finds it again.

use shoal_protocol::address::Place;
use shoal_protocol::conditional::IdempotencyKey;
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::{
    AttemptId, IntentName, RecordState, TransactionRecord, TransactionStep,
};

use super::patience;
use super::round::{StepRound, is_dropped, record_in, step_call};
use crate::quorum::proposing::verdict;
use crate::task::{RequestResult, TaskContext, TaskStep};

#[derive(Debug)]
pub(crate) struct TransactionRecovery {
    pub(crate) place: Place,
    found_at: Instant,
    /// The last one is being recovered.
    attempts: Vec<OpenAttempt>,
    stage: RecoveryStage,
    round: StepRound,
}

#[derive(Debug)]
struct OpenAttempt {
    idempotency_key: IdempotencyKey,
    attempt: AttemptId,
    /// `None` if the key has the record.
    intent: Option<IntentName>,
}

#[derive(Clone, Copy, Debug)]
enum RecoveryStage {
    /// A step on the anchor is in flight, which returns the record.
    AskingRecord,
    /// The coordinator is given time to end the attempt itself.
    Sleeping,
    /// The intents of a committed attempt are being applied.
    Resolving(AttemptId),
    /// After this step, the task turns to the next attempt.
    LastStep,
}

impl TransactionRecovery {
    pub(crate) fn new(
        found_at: Instant,
        place: Place,
        intent: Option<IntentName>,
        records: Vec<TransactionRecord>,
    ) -> Self {
        let of_records = records.into_iter().filter_map(|record| match record.state {
            RecordState::Pending { attempt, .. } | RecordState::Committed { attempt, .. } => {
                Some(OpenAttempt { idempotency_key: record.idempotency_key, attempt, intent: None })
            }
            RecordState::Finished(_) | RecordState::Refused(_) => None,
        });
        let of_intent = intent.map(|name| OpenAttempt {
            idempotency_key: name.idempotency_key,
            attempt: name.attempt,
            intent: Some(name),
        });
        let attempts = of_records.chain(of_intent).collect();
        Self {
            place,
            found_at,
            attempts,
            stage: RecoveryStage::Sleeping,
            round: StepRound::default(),
        }
    }

    pub(crate) fn start(&self, cx: &mut TaskContext<'_>) {
        cx.sleep_until(
            cx.cluster.now.instant + patience(cx.cluster, &self.place) * PATIENCE_FACTOR,
        );
    }

    pub(crate) fn advance(&mut self, cx: &mut TaskContext<'_>) {
        if self.round.is_running() {
            self.round.repeat(cx);
        } else {
            cx.client.deadline =
                cx.cluster.now.instant + patience(cx.cluster, &self.place) * PATIENCE_FACTOR;
            self.send(cx, TransactionStep::ReadRecord, RecoveryStage::AskingRecord);
        }
    }

    pub(crate) fn on_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        index: usize,
        result: RequestResult,
    ) {
        cx.reservation.set(0);
        let response = self.round.on_result(cx, index, result);
        let Some(ended) = self.round.end() else { return };
        match self.stage {
            RecoveryStage::AskingRecord => match ended.and_then(|()| record_in(response)) {
                Ok(record) => self.follow_record(cx, record),
                Err(error) if is_dropped(cx, &error) => self.follow_record(cx, None),
                Err(error) => {
                    tracing::debug!(%error, "cannot reach the record of an open transaction")
                }
            },
            RecoveryStage::Resolving(attempt) if ended.is_ok() => {
                self.send(cx, TransactionStep::Finish(attempt), RecoveryStage::LastStep);
            }
            RecoveryStage::Sleeping | RecoveryStage::Resolving(_) | RecoveryStage::LastStep => {}
        }

        if !self.round.is_running() && !matches!(self.stage, RecoveryStage::Sleeping) {
            self.attempts.pop();
            self.advance(cx);
        }
    }

    /// Takes the next step for the current attempt, as its record says.
    fn follow_record(&mut self, cx: &mut TaskContext<'_>, record: Option<RecordState>) {
        let Some(open) = self.attempts.last() else { return };
        if let Some(RecordState::Pending { attempt, timeouts, .. }) = record
            && attempt == open.attempt
        {
            if cx.cluster.now.instant.since(self.found_at).as_millis()
                < u128::from(timeouts.recovery_ms)
            {
                self.stage = RecoveryStage::Sleeping;
                self.start(cx);
            } else {
                self.send(cx, TransactionStep::Abort(attempt), RecoveryStage::AskingRecord);
            }
        } else if let Some(intent) = &open.intent {
            let Some(commits) = verdict(intent, &self.place, record.as_ref()) else { return };
            let step = TransactionStep::Resolve { intent: intent.version, commits };
            self.send(cx, step, RecoveryStage::LastStep);
        } else if let Some(RecordState::Committed { attempt, keys }) = record {
            // Allow time for each key. A proposer writes large values one after the other, and
            // after a timeout the next recovery would begin with the first key again.
            cx.client.deadline =
                cx.client.deadline + patience(cx.cluster, &self.place) * keys.len() as u32;
            self.round.resolve(cx, &self.place, open.idempotency_key, &keys);
            self.stage = RecoveryStage::Resolving(attempt);
            if !self.round.is_running() {
                self.send(cx, TransactionStep::Finish(attempt), RecoveryStage::LastStep);
            }
        }
    }

    /// Sends a step for the current attempt, or ends the task if none is left.
    fn send(&mut self, cx: &mut TaskContext<'_>, step: TransactionStep, stage: RecoveryStage) {
        let Some(open) = self.attempts.last() else { return cx.steps.push_back(TaskStep::End) };
        let anchor = open.intent.as_ref().map_or(&self.place, |intent| &intent.anchor);
        let place =
            if matches!(step, TransactionStep::Resolve { .. }) { &self.place } else { anchor };
        let call = step_call(cx, place, open.idempotency_key, step);
        self.round.send(cx, 0, call);
        self.stage = stage;
    }
}

/// Before each read of a record, recovery waits so many times as long as a blocked writer. Most
/// transactions end by then.
const PATIENCE_FACTOR: u32 = 3;
