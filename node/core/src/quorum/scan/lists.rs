//! The lists of a plan, and the requests for them.
//!
//! A *list* is a sorted sequence that the walk reads from a quorum: the rows or the index entries
//! of all partitions with the same replicas, or one row that a query names. On 24 nodes that still
//! gives about 200 lists, so the walk of an index first tries one list for each node (`Grouping`).
//!
//! A list takes several responses, and writes go on between them. A row would be missed if it moved
//! from a part that is still to come into one that was read. So all indexes of a plan share a list,
//! and that list has the order of the result or of the keys. A row then keeps its position in the
//! list unless its order field changes.
//!
//! Invariant: a quorum of the replicas of each partition lists it. Either the partitions of a list
//! have the same replicas in each active layout, or each partition is in the lists of a quorum.
//! Source: docs/design/queries.md#across-a-keyspace.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use shoal_protocol::access::SEPARATORS;
use shoal_protocol::address::Place;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::index::{ByKey, IndexEntry, IndexRanges, LookupRange, PeerLookup};
use shoal_protocol::peer::{Detail, ExamineNamed, ListRequest, PeerScan, Summarize};
use shoal_protocol::query::TermRange;
use shoal_protocol::time::WallTime;

use super::feeds::Feeds;
use super::keys::successor;
use super::plan::{IndexAccess, QueryPlan, is_one_term};
use super::selection::{Position, Selection};
use crate::quorum::{ClusterView, Scope};
use crate::rules::Rule;

/// A sorted sequence that each replica of some partitions has.
#[derive(Clone, Debug)]
pub(super) struct List {
    pub(super) partition: Partition,
    /// The indexes of the other partitions.
    pub(super) further: Vec<u16>,
    /// Which of the keys that the query names; 0 in any other list.
    source: usize,
    /// The only node that is asked, if the list is one of `Grouping::Node`.
    pub(super) reader: Option<NodeId>,
    /// The partitions, in ascending order, whose matches another node finds than that reader.
    pub(super) confirmed: Vec<u16>,
}

/// Which partitions share a list. A walk begins with the first way, and moves to the next one if a
/// list fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Grouping {
    /// All that are read from one node. No other node can stand in for such a list. Only an index
    /// has these lists; for rows it is the same as `ReplicaSet`.
    #[default]
    Node,
    /// All with the same replicas. Any quorum of these can serve the list.
    ReplicaSet,
    /// None. A replica refuses a list if it cannot serve one of its partitions, but each partition
    /// may still have a quorum of its own.
    Partition,
}

/// How much one response of a replica may contain, and in which form.
#[derive(Clone, Debug)]
pub(super) struct Portion {
    pub(super) rows_max: u32,
    pub(super) bytes_max: u32,
    /// The coordinator's time, which decides what has expired.
    pub(super) wall: WallTime,
    pub(super) detail: Detail,
    /// Whether the replica is this node's own.
    pub(super) is_local: bool,
    /// The number of lists that share the page.
    pub(super) lists_count: usize,
    /// The limit for the rows that come with the entries of an index; `None` if there are to be
    /// none.
    pub(super) named_bytes_max: Option<u32>,
}

impl List {
    /// Returns the indexes of all partitions.
    pub(super) fn partitions(&self) -> impl Iterator<Item = u16> {
        std::iter::once(self.partition.index).chain(self.further.iter().copied())
    }
}

impl QueryPlan {
    /// Returns the lists that the walk merges. For `Grouping::Node`, they are those of
    /// `ReplicaSet`, which `by_node` regroups.
    pub(super) fn lists(
        &self,
        selection: &Selection,
        cluster: ClusterView<'_>,
        grouping: Grouping,
    ) -> Vec<List> {
        let class = selection.info.spec.class;
        let single = |partition, source| List {
            partition,
            further: Vec::new(),
            source,
            reader: None,
            confirmed: Vec::new(),
        };
        if let Some((collection, keys)) = selection.named_keys().filter(|_| !self.has_index()) {
            let lists = keys.iter().enumerate().map(|(source, key)| {
                let place = Place {
                    keyspace: selection.info.id,
                    collection: collection.clone(),
                    key: key.clone(),
                };
                single(place.partition(class), source)
            });
            return lists
                .filter(|list| selection.partitions.contains(&list.partition.index))
                .collect();
        }

        let lists = selection.partitions.clone().map(|index| single(Partition { class, index }, 0));
        if self.has_index() && self.indexes.iter().all(|access| access.ranges.is_empty()) {
            return Vec::new();
        }
        let lists: Vec<List> = if grouping == Grouping::Partition || lists.len() == 1 {
            lists.collect()
        } else {
            by_replicas(cluster, selection.scope(), lists)
        };
        if self.has_index() && Rule::UnionsAreOneList.is_broken() {
            let of = |source| lists.iter().map(move |list| List { source, ..list.clone() });
            return (0..self.indexes.len())
                .filter(|at| !self.indexes[*at].ranges.is_empty())
                .flat_map(of)
                .collect();
        }
        lists
    }

    /// Returns the request for the part of a list after a position, or else for the beginning of
    /// the page.
    pub(super) fn request(
        &self,
        selection: &Selection,
        list: &List,
        after: Option<&Position>,
        portion: Portion,
    ) -> ListRequest {
        let after = after
            .or(selection.after.as_ref().filter(|_| self.is_ordered))
            .map(|after| &after.entry);
        if !self.has_index() {
            return ListRequest::Scan(Box::new(scan_request(selection, list, after, portion)));
        }

        // A list by key searches its whole ranges for each response.
        let is_by_key = !self.is_ordered && !Rule::UnorderedIndexesGoByKey.is_broken();
        let by_key = self.probe_max.filter(|_| is_by_key).map(|rows_max| ByKey {
            after: after.map(|after| (after.collection.clone(), after.key.clone())),
            rows_max: u32::try_from(rows_max).unwrap_or(u32::MAX),
        });
        let after = after.filter(|_| by_key.is_none());

        let accesses = if Rule::UnionsAreOneList.is_broken() {
            &self.indexes[list.source..=list.source]
        } else {
            &self.indexes[..]
        };
        let indexes = accesses
            .iter()
            .filter(|access| !access.ranges.is_empty())
            .map(|access| self.ranges_after(selection, access, after));
        ListRequest::Lookup(Box::new(PeerLookup {
            class: list.partition.class,
            partitions: list.partitions().collect(),
            keyspace: selection.scan.keyspace,
            indexes: indexes.collect(),
            collection: selection.top_collection().cloned().unwrap_or_default(),
            reverse: selection.scan.reverse,
            entries_max: portion.rows_max.min(portion.bytes_max.div_ceil(ENTRY_BYTES)),
            below: selection.scan.scope.root().is_some(),
            by_key,
            rows: portion.named_bytes_max.map(|bytes_max| {
                // The last row can exceed the limit. If it does so by much, it is only named.
                let above_bytes = bytes_max.saturating_mul(2);
                ExamineNamed {
                    summarize: summarize(selection, list, portion, above_bytes),
                    bytes_max,
                }
            }),
        }))
    }

    /// Returns the parts of an index that follow an entry, or else all that the plan reads.
    fn ranges_after(
        &self,
        selection: &Selection,
        access: &IndexAccess,
        after: Option<&IndexEntry>,
    ) -> IndexRanges {
        let range = |(prefix, terms): (&Bytes, &TermRange)| {
            let mut prefix = prefix.clone();
            let (mut from, mut to) = bounds(selection, access, terms);
            // In the order of keys each range has one term, which the replicas leave out.
            if selection.is_by_key() && self.is_ordered {
                prefix = [&prefix[..], &terms.from[..]].concat().into();
                for bound in [&mut from, &mut to] {
                    bound.term = bound.term.slice(terms.from.len()..);
                }
            }
            match after {
                Some(after) if selection.scan.reverse => to = to.min(after.clone()),
                Some(after) => from = from.max(after.successor()),
                None => {}
            }
            (from < to).then_some(LookupRange { prefix, from, to: Some(to) })
        };
        let pairs = access
            .prefixes
            .iter()
            .flat_map(|prefix| access.ranges.iter().map(move |terms| (prefix, terms)));
        IndexRanges { index: access.index.id, ranges: pairs.filter_map(range).collect() }
    }
}

/// Joins the lists whose partitions have the same replicas.
fn by_replicas(
    cluster: ClusterView<'_>,
    scope: Scope,
    lists: impl Iterator<Item = List>,
) -> Vec<List> {
    let mut joined = BTreeMap::<Vec<NodeId>, List>::new();
    let mut replicas = Vec::<NodeId>::new();
    for list in lists {
        replicas.clear();
        for ring in cluster.rings.iter().filter(|_| !Rule::EachPartitionHasQuorum.is_broken()) {
            let earlier_count = replicas.len();
            if scope != Scope::LOCAL {
                replicas.extend_from_slice(&ring.preference(list.partition).primaries);
            } else if let Some(own) = scope.own_set(cluster, ring, list.partition) {
                replicas.extend_from_slice(own.primaries);
            }
            replicas[earlier_count..].sort_unstable();
        }
        if let Some(first) = joined.get_mut(&replicas) {
            first.further.push(list.partition.index);
        } else {
            joined.insert(replicas.clone(), list);
        }
    }
    joined.into_values().collect()
}

/// Regroups the lists of an index, each with the replicas that would be asked for it, into one list
/// for each of these nodes.
///
/// That is sound because the entries of replicas are united, and only those of one key are
/// compared.
pub(super) fn by_node(me: NodeId, lists: &[Feeds]) -> Vec<List> {
    let readers_max =
        if Rule::QuorumOfNodesListsEachPartition.is_broken() { 1 } else { usize::MAX };
    let mut joined = BTreeMap::<(usize, NodeId), List>::new();
    for feeds in lists {
        let list = &feeds.list;
        for &node in feeds.feeds.keys().take(readers_max) {
            let own = match joined.entry((list.source, node)) {
                Entry::Vacant(entry) => entry.insert(List { reader: Some(node), ..list.clone() }),
                Entry::Occupied(entry) => {
                    let own = entry.into_mut();
                    own.further.extend(list.partitions());
                    own
                }
            };
            if feeds.evaluator(me) != Some(node) {
                own.confirmed.extend(list.partitions());
            }
        }
    }
    for list in joined.values_mut() {
        list.confirmed.sort_unstable();
    }
    joined.into_values().collect()
}

/// Returns the first entry of a range, and the first one beyond it. If the range has one term, both
/// begin with that, and the range of keys narrows them.
fn bounds(
    selection: &Selection,
    access: &IndexAccess,
    range: &TermRange,
) -> (IndexEntry, IndexEntry) {
    let first = |term: Bytes| IndexEntry { term, ..IndexEntry::default() };
    if access.has_unused_fields() || !is_one_term(range) {
        return (first(range.from.clone()), first(range.to.clone()));
    }
    if let Some(root) = selection.scan.scope.root() {
        let at = |collection: Bytes| IndexEntry { collection, ..first(range.from.clone()) };
        return (at(root.clone()), at([&root[..], &[SEPARATORS[1] + 1]].concat().into()));
    }
    let Some(collection) = &selection.collection else {
        return (first(range.from.clone()), first(successor(&range.from)));
    };

    let scan = &selection.scan;
    let entry = |key: &Bytes| IndexEntry {
        term: range.from.clone(),
        collection: collection.clone(),
        key: key.clone(),
    };
    // Find the first key beyond the prefix: that for `ab` is `ac`. Bytes of 0xff at the end are
    // dropped first.
    let raised = scan.prefix.iter().rposition(|byte| *byte < u8::MAX);
    let prefix_end =
        raised.map(|at| Bytes::from([&scan.prefix[..at], &[scan.prefix[at] + 1]].concat()));
    let collection_end =
        || IndexEntry { collection: successor(collection), ..first(range.from.clone()) };
    let to = scan.to.iter().chain(&prefix_end).min().map_or_else(collection_end, entry);
    (entry(scan.from.iter().fold(&scan.prefix, Ord::max)), to)
}

fn scan_request(
    selection: &Selection,
    list: &List,
    after: Option<&IndexEntry>,
    portion: Portion,
) -> PeerScan {
    let Portion { rows_max, bytes_max, is_local, lists_count, .. } = portion;
    let scan = &selection.scan;
    let named = selection.named_keys().map(|(_, keys)| &keys[list.source]);
    // Objects above `above_bytes` are only summarized. That is all of them if the page needs no
    // values. It also pays for a short page over many lists: most of these have no row in it,
    // so reading its rows afterwards moves fewer bytes.
    let is_short = (scan.limit as usize) < lists_count / 2
        && named.is_none()
        && (!is_local || portion.detail == Detail::Rows);
    let above_bytes = if !selection.query.reads_fields()
        && selection.pinned.is_none()
        && (!scan.values || is_short)
    {
        0
    } else if lists_count > 1 {
        // A response has at least one row, and there is no memory for a large one from each list.
        bytes_max / 2 * 3
    } else {
        u32::MAX
    };

    let (from, to) = match named {
        Some(key) => (Some(key.clone()), Some(successor(key))),
        None => (scan.from.clone(), scan.to.clone()),
    };
    PeerScan {
        partition: list.partition,
        keyspace: scan.keyspace,
        collection: selection.collection.clone(),
        prefix: scan.prefix.clone(),
        after: after.map(|after| (after.collection.clone(), after.key.clone())),
        reverse: scan.reverse,
        keys_only: false,
        rows_max,
        bytes_max,
        from,
        to,
        summarize: Some(summarize(selection, list, portion, above_bytes)),
        subtree: scan.scope.root().cloned(),
        further: list.further.clone(),
    }
}

fn summarize(selection: &Selection, list: &List, portion: Portion, above_bytes: u32) -> Summarize {
    Summarize {
        detail: portion.detail,
        above_bytes,
        conflict: selection.info.spec.conflict(),
        has_votes: selection.has_votes(),
        wall: portion.wall,
        confirmed: list.confirmed.clone(),
    }
}

/// Bytes of a portion that count for one entry. Most entries have far fewer, and the longest about
/// eight times as many.
const ENTRY_BYTES: u32 = 256;
