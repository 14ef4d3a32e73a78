//! Reading the table `indexes`: pages for lookups, and the scrub's search for lost entries.
//!
//! Invariant: a page is returned only from a built section, without a stray in or beside its range.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use shoal_protocol::id::Partition;
use shoal_protocol::index::{IndexEntry, IndexPage};
use shoal_protocol::object::Object;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::rows::snapshot::Snapshot;
use crate::engine::rows::strays::{Search, is_stray};
use crate::index::entry::{self, EntryRange, Section, entries_of};
use crate::index::{Indexes, LookupError, LookupRequest};
use crate::key::{RowKey, encode_partition, successor};
use crate::row::SealedKind;
use crate::rowset::VerifyReport;
use crate::rules::Rule;

use super::{SectionHeader, Sections, may_have_rows};

impl Snapshot {
    pub(crate) fn look_up(&self, request: &LookupRequest) -> Result<Result<IndexPage, LookupError>, StoreFailure> {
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

        let mut stray = None;
        let [requested, wild] = request.ranges.each_ref().map(|(range, postings)| {
            let mut entries = postings.clone();
            stray = self.first_entries(range, &mut entries)?.or(stray.take());
            Ok::<_, StoreFailure>(page_of(range, entries, request.across))
        });
        let ((entries, finished), (wild, is_all)) = (requested?, wild?);
        let wild = is_all.then(|| wild.into_iter().map(|entry| (entry.collection, entry.key)).collect());
        Ok(stray.map_or(Ok(IndexPage { entries, finished, wild }), |key| Err(LookupError::Stray(key))))
    }

    /// Adds a page of a range to `entries`, and the next entry if there is one. Returns a key beside a stray.
    fn first_entries(&self, range: &EntryRange, entries: &mut Vec<Arc<[u8]>>) -> Result<Option<Vec<u8>>, StoreFailure> {
        let (from, to, mut fits) = (&range.from[..], &range.to[..], range.limit());
        let start = if range.reverse { Excluded(to) } else { Included(from) };
        Search { kind: SealedKind::Index, start, reverse: range.reverse }.run(&self.indexes, |entry, _| {
            let is_within = (from..to).contains(&entry);
            entries.extend(is_within.then(|| entry.into()));
            Ok(is_within && fits(entry))
        })
    }
}

/// Returns the first page of `entries`, and whether it has them all. Each source has given more than a page or all that it
/// has, so the page has no gap.
fn page_of(range: &EntryRange, mut entries: Vec<Arc<[u8]>>, across: bool) -> (Vec<IndexEntry>, bool) {
    entries.sort_by(|a, b| if range.reverse { b.cmp(a) } else { a.cmp(b) });
    entries.dedup();
    let mut fits = range.limit();
    let count = entries.iter().take_while(|entry| fits(entry)).count();
    (entries[..count].iter().filter_map(|entry| entry::decode(entry, across)).collect(), count == entries.len())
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
