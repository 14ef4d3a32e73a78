//! The usual way of a request: one attempt, straight to the best replica.
//!
//! Why: nearly all requests succeed at once, and need no list of all nodes and no retry engine.
//! Shape: after an error or silence, `Engine::drive` takes the attempt over, also while it runs.
//! Source: docs/design/requests.md#retries.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_protocol::client::{ClientResponse, SessionGrant};
use shoal_protocol::time::Instant;
use tokio::time::timeout_at;

use super::engine::{Call, Engine, Failure, Reply};
use crate::retry::End;
use crate::transport::{AttemptState, Target, locked};

/// An attempt that has begun without the retry engine, and has not succeeded yet.
pub(super) struct FirstAttempt<'a, T> {
    pub(super) target: Arc<Target>,
    pub(super) attempt_state: Arc<AttemptState>,
    pub(super) began: Instant,
    pub(super) result: BoxFuture<'a, Result<T, End>>,
}

impl Engine {
    /// Sends a request until there is a response. `judge` gets the result of each attempt: `Ok`
    /// ends the request, and `Err` leaves the next step to the rules for retries.
    pub(super) async fn reply_judged<T: Send>(
        &self,
        grant: SessionGrant,
        call: Call,
        judge: impl Fn(Result<ClientResponse, End>) -> Result<T, End> + Copy + Send + Sync,
    ) -> Result<Reply<T>, Failure> {
        let began = self.clock.instant();
        let Some(target) = self.best_replica(&call, grant.actor, began) else {
            // Boxed, because every request would otherwise copy the size of this future.
            return Box::pin(self.reply_retried(grant, &call, judge, None)).await;
        };

        let attempt_state = Arc::new(AttemptState::default());
        let mut attempt = pin!(async {
            let sent = || self.client_call(call.request.clone(), call.deadline);
            let result = self.pool.call(&target, grant, sent, &attempt_state).await;
            self.note_result(&call, &target, &result, began);
            judge(result)
        });
        // Wait for it by itself. After an error or silence, hand it over to the retry engine.
        let time_alone = self.time_alone(&call, began);
        let result: BoxFuture<'_, _> =
            match timeout_at(self.clock.host(began + time_alone), &mut attempt).await {
                Ok(Ok(response)) => {
                    self.pool.on_response(&target);
                    locked(&self.budget).earn();
                    return Ok(Reply { response, has_unknown_attempt: call.again });
                }
                Ok(Err(end)) => Box::pin(std::future::ready(Err(end))),
                Err(_silence) => Box::pin(attempt),
            };

        let first = FirstAttempt {
            target: Arc::clone(&target),
            attempt_state: Arc::clone(&attempt_state),
            began,
            result,
        };
        Box::pin(self.reply_retried(grant, &call, judge, Some(first))).await
    }

    /// Returns how long the first attempt runs without the retry engine. The engine would start no
    /// second attempt within this time, so skipping it changes nothing.
    fn time_alone(&self, call: &Call, now: Instant) -> Duration {
        let time_limit = call.deadline.since(now);
        self.hedge_delay(call).min(time_limit / TIME_ALONE_PART).min(TIME_ALONE_MAX)
    }
}

/// The engine hedges after a seventh of the time limit at the earliest.
const TIME_ALONE_PART: u32 = 8;
/// The engine tries the next node after this, if there is no connection to the first.
const TIME_ALONE_MAX: Duration = Duration::from_millis(250);
