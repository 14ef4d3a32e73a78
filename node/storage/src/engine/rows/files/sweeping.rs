//! One sweep over the rows files of a store.
//!
//! Shape: sweeps go through the files in turn; one pass through all of them is a *lap*. A sweep
//! ends with the first file that has work, and only counts the rows of the others. So it is as
//! short as that of a single file, and no file keeps the others waiting.

use std::sync::Arc;

use crate::effect::StoreFailure;
use crate::key::encode_partition;
use crate::maintenance::gc::{Pass, Passed};
use crate::maintenance::row_counts::RowStats;
use crate::maintenance::sweeping::{Sweep, Swept};
use crate::rowset::CommittedChunk;

use super::{RowsFiles, ordinal, prefix};

#[derive(Debug, Default)]
pub(super) struct FilesLap {
    /// The ordinal of the first partition that the lap has not reached.
    next: u64,
    /// Whether a file of this lap has work left.
    is_unfinished: bool,
}

impl RowsFiles {
    /// Performs a sweep. `throttle` is called after each committed chunk, and may sleep.
    pub(in crate::engine) fn sweep(
        &mut self,
        work: &Sweep,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<Swept, StoreFailure> {
        let mut swept = Swept::default();
        let mut row_stats = RowStats::default();
        let is_continued = self.lap.next > 0;
        for index in 0..self.files.len() {
            let end = self.files[index].writer.run.end;
            let has_worked =
                swept.written.chunks > 0 || !swept.expired.is_empty() || swept.is_unfinished;
            let is_full = swept.due.count() >= self.files[index].writer.bounds.rows_max;
            if has_worked || is_full || end <= self.lap.next {
                row_stats.add(&self.change(index, |writer| writer.row_stats(work))?);
                continue;
            }
            let Swept { due, passed, .. } =
                std::mem::replace(&mut swept, self.sweep_file(index, work, throttle)?);
            swept.due.add(due);
            swept.passed = swept.passed.or(passed);
            row_stats.add(&swept.row_stats);
            self.lap = FilesLap {
                next: end,
                is_unfinished: self.lap.is_unfinished || swept.is_unfinished,
            };
        }

        // A keyspace can be dropped when the lap has passed its rows.
        self.lap.is_unfinished |=
            is_continued && row_stats.keyspaces.keys().any(|id| work.dropped.contains(id));
        swept.is_unfinished = self.lap.next < super::ALL_PARTITIONS.end
            || std::mem::take(&mut self.lap).is_unfinished;
        swept.row_stats = row_stats;
        self.compact(work, &mut swept, throttle)?;
        Ok(swept)
    }

    /// Sweeps one file. If the pass has reached it, the file gets the part with its own partitions.
    fn sweep_file(
        &mut self,
        index: usize,
        work: &Sweep,
        throttle: &mut dyn FnMut(CommittedChunk),
    ) -> Result<Swept, StoreFailure> {
        let run = self.files[index].writer.run.clone();
        let whole = work.pass.as_ref().filter(|pass| run.contains(&ordinal(&pass.from)));
        let pass = whole.map(|pass| {
            let own = pass
                .partitions
                .iter()
                .filter(|one| run.contains(&ordinal(&encode_partition(**one))));
            Pass { partitions: Arc::new(own.copied().collect()), ..pass.clone() }
        });
        let mut swept =
            self.change(index, |writer| writer.sweep(&Sweep { pass, ..work.clone() }, throttle))?;

        let following = (index + 1 < self.files.len()).then(|| prefix(run.end));
        swept.passed = swept.passed.zip(whole).map(|(part, whole)| Passed {
            pass: whole.clone(),
            next: part.next.or(following),
            ..part
        });
        Ok(swept)
    }
}
