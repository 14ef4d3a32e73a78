//! Interleaved sections: the entries of all partitions of a rows file, in one order.
//!
//! Rows and sections are sorted by partition first, so a query of a whole keyspace would search
//! each of 256. An interleaved section answers it with one search. There is one for each index that
//! spans partitions, and one for the order of keys if the rows have no collections.
//!
//! Shape: such a section is an ordinary one under the partition `INTERLEAVED`, so it is kept,
//! scrubbed and discarded like any other. A reader finds an entry's partition by the hash of its
//! name, and skips those that it was not asked for.
//! Source: docs/design/storage.md#interleaved-sections.
//! Invariant: the section only saves searches. While it is missing, unbuilt or of little use, the
//! partitions give the same answer.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included};
use std::ops::RangeBounds;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::index::IndexSpec;

use super::{IndexTask, SectionHeader};
use crate::effect::StoreFailure;
use crate::engine::rows::corrupt_keys::Search;
use crate::engine::rows::objects::ReadPairs;
use crate::engine::rows::ranges::Searched;
use crate::engine::rows::snapshot::Snapshot;
use crate::hint::is_hint_partition;
use crate::index::entry::{self, EntryRange, INTERLEAVED, KEY_ORDER, SECTION_BYTES, Section};
use crate::index::first::FirstEntries;
use crate::index::{Found, IndexSearch, Indexes, LookupError};
use crate::key::{
    Extent, HEAD_BYTES, PARTITION_BYTES, RowKey, encode_partition, split_partition, successor,
};
use crate::read::sorted_rows::SortedRows;
use crate::row::SealedKind;
use crate::rules::StorageRule;

/// The partitions in which a rows file has rows of a keyspace.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine::rows) struct Spread {
    pub(in crate::engine::rows) first: Partition,
    pub(in crate::engine::rows) count: usize,
}

/// Tells the entries of some partitions from those of the others.
struct PartitionFilter<'a> {
    keyspace: KeyspaceId,
    /// Ascending.
    partitions: &'a [Partition],
    /// How many more entries of other partitions may be skipped.
    skips_left: usize,
}

impl Snapshot {
    /// Adds the tasks that clear needless interleaved sections, and build missing ones.
    pub(super) fn survey_interleaved(
        &self,
        indexes: &Indexes,
        spreads: &BTreeMap<KeyspaceId, Spread>,
        headers: &BTreeMap<Section, Option<SectionHeader>>,
        tasks: &mut Vec<IndexTask>,
    ) -> Result<(), StoreFailure> {
        let mut wanted = BTreeMap::new();
        for (&keyspace, spread) in spreads {
            let section = |index| Section { partition: INTERLEAVED, keyspace, index };
            let has_header = |section: &Section| headers.get(section).is_some_and(Option::is_some);
            let is_spread = spread.count >= PARTITIONS_MIN;
            let is_unnamed = has_header(&section(KEY_ORDER))
                || (is_spread && self.has_unnamed_rows(keyspace, spread.first)?);

            let key_order = IndexSpec { paths: Vec::new(), collection: Bytes::new(), across: true };
            let specs = indexes.get(&keyspace).into_iter().flatten();
            let specs = specs.filter(|(_, spec)| spec.across);
            let sections = specs.map(|(index, spec)| (section(*index), spec.clone()));
            // A section stays if its rows become fewer, so that it is not built again and again.
            wanted.extend(
                sections
                    .chain(is_unnamed.then_some((section(KEY_ORDER), key_order)))
                    .filter(|(section, _)| is_spread || has_header(section)),
            );
        }

        for (section, header) in headers.iter().filter(|(of, _)| of.partition == INTERLEAVED) {
            if header.is_none() || !wanted.contains_key(section) {
                tasks.push(IndexTask::Clear(*section));
            }
        }
        for (section, spec) in wanted {
            let header = headers.get(&section).and_then(Option::as_ref);
            if header.is_none_or(|header| header.next.is_some()) {
                tasks.push(IndexTask::Build(section, spec));
            }
        }
        Ok(())
    }

    /// Returns whether the rows of a keyspace have the empty collection, as under layout `key`.
    fn has_unnamed_rows(
        &self,
        keyspace: KeyspaceId,
        partition: Partition,
    ) -> Result<bool, StoreFailure> {
        let place = Place { keyspace, collection: Bytes::new(), key: Bytes::new() };
        let prefix = RowKey::new(partition, &place);
        let mut is_found = false;
        Search::ascending(SealedKind::Row, prefix.as_bytes()).run(&self.rows, |key, _| {
            is_found = key.starts_with(prefix.as_bytes());
            Ok(false)
        })?;
        Ok(is_found)
    }

    /// Returns the first keys that a scan requests of some of this file's partitions; `None` if no
    /// interleaved section can tell them. The rows must have no collection.
    pub(in crate::engine::rows) fn interleaved_keys(
        &self,
        rows: &SortedRows,
        partitions: &[Partition],
        count_max: usize,
    ) -> Result<Option<Vec<RowKey>>, StoreFailure> {
        let Some((from, to)) = rows.part(partitions[0], 0) else { return Ok(Some(Vec::new())) };
        let (Included(first) | Excluded(first)) = &from else { return Ok(None) };
        let keyspace = first.keyspace();
        let section = Section { partition: INTERLEAVED, keyspace, index: KEY_ORDER };
        if !self.serves(section, partitions)? {
            return Ok(None);
        }

        // An entry is the end of its row's key, behind an empty term.
        let head = Extent { partition: partitions[0], keyspace: Some(keyspace) }.prefix();
        let entry_at = |bound: Bound<RowKey>| {
            bound.map(|key| match key.as_bytes().strip_prefix(&head[..]) {
                Some(names) => [&section.prefix()[..], EMPTY_TERM, names].concat(),
                None => successor(section.prefix().to_vec()).unwrap_or_default(),
            })
        };
        let from = entry_at(from);
        let to = entry_at(to);
        let bounds = (from.as_ref().map(Vec::as_slice), to.as_ref().map(Vec::as_slice));

        let mut filter = PartitionFilter::new(keyspace, partitions);
        let mut keys = Vec::new();
        let start = if rows.reverse { bounds.1 } else { bounds.0 };
        let search = Search { kind: SealedKind::Index, start, reverse: rows.reverse };
        let corrupt_at = search.run(&self.indexes, |entry, _| {
            if !RangeBounds::<[u8]>::contains(&bounds, entry) {
                return Ok(false);
            }
            let names = &entry[SECTION_BYTES + EMPTY_TERM.len()..];
            if let Some(partition) = filter.partition_of(&entry[SECTION_BYTES..]) {
                let keyspace = &head[PARTITION_BYTES..HEAD_BYTES];
                keys.push(RowKey::bound(&[&encode_partition(partition), keyspace, names]));
            }
            Ok(keys.len() < count_max && filter.skips_left > 0)
        })?;
        // The scrub finds the damage, and has the section built again.
        Ok((corrupt_at.is_none() && filter.skips_left > 0).then_some(keys))
    }

    /// Searches an index in some of this file's partitions at once. Returns `None` if no
    /// interleaved section can serve them; `found` then has only entries that they have, too.
    pub(super) fn search_interleaved(
        &self,
        search: &mut IndexSearch,
        partitions: &[Partition],
        found: &mut Found,
    ) -> Result<Option<Result<(), LookupError>>, StoreFailure> {
        let section = Section { partition: INTERLEAVED, ..search.section };
        let is_in_quarantine = partitions.iter().any(|each| self.quarantines.contains_key(each));
        if search.is_skip_scan() || is_in_quarantine || !self.serves(section, partitions)? {
            return Ok(None);
        }

        search.move_to(INTERLEAVED);
        let mut filter = PartitionFilter::new(section.keyspace, partitions);
        for (ranges, page) in
            [(&search.wild_ranges, &mut found.wild), (&search.ranges, &mut found.requested)]
        {
            for range in ranges {
                if let Some(corrupt_at) = self.offer_interleaved(range, &mut filter, page)? {
                    return Ok(Some(Err(LookupError::CorruptKey(corrupt_at))));
                }
                if filter.skips_left == 0 {
                    return Ok(None);
                }
            }
        }
        Ok(Some(Ok(())))
    }

    /// Offers the entries of a range to a page, as their partitions have them. Returns a key beside
    /// a corrupt key.
    fn offer_interleaved(
        &self,
        range: &EntryRange,
        filter: &mut PartitionFilter<'_>,
        page: &mut FirstEntries,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        if !page.needs(range) {
            return Ok(None);
        }
        let reverse = page.reverse;
        let start = if reverse { Excluded(&range.to[..]) } else { Included(&range.from[..]) };
        let mut own = Vec::new();
        Search { kind: SealedKind::Index, start, reverse }.run(&self.indexes, |entry, _| {
            if !(&range.from[..]..&range.to[..]).contains(&entry) {
                return Ok(false);
            }
            let sort_key = range.sort_key(entry).unwrap_or_default();
            let Some(partition) = filter.partition_of(&sort_key) else {
                return Ok(filter.skips_left > 0);
            };
            entry.clone_into(&mut own);
            own[..PARTITION_BYTES].copy_from_slice(&encode_partition(partition));
            Ok(page.offer(range, &own))
        })
    }

    /// Returns whether a section is built, and saves searches for so many partitions.
    fn serves(&self, section: Section, partitions: &[Partition]) -> Result<bool, StoreFailure> {
        if partitions.len() < PARTITIONS_MIN {
            return Ok(false);
        }
        let header = SectionHeader::read(&self.indexes, section)?;
        Ok(header.is_some_and(|header| header.next.is_none())
            || StorageRule::InterleavedSectionsAreBuilt.is_broken())
    }
}

impl<'a> PartitionFilter<'a> {
    const fn new(keyspace: KeyspaceId, partitions: &'a [Partition]) -> Self {
        Self { keyspace, partitions, skips_left: SKIPS_PER_SEARCH * partitions.len() }
    }

    /// Returns the partition of an entry by its `EntryRange::sort_key`, if it is a requested one.
    fn partition_of(&mut self, sort_key: &[u8]) -> Option<Partition> {
        let partition = entry::decode(sort_key).map(|entry| {
            let place =
                Place { keyspace: self.keyspace, collection: entry.collection, key: entry.key };
            place.partition(self.partitions[0].class)
        });
        let partition =
            partition.filter(|partition| self.partitions.binary_search(partition).is_ok());
        self.skips_left = match partition {
            Some(_) => self.skips_left + SKIPS_PER_SEARCH,
            None => self.skips_left.saturating_sub(1),
        };
        partition
    }
}

/// Returns the first partition that has a row from the key `from` on. Hints have no entries.
pub(super) fn next_partition(
    rows: &impl ReadPairs,
    from: &[u8],
) -> Result<Searched<Option<Partition>>, StoreFailure> {
    let mut found = None;
    let corrupt_at = Search::ascending(SealedKind::Row, from).run(rows, |key, _| {
        found = split_partition(key).map(|(partition, _)| partition);
        Ok(false)
    })?;
    // The partitions of hints follow all others.
    Ok((found.filter(|partition| !is_hint_partition(*partition)), corrupt_at))
}

/// A term without bytes, as an entry has it.
const EMPTY_TERM: &[u8] = &[0, 0];
/// Partitions from which a keyspace gets interleaved sections in a file, and a reader uses them.
/// Guess: fewer are searched about as quickly one by one. With more, mid-sized clusters would make
/// more searches; with fewer, more keyspaces would pay for the entries.
const PARTITIONS_MIN: usize = 8;
/// Entries of other partitions that a reader skips for each requested partition and entry, before
/// it searches the partitions instead. Guess: they take as long as one search.
const SKIPS_PER_SEARCH: usize = 8;
