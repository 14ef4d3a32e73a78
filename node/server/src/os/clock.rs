//! The clocks from which cores get the time.
//!
//! Units: µs since the `Clock` was started for `Instant`, ms since 1970 for `WallTime`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};
use rustix::time::{ClockId, clock_gettime};
use shoal_protocol::time::{Instant, Now, WallTime};

/// The machine's monotonic clock and its wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    zero: std::time::Instant,
}

impl Clock {
    /// Creates a clock whose `Instant` begins now.
    pub(crate) fn start() -> Self {
        Self { zero: std::time::Instant::now() }
    }

    /// Reads both clocks.
    pub(crate) fn now(&self) -> Now {
        Now { instant: Instant::default() + self.zero.elapsed(), wall: wall_time() }
    }

    /// Converts a time for tokio's timers.
    pub(crate) fn timer(&self, at: Instant) -> tokio::time::Instant {
        (self.zero + at.since(Instant::default())).into()
    }
}

/// The wall clock as the node has corrected it (docs/design/membership.md#clocks), for code outside
/// the event loop. Clones share the correction.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTime(Arc<AtomicI64>);

impl NodeTime {
    /// Notes that the node uses the time `used` when the machine's clock shows `read`.
    pub(crate) fn correct(&self, read: WallTime, used: WallTime) {
        self.0.store(used.0.wrapping_sub(read.0).cast_signed(), Relaxed);
    }

    pub(crate) fn now(&self) -> WallTime {
        WallTime(wall_time().0.saturating_add_signed(self.0.load(Relaxed)))
    }
}

/// The processor time of the current thread.
#[derive(Debug, Default)]
pub(crate) struct CpuTime {
    last: Duration,
    refreshed_at: Instant,
    seconds: Counter<f64>,
}

/// The processor time of the main thread and of each I/O thread, for `/metrics`. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ThreadTimes(Family<[(&'static str, String); 1], Counter<f64>>);

impl ThreadTimes {
    /// Adds the metric `thread_cpu_seconds` to a registry.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register_with_unit(
            "thread_cpu",
            "Processor time of the main thread and of each I/O thread",
            Unit::Seconds,
            self.0.clone(),
        );
    }

    /// Returns the clock of one thread, which counts in the metric.
    pub(crate) fn of(&self, thread: &str) -> CpuTime {
        CpuTime {
            seconds: self.0.get_or_create_owned(&[("thread", thread.to_owned())]),
            ..CpuTime::default()
        }
    }
}

impl CpuTime {
    /// Begins a new lap, unless it has begun one a moment ago. Each reading is a system call.
    pub(crate) fn refresh(&mut self, now: Instant) {
        if now.since(self.refreshed_at) >= LAP_MIN {
            self.refreshed_at = now;
            self.lap();
        }
    }

    /// Returns the processor time since the last call. The first result means nothing.
    pub(crate) fn lap(&mut self) -> Duration {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        let nanos = u32::try_from(time.tv_nsec).unwrap_or_default();
        let now = Duration::new(u64::try_from(time.tv_sec).unwrap_or_default(), nanos);
        let lap = now.saturating_sub(std::mem::replace(&mut self.last, now));
        self.seconds.inc_by(lap.as_secs_f64());
        lap
    }
}

/// A lap can include this much of earlier work.
const LAP_MIN: Duration = Duration::from_millis(1);

/// Reads the wall clock, which may be wrong; dates and expiry use `NodeTime`. A time before 1970
/// counts as 1970.
pub fn wall_time() -> WallTime {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    WallTime(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX))
}
