//! The senders of requests to this node's replica, to which the responses go back.

use shoal_protocol::id::{RequestId, Tenant};

use super::LinkId;
use crate::repair::DeliveryId;

/// The return address of a request to this node's replica.
///
/// A `tenant` is the client that the work is charged to; the node's own work has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// This node's coordinator.
    Coordinator { request_id: RequestId, tenant: Option<Tenant>, is_relaxed: bool },
    /// Any module of another node.
    Peer {
        link: LinkId,
        request: RequestId,
        tenant: Option<Tenant>,
        is_repair: bool,
        is_relaxed: bool,
    },
    /// This node's Paxos proposer, which asks for a vote.
    Proposer { request_id: RequestId, tenant: Option<Tenant> },
    /// A part of a `ReplicaRequest::Batch`.
    Batch { request_id: RequestId, tenant: Option<Tenant> },
    /// Hinted handoff, which delivers a hint to this node's own replica.
    Handoff(DeliveryId),
    /// This node's anti-entropy, or the healing of a damaged row.
    Repair(RequestId),
    /// An operator's request for the reports of all nodes; see `crate::report`.
    Report { number: u64, tenant: Option<Tenant> },
}

impl Requester {
    /// Returns whether the request is background work. It carries no view, and its response counts
    /// towards no quorum.
    pub(super) const fn is_repair(self) -> bool {
        match self {
            Self::Coordinator { .. } | Self::Proposer { .. } | Self::Batch { .. } => false,
            Self::Peer { is_repair, .. } => is_repair,
            Self::Handoff(_) | Self::Repair(_) | Self::Report { .. } => true,
        }
    }

    /// Returns whether the request is weak or sloppy, and so may be served before other nodes have
    /// confirmed this node's data directory.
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
            | Self::Report { tenant, .. } => tenant,
            Self::Handoff(_) | Self::Repair(_) => None,
        }
    }
}
