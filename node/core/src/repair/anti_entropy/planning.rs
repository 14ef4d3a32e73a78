//! Decides which partitions an anti-entropy exchange compares, after changes of the layout.
//!
//! A *leftover* is a partition that this node no longer owns, but keeps until its owners have all
//! its rows. A *wanted* partition is one that rebalancing needs to pull from a peer.
//!
//! Invariant: a partition that this node has dropped is in no exchange, because a walk would copy
//! all its rows back.

use std::collections::{BTreeMap, BTreeSet};

use rand_core::Rng;
use shoal_protocol::id::{NodeId, Partition};

use super::exchange::Plan;
use crate::repair::{HeldData, Repair};
use crate::rules::Rule;

impl Repair {
    /// Takes the partitions that this node holds now.
    pub(crate) fn hold(&mut self, held: HeldData) {
        let mut shared: BTreeMap<NodeId, BTreeSet<Partition>> = BTreeMap::new();
        for (partition, holding) in &held.partitions {
            for node in &holding.others {
                shared.entry(*node).or_default().insert(*partition);
            }
        }
        // Find the partitions that have just become leftovers. Their earlier walks prove nothing,
        // because they can lack the last writes.
        let was_leftover =
            |partition| self.held.get(partition).is_some_and(|held| held.is_leftover);
        let new_leftovers = held
            .partitions
            .iter()
            .filter(|(partition, held)| held.is_leftover && !was_leftover(*partition));
        let new_leftovers: BTreeSet<Partition> =
            new_leftovers.map(|(partition, _)| *partition).collect();
        self.schedule.forget(&new_leftovers);

        self.schedule.hold(self.now, &shared);

        // A scrub without a stored position begins at a random partition.
        let index = self.rng.next_u32() as usize % held.partitions.len().max(1);
        self.scrub.begin(self.now, held.partitions.keys().nth(index).copied());
        self.forget_unheld_damage(&held);
        self.interrupt_walks(|partition| {
            new_leftovers.contains(&partition) && !Rule::HandsOverByLaterWalks.is_broken()
        });

        self.states.keyspaces = held.keyspaces;
        let new: Vec<Partition> =
            held.regions.holders.keys().copied().filter(|of| !self.held.contains_key(of)).collect();
        self.held = held.partitions;
        self.hold_regions(held.regions, &new);

        let mut exchanges = std::mem::take(&mut self.exchanges);
        for (node, exchange) in exchanges.iter_mut() {
            exchange.abandon_unless(|partition| self.is_needed(partition, *node));
        }
        self.exchanges = exchanges;
    }

    /// Returns false if this node has given `partition` up. An anti-entropy exchange with `peer`
    /// would copy all its rows back.
    fn is_needed(&self, partition: Partition, peer: NodeId) -> bool {
        self.held.contains_key(&partition)
            || !self.states.keyspaces.contains_key(&partition.class)
            || self.schedule.is_wanted(partition, peer)
            || Rule::CopiesNothingBack.is_broken()
    }

    /// Collects what an exchange needs to know about the partitions to compare.
    pub(crate) fn plan(&mut self, node: NodeId, mut partitions: Vec<Partition>) -> Plan {
        partitions.retain(|partition| self.is_needed(*partition, node));
        let is_mutual = |partition: &Partition| {
            let is_shared = self
                .held
                .get(partition)
                .is_some_and(|held| !held.is_leftover && held.others.contains(&node));
            is_shared && !self.schedule.is_wanted(*partition, node)
        };
        let mutual = partitions.iter().copied().filter(is_mutual).collect();
        let is_leftover = |partition: &Partition| {
            self.held.get(partition).is_some_and(|held| held.is_leftover)
                && !self.schedule.is_wanted(*partition, node)
                && !Rule::CopiesNothingBack.is_broken()
        };
        let leftovers = partitions.iter().copied().filter(is_leftover).collect();
        let optional = self.schedule.take_optional(node);
        let overdue = self.schedule.overdue(node);
        Plan {
            todo: partitions,
            mutual,
            leftovers,
            optional,
            overdue,
            is_far: self.regions.map.is_far(node),
            backlogs: self.backlogs_of(node),
        }
    }
}
