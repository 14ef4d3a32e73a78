//! Runs work that can take long, such as writing a large object as JSON. Large jobs go to another
//! thread, because they would delay every other connection of this one.
//!
//! Small jobs stay on the connection's thread, but clients take turns at them, too: one change can
//! wake thousands of event streams of one client.
//! Invariant: work keeps its slot until it ends, even if its client has disconnected.

use super::caller::HttpCaller;
use super::problem::Problem;

impl HttpCaller {
    /// Performs `work`. If it processes many `bytes`, it runs on another thread, when the caller
    /// gets a slot.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        if bytes <= SMALL_BYTES {
            return Ok(self.site.short_work.take(self.client()).await.run_here(work).await);
        }
        self.site.long_work.take(self.client()).await.run(work).await.map_err(Problem::damaged)
    }
}

/// Work on up to this many bytes takes about a millisecond, even if they are nested maps.
const SMALL_BYTES: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use crate::limits::connection_limit::ClientKey;
    use crate::limits::slots::FairSlots;

    #[tokio::test]
    async fn a_client_that_leaves_gives_its_slot_back_when_its_work_has_ended() {
        let (end, ended) = mpsc::channel::<()>();
        let slots = FairSlots::new(1);
        let client = ClientKey::Unauthenticated(None, 0);
        let left = slots.take(client.clone()).await.run(move || ended.recv()).now_or_never();
        assert!(left.is_none());
        assert!(slots.take(client.clone()).now_or_never().is_none());
        drop(end);
        slots.take(client).await;
    }
}
