//! Ends the connections of clients whose token has expired or was revoked.
//!
//! Why: the requests of such a client are refused, but its connection could still hold a permit and memory. They would count
//! against a new token with the same name.
//! Shape: the first failed check leaves the connection open, so that the client can finish its requests and move to a new
//! token. The second one sends a goodbye. The third one closes a connection that has not read the goodbye.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use shoal_core::node::{ConnectionId, Principal};
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Instant;

use crate::connection::outbox::Outbox;

/// The connections of an event loop whose tokens can become invalid.
#[derive(Default)]
pub(crate) struct TokenChecks {
    clients: BTreeMap<ConnectionId, CheckedClient>,
    due: Instant,
}

struct CheckedClient {
    principal: Arc<Principal>,
    outbox: Rc<Outbox>,
    failed_count: u8,
}

impl TokenChecks {
    pub(super) fn add(&mut self, connection: ConnectionId, principal: &Arc<Principal>, outbox: &Rc<Outbox>) {
        if principal.credential.is_some() || principal.expires_at.is_some() {
            let (principal, outbox) = (Arc::clone(principal), Rc::clone(outbox));
            self.clients.insert(connection, CheckedClient { principal, outbox, failed_count: 0 });
        }
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.clients.remove(&connection);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (!self.clients.is_empty()).then_some(self.due)
    }

    /// Checks all tokens with `check`, if that is due.
    pub(super) fn run_if_due(&mut self, now: Instant, check: impl Fn(&Principal) -> Result<(), RequestError>) {
        if self.next_deadline().is_none_or(|due| now < due) {
            return;
        }
        self.due = now + CHECK_EVERY;
        for client in self.clients.values_mut() {
            let Err(error) = check(&client.principal) else {
                client.failed_count = 0;
                continue;
            };
            client.failed_count = client.failed_count.saturating_add(1);
            match client.failed_count {
                1 => {}
                2 => client.outbox.end_with(&error),
                _ => client.outbox.kill(),
            }
        }
    }
}

/// Interval of the checks. Guess: longer than a usual request.
const CHECK_EVERY: Duration = Duration::from_secs(5);
