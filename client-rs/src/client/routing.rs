//! The choice of the nodes for a request, and the measurement of the regions.
//!
//! Any node can coordinate any request, but a replica of the key saves one hop, as with Dynamo's
//! partition-aware clients (§4.5). An *area* is the list of regions that store a keyspace. Source:
//! docs/design/requests.md#nearest-replicas, docs/design/regions.md#clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::select_ok;

use shoal_protocol::client::{ClientRequest, ClusterRequest, DataRequest, KeyspaceInfo};
use shoal_protocol::id::{Actor, KeyspaceId, ReplicationClass};
use shoal_protocol::time::Instant;
use tokio::time::timeout;

use super::engine::{Call, Engine};
use crate::error::Error;
use crate::transport::{Candidates, Target, locked};

impl Engine {
    /// Returns the nodes for a request that concerns no data.
    pub(super) fn any_nodes(&self) -> Candidates {
        let mut candidates = self.routes.candidates(None);
        if !candidates.area.is_empty() {
            self.pool.regions().sort(&mut candidates.targets, self.clock.instant());
        }
        candidates
    }

    /// Returns the replica that `nodes_for` would put first, without a list of all nodes. `None` if
    /// the choice needs more than that: with regions, for a watch, or to probe a node.
    pub(super) fn best_replica(
        &self,
        call: &Call,
        actor: Actor,
        now: Instant,
    ) -> Option<Arc<Target>> {
        let is_watch = matches!(call.request, ClientRequest::Data(DataRequest::Watch(_)));
        let is_sticky = self.sticky_keys.node_of(&call.request, now).is_some();
        if is_watch || is_sticky || self.own_writes.is_enabled() || now >= call.deadline {
            return None;
        }
        self.routes
            .choose_replica(call.partition?, |replicas| self.pool.cheapest(replicas, actor, now))
    }

    /// Returns whether a call has a second node for an early hedge. That stays in the region: a few
    /// late responses are no reason to fail over.
    pub(super) fn may_hedge_early(&self, call: &Call, targets: &[Arc<Target>]) -> bool {
        if !call.is_hedged_early
            || self.sticky_keys.node_of(&call.request, self.clock.instant()).is_some()
        {
            return false;
        }
        let next = targets.iter().filter(|target| !self.pool.is_avoided(target)).take(2);
        next.filter(|target| target.region == targets[0].region).count() == 2
    }

    /// Returns the nodes for a request. If it can fail over to another region, also returns how
    /// many nodes come before that.
    pub(super) fn nodes_for(&self, call: &Call, actor: Actor) -> (Candidates, Option<usize>) {
        let Some(keyspace) = keyspace_of(&call.request) else { return (self.any_nodes(), None) };
        let (mut candidates, home_count) = self.nodes_with(keyspace, call, actor);
        let targets = &mut candidates.targets;
        let home_region = targets.first().map(|target| target.region.clone()).unwrap_or_default();

        // Every member is as good as another for a request that concerns many partitions.
        if call.partition.is_none() {
            let is_home = |target: &&Arc<Target>| {
                target.region == home_region && self.routes.is_member(target)
            };
            let count = targets.iter().take_while(is_home).count();
            self.spread(&mut targets[..count], actor);
        }

        // After a weak or sloppy write, its node goes first (`sticky_keys`), but not if the client
        // has left that node's region.
        if let Some(sticky) = self.sticky_keys.node_of(&call.request, self.clock.instant())
            && sticky.region == home_region
            && let Some(at) = targets.iter().position(|target| target.name() == sticky.name())
        {
            targets[..=at].rotate_right(1);
        }
        (candidates, home_count)
    }

    /// Puts the nearest nodes first, and of those the one with the fewest open requests. Equals
    /// take turns.
    fn spread(&self, targets: &mut [Arc<Target>], actor: Actor) {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        targets.rotate_left(turn.checked_rem(targets.len()).unwrap_or(0));
        targets.sort_by_cached_key(|target| self.pool.cost(target, actor));
    }

    /// Returns the nodes for a request to a keyspace, its replicas and the home region first.
    fn nodes_with(
        &self,
        keyspace: KeyspaceId,
        call: &Call,
        actor: Actor,
    ) -> (Candidates, Option<usize>) {
        let class = call
            .partition
            .map(|partition| partition.class)
            .or_else(|| self.pool.regions().class_of(keyspace));
        let Some(class) = class else { return (self.any_nodes(), None) };
        let mut candidates =
            self.routes.candidates_in(Some(class), call.partition.map(|partition| partition.index));

        // Prefer the nearest replicas, and of those the one with the fewest open requests. A watch
        // stays at one node, which knows what it has sent.
        let is_watch = matches!(call.request, ClientRequest::Data(DataRequest::Watch(_)));
        candidates.targets[..candidates.replicas_count].sort_by_cached_key(|target| {
            let (distance, open_count) = self.pool.cost(target, actor);
            (distance, if is_watch { 0 } else { open_count })
        });
        if candidates.area.is_empty() {
            return (candidates, None);
        }

        let now = self.clock.instant();
        let regions = self.pool.regions();
        regions.confine(keyspace, &mut candidates);
        // The quorums of this class count over all its regions, so there is no region to fail over
        // from.
        if class.is_spread {
            regions.sort(&mut candidates.targets[candidates.replicas_count..], now);
            return (candidates, None);
        }
        regions.arrange(&mut candidates, now);
        let home_count = candidates
            .targets
            .iter()
            .position(|target| target.region != candidates.targets[0].region);
        let home_count = home_count.filter(|_| candidates.area.len() > 1);
        (candidates, home_count)
    }

    /// Returns the region that gets the next request for a keyspace; empty if there are no regions.
    pub(super) fn region_for(&self, info: &KeyspaceInfo) -> String {
        if info.area.is_none() {
            return String::new();
        }
        let area = self.routes.candidates_in(Some(info.spec.class), None).area;
        self.pool.regions().first(&area, self.clock.instant()).cloned().unwrap_or_default()
    }

    /// Chooses the region for a keyspace before its first request. Otherwise that would go to any
    /// configured address.
    pub(super) async fn choose_region(&self, info: &KeyspaceInfo) -> Result<(), Error> {
        if info.area.is_some() {
            self.own_writes.enable();
        }
        let Some(area) = info.area.as_ref().filter(|_| !self.settings.unrouted) else {
            return Ok(());
        };
        let routes = self.fetch_routes(info.spec.class).await?;
        let is_decided = {
            let regions = self.pool.regions();
            // With failover, an application outlives the removal of its region.
            if let Some(name) = &regions.preferred
                && routes.nodes.iter().all(|node| node.region != *name)
            {
                let reason = format!("the cluster has no region `{name}`");
                if regions.is_fixed {
                    return Err(Error::Config { reason });
                }
                tracing::warn!("{reason}; using the nearest one");
            }
            regions.is_decided(area.regions_for(info.spec.class.is_spread))
        };
        if !is_decided {
            self.measure_regions(info.spec.class).await;
        }
        self.pool.regions().learn(info);
        Ok(())
    }

    /// Connects to two nodes in each region of a class that was never reached, until the nearest of
    /// them has responded.
    pub(super) async fn measure_regions(&self, class: ReplicationClass) {
        let Some(grant) = locked(&self.session).as_ref().map(|session| session.grant()) else {
            return;
        };
        let Candidates { targets, area, .. } = self.routes.candidates_in(Some(class), None);
        let mut dials = Vec::new();
        for region in area.iter().filter(|region| !self.pool.regions().is_measured(region)) {
            for target in targets.iter().filter(|target| target.region == *region).take(2) {
                dials.push(Box::pin(self.pool.connection(target, grant)));
            }
        }
        if !dials.is_empty() {
            _ = timeout(MEASURE_TIMEOUT, select_ok(dials)).await;
        }
    }
}

/// Returns the keyspace whose data a request carries. All items of a batch are in one area.
fn keyspace_of(request: &ClientRequest) -> Option<KeyspaceId> {
    match request {
        ClientRequest::Data(data) => Some(data.subject().keyspace),
        ClientRequest::Batch(items) => items.first().map(|item| item.place().keyspace),
        ClientRequest::Transaction(transaction) => {
            transaction.actions.first().map(|action| action.place.keyspace)
        }
        ClientRequest::Turn(turn) => turn.places.first().map(|place| place.keyspace),
        ClientRequest::Cluster(ClusterRequest::Explain { place }) => Some(place.keyspace),
        ClientRequest::Keyspace(_) | ClientRequest::Cluster(_) | ClientRequest::Access(_) => None,
    }
}

/// Longest wait for a region that may be nearer: three round trips around half of the world.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(1);
