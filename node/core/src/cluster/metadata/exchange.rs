//! The exchange of cluster metadata between nodes.
//!
//! Shape: every change is sent to all reachable peers at once. Also, every `COMPARE_PERIOD` the
//! node compares fingerprints with one peer in turn. A message has only the parts in which the two
//! nodes differ (`bases`).
//! Source: docs/design/layouts.md#exchanging-changes.
//! Invariant: the receiver rebuilds and joins the sender's whole durable state, never a piece of
//! it.

use std::time::Duration;

use shoal_protocol::id::{MetadataId, NodeId, RequestId};
use shoal_protocol::time::Instant;

use super::parts::EncodedState;
use super::{
    ClusterMetadata, MetadataEffect, MetadataRequest, MetadataResponse, StateError, encoding,
};

impl ClusterMetadata {
    /// Returns the fingerprint of the durable state.
    #[must_use]
    pub const fn fingerprint(&self) -> MetadataId {
        self.copies.encoded.fingerprint()
    }

    /// Returns whether this node still has the state on which a peer's response is based.
    #[must_use]
    pub fn can_read(&self, state: &[u8]) -> bool {
        matches!(self.copies.bases.read(state), Ok(Some(_)))
    }

    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request: RequestId,
        body: MetadataRequest,
        out: &mut Vec<MetadataEffect>,
    ) {
        let has_room =
            self.waiting.iter().filter(|(to, ..)| *to == from).count() < WAITING_COUNT_MAX;
        let response = match body {
            MetadataRequest::Compare(_) if !self.may_share_state() => MetadataResponse::NotYet,
            MetadataRequest::Compare(theirs) if theirs == self.fingerprint() => {
                MetadataResponse::Same
            }
            MetadataRequest::Compare(theirs) => {
                MetadataResponse::State(self.copies.bases.respond(&self.copies.encoded, theirs))
            }
            // The sender counts the response towards a majority, so it leaves only when the joined
            // state is durable.
            MetadataRequest::Join(bytes) => match self.learn(from, None, &bytes, out) {
                Ok(theirs) if self.may_share_state() && has_room => {
                    self.waiting.push((from, request, self.copies.version, theirs));
                    return self.respond_to_waiting(out);
                }
                Ok(_) => MetadataResponse::NotYet,
                Err(refusal) => refusal,
            },
        };
        out.push(MetadataEffect::Respond { to: from, request, response });
    }

    pub(super) fn on_response(
        &mut self,
        from: NodeId,
        round: u64,
        response: MetadataResponse,
        out: &mut Vec<MetadataEffect>,
    ) {
        let Some(peer) = self.peers.by_id.get_mut(&from) else { return };
        match response {
            // The request stays open until its timeout, which delays the next attempt.
            MetadataResponse::Malformed | MetadataResponse::NotYet => {}
            MetadataResponse::State(bytes) => {
                peer.in_flight = None;
                _ = self.learn(from, Some(round), &bytes, out);
            }
            MetadataResponse::UnknownBase => {
                peer.in_flight = None;
                self.copies.bases.note_lacking(from);
            }
            // `Same` may be a late response to an earlier request, so it never counts as an ack. It
            // only saves sending the state again. Even that is wrong while a change waits for acks,
            // or before the peer's state was read once.
            MetadataResponse::Same => {
                if peer.in_flight.is_some() {
                    peer.heard_at.get_or_insert(self.copies.version);
                }
                if let Some(request) = peer.in_flight.take()
                    && peer.has_responded
                    && self.changes.is_idle()
                    && self.intents.is_idle()
                {
                    peer.known = Some(request.about);
                }
            }
        }
    }

    /// Joins a peer's durable state into the working copy, and counts the peer for the changes that
    /// wait. Returns that state, or the refusal. `requested_in` is the round of the request that
    /// the state responds to, if any.
    pub(super) fn learn(
        &mut self,
        from: NodeId,
        requested_in: Option<u64>,
        bytes: &[u8],
        out: &mut Vec<MetadataEffect>,
    ) -> Result<EncodedState, MetadataResponse> {
        let mut distrust = |error: StateError| {
            out.push(MetadataEffect::Distrust { node: from, error });
            MetadataResponse::Malformed
        };
        let theirs = self
            .copies
            .bases
            .read(bytes)
            .map_err(&mut distrust)?
            .ok_or(MetadataResponse::UnknownBase)?;

        // Every peer passes a change on, so most states that arrive are already here.
        let decoded;
        let state = if let Some(own) = self.copies.find(&theirs) {
            own
        } else {
            decoded = encoding::decode(&theirs, Some((&self.copies.durable, &self.copies.encoded)))
                .map_err(distrust)?;
            if self.copies.working.join(&decoded) {
                self.copies.version += 1;
            }
            &decoded
        };

        if let Some(peer) = self.peers.by_id.get_mut(&from) {
            peer.has_responded = true;
            peer.heard_at.get_or_insert(self.copies.version);
            // While a change waits for responses of a new round, only such a response may mark the
            // peer as up to date. Otherwise the peer would not be asked.
            if !self.intents.is_reading_majority() || requested_in == Some(self.intents.round()) {
                peer.known = Some(theirs.fingerprint());
            }
        }

        // A store announces itself in the first state that it stores. So the state's own entry for
        // its sender names the sender's store.
        if let Some(store) = state.incarnation(from) {
            self.changes.stored(from, store, state);
            self.intents.stored(from, store, state);
            if let Some(round) = requested_in {
                self.intents.heard(from, store, round);
            }
        }

        // The two stores have met if the peer knows this one, and has not forgotten anything
        // itself.
        let is_informed = state.incarnation(from).is_some() && state.may_inform_replacement(from);
        if is_informed && state.incarnation(self.node) == Some(self.incarnation) {
            self.met.entry(from).or_insert(self.copies.version);
        }
        self.copies.bases.note_peer(from, theirs.clone());
        Ok(theirs)
    }

    /// Responds to the peers whose states have become durable here.
    pub(super) fn respond_to_waiting(&mut self, out: &mut Vec<MetadataEffect>) {
        // The state just joined may name another store of this node as the newest. Then this
        // store's copy does not count.
        let may_share_state = self.may_share_state();
        let copies = &self.copies;
        self.waiting.retain(|&(to, request, version, ref theirs)| {
            let is_durable = version <= copies.durable_version;
            if is_durable {
                let response = if may_share_state {
                    MetadataResponse::State(copies.encoded.since(theirs).encode())
                } else {
                    MetadataResponse::NotYet
                };
                out.push(MetadataEffect::Respond { to, request, response });
            }
            !is_durable
        });
    }

    /// Sends the durable state to peers that lack it, once it has everything that was joined. Also
    /// compares with one peer in turn.
    pub(super) fn exchange(&mut self, now: Instant, out: &mut Vec<MetadataEffect>) {
        self.peers.expire(now);
        let mine = self.fingerprint();
        let round = self.intents.round();
        if self.copies.is_settled() && self.may_share_state() {
            for to in self.peers.begin_push(mine, now) {
                out.push(MetadataEffect::Request {
                    to,
                    round,
                    body: MetadataRequest::Join(self.copies.bases.push(&self.copies.encoded, to)),
                });
            }
        }
        if now >= self.next_compare {
            self.next_compare = now + COMPARE_PERIOD;
            if let Some(to) = self.peers.begin_compare(mine, now) {
                out.push(MetadataEffect::Request {
                    to,
                    round,
                    body: MetadataRequest::Compare(mine),
                });
            }
        }
    }
}

/// Most requests of one peer that wait for the disk. Each holds a state, and they keep coming while
/// the store has failed.
const WAITING_COUNT_MAX: usize = 8;
/// Time between two fingerprint exchanges with a peer. They only catch changes that were lost,
/// because every change is also sent at once.
const COMPARE_PERIOD: Duration = Duration::from_secs(1);
