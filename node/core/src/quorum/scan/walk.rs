//! A k-way merge of the lists of a plan: one for a collection, or one for each partition.
//!
//! Shape: all lists are asked at once, each for its share of the page. A list that has given many rows is asked for more
//! at a time. Whenever the merge must wait, it also refills the lists that run low, so that they share the round trip.
//! Invariant: a position is passed only when every list has shown its head or its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::index::IndexEntry;
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::{Day, Instant};
use shoal_storage::invariants::Violation;
use shoal_storage::rules::Rule;

use super::EXAMINED_ROWS_MAX;
use super::copies::{Content, EXAMINED_PAGES_MAX, RowCopies};
use super::feeds::{Feed, FeedState, Feeds};
use super::plan::{Portion, QueryPlan};
use super::selection::{Position, Selection};
use crate::quorum::{ClusterView, OpContext, VIEW_RETRY};

/// The merge of one plan.
#[derive(Debug)]
pub(super) struct ListWalk {
    pub(super) plan: QueryPlan,
    /// Empty until the walk begins, because a scan that waits for memory has reserved none.
    lists: Vec<Feeds>,
    agenda: Agenda,
    /// The list and the replica of each open request.
    requests: BTreeMap<RequestId, (usize, NodeId)>,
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
struct Agenda {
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
    lacks_wild_keys: bool,
    /// How many replicas are left of a list that cannot reach its quorum, and how many it needs.
    shortage: Option<(u8, u8)>,
    has_ended: bool,
}

/// The result of one step of the merge.
pub(super) enum Next {
    Row(Box<RowCopies>),
    /// Replicas were asked.
    Wait,
    End,
    /// There are more rows than one page, or the probe, may pass.
    TooLong,
    /// A partition has no quorum of replicas that have built the index.
    NotIndexed,
    /// A partition has no quorum.
    Unavailable,
}

impl ListWalk {
    pub(super) fn new(cluster: ClusterView<'_>, plan: QueryPlan) -> Self {
        let (lists, agenda, requests, progress) = Default::default();
        Self {
            plan,
            lists,
            agenda,
            requests,
            progress,
            hedge_at: None,
            retry_at: None,
            behind: BTreeSet::new(),
            horizon: cluster.calendar.horizon,
        }
    }

    /// Takes the next row, or asks replicas for about `wanted` further ones.
    pub(super) fn next(&mut self, cx: &mut OpContext<'_>, selection: &Selection, wanted: usize) -> Next {
        if self.lists.is_empty() {
            let lists = self.plan.lists(selection).into_iter();
            self.lists = lists.map(|list| Feeds::new(cx.cluster, selection, &self.plan, list)).collect();
            self.agenda.changed.extend(0..self.lists.len());
        }
        if let Err(failure) = self.find_heads(cx.cluster) {
            return failure;
        }
        if !self.agenda.blocked.is_empty() {
            self.refill(cx, selection, self.plan.probe_max.map_or(wanted, |count| count + 1));
            return Next::Wait;
        }
        self.hedge_at = None;

        while let Some((head, at)) = self.agenda.heads.pop_first() {
            if self.lists[at].head() != Some(&head) {
                continue;
            }
            if self.progress.taken_count
                >= self.progress.exempt_count + self.plan.probe_max.unwrap_or(EXAMINED_ROWS_MAX)
                || self.progress.taken_bytes >= self.progress.exempt_bytes + EXAMINED_PAGES_MAX * cx.response_bytes_max
            {
                self.agenda.heads.insert((head, at));
                return Next::TooLong;
            }
            return Next::Row(Box::new(self.take(head, at)));
        }
        self.progress.has_ended = true;
        Next::End
    }

    fn find_heads(&mut self, cluster: ClusterView<'_>) -> Result<(), Next> {
        while let Some(at) = self.agenda.changed.pop() {
            let list = &mut self.lists[at];
            if !list.recruit(cluster) {
                self.progress.shortage = Some(list.reach(|_| true));
                return Err(if list.lacks_index { Next::NotIndexed } else { Next::Unavailable });
            }
            if list.settle() {
                self.agenda.blocked.remove(&at);
                self.agenda.heads.extend(list.head().map(|head| (head.clone(), at)));
            } else {
                self.agenda.blocked.insert(at);
            }
            self.agenda.drained.insert(at);
        }
        Ok(())
    }

    fn take(&mut self, position: Position, at: usize) -> RowCopies {
        let (list, progress) = (&mut self.lists[at], &mut self.progress);
        let before = progress.passed.replace(position.clone());
        let copies = RowCopies { shown: list.take(&position), position, before };
        let bytes = copies.stored_bytes();
        list.taken_count += 1;
        list.taken_bytes += bytes;
        progress.taken_count += 1;
        progress.taken_bytes += bytes;
        progress.unmerged_bytes -= copies.contents().map(Content::held_bytes).sum::<usize>();
        self.agenda.changed.push(at);
        copies
    }

    /// Exempts a deleted row from the limits, if reaching them would fail the plan instead of ending a page.
    pub(super) const fn exempt(&mut self, stored_bytes: usize) {
        if !self.plan.is_ordered {
            self.progress.exempt_count += 1;
            self.progress.exempt_bytes += stored_bytes;
        }
    }

    /// Asks for more rows where a feed is empty or, among several lists, runs low.
    fn refill(&mut self, cx: &mut OpContext<'_>, selection: &Selection, wanted: usize) {
        self.hedge_at.get_or_insert(cx.cluster.now.instant + HEDGE_DELAY);
        let reads_ahead = self.lists.len() > 1;
        for at in std::mem::take(&mut self.agenda.drained) {
            let portion = self.portion(cx, &self.lists[at], wanted);
            let Feeds { list, feeds, .. } = &mut self.lists[at];
            let sender = feeds.keys().copied().find(|node| *node != cx.cluster.me);
            for (node, feed) in feeds.iter_mut() {
                let low_count = if reads_ahead { feed.received_count / 2 } else { 0 };
                if feed.state != FeedState::Idle || feed.rows.len() > low_count || !cx.cluster.alive.contains(node) {
                    continue;
                }
                let after = feed.rows.back().map(|(position, _)| position).or(self.progress.passed.as_ref());
                feed.state = FeedState::Waiting(cx.next_request_id());
                self.requests.insert(cx.next_request_id(), (at, *node));
                let portion = Portion { is_second_copy: *node != cx.cluster.me && Some(*node) != sender, ..portion };
                cx.send_request(*node, self.plan.request(selection, *list, after, portion));
            }
        }
    }

    /// Returns a list's even share of the page, and more in proportion to what it has given so far.
    fn portion(&self, cx: &OpContext<'_>, list: &Feeds, wanted: usize) -> Portion {
        let rows = 1 + (2 * wanted).div_ceil(self.lists.len()) + 3 * list.taken_count;
        let pool = cx.response_bytes_max as u64 / 2;
        let earned = pool * list.taken_bytes as u64 / pool.max(self.progress.taken_bytes as u64);
        let bytes = pool / self.lists.len() as u64 + earned;
        Portion {
            rows_max: u32::try_from(rows.min(wanted).min(FEED_ROWS_MAX)).unwrap_or(u32::MAX),
            bytes_max: u32::try_from(bytes.min(pool)).unwrap_or(u32::MAX),
            wall: cx.cluster.now.wall,
            is_second_copy: false,
        }
    }

    /// Takes the response of a replica. Returns the wild keys that it names.
    pub(super) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        selection: &Selection,
        id: RequestId,
        mut response: PeerResponse,
    ) -> Vec<Position> {
        let Some((at, node)) = self.requests.remove(&id) else { return Vec::new() };
        let list = &mut self.lists[at];
        let Some(feed) = list.feeds.get_mut(&node).filter(|feed| feed.state == FeedState::Waiting(id)) else {
            return Vec::new();
        };
        self.agenda.changed.push(at);

        let mut wild = Vec::new();
        if let PeerResponse::Entries(page) = &mut response
            && !(Rule::WildKeysEveryResponse.is_broken() && feed.received_count > 0)
        {
            self.progress.lacks_wild_keys |= page.wild.is_none();
            wild = page.wild.take().unwrap_or_default();
        }
        list.lacks_index |= response == PeerResponse::Refused(Refusal::NotIndexed);

        if response == PeerResponse::Refused(Refusal::UnknownView) {
            feed.state = FeedState::Behind;
            self.retry_at.get_or_insert(cx.cluster.now.instant + VIEW_RETRY);
            if self.behind.insert(node) {
                cx.exchange_metadata(node);
            }
        } else if let Some((rows, finished)) = rows_of(selection, &self.plan, response) {
            self.progress.unmerged_bytes += rows.iter().map(|(_, content)| content.held_bytes()).sum::<usize>();
            feed.state = if finished { FeedState::Finished } else { FeedState::Idle };
            feed.received_count = rows.len();
            feed.rows.extend(rows);
        } else {
            list.feeds.remove(&node);
        }
        wild.into_iter().map(|(collection, key)| selection.position(Bytes::new(), collection, key)).collect()
    }

    /// Gives up the feeds that wait for `node`.
    pub(super) fn lost(&mut self, node: NodeId) {
        for (_, (at, _)) in self.requests.extract_if(.., |_, (_, to)| *to == node) {
            self.lists[at].feeds.remove(&node);
            self.agenda.changed.push(at);
        }
    }

    /// Repeats the requests that were refused because of a differing view, and reads further replicas if some are slow.
    pub(super) fn woken(&mut self, cluster: ClusterView<'_>) {
        let now = cluster.now.instant;
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.behind.clear();
            let feeds = self.lists.iter_mut().flat_map(|list| list.feeds.values_mut());
            for feed in feeds.filter(|feed| feed.state == FeedState::Behind) {
                feed.state = FeedState::Idle;
            }
        }
        if self.hedge_at.take_if(|at| *at <= now).is_some() {
            for at in &self.agenda.blocked {
                self.lists[*at].add_feed(cluster, Feed::is_ready);
            }
        }
        self.agenda.changed.extend(&self.agenda.blocked);
    }

    /// Adds the quorums of newly active layouts. After a new horizon, rows that are not merged yet are read again.
    pub(super) fn view_changed(&mut self, cluster: ClusterView<'_>, selection: &Selection) {
        let is_outdated = std::mem::replace(&mut self.horizon, cluster.calendar.horizon) != self.horizon;
        for list in &mut self.lists {
            list.add_layouts(cluster, selection, &self.plan);
            if is_outdated {
                for feed in list.feeds.values_mut() {
                    *feed = Feed::default();
                }
            }
        }
        self.agenda.changed.extend(0..self.lists.len());
    }

    pub(super) fn wakes_at(&self) -> impl Iterator<Item = Instant> {
        self.hedge_at.into_iter().chain(self.retry_at)
    }

    pub(super) const fn passed(&self) -> Option<&Position> {
        self.progress.passed.as_ref()
    }

    /// Returns whether no row may be read yet, because the plan can still turn out to have too many.
    pub(super) const fn is_probing(&self) -> bool {
        self.plan.probe_max.is_some() && !self.progress.has_ended
    }

    /// Returns whether a replica has more wild keys than it can name.
    pub(super) const fn lacks_wild_keys(&self) -> bool {
        self.progress.lacks_wild_keys
    }

    pub(super) const fn taken_count(&self) -> usize {
        self.progress.taken_count
    }

    pub(super) const fn unmerged_bytes(&self) -> usize {
        self.progress.unmerged_bytes
    }

    /// Returns the error that describes the list that has too few replicas or the fewest responses, or else a read without any.
    pub(super) fn unavailable(&self) -> RequestError {
        let lacking =
            self.lists.iter().map(|list| list.reach(Feed::is_ready)).filter(|(replied, needed)| replied < needed);
        let (replied, needed) = self.progress.shortage.or(lacking.min()).unwrap_or((0, 1));
        RequestError::Unavailable { replied, needed }
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        self.lists.iter().try_for_each(|list| list.tally.check_invariants())
    }
}

/// Returns the rows of a response, and whether its list ends with them; `None` for a refusal.
fn rows_of(
    selection: &Selection,
    plan: &QueryPlan,
    response: PeerResponse,
) -> Option<(Vec<(Position, Content)>, bool)> {
    let at = |collection, key| selection.position(Bytes::new(), collection, key);
    if let PeerResponse::Rows { rows, finished } = response {
        Some((rows.into_iter().map(|(c, key, object)| (at(c, key), Content::Object(object))).collect(), finished))
    } else if let PeerResponse::Summaries { rows, finished } = response {
        Some((rows.into_iter().map(|(c, key, summary)| (at(c, key), Content::Summary(summary))).collect(), finished))
    } else if let PeerResponse::TooLarge { collection, key, .. } = response {
        Some((vec![(at(collection, key), Content::TooLarge)], false))
    } else if let PeerResponse::Entries(page) = response {
        let row = |IndexEntry { term, collection, key }| {
            let term = if plan.walks_by_key() { Bytes::new() } else { term };
            (selection.position(term, collection, key), Content::Entry)
        };
        Some((page.entries.into_iter().map(row).collect(), page.finished))
    } else {
        None
    }
}

/// Rows requested from a replica at a time.
const FEED_ROWS_MAX: usize = 2_000;
/// Time after which a scan reads one more replica. Guess: a busy disk reads a page in less.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
