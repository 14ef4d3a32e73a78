//! The writer's part in the repair of damage: checks suspect ranges, and ends quarantines.
//!
//! Shape: a check removes corrupt keys, sums its range and that one's ancestors again, and restores
//! the entries of its rows in other tables. If the rows do not match the old sum, `ranges` puts
//! them into quarantine.
//! Source: docs/design/repair.md#damaged-ranges.

use bytes::Bytes;
use shoal_protocol::id::{Lsn, Partition};

use crate::effect::{RepairEvent, StoreDone, StoreFailure};
use crate::key::RowKey;
use crate::maintenance::scrubbing::{RangeRepair, RangeRepairTask, RangesRepaired};
use crate::tree::KeySpan;

use super::flush::{RowTables, put_counts};
use super::snapshot::Snapshot;
use super::{RowsWriter, expiries, feed, partition_counts, quarantine, recount};

impl RowsWriter {
    pub(crate) fn repair_ranges(
        &mut self,
        work: RangeRepair,
    ) -> Result<RangesRepaired, StoreFailure> {
        let partition = work.partition;
        let snapshot = self.reader().snapshot();
        let positions = match &work.task {
            RangeRepairTask::Check(positions) => positions.clone(),
            RangeRepairTask::Refused(position)
                if snapshot.quarantined(partition).any(|span| span.contains(position)) =>
            {
                Vec::new()
            }
            RangeRepairTask::Refused(position) => vec![position.clone()],
            RangeRepairTask::Rebuild(entry) => {
                tracing::error!(
                    ?partition,
                    "an index has lost an entry; rebuilding it in this partition"
                );
                self.change_rows(|_, tables| tables.discard_section(entry))?;
                Vec::new()
            }
            RangeRepairTask::Release(rest) => {
                if snapshot
                    .quarantines
                    .get(&partition)
                    .is_some_and(|quarantine| quarantine.serial == rest.serial)
                {
                    self.change_rows(|_, tables| {
                        quarantine::put(&mut tables.quarantine, partition, rest)
                    })?;
                    // The rest is no new loss.
                    self.reported.insert(partition, rest.clone());
                }
                Vec::new()
            }
        };

        let (now, later) = positions.split_at(positions.len().min(CHECKS_MAX));
        let mut repaired = RangesRepaired { work, damaged: Vec::new(), suspects: later.to_vec() };
        if !now.is_empty() {
            let fanout = self.bounds.fanout;
            self.change_rows(|_, tables| {
                repaired.damaged = restore_entries(tables, &snapshot, partition, now)?;
                tables
                    .tree
                    .suspects
                    .extend(now.iter().map(|position| (partition, KeySpan::only(position))));
                tables.update_trees(fanout)?;
                let unchecked = tables.tree.unchecked.drain(..).filter(|(of, _)| *of == partition);
                repaired.suspects.extend(unchecked.map(|(_, position)| position));
                Ok(())
            })?;
        }
        Ok(repaired)
    }

    /// Reports the quarantines that have begun or changed since the last call, or since the file
    /// was opened.
    pub(crate) fn new_quarantines(&mut self) -> Vec<StoreDone> {
        let current = self.reader().snapshot().quarantines.clone();
        let reported = std::mem::replace(&mut self.reported, current.clone());
        let new = current
            .into_iter()
            .filter(|(partition, quarantine)| reported.get(partition) != Some(quarantine));
        new.map(|(partition, quarantine)| {
            StoreDone::Repair(RepairEvent::Quarantined { partition, quarantine })
        })
        .collect()
    }
}

/// Makes counts, feed and expiries fit the rows of the ranges at `positions`. Returns the damaged
/// rows among these.
fn restore_entries(
    tables: &mut RowTables<'_>,
    snapshot: &Snapshot,
    partition: Partition,
    positions: &[Bytes],
) -> Result<Vec<RowKey>, StoreFailure> {
    let stored = partition_counts::load(tables, partition)?;
    if stored.rows != snapshot.root(partition)?.range.rows_count
        && recount::cursor(&tables.row_counts, partition)?.is_none()
    {
        recount::begin(tables, partition)?;
    }

    let mut counts = stored;
    let mut damaged = Vec::new();
    // A corrupt key at the end of a feed would stay the neighbor of every search.
    let mut unlisted = vec![Lsn(u64::MAX)];
    for position in positions {
        snapshot.check_range(partition, position, |found| {
            let Some((row, _)) = found.content.as_ref().filter(|(row, _)| !row.partial) else {
                damaged.push(found.key);
                return Ok(());
            };
            // Entries of removed rows may be lost as well, so the feed's readers must see a gap.
            if row.lsn > counts.floor && !feed::lists(&tables.feed, &found.key, row.lsn)? {
                unlisted.push(row.lsn);
                feed::reset(&tables.feed, &mut counts, partition, row.lsn)?;
            }
            expiries::restore(&mut tables.expiries, &found.key, &found.facts())
        })?;
    }
    if counts != stored {
        put_counts(&mut tables.counts, partition, counts)?;
    }
    unlisted
        .into_iter()
        .try_for_each(|lsn| feed::remove_corrupt_key(tables, &feed::feed_key(partition, lsn)))?;
    Ok(damaged)
}

/// Ranges that one transaction checks. At worst, they have as many bytes as the splits of a chunk.
const CHECKS_MAX: usize = 8;
