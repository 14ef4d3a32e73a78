//! Effects of `DirectoryCheck`, which the node performs.

use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::{NodeRequest, PeerResponse};

#[derive(Debug)]
pub(crate) enum Effect<T> {
    /// Ask another node. `Input::Response` follows with this check and number.
    Request { to: NodeId, check: CheckPurpose, number: u64, within: Duration, request: NodeRequest },
    /// Respond to a claim.
    Respond { to: T, response: PeerResponse },
    /// Write the notes to the store. `Input::Persisted` follows.
    Persist(Bytes),
    /// This incarnation is confirmed, so the data directory is not an outdated copy.
    Confirmed,
    /// Give the store a new incarnation, because it may lack acknowledged writes.
    Renew,
    /// Give the store a new incarnation, although it has everything that it ever acknowledged.
    RenewIntact,
}

/// The purpose of a request to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckPurpose {
    /// This node needs its data directory confirmed.
    Confirmation,
    /// Another process of the asked node claims its store.
    DuplicateClaim,
    /// Another process of the asked node wants to connect.
    DuplicateConnection,
}
