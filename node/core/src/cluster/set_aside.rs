//! Decides when a node moves its outdated or damaged files aside, and starts empty.
//!
//! A directory is *outdated* if it has missed a purge of tombstones, so that it could bring deleted
//! values back. A *damaged* one cannot be read. Either way the remedy is to start empty and catch
//! up. But the files may have the last copy of a write, so the node first *probes* the other
//! members with a request of repair. A member serves that only if its own store works and is not
//! outdated.
//!
//! Source: docs/design/tombstone-gc.md#outdated-directories, docs/design/storage.md#damaged-stores.
//!
//! Invariant: the files stay in place until each of the node's partitions has other holders that
//! are complete: one if the files are outdated, and all that catching up needs if they are damaged.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::member::MemberCondition;
use shoal_protocol::time::Instant;

use super::rebalancing::RebalancingView;
use super::ring::{Ring, partitions};
use crate::rules::Rule;

/// Why a node ends by itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ending {
    /// Set the files of the store aside (`shoal_storage::engine::set_aside`), and start the node
    /// again.
    SetAside {
        /// Whether the node holds partitions, so that its disk needs room for a second copy.
        is_refilled: bool,
        /// The path of the damaged file; `None` if the directory is outdated.
        damaged: Option<String>,
    },
    /// The file at this path is damaged, and some partitions have no other holder. An operator must
    /// decide.
    OnlyCopy { damaged: String },
}

/// A node that waits to set its files aside.
#[derive(Debug, Default)]
pub(crate) struct SetAside {
    /// The path of the first unusable file.
    pub(crate) damaged: Option<String>,
    /// The nodes that have served a probe since the last round began.
    pub(crate) current: BTreeSet<NodeId>,
    probe_at: Instant,
    has_ended: bool,
}

impl SetAside {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        (!self.has_ended).then_some(self.probe_at)
    }

    /// Begins a round of probes if one is due. Returns whether it did.
    pub(crate) fn begin_round(&mut self, now: Instant) -> bool {
        let is_due = self.next_deadline().is_some_and(|at| at <= now);
        if is_due {
            self.probe_at = now + PROBE_PERIOD;
            self.current.clear();
        }
        is_due
    }

    /// Returns how the node must end, at most once; `None` while it has to wait.
    pub(crate) fn decide(&mut self, view: &RebalancingView<'_>) -> Option<Ending> {
        let ending = self.ending(view)?;
        (!std::mem::replace(&mut self.has_ended, true)).then_some(ending)
    }

    /// Returns how the node must end, if it may end now.
    fn ending(&self, view: &RebalancingView<'_>) -> Option<Ending> {
        let only_copy = || self.damaged.clone().map(|damaged| Ending::OnlyCopy { damaged });
        let Some(rings) = view.rings else { return only_copy() };
        let needs_all = self.damaged.is_some() && !Rule::DamageAwaitsHolders.is_broken();

        let mut is_covered = true;
        for ring in rings.iter() {
            let is_complete = |node: NodeId| self.is_complete(view, ring, node);
            for partition in view.metadata.state().classes().into_iter().flat_map(partitions) {
                let Some(own) = ring.set_of(partition, view.me) else { continue };
                let holders = &ring.preference(partition).primaries;
                if holders.len() == 1 {
                    return only_copy();
                }
                let complete_count =
                    |nodes: &[NodeId]| nodes.iter().filter(|node| is_complete(**node)).count();
                is_covered &= if needs_all {
                    let is_short = ring.is_short(partition, own, |node| node != view.me);
                    let sources = ring.recovery_sources(partition, view.me, is_short);
                    sources.iter().all(|(set, needed)| complete_count(set.primaries) >= *needed)
                } else {
                    complete_count(holders) > 0
                };
            }
        }

        // Without keyspaces there are no partitions, but the cluster metadata needs another copy,
        // too.
        if rings.target().layout().members().iter().all(|node| *node == view.me) {
            return only_copy();
        }
        (is_covered && !self.current.is_empty()).then(|| Ending::SetAside {
            is_refilled: rings.lists(view.me),
            damaged: self.damaged.clone(),
        })
    }

    /// Returns whether another member has served a probe, and has all its data.
    fn is_complete(&self, view: &RebalancingView<'_>, ring: &Ring, node: NodeId) -> bool {
        if !self.current.contains(&node) || !view.alive.contains(&node) {
            return false;
        }
        let Some(member) = view.gossip.member(node) else { return false };

        // A damaged node cannot store newer layouts. So it believes a member that says it is
        // complete, even with another store than the known layout names.
        let says_complete =
            matches!(member.condition, MemberCondition::Working | MemberCondition::Slow);
        // The named store counts in any condition. It may call itself incomplete only because it
        // needs this node to confirm its directory.
        let named = ring.layout().stores().get(&node).map(|store| store.incarnation);
        says_complete || Some(member.incarnation) == named
    }
}

/// Time between two probes of a node. Guess: short compared with catching up. With less, the probes
/// would load the other nodes, and late responses would miss their round; with more, the node would
/// stay out of service longer.
const PROBE_PERIOD: Duration = Duration::from_secs(2);
