//! The table `indexes`: the entries of all indexes, which change in the transaction of their rows.
//!
//! Shape: a *section* is the part of one index in one partition. It begins with a *header*, which
//! has the definition and the progress of the build. Entries without a header are garbage, which
//! sweeps remove. So removing a header drops a section, or has it built again. Some indexes also
//! have one section for all partitions of the file (`interleaved`).
//! Source: docs/design/storage.md#indexes, docs/formats/rows.md#indexes.
//! Invariants: an entry changes in the transaction of its row, because a lost entry would hide the
//! row from queries. Every change of rows follows the headers in the file, whatever indexes the
//! store knows. Each readable row that a build has passed has all its entries.

mod building;
mod interleaved;
mod lookup;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redb::ReadableTableMetadata;
use shoal_protocol::codec;
use shoal_protocol::index::IndexSpec;
use shoal_protocol::object::Object;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::hint::is_hint_partition;
use crate::index::entry::{INTERLEAVED, Section, entries_in, is_summed, weight};
use crate::index::{IndexSpecs, Indexes};
use crate::key::{Extent, RowKey, successor};
use crate::row::{SealedKind, seal, unseal};

pub(super) use self::building::IndexTask;
pub(super) use self::interleaved::Spread;
pub(super) use self::lookup::IndexScrub;
use super::corrupt_keys::{Search, is_corrupt, out_of_order, remove_beside};
use super::flush::RowTables;
use super::objects::ReadPairs;
use super::sorted::{KeyValue, write_sorted};

#[derive(Clone, Debug)]
pub(super) struct SectionHeader {
    spec: IndexSpec,
    /// The first position that the build has not passed; `None` once it has ended. In an
    /// interleaved section it begins with the partition.
    next: Option<Bytes>,
    /// The rows that the build has passed.
    rows_count: u64,
    entries_count: u64,
    bytes: u64,
    /// Whether any row has had additions to the field.
    has_sums: bool,
}

/// The sections in a part of the table.
#[derive(Default)]
struct Sections {
    /// `None` for a section that has only garbage.
    headers: BTreeMap<Section, Option<SectionHeader>>,
    /// The neighbor of a corrupt key that may hide a section.
    corrupt_at: Option<Vec<u8>>,
}

/// The indexes that a change of rows must keep.
#[derive(Default)]
pub(super) struct KeptIndexes(BTreeMap<Extent, IndexSpecs>);

#[derive(Debug, Default)]
pub(super) struct EntryChanges {
    pub(super) removed: Vec<Vec<u8>>,
    pub(super) added: Vec<Vec<u8>>,
}

impl KeptIndexes {
    /// Returns the entries of a row in its own and in the interleaved sections; see `entries_of`.
    pub(super) fn entries(&self, key: &RowKey, object: Option<&Object>) -> Vec<Vec<u8>> {
        let entries_in = |partition| {
            let specs = self.0.get(&Extent { partition, keyspace: Some(key.keyspace()) });
            entries_in(partition, specs, key, object)
        };
        if is_hint_partition(key.partition()) {
            return entries_in(key.partition());
        }
        let mut entries = entries_in(INTERLEAVED);
        entries.append(&mut entries_in(key.partition()));
        entries
    }

    /// Adds the sections that have a header and meet a condition.
    fn add(&mut self, sections: Sections, is_kept: impl Fn(&SectionHeader) -> bool) {
        for (section, header) in sections.headers {
            let spec = header.filter(&is_kept).map(|header| (section.index, header.spec));
            self.0.entry(section.extent()).or_default().extend(spec);
        }
    }
}

impl EntryChanges {
    /// Compares the sorted entries of a row. Unless the row was readable, it may never have had
    /// those `before`.
    pub(super) fn between(before: &[Vec<u8>], mut added: Vec<Vec<u8>>, was_readable: bool) -> Self {
        let removed =
            before.iter().filter(|entry| added.binary_search(entry).is_err()).cloned().collect();
        added.retain(|entry| !was_readable || before.binary_search(entry).is_err());
        Self { removed, added }
    }

    /// Adds the changes of another row, and returns their weight.
    pub(super) fn add(&mut self, other: Self) -> usize {
        let weight = weight(&other.removed) + weight(&other.added);
        self.removed.extend(other.removed);
        self.added.extend(other.added);
        weight
    }
}

impl KeyValue for Vec<u8> {
    const CHECKED: Option<SealedKind> = Some(SealedKind::Index);

    fn key(&self) -> &[u8] {
        self
    }
}

impl RowTables<'_> {
    /// Returns the indexes of sorted extents. One without rows first gets the `wanted` ones, which
    /// need no build there.
    pub(super) fn kept_indexes(
        &mut self,
        extents: impl Iterator<Item = Extent>,
        wanted: &Indexes,
    ) -> Result<KeptIndexes, StoreFailure> {
        let mut kept = KeptIndexes::default();
        let mut last = None;
        if wanted.is_empty() && self.indexes.is_empty().map_err(failed)? {
            return Ok(kept);
        }
        let mut keyspaces = BTreeSet::new();
        for extent in extents.filter(|extent| last.replace(*extent) != Some(*extent)) {
            if keyspaces.insert(extent.keyspace) {
                let interleaved =
                    self.intact_sections(Extent { partition: INTERLEAVED, ..extent })?;
                kept.add(interleaved, |_| true);
            }

            let mut sections = self.intact_sections(extent)?;
            for (section, spec) in wanted_sections(wanted, extent) {
                // An index over no rows is complete at once. So a partition that arrives by
                // transfer needs no build. But a section with garbage is left to the sweeps: below
                // a header, the garbage would stay for ever.
                let is_new = !sections.headers.contains_key(&section);
                if is_new && !may_have_rows(&self.rows, extent)? {
                    let header = SectionHeader::new(spec, None);
                    self.put_header(section, &header)?;
                    sections.headers.insert(section, Some(header));
                }
            }
            kept.add(sections, |_| true);
        }
        Ok(kept)
    }

    /// Returns the sections of an extent, after it has removed the corrupt keys that could hide
    /// one.
    fn intact_sections(&mut self, extent: Extent) -> Result<Sections, StoreFailure> {
        loop {
            let sections = Sections::read(&self.indexes, &extent.prefix())?;
            let Some(key) = &sections.corrupt_at else { return Ok(sections) };
            self.remove_corrupt_entry(key)?;
        }
    }

    /// Changes entries, and the sums in their headers. Returns the number of bytes written.
    pub(super) fn change_entries(&mut self, changes: EntryChanges) -> Result<u64, StoreFailure> {
        let EntryChanges { mut removed, mut added } = changes;
        removed.sort_unstable();
        added.sort_unstable();
        let mut growth = BTreeMap::<Option<Section>, [i64; 2]>::new();
        let mut count = |entry: &[u8], sign: i64| {
            let [entries_count, bytes] = growth.entry(Section::of(entry)).or_default();
            *entries_count += sign;
            *bytes += sign * stored_bytes(entry).cast_signed();
        };

        let mut ahead = self.ahead.clone();
        for (at, entry) in removed.iter().enumerate() {
            ahead.entries(&removed[at..]);
            let sealed = self.indexes.remove(entry).map_err(failed)?;
            match sealed.map(|sealed| is_corrupt(SealedKind::Index, entry, sealed.value())) {
                Some(false) => count(entry, -1),
                Some(true) => _ = self.discard_section(entry)?,
                None => {}
            }
        }

        let mut ahead = self.ahead.clone();
        let mut rest = &added[..];

        // `write_sorted` stops early only at a corrupt key. Remove that, and go on.
        while !rest.is_empty() {
            write_sorted(
                &mut self.indexes,
                rest,
                || false,
                |entry, stored| {
                    ahead.entries(rest);
                    rest = &rest[1..];
                    count(entry, stored.is_none().into());
                    Ok(stored.is_none().then(|| Cow::Owned(seal(SealedKind::Index, entry, &[]))))
                },
            )?;
            rest.first().map_or(Ok(()), |entry| self.remove_corrupt_entry(entry))?;
        }

        // Update the totals in the header of each section that has changed.
        let summed: BTreeSet<_> =
            added.iter().filter(|entry| is_summed(entry)).map(|entry| Section::of(entry)).collect();
        for (section, [entries_count, bytes]) in growth {
            let has_sums = summed.contains(&section);
            if let Some(section) = section.filter(|_| has_sums || (entries_count, bytes) != (0, 0))
                && let Some(mut header) = SectionHeader::read(&self.indexes, section)?
            {
                header.entries_count = header.entries_count.saturating_add_signed(entries_count);
                header.bytes = header.bytes.saturating_add_signed(bytes);
                header.has_sums |= has_sums;
                self.put_header(section, &header)?;
            }
        }
        Ok(added.iter().map(|entry| stored_bytes(entry)).sum())
    }

    /// Removes the header of the section of `key`, the corrupt keys beside `key`, and the headers
    /// of their sections. Returns whether there was a corrupt key.
    pub(super) fn discard_section(&mut self, key: &[u8]) -> Result<bool, StoreFailure> {
        let header_of =
            |key: &[u8]| Section::of(key).map(|section| (section.prefix().to_vec(), true));
        let mut places: Vec<_> =
            header_of(key).into_iter().chain([(key.to_vec(), false)]).collect();
        let mut has_corrupt_key = false;
        while let Some((key, is_header)) = places.pop() {
            if let Some(gap) = remove_beside(&mut self.indexes, SealedKind::Index, &key)? {
                has_corrupt_key = true;
                places.push((key, is_header));
                // The corrupt key was a header, or belonged to the section before it.
                places.extend(gap.before.as_deref().and_then(header_of));
            } else if is_header {
                self.indexes.remove(&key).map_err(failed)?;
            }
        }
        Ok(has_corrupt_key)
    }

    /// Removes a corrupt key that this transaction has met.
    fn remove_corrupt_entry(&mut self, key: &[u8]) -> Result<(), StoreFailure> {
        self.discard_section(key)?.then_some(()).ok_or_else(out_of_order)
    }

    fn put_header(&mut self, section: Section, header: &SectionHeader) -> Result<(), StoreFailure> {
        let key = section.prefix();
        let SectionHeader { spec, next, rows_count, entries_count, bytes, has_sums } = header;
        let body = codec::encode(&(spec, next, rows_count, entries_count, bytes, has_sums));
        self.indexes
            .insert(&key, &seal(SealedKind::Index, &key, &[&body]))
            .map(drop)
            .map_err(failed)
    }
}

impl SectionHeader {
    fn new(spec: &IndexSpec, next: Option<Bytes>) -> Self {
        Self {
            spec: spec.clone(),
            next,
            rows_count: 0,
            entries_count: 0,
            bytes: 0,
            has_sums: false,
        }
    }

    fn read(table: &impl ReadPairs, section: Section) -> Result<Option<Self>, StoreFailure> {
        let key = section.prefix();
        Ok(table
            .get(key.as_slice())
            .map_err(failed)?
            .and_then(|sealed| Self::decode(&key, sealed.value())))
    }

    /// Returns `None` for an entry, whose body is empty.
    fn decode(key: &[u8], sealed: &[u8]) -> Option<Self> {
        let (spec, next, rows_count, entries_count, bytes, has_sums) =
            codec::decode(unseal(SealedKind::Index, key, sealed)?).ok()?;
        Some(Self { spec, next, rows_count, entries_count, bytes, has_sums })
    }
}

impl Sections {
    /// Finds the sections whose keys begin with `prefix`, with one search for each.
    fn read(table: &impl ReadPairs, prefix: &[u8]) -> Result<Self, StoreFailure> {
        let mut found = Self::default();
        let mut from = Some(prefix.to_vec());
        while let Some(start) = from.take() {
            let corrupt_at =
                Search::ascending(SealedKind::Index, &start).run(table, |key, sealed| {
                    if let Some(section) = Section::of(key).filter(|_| key.starts_with(prefix)) {
                        found.headers.insert(section, SectionHeader::decode(key, sealed));
                        from = successor(section.prefix().to_vec());
                    }
                    Ok(false)
                })?;
            found.corrupt_at = found.corrupt_at.or(corrupt_at);
        }
        Ok(found)
    }
}

fn wanted_sections(
    wanted: &Indexes,
    extent: Extent,
) -> impl Iterator<Item = (Section, &IndexSpec)> {
    let specs = extent.keyspace.and_then(|keyspace| wanted.get_key_value(&keyspace));
    specs.into_iter().flat_map(move |(&keyspace, specs)| {
        specs.iter().map(move |(&index, spec)| {
            (Section { partition: extent.partition, keyspace, index }, spec)
        })
    })
}

fn may_have_rows(rows: &impl ReadPairs, extent: Extent) -> Result<bool, StoreFailure> {
    let prefix = extent.prefix();
    let mut has_rows = false;
    let corrupt_at = Search::ascending(SealedKind::Row, &prefix).run(rows, |key, _| {
        has_rows = key.starts_with(&prefix);
        Ok(false)
    })?;
    Ok(has_rows || corrupt_at.is_some())
}

/// Returns the length of an entry with its checksum.
const fn stored_bytes(entry: &[u8]) -> u64 {
    entry.len() as u64 + 8
}
