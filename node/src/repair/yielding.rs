//! Lets exchanges give way to clients.
//!
//! Shape: while this node serves clients, an exchange compares few partitions at a time, in short pages. After each step it
//! pauses for as long as the step has worked. That time is measured: the duration of the request, less the round trip to its node. So it
//! includes the processor and the disk of both sides, and the pauses grow when either side is busy.
//! Source: docs/design/repair.md#giving-way-to-clients.
//! Invariant: without clients, only the configured rates limit an exchange.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

/// How much an exchange may do at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stride {
    /// Partitions that are compared at a time.
    pub(super) descents_max: usize,
    /// Rows in a page. It is written in one transaction.
    pub(super) rows_max: u32,
}

#[derive(Debug, Default)]
pub(super) struct Yielding {
    /// When the current span began, and the number of clients' requests until then.
    span: (Instant, u64),
    has_clients: bool,
    /// The shortest duration of a request to each node.
    trips: BTreeMap<NodeId, Duration>,
    paused_until: Instant,
}

impl Yielding {
    /// Takes the number of requests that this node has served for clients since it started.
    pub(super) fn count_requests(&mut self, now: Instant, count: u64) {
        let (began, count_before) = self.span;
        let lasted = now.since(began);
        if lasted >= SPAN {
            self.has_clients = (count - count_before) as f64 >= REQUESTS_PER_S_MIN * lasted.as_secs_f64();
            self.span = (now, count);
        }
    }

    /// Notes that `node` has done a step of an exchange, which was requested `took` ago.
    pub(super) fn stepped(&mut self, now: Instant, node: NodeId, took: Duration) {
        let trip = self.trips.entry(node).or_insert(took);
        *trip = took.min(*trip);
        if self.has_clients {
            self.paused_until = self.paused_until.max(now + (took - *trip).min(PAUSE_MAX));
        }
    }

    /// Forgets the round trip to a node, which may come back at another place.
    pub(super) fn lose(&mut self, node: NodeId) {
        self.trips.remove(&node);
    }

    /// Returns when the next step may begin.
    pub(super) const fn ready_at(&self) -> Instant {
        self.paused_until
    }

    /// Returns the stride of an exchange with `peer`. A far peer gets more descents, because they mostly wait for the network.
    pub(super) fn stride(&self, peer: NodeId) -> Stride {
        if !self.has_clients {
            return Stride::FULL;
        }
        let trips_count = self.trips.get(&peer).map_or(0, |trip| trip.div_duration_f32(TRIP_PER_DESCENT) as usize);
        Stride { descents_max: (1 + trips_count).min(Stride::FULL.descents_max), rows_max: SHORT_ROWS_MAX }
    }
}

impl Stride {
    /// Guess: enough descents that their round trips overlap, and few enough for the memory that their trees and lists take.
    pub(super) const FULL: Self = Self { descents_max: 8, rows_max: 4_096 };
}

impl Default for Stride {
    fn default() -> Self {
        Self::FULL
    }
}

/// The shortest time over which requests are counted.
const SPAN: Duration = Duration::from_millis(250);
/// With fewer requests a node counts as idle. Guess: few of them would meet a step of an exchange.
const REQUESTS_PER_S_MIN: f64 = 200.0;
/// Rows in a page while there are clients. Guess: both sides handle them within a millisecond.
const SHORT_ROWS_MAX: u32 = 512;
/// For each round trip of this length, one more descent runs.
const TRIP_PER_DESCENT: Duration = Duration::from_millis(10);
/// The longest pause. A step can also be slow because it has waited for a flush.
const PAUSE_MAX: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Lets two steps end after one second with `requests_count` requests. Returns the pause and the stride.
    fn after(requests_count: u64, steps_ms: [u64; 2]) -> (Duration, Stride) {
        let (mut yielding, now) = (Yielding::default(), Instant::default() + ms(1_000));
        yielding.count_requests(now, requests_count);
        steps_ms.into_iter().for_each(|took| yielding.stepped(now, PEER, ms(took)));
        (yielding.ready_at().since(now), yielding.stride(PEER))
    }

    #[test]
    fn an_exchange_pauses_for_its_work_only_while_there_are_clients() {
        assert_eq!(after(10, [1, 31]), (Duration::ZERO, Stride::FULL));
        assert_eq!(after(1_000, [1, 31]), (ms(30), Stride { descents_max: 1, rows_max: SHORT_ROWS_MAX }));
        assert_eq!(after(1_000, [1, 5_000]).0, PAUSE_MAX);
    }

    #[test]
    fn the_way_to_a_far_peer_is_no_work() {
        assert_eq!(after(1_000, [80, 85]), (ms(5), Stride { descents_max: 8, rows_max: SHORT_ROWS_MAX }));
    }
}
