//! The regions in which an operation needs its quorum.
//!
//! Each region that stores a keyspace has a *replica set* of N primaries for each key. A cluster
//! without regions has one set, and this module then gives Dynamo's plain "R or W of N".
//!
//! A coordinator has one *own set*: that of its region, or, if its region does not store the
//! keyspace, that of the keyspace's first region. The *level* of a request says which sets need a
//! quorum: `local` only the own set, `global` a majority of the sets that includes it, and `each`
//! all of them. While data moves, that holds in each active layout.
//!
//! Invariant: the own set does not depend on which nodes can be reached. Otherwise a read could use
//! another set than an earlier write of the same region, and miss it.
//! Source: docs/design/regions.md#levels-and-relays.

use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId, Partition};
use shoal_protocol::region::Level;

use super::tally::{Quorum, Tally};
use super::{ClusterView, validate};
use crate::cluster::ring::{Numbers, ReplicaSet, Ring};
use crate::rules::Rule;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The sets that a client's request needs.
    Client(Level),
    /// Only the sets in this node's region. The first coordinator takes care of the layouts that
    /// have none.
    Relay,
}

impl Scope {
    pub(crate) const LOCAL: Self = Self::Client(Level::Local);

    /// Returns the scope of a request that names this level, or leaves it to the keyspace.
    pub(crate) fn of(info: &KeyspaceInfo, level: Option<Level>) -> Self {
        Self::Client(level.unwrap_or(info.spec.level))
    }

    pub(crate) const fn level(self) -> Level {
        match self {
            Self::Client(level) => level,
            Self::Relay => Level::Local,
        }
    }

    /// Returns the keyspace, if this node may serve it. A keyspace can be *confined* to certain
    /// regions. One that is being removed from those takes no clients any more, but still relayed
    /// writes.
    pub(crate) fn keyspace(
        self,
        cluster: ClusterView<'_>,
        id: KeyspaceId,
    ) -> Result<&KeyspaceInfo, RequestError> {
        match self {
            Self::Client(_) => validate::keyspace(cluster, id),
            Self::Relay => cluster.keyspaces.get(&id).ok_or(RequestError::KeyspaceGone { id }),
        }
    }

    /// Returns the own set in one layout; `None` if that layout needs no quorum.
    pub(crate) fn own_set<'a>(
        self,
        cluster: ClusterView<'_>,
        ring: &'a Ring,
        partition: Partition,
    ) -> Option<ReplicaSet<'a>> {
        // A layout from before regions were named has this node under the empty name.
        let is_here = |set: &ReplicaSet<'_>| {
            set.region == cluster.region || set.primaries.contains(&cluster.me)
        };
        let own = ring.own_set(partition, cluster.region);
        let is_listed =
            || cluster.rings.iter().any(|ring| ring.sets(partition).any(|set| is_here(&set)));

        // The branches with a `Rule` run only in tests that break that rule on purpose.
        if own.primaries.is_empty() {
            None
        } else if is_here(&own) {
            Some(own)
        } else if self == Self::Relay
            || (Rule::LayoutsWithoutOwnRegionCount.is_broken() && is_listed())
        {
            None
        } else if Rule::OutsidersUseFirstRegion.is_broken() {
            let cost =
                |node: &NodeId| (!cluster.alive.contains(node), cluster.far.get(node).copied());
            ring.sets(partition).min_by_key(|set| set.primaries.iter().map(cost).max())
        } else {
            Some(own)
        }
    }

    /// Returns the primaries in the own sets of all active layouts, those of the newest layout
    /// first.
    pub(crate) fn own_owners(self, cluster: ClusterView<'_>, partition: Partition) -> Vec<NodeId> {
        let mut sets =
            cluster.rings.iter().filter_map(|ring| self.own_set(cluster, ring, partition));
        let mut owners = sets.next().map(|set| set.primaries.to_vec()).unwrap_or_default();
        for node in sets.flat_map(|set| set.primaries) {
            if !owners.contains(node) {
                owners.push(*node);
            }
        }
        owners
    }

    /// Returns a tally with the quorums of each active layout, and whether they are *weak*: smaller
    /// than the keyspace promises. `requested` is the R or W that the request names, and `standard`
    /// picks the keyspace's own.
    pub(crate) fn quorum(
        self,
        cluster: ClusterView<'_>,
        partition: Partition,
        requested: Option<u8>,
        standard: impl Fn(Numbers) -> u8,
    ) -> Result<(Tally, bool), RequestError> {
        if requested == Some(0) {
            return Err(RequestError::BadRequest { reason: "r and w must be at least 1".into() });
        }
        let mut tally = Tally::new(Vec::with_capacity(1 + cluster.rings.older().len()));
        let level = self.level();
        let mut weak = false;
        let mut quorum_of = |set: ReplicaSet<'_>| -> Quorum {
            let promised = standard(set.numbers);
            // Another region can have fewer replicas than `requested`. It then needs all of them.
            let needed = requested.map_or(promised, |requested| requested.min(set.numbers.n));
            weak |= needed < promised;
            (set.primaries.iter().copied().collect(), needed)
        };

        for ring in
            cluster.rings.iter().take(if Rule::EveryQuorum.is_broken() { 1 } else { usize::MAX })
        {
            let Some(mut own) = self.own_set(cluster, ring, partition) else { continue };
            if let Some(requested) =
                requested.filter(|requested| *requested > own.numbers.n && self != Self::Relay)
            {
                return Err(RequestError::TooFewNodes { requested, nodes: own.numbers.n });
            }

            // Above `local`, some or all sets need a quorum. The own set needs one at every level.
            if !level.is_local() {
                let sets = ring.sets(partition);
                tally.require_some(
                    level.regions_needed(sets.len()),
                    sets.map(&mut quorum_of).collect(),
                );
            } else if Rule::OwnSetCounts.is_broken() {
                own.primaries = &ring.preference(partition).primaries[..];
            }
            if level != Level::Global || !Rule::GlobalHasOwnSet.is_broken() {
                tally.require(quorum_of(own));
            }
        }

        if tally.is_empty() {
            let region = cluster.rings.target().removed_region(partition.class).map(str::to_owned);
            return Err(RequestError::Unavailable { replied: 0, needed: 1, region });
        }
        Ok((tally, weak))
    }
}

/// Returns a tally for the own sets. If the keyspace's regions have no nodes, it can never be met.
pub(crate) fn local_quorum(
    cluster: ClusterView<'_>,
    partition: Partition,
    needed: impl Fn(Numbers) -> u8,
) -> Tally {
    Scope::LOCAL
        .quorum(cluster, partition, None, needed)
        .map_or_else(|_| Tally::new(Vec::new()), |(tally, _)| tally)
}

/// Returns a tally that needs a majority in each active layout. The partition is of a consistent
/// keyspace.
pub(crate) fn majorities(cluster: ClusterView<'_>, partition: Partition) -> Tally {
    local_quorum(cluster, partition, |numbers| numbers.w)
}
