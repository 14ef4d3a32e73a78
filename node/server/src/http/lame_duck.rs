//! The first phase of a graceful stop: the node is not ready, but serves while HTTP clients move to
//! other nodes.
//!
//! Native clients and browsers need no such phase, because they repeat a refused request at another
//! node.
//! Source: Site Reliability Engineering (2016), chapter 20, lame duck state;
//! docs/design/membership.md#graceful-shutdown.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::{sleep, timeout};

/// The state of that phase, which all threads share.
pub(crate) struct LameDuck {
    delay: Duration,
    has_begun: AtomicBool,
    /// Each HTTP write shares this lock from its headers to its response. The event loop knows
    /// nothing of a write whose body is still arriving.
    writes: RwLock<()>,
}

impl LameDuck {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, has_begun: AtomicBool::new(false), writes: RwLock::new(()) }
    }

    /// Begins the phase. Returns whether there is anything to `wait` for.
    pub(crate) fn begin(&self) -> bool {
        self.has_begun.store(true, Relaxed);
        !self.delay.is_zero() || self.writes.try_write().is_err()
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Relaxed)
    }

    /// Waits for the delay, and then for the writes that have begun by its end.
    pub(crate) async fn wait(&self) {
        sleep(self.delay).await;
        drop(timeout(WRITES_WITHIN, self.writes.write()).await);
    }

    /// Makes a stop wait until the result is dropped; `None` if it is too late for that.
    pub(super) fn track_write(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.writes.try_read().ok()
    }
}

/// How long a stop waits for HTTP writes. Few requests have a later deadline.
const WRITES_WITHIN: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_for_an_open_write_but_not_for_later_ones() {
        let lame_duck = LameDuck::new(Duration::ZERO);
        let open = lame_duck.track_write();
        assert!(lame_duck.begin());
        let mut stop = std::pin::pin!(lame_duck.wait());
        assert!(timeout(WRITES_WITHIN / 4, &mut stop).await.is_err());
        let _later = lame_duck.track_write();
        drop(open);
        assert!(timeout(WRITES_WITHIN / 4, &mut stop).await.is_ok());
    }
}
