//! Chooses the *validating replica* of a write: the one that checks it against the stored object.
//!
//! The write waits for one replica at a time. If that is on another node and has not responded
//! within `VALIDATE_TIMEOUT`, the write *hedges*: it asks the next replica as well. The slow one is
//! remembered, because it may still accept the write.
//!
//! ```text
//!         choose_next                end_with: this replica or a slow one has accepted
//!  Idle --------------> Awaiting ------------------------------------------------------> Idle
//!                        |    ^      stop_waiting: the write has failed
//!                        +----+
//!              the replica is slow, is lost or refuses: choose_next, or else return_to_slow
//! ```
//!
//! Invariant: if several replicas validate the write, only the first response causes it to be sent
//! to the others.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::Instant;

use crate::quorum::ClusterView;

/// The replicas that can validate one write.
#[derive(Debug)]
pub(crate) struct Validators {
    state: ValidationState,
    /// Replicas that were not asked yet, the preferred ones first.
    candidates: Vec<NodeId>,
    /// Replicas that were too slow, and may still validate the write.
    slow: SortedSet<NodeId>,
    /// How many replicas have refused because they lack the key.
    absent_count: u8,
}

#[derive(Clone, Copy, Debug)]
enum ValidationState {
    /// The write waits for no validation: it has not started, is validated, or has given up.
    Idle,
    /// The write waits for `node`. At `hedge_at` it asks the next replica; without that time, it
    /// waits until its deadline.
    Awaiting { node: NodeId, hedge_at: Option<Instant> },
}

impl Validators {
    /// Returns the reachable ones of `primaries` as candidates, this node's own replica first.
    pub(crate) fn of(cluster: ClusterView<'_>, primaries: &[NodeId]) -> Self {
        let mut candidates: Vec<NodeId> =
            primaries.iter().copied().filter(|node| cluster.alive.contains(node)).collect();
        // A replica that is catching up is asked last: it may lack the object that the write is
        // checked against.
        cluster.sort_by_preference(&mut candidates);
        Self { state: ValidationState::Idle, candidates, slow: SortedSet::new(), absent_count: 0 }
    }

    /// Does the same in an order on which all coordinators agree. Of two writes that exclude each
    /// other, the second then meets the first at its validating replica.
    pub(crate) fn in_common_order(cluster: ClusterView<'_>, primaries: &[NodeId]) -> Self {
        let mut validators = Self::of(cluster, primaries);
        let rank = |node: &NodeId| primaries.iter().position(|primary| primary == node);
        validators.candidates.sort_by_key(|node| (cluster.replaced.contains_key(node), rank(node)));
        validators
    }

    /// Lets only replicas with full disks validate, if they are most of the `primaries_count`.
    /// Otherwise the one replica with space would accept every write, and repair would use up the
    /// last space of the others with it.
    pub(crate) fn defer_to_full_disks(
        &mut self,
        full: &FullReplicas,
        primaries_count: usize,
        now: Instant,
    ) {
        let full_count = self.candidates.iter().filter(|node| full.contains(**node, now)).count();
        if full_count > primaries_count / 2 {
            self.candidates.retain(|node| full.contains(*node, now));
        }
    }

    /// Chooses the next replica that can be reached, and waits for it from now on.
    pub(crate) fn choose_next(&mut self, cluster: ClusterView<'_>) -> Option<NodeId> {
        self.state = ValidationState::Idle;
        while !self.candidates.is_empty() {
            let node = self.candidates.remove(0);
            if !cluster.alive.contains(&node) {
                continue;
            }
            // This node's own replica has no time limit: it cannot die without the coordinator,
            // only be as slow as its disk.
            let hedge_at = (node != cluster.me)
                .then(|| cluster.now.instant + cluster.crossing(node) + VALIDATE_TIMEOUT);
            self.state = ValidationState::Awaiting { node, hedge_at };
            return Some(node);
        }
        None
    }

    /// Returns the replica whose validation the write waits for.
    pub(crate) const fn current(&self) -> Option<NodeId> {
        match self.state {
            ValidationState::Awaiting { node, .. } => Some(node),
            ValidationState::Idle => None,
        }
    }

    /// Ends the validation if `node`, which has accepted the write, was asked to validate it.
    /// Returns whether it was.
    pub(crate) fn end_with(&mut self, node: NodeId) -> bool {
        let was_asked = self.current() == Some(node) || self.slow.contains(&node);
        if was_asked {
            self.state = ValidationState::Idle;
            self.slow = SortedSet::new();
        }
        was_asked
    }

    /// Stops waiting for the current replica, because the write has its result.
    pub(crate) const fn stop_waiting(&mut self) {
        self.state = ValidationState::Idle;
    }

    /// Notes that `node` lacks the key. It is asked again if no other replica can validate.
    pub(crate) fn note_absent(&mut self, node: NodeId) {
        self.absent_count = self.absent_count.saturating_add(1);
        self.candidates.push(node);
    }

    pub(crate) const fn absent_count(&self) -> u8 {
        self.absent_count
    }

    /// Makes sure that no further replica is asked.
    pub(crate) fn drop_candidates(&mut self) {
        self.candidates.clear();
    }

    /// Returns when the current replica counts as slow.
    pub(crate) const fn hedge_at(&self) -> Option<Instant> {
        match self.state {
            ValidationState::Awaiting { hedge_at, .. } => hedge_at,
            ValidationState::Idle => None,
        }
    }

    /// Waits for the current replica at least until `until`.
    pub(crate) fn postpone_hedge(&mut self, until: Instant) {
        if let ValidationState::Awaiting { hedge_at: Some(at), .. } = &mut self.state {
            *at = until.max(*at);
        }
    }

    /// Stops waiting for the current replica, and remembers that it may still respond.
    pub(crate) fn mark_current_slow(&mut self) {
        if let Some(node) = self.current() {
            tracing::debug!(%node, "the validating replica is slow; hedging the write");
            self.slow.insert(node);
            self.state = ValidationState::Idle;
        }
    }

    /// Returns whether a slow replica may still validate the write.
    pub(crate) fn has_slow(&self) -> bool {
        !self.slow.is_empty()
    }

    /// Waits again for a slow replica, now without a time limit. Returns whether there is one.
    pub(crate) fn return_to_slow(&mut self) -> bool {
        self.state = match self.slow.pop_first() {
            Some(node) => ValidationState::Awaiting { node, hedge_at: None },
            None => ValidationState::Idle,
        };
        self.current().is_some()
    }

    /// Notes that `node` has refused or is lost. Returns whether it was one of the slow replicas.
    pub(crate) fn remove_slow(&mut self, node: NodeId) -> bool {
        self.slow.remove(&node)
    }
}

/// The replicas that have lately refused a write for lack of disk space, each with the time of its
/// last refusal. All writes of a coordinator share it.
#[derive(Debug, Default)]
pub(crate) struct FullReplicas(SortedMap<NodeId, Instant>);

impl FullReplicas {
    pub(crate) fn note(&mut self, node: NodeId, now: Instant) {
        self.0.insert(node, now);
    }

    fn contains(&self, node: NodeId, now: Instant) -> bool {
        self.0.get(&node).is_some_and(|at| now.since(*at) < FULL_FOR)
    }
}

/// How long a replica may take to validate a write before the next one is asked as well. Guess.
/// With a shorter time, a busy disk would cause needless second validations. With a longer one, a
/// write whose first replica has just died would stall for longer.
const VALIDATE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a replica counts as full after a refusal. Guess. With a shorter time, more writes would
/// get around full replicas. With a longer one, a replica that was full would go on being
/// preferred for validation long after it has space again.
const FULL_FOR: Duration = Duration::from_secs(600);
