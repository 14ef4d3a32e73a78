//! The entries of indexes as bytes, which memtables and rows files share.
//!
//! Shape: partition (5), keyspace id (8), index id (8), collection, term, key. With `across`, the
//! term precedes the collection. Both are escaped like the collection of a row key. Source:
//! docs/formats/rows.md#indexes.
//! Invariant: the entries of a row depend on its object alone, and on no clock.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use shoal_protocol::id::{IndexId, KeyspaceId, Partition, ReplicationClass};
use shoal_protocol::index::{IndexEntry, LookupRange};
use shoal_protocol::object::Object;
use shoal_protocol::query::{IndexTerms, TermKey, TermRange};

use super::IndexSpecs;
use crate::key::{
    Extent, PARTITION_BYTES, RowKey, encode_partition, push_escaped, split_escaped, split_partition,
};

/// The part of an index that lies in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Section {
    pub(crate) partition: Partition,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) index: IndexId,
}

/// The entries that a lookup asks for.
#[derive(Clone, Debug)]
pub(crate) struct EntryRange {
    pub(crate) from: Vec<u8>,
    /// Exclusive, and not below `from`.
    pub(crate) to: Vec<u8>,
    /// The leading bytes that its entries have in common, and by which a page is not sorted.
    pub(crate) shared_bytes: usize,
    /// The collection among these bytes; `None` in an index across collections.
    collection: Option<Bytes>,
}

impl EntryRange {
    /// Returns the bytes by which a page sorts an entry or a bound of this range: term, collection
    /// and key. They have the same form for all indexes, so that a page can merge any ranges.
    pub(crate) fn sort_key<'a>(&self, entry: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let rest = entry.get(self.shared_bytes..)?;
        let Some(collection) = &self.collection else { return Some(Cow::Borrowed(rest)) };
        let (_, key) = split_escaped(rest)?;
        let mut bytes = Vec::with_capacity(rest.len() + collection.len() + 2);
        bytes.extend_from_slice(&rest[..rest.len() - key.len()]);
        push_escaped(&mut bytes, collection);
        bytes.extend_from_slice(key);
        Some(Cow::Owned(bytes))
    }

    /// Makes this the same range in another partition.
    pub(crate) fn move_to(&mut self, partition: Partition) {
        for bound in [&mut self.from, &mut self.to] {
            bound[..PARTITION_BYTES].copy_from_slice(&encode_partition(partition));
        }
    }
}

impl Section {
    /// Returns the section of an entry or a header.
    pub(crate) fn of(entry: &[u8]) -> Option<Self> {
        let (partition, rest) = split_partition(entry)?;
        let [keyspace, index] = rest.as_chunks::<8>().0.first_chunk::<2>()?.map(u64::from_be_bytes);
        Some(Self { partition, keyspace: KeyspaceId(keyspace), index: IndexId(index) })
    }

    pub(crate) const fn extent(self) -> Extent {
        Extent { partition: self.partition, keyspace: Some(self.keyspace) }
    }

    /// Returns the common prefix of the entries.
    pub(crate) fn prefix(self) -> [u8; SECTION_BYTES] {
        let mut prefix = [0; SECTION_BYTES];
        prefix[..PARTITION_BYTES].copy_from_slice(&encode_partition(self.partition));
        prefix[PARTITION_BYTES..]
            .copy_from_slice([self.keyspace.0, self.index.0].map(u64::to_be_bytes).as_flattened());
        prefix
    }

    pub(crate) fn entry(self, across: bool, term: &[u8], collection: &[u8], key: &[u8]) -> Vec<u8> {
        let mut entry =
            Vec::with_capacity(SECTION_BYTES + 2 * term.len() + collection.len() + 4 + key.len());
        entry.extend_from_slice(&self.prefix());
        for part in if across { [term, collection] } else { [collection, term] } {
            push_escaped(&mut entry, part);
        }
        entry.extend_from_slice(key);
        entry
    }

    /// Returns the range of the wild rows of a collection. An index across collections has none of
    /// its `own`. Rows with additions are wild unless the index `lists_sums`.
    pub(crate) fn wild_range(self, own: Option<&[u8]>, lists_sums: bool) -> EntryRange {
        let first = TermKey::WILD;
        let last = if lists_sums { TermKey::WILD } else { TermKey::SUMMED };
        self.between(own, &[], self.before(own, &first.0)..self.after(own, &last.0))
    }

    /// Returns a range that a lookup requests.
    pub(crate) fn range(self, own: Option<&[u8]>, range: &LookupRange) -> EntryRange {
        let whole = |term: &[u8]| [&range.prefix[..], term].concat();
        let bound = |IndexEntry { term, collection, key }: &IndexEntry| match own
            .map(|own| collection[..].cmp(own))
        {
            None | Some(Ordering::Equal) => {
                self.entry(own.is_none(), &whole(term), collection, key)
            }
            Some(Ordering::Less) => self.before(own, &whole(term)),
            Some(Ordering::Greater) => self.after(own, &whole(term)),
        };
        let terms = TermRange::ALL;
        let from = bound(&range.from).max(self.before(own, &terms.from));
        // No term begins with this byte.
        let to = range
            .to
            .as_ref()
            .map_or_else(|| self.before(own, &whole(&[u8::MAX])), bound)
            .max(from.clone());
        self.between(own, &range.prefix, from..to)
    }

    /// Returns the range between two entries whose terms begin with `prefix`.
    fn between(self, own: Option<&[u8]>, prefix: &[u8], bounds: Range<Vec<u8>>) -> EntryRange {
        // Two bytes end the term, and two more the empty collection behind it.
        let shared_bytes = self.before(own, prefix).len() - if own.is_some() { 2 } else { 4 };
        let collection = own.map(Bytes::copy_from_slice);
        EntryRange { from: bounds.start, to: bounds.end, shared_bytes, collection }
    }

    fn before(self, own: Option<&[u8]>, term: &[u8]) -> Vec<u8> {
        self.entry(own.is_none(), term, own.unwrap_or_default(), &[])
    }

    fn after(self, own: Option<&[u8]>, term: &[u8]) -> Vec<u8> {
        self.before(own, &[term, &[0]].concat())
    }
}

/// Returns the entries of a row or a delta in ascending order. Without an `object`, the row is
/// partial or unreadable.
pub(crate) fn entries_of(
    specs: Option<&IndexSpecs>,
    row: &RowKey,
    object: Option<&Object>,
) -> Vec<Vec<u8>> {
    entries_in(row.partition(), specs, row, object)
}

/// Does the same for the sections of `partition`, which is that of the row or `INTERLEAVED`.
pub(crate) fn entries_in(
    partition: Partition,
    specs: Option<&IndexSpecs>,
    row: &RowKey,
    object: Option<&Object>,
) -> Vec<Vec<u8>> {
    let Some(specs) = specs else { return Vec::new() };
    let (collection, key) = row.names();
    let mut entries = Vec::new();
    for (&index, spec) in specs.iter().filter(|(_, spec)| spec.covers(&collection)) {
        let section = Section { partition, keyspace: row.keyspace(), index };
        let terms = match object {
            _ if index == KEY_ORDER => vec![TermKey::NONE],
            Some(object) => IndexTerms::of_fields(object, &spec.paths).into_keys(),
            None => IndexTerms::Wild.into_keys(),
        };
        entries
            .extend(terms.iter().map(|term| section.entry(spec.across, &term.0, &collection, key)));
    }
    entries
}

/// Returns whether an entry marks a row with additions. A collection with the same bytes as the
/// mark counts, too, which is safe.
pub(crate) fn is_summed(entry: &[u8]) -> bool {
    let Some((first, rest)) = entry.get(SECTION_BYTES..).and_then(split_escaped) else {
        return false;
    };
    let mark = TermKey::SUMMED.0;
    first[..] == mark[..] || split_escaped(rest).is_some_and(|(second, _)| second[..] == mark[..])
}

/// Returns the collection of an entry, in an index that is not across collections.
pub(crate) fn collection_of(entry: &[u8]) -> Option<Cow<'_, [u8]>> {
    Some(split_escaped(entry.get(SECTION_BYTES..)?)?.0)
}

/// Decodes an `EntryRange::sort_key`.
pub(crate) fn decode(sort_key: &[u8]) -> Option<IndexEntry> {
    let (term, rest) = split_escaped(sort_key)?;
    let (collection, key) = split_escaped(rest)?;
    Some(IndexEntry {
        term: term.into_owned().into(),
        collection: collection.into_owned().into(),
        key: Bytes::copy_from_slice(key),
    })
}

/// Returns the work of writing or finding entries, in bytes of weight.
pub(crate) fn weight(entries: &[Vec<u8>]) -> usize {
    entries.iter().map(|entry| ENTRY_WEIGHT + entry.len()).sum()
}

/// Stands for all partitions of a rows file, in a section that interleaves their entries. No real
/// partition has a class without replicas.
pub(crate) const INTERLEAVED: Partition =
    Partition { class: ReplicationClass::new(0, 0, 0), index: 0 };
/// The index of an interleaved section in which every row has one entry, with an empty term.
pub(crate) const KEY_ORDER: IndexId = IndexId(0);
pub(crate) const SECTION_BYTES: usize = PARTITION_BYTES + 16;
/// Work for an entry beside its bytes. Guess: it can change a page of its own, like a row of a full
/// chunk. A larger value gives indexed keyspaces smaller chunks and earlier flushes; with a smaller
/// one, their chunks take longer than others.
const ENTRY_WEIGHT: usize = 512;
