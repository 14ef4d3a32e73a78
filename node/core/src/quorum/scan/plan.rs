//! The planner: the ways to answer a query, in the order in which they are tried.
//!
//! There are no statistics. To learn whether an index is selective, a plan *probes* it: it lists the entries before it
//! reads any row, and gives way to the next plan if they are too many. Source: docs/design/queries.md#plans.
//! Invariants: all plans give the same rows. No plan lists entries of collections that the client may not read.

use std::cmp::Reverse;
use std::collections::VecDeque;

use bytes::Bytes;
use shoal_protocol::access::{Right, Rights};
use shoal_protocol::address::{KEY_BYTES_MAX, Place};
use shoal_protocol::id::{PARTITIONS_COUNT, Partition};
use shoal_protocol::index::{Index, IndexEntry, PeerLookup};
use shoal_protocol::peer::{PeerScan, ReplicaRequest, Summarize};
use shoal_protocol::query::{FieldPath, TermKey, TermRange};
use shoal_protocol::time::WallTime;

use super::keys::successor;
use super::selection::{Position, Selection};
use super::{EXAMINED_ROWS_MAX, compound};

/// One way to find the rows of a page.
#[derive(Clone, Debug)]
pub(super) struct QueryPlan {
    /// `None` walks the rows themselves.
    pub(super) index: Option<IndexAccess>,
    /// Whether the result is in the order of keys, and not of a field.
    pub(super) by_key: bool,
    /// Whether the walk has the order of the result.
    pub(super) is_ordered: bool,
    /// The most entries, if the plan is a probe.
    pub(super) probe_max: Option<usize>,
}

/// The parts of an index that can name matching rows.
#[derive(Clone, Debug)]
pub(super) struct IndexAccess {
    pub(super) index: Index,
    /// See `PeerLookup::prefix`.
    prefix: Bytes,
    pub(super) ranges: Vec<TermRange>,
}

/// A sorted list that each replica of a partition has: its rows, one named row, or its entries in one range of terms.
#[derive(Clone, Copy, Debug)]
pub(super) struct List {
    pub(super) partition: Partition,
    range_index: usize,
}

/// The size of one response of a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Portion {
    pub(super) rows_max: u32,
    pub(super) bytes_max: u32,
    /// The coordinator's time, which decides what has expired.
    pub(super) wall: WallTime,
    /// Whether another node sends the same rows, so that the digests of large ones are enough.
    pub(super) is_second_copy: bool,
}

impl QueryPlan {
    /// Returns the plan that needs no index.
    pub(super) fn by_rows(selection: &Selection) -> Self {
        // A count can choose its order, until its cursor has one.
        let may_choose = selection.is_count && selection.after.as_ref().is_none_or(|after| after.entry.term.is_empty());
        let by_key = may_choose || selection.query.order_path().is_none();
        Self { index: None, by_key, is_ordered: by_key, probe_max: None }
    }

    /// Returns the plans that use an index.
    pub(super) fn by_indexes(selection: &Selection, rights: &Rights, indexes: &[Index]) -> VecDeque<Self> {
        let mut usable: Vec<&Index> = indexes.iter().filter(|index| is_usable(selection, rights, index)).collect();
        usable.sort_by_key(|index| index.spec.across);
        let mut plans: Vec<Self> = usable.into_iter().filter_map(|index| Self::by_index(selection, index)).collect();
        plans.sort_by_key(|plan| {
            (!plan.is_ordered, Reverse(plan.paths().len()), !plan.ranges().iter().all(is_one_term))
        });

        // A plan that must sort all its rows is the last resort before `needs_index`.
        let probe = |plan: &Self, count| Self { probe_max: Some(count), ..plan.clone() };
        let must_sort = !Self::by_rows(selection).is_ordered;
        let full = |plan: &Self| {
            if plan.is_ordered { Some(plan.clone()) } else { must_sort.then(|| probe(plan, EXAMINED_ROWS_MAX)) }
        };
        let full: Vec<Self> = plans.iter().filter_map(full).collect();

        // The first of these needs no probe, because it runs if no other index is selective.
        let others = plans.iter().skip(full.len().min(1)).filter(|plan| plan.ranges() != [TermRange::ALL]);
        // An index of some of its fields cannot be more selective. It serves only while that one is being built.
        let first = full.first().map_or(&[][..], Self::paths);
        let is_within = |plan: &Self| first.len() > 1 && plan.paths().iter().all(|path| first.contains(path));
        let (late, early): (Vec<_>, Vec<_>) = others.map(|plan| probe(plan, SELECTIVE_COUNT_MAX)).partition(is_within);
        let mut full = full.into_iter();
        early.into_iter().chain(full.next()).chain(late).chain(full).collect()
    }

    fn by_index(selection: &Selection, index: &Index) -> Option<Self> {
        let (prefix, path) = compound::split(&selection.query, &index.spec)?;
        let has_order = selection.query.order_path() == Some(path);
        let mut ranges = selection.query.ranges(path);
        if !has_order && ranges == [TermRange::ALL] {
            return None;
        }
        if ranges.len() * selection.partitions.len() > LISTS_COUNT_MAX {
            ranges = vec![TermRange { from: ranges.first()?.from.clone(), to: ranges.last()?.to.clone() }];
        }
        let by_key = Self::by_rows(selection).by_key && !(has_order && selection.after.is_none());
        let is_ordered = if by_key { ranges.iter().all(is_one_term) } else { has_order };
        Some(Self {
            index: Some(IndexAccess { index: index.clone(), prefix, ranges }),
            by_key,
            is_ordered,
            probe_max: None,
        })
    }

    fn paths(&self) -> &[FieldPath] {
        self.index.as_ref().map_or(&[], |access| &access.index.spec.paths)
    }

    fn ranges(&self) -> &[TermRange] {
        self.index.as_ref().map_or(&[], |access| &access.ranges)
    }

    /// Returns whether the positions of the walk have no terms. Each list of an index then has one term.
    pub(super) const fn walks_by_key(&self) -> bool {
        self.by_key && self.is_ordered
    }

    /// Returns the lists that the walk merges.
    pub(super) fn lists(&self, selection: &Selection) -> Vec<List> {
        if let (None, Some((collection, keys))) = (&self.index, selection.named_keys()) {
            let lists = keys.iter().enumerate().map(|(range_index, key)| {
                let place = Place { keyspace: selection.info.id, collection: collection.clone(), key: key.clone() };
                List { partition: place.partition(selection.info.spec.class), range_index }
            });
            return lists.filter(|list| selection.partitions.contains(&list.partition.index)).collect();
        }
        let ranges_count = self.index.as_ref().map_or(1, |access| access.ranges.len());
        let partitions =
            selection.partitions.clone().map(|index| Partition { class: selection.info.spec.class, index });
        partitions
            .flat_map(|partition| (0..ranges_count).map(move |range_index| List { partition, range_index }))
            .collect()
    }

    /// Returns the request for the part of a list after a position, or else for the beginning of the page.
    pub(super) fn request(
        &self,
        selection: &Selection,
        list: List,
        after: Option<&Position>,
        portion: Portion,
    ) -> ReplicaRequest {
        let mut after = after.or(selection.after.as_ref().filter(|_| self.is_ordered)).map(|after| after.entry.clone());
        let Some(IndexAccess { index, prefix, ranges }) = &self.index else {
            return ReplicaRequest::Scan(Box::new(scan_request(selection, list, after, portion)));
        };

        let range = &ranges[list.range_index];
        if let Some(after) = after.as_mut().filter(|_| self.walks_by_key()) {
            after.term = range.from.clone();
        }
        let (from, to) = bounds(selection, range);
        let (from, to) = match after {
            Some(after) if selection.scan.reverse => (from, to.min(after)),
            Some(after) => (from.max(after.successor()), to),
            None => (from, to),
        };
        ReplicaRequest::Lookup(Box::new(PeerLookup {
            partition: list.partition,
            keyspace: selection.scan.keyspace,
            index: index.id,
            prefix: prefix.clone(),
            collection: selection.collection.clone().unwrap_or_default(),
            to: Some(to.max(from.clone())),
            from,
            reverse: selection.scan.reverse,
            entries_max: portion.rows_max.min(portion.bytes_max.div_ceil(ENTRY_BYTES)),
        }))
    }
}

/// Returns whether an index has entries for the whole scope, and names only rows that the client may read.
fn is_usable(selection: &Selection, rights: &Rights, index: &Index) -> bool {
    let spec = &index.spec;
    let Some(collection) = &selection.collection else { return spec.across };
    spec.covers(collection) && (!spec.across || rights.check(Right::Read, &selection.info.name, None).is_ok())
}

pub(super) fn is_one_term(range: &TermRange) -> bool {
    TermKey::split(&range.from).is_some_and(|(_, rest)| rest.is_empty())
        && TermRange::of(&TermKey(range.from.clone())) == *range
}

/// Returns the first entry of a range, and the first one beyond it. Within one term, the range of keys narrows them.
fn bounds(selection: &Selection, range: &TermRange) -> (IndexEntry, IndexEntry) {
    let Some(collection) = selection.collection.as_ref().filter(|_| is_one_term(range)) else {
        let first = |term: &Bytes| IndexEntry { term: term.clone(), ..IndexEntry::default() };
        return (first(&range.from), first(&range.to));
    };
    let scan = &selection.scan;
    let entry = |key: &Bytes| IndexEntry { term: range.from.clone(), collection: collection.clone(), key: key.clone() };
    let mut end = scan.prefix.to_vec();
    end.resize(KEY_BYTES_MAX + 1, u8::MAX);
    let end = Bytes::from(end);
    (entry(scan.from.iter().fold(&scan.prefix, Ord::max)), entry(scan.to.iter().fold(&end, Ord::min)))
}

fn scan_request(selection: &Selection, list: List, after: Option<IndexEntry>, portion: Portion) -> PeerScan {
    let (scan, partitions_count) = (&selection.scan, selection.partitions.len());
    let named = selection.named_keys().map(|(_, keys)| &keys[list.range_index]);
    // Most partitions have no row in a short page, so reading its rows afterwards moves fewer bytes.
    let is_short = (scan.limit as usize) < partitions_count / 2;
    let above_bytes = if !selection.reads_fields() && selection.pinned.is_none() && (!scan.values || is_short) {
        Some(0)
    } else if portion.is_second_copy && selection.pinned.is_none() {
        Some(SECOND_COPY_BYTES_MAX.min(portion.bytes_max / 2 * 3))
    } else {
        // A response has at least one row, and there is no memory for a large one from each list.
        (partitions_count > 1 || named.is_some()).then_some(portion.bytes_max / 2 * 3)
    };
    let (conflict, has_votes) = (selection.info.spec.conflict(), selection.has_votes());

    // Over several collections a range of keys is a filter, with which a replica could pass over any number of rows for
    // one response. So the coordinator applies that filter.
    let range = selection.collection.as_ref().map(|_| (scan.prefix.clone(), scan.from.clone(), scan.to.clone()));
    let (prefix, from, to) = range.unwrap_or_default();
    let (from, to) = named.map_or((from, to), |key| (Some(key.clone()), Some(successor(key))));
    PeerScan {
        partition: list.partition,
        keyspace: scan.keyspace,
        collection: selection.collection.clone(),
        prefix,
        after: after.map(|after| (after.collection, after.key)),
        reverse: scan.reverse,
        keys_only: false,
        rows_max: portion.rows_max,
        bytes_max: portion.bytes_max,
        from,
        to,
        summarize: above_bytes.map(|above_bytes| Summarize { above_bytes, conflict, has_votes, wall: portion.wall }),
    }
}

/// Entries up to which an index counts as selective. Guess: reading their rows takes tens of milliseconds.
const SELECTIVE_COUNT_MAX: usize = 1_000;
/// Lists that one walk merges. Further ranges of terms are walked as one, with the terms between them.
const LISTS_COUNT_MAX: usize = 4 * PARTITIONS_COUNT as usize;
/// Bytes of a portion that count for one entry. Most entries have far fewer, and the longest about eight times as many.
const ENTRY_BYTES: u32 = 256;
/// Bytes of rows that several nodes send whole. Guess: their digests would cost more.
const SECOND_COPY_BYTES_MAX: u32 = 64 << 10;
