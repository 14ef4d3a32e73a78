//! Quorum operations: each one asks the replicas of a key or a range, and counts their responses.
//!
//! Shape: `validate` checks a request, which then becomes an `Op`: a `read`, `write`, `proposing`,
//! `scan`, `watch` or `backup`. The coordinator calls it for every event, with an `OpContext` that
//! collects its requests to replicas. `scope` chooses the replica sets, `tally` counts the
//! responses, and `flow_control` limits what is in flight to one node.
//! Source: docs/design/requests.md.
//! Invariant: an operation does not know whether a client or a task waits for it.

pub(crate) mod backup;
pub(crate) mod busy_keys;
mod cluster_view;
mod effect;
pub(crate) mod flow_control;
pub(crate) mod op;
pub(crate) mod proposing;
pub(crate) mod read;
pub(crate) mod scan;
mod scope;
pub(crate) mod size;
pub(crate) mod step;
mod tally;
pub(crate) mod validate;
pub(crate) mod watch;
pub(crate) mod write;

use std::time::Duration;

use shoal_protocol::error::{RequestError, Resource};

pub use self::cluster_view::ClusterView;
pub use self::effect::{Effect, OutgoingRequest, PendingHandoff};
pub(crate) use self::scope::{Scope, majorities};
pub(crate) use self::step::{OpContext, Step};
pub(crate) use self::tally::Tally;
pub(crate) use self::write::acks::WriteAcks;

/// Identifies an operation or a task in flight. A later one has a greater id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct OpId(pub(crate) u64);

pub(crate) const fn overloaded() -> Step {
    Step::Respond(Err(OVERLOADED))
}

/// The error for a client that uses all memory it may have.
pub(crate) const OVERLOADED: RequestError = RequestError::overloaded(Resource::Memory);
/// Bytes counted for a request before replicas have responded: about what the coordinator stores
/// for it.
pub(crate) const OP_BYTES: usize = 1 << 10;
/// Most rows in one response that must be confirmed.
pub(crate) const CONFIRMED_ROWS_MAX: usize = 256;
/// Delay before a replica request is repeated that was refused because of a differing view. Guess:
/// a few round trips, in which the two nodes exchange their views.
pub(crate) const VIEW_RETRY: Duration = Duration::from_millis(25);
