//! The content of a write, and the request with which each node gets it.
//!
//! ```text
//!            a replica makes the delta          the client has its response,
//!            (`binding`)                        and no node needs the delta
//!  Unbound ---------------------------> Bound -------------------------------> Sent
//! ```
//!
//! The write of a client with a session begins as `Bound`.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::client::{CopyCheck, OfflineTerms};
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::object::{Object, Operation, SeenTotals};
use shoal_protocol::peer::{ApplyCause, ReplicaRequest};
use shoal_protocol::time::{Hlc, WallTime};

/// What a write stores, and what its response says about that.
#[derive(Debug)]
pub(super) struct WriteContent {
    pub(super) payload: Payload,
    /// Why replicas get the delta. Unless this is `Write`, even the first one applies it without a
    /// check.
    pub(super) cause: ApplyCause,
    /// The version for the response; `None` until the operation is bound, and after the response.
    pub(super) version: Option<WriteVersion>,
    /// Whether the response contains the delta, for a client that merges it into its own copy.
    pub(super) returns_delta: bool,
    /// The trace that the delta gets once a replica has bound it.
    pub(super) trace: Option<Dot>,
}

/// The version of a write: its context, which does the work of Dynamo's vector clock, and its date.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteVersion {
    pub(super) context: Context,
    pub(super) hlc: Hlc,
    /// Whether the write changes only some fields, so that its context is not that of the whole
    /// key.
    pub(super) is_patch: bool,
}

/// The change itself, as long as a node may still need it.
#[derive(Debug)]
pub(crate) enum Payload {
    /// A delta with its version. Every replica gets these same bytes.
    Bound {
        delta: Bytes,
        /// The session that has bound the delta, if its client could also write without one. A key
        /// whose context has too many sessions then refuses a new one.
        optional_session: Option<Actor>,
        /// Set if a session writes a last-write-wins value. If true, the validating replica refuses
        /// the value when a stored one with a later date would hide it.
        must_win: Option<bool>,
        /// Whether the delta is a patch that is based on a read; see `client::Write`.
        has_read: bool,
        /// As in `client::Write`.
        copy_check: Option<Box<CopyCheck>>,
    },
    /// An operation that a replica has yet to turn into a delta. `ReplicaRequest::Bind` explains
    /// the fields.
    Unbound {
        operation: Box<Operation>,
        observed: Option<Context>,
        expires_at: Option<WallTime>,
        dated_after: Hlc,
        is_blind: bool,
        offline: Option<Box<OfflineTerms>>,
        seen_totals: Option<Box<SeenTotals>>,
        /// As in `Operate`.
        is_lifetime_new: bool,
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
    Validate { prolongs: bool },
    /// Apply the delta without a check.
    Apply(ApplyCause),
    /// Keep the delta as a hint for a primary that cannot be reached.
    StoreHint { target: NodeId },
}

impl WriteContent {
    /// Returns the delta for the response; empty unless the client has asked for it.
    pub(super) fn delta_for_client(&self) -> Bytes {
        match &self.payload {
            Payload::Bound { delta, .. } if self.returns_delta => delta.clone(),
            Payload::Bound { .. } | Payload::Unbound { .. } | Payload::Sent => Bytes::new(),
        }
    }
}

impl WriteVersion {
    pub(super) fn of(delta: &Object) -> Self {
        Self { context: delta.written_context(), hlc: delta.hlc_max(), is_patch: delta.is_patch() }
    }
}

impl Payload {
    /// Returns a delta that a node has made or passes on, and that has no conditions of a client.
    pub(super) const fn of_delta(delta: Bytes) -> Self {
        Self::Bound {
            delta,
            optional_session: None,
            must_win: None,
            has_read: false,
            copy_check: None,
        }
    }

    pub(super) fn copy_check(&self) -> Option<&CopyCheck> {
        match self {
            Self::Bound { copy_check, .. } => copy_check.as_deref(),
            Self::Unbound { .. } | Self::Sent => None,
        }
    }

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
    /// `ReplicaRequest::Validate` explains `may_create`.
    pub(crate) fn request(
        &self,
        place: &Place,
        role: WriteRole,
        may_create: bool,
    ) -> Option<ReplicaRequest> {
        let place = place.clone();
        match self {
            Self::Bound { delta, optional_session, must_win, has_read, copy_check } => {
                let delta = delta.clone();
                Some(match role {
                    WriteRole::Bind | WriteRole::Validate { .. } => ReplicaRequest::Validate {
                        place,
                        delta,
                        optional_session: *optional_session,
                        must_win: *must_win == Some(true),
                        has_read: *has_read,
                        may_create: may_create || *has_read,
                        copy_check: copy_check.clone(),
                        prolongs: matches!(role, WriteRole::Validate { prolongs: true }),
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
                is_lifetime_new: _,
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
                        may_create,
                    },
                    // Only the coordinator's own replica gets an unbound operation in another role.
                    // It binds, checks and applies it in one step.
                    WriteRole::Validate { .. }
                    | WriteRole::Apply(_)
                    | WriteRole::StoreHint { .. } => ReplicaRequest::Mint {
                        place,
                        operation,
                        expires_at,
                        observed,
                        dated_after,
                        is_blind,
                        offline,
                        seen_totals,
                        may_create,
                    },
                })
            }
            Self::Sent => None,
        }
    }
}
