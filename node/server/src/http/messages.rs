//! Presents a WebSocket as a stream of bytes.
//!
//! Shape: the stream consists of the binary messages of each direction, one after another. Frames
//! can begin and end anywhere in the messages, so the code that serves native clients serves
//! WebSockets, too. Text messages are an error.
//! Invariants: at most one message waits to be read, and one to be written. The stream fails if
//! nothing arrives for two ping intervals, not even the response to a ping. No message is larger
//! than `MESSAGE_BYTES_MAX`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use bytes::{Buf, Bytes};
use futures_util::{Sink, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::limits::time_shares::poll_step;

pub(super) struct Messages {
    socket: WebSocket,
    /// The unread rest of the last message.
    rest: Bytes,
    ping_timer: Interval,
    /// Whether a message has arrived since the last tick of the timer.
    has_received: bool,
    is_tick_due: bool,
    ping: PingStage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PingStage {
    Due,
    Buffered,
    Sent,
}

impl Messages {
    pub(super) fn new(socket: WebSocket) -> Self {
        let mut ping_timer = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            socket,
            rest: Bytes::new(),
            ping_timer,
            has_received: true,
            is_tick_due: false,
            ping: PingStage::Sent,
        }
    }

    /// Returns the bytes of the next message; `None` at the end of the stream.
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        loop {
            // One read of the socket can bring thousands of empty messages. Other tasks must run
            // between them.
            ready!(poll_step());
            let message = ready!(Pin::new(&mut self.socket).poll_next(cx));
            self.has_received = true;
            match message.transpose().map_err(io::Error::other)? {
                Some(Message::Binary(bytes)) => return Poll::Ready(Ok(Some(bytes))),
                // After a close message, the stream ends once the response to it was sent.
                Some(Message::Ping(_) | Message::Pong(_) | Message::Close(_)) => {}
                Some(Message::Text(_)) => {
                    return Poll::Ready(Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "unexpected text message; expected a binary one",
                    )));
                }
                None => return Poll::Ready(Ok(None)),
            }
        }
    }

    /// Sends a ping at every tick of the timer, and fails if nothing has arrived since the tick
    /// before.
    fn poll_keep_alive(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            let _ = self.poll_ping(cx);
            if !self.is_tick_due {
                ready!(self.ping_timer.poll_tick(cx));
                self.is_tick_due = true;
            }

            // A connection that waits for its share of the thread has not been read. It must not
            // count as silent because of that.
            ready!(poll_step());
            self.is_tick_due = false;
            self.ping_timer.reset();
            if !std::mem::take(&mut self.has_received) {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            self.ping = PingStage::Due;
        }
    }

    /// Goes on with a ping. It can wait for a slow reader or for the connection's turn, and on an
    /// idle connection no other write would flush it.
    fn poll_ping(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), axum::Error>> {
        if self.ping == PingStage::Due {
            ready!(Pin::new(&mut self.socket).poll_ready(cx))?;
            Pin::new(&mut self.socket).start_send(Message::Ping(Bytes::new()))?;
            self.ping = PingStage::Buffered;
        }
        if self.ping == PingStage::Buffered {
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            // The client has a whole interval for its response, however long the ping has waited.
            self.ping = PingStage::Sent;
            self.is_tick_due = false;
            self.ping_timer.reset();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Messages {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.rest.is_empty() {
            match self.poll_message(cx)? {
                Poll::Ready(Some(bytes)) => self.rest = bytes,
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending => return Poll::Ready(Err(ready!(self.poll_keep_alive(cx)))),
            }
        }
        let count = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest[..count]);
        self.rest.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Messages {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(Pin::new(&mut self.socket).poll_ready(cx)).map_err(io::Error::other)?;
        let count = bytes.len().min(PIECE_BYTES);
        let message = Message::Binary(Bytes::copy_from_slice(&bytes[..count]));
        Pin::new(&mut self.socket).start_send(message).map_err(io::Error::other)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx).map_err(io::Error::other)
    }

    /// Sends a close message and waits for the other end's. If a socket is closed earlier, data
    /// that was sent can be lost.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.socket).poll_close(cx)).map_err(io::Error::other)?;
        while ready!(self.poll_message(cx))?.is_some() {}
        Poll::Ready(Ok(()))
    }
}

/// Largest message that is read, in bytes. Guess. Larger ones cost memory, because a whole message
/// is buffered before any of it is read, also before the client is authenticated.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The messages into which a large frame is cut. A page sees only whole messages, and leaves after
/// six seconds without one, so this needs 22 kbit/s. Smaller ones cost more system calls.
const PIECE_BYTES: usize = 16 << 10;
/// Interval of pings. Proxies close a connection after a minute of silence. QUIC connections have
/// keep-alives instead.
const PING_INTERVAL: Duration = Duration::from_secs(15);
