//! Counts for metrics: how long requests took, and how each replica responded.
//!
//! Shape: counts since the process began, with one entry for each node that was ever asked. Units:
//! `Duration`, in buckets whose bounds double from 250 µs to 8 s.
//! Invariants: a replica request is counted once: as served, refused, late or lost. Watches and
//! scans are not timed, because a watch waits on purpose, and pages differ in size.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::sorted::SortedMap;

use crate::quorum::op::Op;
use crate::quorum::step::StepCounters;

#[derive(Clone, Debug, Default)]
pub struct CoordinatorMetrics {
    /// From the start of a read to its quorum.
    pub reads: Times,
    /// From the start of a write to its quorum.
    pub writes: Times,
    /// Counts that operations add while they run.
    pub noted: StepCounters,
    /// How each node responded, this one included.
    pub replicas: SortedMap<NodeId, ReplicaMetrics>,
}

/// How a replica responded.
#[derive(Clone, Debug, Default)]
pub struct ReplicaMetrics {
    /// Time from a replica request to its response.
    pub responses: Times,
    /// Requests that the replica refused, because of another view, overload, a full disk or failed
    /// storage.
    pub refused: u64,
    /// Replica requests without a response at the deadline of the request.
    pub late: u64,
    /// Replica requests without a response when the connection ended.
    pub lost: u64,
}

impl CoordinatorMetrics {
    /// Counts a successful request.
    pub(super) fn reached(&mut self, op: &Op, took: Duration) {
        match op {
            Op::Read(_) => self.reads.note(took),
            Op::Write(_) => self.writes.note(took),
            Op::Proposing(proposing) if proposing.waits_for_turn() => {}
            Op::Proposing(proposing) if proposing.is_write() => self.writes.note(took),
            Op::Proposing(_) => self.reads.note(took),
            Op::Scan(_) | Op::Watch(_) | Op::Changes(_) | Op::Gather(_) => {}
        }
    }

    /// Counts a response of a replica.
    pub(super) fn on_response(&mut self, from: NodeId, response: &PeerResponse, took: Duration) {
        let is_one_object = matches!(
            response,
            PeerResponse::State { .. }
                | PeerResponse::Same
                | PeerResponse::Applied(_)
                | PeerResponse::Minted { .. }
                | PeerResponse::Bound { .. }
        );
        if is_one_object {
            self.of(from).responses.note(took);
        } else if matches!(response, PeerResponse::Refused(_)) {
            self.of(from).refused += 1;
        }
    }

    pub(super) fn of(&mut self, replica: NodeId) -> &mut ReplicaMetrics {
        self.replicas.or_default(&replica)
    }
}

/// A histogram of durations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    counts: [u64; BOUNDS_COUNT + 1],
    sum: Duration,
}

impl Times {
    fn note(&mut self, took: Duration) {
        let bucket = (0..BOUNDS_COUNT).take_while(|bucket| took > bound(*bucket)).count();
        self.counts[bucket] += 1;
        self.sum += took;
    }

    /// Returns the sum of all durations.
    #[must_use]
    pub const fn sum(&self) -> Duration {
        self.sum
    }

    /// Returns the upper bound of each bucket and the number of durations in it. The last bucket
    /// has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let bounds = (0..BOUNDS_COUNT).map(|bucket| Some(bound(bucket))).chain([None]);
        bounds.zip(self.counts)
    }
}

const fn bound(bucket: usize) -> Duration {
    Duration::from_micros(250 << bucket)
}

/// Buckets with an upper bound. The last bound is 8.2 s; few requests take longer.
const BOUNDS_COUNT: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_the_first_bucket_whose_bound_it_does_not_exceed() {
        let mut times = Times::default();
        let noted = [0, 250, 251, 8_192_000, 8_192_001].map(Duration::from_micros);
        for took in noted {
            times.note(took);
        }
        let filled: Vec<_> = times.buckets().filter(|(_, count)| *count > 0).collect();
        let bounds = [250, 500, 8_192_000].map(|us| Some(Duration::from_micros(us)));
        assert_eq!(filled, [(bounds[0], 2), (bounds[1], 1), (bounds[2], 1), (None, 1)]);
        assert_eq!(times.sum(), noted.iter().sum::<Duration>());
    }
}
