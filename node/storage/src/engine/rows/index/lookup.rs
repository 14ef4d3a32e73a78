//! Reading the table `indexes`: pages for lookups, and the scrub's search for lost entries.
//!
//! Invariant: a page is returned only from a built section, without a stray in or beside its range.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use shoal_protocol::id::Partition;
use shoal_protocol::object::Object;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::rows::snapshot::Snapshot;
use crate::engine::rows::strays::{Search, is_stray};
use crate::index::entry::{self, EntryRange, Section, entries_of};
use crate::index::first::FirstEntries;
use crate::index::{Indexes, LookupError, LookupRequest};
use crate::key::{RowKey, encode_partition, successor};
use crate::row::SealedKind;
use crate::rowset::VerifyReport;
use crate::rules::Rule;

use super::{SectionHeader, Sections, may_have_rows};

impl Snapshot {
    /// Searches the present section of a request.
    pub(crate) fn look_up(&self, request: &mut LookupRequest) -> Result<Result<(), LookupError>, StoreFailure> {
        let extent = request.section.extent();
        let is_built = match SectionHeader::read(&self.indexes, request.section)? {
            Some(header) => header.next.is_none(),
            None => !may_have_rows(&self.rows, extent)?,
        };
        if !is_built && !Rule::IndexesAreBuilt.is_broken() {
            // A damaged header must not wait for the next sweep.
            let stray = Sections::read(&self.indexes, &request.section.prefix())?.stray;
            return Ok(Err(stray.map_or(LookupError::Unbuilt, LookupError::Stray)));
        }
        let end = successor(extent.prefix());
        if self.quarantine_between(Included(&extent.prefix()), end.as_deref().map_or(Unbounded, Excluded)).is_some() {
            return Ok(Err(LookupError::Quarantined));
        }

        for (ranges, page) in &mut request.searches {
            for range in ranges.iter() {
                if page.needs(range)
                    && let Some(stray) = self.search_entries(range, page)?
                {
                    return Ok(Err(LookupError::Stray(stray)));
                }
            }
        }
        Ok(Ok(()))
    }

    /// Offers the entries of a range to a page. Returns a key beside a stray.
    fn search_entries(&self, range: &EntryRange, page: &mut FirstEntries) -> Result<Option<Vec<u8>>, StoreFailure> {
        let (from, to, reverse) = (&range.from[..], &range.to[..], page.reverse);
        let start = if reverse { Excluded(to) } else { Included(from) };
        Search { kind: SealedKind::Index, start, reverse }
            .run(&self.indexes, |entry, _| Ok((from..to).contains(&entry) && page.offer(range, entry)))
    }
}

/// Compares the rows of a step of the scrub with the built sections of their partition.
pub(in crate::engine::rows) struct IndexScrub<'a> {
    snapshot: &'a Snapshot,
    built: Indexes,
    /// Entries that must exist.
    expected: Vec<Vec<u8>>,
    /// The place of some damage in each section that has any.
    lost: BTreeMap<Option<Section>, Vec<u8>>,
}

impl<'a> IndexScrub<'a> {
    pub(in crate::engine::rows) fn new(snapshot: &'a Snapshot, partition: Partition) -> Result<Self, StoreFailure> {
        let Sections { headers, stray } = Sections::read(&snapshot.indexes, &encode_partition(partition))?;
        let mut built = Indexes::new();
        for (section, header) in headers {
            let spec = header.filter(|header| header.next.is_none()).map(|header| (section.index, header.spec));
            built.entry(section.keyspace).or_default().extend(spec);
        }
        Ok(Self { snapshot, built, expected: Vec::new(), lost: stray.into_iter().map(|key| (None, key)).collect() })
    }

    /// Notes a whole row, and returns the weight of its entries.
    pub(in crate::engine::rows) fn add(&mut self, key: &RowKey, object: &Object) -> Result<usize, StoreFailure> {
        let entries = entries_of(self.built.get(&key.keyspace()), key, Some(object));
        let weight = entry::weight(&entries);
        self.expected.extend(entries);
        if self.expected.len() >= EXPECTED_COUNT_MAX {
            self.search()?;
        }
        Ok(weight)
    }

    pub(in crate::engine::rows) fn finish(&mut self, report: &mut VerifyReport) -> Result<(), StoreFailure> {
        self.search()?;
        for key in std::mem::take(&mut self.lost).into_values() {
            report.first_damage.get_or_insert_with(|| format!("an index has lost an entry at {}", key.escape_ascii()));
            report.lost_entries.push(key);
        }
        Ok(())
    }

    fn search(&mut self) -> Result<(), StoreFailure> {
        let (mut expected, mut ahead) = (std::mem::take(&mut self.expected), self.snapshot.read_ahead());
        expected.sort_unstable();
        for (at, entry) in expected.iter().enumerate() {
            ahead.entries(&expected[at..]);
            let sealed = self.snapshot.indexes.get(entry.as_slice()).map_err(failed)?;
            if sealed.is_none_or(|sealed| is_stray(SealedKind::Index, entry, sealed.value())) {
                self.lost.insert(Section::of(entry), entry.clone());
            }
        }
        Ok(())
    }
}

/// Entries that the scrub sorts before it searches for them: about those of one step.
const EXPECTED_COUNT_MAX: usize = 8_000;
