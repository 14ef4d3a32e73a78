//! Finds out whether this node is much slower than its neighbors, so that other replicas run Paxos
//! for its keys.
//!
//! A node that is slow but alive passes the failure detector, and delays every request that it
//! proposes. So once or twice a second, each node times two neighbors in its region at the same
//! moment. Comparing the two cancels what both share: the distance between zones, a busy cluster,
//! and the slowness of the node that measures. A neighbor that is late again and again is told so.
//! It then calls itself slow, and gossip spreads that.
//!
//! Source: docs/design/conditional-writes.md#slow-nodes; Huang et al. (2017), "Gray failure".
//!
//! # Invariants
//!
//! - Only the node itself says that it is slow. If each node judged for itself, they would choose
//!   different proposers for a key, which would compete.
//! - Safety does not depend on the verdict. A wrong one moves proposers, which costs each of their
//!   keys one more round trip.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct SlowNodes {
    /// The two neighbors that this node times, if it has so many.
    neighbors: Option<[Neighbor; 2]>,
    /// The number of the latest measurement, and when it began.
    number: u64,
    began: Instant,
    next_at: Instant,
    /// Until when this node counts as slow itself.
    slow_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Neighbor {
    node: NodeId,
    /// Its response to the latest measurement.
    timing: Option<Timing>,
    /// One bit for each measurement, the latest lowest: whether it was late.
    late_bits: u16,
    is_slow: bool,
}

#[derive(Clone, Copy, Debug)]
struct Timing {
    /// This includes the link and the wait for the neighbor's processor.
    round_trip: Duration,
    /// The time of its disk for a sync, if it had one lately.
    sync: Option<Duration>,
}

/// A request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimingRequest {
    pub(crate) to: NodeId,
    pub(crate) number: u64,
    /// The verdict about the receiver.
    pub(crate) is_slow: bool,
}

impl SlowNodes {
    /// Returns when `measure` must be called next.
    pub(crate) const fn next_deadline(&self) -> Instant {
        self.next_at
    }

    /// Judges the last measurement, and begins the next one with these neighbors.
    pub(crate) fn measure(
        &mut self,
        now: Instant,
        nodes: Option<[NodeId; 2]>,
        random: u32,
    ) -> Vec<TimingRequest> {
        if let Some([one, other]) = &mut self.neighbors {
            let timings = [one.timing.take(), other.timing.take()];
            one.judge(timings[0], timings[1]);
            other.judge(timings[1], timings[0]);
        }

        // A neighbor that stays keeps its history.
        let known = self.neighbors.into_iter().flatten();
        let neighbor = |node| {
            let new = Neighbor { node, timing: None, late_bits: 0, is_slow: false };
            known.clone().find(|known| known.node == node).unwrap_or(new)
        };
        self.neighbors = nodes.map(|nodes| nodes.map(neighbor));
        self.number += 1;
        self.began = now;
        // A fixed period could always meet a throttled node in the short part of its cycle in which
        // it runs.
        self.next_at = now + PERIOD_MAX / 2 + PERIOD_MAX / 2 * (random % 1_000) / 1_000;

        let request = |neighbor: &Neighbor| TimingRequest {
            to: neighbor.node,
            number: self.number,
            is_slow: neighbor.is_slow,
        };
        self.neighbors.iter().flatten().map(request).collect()
    }

    /// Takes a neighbor's response to the measurement with this number.
    pub(crate) fn on_response(
        &mut self,
        now: Instant,
        from: NodeId,
        number: u64,
        sync: Option<Duration>,
    ) {
        let neighbor = self.neighbors.iter_mut().flatten().find(|neighbor| neighbor.node == from);
        if let Some(neighbor) = neighbor.filter(|_| number == self.number) {
            neighbor.timing = Some(Timing { round_trip: now.since(self.began), sync });
        }
    }

    /// Notes that a neighbor finds this node slow.
    pub(crate) fn on_complaint(&mut self, now: Instant) {
        self.slow_until = now + COMPLAINT_LASTS;
    }

    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        now < self.slow_until
    }
}

impl Neighbor {
    /// Counts one measurement. Without a response of the other neighbor, it shows nothing.
    fn judge(&mut self, own: Option<Timing>, other: Option<Timing>) {
        let Some(other) = other else { return };
        let is_late = own.is_none_or(|own| {
            let syncs = own.sync.zip(other.sync);
            is_much_longer(own.round_trip, other.round_trip)
                || syncs.is_some_and(|(own, other)| is_much_longer(own, other))
        });
        self.late_bits = (self.late_bits << 1) | u16::from(is_late);

        // A node becomes slow sooner than it recovers, so that the verdict does not flap.
        let late_among = |count: u32| (self.late_bits & ((1 << count) - 1)).count_ones();
        self.is_slow = if self.is_slow { late_among(10) >= 2 } else { late_among(5) >= 4 };
    }
}

fn is_much_longer(one: Duration, other: Duration) -> bool {
    one > 2 * other + MARGIN
}

/// Longest time between two measurements. Four of them find a slow node.
pub(crate) const PERIOD_MAX: Duration = Duration::from_secs(1);
/// A smaller difference costs a proposer less than the change to another one. It is also above the
/// differences between the zones of a region.
const MARGIN: Duration = Duration::from_millis(10);
/// A complaint is repeated with each measurement, so this outlasts a few late requests.
const COMPLAINT_LASTS: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdict about the first neighbor after each measurement. A measurement has the
    /// round trip and the sync of each neighbor, in ms.
    fn verdicts(measurements: impl IntoIterator<Item = [(u64, Option<u64>); 2]>) -> Vec<bool> {
        let nodes = [NodeId(2), NodeId(3)];
        let mut detector = SlowNodes::default();
        let mut now = Instant(0);
        let mut number = detector.measure(now, Some(nodes), 0)[0].number;
        let mut verdicts = Vec::new();
        for timings in measurements {
            for (node, (trip_ms, sync_ms)) in nodes.into_iter().zip(timings) {
                let at = now + Duration::from_millis(trip_ms);
                detector.on_response(at, node, number, sync_ms.map(Duration::from_millis));
            }
            now = detector.next_deadline();
            let request = detector.measure(now, Some(nodes), 0)[0];
            number = request.number;
            verdicts.push(request.is_slow);
        }
        verdicts
    }

    const QUICK: (u64, Option<u64>) = (1, Some(2));
    const LATE: (u64, Option<u64>) = (100, Some(2));

    #[test]
    fn a_late_link_and_a_slow_disk_are_found_after_four_measurements() {
        for slow in [LATE, (1, Some(100))] {
            assert_eq!(verdicts([[slow, QUICK]; 4]), [false, false, false, true]);
        }
    }

    #[test]
    fn what_both_neighbors_share_is_no_slowness_and_neither_is_a_disk_beside_an_idle_one() {
        for timings in [[LATE, LATE], [(1, Some(100)), (1, None)]] {
            assert!(!verdicts([timings; 20]).contains(&true));
        }
    }

    #[test]
    fn a_node_that_is_late_every_other_time_keeps_its_verdict() {
        let wavering = || [[QUICK, QUICK], [LATE, QUICK]].into_iter().cycle().take(40);
        assert!(!verdicts(wavering()).contains(&true));

        let history = [[LATE, QUICK]; 4].into_iter().chain(wavering()).chain([[QUICK, QUICK]; 10]);
        let mut changes = verdicts(history);
        changes.dedup();
        assert_eq!(changes, [false, true, false]);
    }
}
