//! The flow-control windows of incoming QUIC connections.
//!
//! QUIC keeps up to a window of data that has arrived behind a missing packet, and another one of
//! data that is not acknowledged. The other end decides whether they fill up. So a connection
//! begins with narrow windows. A node gets wide ones at once. A client gets them when it has moved
//! much data, if the pool of wide windows has capacity for its tenant. quinn keeps each write as a
//! segment, and searches the unacknowledged ones from the first. So small writes narrow the send
//! window.
//! Source: docs/design/wire.md#quic-settings. Units: bytes.

use std::cell::{Cell, OnceCell};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quinn::{Connection, VarInt};
use shoal_core::admission::{Budget, Reservation};
use shoal_protocol::id::Tenant;
use shoal_protocol::peer::LinkStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::endpoint::WINDOW_BYTES_MAX;
use super::packets::PacketCheck;
use crate::limits::connection_limit::ConnectionPermit;

/// The wide windows of all clients. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct WindowPool {
    budget: Budget,
    /// The size of a wide receive window.
    receive_bytes: u32,
}

/// The windows of one client's connection.
pub(crate) struct Windows<'a> {
    pool: &'a WindowPool,
    connection: &'a Connection,
    permit: &'a ConnectionPermit,
    check: PacketCheck,
    /// Bytes moved since the pool was last asked.
    moved_bytes: Cell<usize>,
    wide: OnceCell<Reservation>,
    recent_writes: Cell<RecentWrites>,
    /// The send window that the connection has now.
    send_bytes: Cell<u32>,
}

/// About the bytes of the last `RECENT_WRITES_COUNT` writes.
#[derive(Clone, Copy)]
struct RecentWrites(usize);

/// One direction of a client's stream, which reports the bytes that it moves.
pub(crate) struct Metered<'a, S> {
    stream: S,
    windows: &'a Windows<'a>,
}

impl WindowPool {
    pub(crate) fn new(bytes_max: usize, receive_bytes: u32) -> Self {
        Self { budget: Budget::new(bytes_max), receive_bytes }
    }

    /// Gives the connection of a node a wide window for each of its streams, without counting them.
    pub(crate) fn widen(&self, connection: &Connection) {
        connection.set_receive_window(VarInt::from_u32(LinkStream::COUNT * self.receive_bytes));
        connection.set_send_window((LinkStream::COUNT * WINDOW_BYTES_MAX).into());
    }

    pub(crate) fn of<'a>(
        &'a self,
        connection: &'a Connection,
        permit: &'a ConnectionPermit,
        check: PacketCheck,
    ) -> Windows<'a> {
        Windows {
            pool: self,
            connection,
            permit,
            check,
            moved_bytes: Cell::new(0),
            wide: OnceCell::new(),
            recent_writes: Cell::new(RecentWrites::FIRST),
            send_bytes: Cell::new(NARROW_BYTES),
        }
    }

    /// Reserves wide windows for one more connection of a tenant. A connection is busy in one
    /// direction at a time, so one window is counted.
    fn reserve(&self, tenant: impl Into<Tenant>) -> Option<Reservation> {
        self.budget.account(tenant).reserve(WINDOW_BYTES_MAX as usize)
    }
}

impl<'a> Windows<'a> {
    pub(crate) const fn meter<S>(&'a self, stream: S) -> Metered<'a, S> {
        Metered { stream, windows: self }
    }

    pub(crate) const fn permit(&self) -> &ConnectionPermit {
        self.permit
    }

    /// Counts bytes that were read or written. After each narrow window's worth, asks the pool for
    /// wide windows, until it gets them.
    fn moved(&self, bytes: usize) {
        self.moved_bytes.set(self.moved_bytes.get() + bytes);
        if self.moved_bytes.get() >= NARROW_BYTES as usize && self.wide.get().is_none() {
            self.moved_bytes.set(0);
            if let Some(reservation) =
                self.permit.tenant().and_then(|tenant| self.pool.reserve(tenant))
            {
                self.wide.get_or_init(|| reservation);
                self.check.widen(self.pool.receive_bytes);
                self.connection.set_receive_window(VarInt::from_u32(self.pool.receive_bytes));
            }
        }
    }

    fn wrote(&self, bytes: usize) {
        self.moved(bytes);
        self.recent_writes.update(|recent| recent.with(bytes));
        let widest = if self.wide.get().is_some() { WINDOW_BYTES_MAX } else { NARROW_BYTES };
        let window = self.recent_writes.get().window(widest);
        if self.send_bytes.replace(window) != window {
            self.connection.set_send_window(window.into());
        }
    }
}

impl RecentWrites {
    const FIRST: Self = Self(NARROW_BYTES as usize);

    const fn with(self, bytes: usize) -> Self {
        Self(self.0 - self.0 / RECENT_WRITES_COUNT + bytes)
    }

    /// Returns a send window for four times as many writes.
    fn window(self, widest: u32) -> u32 {
        u32::try_from(4 * self.0).map_or(widest, |window| window.min(widest))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        let read = buffer.filled().len() - before;
        self.windows.check.count_read(read);
        self.windows.moved(read);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.windows.wrote(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The windows with which a connection begins. They carry 1.3 MB a second over a round trip of 50
/// ms.
pub(crate) const NARROW_BYTES: u32 = 64 << 10;
/// With this many, about a thousand writes of one length can be unacknowledged. Further responses
/// wait, and leave in one larger write.
const RECENT_WRITES_COUNT: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many writes fit into the send window if none is acknowledged, and their bytes.
    fn unacknowledged(lengths: impl Iterator<Item = usize>) -> (usize, usize) {
        let mut recent = RecentWrites::FIRST;
        let mut count = 0;
        let mut bytes = 0;
        for length in lengths {
            let written =
                length.min((recent.window(WINDOW_BYTES_MAX) as usize).saturating_sub(bytes));
            if written == 0 {
                break;
            }
            recent = recent.with(written);
            count += 1;
            bytes += written;
        }
        (count, bytes)
    }

    #[test]
    fn a_client_that_acknowledges_nothing_leaves_a_few_thousand_writes_at_most() {
        for length in [1, 20, 1_000] {
            assert!(
                (1_000..5_000).contains(&unacknowledged(std::iter::repeat(length)).0),
                "{length}"
            );
        }
        let growing = (0..1_000_000).map(|n| if n % 200 == 0 { 1 << (n / 200).min(20) } else { 1 });
        assert!(unacknowledged(growing).0 < 5_000);
    }

    #[test]
    fn a_large_response_after_many_small_ones_gets_the_whole_window_without_waiting() {
        let lengths = std::iter::repeat_n(1, 1_000).chain(std::iter::repeat_n(usize::MAX, 10));
        assert_eq!(unacknowledged(lengths).1, WINDOW_BYTES_MAX as usize);
    }

    #[test]
    fn one_principal_can_take_the_wide_windows_of_the_pool_and_another_still_gets_one() {
        let pool = WindowPool::new(128 << 20, WINDOW_BYTES_MAX);
        let taken: Vec<Reservation> = (0..10_000).filter_map(|_| pool.reserve("hog")).collect();
        assert_eq!(taken.len(), (128 << 20) / WINDOW_BYTES_MAX as usize);
        assert!(pool.reserve("bob").is_some());
    }
}
