//! Effects of the coordinator, which the node performs.

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Lsn, NodeId, Partition, RequestId, Tenant};
use shoal_protocol::peer::{PeerResponse, ReplicaRequest};
use shoal_protocol::time::{Day, Instant};

use crate::admission::Reservation;

#[derive(Debug)]
pub enum Effect<T> {
    Respond {
        /// The request that is served.
        to: T,
        result: Result<ClientResponse, RequestError>,
        /// The memory that the response takes of the client's share until the client has read it.
        reservation: Reservation,
    },
    /// Respond to the `Relay` request that was started with this number.
    Relayed { number: u64, response: PeerResponse },
    /// Tell the client that its request is in progress.
    InProgress { to: T },
    /// Tell the sender of the `Relay` request with this number that it is in progress.
    RelayInProgress { number: u64 },
    /// Note for handoff that a primary has not acknowledged a write.
    PendingHandoff(PendingHandoff),
    /// Exchange cluster metadata, because views differ.
    ExchangeMetadata {
        /// The node that has another view.
        with: NodeId,
    },
}

/// A request to a replica. Its response is passed to `on_response` with the same id.
#[derive(Debug)]
pub struct OutgoingRequest<T> {
    /// The node to ask; can be this node.
    pub to: NodeId,
    pub request_id: RequestId,
    /// When the response becomes useless.
    pub deadline: Instant,
    pub request: ReplicaRequest,
    /// The partition of a read or write for a primary. With it, this node's own replica need not
    /// hash the key again.
    pub partition: Option<Partition>,
    /// The client that the request is made for.
    pub tenant: Option<Tenant>,
    /// Whether the replica may serve the request before its data directory is confirmed.
    pub is_relaxed: bool,
    /// Whether the request must stay behind an earlier large write to its key. Flow control sets
    /// it.
    pub follows_bulk: bool,
    /// The last day whose tombstones could be purged when the request was made.
    pub horizon: Day,
    /// The client request that causes the replica request.
    pub caller: T,
}

impl OutgoingRequest<()> {
    pub(crate) fn with_caller<T>(self, caller: T) -> OutgoingRequest<T> {
        let Self {
            to,
            request_id,
            deadline,
            request,
            partition,
            tenant,
            is_relaxed,
            follows_bulk,
            horizon,
            ..
        } = self;
        OutgoingRequest {
            to,
            request_id,
            deadline,
            request,
            partition,
            tenant,
            is_relaxed,
            follows_bulk,
            horizon,
            caller,
        }
    }
}

/// The note that a primary may have missed a write: `by` must deliver the changes of a partition
/// since `lsn` to `target`. See docs/design/repair.md#hinted-handoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingHandoff {
    /// The primary that missed a write.
    pub target: NodeId,
    pub partition: Partition,
    /// A primary that has acknowledged the write, or may have it; can be this node.
    pub by: NodeId,
    /// Where `by` finds the write in its change feed: at this position or a later one. `None` if no
    /// replica acknowledged the write: then both nodes run anti-entropy on the partition.
    pub lsn: Option<Lsn>,
}
