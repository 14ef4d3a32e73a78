//! Hinted handoff: two of three primaries fail, a fallback holds a write for them, and they get it
//! when they return.
//!
//! Rules: with one primary left, a sloppy write succeeds, and its response says how many acks came
//! from fallbacks. Long after the faults, no node keeps a hint or a pending handoff. Every primary
//! then holds the write, byte for byte, although no client has read the key.
//! Source: Dynamo §4.6. Units: virtual time.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Operate, QuorumMode, Status,
};
use shoal_protocol::object::{Digest, Operation};
use shoal_protocol::peer::PeerResponse;

use super::Sim;
use super::faults::Act;
use super::scenario::COLLECTION;

impl Sim {
    /// Plays the scene of the Dynamo paper on a key of its own, and checks the rules.
    pub(super) fn demand_handoff(&mut self) {
        self.calm();
        if !self.wait_until_serving() {
            return;
        }

        self.admin.forget_session();
        let Some(info) = self.demand_keyspace(0) else { return };
        let place = Place { keyspace: info.id, collection: COLLECTION.into(), key: "key".into() };
        // Until then all nodes have heard of the keyspace. Hints that are left from earlier faults
        // would take the space of new ones.
        self.run_for(Duration::from_secs(5));
        if !self.await_handoff() {
            return;
        }

        let held = self.held(&place);
        let [(alive, _), dead @ ..] = &held[..] else { return };
        let alive = *alive;
        let primaries_count = held.len();
        for (node, _) in dead {
            self.world.act(Act::Lose(*node));
        }
        self.run_for(TOGETHER_MAX);

        self.admin.forget_session();
        let operation = Operation::CounterAdd { by: 1 };
        let quorum = Some(QuorumMode::Sloppy);
        let operate = Operate {
            place: place.clone(),
            operation,
            context: None,
            w: None,
            quorum,
            level: None,
            is_lifetime_new: false,
        };
        match self.insist(alive, &ClientRequest::Data(DataRequest::Operate(operate))) {
            Some(Ok(ClientResponse::Written(written)))
                if (written.acks, written.fallbacks) == (2, 1) =>
            {
                self.world.count("stood in");
            }
            response => {
                let text = format!("with one primary of three a sloppy write returns {response:?}");
                self.world.find("handoff", text);
            }
        }

        self.calm();
        if self.wait_until_serving() && self.await_handoff() {
            self.compare_held(&place, primaries_count);
        }
    }

    /// Waits until no node has hints or pending handoffs left for another one.
    pub(super) fn await_handoff(&mut self) -> bool {
        let is_through = |status: Status| {
            let of_others =
                status.metrics.iter().filter(|(name, _)| OF_OTHERS.contains(&name.as_str()));
            of_others.map(|(_, metric)| metric).sum::<u64>() == 0
        };
        let until = self.world.now + HANDOFF_MAX;
        while !self
            .world
            .survivors()
            .into_iter()
            .all(|node| self.world.status(node).is_some_and(is_through))
        {
            if self.world.now > until {
                self.world.find(
                    "handoff",
                    "nodes still have hints or pending handoffs, long after the faults stopped",
                );
                return false;
            }
            self.run_for(Duration::from_millis(100));
        }
        true
    }

    pub(super) fn compare_held(&mut self, place: &Place, primaries_count: usize) {
        let held = self.held(place);
        if held.len() != primaries_count || held.windows(2).any(|pair| pair[0].1 != pair[1].1) {
            self.world.find(
                "handoff",
                format!("the primaries of {place:?} do not hold the same: {held:?}"),
            );
        }
    }

    /// Returns the primaries of a place, with the digest of the object that each holds.
    pub(super) fn held(&mut self, place: &Place) -> Vec<(usize, Digest)> {
        let requests: Vec<_> =
            (0..self.world.nodes()).map(|node| (node, self.world.probe(node, place))).collect();
        self.run_for(Duration::from_secs(2));
        let responses = requests
            .into_iter()
            .filter_map(|(node, request)| Some((node, self.world.probed(request)?)));
        let states = responses.filter_map(|(node, response)| match response {
            PeerResponse::State { digest, .. } => Some((node, digest)),
            _ => None,
        });
        states.collect()
    }
}

/// The metrics that count a node's hints and pending handoffs.
const OF_OTHERS: [&str; 3] = ["hints_pending", "hints_bytes", "pending_handoffs"];
/// Time after which the other three nodes know that two of five have failed, on any network.
const TOGETHER_MAX: Duration = Duration::from_secs(8);
/// Time after the last fault in which all hints must be handed off.
const HANDOFF_MAX: Duration = Duration::from_secs(60);
