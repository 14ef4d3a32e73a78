//! Groups: users who share collections. This module checks requests for a group's data, and carries
//! out the requests that manage groups.
//!
//! A group, with its members and their roles, is one row of the consistent keyspace `access`.
//! Reading it for every request would be too slow, so a node keeps the rows in a `cache` for a
//! limited time. The `gate` allows or denies requests by these rows, and holds them while a row is
//! read; `gating` has its two tasks. `task` is a request about groups: a series of reads and
//! proposals. The rules for changes are in `crate::cluster::groups`.
//!
//! Source: docs/design/login.md#groups.
//! Invariant: no request about groups uses the cache, so a removed administrator can change
//! nothing.

mod cache;
pub(crate) mod gate;
pub(crate) mod gating;
pub(crate) mod task;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, KeyspaceLayout};
use shoal_protocol::conditional::Proposal;
use shoal_protocol::error::RequestError;
use shoal_protocol::group::GroupRequest;
use shoal_protocol::object::{Object, Value, Versioned};
use shoal_protocol::policy::{ACCESS_KEYSPACE, Policy};

pub(super) use self::cache::Validity;
use super::RequestResult;
use crate::quorum::ClusterView;

/// A request about groups, with the policy that names their kinds and roles.
#[derive(Debug)]
pub(crate) struct GroupCall {
    pub(crate) request: GroupRequest,
    pub(crate) policy: Arc<Policy>,
}

/// Returns the read of a key of `access`.
fn row_read(cluster: ClusterView<'_>, key: String) -> Result<Proposal, RequestError> {
    let found = cluster
        .keyspaces
        .values()
        .find(|info| info.name.as_str() == ACCESS_KEYSPACE && !cluster.hidden.contains(&info.id));
    let Some(info) =
        found.filter(|info| info.spec.kind.has_votes() && info.spec.layout == KeyspaceLayout::Key)
    else {
        let reason = "groups need the consistent keyspace `access` with layout key, which `shoal policy apply` creates";
        return Err(RequestError::NotServing { reason: reason.into() });
    };

    let place = Place { keyspace: info.id, collection: Bytes::new(), key: key.into() };
    Ok(Proposal { place, write: None, is_failover: false })
}

/// Returns the value that a read of a row has found. Each error can be retried, so that no client
/// gives a write up for it.
fn value_in(result: RequestResult) -> Result<Option<Value>, RequestError> {
    let response = result.map_err(|error| if error.is_retryable() { error } else { NO_ROW })?;
    let ClientResponse::Got(got) = response else { return Err(NO_ROW) };
    let state = Object::decode(&got.object).ok().and_then(|object| Versioned::of(&object));
    state.map(|state| state.value).ok_or(NO_ROW)
}

/// The error for a row that was not read in time.
pub(super) const NO_ROW: RequestError =
    RequestError::Unavailable { replied: 0, needed: 1, region: None };
/// Deadline of a read that others wait behind. Guess: time to try several proposers. With less, one
/// failed proposer fails the read; with more, a hung read holds the others up for longer.
const ROW_WITHIN: Duration = Duration::from_secs(3);
