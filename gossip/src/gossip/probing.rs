//! Failure detection: one direct probe per period, then probes through other members, then
//! suspicion.
//!
//! Source: SWIM §3.1, §4.1; Lifeguard §IV-A. Invariant: a node that slept past several periods
//! probes once, not in a burst.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::Gossip;
use crate::member::Liveness;
use crate::message::Body;
use crate::output::Output;
use crate::probe::{Acked, Relay, nack_after};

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
        let live = |node| self.roster.liveness(node).is_live() && !self.probes.is_probed(node);
        let live: Vec<_> =
            self.roster.iter().map(|record| record.claim.node).filter(|node| live(*node)).collect();
        let target = self.probes.next(&mut self.rng, |node| live.binary_search(&node).is_ok());
        if let Some(target) = target {
            self.probe(now, target, out);
        }
    }

    /// Probes a member at once after a connection to it was lost.
    pub(super) fn lost(&mut self, now: Instant, node: NodeId, out: &mut Vec<Output>) {
        if self.roster.liveness(node).is_live()
            && !self.probes.is_probed(node)
            && !self.own.has_left()
        {
            self.probe(now, node, out);
        }
    }

    fn probe(&mut self, now: Instant, target: NodeId, out: &mut Vec<Output>) {
        let indirect_at = now + self.health.scale(self.config.probe_timeout);
        let end = now + self.health.scale(self.config.probe_period);
        let sequence = self.probes.begin(target, now, indirect_at, end);
        if let Some(record) = self.roster.find_mut(target) {
            record.lateness.pinged(now, sequence);
        }
        self.send(target, &Body::Ping { sequence }, out);
    }

    /// Handles timeouts: sends nacks for relayed probes, asks other members to help with those that
    /// get no ack, and suspects targets that no prober reached.
    pub(super) fn end_probes(&mut self, now: Instant, out: &mut Vec<Output>) {
        for relay in self.probes.due_nacks(now) {
            self.send(relay.origin, &Body::Nack { sequence: relay.origin_sequence }, out);
        }
        for (sequence, target) in self.probes.due_for_indirect(now) {
            let others = self.roster.choose(&mut self.rng, self.config.indirect_count, |claim| {
                claim.state == Liveness::Alive && claim.node != target
            });
            self.probes.note_indirect(sequence, &others);
            for other in others {
                self.send(other, &Body::PingRequest { sequence, target }, out);
            }
        }
        for probe in self.probes.failed(now) {
            let silent_count = probe.helpers.values().filter(|is_there| !**is_there).count() as u32;
            let counts_nacks = self.config.lifeguard.nack && !probe.helpers.is_empty();
            self.health.worsen(if counts_nacks { silent_count } else { 1 });
            self.suspect(now, probe.target, out);
        }
    }

    /// Handles an ack: ends the probe, or passes the ack on to the node that asked for it.
    pub(super) fn acked(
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

    /// Probes a member for another node, which knows the probe under its own sequence number.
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
