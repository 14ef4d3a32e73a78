//! Reading the table `indexes`: pages for lookups, and the scrub's search for lost entries.
//!
//! Shape: a search ends at the entry after those that it wants. Ranges in the *gap* before that
//! entry need no search.
//! Invariant: a page is returned only from a built section, without a corrupt key in or beside its
//! range.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;

use redb::ReadableTable;
use shoal_protocol::id::Partition;
use shoal_protocol::object::Object;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::rows::corrupt_keys::{Search, is_corrupt};
use crate::engine::rows::snapshot::Snapshot;
use crate::index::entry::{self, EntryRange, INTERLEAVED, Section};
use crate::index::first::FirstEntries;
use crate::index::{Found, IndexSearch, LookupError, LookupRequest};
use crate::key::{RowKey, encode_partition, successor};
use crate::row::SealedKind;
use crate::rowset::VerifyReport;
use crate::rules::StorageRule;

use super::{KeptIndexes, SectionHeader, Sections, may_have_rows};

/// Keys that the table lacks, because they lie between two intact neighbors. It is empty, or ends
/// at the second one.
type EntryGap = Range<Vec<u8>>;

impl Snapshot {
    /// Searches all indexes of a request in some of this file's partitions, which ascend. They must
    /// share one snapshot, because a flush can move a row from one index to another.
    pub(crate) fn look_up(
        &self,
        request: &mut LookupRequest,
        partitions: &[Partition],
    ) -> Result<Result<(), LookupError>, StoreFailure> {
        for search in &mut request.searches {
            request.partition = partitions[0];
            let searched_count = request.found.requested.searched_count();
            match self.search_interleaved(search, partitions, &mut request.found)? {
                Some(Ok(())) => continue,
                Some(Err(error)) => return Ok(Err(error)),
                // The partitions offer the same entries again.
                None => request.found.requested.reset_searched_count(searched_count),
            }

            for &partition in partitions {
                request.partition = partition;
                search.move_to(partition);
                if let Err(error) = self.search_section(search, &mut request.found)? {
                    return Ok(Err(error));
                }
            }
        }
        Ok(Ok(()))
    }

    fn search_section(
        &self,
        search: &mut IndexSearch,
        found: &mut Found,
    ) -> Result<Result<(), LookupError>, StoreFailure> {
        let extent = search.section.extent();
        let (header, mut gap) = self.search_header(search.section)?;
        let is_built = match header {
            Some(header) => header.next.is_none(),
            None => !may_have_rows(&self.rows, extent)?,
        };
        if !is_built && !StorageRule::IndexesAreBuilt.is_broken() {
            // A damaged header must not wait for the next sweep.
            let corrupt_at = Sections::read(&self.indexes, &search.section.prefix())?.corrupt_at;
            return Ok(Err(corrupt_at.map_or(LookupError::Unbuilt, LookupError::CorruptKey)));
        }
        if self.quarantines.contains_key(&extent.partition) {
            let start = extent.prefix();
            let end = successor(extent.prefix());
            if self
                .quarantine_between(
                    Included(&start[..]),
                    end.as_deref().map_or(Unbounded, Excluded),
                )
                .is_some()
            {
                return Ok(Err(LookupError::Quarantined));
            }
        }

        let mut suspect: Option<Vec<u8>> = None;
        search.find_collections::<StoreFailure>(&mut found.wild, |from| {
            let mut first: Option<Vec<u8>> = None;
            suspect =
                Search::ascending(SealedKind::Index, from).run(&self.indexes, |entry, _| {
                    first = Some(entry.to_vec());
                    Ok(false)
                })?;
            Ok(first.filter(|_| suspect.is_none()))
        })?;
        if let Some(corrupt_at) = suspect {
            return Ok(Err(LookupError::CorruptKey(corrupt_at)));
        }

        // Search for the wild rows (see `index.rs`) first. Their entries would follow the header,
        // so the gap behind it mostly shows that there are none.
        for (ranges, page) in
            [(&search.wild_ranges, &mut found.wild), (&search.ranges, &mut found.requested)]
        {
            for range in ranges {
                let is_needless = gap.contains(&range.from)
                    && (range.to <= gap.end || page.ends_below(range, &gap.end));
                if !is_needless
                    && page.needs(range)
                    && let Some(corrupt_at) = self.search_entries(range, page, &mut gap)?
                {
                    return Ok(Err(LookupError::CorruptKey(corrupt_at)));
                }
            }
        }
        Ok(Ok(()))
    }

    /// Returns the header of a section, and the gap behind it.
    fn search_header(
        &self,
        section: Section,
    ) -> Result<(Option<SectionHeader>, EntryGap), StoreFailure> {
        let prefix = section.prefix();
        let mut header = None;
        let mut gap = EntryGap::default();
        let corrupt_at =
            Search::ascending(SealedKind::Index, &prefix).run(&self.indexes, |key, sealed| {
                let is_header = key == prefix.as_slice();
                if is_header {
                    header = SectionHeader::decode(key, sealed);
                } else {
                    gap = [prefix.as_slice(), &[0]].concat()..key.to_vec();
                }
                Ok(is_header)
            })?;
        Ok((header, if corrupt_at.is_none() { gap } else { EntryGap::default() }))
    }

    /// Offers the entries of a range to a page, and notes the gap behind it. Returns a key beside a
    /// corrupt key, which voids that gap.
    fn search_entries(
        &self,
        range: &EntryRange,
        page: &mut FirstEntries,
        gap: &mut EntryGap,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        let from = &range.from[..];
        let to = &range.to[..];
        let reverse = page.reverse;
        let start = if reverse { Excluded(to) } else { Included(from) };
        Search { kind: SealedKind::Index, start, reverse }.run(&self.indexes, |entry, _| {
            if entry >= to {
                to.clone_into(&mut gap.start);
                entry.clone_into(&mut gap.end);
            }
            Ok((from..to).contains(&entry) && page.offer(range, entry))
        })
    }
}

/// Compares the rows of a step of the scrub with the built sections of their partition.
pub(in crate::engine::rows) struct IndexScrub<'a> {
    snapshot: &'a Snapshot,
    built: KeptIndexes,
    /// Entries that must exist.
    expected: Vec<Vec<u8>>,
    /// The place of some damage in each section that has any.
    lost: BTreeMap<Option<Section>, Vec<u8>>,
}

impl<'a> IndexScrub<'a> {
    pub(in crate::engine::rows) fn new(
        snapshot: &'a Snapshot,
        partition: Partition,
    ) -> Result<Self, StoreFailure> {
        let mut built = KeptIndexes::default();
        let mut lost = BTreeMap::new();
        for of in [INTERLEAVED, partition] {
            let mut sections = Sections::read(&snapshot.indexes, &encode_partition(of))?;
            lost.extend(sections.corrupt_at.take().map(|key| (None, key)));
            built.add(sections, |header| header.next.is_none());
        }
        Ok(Self { snapshot, built, expected: Vec::new(), lost })
    }

    /// Notes a whole row, and returns the weight of its entries.
    pub(in crate::engine::rows) fn add(
        &mut self,
        key: &RowKey,
        object: &Object,
    ) -> Result<usize, StoreFailure> {
        let entries = self.built.entries(key, Some(object));
        let weight = entry::weight(&entries);
        self.expected.extend(entries);
        if self.expected.len() >= EXPECTED_COUNT_MAX {
            self.search()?;
        }
        Ok(weight)
    }

    pub(in crate::engine::rows) fn finish(
        &mut self,
        report: &mut VerifyReport,
    ) -> Result<(), StoreFailure> {
        self.search()?;
        for key in std::mem::take(&mut self.lost).into_values() {
            report.first_damage.get_or_insert_with(|| {
                format!("an index has lost an entry at {}", key.escape_ascii())
            });
            report.lost_entries.push(key);
        }
        Ok(())
    }

    fn search(&mut self) -> Result<(), StoreFailure> {
        let mut expected = std::mem::take(&mut self.expected);
        let mut ahead = self.snapshot.read_ahead();
        expected.sort_unstable();
        for (at, entry) in expected.iter().enumerate() {
            ahead.entries(&expected[at..]);
            let sealed = self.snapshot.indexes.get(entry.as_slice()).map_err(failed)?;
            if sealed.is_none_or(|sealed| is_corrupt(SealedKind::Index, entry, sealed.value())) {
                self.lost.insert(Section::of(entry), entry.clone());
            }
        }
        Ok(())
    }
}

/// Entries that the scrub sorts before it searches for them: about those of one step.
const EXPECTED_COUNT_MAX: usize = 8_000;
