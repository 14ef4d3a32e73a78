//! Drops or delays the datagrams between this node and other ones, for `shoal dev` and the chaos
//! test.
//!
//! Shape: every connection between two nodes has one end at an address on which a node listens, so
//! the other end recognizes its datagrams. Those of clients are never affected.
//! Source: docs/design/testing.md#faults-in-real-processes.
//! Invariant: the sockets of a process that has not called `enable` do not pass through this
//! module.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// What happens to the datagrams from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFault {
    /// Whether all of them are dropped.
    pub is_cut: bool,
    /// How much later they arrive.
    pub delay: Duration,
}

/// The faults between this node and a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerFault {
    /// From this node to the peer.
    pub outgoing: LinkFault,
    /// From the peer to this node.
    pub incoming: LinkFault,
}

/// The faults of a node, by the address on which each peer listens.
pub type PeerFaults = BTreeMap<SocketAddr, PeerFault>;

/// Lets `set` affect the sockets that this process opens from now on. Its node listens on `listen`.
pub fn enable(listen: SocketAddr) {
    let _ = LISTEN.set(listen);
}

/// Replaces the faults of this process. Its peers must get the same faults, with the directions
/// swapped.
pub fn set(faults: PeerFaults) {
    *FAULTS.write().unwrap_or_else(PoisonError::into_inner) = faults;
}

/// Returns the socket itself, unless faults are enabled.
pub(super) fn wrap(socket: Arc<dyn AsyncUdpSocket>) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    let Some(listen) = LISTEN.get() else { return Ok(socket) };
    let is_listening = socket.local_addr()? == *listen;
    Ok(Arc::new(FaultySocket {
        socket,
        is_listening,
        runtime: Handle::current(),
        delayed: Mutex::default(),
    }))
}

#[derive(Debug)]
struct FaultySocket {
    socket: Arc<dyn AsyncUdpSocket>,
    /// Whether peers recognize this socket. A node with several I/O threads dials from another
    /// port.
    is_listening: bool,
    runtime: Handle,
    /// One queue for each destination keeps the order. QUIC would take reordering for loss.
    delayed: Mutex<BTreeMap<SocketAddr, mpsc::Sender<DelayedTransmit>>>,
}

#[derive(Debug)]
struct DelayedTransmit {
    due_at: Instant,
    contents: Vec<u8>,
    ecn: Option<EcnCodepoint>,
    segment_size: Option<usize>,
}

impl FaultySocket {
    fn send_after(&self, delay: Duration, transmit: &Transmit<'_>) {
        let &Transmit { destination, contents, ecn, segment_size, .. } = transmit;
        let mut delayed = self.delayed.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = delayed.entry(destination).or_insert_with(|| {
            let (sender, queue) = mpsc::channel(DELAYED_COUNT_MAX);
            self.runtime.spawn(deliver(queue, Arc::downgrade(&self.socket), destination));
            sender
        });
        let due_at = Instant::now() + delay;
        // A full queue drops datagrams, as that of a router does.
        let _ = queue.try_send(DelayedTransmit {
            due_at,
            contents: contents.to_vec(),
            ecn,
            segment_size,
        });
    }
}

async fn deliver(
    mut queue: mpsc::Receiver<DelayedTransmit>,
    socket: Weak<dyn AsyncUdpSocket>,
    destination: SocketAddr,
) {
    while let Some(DelayedTransmit { due_at, contents, ecn, segment_size }) = queue.recv().await {
        sleep_until(due_at).await;
        let Some(socket) = socket.upgrade() else { return };
        let _ = socket.try_send(&Transmit {
            destination,
            ecn,
            contents: &contents,
            segment_size,
            src_ip: None,
        });
    }
}

fn fault_with(peer: SocketAddr) -> PeerFault {
    FAULTS.read().unwrap_or_else(PoisonError::into_inner).get(&peer).copied().unwrap_or_default()
}

impl AsyncUdpSocket for FaultySocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let PeerFault { outgoing, incoming } = fault_with(transmit.destination);
        if outgoing.is_cut {
            return Ok(());
        }
        // The peer does not delay what it sends to an unknown port, so this end delays for the
        // whole round trip.
        let delay =
            if self.is_listening { outgoing.delay } else { outgoing.delay + incoming.delay };
        if delay.is_zero() {
            return self.socket.try_send(transmit);
        }
        self.send_after(delay, transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.socket.poll_recv(cx, buffers, metas))?;
        for meta in metas[..count].iter_mut().filter(|meta| fault_with(meta.addr).incoming.is_cut) {
            // quinn skips an empty buffer.
            meta.len = 0;
        }
        Poll::Ready(Ok(count))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

static LISTEN: OnceLock<SocketAddr> = OnceLock::new();
static FAULTS: RwLock<PeerFaults> = RwLock::new(BTreeMap::new());

/// Most batches of datagrams that wait for one destination. Guess. QUIC's windows limit their
/// bytes. If it is too small, a delayed link also loses packets.
const DELAYED_COUNT_MAX: usize = 4096;
