//! What a connection tells the retry engine about an attempt that has no response yet.
//!
//! Source: docs/design/wire.md#narrow-links.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use shoal_protocol::frame::PROGRESS_LASTS;
use tokio::time::Instant;

use super::locked;

/// The state of one attempt of a request.
#[derive(Debug, Default)]
pub(crate) struct AttemptState {
    is_sent: AtomicBool,
    progress_at: Mutex<Option<Instant>>,
}

impl AttemptState {
    pub(super) fn note_sent(&self) {
        self.is_sent.store(true, Ordering::Relaxed);
    }

    /// Returns whether the request may have reached its node.
    pub(crate) fn is_sent(&self) -> bool {
        self.is_sent.load(Ordering::Relaxed)
    }

    /// Notes that the attempt only waits for bytes that a link or a disk is working on.
    pub(super) fn note_progress(&self, now: Instant) {
        *locked(&self.progress_at) = Some(now);
    }

    /// Returns until when a second attempt would only add to those bytes.
    pub(crate) fn in_progress_until(&self) -> Option<Instant> {
        locked(&self.progress_at).map(|at| at + PROGRESS_LASTS)
    }
}
