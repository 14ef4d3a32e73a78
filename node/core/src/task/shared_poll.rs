//! The task behind a *shared poll*: all watches of one credential on the same keys follow a single
//! poll of the replicas, instead of each asking for itself. This task runs the poll's rounds one
//! after the other, and wakes the watches after each.
//!
//! The poll's state is in `SharedPolls`, because the watches read it there.

use shoal_protocol::error::RequestError;

use super::{RequestResult, TaskContext, TaskStep};
use crate::quorum::op::Op;
use crate::quorum::watch::shared::SharedPollId;

/// Starts a round if none is running, or ends a poll that is not needed any more.
pub(super) fn advance(cx: &mut TaskContext<'_>, id: SharedPollId) {
    if let Err(failure) = start_round(cx, id) {
        end(cx, id, failure);
    }
}

/// Takes the result of a round, starts the next one, and wakes the watches that have waited.
pub(super) fn on_result(cx: &mut TaskContext<'_>, id: SharedPollId, result: RequestResult) {
    // The poll counts the rows that it keeps.
    cx.reservation.set(0);
    let (waiting, bytes) = match cx.shared_polls.end_round(cx.cluster.now.instant, id, result) {
        Ok(ended) => ended,
        Err(failure) => return end(cx, id, failure),
    };

    let started = start_round(cx, id);
    for watch in waiting {
        cx.steps.push_back(TaskStep::Wake { watch, bytes, failure: None });
    }
    if let Err(failure) = started {
        end(cx, id, failure);
    }
}

/// Starts a round, if one is needed. An error means that the poll must end, with or without a
/// failure.
fn start_round(cx: &mut TaskContext<'_>, id: SharedPollId) -> Result<(), Option<RequestError>> {
    if let Some(payer) = cx.shared_polls.account_of(id) {
        cx.client.account = payer;
    }
    cx.spend(0);
    if let Some((round, deadline)) = cx.shared_polls.tend(cx.cluster, id, cx.id)? {
        cx.run(Ok(Op::Watch(Box::new(round))), deadline);
    }
    Ok(())
}

/// Ends a poll. Its watches get the `failure`, or else probe again.
fn end(cx: &mut TaskContext<'_>, id: SharedPollId, failure: Option<RequestError>) {
    for watch in cx.shared_polls.remove(id) {
        cx.steps.push_back(TaskStep::Wake { watch, bytes: 0, failure: failure.clone() });
    }
    cx.steps.push_back(TaskStep::End);
}
