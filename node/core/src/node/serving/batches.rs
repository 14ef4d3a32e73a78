//! Serves a batch of scans and index lookups: gives its parts to the replica, and merges their
//! responses into one.
//!
//! A query over a whole keyspace concerns many partitions, so its coordinator sends each node one
//! batch with several *lists*. A list is a scan or an index lookup. A scan is one *part*. A lookup
//! of many partitions is divided into several, so that no part occupies a disk reader for long.
//! Each part is checked, scheduled and charged like a request of its own.
//!
//! Source: docs/design/queries.md#across-a-keyspace.
//!
//! Invariants: a list is refused if any of its parts is. A merged page ends where the shortest
//! unfinished page of a part ends, because entries may be missing beyond that.

use std::collections::BTreeMap;

use shoal_protocol::id::RequestId;
use shoal_protocol::index::{ByKey, IndexEntry, IndexPage, LOOKUP_BYTES_MAX, PeerLookup};
use shoal_protocol::peer::{ListRequest, NamedRow, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Instant;

use crate::node::step::StepContext;
use crate::node::{Effect, Node, Requester};

/// The batches that wait for the replica.
#[derive(Debug, Default)]
pub(crate) struct Batches {
    /// By the number of the first part. The others follow it.
    open: BTreeMap<u64, OpenBatch>,
    next_number: u64,
}

#[derive(Debug)]
struct OpenBatch {
    from: Requester,
    deadline: Instant,
    lists: Vec<MergedList>,
    /// The index of the list of each part; `None` once the part has its response.
    parts: Vec<Option<usize>>,
    missing_count: usize,
    /// The total length of the keys of *wild* rows in all parts. An index cannot tell which range
    /// such a row matches, so every lookup returns it.
    wild_bytes: usize,
}

#[derive(Debug, Default)]
struct MergedList {
    response: Option<PeerResponse>,
    /// The limits and the order of the lookup.
    entries_max: usize,
    searched_max: u32,
    rows_bytes_max: usize,
    reverse: bool,
}

impl Batches {
    /// Returns the deadline of the oldest batch. A later batch with an earlier deadline is dropped
    /// late, which does no harm: its sender has a deadline of its own.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.open.values().next().map(|batch| batch.deadline)
    }
}

impl Node {
    /// Divides a batch into parts, and serves each one.
    pub(crate) fn serve_batch(
        &mut self,
        cx: &mut StepContext<'_>,
        from: Requester,
        deadline: Instant,
        requests: Vec<ListRequest>,
    ) {
        let mut lists = Vec::with_capacity(requests.len());
        let mut parts = Vec::with_capacity(requests.len());
        for (at, request) in requests.into_iter().enumerate() {
            lists.push(match request {
                ListRequest::Scan(scan) => {
                    parts.push((at, ReplicaRequest::Scan(scan)));
                    MergedList::default()
                }
                ListRequest::Lookup(lookup) => {
                    parts.extend(parts_of(&lookup).into_iter().map(|part| (at, part)));
                    MergedList {
                        response: None,
                        entries_max: lookup.entries_max as usize,
                        searched_max: lookup.by_key.as_ref().map_or(0, ByKey::searched_max),
                        rows_bytes_max: lookup
                            .rows
                            .as_ref()
                            .map_or(0, |rows| rows.bytes_max as usize),
                        reverse: lookup.reverse,
                    }
                }
            });
        }
        if parts.is_empty() || from.is_repair() {
            return cx.refuse(from, Refusal::Malformed);
        }

        // The parts get consecutive numbers, so the number in a response identifies both its batch
        // and its part.
        let first = self.batches.next_number;
        let tenant = from.tenant();
        self.batches.next_number += parts.len() as u64;
        let waiting = parts.iter().map(|(at, _)| Some(*at)).collect();
        let batch = OpenBatch {
            from,
            deadline,
            lists,
            parts: waiting,
            missing_count: parts.len(),
            wild_bytes: 0,
        };
        self.batches.open.insert(first, batch);
        for (number, (_, part)) in (first..).zip(parts) {
            self.serve(
                cx,
                Requester::Batch { request_id: RequestId(number), tenant },
                deadline,
                part,
            );
        }
    }

    /// Takes the response to a part, and responds to the batch if it was the last one.
    pub(crate) fn on_part_response(
        &mut self,
        cx: &mut StepContext<'_>,
        id: RequestId,
        mut response: PeerResponse,
    ) {
        // Find the part. Its batch may have expired.
        let open = &mut self.batches.open;
        let Some((&first, batch)) = open.range_mut(..=id.0).next_back() else { return };
        let Some(at) = batch.parts.get_mut((id.0 - first) as usize).and_then(Option::take) else {
            return;
        };

        // The response must stay bounded. With too many wild rows, it only says that the index is
        // of no use.
        if let PeerResponse::Entries(page) = &mut response {
            batch.wild_bytes += page
                .wild
                .iter()
                .flatten()
                .map(|(collection, key)| collection.len() + key.len())
                .sum::<usize>();
            if batch.wild_bytes > WILD_BYTES_MAX {
                page.wild = None;
            }
        }
        batch.lists[at].add(response);
        batch.missing_count -= 1;

        if batch.missing_count == 0
            && let Some(OpenBatch { from, lists, .. }) = open.remove(&first)
        {
            let response_of = |list: MergedList| {
                list.response.unwrap_or(PeerResponse::Refused(Refusal::Malformed))
            };
            self.respond_to(
                cx,
                from,
                PeerResponse::Batch(lists.into_iter().map(response_of).collect()),
            );
        }
    }

    /// Drops the batches that are past their deadline, because the replica drops their parts.
    pub(crate) fn expire_batches(&mut self, cx: &mut StepContext<'_>) {
        let now = cx.now.instant;
        while let Some(oldest) =
            self.batches.open.first_entry().filter(|oldest| oldest.get().deadline <= now)
        {
            if let Requester::Peer { link, request, .. } = oldest.remove().from {
                cx.out.push(Effect::DropPeerCall { link, request });
            }
        }
    }
}

/// Divides a lookup into parts that each make about `PART_SEARCHES_COUNT` searches.
fn parts_of(lookup: &PeerLookup) -> Vec<ReplicaRequest> {
    // Each index takes one search for its header and its wild rows.
    let searches_count = lookup.indexes.len() + lookup.ranges().count();
    let count = PART_SEARCHES_COUNT.div_ceil(searches_count.max(1));
    let part = |partitions: &[u16]| {
        let part = PeerLookup { partitions: partitions.to_vec(), ..lookup.clone() };
        ReplicaRequest::Lookup(Box::new(part))
    };
    lookup.partitions.chunks(count).map(part).collect()
}

impl MergedList {
    /// Adds the response to one part. A refusal replaces all entries.
    fn add(&mut self, response: PeerResponse) {
        self.response = Some(match (self.response.take(), response) {
            (Some(PeerResponse::Entries(a)), PeerResponse::Entries(b)) => {
                PeerResponse::Entries(self.merge(a, b))
            }
            (Some(refusal @ PeerResponse::Refused(_)), _) => refusal,
            (_, response) => response,
        });
    }

    /// Merges two pages into one that has no gaps and keeps the limits of a lookup.
    fn merge(&self, mut a: IndexPage, mut b: IndexPage) -> IndexPage {
        let order = |a: &IndexEntry, b: &IndexEntry| if self.reverse { b.cmp(a) } else { a.cmp(b) };

        // Beyond the last entry of an unfinished page, entries of its partitions may be missing.
        let unfinished = [&a, &b].into_iter().filter(|page| !page.finished);
        let end = unfinished.filter_map(|page| page.entries.last().cloned()).min_by(order);
        let mut entries: Vec<_> = a.take_entries().chain(b.take_entries()).collect();
        entries.sort_by(|(a, _), (b, _)| order(a, b));

        // Cut the page at that end, and at the limits for entries and bytes. Like a part, the page
        // has the row with which it reaches its limit.
        let all_count = entries.len();
        let mut bytes = 0;
        let mut rows_bytes = 0;
        let reached_count = entries
            .partition_point(|(entry, _)| end.as_ref().is_none_or(|end| order(entry, end).is_le()));
        entries.truncate(reached_count.min(self.entries_max.max(1)));
        entries.retain(|(entry, row)| {
            let has_room = rows_bytes <= self.rows_bytes_max;
            bytes += entry.bytes_count();
            rows_bytes += row.as_ref().map_or(0, NamedRow::shown_bytes);
            has_room && bytes <= LOOKUP_BYTES_MAX
        });
        let (entries, mut rows): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        while rows.pop_if(|row| row.is_none()).is_some() {}

        // Each further page by key would repeat the search, so its limit holds for all parts
        // together.
        let searched_count = a.searched_count.saturating_add(b.searched_count);
        let wild = a.wild.zip(b.wild).filter(|_| searched_count <= self.searched_max);
        IndexPage {
            finished: end.is_none() && entries.len() == all_count,
            entries,
            wild: wild.map(|(a, b)| a.into_iter().chain(b).collect()),
            searched_count,
            rows,
        }
    }
}

/// Searches of an index in one part. One range of all partitions fits. Guess: a millisecond in the
/// cache, and tens of them on a cold disk.
/// With fewer, a query pays the overhead of more parts; with more, other reads wait
/// longer behind one.
const PART_SEARCHES_COUNT: usize = 512;
/// Bytes of the wild keys in a batch: more than the longest names of as many rows as a page reads.
const WILD_BYTES_MAX: usize = 8 * LOOKUP_BYTES_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &str, finished: bool) -> PeerResponse {
        let entries = keys
            .bytes()
            .map(|key| IndexEntry { key: vec![key].into(), ..IndexEntry::default() })
            .collect();
        PeerResponse::Entries(IndexPage {
            entries,
            finished,
            wild: Some(Vec::new()),
            searched_count: 0,
            rows: Vec::new(),
        })
    }

    #[test]
    fn a_merged_page_goes_no_further_than_all_parts_have_come() {
        let refusal = || PeerResponse::Refused(Refusal::NotIndexed);
        for (reverse, parts, expected) in [
            (false, [page("ac", true), page("bd", true)], page("abcd", true)),
            (false, [page("ac", false), page("bd", true)], page("abc", false)),
            (true, [page("ca", false), page("db", false)], page("dcb", false)),
            (false, [page("ace", true), page("bd", true)], page("abcd", false)),
            (false, [refusal(), page("a", true)], refusal()),
            (false, [page("a", true), refusal()], refusal()),
        ] {
            let mut list = MergedList { entries_max: 4, reverse, ..MergedList::default() };
            for part in parts {
                list.add(part);
            }
            assert_eq!(list.response, Some(expected));
        }
    }

    #[test]
    fn the_parts_of_a_lookup_by_key_share_its_limit() {
        let part = |searched_count| IndexPage {
            entries: Vec::new(),
            finished: true,
            wild: Some(Vec::new()),
            searched_count,
            rows: Vec::new(),
        };
        let list = MergedList { searched_max: 10, ..MergedList::default() };
        assert_eq!(list.merge(part(5), part(5)), part(10));
        assert_eq!(list.merge(part(5), part(6)).wild, None);
    }
}
