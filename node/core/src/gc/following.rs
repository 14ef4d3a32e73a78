//! Tombstone GC follows the horizon: finds the partitions that are behind it, has them taken over, and lets the stores
//! purge.
//!
//! Shape: a partition is *behind* if it had rows when the horizon moved, and this store has not settled it in the horizon's
//! round. Its rows may contain values whose removal the other holders have purged. Repair *takes it over* from a
//! *complete* holder: an anti-entropy exchange that drops the content of ended actors which that holder lacks.
//! Source: docs/design/tombstone-gc.md#taking-over.
//! Invariants: every partition counts as behind until the stores have listed their rows. No store purges while any
//! partition is behind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::{Day, Instant};
use shoal_storage::CellId;

use super::record::Record;
use super::round::partitions_of;
use super::{ANTI_ENTROPY_RETRY, Effect, GcView};
use crate::repair::NoSource;

#[derive(Debug, Default)]
pub(super) struct Following {
    horizon: Day,
    stage: Stage,
    /// The partitions that are behind, each with the holders that cannot be taken over from.
    behind: SortedMap<Partition, BTreeSet<NodeId>>,
    /// The same partitions, and those that go on without a take-over; see `Unshared::partitions`.
    pub(super) unshared: Arc<BTreeMap<Partition, bool>>,
}

#[derive(Debug, Default)]
enum Stage {
    /// The stores write what they have received under the earlier horizon to their rows.
    Flushing,
    /// These stores must still list their partitions. The others have listed those in `filled`.
    Listing {
        cells: BTreeSet<CellId>,
        filled: BTreeSet<Partition>,
    },
    TakingOver {
        request_at: Instant,
    },
    /// No partition is behind, and the stores must be told to purge.
    #[default]
    InStep,
    Sweeping,
}

impl Following {
    pub(super) fn is_behind(&self, partition: Partition) -> bool {
        self.behind.contains_key(&partition)
    }

    pub(super) const fn is_in_step(&self) -> bool {
        matches!(self.stage, Stage::InStep | Stage::Sweeping)
    }

    pub(super) const fn is_purging(&self) -> bool {
        !matches!(self.stage, Stage::InStep)
    }

    /// Returns the number of partitions that wait to be taken over.
    pub(super) fn behind_count(&self) -> usize {
        if matches!(self.stage, Stage::TakingOver { .. }) { self.behind.len() } else { 0 }
    }

    pub(super) fn advance(&mut self, view: &GcView<'_>, record: &mut Record, out: &mut Vec<Effect>) {
        match &mut self.stage {
            Stage::Flushing if view.own.is_flushed => {
                let cells: BTreeSet<CellId> = (0..view.own.cells_count).map(CellId).collect();
                out.extend(cells.iter().copied().map(Effect::List));
                self.stage = Stage::Listing { cells, filled: BTreeSet::new() };
            }
            Stage::TakingOver { .. } if self.behind.is_empty() => {
                record.in_step = self.horizon;
                record.flushed.clone_from(&view.own.flushed);
                self.stage = Stage::InStep;
                self.advance(view, record, out);
            }
            Stage::TakingOver { request_at } if *request_at <= view.now => {
                *request_at = view.now + ANTI_ENTROPY_RETRY;
                self.request(view, out);
            }
            Stage::InStep if record.swept < self.horizon && view.own.is_complete => {
                out.push(Effect::Purge(self.horizon, record.complete.clone()));
                self.stage = Stage::Sweeping;
            }
            Stage::Sweeping if view.own.purged == self.horizon => {
                record.swept = self.horizon;
                record.flushed.clone_from(&view.own.flushed);
                self.stage = Stage::InStep;
            }
            Stage::Flushing | Stage::Listing { .. } | Stage::TakingOver { .. } | Stage::InStep | Stage::Sweeping => {}
        }
    }

    /// Takes the partitions that have rows in a store. Returns whether all stores have responded.
    pub(super) fn listed(&mut self, cell: CellId, partitions: BTreeSet<Partition>, out: &mut Vec<Effect>) -> bool {
        let Stage::Listing { cells, filled } = &mut self.stage else { return false };
        filled.extend(partitions);
        if !cells.remove(&cell) || !cells.is_empty() {
            return false;
        }
        self.behind.retain(|partition, _| filled.contains(partition));
        Arc::make_mut(&mut self.unshared).retain(|partition, _| filled.contains(partition));
        if !self.behind.is_empty() {
            tracing::warn!(
                partitions = self.behind.len(),
                "this node is behind the horizon: taking over from the others"
            );
        }
        self.stage = Stage::TakingOver { request_at: Instant(0) };
        out.push(self.tell_repair());
        true
    }

    /// Has the present step of the stores repeated, because a store has failed or a partition has lost rows.
    pub(super) fn interrupt(&mut self, out: &mut Vec<Effect>) {
        match self.stage {
            Stage::Listing { .. } => self.stage = Stage::Flushing,
            Stage::Sweeping => {
                self.stage = Stage::InStep;
                out.push(Effect::StopPurging);
            }
            Stage::Flushing | Stage::TakingOver { .. } | Stage::InStep => {}
        }
    }

    /// Notes that a partition is equal to that of a complete holder. Returns whether it was the last one that was behind.
    pub(super) fn completed(&mut self, record: &mut Record, partition: Partition) -> bool {
        record.complete.insert(partition);
        if self.unshared.contains_key(&partition) {
            Arc::make_mut(&mut self.unshared).remove(&partition);
        }
        self.behind.remove(&partition).is_some() && self.behind.is_empty()
    }

    /// Notes that a partition cannot be taken over from a peer. If no other holder is complete, the partition goes on with
    /// the rows that it has. Returns whether it was the last one that was behind.
    pub(super) fn refused(
        &mut self,
        view: &GcView<'_>,
        NoSource { partition, with, is_shown }: NoSource,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(unfit) = self.behind.get_mut(&partition) else { return false };
        // A store of the round shows nothing while it starts, and is complete all the same.
        let store = view.metadata.state().incarnation(with);
        if is_shown || store.is_none_or(|store| !view.stability().horizon.stores.contains(&store)) {
            unfit.insert(with);
        }
        if !sources(view, partition).all(|node| unfit.contains(&node)) {
            return false;
        }
        tracing::warn!(?partition, "no holder is complete: values that were deleted long ago may come back");
        self.behind.remove(&partition);
        out.push(self.tell_repair());
        self.behind.is_empty()
    }

    /// Begins to follow the horizon, if it has moved.
    pub(super) fn begin(&mut self, view: &GcView<'_>, record: &mut Record, out: &mut Vec<Effect>) {
        let horizon = &view.stability().horizon;
        if horizon.day == self.horizon {
            return;
        }
        *self = Self { horizon: horizon.day, ..Self::default() };
        if record.in_step < horizon.day {
            let is_counted = horizon.stores.contains(&view.own.incarnation);
            let settled = record.settled.as_ref().filter(|settled| is_counted && settled.day >= horizon.day);
            record.complete = settled.map(|settled| settled.partitions.clone()).unwrap_or_default();

            let others = partitions_of(&horizon.classes).filter(|partition| !record.complete.contains(partition));
            self.behind = others.map(|partition| (partition, BTreeSet::new())).collect();
            self.stage = Stage::Flushing;

            let last_round = horizon.last_rounds.get(&view.me).copied();
            let mut settlements = record.settled.iter().chain(&record.counted);
            record.counted = settlements.find(|settled| last_round == Some((settled.day, settled.round))).cloned();
            let is_settled = |partition| record.counted.iter().any(|counted| counted.partitions.contains(partition));
            self.unshared = Arc::new(self.behind.keys().map(|partition| (*partition, is_settled(partition))).collect());
        }
        out.push(Effect::Horizon(horizon.day, self.behind.keys().copied().collect()));
    }

    /// Asks for an anti-entropy exchange of each partition that is behind with its other holders.
    fn request(&mut self, view: &GcView<'_>, out: &mut Vec<Effect>) {
        let classes = view.metadata.state().classes();
        let before = self.behind.len();
        self.behind
            .retain(|partition, _| classes.contains(&partition.class) && sources(view, *partition).next().is_some());
        if self.behind.len() < before {
            out.push(self.tell_repair());
        }

        let mut wanted: BTreeMap<NodeId, BTreeSet<Partition>> = BTreeMap::new();
        for partition in self.behind.keys() {
            sources(view, *partition).for_each(|node| _ = wanted.entry(node).or_default().insert(*partition));
        }
        out.push(Effect::AntiEntropy(wanted));
    }

    fn tell_repair(&self) -> Effect {
        Effect::Behind(self.behind.keys().copied().collect())
    }
}

/// Returns the other holders of a partition, without those that an operator has declared lost.
fn sources(view: &GcView<'_>, partition: Partition) -> impl Iterator<Item = NodeId> {
    let owners = view.rings.into_iter().flat_map(move |rings| rings.owners(partition));
    owners.filter(|node| *node != view.me && !view.metadata.state().is_given_up(*node))
}
