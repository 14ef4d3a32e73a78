//! The snapshots that are held for cuts, and the reads of anti-entropy on them. The I/O threads of an engine share them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_protocol::repair::CutId;

use super::rows::Snapshot;
use crate::effect::{RepairEvent, StoreFailure};
use crate::maintenance::cuts::{TreeRead, TreeResult};

/// It keeps the files open: drop all clones before opening them again.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldSnapshots(Arc<Mutex<BTreeMap<CutId, Arc<Snapshot>>>>);

impl HeldSnapshots {
    /// Performs a `RowsEffect::Hold`.
    pub(super) fn hold(&self, cuts: BTreeSet<CutId>, present: &Arc<Snapshot>) {
        // Ending a snapshot takes time, so this clone outlives the lock.
        let before = self.locked().clone();
        *self.locked() = cuts.into_iter().map(|cut| (cut, before.get(&cut).unwrap_or(present).clone())).collect();
    }

    /// Reads from the snapshot of the cut, or from the present rows if that has ended.
    pub(super) fn read(&self, read: TreeRead, present: &Arc<Snapshot>) -> Result<RepairEvent, StoreFailure> {
        let held = read.cut().and_then(|cut| self.locked().get(&cut).cloned());
        let rows = held.as_ref().unwrap_or(present);
        Ok(match read {
            TreeRead::Roots { id, partitions, .. } => {
                let roots = partitions.into_iter().map(|partition| Ok((partition, rows.shown_root(partition)?)));
                RepairEvent::Tree { id, result: TreeResult::Roots(roots.collect::<Result<_, StoreFailure>>()?) }
            }
            TreeRead::Page { id, request } => {
                RepairEvent::Tree { id, result: rows.tree_page(&request, held.is_some())? }
            }
        })
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<CutId, Arc<Snapshot>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
