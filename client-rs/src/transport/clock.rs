//! The clocks of the client, the only place where it reads the time.
//!
//! The wall clock of this machine may be wrong, so the timestamps of writes come from the nodes.
//! Each welcome message has the time of the node's clock, and the monotonic clock counts from
//! there. The error is at most the travel time of the welcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use shoal_protocol::time::{Instant, Now, WallTime};
use tokio::time::Instant as HostInstant;

/// Converts the runtime's monotonic clock to `Instant`s that start at 0.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    zero: HostInstant,
    /// Time of a node's clock at `zero`, in ms since 1970; 0 before the first welcome.
    wall_at_zero: Arc<AtomicU64>,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { zero: HostInstant::now(), wall_at_zero: Arc::default() }
    }

    pub(crate) fn now(&self) -> Now {
        let instant = self.instant();
        let wall = match self.wall_at_zero.load(Relaxed) {
            0 => wall(),
            at_zero => WallTime(at_zero + instant.0 / 1_000),
        };
        Now { instant, wall }
    }

    /// Sets the wall time to the time of a node's clock, because that of this machine may be wrong.
    pub(crate) fn set(&self, wall: WallTime) {
        self.wall_at_zero.store(wall.0.saturating_sub(self.instant().0 / 1_000), Relaxed);
    }

    pub(crate) fn instant(&self) -> Instant {
        Instant::default() + self.zero.elapsed()
    }

    /// Converts a time for use with the runtime's timers.
    pub(crate) fn host(&self, at: Instant) -> HostInstant {
        self.zero + Duration::from_micros(at.0)
    }
}

#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the client's one reading of the wall clock"
)]
pub(crate) fn wall() -> WallTime {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
