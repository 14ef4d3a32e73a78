//! The order in which a client uses regions. No I/O.
//!
//! A client stays in one region until that fails, because reads and writes at the level `local`
//! overlap only within a region. The configured region comes first, and then the others by their
//! round trips. A region that has failed a request which another one then served is *left*: it
//! comes last until `RETURN_AFTER` has passed without a further failure.
//! Source: docs/design/regions.md#clients.
//! Invariant: a *confined* keyspace must keep its data in its regions (its *area*), so the nodes of
//! other regions are never candidates for its requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_protocol::time::Instant;

use super::{Candidates, Target};

/// What a client knows of the regions.
#[derive(Debug, Default)]
pub(crate) struct RegionOrder {
    /// The region that the application has named.
    pub(crate) preferred: Option<String>,
    /// Whether failover is forbidden.
    pub(crate) is_fixed: bool,
    /// The regions that were reached, with their first round trips; the nearest first.
    measured: Vec<(String, Duration)>,
    left_until: BTreeMap<String, Instant>,
    /// The class of each keyspace that was looked up, and whether it is confined.
    keyspaces: BTreeMap<KeyspaceId, (ReplicationClass, bool)>,
}

impl RegionOrder {
    /// Notes a new connection. Only the first one to a region counts, so that the order stays.
    pub(crate) fn reached(&mut self, region: &str, round_trip: Duration) {
        if region.is_empty() || self.is_measured(region) {
            return;
        }
        // Without failover, the first region must not change once a keyspace is in use.
        let may_move = !self.is_fixed || self.keyspaces.is_empty();
        let farther =
            self.measured.iter().position(|(_, other)| may_move && round_trip + MARGIN < *other);
        self.measured.insert(farther.unwrap_or(self.measured.len()), (region.into(), round_trip));
    }

    pub(crate) fn is_measured(&self, region: &str) -> bool {
        self.measured.iter().any(|(known, _)| known == region)
    }

    /// Returns whether no measurement can change the choice among these regions.
    pub(crate) fn is_decided(&self, area: &[String]) -> bool {
        let near = self
            .measured
            .iter()
            .filter(|(_, round_trip)| *round_trip <= MARGIN)
            .map(|(region, _)| region);
        area.len() < 2 || self.preferred.iter().chain(near).any(|region| area.contains(region))
    }

    pub(crate) fn learn(&mut self, info: &KeyspaceInfo) {
        self.keyspaces.insert(
            info.id,
            (info.spec.class, info.area.as_ref().is_some_and(|area| area.is_confined)),
        );
    }

    pub(crate) fn class_of(&self, keyspace: KeyspaceId) -> Option<ReplicationClass> {
        self.keyspaces.get(&keyspace).map(|(class, _)| *class)
    }

    /// Sorts nodes by their regions, for a request that any node serves alike.
    pub(crate) fn sort(&self, targets: &mut [Arc<Target>], now: Instant) {
        targets.sort_by_key(|target| self.rank(&target.region, now));
    }

    /// Removes the nodes that must not see the data of a keyspace. Replicas are never among them.
    pub(crate) fn confine(&self, keyspace: KeyspaceId, candidates: &mut Candidates) {
        let Candidates { targets, area, .. } = candidates;
        if !area.is_empty()
            && self.keyspaces.get(&keyspace).is_some_and(|(_, is_confined)| *is_confined)
        {
            targets.retain(|target| area.contains(&target.region));
        }
    }

    /// Sorts the replicas by their regions, and so the other nodes. Without failover, only the
    /// first region remains.
    pub(crate) fn arrange(&self, candidates: &mut Candidates, now: Instant) {
        let Candidates { targets, replicas_count, area } = candidates;
        let key = |region: &String| {
            let listed_at = area.iter().position(|listed| listed == region);
            (listed_at.is_none(), self.rank(region, now), listed_at)
        };
        targets[..*replicas_count].sort_by_key(|target| key(&target.region));
        targets[*replicas_count..].sort_by_key(|target| key(&target.region));

        if self.is_fixed
            && let Some(home) = self.first(area, now)
        {
            *replicas_count =
                targets[..*replicas_count].iter().filter(|target| target.region == *home).count();
            targets.retain(|target| target.region == *home);
        }
    }

    /// Returns the region of an area that is tried first.
    pub(crate) fn first<'a>(&self, area: &'a [String], now: Instant) -> Option<&'a String> {
        area.iter().min_by_key(|region| self.rank(region, now))
    }

    /// Notes that `region` has served a request for which the earlier ones of `targets` were
    /// preferred.
    pub(crate) fn move_to(&mut self, region: &str, targets: &[Arc<Target>], now: Instant) {
        for passed in targets.iter().take_while(|target| target.region != region) {
            self.left_until.insert(passed.region.clone(), now + RETURN_AFTER);
        }
        self.left_until.remove(region);
    }

    /// Notes that no node of a region responds, which delays the return to it.
    pub(crate) fn still_down(&mut self, region: &str, now: Instant) {
        if let Some(until) = self.left_until.get_mut(region) {
            *until = now + RETURN_AFTER;
        }
    }

    fn rank(&self, region: &str, now: Instant) -> (bool, bool, usize) {
        let is_left = self.left_until.get(region).is_some_and(|until| now < *until);
        let nearer_count = self.measured.iter().take_while(|(known, _)| known != region).count();
        (is_left, self.preferred.as_deref() != Some(region), nearer_count)
    }
}

/// How much shorter its round trip must be for a region to pass one that was reached earlier.
/// Guess: above the noise of a handshake. With less, noise would choose the region. With more, a
/// client could stay in a farther one.
const MARGIN: Duration = Duration::from_millis(10);
/// How long a region that was left must not fail. Guess: it has then received most of the writes
/// that it has missed. An earlier return risks stale reads and moving back and forth. A later one
/// keeps the longer round trips for longer.
const RETURN_AFTER: Duration = Duration::from_secs(60);
