//! Deletes the partitions that have moved to other nodes.
//!
//! When only one layout is left, and again before tombstone GC closes a day, the store lists its
//! partitions. Those that this node no longer owns are *leftovers*. Each one passes three stages:
//!
//! 1. It is compared with each of its owners, until all have its content. It may contain a write
//!    that they lack, such as a late hint.
//! 2. Its loss is noted durably. If the partition ever comes back, this store then writes under new
//!    actors, and cannot reuse a dot (docs/design/data-model.md#actors).
//! 3. Its rows are deleted.
//!
//! Hints have partitions of their own, which stay.
//!
//! Source: docs/design/layouts.md#rebalancing.
//!
//! Invariant: a partition stays as long as any active layout lists this node as its holder, because
//! requests under that layout count on it.

use std::collections::BTreeSet;

use shoal_protocol::id::{Actor, NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_storage::DropId;

use super::{Effect, RebalancingView};
use crate::rules::Rule;

/// The partitions that have moved to other nodes, and of which this node still has rows.
#[derive(Debug, Default)]
pub(super) struct DroppedPartitions {
    /// Partitions that need anti-entropy, because their owners may lack something.
    pub(super) unsynced_leftovers: BTreeSet<Partition>,
    /// The owners that have all content of such a partition, each with its store at that time.
    handed_to: BTreeSet<(Partition, NodeId, Option<Actor>)>,
    /// Partitions to delete as soon as their loss is noted durably.
    partitions: BTreeSet<Partition>,
    /// Partitions that are being deleted. This node does not count as their holder, and pulls none
    /// of them.
    dropping: SortedMap<DropId, Partition>,
}

/// Asks the store for its partitions, to find those that this node no longer owns.
pub(super) fn search(view: &RebalancingView<'_>, out: &mut Vec<Effect>) {
    if view.rings.is_some_and(|rings| rings.older().is_empty() || Rule::PastOwner.is_broken()) {
        out.push(Effect::ListPartitions);
    }
}

impl DroppedPartitions {
    /// Forgets the handovers that the new layouts make void, and searches for leftovers.
    pub(super) fn layouts_changed(&mut self, view: &RebalancingView<'_>, out: &mut Vec<Effect>) {
        self.handed_to.retain(|(partition, node, _)| {
            view.has_moved_out(*partition)
                && view.rings.is_some_and(|rings| rings.is_owner(*node, *partition))
        });
        search(view, out);
    }

    /// Handles the list of partitions of which a store has rows.
    pub(super) fn listed(
        &mut self,
        view: &RebalancingView<'_>,
        partitions: BTreeSet<Partition>,
        out: &mut Vec<Effect>,
    ) {
        let moved_out = partitions
            .into_iter()
            .filter(|partition| view.has_moved_out(*partition) && !self.is_dropping(*partition));
        // Without a keyspace in the partition's replication class, all its data was dropped, and
        // there is nothing to compare.
        let has_keyspaces = |partition: &Partition| {
            view.metadata.keyspaces().values().any(|info| info.spec.class == partition.class)
        };
        let (leftovers, without_keyspaces): (BTreeSet<Partition>, BTreeSet<Partition>) = moved_out
            .partition(|partition| has_keyspaces(partition) && !Rule::PastOwner.is_broken());
        self.give_up(without_keyspaces, out);
        self.unsynced_leftovers.retain(|partition| view.has_moved_out(*partition));
        self.unsynced_leftovers.extend(leftovers);
        // The owner that was missing may have been removed.
        let done: BTreeSet<Partition> = self
            .unsynced_leftovers
            .iter()
            .copied()
            .filter(|partition| self.is_handed_over(view, *partition))
            .collect();
        self.give_up(done, out);
        out.push(Effect::ExchangeLeftovers);
    }

    /// Handles the news that another node has all of this node's content of a partition.
    pub(super) fn handed_over(
        &mut self,
        view: &RebalancingView<'_>,
        partition: Partition,
        with: NodeId,
        out: &mut Vec<Effect>,
    ) {
        if !self.unsynced_leftovers.contains(&partition) {
            return;
        }
        if !view.has_moved_out(partition) {
            // This node owns the partition again.
            self.unsynced_leftovers.remove(&partition);
        } else if view.rings.is_some_and(|rings| rings.is_owner(with, partition)) {
            self.handed_to.insert((partition, with, view.metadata.state().incarnation(with)));
            // Wait for all owners, unless a test has broken one of two rules. The second one needs
            // an early drop to show: only that leaves exchanges running which could copy rows back.
            let is_early = Rule::EveryOwner.is_broken() || Rule::CopiesNothingBack.is_broken();
            if !is_early && !self.is_handed_over(view, partition) {
                return;
            }
            self.give_up([partition].into(), out);
        }
        out.push(Effect::ExchangeLeftovers);
    }

    /// Returns whether the newest store of each owner has all of this node's content of a
    /// partition.
    fn is_handed_over(&self, view: &RebalancingView<'_>, partition: Partition) -> bool {
        let has_all = |node: NodeId| {
            self.handed_to.contains(&(partition, node, view.metadata.state().incarnation(node)))
        };
        view.rings.is_some_and(|rings| rings.each_owner(partition).all(has_all))
    }

    /// Notes that the data of these partitions is lost. `drop_rows` deletes the rows when that is
    /// durable.
    fn give_up(&mut self, partitions: BTreeSet<Partition>, out: &mut Vec<Effect>) {
        if !partitions.is_empty() {
            self.unsynced_leftovers.retain(|partition| !partitions.contains(partition));
            self.handed_to.retain(|(partition, ..)| !partitions.contains(partition));
            self.partitions.extend(&partitions);
            out.push(Effect::NoteLoss(partitions));
        }
    }

    /// Deletes the rows of the partitions that were given up, because the loss is durable now.
    pub(super) fn drop_rows(&mut self, view: &RebalancingView<'_>, out: &mut Vec<Effect>) {
        for partition in std::mem::take(&mut self.partitions) {
            // The partition may have come back while its loss was being written.
            if view.has_moved_out(partition) {
                tracing::info!(?partition, "deleting a partition that has moved to other nodes");
                out.push(Effect::Drop(partition));
            }
        }
    }

    /// Notes that the store has begun to delete the rows of a partition.
    pub(super) fn began(&mut self, id: DropId, partition: Partition) {
        self.dropping.insert(id, partition);
    }

    /// Notes that the store has deleted rows. Returns whether this module had asked for that;
    /// handoff deletes rows, too.
    pub(super) fn finished(&mut self, id: DropId) -> bool {
        self.dropping.remove(&id).is_some()
    }

    /// Returns whether the rows of a partition are being deleted.
    pub(super) fn is_dropping(&self, partition: Partition) -> bool {
        self.dropping.values().any(|dropping| *dropping == partition)
    }

    /// Returns whether no partition waits to be handed over or deleted.
    pub(super) fn is_empty(&self) -> bool {
        self.unsynced_leftovers.is_empty() && self.partitions.is_empty() && self.dropping.is_empty()
    }

    /// Drops the pending work of a store that has failed.
    pub(super) fn failed(&mut self) {
        self.dropping.clear();
    }
}
