//! The messages from the event loop to a connection.
//!
//! Invariants: the commands for one connection are performed in their order. A command for a
//! connection that has ended is dropped; the event loop learns of the end by an event.

use prometheus_client::metrics::counter::Counter;
use shoal_core::admission::Reservation;
use shoal_core::node::{ConnectionId, LinkId, Parcel};
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{PeerCall, PeerHello, PeerResponse};
use shoal_protocol::trace::TraceParent;
use tokio::sync::oneshot;

use super::event::HttpResult;
use crate::config::IO_THREADS_MAX;

/// Identifies a connection or an HTTP request within this process, and the thread that owns it.
/// The node's `ConnectionId` and `LinkId` are the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct OutboxId(pub(crate) u64);

impl OutboxId {
    /// Returns the id with this number among those of a thread.
    pub(super) const fn new(thread: u8, number: u64) -> Self {
        Self(number * IO_THREADS_MAX as u64 + thread as u64)
    }

    /// Returns the index of the I/O thread.
    pub(crate) const fn thread(self) -> usize {
        (self.0 % IO_THREADS_MAX as u64) as usize
    }
}

impl From<ConnectionId> for OutboxId {
    fn from(connection: ConnectionId) -> Self {
        Self(connection.0)
    }
}

impl From<LinkId> for OutboxId {
    fn from(link: LinkId) -> Self {
        Self(link.0)
    }
}

/// Work for one connection.
pub(crate) enum Command {
    /// Respond to a native client or a browser.
    RespondToClient {
        request: RequestId,
        result: Result<ClientResponse, RequestError>,
        /// Counts the response in the client's share of the memory, until it is in the outbox.
        reservation: Option<Reservation>,
    },
    /// Wake the route that waits for this result. If the main thread did that itself, each response
    /// could cost a system call.
    RespondOverHttp {
        reply_to: oneshot::Sender<HttpResult>,
        result: HttpResult,
    },
    /// Respond to another node.
    RespondToPeer {
        request: RequestId,
        response: PeerResponse,
    },
    /// Tell a native client or another node that its request is in progress.
    Progress {
        request: RequestId,
    },
    /// Free the place of another node's request that gets no response.
    DropPeerCall {
        request: RequestId,
    },
    /// Send a request to the node `to`. If its link is full, `Event::NotSent` follows. `parent` is
    /// the trace span that the request belongs to.
    Call {
        to: NodeId,
        request: RequestId,
        call: PeerCall,
        parent: Option<TraceParent>,
    },
    /// The node has handled the `Event::NotSent` of the watch with this number.
    ForgetUnsent {
        watch_number: u64,
    },
    /// Count the bytes of this link from now on, because it leads to another region.
    CountTraffic(Counter),
    /// A gossip connection is accepted. `welcome` is this node's hello, if the other end waits for
    /// it.
    AcceptGossip {
        welcome: Option<Box<PeerHello>>,
    },
    Gossip(Parcel),
    /// End the connection with this error, after the data that waits.
    Goodbye(RequestError),
    /// End the connection at once.
    Close,
}
