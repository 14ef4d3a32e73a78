//! Frames: they let many messages share one long-lived stream.
//!
//! Shape: `u32 length | u8 kind | u64 request id | body`, integers big-endian; `length` counts what
//! follows it (9 + body). Frames of many requests interleave; the request id pairs a response with
//! its request.
//! Source: docs/design/wire.md#frames.
//! Limits: the reader refuses a frame that is too large after reading only its header.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::id::RequestId;

/// Type of a frame's body. The numbers are part of the protocol and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// `ClientHello` or `PeerHello`, depending on the ALPN.
    Hello = 1,
    /// `Welcome` or `PeerHello`.
    Welcome = 2,
    /// `ClientCall` or `PeerCall`.
    Request = 3,
    /// `Result<ClientResponse, RequestError>` or `PeerResponse`.
    Response = 4,
    /// `RequestError`. The connection ends after it.
    Goodbye = 5,
    /// Data for the gossip protocol of the other node.
    Gossip = 6,
    /// Text of a `TraceParent`, sent before the request with the same id, and only if traces are
    /// recorded.
    Trace = 7,
    /// The request with this id is in progress: its response is late only because a link or a disk
    /// is still working on its bytes. There is no body.
    Progress = 8,
    /// The sender has begun to read the frame with this id, and has read all before it on that
    /// stream. There is no body.
    Receipt = 9,
}

impl FrameKind {
    const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Hello),
            2 => Some(Self::Welcome),
            3 => Some(Self::Request),
            4 => Some(Self::Response),
            5 => Some(Self::Goodbye),
            6 => Some(Self::Gossip),
            7 => Some(Self::Trace),
            8 => Some(Self::Progress),
            9 => Some(Self::Receipt),
            _ => None,
        }
    }
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Type of the body.
    pub kind: FrameKind,
    /// The request's id; 0 for hello, welcome, goodbye and gossip.
    pub request: RequestId,
    /// The body, a slice of the received data.
    pub body: Bytes,
}

/// Why received data is not a valid sequence of frames. The connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame is larger than the reader allows.
    #[error("the frame has {bytes} bytes; the limit is {bytes_max}")]
    TooLarge {
        /// Its length.
        bytes: u32,
        /// The limit.
        bytes_max: u32,
    },
    /// The frame is too small for kind and request id.
    #[error("the frame has {bytes} bytes, less than its header")]
    TooSmall {
        /// Its length.
        bytes: u32,
    },
    /// An unknown kind.
    #[error("unknown frame kind {kind}")]
    UnknownKind {
        /// The number.
        kind: u8,
    },
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub struct FrameReader {
    buffered: BytesMut,
    /// Whether `buffered` still has the memory of a large frame.
    is_oversized: bool,
    bytes_max: u32,
}

impl FrameReader {
    /// Creates a reader that refuses frames larger than `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: u32) -> Self {
        Self { buffered: BytesMut::new(), is_oversized: false, bytes_max }
    }

    /// Returns the buffer for received data.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffered
    }

    /// Returns the length of the next frame, if enough of it has arrived.
    #[must_use]
    pub fn announced(&self) -> Option<u32> {
        self.buffered.first_chunk().map(|header| u32::from_be_bytes(*header))
    }

    /// Returns the kind and the id of the next frame, if enough of it has arrived.
    #[must_use]
    pub fn begun(&self) -> Option<(FrameKind, RequestId)> {
        let mut header = self.buffered.get(4..4 + HEADER_BYTES as usize)?;
        Some((FrameKind::from_number(header.get_u8())?, RequestId(header.get_u64())))
    }

    /// Returns the next complete frame, if there is one.
    ///
    /// # Errors
    /// The data is not a valid sequence of frames. The connection must end.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(bytes) = self.announced() else {
            self.shrink();
            return Ok(None);
        };
        if bytes > self.bytes_max {
            return Err(FrameError::TooLarge { bytes, bytes_max: self.bytes_max });
        }
        if bytes < HEADER_BYTES {
            return Err(FrameError::TooSmall { bytes });
        }

        let whole = 4 + bytes as usize;
        if self.buffered.len() < whole {
            self.shrink();
            // Reserve no more than has arrived so far, because the announced data may never arrive.
            self.buffered.reserve((whole - self.buffered.len()).min(self.buffered.len()));
            return Ok(None);
        }

        self.is_oversized |= whole > KEPT_BYTES_MAX;
        let mut frame = self.buffered.split_to(whole).freeze();
        frame.advance(4);
        let kind = frame.get_u8();
        let kind = FrameKind::from_number(kind).ok_or(FrameError::UnknownKind { kind })?;
        let request = RequestId(frame.get_u64());
        Ok(Some(Frame { kind, request, body: frame }))
    }

    /// Gives up the memory of large frames before the reader waits. An idle connection would keep
    /// it for ever.
    fn shrink(&mut self) {
        if std::mem::take(&mut self.is_oversized) {
            self.buffered = BytesMut::from(&self.buffered[..]);
        }
    }
}

/// Appends one frame to `out`. `body` writes the body in place.
///
/// # Panics
/// Panics if the body has 4 GiB or more. Senders check their own, much lower limits first.
pub fn write_frame(
    out: &mut BytesMut,
    kind: FrameKind,
    request: RequestId,
    body: impl FnOnce(&mut BytesMut),
) {
    let start = out.len();
    out.put_u32(0);
    out.put_u8(kind as u8);
    out.put_u64(request.0);
    body(out);
    let bytes = u32::try_from(out.len() - start - 4).expect("the body is smaller than 4 GiB");
    out[start..start + 4].copy_from_slice(&bytes.to_be_bytes());
}

const HEADER_BYTES: u32 = 9;
/// The memory of a frame of up to this size is used again for the next ones.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The least time between two receipts for one stream.
pub const RECEIPT_EVERY: Duration = Duration::from_millis(25);
/// How often it is repeated that a request is in progress. The first report must come before the
/// shortest timer that would send a value again (docs/design/wire.md#narrow-links).
pub const PROGRESS_EVERY: Duration = Duration::from_millis(100);
/// How long a report of progress holds those timers off. Guess: the next report can be lost on a
/// full link, and be sent again. With more, a node that hangs during a transfer is left later.
pub const PROGRESS_LASTS: Duration = Duration::from_millis(500);

/// Code for closing a connection normally. The goodbye frame has the reason.
pub const CLOSE_DONE: u32 = 0;
/// Code for closing a connection because the other end does not read its data. A goodbye would not
/// reach it, so the text of the close has the limit. The outcome of in-flight requests is unknown;
/// connect again.
pub const CLOSE_SLOW_READER: u32 = 1;
/// Largest frame that a node accepts from a client, in bytes: enough for an object of the largest
/// size and half a batch.
pub const CLIENT_FRAME_BYTES_MAX: u32 = 16 << 20;
/// Largest frame between nodes, and from node to client, bytes: objects may overshoot their limit
/// (docs/design/data-model.md#limits).
pub const PEER_FRAME_BYTES_MAX: u32 = 64 << 20;
/// Largest object in a page of a scan, in bytes. The rest of the frame is for the rows before it.
pub const PAGE_OBJECT_BYTES_MAX: u32 = PEER_FRAME_BYTES_MAX - (8 << 20);

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(body: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        write_frame(&mut out, FrameKind::Request, RequestId(7), |b| b.put_slice(body));
        out
    }

    #[test]
    fn frames_that_arrive_in_pieces_are_read_completely() {
        let mut bytes = frame(b"one");
        bytes.extend_from_slice(&frame(b""));
        let mut reader = FrameReader::new(100);
        let mut out = Vec::new();
        for byte in bytes {
            reader.buffer().put_u8(byte);
            while let Some(frame) = reader.next_frame().expect("frames") {
                out.push(frame);
            }
        }
        assert_eq!(out.len(), 2);
        assert_eq!(
            (&out[0].body[..], out[0].request, out[1].body.len()),
            (&b"one"[..], RequestId(7), 0)
        );
    }

    #[test]
    fn frames_that_are_too_large_too_small_or_unknown_have_different_errors() {
        let read = |bytes: &[u8]| {
            let mut reader = FrameReader::new(100);
            reader.buffer().extend_from_slice(bytes);
            reader.next_frame()
        };
        assert_eq!(read(&[0, 0, 0, 101]), Err(FrameError::TooLarge { bytes: 101, bytes_max: 100 }));
        assert_eq!(read(&[0, 0, 0, 8]), Err(FrameError::TooSmall { bytes: 8 }));
        assert_eq!(
            read(&[0, 0, 0, 9, 77, 0, 0, 0, 0, 0, 0, 0, 0]),
            Err(FrameError::UnknownKind { kind: 77 })
        );
        assert_eq!(read(&[0, 0]), Ok(None));
    }

    #[test]
    fn a_waiting_reader_does_not_keep_the_memory_of_a_large_frame() {
        for begun in [0, 6] {
            let mut reader = FrameReader::new(CLIENT_FRAME_BYTES_MAX);
            reader.buffer().extend_from_slice(&frame(&vec![0; 1 << 20]));
            reader.buffer().extend_from_slice(&frame(b"next")[..begun]);
            let large = reader.next_frame().unwrap().unwrap();
            assert_eq!(reader.next_frame(), Ok(None));
            assert!(large.body.is_unique());
            assert_eq!(reader.buffer().len(), begun);
        }
    }
}
