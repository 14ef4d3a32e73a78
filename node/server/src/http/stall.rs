//! Notices a client that has stopped in the middle of a request or of a response.
//!
//! Shape: a timer runs while one direction of a connection waits for the client, and each piece
//! that moves ends it. So a slow client is not affected, and neither is one that the node keeps
//! waiting. Source: the setting `link_stalled_ms_max`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::limits::time_shares::poll_step;

/// The timer of one direction.
pub(super) struct StallTimer {
    stall_max: Duration,
    /// `None` unless the latest operation waits for the client.
    timer: Option<Pin<Box<Sleep>>>,
}

/// The client has not gone on in time. Its connection must end.
#[derive(Debug, thiserror::Error)]
#[error("the client has stalled for {} ms", .0.as_millis())]
pub(super) struct Stalled(Duration);

impl StallTimer {
    pub(super) const fn new(stall_max: Duration) -> Self {
        Self { stall_max, timer: None }
    }

    /// Passes on what a read or a write has returned, unless it has been pending for too long.
    pub(super) fn check<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<T>,
    ) -> Poll<Result<T, Stalled>> {
        if polled.is_ready() {
            self.timer = None;
            return polled.map(Ok);
        }

        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(self.stall_max)));
        ready!(timer.as_mut().poll(cx));
        // A connection that waits for its share of the thread has not been read.
        ready!(poll_step());
        Poll::Ready(Err(Stalled(self.stall_max)))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_single_wait_beyond_the_limit_is_a_stall() {
        let mut timer = StallTimer::new(Duration::from_secs(30));
        let mut cx = Context::from_waker(Waker::noop());
        let mut stalls_after = async |seconds| {
            assert!(timer.check::<()>(&mut cx, Poll::Pending).is_pending());
            advance(Duration::from_secs(seconds)).await;
            let has_stalled = timer.check::<()>(&mut cx, Poll::Pending).is_ready();
            assert!(matches!(timer.check(&mut cx, Poll::Ready(())), Poll::Ready(Ok(()))));
            has_stalled
        };

        for _ in 0..10 {
            assert!(!stalls_after(29).await);
        }
        // The client owes nothing during this time.
        advance(Duration::from_secs(100)).await;
        assert!(!stalls_after(29).await);
        assert!(stalls_after(31).await);
    }
}
