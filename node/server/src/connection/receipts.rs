//! Receipts: how the sender on a link learns that its frames are only waiting for the link.
//!
//! QUIC does not say how much of a stream has been acknowledged. So the reader of a busy stream
//! names the frame that it has reached (`ReceiptClock`), and the writer keeps a list of its frames
//! since the last receipt (`UndeliveredFrames`).
//!
//! A stream is *backed up* if one frame takes several receipts, or if two receipts in a row name
//! frames that arrive much later than the round trip explains. Only then are its frames reported as
//! in progress. A node that is merely far or late has a long round trip, one that has paused reads
//! its backlog at once, and a hung one sends no receipts.
//!
//! Source: docs/design/wire.md#narrow-links.

use std::collections::VecDeque;
use std::time::Duration;

use shoal_protocol::frame::{PROGRESS_EVERY, RECEIPT_EVERY};
use shoal_protocol::id::RequestId;
use tokio::time::Instant;

/// Decides when the reader of a stream sends a receipt.
#[derive(Debug)]
pub(super) struct ReceiptClock {
    /// Bytes that were read since the last receipt.
    unconfirmed_bytes: usize,
    sent_at: Instant,
}

impl ReceiptClock {
    pub(super) fn new() -> Self {
        Self { unconfirmed_bytes: 0, sent_at: Instant::now() }
    }

    /// Notes that `bytes` were read. Returns whether a receipt must be sent now.
    pub(super) fn is_due_after(&mut self, bytes: usize) -> bool {
        self.unconfirmed_bytes += bytes;
        let is_due =
            self.unconfirmed_bytes >= RECEIPT_BYTES_MIN && self.sent_at.elapsed() >= RECEIPT_EVERY;
        if is_due {
            *self = Self::new();
        }
        is_due
    }
}

/// A request or a response in the outbox of a link.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedFrame {
    pub(super) request: RequestId,
    pub(super) queued_at: Instant,
}

/// The frames of one stream from the last receipt on, in the order in which they are written.
#[derive(Debug, Default)]
pub(super) struct UndeliveredFrames {
    frames: VecDeque<QueuedFrame>,
    /// The frame that the last receipt has named.
    last_named: Option<RequestId>,
    /// Whether that frame had waited.
    had_waited: bool,
    /// When the frames were last reported, because the stream was backed up.
    reported_at: Option<Instant>,
}

impl UndeliveredFrames {
    pub(super) fn push(&mut self, frame: QueuedFrame) {
        self.frames.push_back(frame);
    }

    /// Takes a receipt, which may be for another stream. Returns whether the frames that are left
    /// must be reported as in progress now.
    pub(super) fn on_receipt(&mut self, named: RequestId, round_trip: Duration) -> bool {
        let Some(position) = self.frames.iter().position(|frame| frame.request == named) else {
            return false;
        };
        self.frames.drain(..position);

        let now = Instant::now();
        let is_still_arriving = self.last_named.replace(named) == Some(named);
        let has_waited = now - self.frames[0].queued_at > round_trip + WAIT_MIN;
        let keeps_waiting = std::mem::replace(&mut self.had_waited, has_waited) && has_waited;
        let is_due = (is_still_arriving || keeps_waiting)
            && self.reported_at.is_none_or(|at| now - at >= PROGRESS_EVERY);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// Returns whether a new frame will have to wait.
    pub(super) fn is_backed_up(&self) -> bool {
        self.reported_at.is_some_and(|at| at.elapsed() < 2 * PROGRESS_EVERY)
    }

    pub(super) fn requests(&self) -> impl Iterator<Item = RequestId> {
        self.frames.iter().map(|frame| frame.request)
    }
}

/// Fewer bytes get no receipt, so that a quiet link carries none. A link of 256 kbit/s still gets
/// one between two reports.
const RECEIPT_BYTES_MIN: usize = 2 << 10;
/// A frame has waited if it arrives this much later than the round trip explains. Guess: more than
/// a busy thread delays a frame, and far less than the timers that reports hold off.
const WAIT_MIN: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const NEAR: Duration = Duration::from_millis(1);

    fn three_frames() -> UndeliveredFrames {
        let mut frames = UndeliveredFrames::default();
        for request in (1..=3).map(RequestId) {
            frames.push(QueuedFrame { request, queued_at: Instant::now() });
        }
        frames
    }

    #[tokio::test(start_paused = true)]
    async fn frames_behind_two_that_have_waited_are_reported_but_not_at_each_receipt() {
        let mut frames = three_frames();
        advance(2 * WAIT_MIN).await;
        assert!(!frames.on_receipt(RequestId(1), NEAR), "the node may only have paused");
        assert!(!frames.on_receipt(RequestId(9), NEAR), "it is for another stream");
        assert!(frames.on_receipt(RequestId(2), NEAR) && frames.is_backed_up());
        assert_eq!(Vec::from_iter(frames.requests()), [RequestId(2), RequestId(3)]);
        assert!(!frames.on_receipt(RequestId(3), NEAR));

        advance(2 * PROGRESS_EVERY).await;
        assert!(!frames.is_backed_up(), "a hung node sends no receipts");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_round_trip_is_no_queue_but_a_frame_that_takes_two_receipts_is_one() {
        let round_trip = Duration::from_millis(400);
        let mut frames = three_frames();
        advance(round_trip).await;
        assert!(!frames.on_receipt(RequestId(1), round_trip));
        assert!(!frames.on_receipt(RequestId(2), round_trip));
        assert!(frames.on_receipt(RequestId(2), round_trip));
    }

    #[tokio::test(start_paused = true)]
    async fn a_receipt_needs_both_bytes_and_time() {
        let mut clock = ReceiptClock::new();
        assert!(!clock.is_due_after(1 << 20));
        advance(RECEIPT_EVERY).await;
        assert!(clock.is_due_after(1));
        advance(RECEIPT_EVERY).await;
        assert!(!clock.is_due_after(100));
    }
}
