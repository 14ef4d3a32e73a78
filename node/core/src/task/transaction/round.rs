//! A round: requests of a transaction that run in parallel. Those that fail with a retryable error
//! are repeated, with exponential backoff.
//!
//! Invariant: a round ends only after all its requests, so none of its results or timers reaches
//! the next round.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, Get};
use shoal_protocol::conditional::{IdempotencyKey, Proposal};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Object, Versioned};
use shoal_protocol::transaction::{PreparedKey, RecordState, StepResult, TransactionStep};

use crate::task::{Call, RequestResult, TaskContext};

#[derive(Debug, Default)]
pub(super) struct StepRound {
    /// The requests without a final result, by index.
    open: BTreeMap<usize, Call>,
    /// Those of them that wait for the task's timer.
    delayed: Vec<usize>,
    repeats_count: u32,
    error: Option<RequestError>,
}

impl StepRound {
    pub(super) fn send(&mut self, cx: &mut TaskContext<'_>, index: usize, call: Call) {
        self.open.insert(index, call.clone());
        cx.call(index, call);
    }

    /// Reads a key with the client's rights.
    pub(super) fn read(&mut self, cx: &mut TaskContext<'_>, index: usize, place: &Place) {
        let get = Get { place: place.clone(), r: None, min_ctx: None, level: None };
        let call = cx.client.clone().with(DataRequest::Get(get));
        self.send(cx, index, call);
    }

    /// Applies the intents of a committed transaction. That of the anchor was applied by the
    /// commit.
    pub(super) fn resolve(
        &mut self,
        cx: &mut TaskContext<'_>,
        anchor: &Place,
        idempotency_key: IdempotencyKey,
        keys: &[PreparedKey],
    ) {
        for (index, key) in keys.iter().enumerate().filter(|(_, key)| key.place != *anchor) {
            let step = TransactionStep::Resolve { intent: key.intent, commits: true };
            let call = step_call(cx, &key.place, idempotency_key, step);
            self.send(cx, index, call);
        }
    }

    /// Returns the response in a result. After an error, the request is repeated or the round
    /// fails.
    pub(super) fn on_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        index: usize,
        result: RequestResult,
    ) -> Option<ClientResponse> {
        let call = self.open.remove(&index)?;
        let error = match result {
            Ok(response) => return Some(response),
            Err(error) => error,
        };
        let step =
            if let DataRequest::Step(proposal) = &call.request { proposal.step() } else { None };
        let is_resolve = matches!(step, Some(TransactionStep::Resolve { .. }));
        if is_resolve && is_dropped(cx, &error) {
            return None;
        }

        // Before the commit, it is better to fail soon: that frees the other keys, and lets the
        // client try another node. From the commit on, steps are repeated until the deadline. So
        // are those refused for overload, which this very round may have caused.
        let is_worth_repeating = self.repeats_count < REPEATS_COUNT_MAX
            || is_resolve
            || matches!(step, Some(TransactionStep::Commit { .. }))
            || matches!(error, RequestError::Overloaded { .. });
        let at = cx.cluster.now.instant
            + FIRST_DELAY * 2_u32.pow(self.repeats_count.min(DOUBLINGS_COUNT_MAX));
        if error.is_retryable() && is_worth_repeating && at < call.deadline {
            if self.delayed.is_empty() {
                cx.sleep_until(at);
            }
            self.delayed.push(index);
            self.open.insert(index, call);
        } else {
            self.fail(error);
        }
        None
    }

    /// Sends the requests that have waited for the timer.
    pub(super) fn repeat(&mut self, cx: &mut TaskContext<'_>) {
        self.repeats_count += 1;
        for index in std::mem::take(&mut self.delayed) {
            cx.call(index, self.open[&index].clone());
        }
    }

    /// Notes an error. A lasting one is reported before a conflict, and a conflict before the rest.
    pub(super) fn fail(&mut self, error: RequestError) {
        let rank = |error: &RequestError| (is_lasting(error), *error == RequestError::Conflict);
        if self.error.as_ref().is_none_or(|known| rank(known) < rank(&error)) {
            self.error = Some(error);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns how the round has ended, and makes room for the next; `None` while it is running.
    pub(super) fn end(&mut self) -> Option<Result<(), RequestError>> {
        (!self.is_running()).then(|| std::mem::take(self).error.map_or(Ok(()), Err))
    }
}

/// Returns the call for a step. Only `Begin`, `Prepare` and `ReadOutcome` need the client's rights:
/// a transaction must end even if they are revoked.
pub(super) fn step_call(
    cx: &TaskContext<'_>,
    place: &Place,
    idempotency_key: IdempotencyKey,
    step: TransactionStep,
) -> Call {
    let sender = if step.action().is_some() || matches!(step, TransactionStep::ReadOutcome { .. }) {
        cx.client.clone()
    } else {
        Call::of_node(cx.client.account.clone(), cx.client.deadline)
    };
    sender.with(DataRequest::Step(Proposal::of_step(place.clone(), idempotency_key, step)))
}

/// Sends a step once, outside of any round and of the client's deadline. If it fails, recovery does
/// its work.
pub(super) fn send_unawaited(
    cx: &mut TaskContext<'_>,
    place: &Place,
    idempotency_key: IdempotencyKey,
    step: TransactionStep,
) {
    let deadline = cx.cluster.now.instant + super::patience(cx.cluster, place);
    let call = Call { deadline, ..step_call(cx, place, idempotency_key, step) };
    cx.call(UNAWAITED, call);
}

/// Returns the record that a step on the anchor has shown.
pub(super) fn record_in(
    response: Option<ClientResponse>,
) -> Result<Option<RecordState>, RequestError> {
    let Some(ClientResponse::Stepped(result)) = response else {
        return Err(RequestError::Unsupported);
    };
    if let StepResult::Record(record) = *result {
        Ok(record)
    } else {
        Err(RequestError::Unsupported)
    }
}

/// Returns the state that a read has shown.
pub(super) fn state_in(response: &ClientResponse) -> Result<Versioned, RequestError> {
    let ClientResponse::Got(got) = response else { return Err(RequestError::Unsupported) };
    Object::decode(&got.object)
        .ok()
        .and_then(|object| Versioned::of(&object))
        .ok_or(RequestError::Unsupported)
}

/// Returns whether a new transaction would get this error, too.
pub(super) fn is_lasting(error: &RequestError) -> bool {
    !error.is_retryable() && *error != RequestError::Conflict
}

/// Returns whether an error is about a dropped keyspace, and not about one of which a node has yet
/// to hear.
pub(super) fn is_dropped(cx: &TaskContext<'_>, error: &RequestError) -> bool {
    matches!(error, RequestError::KeyspaceGone { id } if cx.cluster.is_dropped(*id))
}

/// The index of the requests whose results are ignored.
pub(crate) const UNAWAITED: usize = usize::MAX;
/// The delay before the first repetition. Guess: a few rounds of a proposer. A shorter one adds
/// load to a proposer in trouble; a longer one keeps keys locked for longer.
const FIRST_DELAY: Duration = Duration::from_millis(10);
/// Most doublings of the delay. It must stay well below the time after which other requests abort
/// the attempt.
const DOUBLINGS_COUNT_MAX: u32 = 5;
/// Repetitions of a request that may fail early. Each one has tried all proposers.
const REPEATS_COUNT_MAX: u32 = 3;
