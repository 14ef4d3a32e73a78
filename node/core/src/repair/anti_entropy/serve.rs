//! The responding side of anti-entropy: returns roots, tree nodes, keys and sizes of this node's rows, to peers
//! and to this node's own exchanges.
//!
//! Shape: for a request about roots, the memtables are first written to the rows. Then the digests of each
//! partition that has rows are read. Roots are cached until the rows of their partition change, and so are
//! some of the trees.
//! Invariants: the response to a request about roots includes everything that was synced when the request
//! arrived. Cached values always describe the current rows. At most `QUERIES_MAX` requests wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use shoal_protocol::healing::Amount;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::repair::{
    BUCKETS_COUNT, BUCKETS_MAX, KeyPaging, NODES_MAX, ROOTS_MAX, RepairRequest, RepairResponse, Root,
};
use shoal_storage::{BucketKeys, CellId, CellPlace, PartitionDigests};

use super::merkle_tree::{Tree, empty};

/// The partitions of a cell that have rows, with their sizes.
type Filled = BTreeMap<Partition, Amount>;

/// Names a request that waits.
pub type QueryId = u64;

/// Work that `RowServer` requests. Each variant names the function that takes the result.
#[derive(Debug)]
pub enum ServeEffect<T> {
    Respond {
        to: T,
        response: PeerResponse,
    },
    /// Write what memtables hold of these partitions to the rows. Result: `flushed`.
    Flush {
        query_id: QueryId,
        partitions: Vec<Partition>,
    },
    /// List the partitions of a cell that have rows. Result: `listed`.
    List(CellId),
    /// Read the digests of a partition. Result: `digests_read`.
    Digests(Partition),
    /// Read keys of buckets. Result: `keys_read`.
    Keys {
        query_id: QueryId,
        partition: Partition,
        buckets: BTreeSet<u16>,
        /// Return only rows that changed after this lsn.
        after: Option<Lsn>,
        paging: KeyPaging,
    },
    /// Count a loss of rows in this partition, and verify it now.
    LostRows(Partition),
}

/// What this node has of the partitions that a request names.
#[derive(Debug)]
pub struct Shown {
    /// The partitions that the requester may see.
    pub shown: BTreeSet<Partition>,
    /// Those of them that are complete; see `Root`.
    pub complete: BTreeSet<Partition>,
}

/// Responds to requests about this node's rows.
#[derive(Debug)]
pub struct RowServer<T> {
    cells: BTreeMap<CellId, Cell>,
    cells_count: u8,
    queries: BTreeMap<QueryId, OpenQuery<T>>,
    queries_count: u64,
    /// Partitions with digests that must still be read, each with the request that needs them.
    unread: VecDeque<(QueryId, Partition)>,
    /// Cached trees of partitions that have not changed since.
    trees: BTreeMap<Partition, Tree>,
    /// Recent roots of each partition, the latest one last. Each has an lsn that is smaller than that of every
    /// change made since, so a peer with the same root needs to be told only later changes.
    had: BTreeMap<Partition, VecDeque<(u64, Lsn)>>,
}

/// The cached state of a cell's rows.
#[derive(Debug, Default)]
struct Cell {
    /// Number of changes of the rows so far.
    changes: u64,
    /// Number of the last change that may have affected all partitions.
    all_changed_at: u64,
    /// For partitions that changed alone after that, the number of their last change.
    changed_at: BTreeMap<Partition, u64>,
    filled: Option<Filled>,
    roots: BTreeMap<Partition, Root>,
    /// Requests that wait for the list of partitions, in order, each with the number of changes when it began to wait.
    /// The store makes one list at a time, for the first request and all others with its number.
    listing: VecDeque<(QueryId, u64)>,
    /// Requests that wait for digests, in order, each with the number of changes when they were requested.
    reading: BTreeMap<Partition, VecDeque<(QueryId, u64)>>,
}

impl Cell {
    /// Whether a partition is unchanged since the change number `changes`.
    fn is_as_it_was(&self, partition: Partition, changes: u64) -> bool {
        let changed_at = self.changed_at.get(&partition).copied().unwrap_or(self.all_changed_at);
        changed_at <= changes
    }
}

#[derive(Debug)]
struct OpenQuery<T> {
    from: T,
    about: About,
}

#[derive(Debug)]
enum About {
    Roots {
        partitions: Vec<(Partition, bool)>,
        complete: BTreeSet<Partition>,
        /// The response so far, in the order of the partitions.
        roots: Vec<Option<Root>>,
        /// Cells that have not listed their partitions yet.
        unlisted: BTreeSet<CellId>,
        /// Partitions with unread digests, and their positions in the response.
        unread: BTreeMap<Partition, usize>,
    },
    Nodes {
        partition: Partition,
        level: u8,
        nodes: Vec<u16>,
    },
    Keys {
        partition: Partition,
    },
    Sizes {
        partitions: BTreeSet<Partition>,
        sizes: Vec<(Partition, Amount)>,
        /// Cells that have not listed their partitions yet.
        unlisted: BTreeSet<CellId>,
    },
}

impl About {
    /// Returns the cells whose list of partitions a request still needs.
    fn unlisted(&self) -> Option<&BTreeSet<CellId>> {
        match self {
            Self::Roots { unlisted, .. } | Self::Sizes { unlisted, .. } => Some(unlisted),
            Self::Nodes { .. } | Self::Keys { .. } => None,
        }
    }
}

impl<T: Clone> RowServer<T> {
    /// Creates a server for the rows of `cells_count` cells.
    #[must_use]
    pub fn new(cells_count: u8) -> Self {
        let cells = CellPlace::all(cells_count).map(|place| (place.cell, Cell::default())).collect();
        let (queries, trees, had) = Default::default();
        Self { cells, cells_count, queries, queries_count: 0, unread: VecDeque::new(), trees, had }
    }

    /// Handles a request.
    pub fn handle_request(
        &mut self,
        from: T,
        request: RepairRequest,
        Shown { shown, complete }: Shown,
        out: &mut Vec<ServeEffect<T>>,
    ) {
        if let RepairRequest::Nodes { partition, .. } | RepairRequest::Keys { partition, .. } = &request
            && !shown.contains(partition)
        {
            return refuse(from, Refusal::NotSynced, out);
        }
        if self.queries.len() >= QUERIES_MAX {
            return refuse(from, Refusal::Overloaded, out);
        }
        if !is_bounded(&request) {
            return refuse(from, Refusal::Malformed, out);
        }

        self.queries_count += 1;
        let id = self.queries_count;
        let about = match request {
            RepairRequest::Roots { partitions } => {
                let partitions: Vec<_> = partitions.into_iter().map(|p| (p, shown.contains(&p))).collect();
                let shown: Vec<Partition> = partitions.iter().filter(|(_, shown)| *shown).map(|(p, _)| *p).collect();
                let unlisted = shown.iter().map(|partition| self.cell_of(*partition)).collect();
                out.push(ServeEffect::Flush { query_id: id, partitions: shown });
                About::Roots {
                    roots: vec![None; partitions.len()],
                    partitions,
                    complete,
                    unlisted,
                    unread: BTreeMap::new(),
                }
            }
            RepairRequest::Sizes => {
                let unlisted = shown.iter().map(|partition| self.cell_of(*partition)).collect();
                out.push(ServeEffect::Flush { query_id: id, partitions: shown.iter().copied().collect() });
                About::Sizes { partitions: shown, sizes: Vec::new(), unlisted }
            }
            RepairRequest::Nodes { partition, level, nodes } => {
                if let Some(tree) = self.trees.get(&partition) {
                    return serve_nodes(from, tree, level, &nodes, out);
                }
                self.unread.push_back((id, partition));
                About::Nodes { partition, level, nodes }
            }
            RepairRequest::Keys { partition, buckets, since, paging } => {
                let had = self.had.get(&partition).into_iter().flatten();
                let after = had.rev().find(|(root, _)| Some(*root) == since).map(|(_, through)| *through);
                out.push(ServeEffect::Keys {
                    query_id: id,
                    partition,
                    buckets: buckets.into_iter().collect(),
                    after,
                    paging,
                });
                About::Keys { partition }
            }
        };

        self.queries.insert(id, OpenQuery { from, about });
        self.read_next(out);
    }

    /// Continues a request after the memtables were written to the rows for it.
    pub fn flushed(&mut self, id: QueryId, out: &mut Vec<ServeEffect<T>>) {
        let unlisted = self.queries.get(&id).and_then(|query| query.about.unlisted().cloned());
        for cell in unlisted.into_iter().flatten() {
            let Some(state) = self.cells.get_mut(&cell) else { continue };
            if let Some(filled) = state.filled.take() {
                self.look(id, cell, &filled, out);
                self.cells.entry(cell).or_default().filled = Some(filled);
            } else {
                out.extend(state.listing.is_empty().then_some(ServeEffect::List(cell)));
                state.listing.push_back((id, state.changes));
            }
        }
        self.finish(id, out);
    }

    /// Handles the list of a cell's partitions that have rows.
    pub fn listed(&mut self, cell: CellId, partitions: BTreeMap<Partition, Amount>, out: &mut Vec<ServeEffect<T>>) {
        let Some(state) = self.cells.get_mut(&cell) else { return };
        let Some(&(_, changes)) = state.listing.front() else { return };
        let is_current = changes == state.changes;
        let served: Vec<_> = std::iter::from_fn(|| state.listing.pop_front_if(|(_, at)| *at == changes)).collect();
        // The next list shows all changes so far.
        state.listing.iter_mut().for_each(|(_, at)| *at = state.changes);
        out.extend((!state.listing.is_empty()).then_some(ServeEffect::List(cell)));

        for (id, _) in served {
            self.look(id, cell, &partitions, out);
            self.finish(id, out);
        }
        if is_current {
            self.cells.entry(cell).or_default().filled = Some(partitions);
        }
    }

    /// Handles the digests of a partition.
    pub fn digests_read(&mut self, partition: Partition, digests: &PartitionDigests, out: &mut Vec<ServeEffect<T>>) {
        let cell = self.cell_of(partition);
        let Some(state) = self.cells.get_mut(&cell) else { return };
        let Some((id, changes)) = state.reading.get_mut(&partition).and_then(VecDeque::pop_front) else { return };
        state.reading.retain(|_, waiting| !waiting.is_empty());

        let tree = Tree::of(digests);
        let root = Root { hash: tree.root(), rows: digests.rows_count, is_complete: false };

        // Remember the root, so that a later listing can leave out the rows that have not changed since.
        let had = self.had.entry(partition).or_default();
        had.retain(|(before, _)| *before != root.hash);
        if had.len() >= HAD_MAX {
            had.pop_front();
        }
        had.push_back((root.hash, digests.through));

        // Cache the tree only if the rows have not changed while it was read.
        if state.is_as_it_was(partition, changes) {
            state.roots.insert(partition, root);
            if self.trees.len() >= TREES_MAX {
                self.trees.pop_first();
            }
            self.trees.insert(partition, tree.clone());
        }

        match self.queries.get_mut(&id).map(|query| &mut query.about) {
            Some(About::Roots { roots, unread, .. }) => {
                if let Some(at) = unread.remove(&partition) {
                    roots[at] = Some(root);
                }
                self.finish(id, out);
            }
            Some(About::Nodes { level, nodes, .. }) => {
                let level = *level;
                let nodes = std::mem::take(nodes);
                if let Some(OpenQuery { from, .. }) = self.queries.remove(&id) {
                    serve_nodes(from, &tree, level, &nodes, out);
                }
            }
            Some(About::Keys { .. } | About::Sizes { .. }) | None => {}
        }
        self.read_next(out);
    }

    /// Handles the keys that a request asked for.
    pub fn keys_read(&mut self, id: QueryId, keys: BucketKeys, out: &mut Vec<ServeEffect<T>>) {
        let Some(OpenQuery { from, about: About::Keys { partition } }) = self.queries.remove(&id) else { return };
        let BucketKeys { keys, through, cut_after, damaged, has_lost_rows } = keys;
        out.extend(has_lost_rows.then_some(ServeEffect::LostRows(partition)));
        if has_lost_rows || !damaged.is_empty() {
            // The list is incomplete. The peer compares the partition again later, when the row is restored.
            let response = PeerResponse::Refused(Refusal::NotSynced);
            return out.push(ServeEffect::Respond { to: from, response });
        }
        let keys = keys.into_iter().map(|(key, digest)| (key.place(), digest)).collect();
        let cut_after = cut_after.map(|key| Box::new(key.place()));
        let response = PeerResponse::Repair(RepairResponse::Keys { keys, through, cut_after });
        out.push(ServeEffect::Respond { to: from, response });
    }

    /// Drops what is cached of a cell, or of one partition, because its rows have changed.
    pub fn changed(&mut self, cell: CellId, partition: Option<Partition>) {
        let Some(state) = self.cells.get_mut(&cell) else { return };
        state.changes += 1;
        state.filled = None;
        if let Some(partition) = partition {
            state.changed_at.insert(partition, state.changes);
            state.roots.remove(&partition);
            self.trees.remove(&partition);
            return;
        }
        state.all_changed_at = state.changes;
        state.changed_at.clear();
        state.roots.clear();
        let count = self.cells_count;
        self.trees.retain(|partition, _| CellPlace::of(*partition, count) != cell);
    }

    /// Refuses the requests that needed a cell, because its store has failed.
    pub fn failed(&mut self, cell: CellId, out: &mut Vec<ServeEffect<T>>) {
        self.changed(cell, None);
        if let Some(state) = self.cells.get_mut(&cell) {
            state.listing.clear();
            state.reading.clear();
        }
        let count = self.cells_count;
        let is_there = |partition: &Partition| CellPlace::of(*partition, count) == cell;
        // The store may have lost changes that were not durable, so the lsns of earlier roots no longer
        // count.
        self.had.retain(|partition, _| !is_there(partition));
        let lost = self.queries.extract_if(.., |_, query| match &query.about {
            About::Roots { unlisted, unread, .. } => unlisted.contains(&cell) || unread.keys().any(is_there),
            About::Nodes { partition, .. } | About::Keys { partition } => is_there(partition),
            About::Sizes { unlisted, .. } => unlisted.contains(&cell),
        });
        for (_, OpenQuery { from, .. }) in lost {
            refuse(from, Refusal::Storage, out);
        }
        self.read_next(out);
    }

    /// Adds the available results for a cell's partitions to a request, and requests the rest.
    fn look(&mut self, id: QueryId, cell: CellId, filled: &Filled, out: &mut Vec<ServeEffect<T>>) {
        let count = self.cells_count;
        let Some(state) = self.cells.get(&cell) else { return };
        let Some(OpenQuery { about, .. }) = self.queries.get_mut(&id) else { return };

        if let About::Sizes { partitions, sizes, unlisted } = about {
            unlisted.remove(&cell);
            sizes.extend(
                filled.iter().filter(|(partition, _)| partitions.contains(partition)).map(|(p, size)| (*p, *size)),
            );
        }

        let About::Roots { partitions, roots, unlisted, unread, .. } = about else { return };
        unlisted.remove(&cell);
        for (at, (partition, shown)) in partitions.iter().enumerate() {
            if !shown || CellPlace::of(*partition, count) != cell {
                continue;
            }
            roots[at] = if filled.contains_key(partition) {
                state.roots.get(partition).copied()
            } else {
                Some(Root { hash: empty(0), rows: 0, is_complete: false })
            };
            if roots[at].is_none() && unread.insert(*partition, at).is_none() {
                self.unread.push_back((id, *partition));
            }
        }
        self.read_next(out);
    }

    /// Requests digests, for a few partitions at a time: building a tree from each delays the requests of
    /// clients.
    fn read_next(&mut self, out: &mut Vec<ServeEffect<T>>) {
        let in_flight = self.cells.values().flat_map(|state| state.reading.values()).map(VecDeque::len).sum();
        for _ in in_flight..READS_MAX {
            let is_requested = |(id, _): &(QueryId, Partition)| self.queries.contains_key(id);
            let Some((id, partition)) = std::iter::from_fn(|| self.unread.pop_front()).find(is_requested) else {
                return;
            };
            let cell = self.cell_of(partition);
            let Some(state) = self.cells.get_mut(&cell) else { return };
            state.reading.entry(partition).or_default().push_back((id, state.changes));
            out.push(ServeEffect::Digests(partition));
        }
    }

    fn finish(&mut self, id: QueryId, out: &mut Vec<ServeEffect<T>>) {
        let is_done = |query: &mut OpenQuery<T>| match &query.about {
            About::Roots { unlisted, unread, .. } => unlisted.is_empty() && unread.is_empty(),
            About::Sizes { unlisted, .. } => unlisted.is_empty(),
            About::Nodes { .. } | About::Keys { .. } => false,
        };
        let Some((_, OpenQuery { from, about })) = self.queries.extract_if(id..=id, |_, q| is_done(q)).next() else {
            return;
        };
        let response = match about {
            About::Roots { roots, partitions, complete, .. } => {
                let with = |root: Root, partition| Root { is_complete: complete.contains(&partition), ..root };
                let roots =
                    roots.into_iter().zip(partitions).map(|(root, (partition, _))| Some(with(root?, partition)));
                RepairResponse::Roots(roots.collect())
            }
            About::Sizes { sizes, .. } => RepairResponse::Sizes(sizes),
            About::Nodes { .. } | About::Keys { .. } => return,
        };
        out.push(ServeEffect::Respond { to: from, response: PeerResponse::Repair(response) });
    }

    fn cell_of(&self, partition: Partition) -> CellId {
        CellPlace::of(partition, self.cells_count)
    }
}

/// Returns whether the lists of a request are in ascending order and not too long.
fn is_bounded(request: &RepairRequest) -> bool {
    match request {
        RepairRequest::Roots { partitions } => partitions.len() <= ROOTS_MAX,
        RepairRequest::Nodes { nodes, .. } => nodes.len() <= NODES_MAX && nodes.is_sorted_by(|a, b| a < b),
        RepairRequest::Keys { buckets, .. } => {
            buckets.len() <= BUCKETS_MAX
                && buckets.is_sorted_by(|a, b| a < b)
                && buckets.last().is_some_and(|last| *last < BUCKETS_COUNT)
        }
        RepairRequest::Sizes => true,
    }
}

fn serve_nodes<T>(from: T, tree: &Tree, level: u8, nodes: &[u16], out: &mut Vec<ServeEffect<T>>) {
    match tree.children(level, nodes) {
        Some(hashes) => {
            let response = PeerResponse::Repair(RepairResponse::Nodes(hashes));
            out.push(ServeEffect::Respond { to: from, response });
        }
        None => refuse(from, Refusal::Malformed, out),
    }
}

fn refuse<T>(to: T, refusal: Refusal, out: &mut Vec<ServeEffect<T>>) {
    out.push(ServeEffect::Respond { to, response: PeerResponse::Refused(refusal) });
}

/// Most bytes of keys and digests in one response. Most partitions have less, and a frame can carry much more.
pub const KEYS_BYTES_MAX: usize = 4 << 20;
/// Most requests that wait. This node's two exchanges and one of each peer have only a few requests open at
/// a time.
const QUERIES_MAX: usize = 256;
/// Number of partitions for which digests are read at a time. Reading all 256 at once delayed clients by 20 ms.
const READS_MAX: usize = 4;
/// Cached trees, of about 11 KB each.
const TREES_MAX: usize = 64;
/// Recent roots remembered for each partition. Guess: enough for the root that each other holder had in
/// common with this node.
const HAD_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;
    use shoal_storage::BucketDigest;

    use super::*;

    fn partition(index: u16) -> Partition {
        Partition { class: ReplicationClass { n: 3, r: 0, w: 0 }, index }
    }

    fn shown(indexes: impl IntoIterator<Item = u16>) -> Shown {
        Shown { shown: indexes.into_iter().map(partition).collect(), complete: BTreeSet::new() }
    }

    fn roots_of(indexes: impl IntoIterator<Item = u16>) -> RepairRequest {
        RepairRequest::Roots { partitions: indexes.into_iter().map(partition).collect() }
    }

    fn digests(sum: u128) -> PartitionDigests {
        let buckets = vec![(3, BucketDigest { sum, count: 1 })];
        PartitionDigests { buckets, rows_count: 1, recomputed: false, through: Lsn(0), at: Default::default() }
    }

    fn roots(out: Vec<ServeEffect<u8>>) -> Vec<(u8, Vec<Option<Root>>)> {
        let response = |effect| {
            let ServeEffect::Respond { to, response: PeerResponse::Repair(RepairResponse::Roots(roots)) } = effect
            else {
                return None;
            };
            Some((to, roots))
        };
        out.into_iter().filter_map(response).collect()
    }

    #[test]
    fn roots_are_read_once_per_change_of_the_rows_and_only_of_partitions_that_have_any() {
        let mut server: RowServer<u8> = RowServer::new(1);
        let send = |server: &mut RowServer<u8>, from| {
            let mut out = Vec::new();
            server.handle_request(from, roots_of(1..=3), shown(1..=2), &mut out);
            assert!(matches!(&out[..], [ServeEffect::Flush { query_id, .. }] if *query_id == u64::from(from)));
            out.clear();
            server.flushed(u64::from(from), &mut out);
            out
        };

        assert!(matches!(&send(&mut server, 1)[..], [ServeEffect::List(CellId::HOME)]));
        let mut out = Vec::new();
        server.listed(CellId::HOME, [(partition(2), Amount { keys: 1, bytes: 90 })].into(), &mut out);
        assert!(matches!(&out[..], [ServeEffect::Digests(read)] if *read == partition(2)));

        out.clear();
        server.digests_read(partition(2), &digests(7), &mut out);
        let seven = Root { hash: Tree::of(&digests(7)).root(), rows: 1, is_complete: false };
        let expected = vec![Some(Root { hash: empty(0), rows: 0, is_complete: false }), Some(seven), None];
        assert_eq!(roots(out), [(1, expected.clone())]);
        assert_eq!(roots(send(&mut server, 2)), [(2, expected)]);

        server.changed(CellId::HOME, None);
        assert!(matches!(&send(&mut server, 3)[..], [ServeEffect::List(CellId::HOME)]));
    }

    #[test]
    fn requests_share_a_list_unless_the_rows_have_changed_since_it_was_requested() {
        let mut server: RowServer<u8> = RowServer::new(1);
        let mut out = Vec::new();
        for query_id in 1..=10 {
            server.handle_request(1, RepairRequest::Sizes, shown(1..=2), &mut Vec::new());
            server.flushed(query_id, &mut out);
            if query_id >= 3 {
                server.changed(CellId::HOME, None);
            }
        }
        assert!(matches!(out[..], [ServeEffect::List(_)]));

        let mut listed = || {
            let mut out = Vec::new();
            server.listed(CellId::HOME, BTreeMap::new(), &mut out);
            let lists_count = out.iter().filter(|effect| matches!(effect, ServeEffect::List(_))).count();
            (out.len() - lists_count, lists_count)
        };
        assert_eq!([listed(), listed()], [(3, 1), (7, 0)]);
    }

    #[test]
    fn only_what_changed_is_read_again() {
        let mut server: RowServer<u8> = RowServer::new(1);
        let amount = Amount { keys: 1, bytes: 90 };
        let send = |server: &mut RowServer<u8>, query_id| {
            let mut out = Vec::new();
            server.handle_request(1, roots_of(1..=2), shown(1..=2), &mut out);
            server.flushed(query_id, &mut out);
            server.listed(CellId::HOME, [(partition(1), amount), (partition(2), amount)].into(), &mut out);
            let read = |effect| if let ServeEffect::Digests(read) = effect { Some(read.index) } else { None };
            let read: Vec<u16> = out.into_iter().filter_map(read).collect();
            // The other partition changes while the digests are read.
            server.changed(CellId::HOME, Some(partition(2)));
            for index in &read {
                server.digests_read(partition(*index), &digests(u128::from(*index)), &mut Vec::new());
            }
            read
        };

        assert_eq!(send(&mut server, 1), [1, 2]);
        assert_eq!(send(&mut server, 2), [2]);
        server.changed(CellId::HOME, None);
        assert_eq!(send(&mut server, 3), [1, 2]);
    }

    #[test]
    fn a_few_partitions_are_read_at_a_time_until_all_are_known() {
        let mut server: RowServer<u8> = RowServer::new(1);
        let mut out = Vec::new();
        let all = (0..50).map(partition);
        server.handle_request(1, roots_of(0..50), shown(0..50), &mut out);
        server.flushed(1, &mut out);
        server.listed(
            CellId::HOME,
            all.map(|partition| (partition, Amount { keys: 1, bytes: 90 })).collect(),
            &mut out,
        );

        let mut read = Vec::new();
        let responded = loop {
            let effects = std::mem::take(&mut out);
            let requested = |effect: &ServeEffect<u8>| {
                if let ServeEffect::Digests(partition) = effect { Some(*partition) } else { None }
            };
            read.extend(effects.iter().filter_map(requested));
            assert!(read.len() <= READS_MAX);
            let Some(next) = read.pop() else { break roots(effects) };
            server.digests_read(next, &digests(7), &mut out);
        };
        assert!(matches!(&responded[..], [(1, found)] if found.len() == 50 && found.iter().all(Option::is_some)));
    }

    #[test]
    fn sizes_are_of_the_requested_partitions_once_every_cell_has_listed_its_own() {
        let mut server: RowServer<u8> = RowServer::new(2);
        let mut out = Vec::new();
        let size = Amount { keys: 3, bytes: 500 };
        server.handle_request(1, RepairRequest::Sizes, shown([1, 2, 4]), &mut out);
        server.flushed(1, &mut out);
        assert!(matches!(&out[..], [ServeEffect::Flush { .. }, ServeEffect::List(_), ServeEffect::List(_)]));
        server.listed(CellId(0), [(partition(2), size), (partition(6), size)].into(), &mut out);
        assert_eq!(out.len(), 3);
        server.listed(CellId(1), [(partition(1), size)].into(), &mut out);
        let sizes = RepairResponse::Sizes(vec![(partition(2), size), (partition(1), size)]);
        let expected = PeerResponse::Repair(sizes);
        assert!(matches!(out.last(), Some(ServeEffect::Respond { to: 1, response }) if *response == expected));
    }

    #[test]
    fn digests_read_before_a_change_are_served_but_not_cached() {
        let mut server: RowServer<u8> = RowServer::new(1);
        let mut out = Vec::new();
        server.handle_request(
            1,
            RepairRequest::Nodes { partition: partition(1), level: 0, nodes: vec![0] },
            shown([1]),
            &mut out,
        );
        server.changed(CellId::HOME, None);
        server.digests_read(partition(1), &digests(1), &mut out);
        assert!(matches!(&out[1], ServeEffect::Respond { to: 1, .. }));
        assert!(server.trees.is_empty());
        server.handle_request(
            2,
            RepairRequest::Nodes { partition: partition(1), level: 0, nodes: vec![0] },
            shown([1]),
            &mut out,
        );
        server.failed(CellId::HOME, &mut out);
        let refused = PeerResponse::Refused(Refusal::Storage);
        assert!(matches!(out.last(), Some(ServeEffect::Respond { to: 2, response }) if *response == refused));
    }

    #[test]
    fn lists_that_are_too_large_or_not_in_order_are_refused() {
        let mut server: RowServer<u8> = RowServer::new(1);
        let malformed = |server: &mut RowServer<u8>, requested| {
            let mut out = Vec::new();
            server.handle_request(1, requested, shown([1]), &mut out);
            matches!(&out[..], [ServeEffect::Respond { response: PeerResponse::Refused(Refusal::Malformed), .. }])
        };
        let nodes = |nodes| RepairRequest::Nodes { partition: partition(1), level: 0, nodes };
        let keys = |buckets| RepairRequest::Keys {
            partition: partition(1),
            buckets,
            since: None,
            paging: KeyPaging::FirstPage,
        };
        assert!(malformed(&mut server, roots_of(vec![1; ROOTS_MAX + 1])));
        assert!(malformed(&mut server, nodes(vec![1, 1])) && malformed(&mut server, nodes((0..300).collect())));
        assert!(malformed(&mut server, keys(vec![])) && malformed(&mut server, keys(vec![BUCKETS_COUNT])));
        assert!(!malformed(&mut server, keys(vec![0, 5])));
    }
}
