//! The snapshots that are held for cuts, and the reads of anti-entropy on them. The storage threads
//! of an engine share them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_protocol::repair::CutId;

use super::rows::{FilesReader, Snapshots};
use crate::effect::{RepairEvent, StoreFailure};
use crate::maintenance::cuts::{TreeRead, TreeResult};

/// It keeps the files open: drop all clones before opening them again.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldSnapshots(Arc<Mutex<BTreeMap<CutId, Snapshots>>>);

impl HeldSnapshots {
    /// Performs a `RowsEffect::Hold`.
    pub(super) fn hold(&self, cuts: BTreeSet<CutId>, present: &Snapshots) {
        // Ending a snapshot takes time, so this clone outlives the lock.
        let before = self.locked().clone();
        *self.locked() = cuts
            .into_iter()
            .map(|cut| (cut, before.get(&cut).unwrap_or(present).clone()))
            .collect();
    }

    /// Reads from the snapshot of the cut, or from the present rows if that has ended.
    pub(super) fn read(
        &self,
        read: TreeRead,
        files: &FilesReader,
    ) -> Result<RepairEvent, StoreFailure> {
        let held = read.cut().and_then(|cut| self.locked().get(&cut).cloned());
        let at_cut = |partition| held.as_ref().map(|held| held.of(partition));
        Ok(match read {
            TreeRead::Roots { id, partitions, .. } => {
                let roots = partitions.into_iter().map(|partition| {
                    files.read(partition, |present| {
                        Ok((partition, at_cut(partition).unwrap_or(present).shown_root(partition)?))
                    })
                });
                RepairEvent::Tree {
                    id,
                    result: TreeResult::Roots(roots.collect::<Result<_, StoreFailure>>()?),
                }
            }
            TreeRead::Page { id, request } => {
                let result = files.read(request.partition, |present| {
                    at_cut(request.partition).unwrap_or(present).tree_page(&request, held.is_some())
                })?;
                RepairEvent::Tree { id, result }
            }
        })
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<CutId, Snapshots>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
