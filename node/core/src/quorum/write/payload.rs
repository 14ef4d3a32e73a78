//! The content of a write, and the request with which each replica gets it.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Context;
use shoal_protocol::client::OfflineTerms;
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::object::{Operation, SeenTotals};
use shoal_protocol::peer::{ApplyCause, ReplicaRequest};
use shoal_protocol::time::{Hlc, WallTime};

/// The content of a write, as long as a replica may still need it.
#[derive(Debug)]
pub(crate) enum Payload {
    /// Bound by the client's session or by a replica. Every replica gets these bytes. `visitor` is
    /// the session, if its client can write without it. `must_win` is as in `client::Write`, and
    /// `None` unless a session writes an `lww` value.
    Bound { delta: Bytes, visitor: Option<Actor>, must_win: Option<bool>, has_read: bool },
    /// Not bound yet. A replica on another node only binds the operation; this node's own replica
    /// binds and applies it in one step, which is called minting.
    Unbound {
        operation: Box<Operation>,
        observed: Option<Context>,
        expires_at: Option<WallTime>,
        dated_after: Hlc,
        is_blind: bool,
        offline: Option<Box<OfflineTerms>>,
        seen_totals: Option<Box<SeenTotals>>,
    },
    /// Dropped to free memory, because every replica was sent the write.
    Sent,
}

/// What a replica is to do with a write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WriteRole {
    /// Bind the operation, and apply nothing yet.
    Bind,
    /// Check the delta against the stored object, then apply it.
    Validate,
    /// Apply the delta without a check.
    Apply(ApplyCause),
    /// Keep the delta as a hint for a primary that cannot be reached.
    StoreHint { target: NodeId },
}

impl Payload {
    pub(crate) fn bytes_count(&self) -> usize {
        match self {
            Self::Bound { delta, .. } => delta.len(),
            Self::Unbound { operation, observed, offline, .. } => {
                let removal_bytes = offline.as_ref().map_or(0, |terms| terms.removal.len());
                operation.bytes_count()
                    + removal_bytes
                    + observed.as_ref().map_or(0, Context::weight)
            }
            Self::Sent => 0,
        }
    }

    /// Returns the request for a replica; `None` if every replica was sent the write.
    pub(crate) fn request(&self, place: &Place, role: WriteRole) -> Option<ReplicaRequest> {
        let place = place.clone();
        match self {
            Self::Bound { delta, visitor, must_win, has_read } => {
                let delta = delta.clone();
                Some(match role {
                    WriteRole::Bind | WriteRole::Validate => ReplicaRequest::Validate {
                        place,
                        delta,
                        visitor: *visitor,
                        must_win: *must_win == Some(true),
                        has_read: *has_read,
                    },
                    WriteRole::Apply(cause) => ReplicaRequest::Apply { place, delta, cause },
                    WriteRole::StoreHint { target } => {
                        ReplicaRequest::StoreHint { target, place, delta }
                    }
                })
            }
            Self::Unbound {
                operation,
                observed,
                expires_at,
                dated_after,
                is_blind,
                offline,
                seen_totals,
            } => {
                let operation = operation.clone();
                let offline = offline.clone();
                let seen_totals = seen_totals.clone();
                let expires_at = *expires_at;
                let dated_after = *dated_after;
                let is_blind = *is_blind;
                let observed = observed.clone().map(Box::new);
                Some(match role {
                    WriteRole::Bind => ReplicaRequest::Bind {
                        place,
                        operation,
                        expires_at,
                        observed,
                        dated_after,
                        is_blind,
                        offline,
                        seen_totals,
                    },
                    WriteRole::Validate | WriteRole::Apply(_) | WriteRole::StoreHint { .. } => {
                        ReplicaRequest::Mint {
                            place,
                            operation,
                            expires_at,
                            observed,
                            dated_after,
                            is_blind,
                            offline,
                            seen_totals,
                        }
                    }
                })
            }
            Self::Sent => None,
        }
    }
}
