//! Decides which requests a node may serve while it is catching up.
//!
//! Shape: a node is *synced* if every active layout that lists it names its store. With any other
//! store, after a wiped or restored directory or a WAL that lost acknowledged writes, the node is
//! *catching up*. It first exchanges views with enough other holders of a partition. Then it stores
//! and acknowledges writes, but refuses to read, scan, watch and mint, so that it never calls a
//! lost object absent. This ends when it has pulled everything that is missing (`steps`). It serves
//! consistent keys only when all active layouts name it.
//! Source: docs/design/layouts.md#catching-up.

use shoal_protocol::id::Partition;
use shoal_protocol::peer::{Refusal, ReplicaRequest, StoreGeneration};

use super::{Rebalancing, RebalancingView};
use crate::cluster::ring::Ring;
use crate::rules::Rule;

impl Rebalancing {
    /// Returns whether this node has all its data, or all that was left after most holders had lost
    /// theirs.
    pub(crate) fn is_synced(&self, view: &RebalancingView<'_>) -> bool {
        let is_partial = |store: StoreGeneration| {
            view.metadata.state().losses().partial.contains(&store.incarnation)
        };
        self.has_pulled_all(view)
            || !view.is_renewing && view.metadata.store_generation().is_some_and(is_partial)
    }

    /// Returns whether each active layout that lists this node names its store, or the node
    /// has caught up with it; and its store has lost nothing since.
    pub(super) fn has_pulled_all(&self, view: &RebalancingView<'_>) -> bool {
        let (Some(rings), Some(store)) = (view.rings, view.metadata.store_generation()) else {
            return false;
        };
        let me = view.me;
        let has_all = |ring: &Ring| {
            let layout = ring.layout();
            let is_named = layout.names(me, store.mark()) || Rule::NamedStore.is_broken();
            !layout.lists(me) || is_named || self.has_caught_up(layout.id())
        };
        !view.is_renewing && rings.iter().all(has_all)
    }

    /// Checks whether a request for a partition of this node may be served. Writes for repair are
    /// accepted even before this store has met other holders.
    pub(crate) fn check_may_serve(
        &self,
        view: &RebalancingView<'_>,
        partition: Partition,
        request: &ReplicaRequest,
        is_repair: bool,
    ) -> Result<(), Refusal> {
        let is_consistent = || {
            view.metadata
                .keyspace_by_id(request.keyspace())
                .is_some_and(|info| info.spec.kind.has_votes())
        };
        if !is_repair
            && view.replaced.contains_key(&view.me)
            && is_consistent()
            && !Rule::VotesNeedMemory.is_broken()
        {
            return Err(Refusal::NotSynced);
        }

        let may_be_served = match request {
            ReplicaRequest::Apply { .. }
            | ReplicaRequest::Validate { .. }
            | ReplicaRequest::StoreHint { .. }
            | ReplicaRequest::Relay { .. } => {
                is_repair || self.is_synced(view) || view.has_met_owners(partition)
            }
            ReplicaRequest::Lookup(_) if Rule::CaughtUpNamesKeys.is_broken() => true,
            ReplicaRequest::Get { .. }
            | ReplicaRequest::Scan(_)
            | ReplicaRequest::ChangedKeys(_)
            | ReplicaRequest::Lookup(_)
            | ReplicaRequest::Batch { .. }
            | ReplicaRequest::Held { .. } => {
                Rule::NeverAbsent.is_broken()
                    || (is_repair && view.may_show_remains(partition))
                    || self.is_synced(view)
            }
            ReplicaRequest::Vote { .. } => {
                Rule::VotesNeedMemory.is_broken() || self.is_synced(view)
            }
            ReplicaRequest::Mint { .. }
            | ReplicaRequest::Bind { .. }
            | ReplicaRequest::Watch(_)
            | ReplicaRequest::Propose(_) => self.is_synced(view),
        };
        if may_be_served && !self.dropped.is_dropping(partition) {
            Ok(())
        } else {
            Err(Refusal::NotSynced)
        }
    }

    /// Returns whether other nodes may compare their replicas of a partition with the one of this
    /// node.
    pub(crate) fn may_serve_anti_entropy(
        &self,
        view: &RebalancingView<'_>,
        partition: Partition,
    ) -> bool {
        let is_held = view.rings.is_some_and(|rings| rings.is_owner(view.me, partition));
        let is_open = view.is_proven && !self.dropped.is_dropping(partition);
        let is_synced = (view.may_show_remains(partition) || self.is_synced(view)) && is_open;
        is_held && (is_synced || Rule::PullsFromSynced.is_broken())
    }
}
