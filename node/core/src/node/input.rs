//! Inputs of a node, which the host passes to `Node::handle`.

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_protocol::client::ClientCall;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{PeerCall, PeerHello, PeerResponse};
use shoal_storage::StoreDone;

use super::Caller;
use crate::cluster::issuers::FetchedKeys;

/// Identifies a client's connection within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Identifies a connection on which another node sends requests, within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A piece of gossip between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parcel {
    /// A datagram. It can get lost.
    Packet(Bytes),
    /// A larger message, sent on a stream. It can get lost, too.
    Message(Bytes),
}

/// An event that the node must handle.
#[derive(Debug)]
pub enum Input {
    /// The time of `Node::next_deadline` has come.
    Tick,
    /// The node may do the next piece of the work that waits for the CPU; see `Node::may_resume`.
    Resume,
    /// A client has sent a request.
    ClientCall {
        connection: ConnectionId,
        /// The client's id for the request.
        request: RequestId,
        caller: Caller,
        call: ClientCall,
    },
    /// The connections of some clients have closed, so their requests need no responses. They are
    /// reported together, because the node searches all open requests for each such input.
    ClientsGone {
        /// The connections that have ended.
        connections: BTreeSet<ConnectionId>,
    },
    /// A connection to another node was opened. Requests can be sent to it from now on.
    PeerUp {
        /// The node's description of itself.
        hello: Box<PeerHello>,
    },
    /// The connection to another node has ended. Requests that it has not responded to will get no
    /// response.
    PeerDown {
        /// The node at the other end.
        node: NodeId,
    },
    /// Gossip has arrived.
    Gossip {
        /// The sender, as its certificate says.
        from: NodeId,
        parcel: Parcel,
    },
    /// The largest datagram that can be sent to a node has changed.
    PacketSize {
        to: NodeId,
        /// The new limit.
        bytes: usize,
    },
    /// The node will be stopped, and must first pass on its hints. `Node::may_stop` tells when that
    /// is done.
    Drain,
    /// Compare all partitions with their other holders now, instead of at the end of the period.
    AntiEntropy,
    /// The process is about to end, and the other nodes must know at once. `Node::has_left` tells
    /// when they do.
    Leave,
    /// A node has responded at a configured seed address. It can be this node itself.
    SeedFound {
        /// The seed address, as configured.
        seed: String,
        /// The node that responded.
        node: NodeId,
    },
    /// No node of this cluster could be reached at a configured seed address.
    SeedFailed {
        /// The seed address, as configured.
        seed: String,
        reason: String,
    },
    /// An `Effect::FetchIssuerKeys` has ended.
    IssuerKeys(FetchedKeys),
    /// A token has named a key that the issuer with this URL may have published since the last
    /// fetch.
    IssuerKeyMissing { url: String },
    /// Another node refuses this process, because another process runs under the same node id.
    DuplicateNode,
    /// Another node has sent a request.
    PeerCall {
        link: LinkId,
        /// The sender, as its certificate says.
        from: NodeId,
        /// The sender's id for the request.
        request: RequestId,
        call: PeerCall,
    },
    /// Another node has responded to a request.
    PeerResponse {
        from: NodeId,
        /// This node's id for the request.
        request: RequestId,
        response: PeerResponse,
    },
    /// Requests to another node are in progress; see `node::progress`.
    InProgress {
        /// The node that was asked.
        at: NodeId,
        /// This node's ids for the requests.
        requests: Vec<RequestId>,
    },
    /// A storage effect is completed, or storage has failed.
    Stored(StoreDone),
}
