//! The error of a write that lacks its quorum: a definite failure, or `unknown`.
//!
//! Suppose that W = 2, n1 has stored the write, and n2 and n3 are cut off. The write has no quorum,
//! but it has not failed either: reads at n1 show it, and repair will bring it to the others. So
//! the client is told `unknown`, and can send the same delta again. It gets a definite error only
//! if no node can have the write.
//!
//! Source: docs/design/requests.md#outcomes.

use shoal_protocol::error::RequestError;

use super::Write;
use crate::quorum::Scope;

/// What the responses so far mean for a write that fails. No flag is ever cleared.
#[derive(Debug, Default)]
pub(super) struct OutcomeFacts {
    /// Whether some node has accepted the write, or was lost and may have.
    pub(super) may_be_stored: bool,
    /// Whether a validating replica refused because its disk is nearly full.
    pub(super) met_full_disk: bool,
    /// Whether a node has refused the write for its content, for lack of space, or for the load of
    /// its client. Hints are delivered without a check, so fallbacks must not hold such a write
    /// unless another primary validates it.
    pub(super) was_rejected: bool,
}

impl Write {
    /// Returns the error for a write that ends now without its quorum.
    pub(super) fn quorum_error(&self) -> RequestError {
        let acked = self.tally.responses_count();
        let needed = self.tally.needed();
        if self.may_take_effect() || acked > 0 {
            RequestError::Unknown { acked, needed }
        } else if self.outcome.met_full_disk {
            RequestError::DiskFull
        } else if self.fallbacks.is_full() {
            RequestError::HintsFull
        } else {
            RequestError::Unavailable { replied: acked, needed, region: None }
        }
    }

    /// Returns whether a node may have stored the write, or may still do so because it was sent the
    /// write and has not responded.
    pub(super) fn may_take_effect(&self) -> bool {
        let replicas = &self.replicas;
        self.outcome.may_be_stored
            || replicas.waiting.iter().any(|node| !replicas.binding.contains(node))
    }

    /// Returns whether the open responses are worth waiting for, although the quorum is out of
    /// reach.
    pub(super) fn should_await_last_responses(&self) -> bool {
        // If no node has accepted the write and the rest refuse it, too, the client gets a definite
        // error instead of `unknown`.
        let may_be_refused = !self.outcome.may_be_stored;
        // Any ack that a relay reports spares its sender a handoff between regions.
        let is_relay = self.quorum.scope == Scope::Relay;
        (may_be_refused || is_relay) && !self.replicas.waiting.is_empty()
    }
}
