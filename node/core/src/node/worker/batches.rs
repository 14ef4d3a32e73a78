//! Serves a batch of lists: gives its parts to the cells, and gathers their responses into one.
//!
//! Shape: a scan is one *part*. A lookup has parts for each store, whose pages are merged. Each
//! part is checked, scheduled and charged like a request of its own. Source:
//! docs/design/queries.md#across-a-keyspace.
//! Invariants: a list is refused if any of its parts is. A merged page goes no further than all of
//! its parts have come.

use std::collections::BTreeMap;

use shoal_protocol::id::RequestId;
use shoal_protocol::index::{IndexEntry, IndexPage, LOOKUP_BYTES_MAX, PeerLookup};
use shoal_protocol::peer::{
    ListRequest, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::time::Instant;

use super::WorkerRun;
use crate::node::calls::{CallId, Owner};
use crate::node::work::StepContext;
use crate::node::{Effect, Requester};

/// The batches that wait for cells.
#[derive(Debug)]
pub(super) struct Batches {
    /// By the number of the first part. The others follow it.
    open: BTreeMap<u64, OpenBatch>,
    next_number: u64,
}

#[derive(Debug)]
struct OpenBatch {
    from: Requester,
    deadline: Instant,
    lists: Vec<GatheredList>,
    /// The index of the list of each part; `None` once the part has its response.
    parts: Vec<Option<usize>>,
    missing_count: usize,
    /// The length of the wild keys of all parts.
    wild_bytes: usize,
}

#[derive(Debug, Default)]
struct GatheredList {
    response: Option<PeerResponse>,
    /// As in a lookup.
    entries_max: usize,
    reverse: bool,
}

impl Batches {
    pub(super) const fn new(next_number: u64) -> Self {
        Self { open: BTreeMap::new(), next_number }
    }

    /// Returns the deadline of the oldest batch. Later ones can wait for it, because no caller
    /// needs their end.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.open.values().next().map(|batch| batch.deadline)
    }
}

impl WorkerRun<'_> {
    pub(super) fn serve_batch(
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
                    GatheredList::default()
                }
                ListRequest::Lookup(lookup) => {
                    parts.extend(self.parts_of(&lookup).into_iter().map(|part| (at, part)));
                    GatheredList {
                        response: None,
                        entries_max: lookup.entries_max as usize,
                        reverse: lookup.reverse,
                    }
                }
            });
        }
        if parts.is_empty() || from.is_repair() {
            return self.refuse(cx, from, Refusal::Malformed);
        }

        let first = self.state.batches.next_number;
        let tenant = from.tenant();
        self.state.batches.next_number += parts.len() as u64;
        let waiting = parts.iter().map(|(at, _)| Some(*at)).collect();
        let batch = OpenBatch {
            from,
            deadline,
            lists,
            parts: waiting,
            missing_count: parts.len(),
            wild_bytes: 0,
        };
        self.state.batches.open.insert(first, batch);
        for (number, (_, part)) in (first..).zip(parts) {
            if self.is_for_other_worker(None, &part) {
                let call =
                    self.node.with_view(deadline.since(cx.now.instant), PeerRequest::Replica(part));
                let request = CallId { owner: Owner::Batches, number }.into();
                cx.out.push(Effect::Call {
                    to: self.node.config.node,
                    request,
                    call: PeerCall { tenant, ..call },
                });
            } else {
                self.serve(
                    cx,
                    Requester::Batch { request_id: RequestId(number), tenant },
                    deadline,
                    part,
                );
            }
        }
    }

    /// Divides a lookup by stores, and into jobs that keep no reader for long.
    fn parts_of(&self, lookup: &PeerLookup) -> Vec<ReplicaRequest> {
        let mut by_cell: BTreeMap<_, Vec<u16>> = BTreeMap::new();
        for partition in lookup.each_partition() {
            by_cell.entry(self.node.cells.id_of(partition)).or_default().push(partition.index);
        }
        let count = PART_SEARCHES_COUNT.div_ceil(1 + lookup.ranges.len());
        let part =
            |partitions: &[u16]| PeerLookup { partitions: partitions.to_vec(), ..lookup.clone() };
        by_cell
            .values()
            .flat_map(|all| all.chunks(count))
            .map(|some| ReplicaRequest::Lookup(Box::new(part(some))))
            .collect()
    }

    /// Takes the response to a part, and responds to the batch if it was the last one.
    pub(super) fn on_part_response(
        &mut self,
        cx: &mut StepContext<'_>,
        id: RequestId,
        mut response: PeerResponse,
    ) {
        let open = &mut self.state.batches.open;
        let Some((&first, batch)) = open.range_mut(..=id.0).next_back() else { return };
        let Some(at) = batch.parts.get_mut((id.0 - first) as usize).and_then(Option::take) else {
            return;
        };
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
            let response_of = |list: GatheredList| {
                list.response.unwrap_or(PeerResponse::Refused(Refusal::Malformed))
            };
            self.respond_to(
                cx,
                from,
                PeerResponse::Batch(lists.into_iter().map(response_of).collect()),
            );
        }
    }

    /// Drops the batches that are past their deadline, because cells drop their parts.
    pub(super) fn expire_batches(&mut self, cx: &mut StepContext<'_>) {
        let now = cx.now.instant;
        while let Some(oldest) =
            self.state.batches.open.first_entry().filter(|oldest| oldest.get().deadline <= now)
        {
            if let Requester::Peer { link, request, .. } = oldest.remove().from {
                cx.out.push(Effect::DropPeerCall { link, request });
            }
        }
    }
}

impl GatheredList {
    fn add(&mut self, response: PeerResponse) {
        self.response = Some(match (self.response.take(), response) {
            (Some(PeerResponse::Entries(a)), PeerResponse::Entries(b)) => {
                PeerResponse::Entries(self.merge(a, b))
            }
            (Some(refusal @ PeerResponse::Refused(_)), _) => refusal,
            (_, response) => response,
        });
    }

    fn merge(&self, a: IndexPage, b: IndexPage) -> IndexPage {
        let order = |a: &IndexEntry, b: &IndexEntry| if self.reverse { b.cmp(a) } else { a.cmp(b) };
        let unfinished = [&a, &b].into_iter().filter(|page| !page.finished);
        let end = unfinished.filter_map(|page| page.entries.last().cloned()).min_by(order);
        let mut entries = a.entries;
        entries.extend(b.entries);
        entries.sort_by(order);

        let all_count = entries.len();
        let mut bytes = 0;
        let reached_count = entries
            .partition_point(|entry| end.as_ref().is_none_or(|end| order(entry, end).is_le()));
        entries.truncate(reached_count.min(self.entries_max.max(1)));
        entries.retain(|entry| {
            bytes += entry.bytes_count();
            bytes <= LOOKUP_BYTES_MAX
        });
        let wild = a.wild.zip(b.wild).map(|(a, b)| a.into_iter().chain(b).collect());
        IndexPage { finished: end.is_none() && entries.len() == all_count, entries, wild }
    }
}

/// Searches of an index in one part. Guess: less than a millisecond in the cache, and tens of them
/// on a cold disk.
const PART_SEARCHES_COUNT: usize = 256;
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
        PeerResponse::Entries(IndexPage { entries, finished, wild: Some(Vec::new()) })
    }

    #[test]
    fn a_merged_page_goes_no_further_than_all_stores_have_come() {
        let refusal = || PeerResponse::Refused(Refusal::NotIndexed);
        for (reverse, parts, expected) in [
            (false, [page("ac", true), page("bd", true)], page("abcd", true)),
            (false, [page("ac", false), page("bd", true)], page("abc", false)),
            (true, [page("ca", false), page("db", false)], page("dcb", false)),
            (false, [page("ace", true), page("bd", true)], page("abcd", false)),
            (false, [refusal(), page("a", true)], refusal()),
            (false, [page("a", true), refusal()], refusal()),
        ] {
            let mut list = GatheredList { response: None, entries_max: 4, reverse };
            for part in parts {
                list.add(part);
            }
            assert_eq!(list.response, Some(expected));
        }
    }
}
