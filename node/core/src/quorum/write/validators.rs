//! Chooses the replica that validates a write.
//!
//! A *validating replica* is one that was asked to check the write against the stored
//! object.
//! Shape: the write waits for one validating replica at a time. If a validating replica on another
//! node does not respond within `VALIDATE_TIMEOUT`, it is *passed*: the next replica is asked, but
//! the passed one may still validate the write.
//! Invariant: if several replicas validate the write, only the first response causes it to be sent
//! to the others.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::Instant;

use crate::quorum::ClusterView;

/// The validating replicas of one write that is not validated yet.
#[derive(Debug)]
pub(crate) struct Validators {
    /// Replicas that were not asked yet, the preferred ones first.
    candidates: Vec<NodeId>,
    /// The replica that must respond next.
    at: Option<NodeId>,
    /// Replicas that were too slow, and may still validate the write.
    passed: SortedSet<NodeId>,
    /// When to ask the next replica. `None`: wait for this one until the deadline.
    until: Option<Instant>,
}

/// The replicas that have lately refused a write for lack of disk space, each with the time of its
/// last refusal.
#[derive(Debug, Default)]
pub(crate) struct FullReplicas(SortedMap<NodeId, Instant>);

impl FullReplicas {
    pub(crate) fn note(&mut self, node: NodeId, now: Instant) {
        self.0.insert(node, now);
    }

    fn contains(&self, node: NodeId, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|at| now.since(*at) < FULL_MEMORY)
    }
}

impl Validators {
    /// Returns the reachable ones of `primaries` as candidates, this node's own replica first.
    pub(crate) fn of(cluster: ClusterView<'_>, primaries: &[NodeId]) -> Self {
        let mut candidates: Vec<NodeId> =
            primaries.iter().copied().filter(|node| cluster.alive.contains(node)).collect();
        // A replica that is catching up is asked last: it may lack the object that the write is
        // checked against.
        cluster.sort_by_preference(&mut candidates);
        Self { candidates, at: None, passed: SortedSet::new(), until: None }
    }

    /// Keeps only the candidates with full disks, if they are most of the `primaries_count`. Repair
    /// would bring them whatever another replica validates, so they must decide which writes get
    /// their last space.
    pub(crate) fn leave_to_full(
        &mut self,
        full: &FullReplicas,
        primaries_count: usize,
        now: Instant,
    ) {
        if self.candidates.iter().filter(|node| full.contains(**node, now)).count()
            > primaries_count / 2
        {
            self.candidates.retain(|node| full.contains(*node, now));
        }
    }

    /// Returns whether a replica that was too slow may still validate the write.
    pub(crate) fn has_passed(&self) -> bool {
        !self.passed.is_empty()
    }

    /// Returns the replica that must respond next. `None`: the write is validated, or has its
    /// result.
    pub(crate) const fn at(&self) -> Option<NodeId> {
        self.at
    }

    /// Chooses the next replica that can be reached, and returns it.
    pub(crate) fn next(&mut self, cluster: ClusterView<'_>) -> Option<NodeId> {
        self.at = None;
        while self.at.is_none() && !self.candidates.is_empty() {
            self.at = Some(self.candidates.remove(0)).filter(|node| cluster.alive.contains(node));
        }
        // This node's own replica has no time limit: it cannot die alone, only be as slow as its
        // disk.
        let other = self.at.filter(|node| *node != cluster.me);
        self.until =
            other.map(|node| cluster.now.instant + cluster.crossing(node) + VALIDATE_TIMEOUT);
        self.at
    }

    /// Waits again for a replica that was too slow; returns whether there is one.
    pub(crate) fn back(&mut self) -> bool {
        self.at = self.passed.pop_first();
        self.until = None;
        self.at.is_some()
    }

    /// Asks no further replica: each would refuse the write for the same reason.
    pub(crate) fn settle(&mut self) {
        self.candidates.clear();
    }

    /// Stops waiting for the current replica, which was too slow.
    pub(crate) fn pass_by(&mut self) {
        if let Some(slow) = self.at.take() {
            tracing::debug!(node = %slow, "the validating replica is slow; hedging the write");
            self.passed.insert(slow);
        }
    }

    /// Stops waiting because the write has its result.
    pub(crate) const fn leave(&mut self) {
        self.at = None;
    }

    /// Returns when to ask the next replica instead of waiting for the current one.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until.filter(|_| self.at.is_some())
    }

    /// Notes that `node` has validated the write; returns whether it is the first to do so.
    pub(crate) fn open(&mut self, node: NodeId) -> bool {
        let is_first = self.at == Some(node) || self.passed.contains(&node);
        if is_first {
            self.at = None;
            self.passed = SortedSet::new();
        }
        is_first
    }

    /// Notes that `node` has refused or is lost; returns whether it had been too slow before.
    pub(crate) fn close(&mut self, node: NodeId) -> bool {
        self.passed.remove(&node)
    }
}

/// How long a replica may take to validate a write before the next one is asked as well. Guess:
/// longer than a busy disk takes, and short enough that a write ends within half a second if its
/// first replica has just died.
const VALIDATE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a replica counts as full after a refusal. Guess: the writes that slip through
/// afterwards take little space.
const FULL_MEMORY: Duration = Duration::from_secs(600);
