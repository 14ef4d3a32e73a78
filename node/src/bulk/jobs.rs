//! Runs the jobs of a backup, a restore or a first import, each on a thread of its own, so that
//! they use all processors. The connections stay on the threads of the runtime.
//!
//! Invariant: when `Jobs::next` returns a failure, no job runs any more.

use std::panic::resume_unwind;
use std::pin::pin;

use futures_util::future::{Either, select};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::terminal::failure::Failure;

/// The jobs that have not been collected. Dropping this cancels them.
pub(super) struct Jobs<T> {
    /// A job that was cancelled has no result.
    running: JoinSet<Option<Result<T, Failure>>>,
    cancel: watch::Sender<()>,
}

impl<T: Send + 'static> Jobs<T> {
    pub(super) fn new() -> Self {
        Self { running: JoinSet::new(), cancel: watch::Sender::new(()) }
    }

    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    /// Starts a job. Its future is made on its thread, and so need not be `Send`.
    pub(super) fn start(&mut self, job: impl AsyncFnOnce() -> Result<T, Failure> + Send + 'static) {
        let mut cancelled = self.cancel.subscribe();
        self.running.spawn_blocking(move || {
            Handle::current().block_on(async {
                match select(pin!(cancelled.changed()), pin!(job())).await {
                    Either::Left(_) => None,
                    Either::Right((result, _)) => Some(result),
                }
            })
        });
    }

    /// Waits for any job to end; `None` if there is none. If it has failed, the others are
    /// cancelled.
    pub(super) async fn next(&mut self) -> Result<Option<T>, Failure> {
        let Some(joined) = self.running.join_next().await else { return Ok(None) };
        let result = joined.unwrap_or_else(|error| resume_unwind(error.into_panic())).transpose();
        if result.is_err() {
            self.cancel.send_replace(());
            self.running.shutdown().await;
        }
        result
    }
}

/// Returns the default of `--jobs`: one for each processor. A job also waits for the cluster, so a
/// small machine gets more.
pub(super) fn default_count() -> u8 {
    let processors_count = std::thread::available_parallelism().map_or(1, usize::from);
    u8::try_from(processors_count).unwrap_or(u8::MAX).clamp(4, DEFAULT_COUNT_MAX)
}

/// More jobs would take much memory, and load a cluster that also serves clients.
const DEFAULT_COUNT_MAX: u8 = 32;

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::{Arc, Barrier};

    use super::*;

    #[tokio::test]
    async fn jobs_run_on_threads_of_their_own() {
        let mut jobs = Jobs::new();
        let all_running = Arc::new(Barrier::new(3));
        for _ in 0..3 {
            let all_running = Arc::clone(&all_running);
            jobs.start(async move || Ok(all_running.wait()));
        }
        while jobs.next().await.unwrap().is_some() {}
    }

    #[tokio::test]
    async fn a_failure_is_returned_after_the_other_jobs_have_ended() {
        let mut jobs = Jobs::<()>::new();
        let shared = Arc::new(());
        let held = Arc::clone(&shared);
        jobs.start(async move || {
            let _held = held;
            pending().await
        });
        jobs.start(async || Err(Failure::usage("a mistake")));
        assert!(jobs.next().await.is_err());
        assert_eq!(Arc::strong_count(&shared), 1);
    }
}
