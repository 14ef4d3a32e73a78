//! The other nodes, as the exchange of cluster metadata sees them.
//!
//! Invariants: at most one request per peer is open. `has_responded` is set only by a state from
//! the peer's current incarnation, so an older store's "no layout" is never believed.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::{Actor, MetadataId, NodeId};
use shoal_protocol::layout::NodeRole;
use shoal_protocol::time::Instant;

#[derive(Clone, Debug)]
pub(super) struct MetadataPeer {
    /// Role in a first layout.
    pub(super) role: NodeRole,
    pub(super) incarnation: Actor,
    pub(super) is_up: bool,
    pub(super) has_responded: bool,
    /// This node's version after it first heard the peer's state, since the peer was last down.
    pub(super) heard_at: Option<u64>,
    /// Fingerprint of the state that the peer was last known to hold.
    pub(super) known: Option<MetadataId>,
    /// The open request.
    pub(super) in_flight: Option<OpenMetadataRequest>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OpenMetadataRequest {
    pub(super) about: MetadataId,
    /// When the request expires.
    pub(super) until: Instant,
}

/// All peers that this process has met.
#[derive(Clone, Debug, Default)]
pub(super) struct MetadataPeers {
    pub(super) by_id: BTreeMap<NodeId, MetadataPeer>,
    last_compared: Option<NodeId>,
}

impl MetadataPeers {
    pub(super) fn up(&mut self, node: NodeId, role: NodeRole, incarnation: Actor) {
        let fresh = MetadataPeer {
            role,
            incarnation,
            is_up: true,
            has_responded: false,
            heard_at: None,
            known: None,
            in_flight: None,
        };
        let peer = self.by_id.entry(node).or_insert_with(|| fresh.clone());
        if peer.incarnation == incarnation {
            peer.is_up = true;
            peer.role = fresh.role;
        } else {
            *peer = fresh;
        }
    }

    pub(super) fn down(&mut self, node: NodeId) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.is_up = false;
            peer.heard_at = None;
            peer.in_flight = None;
        }
    }

    /// Drops the peer's known fingerprint, so that the state is sent again.
    pub(super) fn differs(&mut self, node: NodeId) {
        if let Some(peer) = self.by_id.get_mut(&node) {
            peer.known = None;
        }
    }

    /// Drops the known fingerprints of all peers.
    pub(super) fn all_differ(&mut self) {
        for peer in self.by_id.values_mut() {
            peer.known = None;
        }
    }

    /// Begins the timeout of the open request to a peer again.
    pub(super) fn postpone(&mut self, node: NodeId, now: Instant) {
        if let Some(request) = self.by_id.get_mut(&node).and_then(|peer| peer.in_flight.as_mut()) {
            request.until = now + RESPONSE_TIMEOUT;
        }
    }

    /// Drops expired requests.
    pub(super) fn expire(&mut self, now: Instant) {
        for peer in self.by_id.values_mut() {
            peer.in_flight = peer.in_flight.filter(|request| request.until > now);
        }
    }

    /// Selects the peers to send the state `mine` to: reachable, without an open request, and not
    /// known to hold it.
    pub(super) fn begin_push(&mut self, mine: MetadataId, now: Instant) -> Vec<NodeId> {
        let request = OpenMetadataRequest { about: mine, until: now + RESPONSE_TIMEOUT };
        let behind = |peer: &MetadataPeer| {
            peer.is_up && peer.in_flight.is_none() && peer.known != Some(mine)
        };
        let mut chosen = Vec::new();
        for (&node, peer) in self.by_id.iter_mut().filter(|(_, peer)| behind(peer)) {
            peer.in_flight = Some(request);
            chosen.push(node);
        }
        chosen
    }

    /// Selects the next peer in turn to compare states with.
    pub(super) fn begin_compare(&mut self, mine: MetadataId, now: Instant) -> Option<NodeId> {
        let free: Vec<NodeId> = self
            .by_id
            .iter()
            .filter(|(_, peer)| peer.is_up && peer.in_flight.is_none())
            .map(|(&node, _)| node)
            .collect();
        let next = free
            .iter()
            .copied()
            .find(|&node| Some(node) > self.last_compared)
            .or(free.first().copied())?;
        self.last_compared = Some(next);
        self.by_id.get_mut(&next)?.in_flight =
            Some(OpenMetadataRequest { about: mine, until: now + RESPONSE_TIMEOUT });
        Some(next)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_id.values().filter_map(|peer| peer.in_flight).map(|request| request.until).min()
    }

    /// Returns the reachable peers that have sent their state.
    pub(super) fn responsive(&self) -> impl Iterator<Item = NodeId> {
        self.by_id
            .iter()
            .filter(|(_, peer)| peer.is_up && peer.has_responded)
            .map(|(&node, _)| node)
    }

    pub(super) fn is_any_up(&self) -> bool {
        self.by_id.values().any(|peer| peer.is_up)
    }
}

/// Timeout of a request; an exchange takes one round trip and one sync.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
