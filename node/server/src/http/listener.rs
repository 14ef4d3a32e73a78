//! Accepts TCP connections while the process has files to spare for them.
//!
//! The limits of connections do not ensure that: a connection that has lost its permit stays open
//! until its task runs, perhaps on another thread.
//! Invariant: each accepted socket has a permit of `files` until it is closed, also after it has
//! become a WebSocket.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct CountingListener {
    pub(super) listener: TcpListener,
    /// The listeners of all threads share these permits.
    pub(super) files: Arc<Semaphore>,
}

pub(super) struct CountedStream {
    pub(super) socket: TcpStream,
    _file: OwnedSemaphorePermit,
}

impl CountingListener {
    /// Waits for a free file, and then for a connection.
    pub(super) async fn accept(&self) -> io::Result<(CountedStream, SocketAddr)> {
        let file = Arc::clone(&self.files).acquire_owned().await.map_err(io::Error::other)?;
        let (socket, from) = self.listener.accept().await?;
        Ok((CountedStream { socket, _file: file }, from))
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
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, parts)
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
        let listener = CountingListener { listener, files: Arc::new(Semaphore::new(1)) };

        let first = listener.accept().await.unwrap();
        assert!(listener.accept().now_or_never().is_none());
        drop(first);
        listener.accept().await.unwrap();
    }
}
