//! The responding side of anti-entropy: serves roots, pages and sizes of this node's rows, to peers
//! and to this node's own exchanges.
//!
//! The store does the reading. This module responds with its results, ends the snapshots (*cuts*)
//! that are no longer used, and remembers when rows were lost.
//!
//! A walk's proof assumes that a range which was once found equal does not lose rows later. So a
//! page is served only if this process has made the walk's first cut, and has lost no row of the
//! partition since. To check that without state for each walk, requests are numbered from a random
//! start, and a cut has the number of its request. A restart or a loss then shows by comparing
//! numbers.
//!
//! At most `QUERIES_MAX` requests wait.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::error::Resource;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::Partition;
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::repair::{
    CutId, CutRoots, KeySpan, ROOTS_MAX, RepairRequest, RepairResponse, Root, TREE_PAGE_BYTES_MAX,
};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;
use shoal_storage::{TreeRead, TreeResult, TreeTask};

use crate::rules::Rule;

/// Work that `RowServer` requests.
#[derive(Debug)]
pub enum ServeEffect<T> {
    Respond {
        to: T,
        response: PeerResponse,
    },
    /// Pass this to `Store::work_on_tree`. Result: `on_read`, or `failed` if the store does not
    /// serve.
    Store(TreeTask),
}

/// What this node has of the partitions that a request names. See `Root` and `CutRoots`.
#[derive(Debug, Default)]
pub struct Shown {
    /// The partitions that the requester may see.
    pub shown: BTreeSet<Partition>,
    pub walking: BTreeSet<Partition>,
    pub behind: BTreeSet<Partition>,
    pub is_purging: bool,
}

/// Responds to requests about this node's rows.
#[derive(Debug)]
pub struct RowServer<T> {
    queries: SortedMap<u64, OpenQuery<T>>,
    /// The number of the last request.
    last: u64,
    /// Its value at the start of the process, or when the store last failed.
    opened_at: u64,
    /// Its value when each partition last lost rows.
    lost_at: BTreeMap<Partition, u64>,
    cuts: SortedMap<CutId, HeldCut>,
}

#[derive(Debug)]
struct HeldCut {
    made_at: Instant,
    ends_at: Instant,
}

#[derive(Debug)]
struct OpenQuery<T> {
    from: T,
    kind: QueryKind,
    shown: Shown,
}

#[derive(Debug)]
enum QueryKind {
    Roots(Vec<Partition>),
    Page { first_cut: CutId },
    Sizes,
}

impl<T> RowServer<T> {
    /// Creates a server. `process` is a random number of this process.
    #[must_use]
    pub fn new(process: u64) -> Self {
        // Halving leaves room to count up without an overflow.
        let start = process / 2;
        Self {
            queries: SortedMap::new(),
            last: start,
            opened_at: start,
            lost_at: BTreeMap::new(),
            cuts: SortedMap::new(),
        }
    }

    /// Handles a request. It is refused with `Malformed` if it breaks a limit of the protocol.
    pub fn handle_request(
        &mut self,
        now: Instant,
        from: T,
        request: RepairRequest,
        shown: Shown,
    ) -> Vec<ServeEffect<T>> {
        if !is_well_formed(&request) {
            return vec![refuse(from, Refusal::Malformed)];
        }
        self.last += 1;
        let id = self.last;
        let partitions: Vec<Partition> = shown.shown.iter().copied().collect();

        let (task, kind) = match request {
            RepairRequest::Release(cut) => {
                let mut out = Vec::new();
                if self.cuts.remove(&cut).is_some() {
                    out.push(release(cut));
                }
                out.push(ServeEffect::Respond { to: from, response: PeerResponse::Same });
                return out;
            }
            _ if self.queries.len() >= QUERIES_MAX => {
                return vec![refuse(from, Refusal::overloaded(Resource::Disk))];
            }
            RepairRequest::Page(_) if shown.shown.is_empty() => {
                return vec![refuse(from, Refusal::NotSynced)];
            }
            RepairRequest::Page(request) => {
                if let Some(held) = self.cuts.get_mut(&request.cut) {
                    held.ends_at = (now + CUT_IDLE_MAX).min(held.made_at + CUT_AGE_MAX);
                }
                let first_cut = request.first_cut;
                (TreeTask::Read(TreeRead::Page { id, request }), QueryKind::Page { first_cut })
            }
            RepairRequest::Roots { partitions: requested } => {
                (TreeTask::Cut(CutId(id), partitions), QueryKind::Roots(requested))
            }
            RepairRequest::Sizes { flushes: true } => {
                (TreeTask::Cut(CutId(id), partitions), QueryKind::Sizes)
            }
            RepairRequest::Sizes { flushes: false } => {
                (TreeTask::Read(TreeRead::Roots { id, cut: None, partitions }), QueryKind::Sizes)
            }
        };
        let query = OpenQuery { from, kind, shown };
        if query.shown.shown.is_empty() {
            // There is nothing to read.
            return vec![self.respond_with_roots(now, id, query, Vec::new())];
        }
        self.queries.insert(id, query);
        vec![ServeEffect::Store(task)]
    }

    /// Handles `RepairEvent::Tree`. Returns the response, unless the request has ended.
    pub fn on_read(&mut self, now: Instant, id: u64, result: TreeResult) -> Option<ServeEffect<T>> {
        let query = self.queries.remove(&id)?;
        match (result, &query.kind) {
            (TreeResult::Roots(roots), _) => Some(self.respond_with_roots(now, id, query, roots)),
            (TreeResult::Page { partition, page, .. }, QueryKind::Page { first_cut })
                if self.is_intact_since(*first_cut, partition) =>
            {
                Some(ServeEffect::Respond {
                    to: query.from,
                    response: PeerResponse::Repair(RepairResponse::Page(page)),
                })
            }
            (TreeResult::Page { .. }, _) => Some(refuse(query.from, Refusal::NotSynced)),
        }
    }

    /// Notes that these partitions have lost rows. Walks that began before must begin again.
    pub fn lost(&mut self, partitions: &BTreeSet<Partition>) {
        if !Rule::LossesThereEndWalks.is_broken() {
            self.lost_at.extend(partitions.iter().map(|partition| (*partition, self.last)));
        }
    }

    /// Refuses the requests that wait for the store, because it has failed. It may come back
    /// with fewer rows.
    pub fn failed(&mut self) -> Vec<ServeEffect<T>> {
        self.opened_at = self.last;
        let mut out = Vec::new();
        for (id, query) in std::mem::take(&mut self.queries) {
            out.push(release(CutId(id)));
            out.push(refuse(query.from, Refusal::Storage));
        }
        out
    }

    /// Returns when `expire` must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.cuts.values().map(|held| held.ends_at).min()
    }

    /// Ends the snapshots that are too old, or no longer used.
    pub fn expire(&mut self, now: Instant) -> Vec<ServeEffect<T>> {
        let mut out = Vec::new();
        for (cut, _) in self.cuts.take_if(|_, held| held.ends_at <= now) {
            out.push(release(cut));
        }
        out
    }

    /// Returns whether this process has made the cut, and has lost no rows of the partition since.
    fn is_intact_since(&self, CutId(number): CutId, partition: Partition) -> bool {
        let is_own =
            self.opened_at < number && number <= self.last || Rule::WalksBelongToStores.is_broken();
        is_own && self.lost_at.get(&partition).is_none_or(|at| *at < number)
    }

    /// Returns the response to a request for roots or sizes.
    fn respond_with_roots(
        &mut self,
        now: Instant,
        id: u64,
        query: OpenQuery<T>,
        roots: Vec<(Partition, Root)>,
    ) -> ServeEffect<T> {
        let OpenQuery { from, kind, shown } = query;
        let roots: SortedMap<Partition, Root> = roots.into_iter().collect();
        let response = if let QueryKind::Roots(partitions) = kind {
            let cut = CutId(id);
            // The idle timeout begins only with the first page, which has to wait for the other
            // side's flush.
            self.cuts.insert(cut, HeldCut { made_at: now, ends_at: now + CUT_AGE_MAX });
            let root = |partition: &Partition| {
                let root = roots.get(partition)?;
                let is_walking = shown.walking.contains(partition);
                let hash = root.hash.filter(|_| self.is_intact_since(cut, *partition));
                Some(Root {
                    hash,
                    is_walking,
                    is_behind: shown.behind.contains(partition),
                    ..*root
                })
            };
            let roots = partitions.iter().map(root).collect();
            RepairResponse::Roots(CutRoots { cut, roots, is_purging: shown.is_purging })
        } else {
            // No request will use the snapshot, if there is one.
            self.cuts.insert(CutId(id), HeldCut { made_at: now, ends_at: now });
            let filled = roots.into_iter().filter(|(_, root)| root.rows > 0);
            RepairResponse::Sizes(
                filled
                    .map(|(of, root)| (of, Amount { keys: root.rows, bytes: root.bytes }))
                    .collect(),
            )
        };
        ServeEffect::Respond { to: from, response: PeerResponse::Repair(response) }
    }
}

fn is_well_formed(request: &RepairRequest) -> bool {
    match request {
        RepairRequest::Roots { partitions } => partitions.len() <= ROOTS_MAX,
        RepairRequest::Page(request) => {
            let precedes = |a: &KeySpan, b: &KeySpan| a.to.as_ref().is_some_and(|to| *to <= b.from);
            request.bytes_max <= TREE_PAGE_BYTES_MAX
                && request
                    .have
                    .as_ref()
                    .is_none_or(|have| have.len() <= TREE_PAGE_BYTES_MAX as usize)
                && request.spans.iter().all(|span| span.contains(&span.from))
                && request.spans.is_sorted_by(precedes)
        }
        RepairRequest::Release(_) | RepairRequest::Sizes { .. } => true,
    }
}

const fn release<T>(cut: CutId) -> ServeEffect<T> {
    ServeEffect::Store(TreeTask::Release(cut))
}

const fn refuse<T>(to: T, refusal: Refusal) -> ServeEffect<T> {
    ServeEffect::Respond { to, response: PeerResponse::Refused(refusal) }
}

/// Most requests that wait. This node's two exchanges and one of each peer have only a few requests
/// open at a time.
const QUERIES_MAX: usize = 256;
/// Time after which an unused snapshot ends: longer than all attempts at a page.
const CUT_IDLE_MAX: Duration = Duration::from_mins(1);
/// Longest life of a snapshot. It keeps a file that a compaction has replaced.
const CUT_AGE_MAX: Duration = Duration::from_mins(10);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;
    use shoal_protocol::repair::PageRequest;

    use super::*;

    const NOW: Instant = Instant(0);

    fn partition(index: u16) -> Partition {
        Partition { class: ReplicationClass::new(3, 0, 0), index }
    }

    fn ask(server: &mut RowServer<()>, request: RepairRequest) -> Vec<ServeEffect<()>> {
        let shown =
            Shown { shown: request.partitions().iter().copied().collect(), ..Shown::default() };
        server.handle_request(NOW, (), request, shown)
    }

    #[test]
    fn an_unused_cut_ends_by_itself() {
        let mut server = RowServer::new(0);
        ask(&mut server, RepairRequest::Roots { partitions: vec![partition(0), partition(1)] });
        server.on_read(NOW, 1, TreeResult::Roots(Vec::new())).unwrap();

        let ended = server.expire(server.next_deadline().unwrap());
        assert!(matches!(ended[..], [ServeEffect::Store(TreeTask::Release(CutId(1)))]));
        assert_eq!(server.next_deadline(), None);
    }

    #[test]
    fn requests_that_are_too_large_or_not_in_order_are_refused() {
        let is_refused = |request| {
            matches!(ask(&mut RowServer::new(0), request)[..], [ServeEffect::Respond { .. }])
        };
        let page = |spans: &[[&'static str; 2]], bytes_max| {
            let spans = spans
                .iter()
                .map(|[from, to]| KeySpan { from: (*from).into(), to: Some((*to).into()) })
                .collect();
            let partition = partition(1);
            let cut = CutId(0);
            RepairRequest::Page(
                PageRequest {
                    partition,
                    cut,
                    first_cut: cut,
                    level: 0,
                    spans,
                    have: None,
                    bytes_max,
                }
                .into(),
            )
        };
        assert!(is_refused(RepairRequest::Roots { partitions: vec![partition(1); ROOTS_MAX + 1] }));
        assert!(
            is_refused(page(&[["b", "a"]], 1)) && is_refused(page(&[["a", "c"], ["b", "d"]], 1))
        );
        assert!(
            is_refused(page(&[["a", "b"]], u32::MAX))
                && !is_refused(page(&[["a", "b"], ["b", "c"]], 1))
        );
    }
}
