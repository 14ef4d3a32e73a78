//! The senders of requests to this node's replica, to which the responses go back.

use shoal_protocol::id::{RequestId, Tenant};

use super::LinkId;
use crate::repair::DeliveryId;

/// The origin of a request to this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    Coordinator {
        request_id: RequestId,
        tenant: Option<Tenant>,
        is_relaxed: bool,
    },
    Peer {
        link: LinkId,
        request: RequestId,
        tenant: Option<Tenant>,
        is_repair: bool,
        is_relaxed: bool,
    },
    Proposer {
        request_id: RequestId,
        tenant: Option<Tenant>,
    },
    /// A part of a `ReplicaRequest::Batch`.
    Batch {
        request_id: RequestId,
        tenant: Option<Tenant>,
    },
    Handoff(DeliveryId),
    Repair(RequestId),
    /// A client's request to show the data of all nodes; see `crate::report`.
    Gathering {
        number: u64,
        tenant: Option<Tenant>,
    },
}

impl Requester {
    /// Returns whether the request names no view, and its response counts towards no quorum.
    pub(super) const fn is_repair(self) -> bool {
        match self {
            Self::Coordinator { .. } | Self::Proposer { .. } | Self::Batch { .. } => false,
            Self::Peer { is_repair, .. } => is_repair,
            Self::Handoff(_) | Self::Repair(_) | Self::Gathering { .. } => true,
        }
    }

    /// Returns whether the request may be served from a data directory that is not confirmed.
    pub(super) const fn is_relaxed(self) -> bool {
        matches!(
            self,
            Self::Coordinator { is_relaxed: true, .. } | Self::Peer { is_relaxed: true, .. }
        )
    }

    /// Returns the client that the request is made for.
    pub(super) const fn tenant(self) -> Option<Tenant> {
        match self {
            Self::Coordinator { tenant, .. }
            | Self::Proposer { tenant, .. }
            | Self::Batch { tenant, .. }
            | Self::Peer { tenant, .. }
            | Self::Gathering { tenant, .. } => tenant,
            Self::Handoff(_) | Self::Repair(_) => None,
        }
    }
}
