//! The connections whose hellos the node has accepted, as the main thread knows them: who is at the
//! other end, and under which id commands reach it.

use std::collections::{BTreeMap, BTreeSet};

use shoal_core::admission::Reservation;
use shoal_core::node::{ConnectionId, LinkId};
use shoal_protocol::id::NodeId;
use tokio::sync::oneshot;

use crate::connection::command::OutboxId;
use crate::connection::event::HttpResult;

/// All accepted connections, except those for gossip.
#[derive(Default)]
pub(super) struct Connections {
    clients: BTreeSet<ConnectionId>,
    /// Clients that have disconnected. Their open requests count in their shares until the node has
    /// ended them.
    ended: BTreeMap<ConnectionId, Option<Reservation>>,
    /// The links on which other nodes send requests.
    incoming: BTreeMap<LinkId, Link>,
    /// The links on which this node sends requests.
    outgoing: BTreeMap<NodeId, Link>,
    /// HTTP requests that wait for a response.
    pub(super) http_requests: BTreeMap<ConnectionId, oneshot::Sender<HttpResult>>,
}

/// A connection with one process of another node.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) id: OutboxId,
    pub(super) node: NodeId,
    pub(super) boot_nonce: u64,
}

impl Connections {
    pub(super) fn add_client(&mut self, connection: ConnectionId) {
        self.clients.insert(connection);
    }

    /// Removes a client. The next `take_abandoned` returns it, and frees `held`.
    pub(super) fn remove_client(&mut self, connection: ConnectionId, held: Option<Reservation>) {
        if self.clients.remove(&connection) {
            self.ended.insert(connection, held);
        }
    }

    pub(super) fn has_client(&self, connection: ConnectionId) -> bool {
        self.clients.contains(&connection)
    }

    pub(super) fn clients(&self) -> impl Iterator<Item = ConnectionId> {
        self.clients.iter().copied()
    }

    pub(super) fn add_incoming(&mut self, link: Link) {
        self.incoming.insert(LinkId(link.id.0), link);
    }

    pub(super) fn remove_incoming(&mut self, link: LinkId) {
        self.incoming.remove(&link);
    }

    pub(super) fn add_outgoing(&mut self, link: Link) {
        self.outgoing.insert(link.node, link);
    }

    /// Removes the link to a node. Returns whether there was one.
    pub(super) fn remove_outgoing(&mut self, node: NodeId) -> bool {
        self.outgoing.remove(&node).is_some()
    }

    /// Returns the link on which requests go to a node.
    pub(super) fn link_to(&self, node: NodeId) -> Option<OutboxId> {
        self.outgoing.get(&node).map(|link| link.id)
    }

    /// Returns the links of both directions.
    pub(super) fn links(&self) -> impl Iterator<Item = &Link> {
        self.incoming.values().chain(self.outgoing.values())
    }

    /// Whether `take_abandoned` can find anything.
    pub(super) fn may_have_abandoned(&self) -> bool {
        !self.http_requests.is_empty() || !self.ended.is_empty()
    }

    /// Removes and returns the connections and HTTP requests of clients that have disconnected.
    pub(super) fn take_abandoned(&mut self) -> BTreeSet<ConnectionId> {
        let closed = self.http_requests.extract_if(.., |_, waiting| waiting.is_closed());
        closed
            .map(|(connection, _)| connection)
            .chain(std::mem::take(&mut self.ended).into_keys())
            .collect()
    }

    /// Whether there are no connections.
    pub(super) fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.incoming.is_empty() && self.outgoing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use shoal_core::admission::Budget;
    use shoal_protocol::id::RequestId;

    use super::*;
    use crate::config::limits::{LinkLimits, LoadLimits};
    use crate::connection::load::{Load, RemoteKind};
    use crate::connection::outbox::Outbox;

    #[test]
    fn ended_connections_are_reported_together_and_their_requests_count_until_then() {
        let mut connections = Connections::default();
        let budget = Budget::new(1 << 20);
        for connection in (0..100).map(ConnectionId) {
            let outbox = Outbox::new(
                LinkLimits::default(),
                Load::new(LoadLimits::default()).into(),
                RemoteKind::Client,
            );
            outbox.charge_to(&budget.account("ada"));
            outbox.admit(None, RequestId(1), 10);
            connections.add_client(connection);
            connections.remove_client(connection, outbox.take_requests_share());
        }
        assert!(connections.may_have_abandoned() && budget.held() == 1_000);
        assert_eq!((connections.take_abandoned().len(), budget.held()), (100, 0));
    }
}
