//! The schedule of anti-entropy: which partitions are compared with which peer, and when.
//!
//! A node compares all shared partitions with each peer once in every period, and when that peer
//! returns. Single partitions are compared earlier, on request or after a failure.
//!
//! An exchange ends with a *verdict* on each partition: its result, such as "equal now" or "failed"
//! (`PartitionVerdict`). The verdict decides whether the partition is tried again early.
//!
//! A *pull* is a request of rebalancing that this node gets all that one peer has of one partition.
//! It has no messages of its own. An ordinary exchange does it, if its verdict says that nothing is
//! left to fetch.
//!
//! A partition has *backed off* if this node has left it out of an exchange because the peer was
//! already walking it. A second walk would find the same differences. The partition is tried again
//! after a delay, as after a failure.
//!
//! Shape: each peer has a time for the next routine exchange of all shared partitions, and a set of
//! partitions that are compared earlier, because another part of the node has asked for that or
//! because they failed. The schedule also keeps the wanted pulls.
//! Units: µs of `Instant`.
//! Source: docs/design/repair.md#anti-entropy.
//! Invariants: no exchange is due with a peer that cannot be reached. A pull is done only by an
//! exchange that began after the pull was first wanted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::step::PartitionVerdict;
use crate::repair::calls::ExchangeId;
use crate::rules::Rule;

#[derive(Debug)]
pub(crate) struct Schedule {
    period: Duration,
    rng: ChaCha8Rng,
    peers: SortedMap<NodeId, PeerSchedule>,
    wanted: SortedMap<(Partition, NodeId), WantedPull>,
    /// Peers that handoff is delivering to.
    receiving_handoff: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct PeerSchedule {
    is_alive: bool,
    /// The partitions that both nodes hold.
    shared: SortedMap<Partition, Clean>,
    /// When the next routine exchange of all shared partitions is due.
    due_at: Instant,
    /// Partitions to compare before that, at `soon_at`.
    soon: BTreeSet<Partition>,
    soon_at: Instant,
    /// When the last exchange began.
    began_at: Option<Instant>,
    /// Partitions in which the peer may lack writes. They are compared at `rests_until`, or with an
    /// earlier exchange; see `Schedule::suspect`.
    suspected: BTreeSet<Partition>,
    rests_until: Instant,
    /// Failures in a row, for the exponential backoff.
    failures_count: u32,
    /// Partitions that are compared as soon as their walk with another peer has ended.
    deferred: BTreeSet<Partition>,
    /// When the peer last became reachable.
    returned_at: Instant,
    /// See `take_optional`.
    optional: BTreeSet<Partition>,
    /// How often each partition has backed off since it was last clean.
    backoffs: SortedMap<Partition, u32>,
}

/// When a partition was last equal on this node and on a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clean {
    /// When this process learned that both hold the partition.
    pub since: Instant,
    /// The end of the last successful exchange; `None` if there was none yet.
    pub at: Option<Instant>,
}

/// An exchange that rebalancing waits for.
#[derive(Clone, Copy, Debug)]
struct WantedPull {
    /// The last exchange that began before the pull was wanted. It does not count, and neither do
    /// earlier ones.
    after: u64,
    is_done: bool,
}

impl Schedule {
    pub(crate) fn new(period: Duration, seed: [u8; 32]) -> Self {
        Self {
            period,
            rng: ChaCha8Rng::from_seed(seed),
            peers: SortedMap::new(),
            wanted: SortedMap::new(),
            receiving_handoff: BTreeSet::new(),
        }
    }

    /// Forgets the exchanges of some partitions, so that the next `hold` plans one with each of
    /// their peers.
    pub(crate) fn forget(&mut self, partitions: &BTreeSet<Partition>) {
        for peer in self.peers.values_mut() {
            peer.shared.retain(|partition, _| !partitions.contains(partition));
        }
    }

    /// Sets which partitions this node shares with each peer. A newly shared one brings the routine
    /// exchange with that peer forward, because it has not been compared yet.
    pub(crate) fn hold(&mut self, now: Instant, shared: &BTreeMap<NodeId, BTreeSet<Partition>>) {
        for (node, peer) in self.peers.iter_mut() {
            let kept = shared.get(node);
            peer.shared.retain(|partition, _| kept.is_some_and(|kept| kept.contains(partition)));
        }
        for (node, partitions) in shared {
            let due_at = now + self.random_start_delay();
            let peer = self
                .peers
                .or_insert_with(*node, || PeerSchedule { due_at, ..PeerSchedule::default() });
            for partition in partitions {
                if !peer.shared.contains_key(partition) {
                    peer.shared.insert(*partition, Clean { since: now, at: None });
                    peer.due_at = peer.due_at.min(due_at);
                }
            }
        }
    }

    /// Plans an exchange of all shared partitions with a peer that can be reached again.
    pub(crate) fn peer_reachable(&mut self, now: Instant, node: NodeId) {
        let due_at = now + self.random_start_delay();
        let peer = self.peers.or_default(&node);
        peer.is_alive = true;
        peer.returned_at = now;
        peer.failures_count = 0;
        peer.due_at = peer.began_at.map_or(due_at, |began| due_at.max(began + GAP_MIN));
    }

    /// Stops exchanges with a peer that can no longer be reached.
    pub(crate) fn peer_unreachable(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.is_alive = false;
        }
    }

    /// Sets the peers that handoff is delivering to. No exchange with them begins, because it would
    /// find the differences that handoff is about to remove.
    pub(crate) fn wait_for(&mut self, receiving_handoff: BTreeSet<NodeId>) {
        self.receiving_handoff = receiving_handoff;
    }

    /// Plans an exchange of some partitions with a peer for now.
    pub(crate) fn hurry(
        &mut self,
        now: Instant,
        node: NodeId,
        partitions: impl IntoIterator<Item = Partition>,
    ) {
        let peer = self.peers.or_default(&node);
        peer.soon.extend(partitions);
        peer.soon_at = now;
        peer.failures_count = 0;
    }

    /// Plans an exchange of a partition for `at` or earlier.
    pub(crate) fn plan_by(&mut self, at: Instant, node: NodeId, partition: Partition) {
        let peer = self.peers.or_default(&node);
        peer.soon_at = if peer.soon.is_empty() { at } else { at.min(peer.soon_at) };
        peer.soon.insert(partition);
    }

    /// Plans an exchange of all shared partitions with every peer for now.
    pub(crate) fn hurry_all(&mut self, now: Instant) {
        for (partition, node, _) in self.clean().collect::<Vec<_>>() {
            self.hurry(now, node, [partition]);
        }
    }

    /// Plans an exchange of partitions in which the peer may lack writes. Clients can cause that at
    /// will, by short deadlines. So the exchange waits for a multiple of the time that the last one
    /// has taken.
    pub(crate) fn suspect(
        &mut self,
        now: Instant,
        node: NodeId,
        partitions: impl IntoIterator<Item = Partition>,
    ) {
        let peer = self.peers.or_default(&node);
        peer.suspected.extend(partitions);
        peer.rests_until = peer.rests_until.max(now);
        peer.failures_count = 0;
    }

    /// Takes back partitions that are being walked with another peer. Their exchange can then end,
    /// instead of idling in one of the few places for exchanges.
    pub(crate) fn defer(&mut self, node: NodeId, partitions: Vec<Partition>) {
        self.peers.or_default(&node).deferred.extend(partitions);
    }

    /// Plans an exchange of the deferred partitions that are no longer walked.
    pub(crate) fn resume(&mut self, now: Instant, is_walked: impl Fn(Partition) -> bool) {
        for peer in self.peers.values_mut() {
            for partition in peer.deferred.extract_if(.., |partition| !is_walked(*partition)) {
                peer.soon.insert(partition);
                peer.soon_at = now;
            }
        }
    }

    /// Sets the wanted pulls, and plans an exchange for each new one. `last` is the number of the
    /// last exchange that began. Only a later one counts for a new pull, because an earlier
    /// snapshot may lack writes that the peer has by now.
    pub(crate) fn want(&mut self, now: Instant, last: u64, pulls: &BTreeSet<(Partition, NodeId)>) {
        self.wanted.retain(|pull, _| pulls.contains(pull));
        for (partition, node) in pulls {
            if !self.wanted.contains_key(&(*partition, *node)) {
                self.wanted.insert((*partition, *node), WantedPull { after: last, is_done: false });
                self.hurry(now, *node, [*partition]);
            }
        }
    }

    /// Returns the wanted pulls that are not done.
    pub(crate) fn open_pulls(&self) -> impl Iterator<Item = (Partition, NodeId)> {
        self.wanted.iter().filter(|(_, pull)| !pull.is_done).map(|(source, _)| *source)
    }

    pub(crate) fn clean_at(&self, partition: Partition, node: NodeId) -> Option<Instant> {
        self.peers.get(&node)?.shared.get(&partition)?.at
    }

    /// Returns when the last exchange with a peer began.
    pub(crate) fn began_at(&self, node: NodeId) -> Instant {
        self.peers.get(&node).and_then(|peer| peer.began_at).unwrap_or_default()
    }

    pub(crate) fn is_wanted(&self, partition: Partition, node: NodeId) -> bool {
        self.wanted.get(&(partition, node)).is_some_and(|pull| !pull.is_done)
    }

    /// Returns when the next exchange with a peer that is not busy is due.
    pub(crate) fn next_at(&self, is_busy: impl Fn(NodeId) -> bool) -> Option<Instant> {
        self.earliest(is_busy).map(|(at, _)| at)
    }

    /// Returns the peer with the most overdue exchange, without busy peers, and the partitions to
    /// compare with it, wanted pulls first. Returns `None` if no exchange is due.
    pub(crate) fn take(
        &mut self,
        now: Instant,
        is_busy: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, Vec<Partition>)> {
        let (_, node) = self.earliest(is_busy).filter(|(at, _)| *at <= now)?;
        let again_at = now + self.jittered(self.period);
        let peer = self.peers.get_mut(&node)?;

        // Whatever has made the exchange due, it takes all partitions that wait for this peer.
        peer.soon.append(&mut peer.suspected);
        let mut partitions: Vec<Partition> = std::mem::take(&mut peer.soon).into_iter().collect();
        if peer.due_at <= now {
            peer.add_routine_partitions(now, &mut partitions);
            peer.due_at = again_at;
        }
        peer.began_at = Some(now);

        partitions.sort_by_key(|partition| (!self.is_wanted(*partition, node), *partition));
        Some((node, partitions))
    }

    /// Returns the peer whose exchange is due first, and when. Peers that are busy, or are
    /// receiving hinted handoff, are left out.
    fn earliest(&self, is_busy: impl Fn(NodeId) -> bool) -> Option<(Instant, NodeId)> {
        self.peers
            .iter()
            .filter(|(node, _)| !is_busy(**node) && !self.receiving_handoff.contains(node))
            .filter_map(|(node, peer)| Some((peer.next_at()?, *node)))
            .min()
    }

    /// Returns those partitions of the last `take` that are compared only as a routine, and were
    /// equal not long ago.
    pub(crate) fn take_optional(&mut self, node: NodeId) -> BTreeSet<Partition> {
        self.peers.get_mut(&node).map(|peer| std::mem::take(&mut peer.optional)).unwrap_or_default()
    }

    /// Returns the partitions that have backed off from the peer's walks too often. They must not
    /// do so again, because the peer may never stop walking.
    pub(crate) fn overdue(&self, node: NodeId) -> BTreeSet<Partition> {
        let backoffs = self.peers.get(&node).into_iter().flat_map(|peer| &peer.backoffs);
        backoffs
            .filter(|(_, count)| **count >= BACKOFFS_MAX)
            .map(|(partition, _)| *partition)
            .collect()
    }

    /// Handles the verdict on a partition. Returns whether a pull is done by it.
    pub(crate) fn record_verdict(
        &mut self,
        now: Instant,
        exchange: ExchangeId,
        partition: Partition,
        verdict: PartitionVerdict,
    ) -> bool {
        let ExchangeId { peer: node, number } = exchange;
        let is_wanted = self.is_wanted(partition, node);
        let peer = self.peers.or_default(&node);
        if let Some(began) = peer.began_at.filter(|_| verdict.is_pulled()) {
            peer.rests_until = now + (now.since(began) * REST_FACTOR).min(REST_MAX);
        }
        let needs_retry = match verdict {
            PartitionVerdict::BackedOff => {
                *peer.backoffs.or_default(&partition) += 1;
                true
            }
            PartitionVerdict::Clean => {
                peer.backoffs.remove(&partition);
                peer.failures_count = 0;
                if let Some(clean) = peer.shared.get_mut(&partition) {
                    clean.at = Some(now);
                }
                false
            }
            PartitionVerdict::CleanButTooLarge
            | PartitionVerdict::Postponed
            | PartitionVerdict::AwaitsGateway => false,
            PartitionVerdict::Absent if !is_wanted => {
                // The peer will have caught up long before the next routine exchange.
                if peer.shared.get(&partition).is_some_and(|clean| clean.at.is_none()) {
                    peer.suspected.insert(partition);
                    peer.rests_until = peer.rests_until.max(now + ABSENT_RETRY);
                }
                false
            }
            PartitionVerdict::Absent | PartitionVerdict::HandedOver => is_wanted,
            PartitionVerdict::Failed(_)
            | PartitionVerdict::OnlyPulled(_)
            | PartitionVerdict::Fills => true,
        };

        if needs_retry {
            let retry_after = self.jittered(RETRY);
            let peer = self.peers.or_default(&node);
            // All partitions that fail in one exchange count as one failure.
            if peer.soon.is_empty() {
                peer.failures_count += 1;
                peer.soon_at = now + retry_after * (1 << peer.failures_count.min(FAILURES_MAX));
            }
            peer.soon.insert(partition);
        }

        // A pull is done only by an exchange that began after it was wanted. An earlier one may
        // have missed writes, and is followed by another one at once.
        if !verdict.is_pulled() {
            return false;
        }
        match self.wanted.get_mut(&(partition, node)) {
            Some(pull)
                if !pull.is_done
                    && (number > pull.after || Rule::PullsByLaterWalks.is_broken()) =>
            {
                pull.is_done = true;
                true
            }
            Some(pull) if !pull.is_done => {
                self.hurry(now, node, [partition]);
                false
            }
            Some(_) | None => false,
        }
    }

    /// Returns when each partition was last equal on this node and on each peer that shares it.
    pub(crate) fn clean(&self) -> impl Iterator<Item = (Partition, NodeId, Clean)> {
        let of = |(node, peer): (&NodeId, &'_ PeerSchedule)| {
            let node = *node;
            peer.shared
                .iter()
                .map(move |(partition, clean)| (*partition, node, *clean))
                .collect::<Vec<_>>()
        };
        self.peers.iter().flat_map(of)
    }

    /// Returns a short random delay, so that not all nodes begin at once.
    fn random_start_delay(&mut self) -> Duration {
        Duration::from_micros(u64::from(self.rng.next_u32()) % SOON_US_MAX)
    }

    /// Changes a duration by up to a quarter, at random.
    fn jittered(&mut self, time: Duration) -> Duration {
        time.mul_f64(0.75 + 0.5 * f64::from(self.rng.next_u32()) / f64::from(u32::MAX))
    }
}

impl PeerSchedule {
    /// Appends the shared partitions that are not among the sorted `partitions` yet. Notes as
    /// `optional` those that were equal not long ago, and since the peer has last returned.
    fn add_routine_partitions(&mut self, now: Instant, partitions: &mut Vec<Partition>) {
        let urgent_count = partitions.len();
        self.optional.clear();
        for (partition, clean) in &self.shared {
            if partitions[..urgent_count].binary_search(partition).is_ok() {
                continue;
            }
            partitions.push(*partition);
            if clean.at.is_some_and(|at| at >= self.returned_at && now.since(at) < POSTPONED_MAX) {
                self.optional.insert(*partition);
            }
        }
    }

    /// Returns when the next exchange is due; `None` while the peer cannot be reached.
    fn next_at(&self) -> Option<Instant> {
        let routine = (!self.shared.is_empty()).then_some(self.due_at);
        let soon = (!self.soon.is_empty()).then_some(self.soon_at);
        let suspected = (!self.suspected.is_empty()).then_some(self.rests_until);
        routine.into_iter().chain(soon).chain(suspected).min().filter(|_| self.is_alive)
    }
}

/// Delay after a failure. It doubles with each further failure in a row.
const RETRY: Duration = Duration::from_secs(1);
/// Most doublings of `RETRY`.
const FAILURES_MAX: u32 = 5;
/// Most backoffs of a partition in a row. With the doublings of `RETRY`, they take about three
/// minutes.
const BACKOFFS_MAX: u32 = 8;
/// Least time between two exchanges with a peer whose connection is lost again and again.
const GAP_MIN: Duration = Duration::from_secs(2);
/// Delay before the first exchange of a partition is tried again, if the peer was still catching
/// up.
const ABSENT_RETRY: Duration = Duration::from_secs(10);
/// The delay before an exchange for lost writes, as a multiple of the time of the last exchange.
const REST_FACTOR: u32 = 4;
/// The longest such delay.
const REST_MAX: Duration = Duration::from_secs(30);
/// Longest time for which routine exchanges wait for tombstones to be purged.
const POSTPONED_MAX: Duration = Duration::from_hours(1);
/// The longest `random_start_delay`.
const SOON_US_MAX: u64 = 1_000_000;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::super::step::WalkFailure;
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const PERIOD: Duration = Duration::from_secs(600);

    fn partition(index: u16) -> Partition {
        Partition { class: ReplicationClass::new(3, 0, 0), index }
    }

    fn schedule() -> Schedule {
        let mut schedule = Schedule::new(PERIOD, [1; 32]);
        let shared = BTreeMap::from([
            (A, BTreeSet::from([partition(1), partition(2)])),
            (B, BTreeSet::from([partition(2)])),
        ]);
        schedule.hold(Instant(0), &shared);
        schedule
    }

    const NOBODY: fn(NodeId) -> bool = |_| false;

    #[test]
    fn a_peer_is_due_when_it_comes_and_then_once_a_period_and_never_while_it_is_away() {
        let mut schedule = schedule();
        let now = Instant(0);
        let soon = Instant(SOON_US_MAX);
        assert_eq!(schedule.take(soon, NOBODY), None);
        schedule.peer_reachable(now, A);
        assert_eq!(schedule.take(soon, NOBODY), Some((A, vec![partition(1), partition(2)])));
        assert_eq!(schedule.take(soon, NOBODY), None);
        let next = schedule.next_at(NOBODY).unwrap();
        assert!((PERIOD.mul_f64(0.75)..=PERIOD.mul_f64(1.25)).contains(&next.since(soon)));
        schedule.peer_unreachable(A);
        assert_eq!(schedule.next_at(NOBODY), None);
        schedule.peer_reachable(soon, A);
        assert!(schedule.next_at(NOBODY) >= Some(soon + GAP_MIN));
        assert_eq!(schedule.next_at(|node| node == A), None);
    }

    #[test]
    fn anti_entropy_exchanges_for_lost_writes_take_only_a_part_of_the_time() {
        let mut schedule = schedule();
        let began = Instant(SOON_US_MAX);
        let took = Duration::from_secs(2);
        schedule.peer_reachable(Instant(0), A);
        schedule.take(began, NOBODY).unwrap();
        schedule.suspect(began, A, [partition(1)]);
        schedule.record_verdict(
            began + took,
            ExchangeId { peer: A, number: 1 },
            partition(1),
            PartitionVerdict::Clean,
        );
        assert_eq!(schedule.next_at(NOBODY), Some(began + took + took * REST_FACTOR));

        schedule.hurry(began + took, A, [partition(2)]);
        assert_eq!(
            schedule.take(began + took, NOBODY),
            Some((A, vec![partition(1), partition(2)]))
        );
    }

    #[test]
    fn a_first_exchange_with_a_peer_that_was_catching_up_does_not_wait_for_the_next_period() {
        let mut schedule = schedule();
        let now = Instant(SOON_US_MAX);
        let exchange = ExchangeId { peer: A, number: 1 };
        schedule.peer_reachable(Instant(0), A);
        schedule.take(now, NOBODY).unwrap();
        schedule.record_verdict(now, exchange, partition(1), PartitionVerdict::Clean);
        schedule.record_verdict(now, exchange, partition(2), PartitionVerdict::Absent);
        assert_eq!(schedule.take(now, NOBODY), None);
        assert_eq!(schedule.take(now + ABSENT_RETRY, NOBODY), Some((A, vec![partition(2)])));
    }

    #[test]
    fn a_peer_that_receives_its_pending_handoffs_gets_an_exchange_afterwards() {
        let mut schedule = schedule();
        let soon = Instant(SOON_US_MAX);
        schedule.peer_reachable(Instant(0), A);
        schedule.wait_for(BTreeSet::from([A]));
        assert_eq!((schedule.next_at(NOBODY), schedule.take(soon, NOBODY)), (None, None));
        schedule.wait_for(BTreeSet::new());
        assert_eq!(schedule.take(soon, NOBODY), Some((A, vec![partition(1), partition(2)])));
    }

    #[test]
    fn a_pull_is_done_by_an_exchange_that_began_after_it_was_wanted_and_only_once() {
        let mut schedule = schedule();
        let now = Instant(5_000_000);
        schedule.peer_reachable(Instant(0), A);
        schedule.take(now, NOBODY);
        let pulls = BTreeSet::from([(partition(2), A)]);
        schedule.want(now, 7, &pulls);

        assert!(
            !schedule.record_verdict(
                now,
                ExchangeId { peer: A, number: 7 },
                partition(2),
                PartitionVerdict::Clean
            ),
            "it began before"
        );
        assert_eq!(schedule.take(now, NOBODY), Some((A, vec![partition(2)])));
        assert!(!schedule.record_verdict(
            now,
            ExchangeId { peer: A, number: 8 },
            partition(2),
            PartitionVerdict::Absent
        ));

        assert_eq!(schedule.take(now, NOBODY), None, "not at once again");
        let later = schedule.next_at(NOBODY).unwrap();
        assert_eq!(schedule.take(later, NOBODY), Some((A, vec![partition(2)])));
        assert!(schedule.record_verdict(
            later,
            ExchangeId { peer: A, number: 9 },
            partition(2),
            PartitionVerdict::Clean
        ));

        schedule.want(later, 9, &pulls);
        assert!(
            !schedule.record_verdict(
                later,
                ExchangeId { peer: A, number: 10 },
                partition(2),
                PartitionVerdict::Clean
            ),
            "it was done"
        );
        assert_eq!(schedule.open_pulls().count(), 0);

        schedule.want(later, 10, &BTreeSet::new());
        schedule.want(later, 10, &pulls);
        assert_eq!(schedule.open_pulls().count(), 1);
    }

    #[test]
    fn failures_are_tried_again_later_and_later() {
        let mut schedule = schedule();
        schedule.peer_reachable(Instant(0), A);
        let mut now = Instant(5_000_000);
        schedule.take(now, NOBODY);
        let mut waits = Vec::new();
        for number in 0..9 {
            schedule.record_verdict(
                now,
                ExchangeId { peer: A, number },
                partition(1),
                PartitionVerdict::Failed(WalkFailure::Interrupted),
            );
            let next = schedule.next_at(NOBODY).unwrap();
            waits.push(next.since(now));
            now = next;
            assert_eq!(schedule.take(now, NOBODY), Some((A, vec![partition(1)])));
        }
        assert!(
            waits[0] < Duration::from_secs(3) && waits[8] > Duration::from_secs(20),
            "{waits:?}"
        );
        let never =
            schedule.clean().filter(|(_, node, clean)| *node == A && clean.at.is_none()).count();
        assert_eq!(never, 2);
    }
}
