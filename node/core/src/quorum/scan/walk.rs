//! A k-way merge of the sorted lists of a plan.
//!
//! The *head* of a list is its next position. The walk takes the least of all heads, one after the
//! other, and waits whenever a head is unknown.
//!
//! All lists are asked at once, each for its share of the page. A list that has given many rows is
//! asked for more at a time. Whenever the merge must wait, it also refills the lists that run low,
//! so that they share the round trip. All requests of a round for one node leave as one batch.
//!
//! Invariant: a position is passed only when every list has shown its head or its end. Otherwise a
//! late list could bring a row that belongs before it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, PARTITIONS_COUNT, RequestId};
use shoal_protocol::peer::{Detail, ListRequest, PeerResponse, Refusal, ReplicaRequest, RowRun};
use shoal_protocol::time::{Day, Instant};
use shoal_storage::invariants::Violation;

use super::copies::{Content, EXAMINED_PAGES_MAX, RowCopies};
use super::feeds::{Feed, FeedState, Feeds};
use super::lists::{Grouping, Portion, by_node};
use super::plan::QueryPlan;
use super::selection::{Position, Selection};
use super::{EXAMINED_ROWS_MAX, STEP_WEIGHT_MAX};
use crate::quorum::{ClusterView, OpContext, VIEW_RETRY};
use crate::rules::Rule;

/// The merge of one plan.
#[derive(Debug)]
pub(super) struct ListWalk {
    pub(super) plan: QueryPlan,
    /// Empty until the walk begins, because a scan that waits for memory has reserved none.
    lists: Vec<Feeds>,
    states: ListStates,
    /// The lists and the replica of each open request.
    requests: BTreeMap<RequestId, (Vec<usize>, NodeId)>,
    /// The encoded query, for the replica that finds the matches; empty if it need not test any
    /// fields.
    query: Bytes,
    /// Whether replicas check rows against the query. Otherwise they send rows, or only entries.
    is_checked_at_replicas: bool,
    /// With a list for each node: the number of lists that have each partition, by its index.
    readers_counts: Vec<usize>,
    progress: Progress,
    /// When to read one more replica of each list that holds up the merge.
    hedge_at: Option<Instant>,
    /// When to repeat the requests that were refused because of a differing view.
    retry_at: Option<Instant>,
    /// The replicas that have refused these requests.
    behind: BTreeSet<NodeId>,
    /// The horizon at which the rows of the feeds were read.
    horizon: Day,
}

/// The indexes of the lists, by what they need.
#[derive(Debug, Default)]
struct ListStates {
    /// The heads that are known. One that is no longer the head of its list is skipped.
    heads: BTreeSet<(Position, usize)>,
    /// Lists whose head must be found again.
    changed: Vec<usize>,
    /// Lists that wait for replicas.
    blocked: BTreeSet<usize>,
    /// Lists that may need a request.
    drained: BTreeSet<usize>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The last position that was taken.
    passed: Option<Position>,
    taken_count: usize,
    /// The stored size of the rows or entries that were taken.
    taken_bytes: usize,
    /// The rows that do not count towards the limits, and their size.
    exempt_count: usize,
    exempt_bytes: usize,
    unmerged_bytes: usize,
    may_lack_keys: bool,
    /// The error of a list that cannot reach its quorum.
    shortage: Option<RequestError>,
    grouping: Grouping,
    has_ended: bool,
}

/// What the page still lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageNeeds {
    /// About the rows that it will examine.
    pub(super) rows_count: usize,
    /// The matches that it may take.
    pub(super) matches_max: usize,
}

/// The result of one step of the merge.
pub(super) enum Next {
    Row(RowCopies),
    /// Rows that are equal at a quorum, up to `position`. `before` is the position passed before
    /// them.
    Run {
        position: Position,
        before: Option<Position>,
        run: RowRun,
    },
    /// Replicas were asked.
    Wait,
    End,
    /// There are more rows than one page may pass, or than a plan that only probes an index.
    TooLong,
    /// A partition has no quorum of replicas that have built the index.
    NotIndexed,
    /// A partition has no quorum.
    Unavailable,
}

impl ListWalk {
    pub(super) fn new(cluster: ClusterView<'_>, plan: QueryPlan) -> Self {
        let (lists, states, requests, progress) = Default::default();
        Self {
            plan,
            lists,
            states,
            requests,
            query: Bytes::new(),
            is_checked_at_replicas: false,
            readers_counts: Vec::new(),
            progress,
            hedge_at: None,
            retry_at: None,
            behind: BTreeSet::new(),
            horizon: cluster.calendar.horizon,
        }
    }

    /// Goes on from the last position with another plan, which has the same order. Returns the
    /// present plan.
    pub(super) fn continue_with(&mut self, plan: QueryPlan) -> QueryPlan {
        self.lists.clear();
        self.requests.clear();
        self.states = ListStates::default();
        self.hedge_at = None;
        self.progress.unmerged_bytes = 0;
        std::mem::replace(&mut self.plan, plan)
    }

    /// Takes the next row, or asks replicas for further ones.
    pub(super) fn next(
        &mut self,
        cx: &mut OpContext<'_>,
        selection: &Selection,
        wanted: PageNeeds,
    ) -> Next {
        if self.lists.is_empty() {
            self.begin(cx.cluster, selection);
        }
        // The decided rows of a single list need no merge. `take` marks the list as changed again.
        if let [list] = self.lists.as_slice()
            && let Some((head, _)) = list.comparison.decided.front()
            && self.states.blocked.is_empty()
            && !self.is_too_long(cx.response_bytes_max)
        {
            let head = head.clone();
            self.states.changed.clear();
            return self.take(head, 0);
        }
        if let Some(failure) = self.find_heads(cx.cluster, selection) {
            return failure;
        }
        if !self.states.blocked.is_empty() {
            let rows_count = self.plan.probe_max.map_or(wanted.rows_count, |count| count + 1);
            self.refill(cx, selection, PageNeeds { rows_count, ..wanted });
            return Next::Wait;
        }
        self.hedge_at = None;

        while let Some((head, at)) = self.states.heads.pop_first() {
            if self.lists[at].head() != Some(&head) {
                continue;
            }
            if self.is_too_long(cx.response_bytes_max) {
                self.states.heads.insert((head, at));
                return Next::TooLong;
            }
            let mut next = self.take(head, at);
            if let Next::Row(copies) = &mut next
                && self.is_grouped_by_node()
            {
                self.add_other_nodes(selection, copies, cx.cluster.me);
            }
            return next;
        }
        self.progress.has_ended = true;
        Next::End
    }

    fn is_too_long(&self, page_bytes_max: usize) -> bool {
        self.progress.taken_count
            >= self.progress.exempt_count + self.plan.probe_max.unwrap_or(EXAMINED_ROWS_MAX)
            || self.progress.taken_bytes
                >= self.progress.exempt_bytes + EXAMINED_PAGES_MAX * page_bytes_max
    }

    /// Makes the lists, which are read from the last position on. Responses for earlier ones are
    /// ignored.
    fn begin(&mut self, cluster: ClusterView<'_>, selection: &Selection) {
        self.lists = self.make_lists(cluster, selection);
        self.states =
            ListStates { changed: (0..self.lists.len()).collect(), ..ListStates::default() };
        self.requests.clear();

        self.readers_counts.clear();
        if self.is_grouped_by_node() {
            self.readers_counts.resize(PARTITIONS_COUNT.into(), 0);
            for index in self.lists.iter().flat_map(|list| list.list.partitions()) {
                self.readers_counts[usize::from(index)] += 1;
            }
        }

        // A backup of a consistent keyspace compares each read with the object that the pinned
        // replicas have shown. A probe in the order of the result lists more rows than it needs.
        let needs_copies = selection.pinned.is_some() && selection.has_votes();
        let lists_more = self.plan.is_ordered && self.plan.probe_max.is_some();
        if selection.query.reads_fields() {
            self.query = codec::encode(&selection.query).freeze();
        }
        self.is_checked_at_replicas = !needs_copies
            && !lists_more
            && self.query.len() * self.lists.len() <= QUERIES_BYTES_MAX;
        for list in &mut self.lists {
            list.comparison.after.clone_from(&self.progress.passed);
            // Entries are compared one by one, and not in ranges.
            if self.plan.has_index() || !self.is_checked_at_replicas {
                list.comparison.give_up();
            }
        }
    }

    fn make_lists(&self, cluster: ClusterView<'_>, selection: &Selection) -> Vec<Feeds> {
        let feeds_of = |list| Feeds::new(cluster, selection, &self.plan, list);
        let lists = self.plan.lists(selection, cluster, self.progress.grouping);
        let mut lists: Vec<Feeds> = lists.into_iter().map(feeds_of).collect();
        if !self.plan.has_index() || self.progress.grouping != Grouping::Node {
            return lists;
        }

        // Choose the replicas of each list as usual. A list without a quorum must stay as it is,
        // to report that.
        if !lists.iter_mut().all(|list| list.fill_quorum(cluster)) {
            return lists;
        }
        let regrouped = by_node(cluster.me, &lists);
        // In one collection, or on three nodes, there is only one set of replicas anyway.
        if regrouped.len() >= lists.len() {
            return lists;
        }
        regrouped.into_iter().map(feeds_of).collect()
    }

    /// Goes on from the last position with other lists.
    fn regroup(&mut self, cluster: ClusterView<'_>, selection: &Selection, grouping: Grouping) {
        self.progress.grouping = grouping;
        self.begin(cluster, selection);
    }

    fn is_grouped_by_node(&self) -> bool {
        self.lists.first().is_some_and(|list| list.list.reader.is_some())
    }

    /// Finds the heads of the lists that have changed, or marks them as blocked. Returns the
    /// failure of a list that has no quorum.
    fn find_heads(&mut self, cluster: ClusterView<'_>, selection: &Selection) -> Option<Next> {
        while let Some(at) = self.states.changed.pop() {
            let list = &mut self.lists[at];
            let has_head = list.settle(selection);
            if !list.comparison.has_ended && !list.fill_quorum(cluster) && !has_head {
                if list.list.reader.is_some() {
                    self.regroup(cluster, selection, Grouping::ReplicaSet);
                    continue;
                }
                if list.lacks_partition && !list.list.further.is_empty() {
                    self.regroup(cluster, selection, Grouping::Partition);
                    continue;
                }
                self.progress.shortage = Some(list.unavailable(cluster, |_| true));
                return Some(if list.lacks_index { Next::NotIndexed } else { Next::Unavailable });
            }
            if has_head {
                self.states.blocked.remove(&at);
                self.states.heads.extend(list.head().map(|head| (head.clone(), at)));
            } else {
                self.states.blocked.insert(at);
            }
            self.states.drained.insert(at);
        }
        None
    }

    /// Removes the head of the list `at`: a run of rows that the digests have decided, or else one
    /// row with its copies.
    fn take(&mut self, position: Position, at: usize) -> Next {
        let list = &mut self.lists[at];
        let progress = &mut self.progress;
        let (count, bytes, next) = if let Some((last, run)) = list.comparison.decided.pop_front() {
            progress.unmerged_bytes -= run.shown_bytes();
            (
                run.rows_count(),
                run.bytes as usize,
                Next::Run { position, before: progress.passed.replace(last), run },
            )
        } else {
            let before = progress.passed.replace(position.clone());
            let copies = RowCopies { shown: list.take(&position), position, before };
            progress.unmerged_bytes -= copies.contents().map(Content::held_bytes).sum::<usize>();
            (1, copies.stored_bytes(), Next::Row(copies))
        };
        list.taken_count += count;
        list.taken_bytes += bytes;
        progress.taken_count += count;
        progress.taken_bytes += bytes;
        self.states.changed.push(at);
        next
    }

    /// Takes the same entry from the lists of the other nodes. If one that reads its partition
    /// lacks the entry, that shows as a missing copy.
    fn add_other_nodes(&mut self, selection: &Selection, copies: &mut RowCopies, me: NodeId) {
        while self.states.heads.first().is_some_and(|(head, _)| *head == copies.position)
            && let Some((head, at)) = self.states.heads.pop_first()
        {
            let list = &mut self.lists[at];
            if list.head() == Some(&head) {
                let shown = list.take(&head);
                let contents = shown.iter().filter_map(|(_, content)| content.as_ref());
                let held_bytes: usize = contents.map(Content::held_bytes).sum();
                self.progress.unmerged_bytes -= held_bytes;
                list.taken_count += 1;
                list.taken_bytes += head.entry.bytes_count() + held_bytes;
                copies.shown.extend(shown);
                self.states.changed.push(at);
            }
        }

        let partition = selection.place(&copies.position).partition(selection.info.spec.class);
        if copies.shown.len() < self.readers_counts[usize::from(partition.index)] {
            copies.shown.push((me, None));
        }
    }

    /// Exempts deleted rows from the limits, if reaching them would fail the plan instead of ending
    /// a page.
    pub(super) const fn exempt(&mut self, count: usize, stored_bytes: usize) {
        if !self.plan.is_ordered {
            self.progress.exempt_count += count;
            self.progress.exempt_bytes += stored_bytes;
        }
    }

    /// Asks for more rows where a feed is empty or, among several lists, runs low.
    fn refill(&mut self, cx: &mut OpContext<'_>, selection: &Selection, wanted: PageNeeds) {
        self.hedge_at.get_or_insert(cx.cluster.now.instant + HEDGE_DELAY);
        let reads_ahead = self.lists.len() > 1;
        let mut by_node: BTreeMap<NodeId, Vec<(usize, ListRequest)>> = BTreeMap::new();
        for at in std::mem::take(&mut self.states.drained) {
            let list = &self.lists[at];
            let comparison = &list.comparison;
            // Skip a list that still has more than half of its last delivery.
            if comparison.has_ended || comparison.decided.len() > comparison.received_count / 2 {
                continue;
            }
            let gap_end = comparison.gap().and_then(|gap| gap.last.as_ref());
            for (node, feed) in list.feeds.iter() {
                let covers_gap =
                    gap_end.zip(feed.rows.back()).is_some_and(|(end, (last, _))| last >= end);
                if covers_gap || !feed.is_low(reads_ahead) || !cx.cluster.alive.contains(node) {
                    continue;
                }
                // Digests can be equal only if all replicas begin at one position, whenever each is
                // asked.
                let passed = self.progress.passed.as_ref().filter(|_| comparison.gap().is_some());
                let after = feed
                    .rows
                    .back()
                    .map(|(position, _)| position)
                    .or(passed.max(comparison.after.as_ref()));
                let portion = self.portion(cx, selection, (list, *node), wanted);
                by_node
                    .entry(*node)
                    .or_default()
                    .push((at, self.plan.request(selection, &list.list, after, portion)));
            }
        }

        for (node, requests) in by_node {
            let mut batch = Vec::new();
            let mut bytes = 0;
            for (at, request) in requests {
                if bytes >= BATCH_BYTES_MAX {
                    self.send(cx, selection, node, std::mem::take(&mut batch));
                    bytes = 0;
                }
                bytes += request.bytes_max();
                batch.push((at, request));
            }
            self.send(cx, selection, node, batch);
        }
    }

    /// Sends the requests for some lists as one.
    fn send(
        &mut self,
        cx: &mut OpContext<'_>,
        selection: &Selection,
        node: NodeId,
        batch: Vec<(usize, ListRequest)>,
    ) {
        let (asked, mut lists): (Vec<usize>, Vec<ListRequest>) = batch.into_iter().unzip();
        for at in &asked {
            if let Some(feed) = self.lists[*at].feeds.get_mut(&node) {
                feed.state = FeedState::Waiting(cx.next_request_id());
            }
        }
        let is_single = matches!(asked[..], [at] if self.lists[at].list.further.is_empty());
        self.requests.insert(cx.next_request_id(), (asked, node));
        let keyspace = selection.scan.keyspace;
        cx.send_request(
            node,
            if is_single {
                lists.remove(0).into()
            } else {
                ReplicaRequest::Batch { keyspace, lists }
            },
        );
    }

    /// Returns what a replica is asked for: rows where digests have differed, and otherwise
    /// digests. One replica, the *evaluator*, adds its matches to them.
    fn detail(
        &self,
        selection: &Selection,
        list: &Feeds,
        is_evaluator: bool,
        counts: bool,
    ) -> Detail {
        if list.comparison.gap().is_some() && !self.plan.has_index() {
            Detail::Rows
        } else if is_evaluator {
            Detail::Matches { query: self.query.clone(), values: selection.scan.values, counts }
        } else {
            Detail::Ranges
        }
    }

    /// Returns what one replica of a list is to send: the list's even share of the page, and more
    /// in proportion to what it has given so far.
    fn portion(
        &self,
        cx: &OpContext<'_>,
        selection: &Selection,
        replica: (&Feeds, NodeId),
        wanted: PageNeeds,
    ) -> Portion {
        let (list, node) = replica;
        // With a list for each node, an entry is usually in two of them.
        let copies_count = if self.is_grouped_by_node() { 2 } else { 1 };
        let share = (2 * copies_count * wanted.rows_count).div_ceil(self.lists.len());
        let rows = 1 + share + 3 * list.taken_count;
        let rows = list.comparison.gap().map_or(rows, |gap| gap.rows_max.min(rows));
        let mut rows = rows.min(wanted.rows_count).min(FEED_ROWS_MAX);

        // A page cannot end within counted rows. So they must not overlap those of another list,
        // nor exceed the page's limit.
        let counts = selection.takes_counts()
            && !self.plan.has_index()
            && self.lists.len() == 1
            && wanted.matches_max >= rows.min(COUNTED_ROWS_MIN);
        if counts {
            rows = rows.min(wanted.matches_max);
        }

        // One pool of bytes is divided evenly, and a second one by what each list has given.
        let pool = cx.response_bytes_max as u64 / 2;
        let earned = pool * list.taken_bytes as u64 / pool.max(self.progress.taken_bytes as u64);
        let mut bytes = pool / self.lists.len() as u64 + earned;
        if self.is_checked_at_replicas && !self.query.is_empty() {
            // Otherwise the replica with the query would end its response early, and the others
            // would read in vain.
            bytes = bytes.min((STEP_WEIGHT_MAX / (2 + selection.query.passes_count())) as u64);
        }
        let bytes_max = u32::try_from(bytes.min(pool)).unwrap_or(u32::MAX);

        // Most lookups find a few rows. Each takes room on a link for its largest response.
        let is_local = node == cx.cluster.me;
        let is_evaluator = list.evaluator(cx.cluster.me) == Some(node)
            && list.list.confirmed.len() <= list.list.further.len();
        let earned = u32::try_from(FIRST_NAMED_BYTES + 4 * list.taken_bytes).unwrap_or(u32::MAX);
        let named_bytes_max =
            if is_evaluator && !is_local { bytes_max.min(earned) } else { bytes_max };
        Portion {
            rows_max: u32::try_from(rows).unwrap_or(u32::MAX),
            bytes_max,
            wall: cx.cluster.now.wall,
            detail: self.detail(selection, list, is_evaluator, counts),
            is_local,
            lists_count: self.lists.len(),
            named_bytes_max: self.is_checked_at_replicas.then_some(named_bytes_max),
        }
    }

    /// Takes the response of a replica. Returns the wild keys that it names.
    pub(super) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        selection: &Selection,
        id: RequestId,
        response: PeerResponse,
    ) -> Vec<Position> {
        let Some((asked, node)) = self.requests.remove(&id) else { return Vec::new() };
        // Give each list a response. If the batch was refused as a whole or is too short, the lists
        // without one count as refused.
        let refusal = if let PeerResponse::Refused(refusal) = &response {
            refusal.clone()
        } else {
            Refusal::Malformed
        };
        let responses =
            if let PeerResponse::Batch(responses) = response { responses } else { vec![response] };
        let responses =
            responses.into_iter().chain(std::iter::repeat(PeerResponse::Refused(refusal)));

        let mut wild = Vec::new();
        for (at, mut response) in asked.into_iter().zip(responses) {
            let list = &mut self.lists[at];
            let Some(feed) =
                list.feeds.get_mut(&node).filter(|feed| feed.state == FeedState::Waiting(id))
            else {
                continue;
            };
            self.states.changed.push(at);

            if let PeerResponse::Entries(page) = &mut response
                && !(Rule::WildKeysEveryResponse.is_broken() && feed.received_count > 0)
            {
                self.progress.may_lack_keys |= page.wild.is_none();
                wild.extend(page.wild.take().unwrap_or_default());
            }
            if response == PeerResponse::Refused(Refusal::UnknownView) {
                feed.state = FeedState::Behind;
                self.retry_at.get_or_insert(cx.cluster.now.instant + VIEW_RETRY);
                if self.behind.insert(node) {
                    cx.exchange_metadata(node);
                }
            } else {
                self.progress.unmerged_bytes += list.receive(selection, node, response);
            }
        }
        wild.into_iter()
            .map(|(collection, key)| selection.position(Bytes::new(), collection, key))
            .collect()
    }

    /// Gives up the feeds that wait for `node`.
    pub(super) fn lost(&mut self, node: NodeId) {
        for at in
            self.requests.extract_if(.., |_, (_, to)| *to == node).flat_map(|(_, (asked, _))| asked)
        {
            self.lists[at].feeds.remove(&node);
            self.states.changed.push(at);
        }
    }

    /// Repeats the requests that were refused because of a differing view, and reads further
    /// replicas if some are slow.
    pub(super) fn woken(&mut self, cluster: ClusterView<'_>, selection: &Selection) {
        let now = cluster.now.instant;
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.behind.clear();
            let feeds = self.lists.iter_mut().flat_map(|list| list.feeds.values_mut());
            for feed in feeds.filter(|feed| feed.state == FeedState::Behind) {
                feed.state = FeedState::Idle;
            }
        }
        if self.hedge_at.take_if(|at| *at <= now).is_some() {
            self.hedge(cluster, selection);
        }
        self.states.changed.extend(&self.states.blocked);
    }

    /// Reads no further replica before `until`.
    pub(super) fn postpone_hedge(&mut self, until: Instant) {
        self.hedge_at = self.hedge_at.map(|at| at.max(until));
    }

    /// Reads one more replica of each list that holds up the merge.
    fn hedge(&mut self, cluster: ClusterView<'_>, selection: &Selection) {
        if !self.is_grouped_by_node() {
            for at in &self.states.blocked {
                self.lists[*at].add_feed(cluster, Feed::is_ready);
            }
            return;
        }

        // The new lists prefer the same replicas, so they would wait for the slow node again. They
        // begin with one more replica.
        self.regroup(cluster, selection, Grouping::ReplicaSet);
        for list in &mut self.lists {
            list.fill_quorum(cluster);
            list.add_feed(cluster, Feed::is_ready);
        }
    }

    /// Adds the quorums of newly active layouts. After a new horizon, rows that are not merged yet
    /// are read again.
    pub(super) fn view_changed(&mut self, cluster: ClusterView<'_>, selection: &Selection) {
        let is_outdated =
            std::mem::replace(&mut self.horizon, cluster.calendar.horizon) != self.horizon;
        // The partitions of a list may no longer have the same replicas.
        if self.is_grouped_by_node() || self.lists.iter().any(|list| !list.list.further.is_empty())
        {
            return self.begin(cluster, selection);
        }
        for list in &mut self.lists {
            list.add_layouts(cluster, selection, &self.plan);
            if is_outdated {
                list.clear();
            }
        }
        self.states.changed.extend(0..self.lists.len());
    }

    pub(super) fn wakes_at(&self) -> impl Iterator<Item = Instant> {
        self.hedge_at.into_iter().chain(self.retry_at)
    }

    pub(super) const fn passed(&self) -> Option<&Position> {
        self.progress.passed.as_ref()
    }

    /// Returns whether no row may be read yet, because the plan can still turn out to have too
    /// many.
    pub(super) const fn is_probing(&self) -> bool {
        self.plan.probe_max.is_some() && !self.progress.has_ended
    }

    /// Returns whether a replica has more wild keys than it can name, or more rows than a probe
    /// allows.
    pub(super) const fn may_lack_keys(&self) -> bool {
        self.progress.may_lack_keys
    }

    pub(super) const fn taken_count(&self) -> usize {
        self.progress.taken_count
    }

    pub(super) const fn unmerged_bytes(&self) -> usize {
        self.progress.unmerged_bytes
    }

    /// Returns the error that describes the list that has too few replicas or the fewest responses,
    /// or else a read without any.
    pub(super) fn unavailable(&self, cluster: ClusterView<'_>) -> RequestError {
        let lacking = self
            .lists
            .iter()
            .filter(|list| !list.comparison.has_head() && list.is_short(Feed::is_ready));
        let slowest = lacking.min_by_key(|list| list.reach(Feed::is_ready));
        let error = self
            .progress
            .shortage
            .clone()
            .or_else(|| Some(slowest?.unavailable(cluster, Feed::is_ready)));
        error.unwrap_or(RequestError::Unavailable { replied: 0, needed: 1, region: None })
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        self.lists.iter().try_for_each(|list| list.tally.check_invariants())
    }
}

/// Bytes of requests and their responses after which a batch ends: more than a round of scans has,
/// and well below a frame.
const BATCH_BYTES_MAX: usize = 5 << 20;
/// Bytes of the copies of a query in one round. The rows of a round have as many, so beyond that
/// they are sent instead.
const QUERIES_BYTES_MAX: usize = 2 << 20;
/// Rows requested from a replica at a time.
const FEED_ROWS_MAX: usize = 2_000;
/// Fewest rows of a response whose matches are only counted. Nearer to its limit, a page asks for
/// single matches, because few rows may match and it would take many round trips.
const COUNTED_ROWS_MIN: usize = 256;
/// Bytes of the rows in the first response of another node to a lookup: a hundred small documents.
const FIRST_NAMED_BYTES: usize = 64 << 10;
/// Time after which a scan reads one more replica. Guess. With a shorter time, busy disks would get
/// needless pages to read; with a longer one, a hung replica would stall a page for longer.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
