//! The writes that another region has not confirmed, and the proof that it has all earlier ones.
//!
//! When a holder in another region has missed a write, that region has a *backlog* in the
//! partition. One walk with any holder there delivers it, and the region's other holders are then
//! told to walk with that one. A *sync*, which an operator requests, is stricter: it needs a walk
//! with each holder in other regions.
//! Invariant: only an exchange that began after a backlog's last write ends it, and only one after
//! a sync counts for that.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::Instant;

use crate::repair::anti_entropy::step::PartitionVerdict;
use crate::repair::calls::ExchangeId;
use crate::repair::{Repair, RepairEffect};

#[derive(Debug)]
pub(super) struct RegionBacklog {
    /// When the oldest write was missed that may not have crossed yet.
    since: Instant,
    /// The last exchange that began before the newest one was missed.
    after: u64,
}

impl Repair {
    /// Returns whether a node holds a partition in the replica set of another region.
    #[must_use]
    pub fn is_in_other_set(&self, partition: Partition, node: NodeId) -> bool {
        self.regions.map.is_far(node)
            && self.regions.map.holders_of(partition).any(|holder| holder == node)
    }

    /// Returns the number of pairs of a partition and a region that has missed writes of it.
    #[must_use]
    pub fn backlogs_count(&self) -> usize {
        self.regions.backlogs.len()
    }

    /// Returns when a region missed the oldest write that it still may lack.
    #[must_use]
    pub fn oldest_backlog(&self, region: &str) -> Option<Instant> {
        self.regions
            .backlogs
            .iter()
            .filter(|((_, of), _)| of == region)
            .map(|(_, backlog)| backlog.since)
            .min()
    }

    /// Returns the time within which each shared partition was found equal to some holder in a
    /// region; `None` if one never was.
    #[must_use]
    pub fn compared_age(&self, now: Instant, region: &str) -> Option<Duration> {
        let mut age = Duration::ZERO;
        for (partition, holding) in self.held.iter().filter(|(_, holding)| !holding.is_leftover) {
            let there = holding.others.iter().filter(|node| self.is_in(**node, region));
            if let Some(last) = there.map(|node| self.schedule.clean_at(*partition, *node)).max() {
                age = age.max(now.since(last?));
            }
        }
        Some(age)
    }

    /// Returns the number of walks with a region that a sync still needs.
    #[must_use]
    pub fn unsynced_count(&self, id: u64, region: &str) -> usize {
        self.unsynced(id).into_iter().filter(|(_, node)| self.is_in(*node, region)).count()
    }

    /// Begins a sync if it is new, and plans the walks that it still needs.
    pub(in crate::repair) fn sync_regions(&mut self, id: u64) {
        let is_new = self.regions.syncs.iter().all(|(known, _)| *known != id);
        if is_new {
            self.regions.syncs.push_front((id, self.exchanges_count));
            self.regions.syncs.truncate(SYNCS_MAX);
        }
        for (partition, peer) in self.unsynced(id) {
            if is_new {
                self.schedule.hurry(self.now, peer, [partition]);
            } else if !self.exchanges.contains_key(&peer) {
                self.schedule.plan_by(self.now + SYNC_RETRY, peer, partition);
            }
        }
    }

    /// Plans a walk, because a peer may lack writes. For a peer in another region, the walk may be
    /// with any holder there.
    pub(in crate::repair) fn note_missed(&mut self, peer: NodeId, partition: Partition) {
        if !self.is_in_other_set(partition, peer) {
            return self.schedule.suspect(self.now, peer, [partition]);
        }
        let region = self.regions.map.far[&peer].clone();
        let after = self.exchanges_count;
        self.plan_backlog(partition, &region);
        self.regions
            .backlogs
            .entry((partition, region))
            .or_insert(RegionBacklog { since: self.now, after })
            .after = after;
    }

    /// Returns the partitions in which the region of a peer has a backlog.
    pub(in crate::repair) fn backlogs_of(&self, peer: NodeId) -> BTreeSet<Partition> {
        self.regions
            .backlogs
            .keys()
            .filter(|(_, region)| self.is_in(peer, region))
            .map(|(of, _)| *of)
            .collect()
    }

    pub(super) fn plan_backlog(&mut self, partition: Partition, region: &str) {
        if let Some(&peer) = self.reachable_in(partition, region).first() {
            self.schedule.suspect(self.now, peer, [partition]);
            self.schedule.plan_by(self.now + BACKLOG_WITHIN, peer, partition);
        }
    }

    /// Notes what a verdict (the result of an exchange for one partition) proves of a far peer.
    pub(in crate::repair) fn advance_backlog(
        &mut self,
        exchange: ExchangeId,
        partition: Partition,
        verdict: &PartitionVerdict,
        out: &mut Vec<RepairEffect>,
    ) {
        let ExchangeId { peer, number } = exchange;
        let Some(region) = self.regions.map.far.get(&peer) else { return };
        let is_given = matches!(verdict, PartitionVerdict::Clean | PartitionVerdict::HandedOver);
        if is_given {
            self.regions.given.insert((partition, peer), number);
        }

        let key = (partition, region.clone());
        let Some(backlog) = self.regions.backlogs.get_mut(&key) else { return };
        if is_given {
            backlog.since = backlog.since.max(self.schedule.began_at(peer));
            if number > backlog.after {
                self.regions.backlogs.remove(&key);
            }
            let neighbors = self
                .regions
                .map
                .holders_in(partition, region)
                .into_iter()
                .filter(|node| *node != peer);
            out.extend(neighbors.map(|by| RepairEffect::PassOn { partition, by, target: peer }));
        } else if matches!(
            verdict,
            PartitionVerdict::Absent
                | PartitionVerdict::Failed(_)
                | PartitionVerdict::OnlyPulled(_)
        ) {
            // Try the region's next holder, round robin.
            let holders = self.reachable_in(partition, region);
            if let Some(&next) =
                holders.iter().skip_while(|node| **node != peer).nth(1).or(holders.first())
            {
                self.schedule.plan_by(self.now + RETRY, next, partition);
            }
        }
    }

    /// Returns the pairs of a partition and a far holder that have had no clean walk since the sync
    /// began.
    fn unsynced(&self, id: u64) -> Vec<(Partition, NodeId)> {
        let after = self
            .regions
            .syncs
            .iter()
            .find(|(known, _)| *known == id)
            .map_or(u64::MAX, |(_, after)| *after);
        let far = self
            .clean()
            .map(|(partition, node, _)| (partition, node))
            .filter(|pair| self.regions.map.is_far(pair.1));
        far.filter(|pair| self.regions.given.get(pair).is_none_or(|number| *number <= after))
            .collect()
    }

    fn is_in(&self, node: NodeId, region: &str) -> bool {
        self.regions.map.far.get(&node).is_some_and(|of| of == region)
    }

    fn reachable_in(&self, partition: Partition, region: &str) -> Vec<NodeId> {
        self.regions
            .map
            .holders_in(partition, region)
            .into_iter()
            .filter(|node| self.alive.contains(node))
            .collect()
    }
}

/// Longest rest before the walk for a backlog. A far exchange is long because of its round trips,
/// not because of its work.
const BACKLOG_WITHIN: Duration = Duration::from_secs(5);
/// Most syncs that are remembered. An older one begins again.
const SYNCS_MAX: usize = 64;
/// Delay of the next walk for a backlog, after one that has proved nothing. Guess: each attempt
/// makes both sides flush, so a shorter delay costs disk work; a longer one adds to the lag.
const RETRY: Duration = Duration::from_secs(10);
/// The same for a sync, for which an operator waits.
const SYNC_RETRY: Duration = Duration::from_secs(3);
