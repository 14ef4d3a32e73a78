//! The progress of nodes that copy partitions after a layout change, with an estimate of the remaining time.
//!
//! The estimate assumes that every node continues at its average speed so far; the slowest node determines
//! the result.

use serde_json::{Value as Json, json};
use shoal_protocol::healing::{Pulls, RepairView};

/// The partitions that are being copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transfer {
    /// Partitions that are not copied yet, each from one source.
    pub left: u64,
    /// Copied partitions.
    pub done: u64,
    /// Bytes copied.
    pub bytes: u64,
    /// `None` until the first partition is copied.
    pub seconds_left: Option<u64>,
}

impl Transfer {
    /// Sums up the nodes that responded.
    pub fn of(views: &[RepairView]) -> Self {
        let mut all = Self::default();
        for pulls in views.iter().filter_map(|view| view.report.as_ref()).map(|report| &report.pulls) {
            let one = Self::of_one(pulls);
            all.left += one.left;
            all.done += one.done;
            all.bytes += one.bytes;
            all.seconds_left = all.seconds_left.max(one.seconds_left);
        }
        all
    }

    pub fn of_one(pulls: &Pulls) -> Self {
        let Pulls { left, done, moved, running_ms } = *pulls;
        let ms_left = if left == 0 { None } else { running_ms.saturating_mul(left).checked_div(done) };
        let seconds_left = ms_left.map(|ms| ms.div_ceil(1_000));
        Self { left, done, bytes: moved.bytes, seconds_left }
    }

    pub fn document(&self) -> Json {
        json!({ "left": self.left, "done": self.done, "bytes": self.bytes, "seconds_left": self.seconds_left })
    }
}
