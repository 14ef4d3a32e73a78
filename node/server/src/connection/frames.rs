//! Splits a stream into frames, and sends the receipts for them.
//!
//! Source: docs/design/wire.md#frames.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use shoal_core::admission::Account;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{Frame, FrameError, FrameKind, FrameReader};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::load::{is_large, reserve_and_read};
use super::outbox::{LinkEnd, Outbox};
use super::receipts::ReceiptClock;
use crate::limits::time_shares::unless_stalled;

/// Splits a stream into frames.
pub(crate) struct Frames<R> {
    reader: R,
    frames: FrameReader,
    receipts: ReceiptClock,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    /// Creates a reader for frames of up to `bytes_max`. Before the hello this limit is small.
    pub(crate) fn new(reader: R, bytes_max: u32) -> Self {
        Self { reader, frames: FrameReader::new(bytes_max), receipts: ReceiptClock::new() }
    }

    /// Changes the largest length of frames, and keeps the bytes that are read already.
    pub(crate) fn allow(&mut self, bytes_max: u32) {
        let rest = self.frames.buffer().split();
        self.frames = FrameReader::new(bytes_max);
        self.frames.buffer().unsplit(rest);
    }

    /// Returns the next frame.
    pub(crate) async fn next(&mut self) -> Result<Frame, LinkEnd> {
        loop {
            if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                return Ok(frame);
            }
            self.read().await?;
        }
    }

    /// Returns another node's next frame, and sends that node receipts.
    pub(crate) async fn next_from_peer(&mut self, outbox: &Outbox) -> Result<Frame, LinkEnd> {
        loop {
            if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                return Ok(frame);
            }
            self.read_with_receipt(outbox).await?;
        }
    }

    /// Returns a client's next frame. The memory for a large one is reserved first.
    pub(super) async fn next_from_client(&mut self, outbox: &Outbox) -> Result<Frame, LinkEnd> {
        loop {
            if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                return Ok(frame);
            }
            if let Some(bytes) = self.frames.announced()
                && is_large(bytes)
                && let Some(account) = outbox.account()
            {
                return self.read_large(bytes, outbox, &account).await;
            }
            self.read().await?;
        }
    }

    /// Reads a frame of `bytes` once the client's share has memory for all of it. The frame must
    /// then arrive at a steady pace, so that a slow sender cannot hold the memory.
    async fn read_large(
        &mut self,
        bytes: u32,
        outbox: &Outbox,
        account: &Account,
    ) -> Result<Frame, LinkEnd> {
        let received = AtomicUsize::new(0);
        let read = async {
            loop {
                received.store(self.frames.buffer().len(), Relaxed);
                let read = unless_stalled(outbox.stall_max(), self.read_with_receipt(outbox)).await;
                read.ok_or_else(|| protocol_error("the client has stalled in a request"))??;
                if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                    return Ok(frame);
                }
            }
        };
        // The reservation ends with this function. The request is counted again when it is
        // admitted.
        let (frame, _reservation) =
            reserve_and_read(account, bytes, &received, read).await.map_err(LinkEnd::Refused)?;

        // The unread bytes share their allocation with the large frame. Copy them, or they would
        // keep all of it alive for as long as the connection is not read.
        if bytes as usize > READ_BYTES {
            *self.frames.buffer() = self.frames.buffer()[..].into();
        }
        frame
    }

    /// Reads like `read`, and now and then tells the other end which frame has been reached.
    async fn read_with_receipt(&mut self, outbox: &Outbox) -> Result<(), LinkEnd> {
        let known_bytes = self.frames.buffer().len();
        self.read().await?;
        let read_bytes = self.frames.buffer().len() - known_bytes;
        if let Some((FrameKind::Trace | FrameKind::Request | FrameKind::Response, request)) =
            self.frames.begun()
            && self.receipts.is_due_after(read_bytes)
        {
            outbox.signal(FrameKind::Receipt, request);
        }
        Ok(())
    }

    /// Appends the bytes that have arrived to the buffer, or waits for some.
    async fn read(&mut self) -> Result<(), LinkEnd> {
        self.frames.buffer().reserve(READ_BYTES);
        if self.reader.read_buf(self.frames.buffer()).await? == 0 {
            Err(LinkEnd::Closed)
        } else {
            Ok(())
        }
    }
}

fn malformed(error: FrameError) -> LinkEnd {
    if let FrameError::TooLarge { bytes, bytes_max } = error {
        LinkEnd::Refused(frame_limit(bytes.into(), bytes_max))
    } else {
        protocol_error(error)
    }
}

/// Returns the error for a frame that is too large.
pub(crate) fn frame_limit(actual: u64, max: u32) -> RequestError {
    RequestError::Limit { limit: "frame".to_owned(), actual, max: max.into() }
}

pub(super) fn protocol_error(reason: impl ToString) -> LinkEnd {
    LinkEnd::Refused(RequestError::BadRequest { reason: reason.to_string() })
}

/// Buffer space reserved before each read, in bytes. Guess: a few full packets. With less, a busy
/// connection needs more reads; with more, each idle one keeps more memory.
const READ_BYTES: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use shoal_core::admission::Budget;
    use shoal_protocol::frame::{CLIENT_FRAME_BYTES_MAX, write_frame};
    use shoal_protocol::id::RequestId;

    use super::*;
    use crate::config::limits::{LinkLimits, LoadLimits};
    use crate::connection::load::{Load, RemoteKind};

    #[tokio::test]
    async fn a_connection_that_is_not_read_does_not_keep_the_memory_of_its_last_large_frame() {
        let outbox = Outbox::new(
            LinkLimits::default(),
            Load::new(LoadLimits::default()).into(),
            RemoteKind::Client,
        );
        outbox.charge_to(&Budget::new(16 << 20).account("ada"));
        let mut sent = bytes::BytesMut::new();
        write_frame(&mut sent, FrameKind::Request, RequestId(1), |body| body.resize(1 << 20, 0));
        write_frame(&mut sent, FrameKind::Request, RequestId(2), |_| ());

        let mut frames = Frames::new(&sent[..], CLIENT_FRAME_BYTES_MAX);
        assert!(frames.next_from_client(&outbox).await.unwrap().body.is_unique());
        assert_eq!(frames.next_from_client(&outbox).await.unwrap().request, RequestId(2));
    }
}
