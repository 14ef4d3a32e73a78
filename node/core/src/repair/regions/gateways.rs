//! Gateways: one holder fetches what its region lacks of a partition, and the region's other
//! holders (its *neighbors*) get it from there.
//!
//! After a split between two regions, each of three holders could fetch the same missed rows over
//! the slow link. To avoid that, a node marks itself as *behind* in a partition that is new to it,
//! or whose holders in some region were all unreachable. Its Merkle roots say so, and peers in
//! other regions then send it nothing. The *gateway* is the region's first reachable holder, a
//! complete one if possible. It is behind until it has pulled from those regions. A neighbor is
//! behind until it has then walked with the gateway.
//!
//! Invariants: this only orders walks, and no proof rests on it. No wait goes on for a node that
//! keeps failing.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::Instant;

use crate::repair::Repair;
use crate::repair::anti_entropy::step::{PartitionVerdict, WalkFailure};

/// The state of a partition in which this node is behind.
#[derive(Debug, Default)]
pub(super) struct GatewayFetch {
    since: Instant,
    /// The holders in other regions that may have rows which this region lacks.
    sources: BTreeSet<NodeId>,
    /// The far peers whose walks wait for the gateway.
    waiting: BTreeSet<NodeId>,
}

impl Repair {
    /// Returns the partitions for `Root::is_behind`.
    #[must_use]
    pub fn behind(&self) -> BTreeSet<Partition> {
        self.regions.fetches.keys().copied().collect()
    }

    /// Notes that a peer can be reached again, and perhaps its region with it.
    pub(in crate::repair) fn fetch_after_return(&mut self, peer: NodeId) {
        let Some(region) = self.regions.map.far.get(&peer).cloned() else { return };
        self.yielding.expect_slow_flush(peer);
        for partition in self.regions.map.holders.keys().copied().collect::<Vec<_>>() {
            let holders = self.regions.map.holders_in(partition, &region);
            let is_source = |node| {
                self.regions.fetches.get(&partition).is_some_and(|one| one.sources.contains(&node))
            };
            let was_unreachable =
                |node: &NodeId| *node == peer || !self.alive.contains(node) || is_source(*node);
            if holders.contains(&peer) && holders.iter().all(was_unreachable) {
                self.fall_behind(partition, peer);
            }
        }
    }

    /// Adds a source. `review_fetch` must follow.
    pub(super) fn fall_behind(&mut self, partition: Partition, source: NodeId) {
        let fetch = self.regions.fetches.entry(partition).or_default();
        fetch.since = self.now;
        fetch.sources.insert(source);
    }

    /// Handles a verdict, the result of an exchange for one partition. `was_behind`: what the
    /// peer's root said at the first cut.
    pub(in crate::repair) fn advance_fetch(
        &mut self,
        partition: Partition,
        peer: NodeId,
        verdict: &PartitionVerdict,
        was_behind: bool,
    ) {
        if *verdict == PartitionVerdict::AwaitsGateway {
            self.regions.fetches.entry(partition).or_default().waiting.insert(peer);
            return self.review_fetch(partition);
        }

        let gateway = self.gateway(partition);
        let far = &self.regions.map.far;
        let Some(fetch) = self.regions.fetches.get_mut(&partition) else { return };
        let is_late_enough = self.schedule.began_at(peer) >= fetch.since + GRACE;
        let may_retry = self.now < fetch.since + RETRIES_FOR;
        // A gateway is slow while it fetches, so keep waiting for it. If this node gave up, peers
        // in other regions would send it their rows one by one.
        let is_busy = *verdict == PartitionVerdict::BackedOff
            || may_retry && matches!(verdict, PartitionVerdict::Failed(WalkFailure::NoResponse(_)));
        if peer == gateway && !was_behind && is_late_enough && !is_busy {
            // This node has walked with a gateway that had caught up.
            fetch.sources.clear();
        } else if verdict.is_pulled() {
            // One holder is enough for its whole region.
            fetch.sources.retain(|node| far.get(node) != far.get(&peer));
        } else if !matches!(verdict, PartitionVerdict::Failed(_)) || !may_retry {
            // This peer has nothing to give, or has failed for too long.
            fetch.sources.remove(&peer);
        }
        self.review_fetch(partition);
    }

    /// Ends a fetch without sources. Lets waiting walks begin, or plans the next walk with the
    /// gateway.
    pub(super) fn review_fetch(&mut self, partition: Partition) {
        let now = self.now;
        let gateway = self.gateway(partition);
        let map = &self.regions.map;
        let Some(fetch) = self.regions.fetches.get_mut(&partition) else { return };
        let holds = |node: NodeId| map.holders_of(partition).any(|holder| holder == node);
        fetch.sources.retain(|node| {
            map.is_far(*node) && self.alive.contains(node) && holds(*node) && holds(self.me)
        });

        let is_done = fetch.sources.is_empty();
        if is_done || gateway == self.me {
            for peer in std::mem::take(&mut fetch.waiting) {
                self.schedule.hurry(now, peer, [partition]);
            }
        } else if !fetch.waiting.is_empty() {
            // Each walk needs a cut, so they become rarer during a long transfer.
            self.schedule.plan_by(
                now + (now.since(fetch.since) / 32).clamp(GRACE, POLL_MAX),
                gateway,
                partition,
            );
        }

        self.states.fetching.remove(&partition);
        if is_done {
            self.regions.fetches.remove(&partition);
        } else if gateway == self.me {
            self.states.fetching.insert(partition);
        }
    }

    fn gateway(&self, partition: Partition) -> NodeId {
        let neighbors =
            self.regions.map.holders_of(partition).filter(|node| !self.regions.map.is_far(*node));
        let reachable = neighbors.filter(|node| *node == self.me || self.alive.contains(node));
        // If all are catching up, they show each other what they have.
        reachable.min_by_key(|node| self.heals.replaced.contains(node)).unwrap_or(self.me)
    }
}

/// How long after a node has fallen behind its walks with the gateway begin to count. Guess: by
/// then the gateway has noticed the same return or layout. With a shorter time, neighbors more
/// often fetch across regions themselves; a longer one delays their catching up.
const GRACE: Duration = Duration::from_secs(5);
/// For this long a source that fails, or a gateway that times out, is tried again. A source refuses
/// for up to a minute while it delivers pending handoffs.
const RETRIES_FOR: Duration = Duration::from_secs(90);
/// Longest time between two walks with a gateway that is behind.
const POLL_MAX: Duration = Duration::from_secs(30);
