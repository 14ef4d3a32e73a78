//! Relays: a write crosses to each other region once, and a primary there passes it on.
//!
//! Links between regions are slow and costly. So the coordinator sends the validated delta to only
//! one primary of each other region, the *relay*. The relay runs a `Write` of its own for its
//! region, without a validation, and responds with the acks that it has collected. The coordinator
//! counts them like any other acks.
//!
//! ```text
//!         region eu          |          region us
//!   n2 <--- n1 (coordinator) -----> n4 (relay) ---> n5
//!   n3 <----+                |       +------------> n6
//! ```
//!
//! If the write needs a quorum in that region, and the relay fails or is silent, the next primary
//! is asked to relay. Otherwise there is one attempt, and a region that has missed the write gets
//! it by handoff.
//!
//! Invariant: a primary is asked either directly or as a relay, because a refusal does not say
//! which request it is for.
//! Source: docs/design/regions.md#levels-and-relays.

use std::time::Duration;

use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::peer::{
    Applied, ApplyCause, PeerResponse, Refusal, RelayedAck, ReplicaRequest,
};
use shoal_protocol::time::Instant;

use super::Write;
use super::loading::SLOW_REPLICA_WAIT;
use super::payload::Payload;
use crate::quorum::{ClusterView, OpContext, Scope, Step, VIEW_RETRY, validate};

/// The regions that get a write through relays.
#[derive(Debug, Default)]
pub(super) struct Relays {
    regions: Vec<FarRegion>,
    /// Whether the write has passed validation, or a fallback holds it.
    pub(super) may_send: bool,
    /// If this node is itself a relay: the acks to report to its sender. `None` once the two nodes
    /// have different views.
    pub(super) collected_acks: Option<Vec<RelayedAck>>,
}

/// The state of the write in one other region.
#[derive(Debug, Default)]
struct FarRegion {
    name: String,
    /// The primaries of the key in this region.
    owners: Vec<NodeId>,
    /// The owners that were asked to relay under the present view.
    asked: Vec<NodeId>,
    /// The relays that have not responded yet.
    waiting: Vec<NodeId>,
    /// When the next relay may be asked; `None` before the first one.
    next_at: Option<Instant>,
}

impl Relays {
    /// Adds the owners under the present view, except for those that are asked directly.
    pub(super) fn add_owners(
        &mut self,
        cluster: ClusterView<'_>,
        partition: Partition,
        is_direct: impl Fn(NodeId) -> bool,
    ) {
        for set in cluster.rings.iter().flat_map(|ring| ring.sets(partition)) {
            for &node in set.primaries {
                if is_direct(node) || self.lists(node) {
                    continue;
                }
                match self.regions.iter_mut().find(|region| region.name == set.region) {
                    Some(region) => region.owners.push(node),
                    None => self.regions.push(FarRegion {
                        name: set.region.into(),
                        owners: vec![node],
                        ..FarRegion::default()
                    }),
                }
            }
        }
        // A relay that has failed under an earlier view may be asked again.
        for region in &mut self.regions {
            region.asked.clone_from(&region.waiting);
        }
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = &NodeId> {
        self.regions.iter().flat_map(|region| &region.owners)
    }

    /// Returns whether `node` gets the write through a relay, or is one.
    pub(super) fn lists(&self, node: NodeId) -> bool {
        self.regions.iter().any(|region| region.owners.contains(&node))
    }

    /// Returns whether a relay for the owner `node` can be reached.
    pub(super) fn reaches(&self, cluster: ClusterView<'_>, node: NodeId) -> bool {
        let region = self.regions.iter().find(|region| region.owners.contains(&node));
        region.is_some_and(|region| region.owners.iter().any(|owner| cluster.alive.contains(owner)))
    }

    /// Waits for the relays that were asked at least until `until`.
    pub(super) fn postpone_hedges(&mut self, until: Instant) {
        for region in self.regions.iter_mut().filter(|region| !region.waiting.is_empty()) {
            region.next_at = region.next_at.max(Some(until));
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.regions.iter().any(|region| !region.waiting.is_empty())
    }

    /// Returns one primary, if possible a reachable one, of each region in which none `has` the
    /// write. In the other regions, the relay notes the handoffs.
    pub(super) fn handoff_targets(
        &self,
        cluster: ClusterView<'_>,
        has: impl Fn(&NodeId) -> bool,
    ) -> Vec<NodeId> {
        let missed = self.regions.iter().filter(|region| !region.owners.iter().any(&has));
        missed
            .filter_map(|region| {
                region.owners.iter().copied().min_by_key(|node| !cluster.alive.contains(node))
            })
            .collect()
    }
}

impl FarRegion {
    /// Returns the next primary to ask as a relay. Those that are suspected or catching up come
    /// last. The order of the others differs between partitions, which spreads the load.
    fn candidate(&self, cluster: ClusterView<'_>) -> Option<NodeId> {
        let left = self
            .owners
            .iter()
            .copied()
            .filter(|node| cluster.alive.contains(node) && !self.asked.contains(node));
        left.min_by_key(|node| {
            (cluster.suspects.contains(node), cluster.replaced.contains_key(node))
        })
    }
}

impl Write {
    /// Creates the write that serves a `Relay` request.
    pub(crate) fn relayed(
        cluster: ClusterView<'_>,
        request: ReplicaRequest,
    ) -> Result<Self, RequestError> {
        let ReplicaRequest::Relay { place, delta, cause, w, quorum } = request else {
            return Err(RequestError::Unsupported);
        };
        let info = Scope::Relay.keyspace(cluster, place.keyspace)?;
        let wanted = validate::Wanted { w, quorum: Some(quorum), scope: Scope::Relay };
        let payload = Payload::of_delta(delta);
        let mut write = Self::new(cluster, info, place, wanted, payload)?;
        write.content.cause = cause;
        write.relays.collected_acks = Some(Vec::new());
        Ok(write)
    }

    /// Starts the write of a relay. It was validated in the region of its sender, so all primaries
    /// get it at once.
    pub(super) fn start_as_relay(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.replicate(cx);
        self.decide(cx)
    }

    /// Keeps an ack for the response, if this node is a relay.
    pub(super) fn collect_relayed_ack(&mut self, from: NodeId, applied: &Applied) {
        if let Some(acks) = &mut self.relays.collected_acks {
            acks.push(RelayedAck {
                node: from,
                kept_for: self.fallbacks.primary_of(from),
                applied: applied.clone(),
            });
        }
    }

    /// Returns the response to the `Relay` request that this write serves.
    pub(crate) fn relay_response(&mut self) -> PeerResponse {
        self.relays
            .collected_acks
            .take()
            .map_or(PeerResponse::Refused(Refusal::UnknownView), PeerResponse::Relayed)
    }

    /// Returns whether `node` was asked to relay the write, and has not responded.
    pub(crate) fn awaits_relay(&self, node: NodeId) -> bool {
        self.relays.regions.iter().any(|region| region.waiting.contains(&node))
    }

    /// Asks the relays that are due, and stops counting on the regions that have none left.
    pub(super) fn send_to_relays(&mut self, cx: &mut OpContext<'_>) {
        let (Payload::Bound { delta, .. }, true) = (&self.content.payload, self.relays.may_send)
        else {
            return;
        };
        let now = cx.cluster.now.instant;
        let is_running = !self.has_responded();
        let is_page = self.content.cause == ApplyCause::Load;
        let timeout = if is_page { PAGE_RELAY_TIMEOUT } else { RELAY_TIMEOUT };
        let mut wake: Option<Instant> = None;

        for region in &mut self.relays.regions {
            let is_needed = is_running && region.owners.iter().any(|node| self.tally.awaits(*node));
            match region.candidate(cx.cluster) {
                // The first relay is always asked. A further one is asked only if the quorum needs
                // this region, and the last one has failed or had its time.
                Some(node) if region.next_at.is_none_or(|at| is_needed && at <= now) => {
                    region.asked.push(node);
                    region.waiting.push(node);
                    region.next_at = Some(now + cx.cluster.crossing(node) + timeout);
                    for owner in &region.owners {
                        self.tally.await_again(*owner);
                    }
                    let place = self.place.clone();
                    let delta = delta.clone();
                    cx.send_request(
                        node,
                        ReplicaRequest::Relay {
                            place,
                            delta,
                            cause: self.content.cause,
                            w: self.quorum.w,
                            quorum: self.quorum.mode,
                        },
                    );
                }
                // No relay is left, so no ack will come from this region.
                None if region.waiting.is_empty() => {
                    for owner in &region.owners {
                        self.tally.lose(*owner);
                    }
                }
                Some(_) | None => {}
            }
            wake = wake.into_iter().chain(region.next_at.filter(|at| is_needed && *at > now)).min();
        }

        // An operation has only one timer, so set it to the earliest time that the write needs.
        if let Some(at) = wake {
            let others = [
                self.fallbacks.hedge_at.filter(|at| *at > now),
                (!self.replicas.to_retry.is_empty()).then_some(now + VIEW_RETRY),
            ];
            cx.wake_at(others.into_iter().flatten().fold(at, Ord::min));
        }
    }

    /// Takes the response of a relay; `None` if it will not respond.
    pub(super) fn on_relay_end(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        response: Option<PeerResponse>,
    ) -> Step {
        let now = cx.cluster.now.instant;
        // Decide when the next relay of the region may be asked: at once, or after the two nodes
        // have exchanged their views.
        if let Some(region) =
            self.relays.regions.iter_mut().find(|region| region.waiting.contains(&from))
        {
            region.waiting.retain(|node| *node != from);
            if matches!(response, Some(PeerResponse::Refused(Refusal::UnknownView))) {
                cx.exchange_metadata(from);
                region.asked.retain(|node| *node != from);
                region.next_at = Some(now + VIEW_RETRY);
            } else if region.waiting.is_empty() {
                region.next_at = Some(now);
            }
        }

        if let Some(PeerResponse::Relayed(acks)) = response {
            for RelayedAck { node, kept_for, applied } in acks {
                // After a change of the layout, two relays can report one node in different roles:
                // as a primary and as a fallback, or as the fallback of two primaries. Its disk
                // must count only once.
                let has_no_role = self.fallbacks.primary_of(node).is_none()
                    && !self.replicas.primaries.contains(&node);
                match kept_for {
                    None if has_no_role => {}
                    Some(primary)
                        if has_no_role
                            && !self.relays.lists(node)
                            && self.relays.lists(primary) =>
                    {
                        self.fallbacks.assign(node, primary);
                    }
                    Some(_) | None => continue,
                }
                self.count_ack(cx, node, applied);
            }
        }

        let step = self.decide(cx);
        self.try_settle(cx);
        step
    }
}

/// How long a relay may take beyond the round trip before the next one is asked as well. Guess. A
/// shorter time sends more second copies between regions; a longer one stalls writes whose relay
/// has died.
const RELAY_TIMEOUT: Duration = Duration::from_millis(200);
/// The same for a page of a bulk load. Its relay responds only after a commit of the rows, and
/// after its wait for slow replicas.
const PAGE_RELAY_TIMEOUT: Duration = SLOW_REPLICA_WAIT.saturating_mul(2);
