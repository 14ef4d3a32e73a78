//! The feeds of one list: what a read quorum of its replicas has sent, merged position by position.
//!
//! Each replica that is read has a `Feed`. If a replica is slow, one more is read, and the list
//! goes on with those that respond first. Feeds of rows bring the digests of `ranges` first, and
//! the rows only for a *gap*, a range whose digests differ.
//!
//! Invariant: the next position of a list, its *head*, is known only when a quorum of feeds has
//! shown its next row or its end. Otherwise a feed could still bring an earlier one.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::index::IndexEntry;
use shoal_protocol::peer::{PeerResponse, RangeSummary, Refusal};
use shoal_protocol::sorted::SortedMap;

use super::copies::Content;
use super::lists::List;
use super::plan::QueryPlan;
use super::ranges::Comparison;
use super::selection::{Position, Selection};
use crate::cluster::ring::Numbers;
use crate::quorum::{ClusterView, Tally};
use crate::rules::Rule;

/// The replicas of one list.
#[derive(Debug)]
pub(super) struct Feeds {
    pub(super) list: List,
    /// The replicas of each layout, and how many of them must be read.
    pub(super) tally: Tally,
    candidates: Vec<NodeId>,
    pub(super) feeds: SortedMap<NodeId, Feed>,
    pub(super) comparison: Comparison,
    /// Whether a replica has refused for a reason that may concern only some of the partitions.
    pub(super) lacks_partition: bool,
    /// Whether a replica has refused because it has not built the index.
    pub(super) lacks_index: bool,
    /// The rows that the walk has taken from this list.
    pub(super) taken_count: usize,
    /// The stored size of these rows.
    pub(super) taken_bytes: usize,
}

/// The rows that one replica has sent and that are not merged yet. This is not the change feed of a
/// store.
#[derive(Debug, Default)]
pub(super) struct Feed {
    pub(super) rows: VecDeque<(Position, Content)>,
    /// The digests that wait for those of other replicas.
    ranges: Vec<RangeSummary>,
    pub(super) state: FeedState,
    /// The number of rows in the last response.
    pub(super) received_count: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FeedState {
    #[default]
    Idle,
    Waiting(RequestId),
    /// The replica has refused because of a differing view, and is asked again later.
    Behind,
    Finished,
}

impl Feed {
    /// Returns whether the feed has shown its next row, or its end.
    pub(super) fn is_ready(&self) -> bool {
        !self.rows.is_empty() || !self.ranges.is_empty() || self.state == FeedState::Finished
    }

    /// Returns whether the feed needs a request: it is empty or, if it `reads_ahead`, runs low.
    pub(super) fn is_low(&self, reads_ahead: bool) -> bool {
        let low_count = if reads_ahead { self.received_count / 2 } else { 0 };
        self.state == FeedState::Idle && self.ranges.is_empty() && self.rows.len() <= low_count
    }
}

impl Feeds {
    pub(super) fn new(
        cluster: ClusterView<'_>,
        selection: &Selection,
        plan: &QueryPlan,
        list: List,
    ) -> Self {
        let tally = selection.pinned.clone().unwrap_or_else(|| Tally::new(Vec::new()));
        let candidates = Vec::new();
        let feeds = SortedMap::new();
        let mut feeds = Self {
            list,
            tally,
            candidates,
            feeds,
            comparison: Comparison::default(),
            lacks_partition: false,
            lacks_index: false,
            taken_count: 0,
            taken_bytes: 0,
        };
        feeds.add_layouts(cluster, selection, plan);
        feeds
    }

    /// Adds the quorums of all active layouts, and their replicas as candidates.
    pub(super) fn add_layouts(
        &mut self,
        cluster: ClusterView<'_>,
        selection: &Selection,
        plan: &QueryPlan,
    ) {
        if let Some(reader) = self.list.reader {
            self.tally = Tally::new(vec![([reader].into(), 1)]);
            self.candidates = vec![reader];
            return;
        }

        let breaks = |rule: Rule| plan.has_index() && rule.is_broken();
        let r = if breaks(Rule::QuorumNamesKeys) { Some(1) } else { selection.scan.r };
        // A layout that is newer than the request can have fewer replicas than `r`.
        let needed = |numbers: Numbers| r.map_or(numbers.r, |r| r.min(numbers.n));
        if let Ok((tally, _)) = selection.scope().quorum(cluster, self.list.partition, None, needed)
        {
            self.tally.add_quorums(tally);
        }

        let mut owners = cluster.rings.owners(self.list.partition);
        owners.retain(|node| !cluster.is_catching_up(*node) || breaks(Rule::CaughtUpNamesKeys));
        cluster.sort_by_preference(&mut owners);
        owners.retain(|node| !self.candidates.contains(node) && !self.feeds.contains_key(node));
        self.candidates.extend(owners);
    }

    /// Adds feeds until they are a quorum. Returns false if too few replicas are left.
    pub(super) fn fill_quorum(&mut self, cluster: ClusterView<'_>) -> bool {
        self.feeds.retain(|node, feed| feed.is_ready() || cluster.alive.contains(node));
        while self.is_short(|_| true) {
            if !self.add_feed(cluster, |_| true) {
                return false;
            }
        }
        true
    }

    /// Reads one more replica, if a quorum needs it beside the feeds that count.
    pub(super) fn add_feed(&mut self, cluster: ClusterView<'_>, counts: fn(&Feed) -> bool) -> bool {
        let is_coming = |node: &NodeId| self.feeds.get(node).is_some_and(counts);
        let helps =
            |node: &NodeId| cluster.alive.contains(node) && self.tally.lacks(*node, is_coming);
        let Some(next) = self.candidates.iter().position(helps) else { return false };
        self.feeds.insert(self.candidates.remove(next), Feed::default());
        true
    }

    /// Takes the response of a feed, or drops the feed if it has refused. Returns the bytes of the
    /// objects in it.
    pub(super) fn receive(
        &mut self,
        selection: &Selection,
        node: NodeId,
        response: PeerResponse,
    ) -> usize {
        let Some(feed) = self.feeds.get_mut(&node) else { return 0 };
        if let PeerResponse::Refused(refusal) = &response {
            self.lacks_index |= *refusal == Refusal::NotIndexed;
            self.lacks_partition |=
                matches!(refusal, Refusal::NotIndexed | Refusal::NotSynced | Refusal::Storage);
        }
        feed.state = FeedState::Idle;
        if let PeerResponse::Ranges(ranges) = response {
            if self.comparison.gap().is_none() {
                feed.ranges = ranges;
            }
            let runs = feed.ranges.iter().flat_map(|range| range.runs.iter().flatten());
            return runs.map(|(_, _, run)| run.shown_bytes()).sum();
        }
        let Some((rows, finished)) = rows_of(selection, response) else {
            self.feeds.remove(&node);
            return 0;
        };

        let bytes = rows.iter().map(|(_, content)| content.held_bytes()).sum();
        if finished {
            feed.state = FeedState::Finished;
        }
        feed.received_count = rows.len();
        feed.rows.extend(rows);
        // A replica has no digest for a row that is too large, and sends its name instead.
        self.comparison.give_up();
        for feed in self.feeds.values_mut() {
            feed.ranges.clear();
        }
        bytes
    }

    /// Tries to find the head: compares the digests that a quorum has sent, or moves on from a gap
    /// whose rows were all taken. Returns whether the head is known.
    pub(super) fn settle(&mut self, selection: &Selection) -> bool {
        if !self.comparison.has_ended && self.has_quorum() {
            if let Some(gap) = self.comparison.gap() {
                // The next row is still within the gap.
                if gap
                    .last
                    .as_ref()
                    .is_none_or(|last| self.first_row().is_some_and(|row| row <= last))
                {
                    return true;
                }
                self.comparison.move_on();
            } else {
                let responses =
                    self.feeds.values_mut().map(|feed| std::mem::take(&mut feed.ranges)).collect();
                let is_alone = selection.partitions.len() == 1 + self.list.further.len();
                self.comparison.compare(selection, responses, is_alone);
            }
            self.clear();
        }
        self.comparison.has_head()
    }

    /// Forgets what the feeds have sent, and their open requests.
    pub(super) fn clear(&mut self) {
        for feed in self.feeds.values_mut() {
            *feed = Feed::default();
        }
    }

    /// Returns whether a quorum of feeds is ready. Stops reading the replicas that it has
    /// overtaken.
    fn has_quorum(&mut self) -> bool {
        if Rule::PageWaitsForAllLists.is_broken()
            && self.taken_count > 0
            && self.first_row().is_some()
        {
            return true;
        }
        if self.is_short(Feed::is_ready) {
            return false;
        }
        if !self.feeds.values().all(Feed::is_ready) {
            self.candidates.extend(
                self.feeds.take_if(|_, feed| !feed.is_ready()).into_iter().map(|(node, _)| node),
            );
        }
        true
    }

    /// Returns the next position of the list. It is valid only once the head is known; see the
    /// invariant of this module.
    pub(super) fn head(&self) -> Option<&Position> {
        self.comparison.decided.front().map(|(position, _)| position).or_else(|| self.first_row())
    }

    fn first_row(&self) -> Option<&Position> {
        self.feeds.values().filter_map(|feed| feed.rows.front()).map(|(position, _)| position).min()
    }

    /// Removes a head that is not decided, and returns what each replica has there.
    pub(super) fn take(&mut self, head: &Position) -> Vec<(NodeId, Option<Content>)> {
        let take = |feed: &mut Feed| {
            feed.rows.pop_front_if(|(position, _)| position == head).map(|(_, content)| content)
        };
        let shown = self.feeds.iter_mut().map(|(node, feed)| (*node, take(feed))).collect();
        if self.comparison.pass_row(head) {
            self.comparison.move_on();
            self.clear();
        }
        shown
    }

    /// Returns the replica that finds the matches: this node if it can, and otherwise one by the
    /// partition.
    pub(super) fn evaluator(&self, me: NodeId) -> Option<NodeId> {
        if self.feeds.contains_key(&me) {
            return Some(me);
        }
        self.feeds
            .keys()
            .nth(usize::from(self.list.partition.index).checked_rem(self.feeds.len())?)
            .copied()
    }

    /// Returns how many feeds count and how many are needed, in the layout that is furthest from
    /// its quorum.
    pub(super) fn reach(&self, counts: fn(&Feed) -> bool) -> (u8, u8) {
        self.tally.reach(|node| self.feeds.get(node).is_some_and(counts))
    }

    pub(super) fn unavailable(
        &self,
        cluster: ClusterView<'_>,
        counts: fn(&Feed) -> bool,
    ) -> RequestError {
        cluster.unavailable(self.list.partition, &self.tally, |node| {
            self.feeds.get(node).is_some_and(counts)
        })
    }

    /// Returns whether the feeds that satisfy `counts` are fewer than a quorum.
    pub(super) fn is_short(&self, counts: fn(&Feed) -> bool) -> bool {
        let (count, needed) = self.reach(counts);
        count < needed
    }
}

/// Returns the rows of a response, and whether its list ends with them; `None` for a refusal.
fn rows_of(
    selection: &Selection,
    response: PeerResponse,
) -> Option<(Vec<(Position, Content)>, bool)> {
    let at = |collection, key| selection.position(Bytes::new(), collection, key);
    if let PeerResponse::Rows { rows, finished } = response {
        Some((
            rows.into_iter()
                .map(|(c, key, object)| (at(c, key), Content::Object(object)))
                .collect(),
            finished,
        ))
    } else if let PeerResponse::Summaries { rows, finished } = response {
        Some((
            rows.into_iter()
                .map(|(c, key, summary)| (at(c, key), Content::Summary(summary)))
                .collect(),
            finished,
        ))
    } else if let PeerResponse::TooLarge { collection, key, .. } = response {
        Some((vec![(at(collection, key), Content::TooLarge)], false))
    } else if let PeerResponse::Entries(mut page) = response {
        let row = |(IndexEntry { term, collection, key }, row)| {
            (selection.position(term, collection, key), Content::Entry(row))
        };
        Some((page.take_entries().map(row).collect(), page.finished))
    } else {
        None
    }
}
