//! Building and dropping indexes: each sweep compares the sections with the wanted indexes, and
//! does one chunk of work.
//!
//! Source: docs/design/storage.md#indexes.
//! Invariant: the cursor of a build is committed with its entries, so the build goes on after a
//! restart.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::index::IndexSpec;
use shoal_protocol::object::Object;

use crate::effect::{DiskSpace, StoreFailure};
use crate::engine::failed;
use crate::engine::rows::RowsWriter;
use crate::engine::rows::ahead::RowsLeft;
use crate::engine::rows::corrupt_keys::Search;
use crate::engine::rows::flush::{Bounds, RowTables};
use crate::engine::rows::ranges::rows_within;
use crate::engine::rows::snapshot::Snapshot;
use crate::index::entry::{INTERLEAVED, KEY_ORDER, Section, entries_in};
use crate::index::{IndexSpecs, IndexStats, Indexes, ids};
use crate::key::{Extent, encode_partition, push_escaped, split_partition, successor};
use crate::maintenance::row_counts::RowStats;
use crate::maintenance::sweeping::Swept;
use crate::row::SealedKind;
use crate::rowset::WriteVolume;
use crate::tree::KeySpan;

use super::interleaved::{Spread, next_partition};
use super::{EntryChanges, SectionHeader, Sections, may_have_rows, wanted_sections};

pub(in crate::engine::rows) enum IndexTask {
    /// Remove the corrupt key beside this key.
    Repair(Vec<u8>),
    Clear(Section),
    Build(Section, IndexSpec),
}

impl Snapshot {
    /// Returns the work that is left, and adds the indexes to `stats`. `counts` has the rows of the
    /// indexed keyspaces, and `spreads` the partitions of all keyspaces.
    pub(in crate::engine::rows) fn survey_indexes(
        &self,
        wanted: &Indexes,
        counts: &BTreeMap<Extent, u64>,
        spreads: &BTreeMap<KeyspaceId, Spread>,
        stats: &mut RowStats,
    ) -> Result<Vec<IndexTask>, StoreFailure> {
        let Sections { headers, corrupt_at } = Sections::read(&self.indexes, &[])?;
        stats.indexes = ids(wanted).into_iter().map(|id| (id, IndexStats::default())).collect();

        let mut tasks = Vec::new();

        // Clear the sections that have no header, no wanted index, or no rows.
        for (section, header) in headers.iter().filter(|(of, _)| of.partition != INTERLEAVED) {
            let is_kept = header.is_some()
                && stats.indexes.contains_key(&(section.keyspace, section.index))
                && (counts.contains_key(&section.extent())
                    || may_have_rows(&self.rows, section.extent())?);
            tasks.extend((!is_kept).then_some(IndexTask::Clear(*section)));
        }

        // Build the wanted sections that are missing or unfinished.
        for (&extent, &rows_count) in counts {
            for (section, spec) in wanted_sections(wanted, extent) {
                let header = headers.get(&section).and_then(Option::as_ref);
                let (passed, entries, bytes) =
                    header.map_or((0, 0, 0), |of| (of.rows_count, of.entries_count, of.bytes));
                let has_sums = header.is_some_and(|header| header.has_sums);
                let mut found = IndexStats { rows_count, rows_left: 0, entries, bytes, has_sums };
                if header.is_none_or(|header| header.next.is_some()) {
                    found.rows_left = rows_count.saturating_sub(passed).max(1);
                    tasks.push(IndexTask::Build(section, spec.clone()));
                }
                stats.indexes.entry((section.keyspace, section.index)).or_default().add(&found);
            }
        }

        self.survey_interleaved(wanted, spreads, &headers, &mut tasks)?;

        // Damage comes first, because it may have hidden a section from this survey.
        let tasks = corrupt_at.map_or(tasks, |key| vec![IndexTask::Repair(key)]);
        stats.entries_count += SECTION_COST * headers.len();
        stats.has_index_work = !tasks.is_empty();
        Ok(tasks)
    }
}

impl RowsWriter {
    /// Works through `tasks` until a chunk is full. A build pauses before it would take the space
    /// of clients' writes.
    pub(in crate::engine::rows) fn sweep_indexes(
        &mut self,
        mut tasks: Vec<IndexTask>,
        free_space: DiskSpace,
        swept: &mut Swept,
    ) -> Result<(), StoreFailure> {
        tasks.retain(|task| {
            free_space
                < if matches!(task, IndexTask::Build(..)) {
                    DiskSpace::Scarce
                } else {
                    DiskSpace::None
                }
        });
        if tasks.is_empty() {
            return Ok(());
        }
        let mut chunk = IndexChunk { bounds: self.bounds, count: 0, weight: 0, written_bytes: 0 };
        self.change_rows(|_, tables| {
            tasks.iter().try_for_each(|task| match task {
                _ if chunk.is_full() => Ok(()),
                IndexTask::Repair(key) => tables.remove_corrupt_entry(key),
                IndexTask::Clear(section) => chunk.clear(tables, *section),
                IndexTask::Build(section, spec) => chunk.build(tables, *section, spec),
            })
        })?;
        swept.written.add(&WriteVolume {
            chunks: 1,
            feed_bytes: chunk.written_bytes,
            ..WriteVolume::default()
        });
        swept.is_unfinished |= chunk.is_full();
        Ok(())
    }
}

/// The work of one transaction.
struct IndexChunk {
    bounds: Bounds,
    /// Rows that were read, and entries that were removed.
    count: usize,
    weight: usize,
    written_bytes: u64,
}

impl IndexChunk {
    const fn is_full(&self) -> bool {
        self.count >= self.bounds.rows_max || self.weight >= self.bounds.bytes_max
    }

    /// Removes the beginning of a section, and so its header first.
    fn clear(&mut self, tables: &mut RowTables<'_>, section: Section) -> Result<(), StoreFailure> {
        let prefix = section.prefix();
        let mut last = prefix.to_vec();
        let corrupt_at =
            Search::ascending(SealedKind::Index, &prefix).run(&tables.indexes, |key, _| {
                let goes_on = key.starts_with(&prefix) && !self.is_full();
                if goes_on {
                    self.count += 1;
                    self.weight += key.len();
                    key.clone_into(&mut last);
                }
                Ok(goes_on)
            })?;
        if let Some(key) = corrupt_at {
            // The remaining tasks may be outdated now.
            self.count = self.bounds.rows_max;
            return tables.remove_corrupt_entry(&key);
        }
        tables.indexes.retain_in(&prefix[..]..=&last[..], |_, _| false).map_err(failed)
    }

    /// Adds the entries of the next rows.
    fn build(
        &mut self,
        tables: &mut RowTables<'_>,
        section: Section,
        spec: &IndexSpec,
    ) -> Result<(), StoreFailure> {
        // All covered collections begin with this.
        let mut first = section.keyspace.0.to_be_bytes().to_vec();
        push_escaped(&mut first, &spec.collection);
        first.truncate(first.len() - 2);
        let is_interleaved = section.partition == INTERLEAVED;
        let start = if is_interleaved { Bytes::new() } else { Bytes::from(first.clone()) };
        let header = SectionHeader::read(&tables.indexes, section)?;
        let mut header = header.unwrap_or_else(|| SectionHeader::new(spec, Some(start)));
        let Some(from) = header.next.take() else { return Ok(()) };

        let to = successor(first.clone()).map(Bytes::from);
        let mut build = SectionBuild { section, header, changes: EntryChanges::default() };
        let corrupt_at = if is_interleaved {
            self.add_partitions(tables, &mut build, &from, &KeySpan { from: first.into(), to })?
        } else {
            self.add_rows(tables, &mut build, section.partition, &KeySpan { from, to })?
        };
        if let Some(key) = corrupt_at {
            return tables.remove_corrupt_keys(&key, None, 1);
        }

        self.count += 1;
        tables.put_header(section, &build.header)?;
        self.written_bytes += tables.change_entries(build.changes)?;
        Ok(())
    }

    /// Does the same as `add_rows` in each partition of the file, from the row key `from` on.
    fn add_partitions(
        &mut self,
        tables: &RowTables<'_>,
        build: &mut SectionBuild,
        from: &[u8],
        covered: &KeySpan,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        let mut from = from.to_vec();
        loop {
            let (partition, corrupt_at) = next_partition(&tables.rows, &from)?;
            let Some(partition) = partition.filter(|_| corrupt_at.is_none()) else {
                return Ok(corrupt_at);
            };
            let mut span = covered.clone();
            if let Some((_, position)) = split_partition(&from).filter(|(of, _)| *of == partition) {
                span.from = span.from.max(Bytes::copy_from_slice(position));
            }

            let corrupt_at = self.add_rows(tables, build, partition, &span)?;
            let prefix = encode_partition(partition);
            if let Some(next) = &mut build.header.next {
                *next = [&prefix[..], next].concat().into();
            }
            match successor(prefix.to_vec()) {
                Some(next) if corrupt_at.is_none() && build.header.next.is_none() => from = next,
                Some(_) | None => return Ok(corrupt_at),
            }
        }
    }

    /// Collects the entries of a span of rows. If the chunk becomes full, notes the next position
    /// in the header. Returns a key beside a corrupt key.
    fn add_rows(
        &mut self,
        tables: &RowTables<'_>,
        build: &mut SectionBuild,
        partition: Partition,
        span: &KeySpan,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        let SectionBuild { section, header, changes } = build;
        let specs = IndexSpecs::from([(section.index, header.spec.clone())]);
        let mut ahead = tables.ahead.clone();
        rows_within(&tables.rows, partition, span, |key, value| {
            if self.is_full() {
                header.next = Some(Bytes::copy_from_slice(key.position()));
                return Ok(false);
            }
            let left = RowsLeft::of_bytes(self.bounds.bytes_max - self.weight);
            ahead.rows(
                key.as_bytes(),
                Unbounded,
                RowsLeft { count: self.bounds.rows_max - self.count, ..left },
            );

            let mut object = None;
            if section.index != KEY_ORDER {
                let read = tables.objects.read(&key, value)?.filter(|(row, _)| !row.partial);
                object = read.and_then(|(_, bytes)| Object::decode(&bytes).ok());
            }
            let added = entries_in(section.partition, Some(&specs), &key, object.as_ref());
            self.weight += object.map_or(0, |object| object.weight());
            self.weight += changes.add(EntryChanges { removed: Vec::new(), added });
            self.count += 1;
            header.rows_count += 1;
            Ok(true)
        })
    }
}

/// What one chunk adds to a section.
struct SectionBuild {
    section: Section,
    header: SectionHeader,
    changes: EntryChanges,
}

/// Finding a section takes as long as reading so many row counts. Guess. The pause between sweeps
/// grows with this work, so a larger value makes sweeps rarer, and a smaller one lets them take
/// more of the thread's time.
const SECTION_COST: usize = 8;
