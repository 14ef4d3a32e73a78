//! The bookkeeping of probes: which member to probe next, and the probes in flight for this node
//! and for others. `gossip/probing.rs` sends their messages.
//!
//! ```text
//!             no ack within                 no ack by the
//!   begin     the probe timeout             end of the period
//!  ------> Direct ------------> Indirect ---------------------> failed
//!             |                    |
//!             +--------------------+---> an ack, direct or through a helper: succeeded
//! ```
//!
//! Members are probed round robin, in an order that is shuffled for each round (SWIM §4.3). With a
//! random choice in each period, a dead member could go unprobed for any length of time.
//!
//! Invariants: a new member joins the round at a random place; one probe per target at a time; only
//! the target and the helpers can respond to a probe; at most `RELAYS_COUNT_MAX` probes for others.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use crate::random;

/// One probe of this node.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) target: NodeId,
    begun: Instant,
    stage: ProbeStage,
    /// Without an ack by this time the probe has failed.
    pub(crate) end: Instant,
    /// Members asked to probe too, and whether each sent a nack, which proves that it is reachable.
    pub(crate) helpers: BTreeMap<NodeId, bool>,
}

#[derive(Clone, Copy, Debug)]
enum ProbeStage {
    /// Only the target was pinged. Helpers are asked if it has not responded by `until`.
    Direct { until: Instant },
    /// Helpers were asked to ping it, too.
    Indirect,
}

/// One probe on behalf of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Relay {
    pub(crate) origin: NodeId,
    pub(crate) origin_sequence: u32,
    pub(crate) target: NodeId,
    /// When to send a nack; `None` once it was sent.
    pub(crate) nack_at: Option<Instant>,
    /// Until when an ack is passed on.
    pub(crate) end: Instant,
}

/// The probe that an ack belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Acked {
    /// A probe of this node, which succeeded. Holds its start if the ack came directly, so that the
    /// time taken is a round trip.
    Own(Option<Instant>),
    /// A probe on behalf of another node.
    Relayed(Relay),
    /// No open probe.
    Nothing,
}

/// The round of members and all open probes.
#[derive(Debug)]
pub(crate) struct Probes {
    /// This node's probes, by the sequence number that their acks repeat.
    own: BTreeMap<u32, Probe>,
    /// The probes in which this node is a helper, by the sequence number of its own ping.
    relays: BTreeMap<u32, Relay>,
    /// Members to probe before the round continues.
    first: VecDeque<NodeId>,
    /// All members in random order. Each round goes through them once.
    round: Vec<NodeId>,
    /// Position of the next member in `round`.
    place: usize,
    sequence: u32,
}

impl Probes {
    pub(crate) const fn new(sequence: u32) -> Self {
        Self {
            own: BTreeMap::new(),
            relays: BTreeMap::new(),
            first: VecDeque::new(),
            round: Vec::new(),
            place: 0,
            sequence,
        }
    }

    /// Adds a member at a random place of the round.
    pub(crate) fn join(&mut self, rng: &mut ChaCha8Rng, node: NodeId) {
        let place = random::below(rng, self.round.len() + 1);
        self.round.insert(place, node);
        // Keep pointing at the member that was next.
        self.place += usize::from(place < self.place);
    }

    /// Drops a member and its probe.
    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Some(place) = self.round.iter().position(|other| *other == node) {
            self.round.remove(place);
            self.place -= usize::from(place < self.place);
        }
        self.first.retain(|other| *other != node);
        self.own.retain(|_, probe| probe.target != node);
    }

    /// Schedules a member to be probed before the others.
    pub(crate) fn hurry(&mut self, node: NodeId) {
        if !self.first.contains(&node) {
            self.first.push_back(node);
        }
    }

    /// Returns the next member to probe among the `live` ones. A finished round starts again in
    /// another order.
    pub(crate) fn next(
        &mut self,
        rng: &mut ChaCha8Rng,
        live: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        while let Some(node) = self.first.pop_front() {
            if live(node) {
                return Some(node);
            }
        }
        for _ in 0..self.round.len() {
            if self.place >= self.round.len() {
                let count = self.round.len();
                random::choose(rng, &mut self.round, count);
                self.place = 0;
            }
            self.place += 1;
            let node = self.round[self.place - 1];
            if live(node) {
                return Some(node);
            }
        }
        None
    }

    pub(crate) fn is_probed(&self, target: NodeId) -> bool {
        self.own.values().any(|probe| probe.target == target)
    }

    /// Returns a sequence number that no open probe has.
    pub(crate) const fn next_sequence(&mut self) -> u32 {
        self.sequence = self.sequence.wrapping_add(1);
        self.sequence
    }

    /// Begins a probe; returns its sequence number.
    pub(crate) fn begin(
        &mut self,
        target: NodeId,
        begun: Instant,
        indirect_at: Instant,
        end: Instant,
    ) -> u32 {
        let sequence = self.next_sequence();
        let stage = ProbeStage::Direct { until: indirect_at };
        self.own.insert(sequence, Probe { target, begun, stage, end, helpers: BTreeMap::new() });
        sequence
    }

    /// Begins a probe on behalf of another node; returns its sequence number, or `None` if too many
    /// are open.
    pub(crate) fn relay(&mut self, relay: Relay) -> Option<u32> {
        if self.relays.len() >= RELAYS_COUNT_MAX {
            return None;
        }
        let sequence = self.next_sequence();
        self.relays.insert(sequence, relay);
        Some(sequence)
    }

    /// Ends the probe that an ack from this member belongs to.
    pub(crate) fn ack(&mut self, from: NodeId, sequence: u32) -> Acked {
        let is_requested =
            |probe: &Probe| probe.target == from || probe.helpers.contains_key(&from);
        if let Some(probe) = self.own.get(&sequence).filter(|probe| is_requested(probe)) {
            let begun = (probe.target == from).then_some(probe.begun);
            self.own.remove(&sequence);
            return Acked::Own(begun);
        }
        match self.relays.get(&sequence).copied().filter(|relay| relay.target == from) {
            Some(relay) => {
                self.relays.remove(&sequence);
                Acked::Relayed(relay)
            }
            None => Acked::Nothing,
        }
    }

    /// Notes that a member that was asked to help is reachable.
    pub(crate) fn nack(&mut self, from: NodeId, sequence: u32) {
        if let Some(has_nacked) =
            self.own.get_mut(&sequence).and_then(|probe| probe.helpers.get_mut(&from))
        {
            *has_nacked = true;
        }
    }

    /// Returns the probes for which other members must be asked now, each once.
    pub(crate) fn due_for_indirect(&mut self, now: Instant) -> Vec<(u32, NodeId)> {
        let mut due = Vec::new();
        for (sequence, probe) in &mut self.own {
            if matches!(probe.stage, ProbeStage::Direct { until } if until <= now) {
                probe.stage = ProbeStage::Indirect;
                due.push((*sequence, probe.target));
            }
        }
        due
    }

    /// Records which members were asked to probe too.
    pub(crate) fn note_indirect(&mut self, sequence: u32, others: &[NodeId]) {
        if let Some(probe) = self.own.get_mut(&sequence) {
            probe.helpers = others.iter().map(|other| (*other, false)).collect();
        }
    }

    /// Removes and returns the probes that failed.
    pub(crate) fn failed(&mut self, now: Instant) -> Vec<Probe> {
        self.own.extract_if(.., |_, probe| probe.end <= now).map(|(_, probe)| probe).collect()
    }

    /// Returns the nacks that are due, each once, and drops expired probes made on behalf of
    /// others.
    pub(crate) fn due_nacks(&mut self, now: Instant) -> Vec<Relay> {
        self.relays.retain(|_, relay| relay.end > now);
        let mut due = Vec::new();
        for relay in self.relays.values_mut() {
            if relay.nack_at.take_if(|at| *at <= now).is_some() {
                due.push(*relay);
            }
        }
        due
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let own = self.own.values().map(|probe| match probe.stage {
            ProbeStage::Direct { until } => until,
            ProbeStage::Indirect => probe.end,
        });
        let relays = self.relays.values().map(|relay| relay.nack_at.unwrap_or(relay.end));
        own.chain(relays).min()
    }
}

/// Returns when to send a nack: after 80 % of the probe timeout (Lifeguard §IV-A).
pub(crate) fn nack_after(probe_timeout: Duration) -> Duration {
    probe_timeout.mul_f64(0.8)
}

/// Most open probes on behalf of others. Each member asks for at most k at a time and picks helpers
/// at random, so chance alone never brings this many.
const RELAYS_COUNT_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand_core::SeedableRng;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn probes(count: u64) -> (Probes, ChaCha8Rng) {
        let mut rng = ChaCha8Rng::from_seed([7; 32]);
        let mut probes = Probes::new(0);
        for node in 0..count {
            probes.join(&mut rng, NodeId(node));
        }
        (probes, rng)
    }

    #[test]
    fn in_each_round_every_member_is_probed_once_in_another_order() {
        let (mut probes, mut rng) = probes(20);
        probes.next(&mut rng, |_| true);
        probes.place = 20;
        let mut round =
            || (0..20).filter_map(|_| probes.next(&mut rng, |_| true)).collect::<Vec<_>>();
        let one = round();
        let other = round();
        assert_eq!(one.iter().collect::<BTreeSet<_>>().len(), 20);
        assert_eq!(other.iter().collect::<BTreeSet<_>>().len(), 20);
        assert_ne!(one, other);
    }

    #[test]
    fn a_member_that_joins_does_not_shift_the_round() {
        let (mut probes, mut rng) = probes(10);
        let mut seen: Vec<_> = (0..5).filter_map(|_| probes.next(&mut rng, |_| true)).collect();
        for node in 10..15 {
            probes.join(&mut rng, NodeId(node));
        }
        let rest = probes.round.len() - probes.place;
        seen.extend((0..rest).filter_map(|_| probes.next(&mut rng, |_| true)));
        let old: Vec<_> = seen.iter().filter(|node| node.0 < 10).collect();
        assert_eq!((old.len(), old.iter().collect::<BTreeSet<_>>().len()), (10, 10));
    }

    #[test]
    fn a_dead_member_is_skipped_and_an_urgent_one_comes_first() {
        let (mut probes, mut rng) = probes(5);
        probes.hurry(NodeId(3));
        probes.hurry(NodeId(4));
        assert_eq!(probes.next(&mut rng, |node| node != NodeId(3)), Some(NodeId(4)));
        assert_eq!(probes.next(&mut rng, |_| false), None);
    }

    #[test]
    fn only_the_target_and_the_indirect_probers_can_ack() {
        let (mut probes, _) = probes(0);
        let mut begin =
            || probes.begin(NodeId(1), Instant(7), Instant(0) + SECOND / 2, Instant(0) + SECOND);
        let responded = begin();
        let sequence = begin();
        assert!(matches!(probes.ack(NodeId(1), responded), Acked::Own(Some(Instant(7)))));
        assert!(matches!(probes.ack(NodeId(2), sequence), Acked::Nothing));
        assert_eq!(probes.due_for_indirect(Instant(500_000)), [(sequence, NodeId(1))]);
        assert_eq!(probes.due_for_indirect(Instant(500_000)), []);
        probes.note_indirect(sequence, &[NodeId(2)]);
        assert!(matches!(probes.ack(NodeId(2), sequence), Acked::Own(None)));
        assert!(matches!(probes.ack(NodeId(1), sequence), Acked::Nothing));
    }

    #[test]
    fn a_round_trip_beyond_the_probe_timeout_is_measured() {
        let mut probes = Probes::new(0);
        let sequence =
            probes.begin(NodeId(1), Instant(7), Instant(0) + SECOND / 2, Instant(0) + SECOND);
        assert_eq!(probes.due_for_indirect(Instant(500_000)), [(sequence, NodeId(1))]);
        assert!(matches!(probes.ack(NodeId(1), sequence), Acked::Own(Some(Instant(7)))));
    }

    #[test]
    fn a_failed_probe_lists_which_helpers_sent_a_nack() {
        let (mut probes, _) = probes(0);
        let sequence = probes.begin(NodeId(1), Instant(0), Instant(0), Instant(0) + SECOND);
        probes.due_for_indirect(Instant(0));
        probes.note_indirect(sequence, &[NodeId(2), NodeId(3)]);
        probes.nack(NodeId(3), sequence);
        probes.nack(NodeId(4), sequence);
        assert!(probes.failed(Instant(999_999)).is_empty());
        let failed = probes.failed(Instant(1_000_000));
        assert_eq!(failed[0].helpers, BTreeMap::from([(NodeId(2), false), (NodeId(3), true)]));
    }

    #[test]
    fn probes_for_others_are_bounded_expire_and_send_one_nack() {
        let (mut probes, _) = probes(0);
        let relay = Relay {
            origin: NodeId(1),
            origin_sequence: 5,
            target: NodeId(2),
            nack_at: Some(Instant(400_000)),
            end: Instant(1_000_000),
        };
        let count = (0..RELAYS_COUNT_MAX + 9).filter(|_| probes.relay(relay).is_some()).count();
        assert_eq!(count, RELAYS_COUNT_MAX);
        assert_eq!(probes.due_nacks(Instant(400_000)).len(), RELAYS_COUNT_MAX);
        assert!(probes.due_nacks(Instant(400_000)).is_empty());
        assert!(
            matches!(probes.ack(NodeId(2), 1), Acked::Relayed(relay) if relay.origin_sequence == 5)
        );
        assert!(matches!(probes.ack(NodeId(1), 2), Acked::Nothing));
        probes.due_nacks(Instant(1_000_000));
        assert_eq!(probes.next_deadline(), None);
    }
}
