//! Passes a backup's pause of transactions to the coordinator, and to the other nodes.
//!
//! A backup can only end at a moment when no transaction is half done, so it may ask the nodes to
//! hold new transactions back for a short time.
//!
//! Source: docs/design/transactions.md#backups.

use std::collections::BTreeSet;

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::backup::{PAUSE_MAX, PauseCommand};
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::peer::{NodeRequest, PeerRequest};
use shoal_protocol::time::Instant;

use crate::node::peers::calls::Owner;
use crate::node::{Effect, Node};

impl Node {
    pub(crate) fn pause_cluster(
        &mut self,
        now: Instant,
        names: &[KeyspaceName],
        command: PauseCommand,
        out: &mut Vec<Effect>,
    ) -> Result<ClientResponse, RequestError> {
        let names: BTreeSet<_> = names.iter().collect();
        let named =
            self.cluster.metadata.keyspaces().values().filter(|info| names.contains(&info.name));
        let keyspaces: Vec<_> = named.map(|info| info.id).collect();

        let pauses = &self.coordinator.pauses;

        // Pauses must not follow each other without a break, or transactions would never run.
        if command == PauseCommand::Pause
            && let Some(left) =
                keyspaces.iter().filter_map(|keyspace| pauses.cooldown(now, *keyspace)).max()
        {
            let retry_after_ms = u32::try_from(left.as_millis() + 1).unwrap_or(u32::MAX);
            return Err(RequestError::Overloaded { resource: Resource::Requests, retry_after_ms });
        }

        self.coordinator.pauses.apply(now, &keyspaces, command);

        // The responses of the other nodes are not awaited.
        for node in self.cluster.peers.alive.iter().filter(|node| **node != self.config.node) {
            let id = self.routing.calls.fresh(Owner::Commands);
            let request =
                PeerRequest::Node(NodeRequest::PauseTransactions(keyspaces.clone(), command));
            out.push(self.call(*node, id, PAUSE_MAX, request));
        }
        Ok(ClientResponse::PauseSent)
    }
}
