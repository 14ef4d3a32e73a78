//! Failure detection: one direct probe per period, then probes through other members, then
//! suspicion (SWIM §3.1).
//!
//! ```text
//!    n1                       helpers (three at random)               n3
//!    |---- Ping ------------------------------------------------------>|
//!    |     no Ack within the probe timeout                             |
//!    |---- PingRequest ---------->|---- Ping ------------------------->|
//!    |<--- Nack ------------------|     if n3 is still silent          |
//!    |<--- Ack -------------------|<--- Ack ---------------------------|
//!    |     no Ack on any path by the end of the period: suspect n3
//! ```
//!
//! The helpers tell a dead member from a bad link to it. The `Nack` is Lifeguard's addition
//! (§IV-A). It means "I am here, but n3 does not respond to me either". If not even the nacks
//! arrive, the fault is probably n1's own, so n1 doubts its own health and slows its probes down.
//!
//! `crate::probe` keeps the probes in flight.
//! Invariant: a node that slept past several periods probes once, not in a burst.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::Gossip;
use crate::member::Liveness;
use crate::message::Body;
use crate::output::Output;
use crate::probe::{Acked, Probe, Relay, nack_after};

/// A request of `origin` to probe `target` for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProbeRequest {
    pub(super) origin: NodeId,
    pub(super) origin_sequence: u32,
    pub(super) target: NodeId,
}

impl Gossip {
    /// Probes the next member, once per period.
    pub(super) fn probe_next(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.timers.probe > now {
            return;
        }
        self.timers.probe = now + self.health.scale(self.config.probe_period);

        // The roster is ordered by id, so this list can be searched.
        let members = self.roster.iter().map(|record| record.claim.node);
        let candidates: Vec<_> = members.filter(|node| self.can_probe(*node)).collect();
        let is_candidate = |node| candidates.binary_search(&node).is_ok();
        if let Some(target) = self.probes.next(&mut self.rng, is_candidate) {
            self.probe(now, target, out);
        }
    }

    /// Probes a member at once after a connection to it was lost, instead of waiting for its turn.
    pub(super) fn lost(&mut self, now: Instant, node: NodeId, out: &mut Vec<Output>) {
        if self.can_probe(node) && !self.own.has_left() {
            self.probe(now, node, out);
        }
    }

    /// Returns whether a member is alive or suspect, and has no probe in flight.
    fn can_probe(&self, node: NodeId) -> bool {
        self.roster.liveness(node).is_live() && !self.probes.is_probed(node)
    }

    /// Pings a member. Both timeouts are longer while this node doubts its own health.
    fn probe(&mut self, now: Instant, target: NodeId, out: &mut Vec<Output>) {
        let indirect_at = now + self.health.scale(self.config.probe_timeout);
        let end = now + self.health.scale(self.config.probe_period);
        let sequence = self.probes.begin(target, now, indirect_at, end);
        if let Some(record) = self.roster.find_mut(target) {
            record.lateness.pinged(now, sequence);
        }
        self.send(target, &Body::Ping { sequence }, out);
    }

    /// Handles the timeouts of probes.
    pub(super) fn expire_probes(&mut self, now: Instant, out: &mut Vec<Output>) {
        // As a helper: tell the node that asked that its target is silent.
        for relay in self.probes.due_nacks(now) {
            self.send(relay.origin, &Body::Nack { sequence: relay.origin_sequence }, out);
        }

        // The direct ping has had no ack. Try through other members.
        for (sequence, target) in self.probes.due_for_indirect(now) {
            let helpers = self.roster.choose(&mut self.rng, self.config.indirect_count, |claim| {
                claim.state == Liveness::Alive && claim.node != target
            });
            self.probes.note_indirect(sequence, &helpers);
            for helper in helpers {
                self.send(helper, &Body::PingRequest { sequence, target }, out);
            }
        }

        // No ack has come on any path.
        for probe in self.probes.failed(now) {
            self.health.worsen(self.own_fault_in(&probe));
            self.suspect(now, probe.target, out);
        }
    }

    /// Returns how much a failed probe counts against this node's own health: one for each helper
    /// that has not even sent a nack. If all have, the fault is the target's alone.
    fn own_fault_in(&self, probe: &Probe) -> u32 {
        if !self.config.lifeguard.nack || probe.helpers.is_empty() {
            return 1;
        }
        probe.helpers.values().filter(|has_nacked| !**has_nacked).count() as u32
    }

    /// Handles an ack: ends the probe, or passes the ack on to the node that asked for it.
    pub(super) fn on_ack(
        &mut self,
        now: Instant,
        from: NodeId,
        sequence: u32,
        out: &mut Vec<Output>,
    ) {
        if let Some(record) = self.roster.find_mut(from) {
            record.lateness.acked(now, sequence, record.shortest_trip);
        }
        match self.probes.ack(from, sequence) {
            Acked::Own(begun) => {
                self.health.improve();
                if let Some(begun) = begun {
                    self.roster.on_response(from, now.since(begun));
                }
            }
            Acked::Relayed(relay) => {
                self.send(relay.origin, &Body::Ack { sequence: relay.origin_sequence }, out)
            }
            Acked::Nothing => {}
        }
    }

    /// Acts as a helper: pings a member for another node. The ping gets a sequence number of this
    /// node, and the ack is passed on under that of the origin.
    pub(super) fn probe_for(&mut self, now: Instant, request: ProbeRequest, out: &mut Vec<Output>) {
        let ProbeRequest { origin, origin_sequence, target } = request;
        if target == self.own.node() {
            return self.send(origin, &Body::Ack { sequence: origin_sequence }, out);
        }
        let nack_at =
            self.config.lifeguard.nack.then(|| now + nack_after(self.config.probe_timeout));
        let relay =
            Relay { origin, origin_sequence, target, nack_at, end: now + self.config.probe_period };
        match self.probes.relay(relay) {
            Some(sequence) => self.send(target, &Body::Ping { sequence }, out),
            None => self.dropped.relays += 1,
        }
    }
}
