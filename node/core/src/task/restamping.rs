//! A conditional write that its sender will not repeat.
//!
//! The idempotency key of a conditional write has a *stamp*, which is about the time. A key refuses
//! a stamp that is too old or too far ahead, and offers one that fits. Usually only the client can
//! take that offer, since only it knows whether it has sent other attempts. Here there are none, so
//! the node takes it.
//!
//! Invariant: the write counts once, because a refused attempt has changed nothing, and there is no
//! other attempt.

use shoal_protocol::client::DataRequest;
use shoal_protocol::conditional::Proposal;
use shoal_protocol::error::RequestError;

use super::{RequestResult, TaskContext};

#[derive(Debug)]
pub(crate) struct Restamping {
    proposal: Proposal,
    stamps_left: u32,
}

impl Restamping {
    pub(super) const fn new(proposal: Proposal) -> Self {
        Self { proposal, stamps_left: STAMPS_MAX }
    }

    pub(super) fn propose(&self, cx: &mut TaskContext<'_>) {
        cx.request(0, DataRequest::Propose(self.proposal.clone()));
    }

    pub(super) fn on_result(&mut self, cx: &mut TaskContext<'_>, result: RequestResult) {
        if let Err(RequestError::IdempotencyKeyRefused { idempotency_key }) = &result
            && let Some(write) = &mut self.proposal.write
            && self.stamps_left > 0
        {
            write.idempotency_key = *idempotency_key;
            self.stamps_left -= 1;
            self.propose(cx);
        } else {
            cx.respond(result);
        }
    }
}

/// New stamps that the node tries. One is enough unless the key is very busy.
pub(super) const STAMPS_MAX: u32 = 8;
