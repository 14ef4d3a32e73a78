//! One step of the scrub: verifies some adjacent ranges in one snapshot.
//!
//! The *scrub* reads all rows in the background, to find damage before a client does, and while
//! other replicas can still repair it.
//!
//! Shape: each row is unpacked, hashed and decoded, and must have its entries in the feed, the
//! expiries and the indexes. Each range is compared with its rows, and each higher range that
//! begins in the step with its children. The last step compares the partition's counts.
//! Source: docs/design/repair.md#scrub.
//! Invariant: a step changes nothing. It names suspects, which `repair_ranges` checks again.

use bytes::Bytes;
use redb::ReadableTable;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::Object;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::encode_partition;
use crate::maintenance::row_counts::RowCounts;
use crate::maintenance::scrubbing::ScrubRequest;
use crate::row::{Row, RowSize};
use crate::rowset::VerifyReport;
use crate::tree::{KeySpan, TreeRoot};

use super::ahead::RowsLeft;
use super::feed;
use super::index::IndexScrub;
use super::partition_counts::PartitionCounts;
use super::ranges::{Level, RangeRow, Summary};
use super::row_counts::{self, RowFacts};
use super::snapshot::Snapshot;

struct ScrubStep<'a> {
    snapshot: &'a Snapshot,
    partition: Partition,
    /// Rows with a higher lsn must be in the feed.
    floor: Lsn,
    report: &'a mut VerifyReport,
    /// The rows of this step.
    counts: RowCounts,
    /// The entries that these rows must have in the expiries, each with the position of its range.
    due: Vec<(Vec<u8>, Bytes)>,
    indexes: IndexScrub<'a>,
    /// The work so far, in bytes.
    weight: usize,
}

impl Snapshot {
    /// Performs a step of the scrub.
    pub(crate) fn scrub(&self, request: ScrubRequest) -> Result<Box<VerifyReport>, StoreFailure> {
        let mut report = Box::<VerifyReport>::default();
        self.verify_step(request.partition, request.from, STEP_BYTES, &mut report)?;
        Ok(report)
    }

    /// Verifies a whole partition of a stopped store, and adds the findings to `report`.
    pub(crate) fn verify(
        &self,
        partition: Partition,
        report: &mut VerifyReport,
    ) -> Result<(), StoreFailure> {
        let mut found = RowCounts::default();
        let mut stored = RowCounts::default();
        report.next = Some(Bytes::new());
        while let Some(from) = report.next.take() {
            found.add(&self.verify_step(partition, from, STEP_BYTES, report)?);
        }
        row_counts::read(&self.row_counts, &encode_partition(partition), |_, _, counts| {
            stored.add(&counts)
        })?;
        report.uncounted.extend((stored != found).then_some(partition));
        Ok(())
    }

    /// Verifies whole ranges from a position on, until they weigh `bytes_max`. Returns the counts
    /// of their rows.
    pub(super) fn verify_step(
        &self,
        partition: Partition,
        from: Bytes,
        bytes_max: usize,
        report: &mut VerifyReport,
    ) -> Result<RowCounts, StoreFailure> {
        let root = self.root(partition)?;
        let floor = self.floor(partition)?.unwrap_or(Lsn(u64::MAX));
        let mut step = ScrubStep {
            snapshot: self,
            partition,
            floor,
            report,
            counts: RowCounts::default(),
            due: Vec::new(),
            indexes: IndexScrub::new(self, partition)?,
            weight: 0,
        };
        let mut span = KeySpan { to: Some(from.clone()), from };
        let mut ahead = self.read_ahead();
        while let Some(position) = span.to.take_if(|_| step.weight < bytes_max) {
            let left = RowsLeft { with_feed: true, ..RowsLeft::of_bytes(bytes_max - step.weight) };
            ahead.spans(partition, &[KeySpan { from: position.clone(), to: None }], left);
            span.to = step.verify_range(position)?;
        }
        step.verify_expiries()?;
        step.indexes.finish(step.report)?;
        (2..=root.level)
            .try_for_each(|number| step.verify_parents(Level { partition, number }, &span))?;
        if span.to.is_none() {
            step.verify_counts(&root)?;
        }

        step.report.next = span.to;
        step.report.steps_count =
            u32::try_from(root.range.bytes / bytes_max as u64).unwrap_or(u32::MAX);
        Ok(step.counts)
    }
}

impl ScrubStep<'_> {
    /// Verifies the range at a position, and returns its end.
    fn verify_range(&mut self, position: Bytes) -> Result<Option<Bytes>, StoreFailure> {
        let snapshot = self.snapshot;
        let mut is_sound = true;
        let range = snapshot.check_range(self.partition, &position, |row| {
            // The range can have grown since the last step ended.
            is_sound &= position > row.key.position() || self.verify_row(row, &position)?;
            Ok(())
        })?;
        if range.is_wrong
            || snapshot.quarantined(self.partition).any(|span| span.overlaps(&range.span))
        {
            self.wrong_range(1, &position);
        }
        self.report.suspects.extend((range.is_wrong || !is_sound).then_some(position));
        Ok(range.span.to)
    }

    /// Returns whether the row and its entry in the feed are intact.
    fn verify_row(
        &mut self,
        RangeRow { key, value, content, .. }: RangeRow<'_>,
        range: &Bytes,
    ) -> Result<bool, StoreFailure> {
        let row = Row::decode(key.as_bytes(), value);
        let object = content.and_then(|(_, bytes)| Object::decode(&bytes).ok());
        let size = RowSize::of(row.as_ref(), value);
        let facts = RowFacts::of(&key, size, object.as_ref(), row.and_then(|row| row.ends_at));
        self.counts.add(&facts.row_counts);
        self.weight +=
            key.as_bytes().len() + size.plain.max(object.as_ref().map_or(0, Object::weight));

        let report = &mut *self.report;
        report.rows += 1;
        report.rows_bytes += facts.row_counts.bytes;
        let Some((row, object)) = row.filter(|row| !row.partial).zip(object) else {
            report.first_damage.get_or_insert_with(|| format!("the row {key:?} is damaged"));
            report.damaged_rows.push(key);
            return Ok(false);
        };

        self.weight += self.indexes.add(&key, &object)?;
        if row.lsn > self.floor && !feed::lists(&self.snapshot.feed, &key, row.lsn)? {
            report
                .first_damage
                .get_or_insert_with(|| format!("the row {key:?} is not in its feed"));
            report.feed_missing += 1;
            return Ok(false);
        }
        report.feed_entries += u64::from(row.lsn > self.floor);
        self.due.extend(
            facts.due.entries(&key).into_iter().flatten().map(|entry| (entry, range.clone())),
        );
        Ok(true)
    }

    fn verify_expiries(&mut self) -> Result<(), StoreFailure> {
        let mut ahead = self.snapshot.read_ahead();
        for (index, (entry, range)) in self.due.iter().enumerate() {
            ahead.expiries(&self.due[index..]);
            if self.snapshot.expiries.get(entry.as_slice()).map_err(failed)?.is_none() {
                self.report.uncounted.extend([self.partition]);
                if !self.report.suspects.contains(range) {
                    self.report.suspects.push(range.clone());
                }
            }
        }
        Ok(())
    }

    /// Compares the ranges of a level that begin within `span` with their children.
    fn verify_parents(&mut self, level: Level, span: &KeySpan) -> Result<(), StoreFailure> {
        let table = &self.snapshot.ranges;
        let mut next = Some(span.from.clone());
        while let Some(position) = next {
            let (range, _) = level.find(table, &position)?;
            if range.span.from == position {
                let children =
                    range.summary.map(|_| level.below().within(table, &range.span)).transpose()?;
                if children.is_none_or(|(children, _)| {
                    Some(Summary::of(level.number, &children)) != range.summary
                }) {
                    self.wrong_range(level.number, &position);
                    self.report.suspects.push(position);
                }
            }
            next = range.span.to.filter(|to| span.ends_after(to));
        }
        Ok(())
    }

    fn verify_counts(&mut self, root: &TreeRoot) -> Result<(), StoreFailure> {
        let partition = self.partition;
        let key = encode_partition(self.partition);
        let sealed = self.snapshot.counts.get(key.as_slice()).map_err(failed)?;
        let counts = sealed.map_or(Some(PartitionCounts::default()), |sealed| {
            PartitionCounts::decode(&key, sealed.value())
        });
        if counts.is_none_or(|counts| counts.rows != root.range.rows_count) {
            self.report.first_damage.get_or_insert_with(|| {
                format!("the counts of {partition:?} are wrong or unreadable")
            });
            self.report.counts_wrong.push(partition);
            self.report.suspects.push(Bytes::new());
        }
        if feed::has_corrupt_key(&self.snapshot.feed, &feed::feed_key(partition, Lsn(u64::MAX)))? {
            self.report.first_damage.get_or_insert_with(|| {
                format!("the feed of {partition:?} ends with a damaged entry")
            });
            self.report.suspects.push(Bytes::new());
        }
        self.report.partitions += 1;
        Ok(())
    }

    fn wrong_range(&mut self, level: u8, position: &Bytes) {
        let what = || {
            format!("the range of level {level} at {position:?} in {:?} is damaged", self.partition)
        };
        self.report.first_damage.get_or_insert_with(what);
        self.report.ranges_wrong.push(self.partition);
    }
}

/// The weight of objects after which a step ends. Guess: a second of a slow disk. Larger steps hold
/// a snapshot and a reader thread for longer; smaller ones repeat the fixed work of a step more
/// often.
const STEP_BYTES: usize = 4 << 20;
