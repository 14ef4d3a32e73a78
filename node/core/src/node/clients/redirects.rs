//! Tells a client where to go when it has asked a node in the wrong region.
//!
//! A keyspace can be confined to some regions, and nodes elsewhere refuse its requests with
//! `wrong_region`. The coordinator knows the regions, but only gossip knows the addresses of their
//! nodes. So the addresses are added here, when the error is on its way to the client.
//!
//! Source: docs/design/regions.md.

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;

use crate::node::Node;

impl Node {
    /// Adds addresses to the `wrong_region` errors in a result, also to those of a batch's items.
    pub(crate) fn add_addresses(&self, result: &mut Result<ClientResponse, RequestError>) {
        if let Err(error) = result {
            self.redirect(error);
        } else if let Ok(ClientResponse::Batch(items)) = result {
            for error in items.iter_mut().filter_map(|item| item.as_mut().err()) {
                self.redirect(error);
            }
        }
    }

    /// Adds the addresses of a few nodes to a `wrong_region` error. Other errors stay as they are.
    pub(super) fn redirect(&self, error: &mut RequestError) {
        let RequestError::WrongRegion { regions, addresses } = error else { return };
        let Some(rings) = &self.cluster.rings else { return };
        let peers = &self.cluster.peers;

        // Find the members in the regions that may serve the request.
        let mut members: Vec<_> = peers.gossip.members().map(|(member, _)| member).collect();
        members.retain(|member| {
            rings.lists(member.node)
                && regions.iter().any(|region| region == rings.region_of(member.node))
        });

        // Reachable members come first, and among them the nearest.
        members.sort_by_key(|member| {
            let is_unreachable = !peers.alive.contains(&member.node);
            let distance = peers.gossip.far().get(&member.node).copied();
            (is_unreachable, distance)
        });
        members.truncate(REDIRECT_NODES_MAX);
        *addresses = members.iter().flat_map(|member| member.advertise_client.clone()).collect();
    }
}

/// Most nodes that a `wrong_region` error names. Guess: the client can reach one of them. With
/// fewer, one failed node can leave the client without an address; more only lengthen the error.
const REDIRECT_NODES_MAX: usize = 3;
