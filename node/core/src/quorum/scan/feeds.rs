//! The feeds of one list: what a read quorum of its replicas has sent, merged position by position.
//!
//! Shape: each replica that is read has a `Feed`. If a replica is slow, one more is read, and the list goes on with those
//! that respond first.
//! Invariant: a list has a head only when a quorum of feeds has shown its next row or its end. Otherwise a feed could
//! still bring an earlier one.

use std::collections::VecDeque;

use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::sorted::SortedMap;
use shoal_storage::rules::Rule;

use super::copies::Content;
use super::plan::{List, QueryPlan};
use super::selection::{Position, Selection};
use crate::cluster::ring::Numbers;
use crate::quorum::{ClusterView, Tally, validate};

/// The replicas of one list.
#[derive(Debug)]
pub(super) struct Feeds {
    pub(super) list: List,
    /// The replicas of each layout, and how many of them must be read.
    pub(super) tally: Tally,
    candidates: Vec<NodeId>,
    pub(super) feeds: SortedMap<NodeId, Feed>,
    /// Whether a replica has refused because it has not built the index.
    pub(super) lacks_index: bool,
    /// The rows that the walk has taken from this list.
    pub(super) taken_count: usize,
    /// The stored size of these rows.
    pub(super) taken_bytes: usize,
}

/// The rows that one replica has sent and that are not merged yet. This is not the change feed of a store.
#[derive(Debug, Default)]
pub(super) struct Feed {
    pub(super) rows: VecDeque<(Position, Content)>,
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
        !self.rows.is_empty() || self.state == FeedState::Finished
    }
}

impl Feeds {
    pub(super) fn new(cluster: ClusterView<'_>, selection: &Selection, plan: &QueryPlan, list: List) -> Self {
        let tally = selection.pinned.clone().unwrap_or_else(|| Tally::new(Vec::new()));
        let (candidates, feeds) = (Vec::new(), SortedMap::new());
        let mut feeds = Self { list, tally, candidates, feeds, lacks_index: false, taken_count: 0, taken_bytes: 0 };
        feeds.add_layouts(cluster, selection, plan);
        feeds
    }

    /// Adds the quorums of all active layouts, and their replicas as candidates.
    pub(super) fn add_layouts(&mut self, cluster: ClusterView<'_>, selection: &Selection, plan: &QueryPlan) {
        let breaks = |rule: Rule| plan.index.is_some() && rule.is_broken();
        let r = if breaks(Rule::QuorumNamesKeys) { Some(1) } else { selection.scan.r };
        // A layout that is newer than the request can have fewer replicas than `r`.
        let needed = |numbers: Numbers| r.map_or(numbers.r, |r| r.min(numbers.n));
        if let Ok((tally, _)) = validate::quorum(cluster.rings, self.list.partition, None, needed) {
            self.tally.add_quorums(tally);
        }

        let mut owners = cluster.rings.owners(self.list.partition);
        owners.retain(|node| !cluster.is_catching_up(*node) || breaks(Rule::CaughtUpNamesKeys));
        cluster.sort_by_preference(&mut owners);
        owners.retain(|node| !self.candidates.contains(node) && !self.feeds.contains_key(node));
        self.candidates.extend(owners);
    }

    /// Adds feeds until they are a quorum. Returns false if too few replicas are left.
    pub(super) fn recruit(&mut self, cluster: ClusterView<'_>) -> bool {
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
        let helps = |node: &NodeId| cluster.alive.contains(node) && self.tally.lacks(*node, is_coming);
        let Some(next) = self.candidates.iter().position(helps) else { return false };
        self.feeds.insert(self.candidates.remove(next), Feed::default());
        true
    }

    /// Returns whether the head is known. Stops reading the replicas that a quorum has overtaken.
    pub(super) fn settle(&mut self) -> bool {
        let is_hasty = Rule::PageWaitsForAllLists.is_broken() && self.taken_count > 0 && self.head().is_some();
        if is_hasty || self.feeds.values().all(Feed::is_ready) {
            return true;
        }
        if self.is_short(Feed::is_ready) {
            return false;
        }
        self.candidates.extend(self.feeds.take_if(|_, feed| !feed.is_ready()).into_iter().map(|(node, _)| node));
        true
    }

    /// Returns the first position that any feed has.
    pub(super) fn head(&self) -> Option<&Position> {
        self.feeds.values().filter_map(|feed| feed.rows.front()).map(|(position, _)| position).min()
    }

    /// Removes the head, and returns what each replica has there.
    pub(super) fn take(&mut self, head: &Position) -> Vec<(NodeId, Option<Content>)> {
        let take =
            |feed: &mut Feed| feed.rows.pop_front_if(|(position, _)| position == head).map(|(_, content)| content);
        self.feeds.iter_mut().map(|(node, feed)| (*node, take(feed))).collect()
    }

    /// Returns how many feeds count and how many are needed, in the layout that is furthest from its quorum.
    pub(super) fn reach(&self, counts: fn(&Feed) -> bool) -> (u8, u8) {
        self.tally.reach(|node| self.feeds.get(node).is_some_and(counts))
    }

    fn is_short(&self, counts: fn(&Feed) -> bool) -> bool {
        let (count, needed) = self.reach(counts);
        count < needed
    }
}
