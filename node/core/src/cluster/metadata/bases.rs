//! The versions of the cluster metadata on which the differences in messages are based.
//!
//! A message carries only the difference between the sender's state and a *base*, a state that the
//! receiver has had. So a node keeps the last state of each peer, to compute differences for it,
//! and its own recent states, to apply the differences that it gets. If the receiver no longer has
//! the base, the sender repeats its whole state.
//!
//! Source: docs/design/layouts.md#exchanging-changes.
//!
//! Invariant: a wrong base costs bytes and a round trip, and never gives a wrong state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_protocol::id::{MetadataId, NodeId};

use super::encoding::StateError;
use super::parts::{EncodedState, StateDiff};

#[derive(Debug, Default)]
pub(super) struct DiffBases {
    /// This node's durable states, the newest first.
    own: VecDeque<EncodedState>,
    peers: BTreeMap<NodeId, EncodedState>,
    /// Peers that lacked a base, and have shown no state since.
    lacking: BTreeSet<NodeId>,
}

impl DiffBases {
    pub(super) fn note_own(&mut self, state: EncodedState) {
        self.own.truncate(OWN_COUNT_MAX - 1);
        self.own.push_front(state);
    }

    pub(super) fn note_peer(&mut self, peer: NodeId, state: EncodedState) {
        self.lacking.remove(&peer);
        self.peers.insert(peer, state);
    }

    pub(super) fn note_lacking(&mut self, peer: NodeId) {
        self.lacking.insert(peer);
    }

    /// Returns the state of a message's sender, or `None` if its base is unknown.
    pub(super) fn read(&self, bytes: &[u8]) -> Result<Option<EncodedState>, StateError> {
        StateDiff::decode(bytes)?.apply(self.own.iter())
    }

    /// Encodes `state` for a peer that has not asked for it.
    pub(super) fn push(&self, state: &EncodedState, to: NodeId) -> Bytes {
        if self.lacking.contains(&to) {
            return state.whole();
        }
        let mut base = self.peers.get(&to).cloned().unwrap_or_default();
        // If this node knows little of the peer's schema, one of them has just started. The peer
        // most likely has the schema already, from its disk or from another node, so it is left
        // out.
        if state.schema.count() > 2 * base.schema.count() + SMALL_PARTS_COUNT {
            base.schema = state.schema.clone();
        }
        state.since(&base).encode()
    }

    /// Encodes `state` for a peer that has this fingerprint.
    pub(super) fn respond(&self, state: &EncodedState, theirs: MetadataId) -> Bytes {
        let base =
            self.own.iter().chain(self.peers.values()).find(|known| known.fingerprint() == theirs);
        base.map_or_else(|| state.whole(), |base| state.since(base).encode())
    }
}

/// Number of own states that are kept: enough for each of 100 nodes to report both steps of a
/// rebalancing.
const OWN_COUNT_MAX: usize = 256;
/// Number of parts that are sent even if the peer probably has them. Guess. With fewer, a peer that
/// lacks them costs another round trip more often; with more, each restart sends more needless
/// bytes.
const SMALL_PARTS_COUNT: usize = 32;
