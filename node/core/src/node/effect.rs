//! Effects of a node, which the host performs.

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::member::Member;
use shoal_protocol::peer::{PeerCall, PeerResponse};
use shoal_storage::StoreEffect;

use super::{ConnectionId, LinkId, Parcel, Traced};
use crate::admission::Reservation;
use crate::cluster::issuers::KeyFetch;
use crate::cluster::set_aside::Ending;

/// Work for the host.
#[derive(Debug)]
pub enum Effect {
    /// Respond to a client.
    RespondToClient {
        /// The client's connection.
        connection: ConnectionId,
        /// The client's id for the request.
        request: RequestId,
        result: Result<ClientResponse, RequestError>,
        /// The memory that the response takes of the client's share until the client has read it.
        reservation: Option<Reservation>,
    },
    /// Ask another node. The response comes back as `Input::PeerResponse`.
    Call {
        to: NodeId,
        /// This node's id for the request.
        request: RequestId,
        call: PeerCall,
    },
    /// Respond to another node.
    RespondToPeer {
        /// The connection on which the request came.
        link: LinkId,
        /// The other node's id for the request.
        request: RequestId,
        response: PeerResponse,
    },
    /// Tell a client that its request is in progress, if it can be told.
    ProgressToClient { connection: ConnectionId, request: RequestId },
    /// Tell another node that its request is in progress.
    ProgressToPeer { link: LinkId, request: RequestId },
    /// Drop another node's request, because it will get no response.
    DropPeerCall { link: LinkId, request: RequestId },
    /// Send gossip to a node, if it can be reached.
    Gossip {
        to: NodeId,
        /// A datagram, or a larger message.
        parcel: Parcel,
    },
    /// A node is new, or has described itself again: keep a connection to it, at its present
    /// address.
    Learn {
        /// The node's description of itself.
        member: Member,
    },
    /// End the connections of all clients. A client dates its writes by the time that it got when
    /// it connected, and this node's time has jumped since.
    TimeJumped,
    /// Log by this filter from now on; with `None`, by that of the start.
    SetLogFilter(Option<String>),
    /// End this node at once, because its files must not be used any more.
    End(Ending),
    /// Fetch the keys of an issuer. The outcome comes back as `Input::IssuerKeys`.
    FetchIssuerKeys(KeyFetch),
    /// A request to a replica was sent or has its response. Only occurs after `Node::trace`.
    Traced(Traced),
    /// Work for the storage engine.
    Store(StoreEffect),
}
