//! A client's request as the coordinator gets it, and where the answer goes.

use shoal_protocol::access::Rights;
use shoal_protocol::client::DataRequest;
use shoal_protocol::id::Actor;
use shoal_protocol::time::Instant;

use crate::budget::{Account, Hold};

/// Where the answer to a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<T> {
    /// To the client. The value is the node's id for the client's request.
    Outside(T),
    /// To a batch, which answers the client when it has the answers to all its items.
    Batch {
        /// The operation of the batch.
        op: OpId,
        /// The position of the request in the batch.
        index: usize,
    },
}

/// The place that is reserved for the answer to a request.
#[derive(Debug)]
pub(super) struct ReplySlot<T> {
    pub(super) origin: Origin<T>,
    /// The client's request. The items of a batch all have the request that brought the batch.
    pub(super) caller: T,
    /// The memory that the request takes of the client's share.
    pub(super) held: Hold,
}

/// Identifies an operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpId(pub(super) u64);

/// A client's request, and what the node knows about the client.
#[derive(Clone, Debug)]
pub struct Call<R = DataRequest> {
    /// The session of the client's connection.
    pub session: Actor,
    /// The client's access rights.
    pub rights: Rights,
    /// The client's share of the memory.
    pub account: Account,
    /// When the client stops waiting for the answer.
    pub deadline: Instant,
    pub request: R,
}

impl<R> Call<R> {
    /// Separates the request from what the node knows about the client.
    #[must_use]
    pub fn split(self) -> (Call<()>, R) {
        let Self { session, rights, account, deadline, request } = self;
        (Call { session, rights, account, deadline, request: () }, request)
    }
}

impl Call<()> {
    /// Adds a request of the same client.
    #[must_use]
    pub fn with<R>(self, request: R) -> Call<R> {
        let Self { session, rights, account, deadline, request: () } = self;
        Call { session, rights, account, deadline, request }
    }
}
