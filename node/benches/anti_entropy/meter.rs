//! The CPU time used by this process.
//!
//! Shape: clients run on the measuring thread and nodes on others, which separates their CPU times.
//! Source: CLOCK_PROCESS_CPUTIME_ID, which counts threads that have ended too, and
//! CLOCK_THREAD_CPUTIME_ID.

use std::fs;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// CPU times, which only grow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cpu {
    /// CPU time of the whole process.
    pub(crate) all: Duration,
    /// CPU time of all threads except the calling one.
    pub(crate) others: Duration,
}

pub(crate) fn cpu() -> Cpu {
    let read = |clock| {
        let time = clock_gettime(clock);
        Duration::from_secs(time.tv_sec.unsigned_abs())
            + Duration::from_nanos(time.tv_nsec.unsigned_abs())
    };
    let own = read(ClockId::ThreadCPUTime);
    let all = read(ClockId::ProcessCPUTime);
    Cpu { all, others: all.saturating_sub(own) }
}

/// Returns the load average of the last minute, as printed by the system.
pub(crate) fn load_average() -> String {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    load.split_ascii_whitespace().next().unwrap_or("unknown").to_owned()
}

/// Returns the middle value, or the mean of the two middle ones.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        count if count.is_multiple_of(2) => f64::midpoint(values[count / 2 - 1], values[count / 2]),
        count => values[count / 2],
    }
}
