//! Accepts TCP connections while the process has files to spare for them.
//!
//! The limits of connections do not ensure that: a connection that has lost its permit stays open
//! until its task runs, perhaps on another thread.
//! Invariants: each accepted socket has a permit of `files` until it is closed, and its writes fail
//! if its client reads nothing for `stall_max`. Both hold below TLS and WebSockets, too.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::stall::StallTimer;

pub(super) struct CountingListener {
    pub(super) listener: TcpListener,
    /// The listeners of all threads share these permits.
    pub(super) files: Arc<Semaphore>,
    pub(super) stall_max: Duration,
}

pub(super) struct CountedStream {
    pub(super) socket: TcpStream,
    unread: StallTimer,
    _file: OwnedSemaphorePermit,
}

impl CountingListener {
    /// Waits for a free file, and then for a connection.
    pub(super) async fn accept(&self) -> io::Result<(CountedStream, SocketAddr)> {
        let file = Arc::clone(&self.files).acquire_owned().await.map_err(io::Error::other)?;
        let (socket, from) = self.listener.accept().await?;
        Ok((CountedStream { socket, unread: StallTimer::new(self.stall_max), _file: file }, from))
    }
}

impl CountedStream {
    /// Passes on the result of a write, unless the client has read nothing for too long.
    fn check_write(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(ready!(self.unread.check(cx, written)).unwrap_or_else(|stalled| {
            // Reset the connection. An orderly end would wait in the kernel behind the unread data.
            self.socket.set_zero_linger()?;
            Err(io::Error::new(io::ErrorKind::TimedOut, stalled))
        }))
    }
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.check_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, parts);
        self.check_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_connection_is_accepted_only_when_a_file_is_free() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _clients =
            [(); 2].map(|()| std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let listener = CountingListener {
            listener,
            files: Arc::new(Semaphore::new(1)),
            stall_max: Duration::MAX,
        };

        let first = listener.accept().await.unwrap();
        assert!(listener.accept().now_or_never().is_none());
        drop(first);
        listener.accept().await.unwrap();
    }
}
