//! Creates a read from a client's request: checks the request, finds the quorum, and chooses the
//! order in which replicas are asked.

use shoal_protocol::address::Place;
use shoal_protocol::client::{Get, KeyspaceInfo};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::{SortedMap, SortedSet};

use super::merged::ReadReplies;
use super::partial::ExcerptRequests;
use super::{Read, ReadQuorum, ReadReplicas, ReadStage};
use crate::quorum::{ClusterView, Scope, validate};

impl Read {
    /// Creates the plain read.
    pub(crate) fn new(cluster: ClusterView<'_>, get: Get) -> Result<Self, RequestError> {
        let info = validate::keyspace(cluster, get.place.keyspace)?;
        Self::within(cluster, info, Scope::of(info, get.level), get)
    }

    /// Creates a read that needs its quorum in the regions of `scope`.
    pub(super) fn within(
        cluster: ClusterView<'_>,
        info: &KeyspaceInfo,
        scope: Scope,
        get: Get,
    ) -> Result<Self, RequestError> {
        let partition = validate::place(info, &get.place)?;
        let (mut tally, is_weak) = scope.quorum(cluster, partition, get.r, |numbers| numbers.r)?;

        if let Some(seen) = &get.min_ctx {
            validate::sealed(cluster, &get.place, seen)?;
        }
        // An expiring keyspace removes rows together with their contexts. The read might wait for
        // a context that no replica has any more.
        let min_ctx = get.min_ctx.filter(|_| info.spec.ttl_max_s().is_none());

        // Refuse at once if too few replicas can be read. One that is catching up after a loss of
        // data cannot: it would report a key as absent that it has only not got back yet.
        let primaries = cluster.rings.owners(partition);
        let (readable, needed) = tally.reach(|node| cluster.is_readable(*node));
        if readable < needed {
            return Err(cluster.unavailable(partition, &tally, |node| cluster.is_readable(*node)));
        }
        for node in &primaries {
            if cluster.is_catching_up(*node) {
                tally.lose(*node);
            }
        }

        // With R = W = 1 and several replicas, even the keyspace's own quorums need not overlap.
        let is_relaxed = is_weak
            || get.r == Some(1)
            || (info.spec.class.w == 1
                && needed == 1
                && scope.own_owners(cluster, partition).len() > 1);
        let replicas = ReadReplicas {
            primaries_count: primaries.len(),
            candidates: asking_order(cluster, &get.place, primaries),
            waiting: SortedMap::new(),
            to_retry: SortedSet::new(),
        };
        Ok(Self {
            place: get.place,
            partition,
            quorum: ReadQuorum { r: get.r, scope, is_weak, is_relaxed },
            conflict: info.spec.conflict(),
            stage: ReadStage::Collecting,
            replicas,
            replies: ReadReplies::new(cluster.calendar.horizon),
            tally,
            bytes_max: None,
            min_ctx,
            blocking: None,
            excerpts: ExcerptRequests::default(),
            pinned: None,
        })
    }
}

/// Returns the replicas in the order in which they are asked, without those that are catching up.
pub(super) fn asking_order(
    cluster: ClusterView<'_>,
    place: &Place,
    mut primaries: Vec<NodeId>,
) -> Vec<NodeId> {
    // If this node is not a replica, the sort below keeps the order of equally good ones. Rotating
    // them by the key spreads the load.
    let rotation = usize::from(place.key.last().copied().unwrap_or(0)) % primaries.len().max(1);
    primaries.rotate_left(rotation);

    primaries.retain(|node| !cluster.is_catching_up(*node));
    cluster.sort_by_preference(&mut primaries);
    primaries
}
