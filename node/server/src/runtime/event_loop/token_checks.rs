//! Ends the connections of clients whose token has expired or was revoked, or whose rights are from
//! an earlier policy.
//!
//! Why: the requests of such a client are refused, but its connection could still hold a permit and
//! memory. They would count against a new token with the same name.
//! Shape: the first failed check leaves the connection open, so that the client can finish its
//! requests and move to a new token. The second one sends a goodbye. The third one closes a
//! connection that has not read the goodbye. After a change of the policy the goodbye comes at
//! once, because the client has no reason of its own to connect again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::node::{ConnectionId, Principal};
use shoal_protocol::error::RequestError;
use shoal_protocol::policy::Policy;
use shoal_protocol::time::Instant;

use crate::connection::command::Command;
use crate::runtime::io_threads::Io;

/// The connections whose tokens can become invalid.
#[derive(Default)]
pub(super) struct TokenChecks {
    clients: BTreeMap<ConnectionId, CheckedClient>,
    due: Instant,
    /// The policy of the last check.
    policy: Arc<Policy>,
}

struct CheckedClient {
    principal: Arc<Principal>,
    failed_count: u8,
}

impl TokenChecks {
    pub(super) fn add(&mut self, connection: ConnectionId, principal: &Arc<Principal>) {
        if principal.credential.is_some()
            || principal.expires_at.is_some()
            || principal.rights.policy().is_some()
        {
            let principal = Arc::clone(principal);
            self.clients.insert(connection, CheckedClient { principal, failed_count: 0 });
        }
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.clients.remove(&connection);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (!self.clients.is_empty()).then_some(self.due)
    }

    /// Checks all tokens with `check`, if that is due or the policy has changed.
    pub(super) fn run_if_due(
        &mut self,
        io: &mut Io,
        now: Instant,
        policy: &Arc<Policy>,
        check: impl Fn(&Principal) -> Result<(), RequestError>,
    ) {
        if self.next_deadline().is_none_or(|due| now < due && Arc::ptr_eq(policy, &self.policy)) {
            return;
        }
        self.due = now + CHECK_EVERY;
        self.policy = Arc::clone(policy);
        for (&connection, client) in &mut self.clients {
            let Err(error) = check(&client.principal) else {
                client.failed_count = 0;
                continue;
            };

            // `NotServing` means that the policy has changed. That skips the first stage.
            let least = if matches!(error, RequestError::NotServing { .. }) { 2 } else { 1 };
            client.failed_count = client.failed_count.saturating_add(1).max(least);
            match client.failed_count {
                1 => {}
                2 => io.send(connection, Command::Goodbye(error)),
                _ => io.send(connection, Command::Close),
            }
        }
    }
}

/// Interval of the checks. Guess: longer than a usual request. A shorter one could end a connection
/// before its open requests have finished; a longer one lets revoked clients keep their connections
/// for longer.
const CHECK_EVERY: Duration = Duration::from_secs(5);
