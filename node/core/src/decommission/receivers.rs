//! Chooses the nodes that get this node's hints.
//!
//! Invariant: a hint goes to a node other than its target only if the target no longer holds the
//! partition, or if this node is draining or leaving. It stays in the target's replica set, or goes
//! to the first one if that is gone.

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::member::Presence;

use super::{Decommission, DecommissionView};
use crate::rules::Rule;

/// The nodes that are to get the hints for a target.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Receivers {
    pub(crate) nodes: Vec<NodeId>,
    /// The target, if they are to keep the hints for it. `None` if they are to apply the writes
    /// themselves.
    pub(crate) hint_for: Option<NodeId>,
}

impl Decommission {
    /// Returns the nodes that are to get the hints for `target`. Usually that is the target itself.
    /// If there is no receiver, the hints stay here for now.
    ///
    /// `has_ended` tells whether one of the hints is of an actor whose last day is over.
    pub(crate) fn receivers(
        &self,
        view: &DecommissionView<'_>,
        target: NodeId,
        partition: Partition,
        has_ended: impl FnOnce() -> bool,
    ) -> Receivers {
        let Some(rings) = view.rings else { return Receivers::default() };
        let region = rings.region_of(target);
        let set = rings.target().own_set(partition, region);

        // The partition has moved since the hints were stored. Its present holders get them.
        if !rings.is_owner(target, partition) {
            return Receivers { nodes: set.primaries.to_vec(), hint_for: None };
        }
        if view.alive.contains(&target) || self.presence(view) == Presence::Stays {
            return Receivers { nodes: vec![target], hint_for: None };
        }

        // This node is about to stop, and cannot wait for the target. Another fallback keeps the
        // hints in its place. But that one must not get the write of an ended actor: it may have
        // told tombstone GC already that it holds no such hints.
        let stays = |node: &NodeId| {
            let member =
                view.gossip.member(*node).filter(|member| member.presence == Presence::Stays);
            view.alive.contains(node) && member.is_some() && !rings.is_owner(*node, partition)
        };
        let fallbacks = if Rule::HintsStayInArea.is_broken() {
            rings.target().layout().members()
        } else {
            set.fallbacks
        };
        if let Some(fallback) = fallbacks.iter().copied().find(stays).filter(|_| !has_ended()) {
            return Receivers { nodes: vec![fallback], hint_for: Some(target) };
        }

        // As a last resort, the reachable holders in the target's region apply the writes. There
        // must be W of them, or a write could end up on fewer disks than were acknowledged.
        let is_near = |node: &NodeId| {
            rings.iter().any(|ring| ring.own_set(partition, region).primaries.contains(node))
        };
        let holders: Vec<NodeId> = rings
            .each_owner(partition)
            .filter(|node| view.alive.contains(node) && is_near(node))
            .collect();
        let is_enough = holders.len() >= usize::from(set.numbers.w);
        Receivers { nodes: if is_enough { holders } else { Vec::new() }, hint_for: None }
    }
}
