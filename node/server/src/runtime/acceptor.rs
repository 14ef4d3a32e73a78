//! Accepts QUIC connections: performs the handshake, then runs the protocol that the connection's
//! ALPN names.
//!
//! Shape: connections from addresses that nodes of the cluster have used are counted separately, so
//! that clients cannot occupy all permits.
//! Invariants: each connection has one task and one stream, except for links and browsers
//! (`web_transport`). A connection ends if its handshake takes longer than `HANDSHAKE_WITHIN` or
//! its hello longer than `HELLO_WITHIN`, or if another connection takes its permit.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::select;
use quinn::{Connection, Endpoint, Incoming};
use tokio::task::spawn_local;
use tokio::time::timeout;
use tracing::debug;

use crate::config::limits::ServerLimits;
use crate::connection::closing::{CLOSED, close};
use crate::connection::event::EventSender;
use crate::connection::gossip::{Opened, gossip};
use crate::connection::links::{HELLO_WITHIN, serve_client, serve_peer};
use crate::connection::outbox::LinkEnd;
use crate::http::{Web, web_transport};
use crate::limits::connection_limit::{ConnectionLimit, ConnectionPermit};
use crate::limits::slots::FairSlot;
use crate::limits::time_shares::{Payer, step};
use crate::peer::DIAL_WITHIN;
use crate::quic::endpoint::{self, MEMBERS_CONNECTIONS_COUNT};
use crate::quic::handshakes::HandshakeQueue;
use crate::quic::packets::{Accepted, ConnectionTask, Handshake, contain};
use crate::quic::windows::WindowPool;
use crate::tls::{ALPN_CLIENT, ALPN_GOSSIP, ALPN_PEER, ALPN_WEB, PeerIdentity};

/// What the tasks of a thread's incoming connections share.
pub(crate) struct Acceptor {
    pub(crate) web: Web,
    pub(crate) sender: EventSender,
    pub(crate) limits: AcceptorLimits,
}

/// The limits of the incoming connections of all threads. Clones share them.
#[derive(Clone)]
pub(crate) struct AcceptorLimits {
    windows: WindowPool,
    for_clients: ConnectionLimit,
    for_members: ConnectionLimit,
    /// Addresses from which nodes of the cluster have connected.
    members: Arc<Mutex<BTreeSet<IpAddr>>>,
}

impl AcceptorLimits {
    /// Creates the limits for sockets with this receive window.
    pub(crate) fn new(limits: &ServerLimits, window_bytes: u32) -> Self {
        Self {
            windows: WindowPool::new(limits.node.client_bytes_max / 2, window_bytes),
            for_clients: ConnectionLimit::new(limits.load.connections_max),
            for_members: ConnectionLimit::new(MEMBERS_CONNECTIONS_COUNT),
            members: Arc::default(),
        }
    }

    fn members(&self) -> MutexGuard<'_, BTreeSet<IpAddr>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Acceptor {
    /// Starts the task that accepts the connections of an endpoint.
    pub(crate) fn start(self, endpoint: Endpoint) {
        let sender = self.sender.clone();
        sender.shares.spawn(Payer::Listeners, sender.essential(accept(endpoint, self)));
    }
}

/// Accepts connections until the endpoint closes.
async fn accept(endpoint: Endpoint, acceptor: Acceptor) {
    let acceptor = Rc::new(acceptor);
    let queue = HandshakeQueue::new();
    while let Some(incoming) = endpoint.accept().await {
        step().await;
        let Some(incoming) = endpoint::screen(&endpoint, incoming, queue.is_long()) else {
            continue;
        };
        match queue.enter(incoming.remote_address().ip()) {
            Some(slot) => _ = spawn_local(admit(incoming, slot, Rc::clone(&acceptor))),
            // The sender repeats its first packet a little later.
            None => incoming.ignore(),
        }
    }
}

/// Begins the handshake when the round robin reaches the connection's address, and serves the
/// connection.
async fn admit(incoming: Incoming, slot: impl Future<Output = FairSlot>, acceptor: Rc<Acceptor>) {
    let arrived = tokio::time::Instant::now();
    let slot = slot.await;
    if arrived.elapsed() > DIAL_WITHIN {
        // A node has given up by now, and a client that still waits repeats its first packet.
        return incoming.ignore();
    }

    // The connection needs a permit before any work is done for it.
    let from = incoming.remote_address();
    let is_member = acceptor.limits.members().contains(&from.ip());
    let limit = if is_member { &acceptor.limits.for_members } else { &acceptor.limits.for_clients };
    let Some(permit) = limit.enter(Some(from.ip())) else { return incoming.refuse() };

    // This is most of the handshake's work.
    let Some((accepted, mut task)) = slot.run_here(|| ConnectionTask::accept(incoming)).await
    else {
        return;
    };
    {
        // Serve the connection until it ends, quinn's task for it panics, or it loses its permit.
        let served = pin!(serve(accepted, from, &acceptor, &permit));
        let lost = pin!(permit.lost());
        let panicked = pin!(task.panicked());
        select(
            select(panicked, pin!(acceptor.sender.shares.charge(|| permit.payer(), served))),
            lost,
        )
        .await;
    }

    drop(permit);
    task.end(CLOSED).await;
}

/// Completes the handshake, and serves the connection until it ends.
async fn serve(
    accepted: Accepted,
    from: SocketAddr,
    acceptor: &Acceptor,
    permit: &ConnectionPermit,
) {
    let connection = match timeout(HANDSHAKE_WITHIN, accepted.established()).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%from, %error, "handshake failed"),
        Err(_) => return debug!(%from, "handshake timed out"),
    };
    select(
        pin!(serve_protocol(&connection, acceptor, permit)),
        pin!(drop_datagrams_of_clients(&connection)),
    )
    .await;
}

/// Runs the protocol that the handshake has chosen: that of browsers, clients, nodes or gossip.
async fn serve_protocol(connection: &Connection, acceptor: &Acceptor, permit: &ConnectionPermit) {
    let Acceptor { web, sender, limits } = acceptor;
    let from = connection.remote_address();
    let Some(Handshake { alpn, check }) = Handshake::of(connection) else { return };
    let windows = limits.windows.of(connection, permit, check);
    if alpn == ALPN_WEB {
        return web_transport::serve(connection, &web.origins, &windows, sender).await;
    }

    // A node of this cluster has proved that by its certificate. It gets a larger receive window,
    // and later connections from its address do not compete with clients for permits.
    let is_peer = PeerIdentity::of(connection).belongs_to_a_node();
    if is_peer {
        limits.windows.widen(connection);
        permit.belongs_to_node();
        let mut members = limits.members();
        // When the list is full, nodes at further addresses compete with clients for permits.
        if members.len() < MEMBERS_COUNT_MAX {
            members.insert(from.ip());
        }
    }

    let Ok(Ok((send, receive))) = timeout(HELLO_WITHIN, connection.accept_bi()).await else {
        return debug!(%from, "no stream opened");
    };
    let send = contain(send);
    let receive = contain(receive);
    let conversation = pin!(async {
        if alpn == ALPN_PEER {
            serve_peer(connection, receive, send, sender).await
        } else if alpn == ALPN_CLIENT {
            serve_client(windows.meter(receive), windows.meter(send), true, permit, sender).await
        } else if alpn == ALPN_GOSSIP {
            gossip(connection, send, receive, Opened::There, sender).await.1
        } else {
            LinkEnd::Dropped
        }
    });
    let end = if is_peer && alpn == ALPN_PEER {
        conversation.await
    } else {
        select(conversation, pin!(refuse_one_way_streams(connection))).await.factor_first().0
    };
    debug!(%from, %end, "connection ended");
    close(connection, &end).await;
}

/// Drops each datagram of a client at once. QUIC counts an unread one by its length, but keeps the
/// whole packet for it.
async fn drop_datagrams_of_clients(connection: &Connection) -> Infallible {
    if !PeerIdentity::of(connection).belongs_to_a_node() {
        while connection.read_datagram().await.is_ok() {}
    }
    pending().await
}

/// Ends the conversation at the first one-way stream. Only browsers and links may open them, but a
/// client's ALPN is not known when the limits are sent. An unread stream would keep its data in
/// memory. Stopping it is no remedy: quinn then returns the data of a reset stream to the receive
/// window twice.
async fn refuse_one_way_streams(connection: &Connection) -> LinkEnd {
    if connection.accept_uni().await.is_ok() {
        return LinkEnd::Dropped;
    }
    // The conversation ends, too.
    pending().await
}

/// Most addresses in `AcceptorLimits::members`.
const MEMBERS_COUNT_MAX: usize = 1_024;
/// Longest time from the first packet to the end of the handshake. It allows for several
/// retransmissions on a slow path.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests;
