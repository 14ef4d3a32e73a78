//! Catching up: which store holds this node's data, and which requests the node may serve while it is catching
//! up.
//!
//! Shape: a node is *synced* if every active layout that lists it names its store. With any other store,
//! after a wiped or restored directory or a log that lost acknowledged writes, the node is *catching up*. It
//! first exchanges views with enough other holders of a partition. Then it stores and acknowledges writes,
//! but refuses to read, scan and mint, so that it never calls a lost object absent. This ends when it has
//! pulled everything that is missing (`transition`). Source: docs/design/layouts.md#catching-up.
//! A process serves no requests before other nodes have confirmed its leases, because its directory may be an
//! older copy.
//! Invariant: an ack names the replaced holders that are known when it is *sent*, so it includes news that
//! came after the write.

use bytes::Bytes;
use shoal_protocol::id::{Lsn, NodeId, Partition};
use shoal_protocol::peer::{Applied, PeerResponse, Refusal, ReplicaRequest, StoreGeneration};

use super::Node;
use crate::ring::Ring;
use crate::rules::Rule;
use crate::storage::{CellId, CellPlace, data_partition};

impl Node {
    /// Returns whether this node has all its data: each active layout that lists the node names its home
    /// store, or the node has caught up with it; and none of its other stores has lost anything.
    pub(super) fn is_synced(&self) -> bool {
        let (Some(rings), Some(store)) = (&self.cluster.rings, self.cluster.system.store_generation()) else {
            return false;
        };
        let (me, store) = (self.config.node, store.mark());
        let has_all = |ring: &Ring| {
            let layout = ring.layout();
            let is_named = layout.names(me, store) || Rule::NamedStore.is_broken();
            !layout.lists(me) || is_named || self.transition.has_caught_up(layout.id())
        };
        !self.cells.is_renewing() && rings.iter().all(has_all)
    }

    /// Checks whether a request for a partition of this node may be served. Writes for repair are accepted
    /// even before this store has met other holders.
    pub(super) fn check_may_serve(
        &self,
        partition: Partition,
        request: &ReplicaRequest,
        is_repair: bool,
    ) -> Result<(), Refusal> {
        let may_be_served = match request {
            ReplicaRequest::Apply { .. } | ReplicaRequest::Admit { .. } | ReplicaRequest::Hold { .. } => {
                is_repair || self.is_synced() || self.has_met_owners(partition)
            }
            ReplicaRequest::Get { .. } | ReplicaRequest::Scan(_) | ReplicaRequest::Held { .. } => {
                Rule::NeverAbsent.is_broken() || (is_repair && self.is_short_of_holders(partition)) || self.is_synced()
            }
            ReplicaRequest::Mint { .. } | ReplicaRequest::Bind { .. } | ReplicaRequest::Watch(_) => self.is_synced(),
        };
        if may_be_served && self.is_open(partition) { Ok(()) } else { Err(Refusal::NotSynced) }
    }

    /// Whether other nodes may compare their replicas of a partition with the one of this node.
    pub(super) fn may_compare(&self, partition: Partition) -> bool {
        let is_held = self.cluster.rings.as_ref().is_some_and(|rings| rings.is_owner(self.config.node, partition));
        let is_synced = (self.is_short_of_holders(partition) || self.is_synced()) && self.is_open(partition);
        is_held && (is_synced || Rule::PullsFromSynced.is_broken())
    }

    /// Whether the partition is not being dropped, and the data directory is no older copy.
    fn is_open(&self, partition: Partition) -> bool {
        !self.former.is_dropping(partition) && self.leases.is_proven()
    }

    /// Returns whether this store has met enough other holders of a partition, under every active layout that
    /// lists it.
    fn has_met_owners(&self, partition: Partition) -> bool {
        let Some(rings) = &self.cluster.rings else { return false };
        let mut lists_me = rings.iter().filter(|ring| ring.preference(partition).is_primary(self.config.node));
        !self.cells.is_renewing()
            && self.cluster.system.store_generation().is_some()
            && lists_me.all(|ring| self.has_met_enough(ring, partition))
    }

    /// Returns whether this store has exchanged views with N - W + 1 other holders. One of them then knows of
    /// each holder that was replaced, and of each that an earlier ack names. With W = 1 there are only N - 1
    /// others, and all are needed.
    pub(super) fn has_met_enough(&self, ring: &Ring, partition: Partition) -> bool {
        let others = ring.preference(partition).primaries.iter().filter(|node| **node != self.config.node);
        let met = others.filter(|node| self.cluster.system.has_met(**node)).count();
        met >= ring.numbers(partition.class).pulls_of_others().min(self.others_left(ring, partition))
    }

    /// Returns whether so many holders lost their stores that the complete ones cannot restore a partition.
    /// Then the other holders show each other what they have left. Otherwise all of them would wait for ever.
    pub(super) fn is_short_of_holders(&self, partition: Partition) -> bool {
        let is_short = |ring: &Ring| {
            let primaries = ring.preference(partition).primaries.iter();
            let complete = primaries.filter(|node| !self.cluster.replaced.contains_key(node)).count();
            complete < ring.numbers(partition.class).pulls_of_others()
        };
        self.cluster.rings.as_ref().is_some_and(|rings| rings.iter().any(is_short))
    }

    /// Returns the ack of a delta that is synced here.
    pub(super) fn ack(&self, partition: Partition, lsn: Lsn, minted: Option<Bytes>) -> PeerResponse {
        // The ack of a hint names the holders of the partition that the hint belongs to.
        let partition = data_partition(partition);
        let incarnation = self.cells.incarnation();
        let me = self.config.node;
        let generation = self.cluster.system.store_generation().map_or(0, |store| store.generation);
        let refill = self.cells.home().refill_count(me, partition, incarnation);
        let known =
            self.co_owners(partition).filter_map(|node| Some((node, self.later_store_generation(node, partition)?)));
        let CellId(cell) = CellPlace::of(partition, self.cells.count());
        let store = StoreGeneration { generation, incarnation, refill };
        let applied = Applied { store, cell, lsn, known: known.collect() };
        match minted {
            Some(delta) => PeerResponse::Minted { delta, applied },
            None => PeerResponse::Applied(applied),
        }
    }

    /// Returns the newest store generation of another holder, or `None` if it still has its first one.
    fn later_store_generation(&self, node: NodeId, partition: Partition) -> Option<StoreGeneration> {
        let newest = self.cluster.system.store_generation_of(node)?;
        let refill = self.cells.home().refill_count(node, partition, newest.incarnation);
        let store = StoreGeneration { refill, ..newest };
        (store.generation > 0 || store.refill.0 > 0).then_some(store)
    }

    fn co_owners(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        let owners = self.cluster.rings.iter().flat_map(move |rings| rings.each_owner(partition));
        owners.filter(|node| *node != self.config.node)
    }
}
