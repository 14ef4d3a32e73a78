//! A *poll*: the count of the votes in one phase of a Paxos round. `rounds` explains the phases.
//!
//! Paxos assumes that acceptors never forget, and that their set is fixed. Neither holds in a real
//! cluster, so two rules are added:
//!
//! - A replica that has lost its store does not vote until it has caught up, and a vote that it
//!   cast before does not count (docs/design/data-model.md#which-acks-count). It could otherwise
//!   form a majority with a replica that has missed a write.
//! - While partitions move, a poll needs a majority under each active layout, so that it overlaps
//!   with the majorities of both old and new holders. A poll belongs to one cluster view.

use std::time::Duration;

use shoal_protocol::conditional::{Ballot, Epoch, Stamp, Standing, Version, Voted};
use shoal_protocol::id::{Lsn, NodeId, Partition, RequestId, ViewId};
use shoal_protocol::object::{Object, Versioned};
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::{Day, Instant};
use shoal_storage::invariants::{Violation, ensure};

use crate::quorum::{ClusterView, Tally, WriteAcks, majorities};
use crate::rules::Rule;

#[derive(Debug)]
pub(super) struct Poll {
    pub(super) phase: RoundPhase,
    pub(super) view: ViewId,
    /// The state of the greatest ballot that is known. In `RoundPhase::Accept`, the proposed one.
    pub(super) newest: Versioned,
    /// Replicas that were not asked yet, the preferred ones first.
    pub(super) untried: Vec<NodeId>,
    /// Replicas that were asked and have not responded.
    pub(super) waiting: SortedMap<NodeId, RequestId>,
    /// Replicas that have granted what was asked.
    granted: SortedMap<NodeId, Standing>,
    /// The store and lsn of each vote. They show whether that store has been replaced since.
    acks: WriteAcks,
    /// The majorities that are needed.
    tally: Tally,
    /// Whether a replica has refused because its disk is nearly full.
    pub(super) is_full: bool,
    /// Replicas that have refused because their disks are behind with earlier writes.
    pub(super) busy: SortedSet<NodeId>,
    /// Whether the coordinators were told that the phase is held up.
    pub(super) is_reported: bool,
    pub(super) began: Instant,
    /// When to ask the remaining replicas, or, if there are none, to give up.
    pub(super) wake: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoundPhase {
    /// Reads the nearest replica, to learn which epoch is free.
    Peek,
    /// Reads replicas until a majority has voted for the same state.
    Read,
    /// Phase 1: asks for the promise of an epoch, and learns the newest state.
    Prepare(Epoch),
    /// Phase 2: asks the replicas to store a new state.
    Accept,
}

impl Poll {
    /// Prepares a poll of the replicas that can vote now.
    pub(super) fn new(
        cluster: ClusterView<'_>,
        partition: Partition,
        phase: RoundPhase,
        newest: Versioned,
    ) -> Self {
        let mut untried = cluster.rings.owners(partition);
        untried.retain(|node| cluster.alive.contains(node) && has_kept_its_votes(cluster, *node));
        cluster.sort_by_preference(&mut untried);

        Self {
            phase,
            view: cluster.view,
            newest,
            untried,
            waiting: SortedMap::new(),
            granted: SortedMap::new(),
            acks: WriteAcks::default(),
            tally: majorities(cluster, partition),
            is_full: false,
            busy: SortedSet::new(),
            is_reported: false,
            began: cluster.now.instant,
            wake: cluster.now.instant,
        }
    }

    pub(super) fn awaits(&self, request_id: RequestId) -> bool {
        self.waiting.values().any(|open| *open == request_id)
    }

    pub(super) const fn next_deadline(&self) -> Instant {
        self.wake
    }

    /// Returns the next replica to ask. A read asks the nearest one alone, then as many as a
    /// majority needs.
    pub(super) fn next_replica(
        &mut self,
        cluster: ClusterView<'_>,
        is_hedge: bool,
    ) -> Option<NodeId> {
        // This node's own replica responds without a round trip. The others then need not send the
        // state if theirs is the same.
        let awaits_own_vote = self.granted.is_empty() && self.waiting.contains_key(&cluster.me);
        let may_agree = |node: &NodeId| {
            self.waiting.contains_key(node) || self.has_voted_for_newest(cluster, *node)
        };
        let is_needed = |node: &NodeId| match self.phase {
            _ if is_hedge => true,
            RoundPhase::Prepare(_) | RoundPhase::Accept => true,
            RoundPhase::Peek => self.waiting.is_empty(),
            RoundPhase::Read => !awaits_own_vote && self.tally.lacks(*node, may_agree),
        };
        self.untried.iter().position(is_needed).map(|at| self.untried.remove(at))
    }

    /// Counts a vote, and keeps its state if that has the highest ballot so far. A vote whose state
    /// cannot be decoded is ignored.
    pub(super) fn count(&mut self, from: NodeId, voted: Voted) {
        let Voted { vote, applied } = voted;
        if vote.is_granted && vote.standing.accepted > self.newest.ballot {
            let object = vote.object.and_then(|bytes| Object::decode_shared(&bytes).ok());
            let Some(state) = object.as_ref().and_then(Versioned::of) else { return };
            self.newest = state;
        }

        self.acks.take(from, applied);
        if vote.is_granted {
            self.granted.insert(from, vote.standing);
        }
    }

    /// Returns whether the phase has reached its aim.
    pub(super) fn is_won(&self, cluster: ClusterView<'_>) -> bool {
        let (count, needed) = match self.phase {
            RoundPhase::Peek => return !self.granted.is_empty(),
            RoundPhase::Read => self.tally.reach(|node| self.has_voted_for_newest(cluster, *node)),
            RoundPhase::Prepare(_) | RoundPhase::Accept => self.reach(cluster),
        };
        count >= needed
    }

    /// Completes a poll that is won. If a majority has no state, the key may be new, or may have
    /// been deleted and purged. So it is given the highest version and stamps that a purged row can
    /// have had (the *floor* of the GC horizon). Versions then still grow, and an old write cannot
    /// be applied twice.
    pub(super) fn with_floor(mut self, horizon: Day) -> Self {
        if self.newest.ballot == Ballot(0) && self.phase != RoundPhase::Peek {
            self.newest = Versioned::missing(horizon);
            let ledger = &mut self.newest.ledger;
            if Rule::MissingRowsRefuseOldStamps.is_broken() {
                ledger.dropped = Stamp(0);
                ledger.records_dropped = Stamp(0);
            } else if Rule::PurgedKeysShowTheFloor.is_broken() {
                ledger.version = Version(0);
            }
        }
        self
    }

    /// Returns whether too few replicas are left for a majority.
    pub(super) fn is_lost(&self, cluster: ClusterView<'_>) -> bool {
        let is_open =
            |node: &NodeId| self.waiting.contains_key(node) || self.untried.contains(node);
        let (possible, needed) =
            self.tally.reach(|node| is_open(node) || self.counts(cluster, *node));
        possible < needed || self.waiting.is_empty() && self.untried.is_empty()
    }

    /// Returns whether the phase would be won with the votes of the busy replicas, and of the
    /// awaited ones that `is_working` names.
    pub(super) fn can_be_won_with(
        &self,
        cluster: ClusterView<'_>,
        is_working: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let will_vote = |node: &NodeId| {
            self.busy.contains(node) || self.waiting.contains_key(node) && is_working(node)
        };
        let (count, needed) =
            self.tally.reach(|node| will_vote(node) || self.counts(cluster, *node));
        count >= needed
    }

    /// Returns how many replicas have granted what was asked, and how many must.
    pub(super) fn reach(&self, cluster: ClusterView<'_>) -> (u8, u8) {
        self.tally.reach(|node| self.counts(cluster, *node))
    }

    /// Returns how many replicas could be asked, and how many must grant.
    pub(super) fn reach_at_best(&self) -> (u8, u8) {
        self.tally.reach(|node| self.untried.contains(node))
    }

    /// Returns the position of the vote in the change feed of a replica, if that vote counts.
    pub(super) fn lsn_at(&self, cluster: ClusterView<'_>, node: NodeId) -> Option<Lsn> {
        self.acks.lsn(node).filter(|_| self.counts(cluster, node))
    }

    pub(super) fn lasted(&self, now: Instant) -> Duration {
        now.since(self.began)
    }

    /// Returns whether a replica has granted the request, from a store that has not been replaced
    /// since.
    fn counts(&self, cluster: ClusterView<'_>, node: NodeId) -> bool {
        let is_kept =
            self.acks.counts(node, cluster.replaced) || Rule::ReplacedStoresDoNotVote.is_broken();
        self.granted.contains_key(&node) && is_kept
    }

    /// Returns whether a replica has the newest state, and will show it to every later epoch.
    /// Having it is not enough: repair can copy a failed proposal to a replica that has already
    /// promised a later epoch without it.
    fn has_voted_for_newest(&self, cluster: ClusterView<'_>, node: NodeId) -> bool {
        let is_vote = |standing: &Standing| {
            standing.accepted == self.newest.ballot
                && (standing.is_vote() || Rule::CopiesAreNoVotes.is_broken())
        };
        self.counts(cluster, node)
            && (self.granted.get(&node).is_some_and(is_vote) || Rule::ReadsNeedVotes.is_broken())
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        self.tally.check_invariants()?;
        ensure("a poll needs a majority in each layout", self.tally.needs_majorities())?;

        let mut voters: Vec<_> =
            self.untried.iter().chain(self.waiting.keys()).chain(self.granted.keys()).collect();
        voters.sort_unstable();
        ensure("a replica votes once in a poll", voters.is_sorted_by(|a, b| a < b))?;
        ensure(
            "a poll keeps the newest state",
            self.granted.values().all(|vote| vote.accepted <= self.newest.ballot),
        )
    }
}

fn has_kept_its_votes(cluster: ClusterView<'_>, node: NodeId) -> bool {
    !cluster.replaced.contains_key(&node) || Rule::VotesNeedMemory.is_broken()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::invariants::tests::{broken, only_poll};

    #[test]
    fn a_corrupt_poll_is_reported() {
        const NEWER: Standing = Standing { accepted: Epoch(1).start(), promised: Epoch(1) };
        fn half() -> Tally {
            Tally::new(vec![((1..=4).map(NodeId).collect(), 2)])
        }
        assert_eq!(
            broken(|proposer| only_poll(proposer).tally = half()),
            "a poll needs a majority in each layout"
        );
        assert_eq!(
            broken(|proposer| only_poll(proposer).untried = (1..=3).map(NodeId).collect()),
            "a replica votes once in a poll"
        );
        assert_eq!(
            broken(|proposer| _ = only_poll(proposer).granted.insert(NodeId(9), NEWER)),
            "a poll keeps the newest state"
        );
    }
}
