//! Past owners: drops the partitions that this node gave away, once no active layout lists the node as a
//! holder.
//!
//! Shape: when only one layout is left, every store lists its partitions. Those that this node no longer owns
//! are compared with one of their owners until both have the same content. Otherwise a late hint, or a write
//! that only this node has acknowledged, would be lost. Then the partition is noted as lost, so that this
//! store never continues its old dots there if the partition comes back (docs/design/data-model.md#actors).
//! When that is durable, the rows are deleted. Hints have partitions of their own, which stay.
//! Source: docs/design/layouts.md#from-one-layout-to-the-next.
//! Invariant: a partition stays as long as any active layout lists this node as its holder.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_protocol::id::{Lsn, NodeId, Partition};

use super::work::{Turn, Work};
use super::{Effect, Node};
use crate::repair::RepairInput;
use crate::replica::ReplicaEffect;
use crate::rules::Rule;
use crate::storage::{CellId, DropId, Extent, is_hint_partition};

/// The partitions that this node gave away and still has rows of.
#[derive(Debug, Default)]
pub(super) struct Former {
    /// Partitions that must still be compared, because their owners may lack something.
    leftovers: BTreeSet<Partition>,
    /// Partitions to delete as soon as their loss is noted durably.
    partitions: BTreeSet<Partition>,
    /// Partitions that are being deleted. This node does not count as their holder, and pulls none of them.
    dropping: BTreeMap<(CellId, DropId), Partition>,
    /// For each store, the lists of partitions that it was asked for, in order: whether this file needs the
    /// list (`true`) or repair.
    lists: BTreeMap<CellId, VecDeque<bool>>,
}

impl Former {
    /// Notes that a store was asked to list its partitions. `is_own`: this file needs the list, not repair.
    pub(super) fn listing(&mut self, cell: CellId, is_own: bool) {
        self.lists.entry(cell).or_default().push_back(is_own);
    }

    /// Notes that a store has listed its partitions. Returns whether this file needs the list.
    pub(super) fn listed(&mut self, cell: CellId) -> bool {
        self.lists.get_mut(&cell).and_then(VecDeque::pop_front).unwrap_or(false)
    }

    /// Notes that a store has deleted rows. Returns whether they belonged to a partition of this file.
    pub(super) fn dropped(&mut self, cell: CellId, id: DropId) -> bool {
        self.dropping.remove(&(cell, id)).is_some()
    }

    /// Returns whether the rows of a partition are being deleted.
    pub(super) fn is_dropping(&self, partition: Partition) -> bool {
        self.dropping.values().any(|dropping| *dropping == partition)
    }

    /// Returns the partitions that must still be compared with their owners.
    pub(super) const fn leftovers(&self) -> &BTreeSet<Partition> {
        &self.leftovers
    }

    /// Returns whether this node has, or may have, data that the owners lack.
    pub(super) fn has_leftovers(&self) -> bool {
        !self.leftovers.is_empty() || self.lists.values().flatten().any(|is_own| *is_own)
    }

    /// Forgets the pending work of a store that has failed.
    pub(super) fn failed(&mut self, cell: CellId) {
        self.lists.remove(&cell);
        self.dropping.retain(|(of, _), _| *of != cell);
    }
}

impl Node {
    /// Asks all stores for their partitions, to find those that this node no longer owns.
    pub(super) fn look_for_former(&mut self, out: &mut Vec<Effect>) {
        if self.cluster.rings.as_ref().is_none_or(|rings| !rings.older().is_empty() && !Rule::PastOwner.is_broken()) {
            return;
        }
        for (cell, replica) in self.cells.iter() {
            let mut effects = Vec::new();
            if !replica.store().is_serving() {
                continue;
            }
            replica.store().list_partitions(&mut effects);
            self.former.listing(cell, true);
            out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
        }
    }

    /// Handles the list of partitions of which a store has rows.
    pub(super) fn found_partitions(&mut self, turn: &mut Turn<'_>, partitions: BTreeSet<Partition>) {
        let former = partitions.into_iter().filter(|partition| self.is_former(*partition));
        // Without a keyspace in the partition's class, all its data was dropped, and there is nothing to
        // compare.
        let has_keyspaces = |partition: &Partition| {
            self.cluster.system.keyspaces().values().any(|info| info.spec.class == partition.class)
        };
        let (leftovers, void): (BTreeSet<Partition>, BTreeSet<Partition>) =
            former.partition(|partition| has_keyspaces(partition) && !Rule::PastOwner.is_broken());
        self.give_up(turn, void);
        self.former.leftovers.extend(leftovers);
        self.hold_leftovers(turn);
    }

    /// Handles the news that this node and another one have the same content of a partition.
    pub(super) fn handed_over(&mut self, turn: &mut Turn<'_>, partition: Partition, with: NodeId) {
        if !self.former.leftovers.contains(&partition) {
            return;
        }
        if !self.is_former(partition) {
            // This node owns the partition again.
            self.former.leftovers.remove(&partition);
        } else if self.cluster.rings.as_ref().is_some_and(|rings| rings.is_owner(with, partition)) {
            self.former.leftovers.remove(&partition);
            self.give_up(turn, [partition].into());
        }
        self.hold_leftovers(turn);
        self.depart(turn.now, turn.out);
    }

    /// Tells repair which partitions to compare.
    fn hold_leftovers(&mut self, turn: &mut Turn<'_>) {
        if let Some(held) = self.newly_held() {
            self.notify_repair(turn, RepairInput::Held(held));
        }
    }

    /// Notes that the data of these partitions is lost. `drop_former` deletes the rows when that is durable.
    fn give_up(&mut self, turn: &mut Turn<'_>, partitions: BTreeSet<Partition>) {
        if !partitions.is_empty() {
            self.refill(turn, &partitions);
            self.former.partitions.extend(partitions);
        }
    }

    /// Deletes the rows of the partitions that were given up, because the loss is durable now.
    pub(super) fn drop_former(&mut self, turn: &mut Turn<'_>) {
        for partition in std::mem::take(&mut self.former.partitions) {
            if self.is_former(partition) {
                let mut effects = Vec::new();
                let (cell, replica) = self.cells.of(partition);
                tracing::info!(?partition, "dropping a partition that this node gave away");
                let extent = Extent { partition, keyspace: None };
                let id = replica.store_mut().drop_rows(extent, Lsn(u64::MAX), &mut effects);
                self.former.dropping.extend(id.map(|id| ((cell, id), partition)));
                turn.work.extend(effects.into_iter().map(|effect| Work::Replica(cell, ReplicaEffect::Store(effect))));
            }
        }
    }

    /// Returns whether this node no longer owns a partition. If the layout has no members, nothing has
    /// another owner.
    fn is_former(&self, partition: Partition) -> bool {
        let Some(rings) = &self.cluster.rings else { return false };
        let me = self.config.node;
        let is_owner = if Rule::PastOwner.is_broken() {
            rings.target().preference(partition).is_primary(me)
        } else {
            rings.is_owner(me, partition)
        };
        let is_held = is_owner || rings.target().layout().members().is_empty();
        !is_hint_partition(partition) && !is_held
    }
}
