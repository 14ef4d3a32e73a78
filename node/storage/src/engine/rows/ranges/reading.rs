//! Bounded reads of a tree: its root, the ranges of a level, and the rows of ranges.
//!
//! Invariants: a range with known damage has no hash, and neither have its ancestors. Rows are
//! listed only after their whole range was checked, because a peer takes the keys that are not
//! listed for absent.

use bytes::Bytes;
use shoal_protocol::id::Partition;
use shoal_protocol::object::Digest;

use crate::effect::StoreFailure;
use crate::engine::rows::ahead::RowsLeft;
use crate::engine::rows::snapshot::Snapshot;
use crate::rules::StorageRule;
use crate::tree::{
    Fanout, KeySpan, ListedRow, ROOT_LEVEL, RangesPage, RowsPage, TreeRange, TreeRoot,
};

use super::{CHECKED_RANGES_MAX, Level, RangeRow, StoredRange, Totals, rows_within};

/// A range of level 1 that was compared with its rows.
pub(crate) struct CheckedRange {
    pub(crate) span: KeySpan,
    pub(crate) found: Totals,
    /// Whether rows may be missing or outdated, or the range itself is damaged.
    pub(crate) is_wrong: bool,
}

impl Snapshot {
    pub(crate) fn root(&self, partition: Partition) -> Result<TreeRoot, StoreFailure> {
        let mut level = Level::lowest(partition);
        loop {
            let (stored, is_intact) = self.stored_range(level, &[])?;
            let is_alone = stored.span.to.is_none();
            if is_alone || level.number == ROOT_LEVEL {
                let range = self.shown(
                    partition,
                    StoredRange { span: KeySpan::ALL, ..stored },
                    is_intact && is_alone,
                );
                return Ok(TreeRoot { range, level: level.number });
            }
            level.number += 1;
        }
    }

    /// Returns the first `count_max` of the ranges of a level that cover `span`, but at least one.
    pub(crate) fn ranges(
        &self,
        partition: Partition,
        level: u8,
        span: &KeySpan,
        count_max: usize,
    ) -> Result<RangesPage, StoreFailure> {
        let mut level = Level { partition, number: level.clamp(1, ROOT_LEVEL) };
        if level.number > 1 && level.find(&self.ranges, &span.from)?.0.summary.is_none() {
            level.number = level.number.min(self.root(partition)?.level);
        }

        let mut page = RangesPage { next: Some(span.from.clone()), ..RangesPage::default() };
        while let Some(from) = page.next.take_if(|_| page.ranges.len() < count_max.max(1)) {
            let (stored, is_intact) = self.stored_range(level, &from)?;
            page.next = stored.span.to.clone().filter(|to| span.ends_after(to));
            page.suspects.extend((!is_intact).then_some(from));
            page.ranges.push(self.shown(partition, stored, is_intact));
        }
        Ok(page)
    }

    /// Lists the rows of `span`, range by range, until it has read `bytes_max`. It reads at least
    /// one range.
    pub(crate) fn list_rows(
        &self,
        partition: Partition,
        span: &KeySpan,
        bytes_max: usize,
    ) -> Result<RowsPage, StoreFailure> {
        let mut page = RowsPage { next: Some(span.from.clone()), ..RowsPage::default() };
        let mut ahead = self.read_ahead();
        while let Some(from) = page.next.take() {
            let rest = KeySpan { from: from.clone(), to: span.to.clone() };
            ahead.spans(partition, &[rest], RowsLeft::of_bytes(bytes_max - page.read_bytes));
            let range =
                self.check_range(partition, &from, |RangeRow { key, content, totals, .. }| {
                    if let Some((_, object)) =
                        content.filter(|_| totals.damaged == 0 && span.contains(key.position()))
                    {
                        page.rows.push(ListedRow {
                            key,
                            digest: Digest(totals.sum),
                            object: Bytes::from(object.into_owned()),
                        });
                    }
                    Ok(())
                })?;
            let is_suspect = range.is_wrong || range.found.damaged > 0;
            page.is_damaged |= is_suspect || self.equals_nothing(partition, &range.span);
            page.suspects.extend(is_suspect.then_some(from));

            page.read_bytes += usize::try_from(range.found.bytes).unwrap_or(bytes_max);
            page.next = range.span.to.filter(|to| span.ends_after(to));
            // Unreadable rows count no bytes.
            if page.read_bytes >= bytes_max || is_suspect {
                break;
            }
        }
        Ok(page)
    }

    /// Calls `each` with all rows of the range that contains a position, and compares them with its
    /// sum.
    pub(in crate::engine::rows) fn check_range(
        &self,
        partition: Partition,
        position: &[u8],
        mut each: impl FnMut(RangeRow<'_>) -> Result<(), StoreFailure>,
    ) -> Result<CheckedRange, StoreFailure> {
        let (stored, corrupt_range) = Level::lowest(partition).find(&self.ranges, position)?;
        let mut found = Totals::default();
        let mut is_unreadable = false;
        let corrupt_row = rows_within(&self.rows, partition, &stored.span, |key, value| {
            let row = RangeRow::read(&self.objects, key, value)?;
            found = found.plus(row.totals);
            is_unreadable |= row.content.is_none();
            each(row)?;
            Ok(!Fanout::default().is_overfull(found, CHECKED_RANGES_MAX))
        })?;
        let is_wrong = corrupt_range.or(corrupt_row).is_some()
            || stored.summary.is_none() && stored.span.to.is_some()
            || !stored.totals().accounts_for(found, is_unreadable);
        Ok(CheckedRange { span: stored.span, found, is_wrong })
    }

    /// Returns the range at a position, and whether it is intact. The level must not lie above the
    /// root.
    fn stored_range(
        &self,
        level: Level,
        position: &[u8],
    ) -> Result<(StoredRange, bool), StoreFailure> {
        let (stored, corrupt_at) = level.find(&self.ranges, position)?;
        let mut is_intact = corrupt_at.is_none();
        if stored.summary.is_none() {
            // Only a partition without rows has no range.
            rows_within(&self.rows, level.partition, &KeySpan::ALL, |_, _| {
                is_intact = false;
                Ok(false)
            })?;
        }
        Ok((stored, is_intact))
    }

    /// Returns a range as other replicas see it. A damaged one has no hash, so it differs from
    /// every other, and anti-entropy looks into it.
    fn shown(&self, partition: Partition, stored: StoredRange, is_intact: bool) -> TreeRange {
        let summary = stored.summary.unwrap_or_default();
        let is_sound = is_intact
            && summary.totals.damaged == 0
            && !self.equals_nothing(partition, &stored.span);
        let Totals { rows: rows_count, bytes, .. } = summary.totals;
        TreeRange { span: stored.span, hash: is_sound.then(|| summary.hash()), rows_count, bytes }
    }

    /// Returns whether a part of the span is in quarantine.
    fn equals_nothing(&self, partition: Partition, span: &KeySpan) -> bool {
        self.quarantined(partition).any(|lost| lost.overlaps(span))
            && !StorageRule::QuarantineEqualsNothing.is_broken()
    }
}
