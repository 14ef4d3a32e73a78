//! Decides which requests a node may serve while it is catching up.
//!
//! A layout names the store of each member. A node that runs with another store, after its
//! directory was wiped, restored or damaged, is *catching up*. It passes three stages:
//!
//! 1. It refuses all requests of clients until it has *met* enough other holders of the partition.
//!    They must know of the loss, or an ack of the lost store could still be counted.
//! 2. It stores and acknowledges writes, but serves no reads, because it would call a lost key
//!    absent. It also creates no deltas for clients, which needs the present object.
//! 3. When it has pulled everything (`steps`), it is *synced* and serves all of that again. It
//!    serves consistent keys only once all active layouts name its store.
//!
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
        // A store that has forgotten its votes must not take part in Paxos.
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
            // Storing a write needs none of the lost data.
            ReplicaRequest::Apply { .. }
            | ReplicaRequest::Validate { .. }
            | ReplicaRequest::StoreHint { .. }
            | ReplicaRequest::Relay { .. } => {
                is_repair || self.is_synced(view) || view.has_met_owners(partition)
            }
            ReplicaRequest::Lookup(_) if Rule::CaughtUpNamesKeys.is_broken() => true,
            // A read could miss what was lost. Repair may still fetch what is left, if no complete
            // holders can replace this one.
            ReplicaRequest::Get { .. }
            | ReplicaRequest::Scan(_)
            | ReplicaRequest::ChangedKeys(_)
            | ReplicaRequest::Lookup(_)
            | ReplicaRequest::Named(_)
            | ReplicaRequest::Batch { .. }
            | ReplicaRequest::Held { .. } => {
                Rule::NeverAbsent.is_broken()
                    || (is_repair && view.may_serve_partial_data(partition))
                    || self.is_synced(view)
            }
            ReplicaRequest::Vote { .. } => {
                Rule::VotesNeedMemory.is_broken() || self.is_synced(view)
            }

            // These depend on the present object, or on the complete list of changes.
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
        let is_open = view.is_confirmed && !self.dropped.is_dropping(partition);
        let is_synced = (view.may_serve_partial_data(partition) || self.is_synced(view)) && is_open;
        is_held && (is_synced || Rule::PullsFromSynced.is_broken())
    }
}
