//! Decides when the proposer reads a lock by itself, so that a lease ends although no client asks
//! for it.
//!
//! Shape: one timer for each held lock that a round or a sweep has shown. All replicas of a lock
//! have one, and they are due in the order of the proposers. A full table keeps the timers that are
//! due first; sweeps find the others again.
//! Source: docs/design/conditional-writes.md#leases.
//! Invariants: a timer speaks only for the version that has started it. A lost timer only makes a
//! lease last longer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::conditional::order_proposers;
use shoal_protocol::time::Instant;
use shoal_storage::invariants::{Violation, ensure, ensure_count};
use shoal_storage::{LockLease, RowKey};

use super::lease_ages::ending_age;
use crate::quorum::ClusterView;

#[derive(Debug, Default)]
pub(super) struct LeaseTimers {
    timers: BTreeMap<RowKey, LeaseTimer>,
    /// The same keys, by `LeaseTimer::due`.
    order: BTreeSet<(Instant, RowKey)>,
    bytes: usize,
    /// No read begins before this.
    paused_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct LeaseTimer {
    lease: LockLease,
    ends_at: Instant,
    /// When to read the lock.
    due: Instant,
}

impl LeaseTimers {
    /// Notes the lease in a row, which can be older than the one that is known.
    pub(super) fn found(&mut self, cluster: ClusterView<'_>, key: RowKey, lease: LockLease) {
        if self.timers.get(&key).is_none_or(|timer| timer.lease.version < lease.version) {
            self.decided(cluster, key, Some(lease));
        }
    }

    /// Notes the lease that a key has after a round.
    pub(super) fn decided(
        &mut self,
        cluster: ClusterView<'_>,
        key: RowKey,
        lease: Option<LockLease>,
    ) {
        if self.timers.get(&key).map(|timer| timer.lease) == lease {
            return;
        }
        self.remove(&key);
        if let Some((lease, rank)) = lease.zip(rank(cluster, &key)) {
            let ends_at = cluster.now.instant + ending_age(lease.lease_ms);
            self.insert(key, LeaseTimer { lease, ends_at, due: ends_at + STAGGER * rank });
        }
    }

    pub(super) fn has_ended(&self, now: Instant, key: &RowKey, lease: LockLease) -> bool {
        self.timers.get(key).is_some_and(|timer| timer.lease == lease && timer.ends_at <= now)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.order.first().map(|(due, _)| self.paused_until.max(*due))
    }

    /// Returns the locks to read now. Each is due again unless a round for it succeeds.
    pub(super) fn take_due(&mut self, cluster: ClusterView<'_>) -> Vec<RowKey> {
        let now = cluster.now.instant;
        if self.next_deadline().is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.paused_until = now + READS_PERIOD;

        // Set each timer again, for the case that its read fails. Drop those of keys that this node
        // no longer holds.
        let due = self.order.iter().take_while(|(due, _)| *due <= now).take(READS_COUNT_MAX);
        let mut keys: Vec<RowKey> = due.map(|(_, key)| key.clone()).collect();
        keys.retain(|key| {
            let Some((timer, rank)) = self.remove(key).zip(rank(cluster, key)) else {
                return false;
            };
            self.insert(
                key.clone(),
                LeaseTimer { due: now + READ_TIMEOUT + STAGGER * rank, ..timer },
            );
            true
        });
        keys
    }

    fn insert(&mut self, key: RowKey, timer: LeaseTimer) {
        self.bytes += timer_bytes(&key);
        self.order.insert((timer.due, key.clone()));
        self.timers.insert(key, timer);
        while self.bytes > BYTES_MAX
            && let Some((_, last)) = self.order.pop_last()
        {
            self.remove(&last);
        }
    }

    fn remove(&mut self, key: &RowKey) -> Option<LeaseTimer> {
        let (key, timer) = self.timers.remove_entry(key)?;
        self.bytes -= timer_bytes(&key);
        self.order.remove(&(timer.due, key));
        Some(timer)
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        ensure_count(
            "bytes of lease timers",
            self.bytes,
            self.timers.keys().map(timer_bytes).sum(),
        )?;
        let order = self.timers.iter().map(|(key, timer)| (timer.due, key.clone())).collect();
        ensure("each lease timer is due once", self.order == order)
    }
}

/// Returns how many reachable replicas propose for a key before this node; `None` if this node does
/// not hold the key any more.
pub(super) fn rank(cluster: ClusterView<'_>, key: &RowKey) -> Option<u32> {
    cluster.keyspaces.get(&key.keyspace()).filter(|info| info.spec.kind.has_votes())?;
    // This is the order in which coordinators try the proposers.
    let mut owners = cluster.rings.owners(key.partition());
    order_proposers(&key.place(), &mut owners);
    cluster.prefer_first_region(key.partition(), &mut owners);
    owners.sort_by_key(|node| cluster.slow.contains(node));
    let reachable = owners.iter().filter(|node| cluster.alive.contains(node));
    (0..).zip(reachable).find_map(|(rank, node)| (*node == cluster.me).then_some(rank))
}

fn timer_bytes(key: &RowKey) -> usize {
    TIMER_BYTES + 2 * key.as_bytes().len()
}

/// Time for one read of a lock. Guess: several rounds between continents. With less, such reads
/// could never end; with more, a failed one is repeated later.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between the reads of two replicas, so that their rounds do not compete. Guess: the time of
/// a slow round. With less, rounds collide; with more, a lease ends later if the first proposer
/// misses it.
const STAGGER: Duration = Duration::from_secs(1);
/// At most so many reads begin in each period. Guess: a small part of the rounds that a proposer
/// can run. More would compete with clients; fewer would end leases late when many are due at once.
const READS_COUNT_MAX: usize = 8;
const READS_PERIOD: Duration = Duration::from_millis(10);
/// Memory of a timer without its key.
const TIMER_BYTES: usize = 256;
/// Memory for 50,000 timers with short keys.
const BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::conditional::Version;
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};

    use super::*;

    #[test]
    fn a_full_table_keeps_the_timers_that_are_due_first() {
        let key = |number: u64| {
            let place = Place {
                keyspace: KeyspaceId(1),
                collection: "c".into(),
                key: format!("{number:<1000}").into(),
            };
            RowKey::new(place.partition(ReplicationClass::new(3, 2, 2)), &place)
        };
        let mut timers = LeaseTimers::default();
        let lease = LockLease { version: Version(1), lease_ms: 100 };
        for at in (1..10_000).chain([0]) {
            timers.insert(key(at), LeaseTimer { lease, ends_at: Instant(at), due: Instant(at) });
        }

        assert_eq!(
            [0, 1, 9_999].map(|at| timers.has_ended(Instant(at), &key(at), lease)),
            [true, true, false]
        );
        assert_eq!(timers.check_invariants(), Ok(()));
    }
}
