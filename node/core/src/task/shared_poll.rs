//! Runs the rounds of a shared poll, one after the other, and wakes its watches after each.
//!
//! Shape: the poll's state is in `SharedPolls`, because the watches read it there.

use shoal_protocol::error::RequestError;

use super::{RequestResult, TaskContext, TaskStep};
use crate::quorum::op::Op;
use crate::quorum::watch::shared::SharedPollId;

/// Starts a round if none is running, or ends a poll that is not needed any more.
pub(super) fn tend(cx: &mut TaskContext<'_>, id: SharedPollId) {
    if let Err(failure) = go_on(cx, id) {
        end(cx, id, failure);
    }
}

pub(super) fn on_result(cx: &mut TaskContext<'_>, id: SharedPollId, result: RequestResult) {
    // The poll counts the rows that it keeps.
    cx.reservation.set(0);
    let outcome = cx.shared_polls.end_round(cx.cluster.now.instant, id, result).and_then(
        |(waiting, bytes)| {
            let outcome = go_on(cx, id);
            cx.steps.extend(waiting.into_iter().map(|watch| TaskStep::Wake {
                watch,
                bytes,
                failure: None,
            }));
            outcome
        },
    );
    if let Err(failure) = outcome {
        end(cx, id, failure);
    }
}

fn go_on(cx: &mut TaskContext<'_>, id: SharedPollId) -> Result<(), Option<RequestError>> {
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
