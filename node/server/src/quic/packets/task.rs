//! The task in which QUIC runs an incoming connection, and its end: early after a close, and
//! without harm after a panic.
//!
//! Shape: a panic of quinn poisons the lock of one connection. Each stream takes that lock when it
//! is dropped, and so do the last two handles of any kind. A second panic while the first one
//! unwinds would abort the process. So each stream is `Contained`, and `ConnectionTask` keeps two
//! contained handles for longer than all others.
//! Source: docs/design/security.md#pieces-from-the-network.
//! Invariant: the streams of a client are dropped before its `ConnectionTask`.

use std::future::pending;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::time::Duration;

use quinn::{Connection, ConnectionError, Incoming, VarInt, ZeroRttAccepted};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::runtime::FairRuntime;

/// The task in which QUIC runs one connection. Dropping this value frees the connection at once.
pub(crate) struct ConnectionTask {
    /// `None` after the task has ended.
    task: Option<JoinHandle<()>>,
    last_handles: [Contained<Connection>; 2],
}

/// An incoming connection whose handshake has begun.
pub(crate) struct Accepted {
    connection: Connection,
    ended: ZeroRttAccepted,
}

/// A handle of quinn that can be dropped after a panic of its connection.
pub(crate) type Contained<T> = Pin<CatchingDrop<T>>;

pub(crate) struct CatchingDrop<T>(Option<T>);

impl ConnectionTask {
    /// Begins a handshake at an endpoint of `FairRuntime`. Returns `None` if its first packet is
    /// refused.
    pub(crate) fn accept(incoming: Incoming) -> Option<(Accepted, Self)> {
        // This never fails at a server. It is the only way to get a handle before the handshake has
        // ended.
        let (connection, ended) = incoming.accept().ok()?.into_0rtt().ok()?;
        let last_handles = [(); 2].map(|()| contain(connection.clone()));
        let task =
            FairRuntime::take_last_task().expect("quinn has started a task for the connection");
        Some((Accepted { connection, ended }, Self { task: Some(task), last_handles }))
    }

    /// Waits until the task has panicked. QUIC then wakes no user of the connection any more.
    pub(crate) async fn panicked(&mut self) {
        let has_panicked =
            if let Some(task) = &mut self.task { task.await.is_err() } else { false };
        self.task = None;
        if !has_panicked {
            pending::<()>().await;
        }
    }

    /// Closes the connection if it is open, and frees it. QUIC would keep it with its buffers for
    /// three of its timeouts, and the client can make these last for minutes. A client that has
    /// missed the close gets a stateless reset for its next packet.
    pub(crate) async fn end(self, code: VarInt) {
        if self.task.is_some() {
            self.last_handles[0].close(code, b"");
            sleep(CLOSE_WITHIN).await;
        }
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Accepted {
    /// Waits for the end of the handshake. Only then is the other end's certificate proven.
    pub(crate) async fn established(self) -> Result<Connection, ConnectionError> {
        self.ended.await;
        self.connection.close_reason().map_or(Ok(self.connection), Err)
    }
}

/// Makes a handle safe to drop. With the `Pin`, a stream can be read and written as before.
pub(crate) fn contain<T: Unpin>(handle: T) -> Contained<T> {
    Pin::new(CatchingDrop(Some(handle)))
}

impl<T> Deref for CatchingDrop<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the handle")
    }
}

impl<T> DerefMut for CatchingDrop<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only `drop` takes the handle")
    }
}

impl<T> Drop for CatchingDrop<T> {
    fn drop(&mut self) {
        // The panic is printed, and the connection is not used again.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.0.take())));
    }
}

/// Time in which QUIC sends the packet that closes a connection.
const CLOSE_WITHIN: Duration = Duration::from_millis(50);
