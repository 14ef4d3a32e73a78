//! Reports the requests that this node sends to replicas, for traces.
//!
//! Shape: one more effect when a request is sent and when it is served, also for the node's own
//! replica.
//! Invariant: there are no such effects before `Node::trace` was called.

use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{PeerResponse, ReplicaRequest};

use super::{ConnectionId, Effect, Node};

/// An event of a replica request that a client's request has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traced {
    /// The request was sent to a replica.
    RequestSent {
        /// This node's id for the replica request.
        request_id: RequestId,
        /// The node that is asked; can be this one.
        to: NodeId,
        /// The kind of the request, in one word.
        what: &'static str,
        /// The client's connection, and its id for the request.
        caller: (ConnectionId, RequestId),
    },
    /// The final response has arrived. `Validated` comes before it, and is not reported.
    ResponseReceived {
        /// This node's id for the replica request.
        request_id: RequestId,
        /// Whether the replica refused.
        is_refused: bool,
    },
}

impl Node {
    /// Turns on `Effect::Traced` for the replica requests that clients' requests cause.
    pub fn trace(&mut self) {
        self.is_traced = true;
    }

    pub(super) fn trace_response(
        &self,
        request_id: RequestId,
        response: &PeerResponse,
        out: &mut Vec<Effect>,
    ) {
        if self.is_traced && !matches!(response, PeerResponse::Validated) {
            let is_refused = matches!(response, PeerResponse::Refused(_));
            out.push(Effect::Traced(Traced::ResponseReceived { request_id, is_refused }));
        }
    }
}

/// Returns the kind of a request, in one word.
pub(super) const fn kind(request: &ReplicaRequest) -> &'static str {
    match request {
        ReplicaRequest::Apply { .. } => "apply",
        ReplicaRequest::Get { .. } => "get",
        ReplicaRequest::Scan(_) => "scan",
        ReplicaRequest::ChangedKeys(_) => "changed keys",
        ReplicaRequest::Lookup(_) => "lookup",
        ReplicaRequest::Named(_) => "get many",
        ReplicaRequest::Batch { .. } => "lists",
        ReplicaRequest::Validate { .. } => "validate",
        ReplicaRequest::Mint { .. } => "mint",
        ReplicaRequest::Bind { .. } => "bind",
        ReplicaRequest::Propose(_) => "propose",
        ReplicaRequest::Vote { .. } => "vote",
        ReplicaRequest::Relay { .. } => "relay",
        ReplicaRequest::Watch(_) => "watch",
        ReplicaRequest::StoreHint { .. } | ReplicaRequest::Held { .. } => "repair",
    }
}
