//! The reasons for which a node refuses the request of another node.

use serde::{Deserialize, Serialize};

use crate::error::{RequestError, Resource};

/// Why a replica refused a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The replica knows a layout that the sender does not. The sender should exchange cluster
    /// metadata and try again.
    #[error("the sender's view is outdated")]
    UnknownView,
    /// No layout known to this node makes it a holder of the partition.
    #[error("not a replica of this partition")]
    NotReplica,
    /// The replica has lost data of this partition and is catching up.
    #[error("the replica has not caught up yet")]
    NotSynced,
    /// The request failed a check. The client gets the same error.
    #[error("{0}")]
    Request(RequestError),
    /// The replica lacks writes that the delta's counters are based on. Another replica may have
    /// them.
    #[error("the replica lacks writes that the operation is based on")]
    Behind,
    /// The replica's storage has failed.
    #[error("storage unavailable")]
    Storage,
    /// The replica's disk is almost full, and the write would need space.
    #[error("the disk is full")]
    Full,
    /// The replica has reached a limit and did no work.
    #[error("overloaded ({})", .resource.name())]
    Overloaded {
        /// What the replica is short of.
        resource: Resource,
        /// Time to wait in ms.
        retry_after_ms: u32,
    },
    /// The bytes do not decode.
    #[error("malformed request")]
    Malformed,
    /// The request has a variant that only a newer version knows.
    #[error("the node does not support this request")]
    Unsupported,
    /// The node that sent the request already has another process connected here.
    #[error("another process already runs as this node")]
    Taken,
    /// The request has another horizon than the receiver (see `PeerCall`).
    #[error("another horizon")]
    OtherEpoch,
    /// The replica does not know the index, or has not built it for this partition.
    #[error("the index is not built")]
    NotIndexed,
    /// The replica has nothing for the key, and the write would decide its type. Another replica
    /// may have a first write of another type.
    #[error("the replica lacks the key")]
    Absent,
}

impl Refusal {
    /// Returns `Overloaded` with the usual delay of the resource.
    #[must_use]
    pub const fn overloaded(resource: Resource) -> Self {
        Self::Overloaded { resource, retry_after_ms: resource.retry_after_ms() }
    }
}
