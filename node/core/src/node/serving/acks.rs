//! Adds to each ack which store has given it, so that a coordinator can tell which acks still
//! count.
//!
//! Suppose that n1 acknowledges a write, loses its disk, and refills from n2 and n3 before they
//! have the write. If n2 then acknowledges, the coordinator has two acks, but only one copy exists.
//! So n2's ack also says that n1 has a newer store now, and the coordinator drops n1's ack.
//!
//! A *store generation* identifies a node's copy of a partition. It has three parts: the number of
//! stores that the node had before, the store's random id (its *incarnation*), and how often this
//! store has lost rows of the partition (its *refill count*).
//!
//! Source: docs/design/data-model.md#actors.
//!
//! Invariant: an ack names the replaced holders that are known when it is *sent*, so it includes
//! news that came after the write.

use bytes::Bytes;
use shoal_protocol::id::{Lsn, NodeId, Partition};
use shoal_protocol::peer::{Applied, PeerResponse, StoreGeneration};
use shoal_storage::data_partition;

use crate::node::Node;

impl Node {
    /// Returns the ack of a delta that is synced here. `minted` is the delta, if this replica has
    /// created it for a client without a session.
    pub(crate) fn ack(
        &self,
        partition: Partition,
        lsn: Lsn,
        minted: Option<Bytes>,
    ) -> PeerResponse {
        let applied = self.applied(partition, lsn);
        match minted {
            Some(delta) => PeerResponse::Minted { delta, applied },
            None => PeerResponse::Applied(applied),
        }
    }

    /// Returns the content of an ack: this store's generation, the position in its log, and the
    /// other holders that are known to have lost data.
    pub(crate) fn applied(&self, partition: Partition, lsn: Lsn) -> Applied {
        // The ack of a hint names the holders of the partition that the hint belongs to.
        let partition = data_partition(partition);
        let known = self
            .co_owners(partition)
            .filter_map(|node| Some((node, self.later_store_generation(node, partition)?)));
        Applied { store: self.own_store_generation(partition), lsn, known: known.collect() }
    }

    /// Returns the generation of this node's copy of a partition.
    pub(crate) fn own_store_generation(&self, partition: Partition) -> StoreGeneration {
        let incarnation = self.incarnation();
        let generation =
            self.cluster.metadata.store_generation().map_or(0, |store| store.generation);
        let refill = self.replica.refills().count(self.config.node, partition, incarnation);
        StoreGeneration { generation, incarnation, refill }
    }

    /// Returns the newest store generation of another holder, or `None` if it still has its first
    /// one.
    fn later_store_generation(
        &self,
        node: NodeId,
        partition: Partition,
    ) -> Option<StoreGeneration> {
        let newest = self.cluster.metadata.store_generation_of(node)?;
        // The metadata knows the holder's newest store, and the replica may know a refill count.
        // That count is only valid for the same store: one that was restored from a copy has a new
        // generation, and may count from zero again.
        let is_newest =
            |noted: &StoreGeneration| StoreGeneration { refill: newest.refill, ..*noted } == newest;
        let store =
            self.replica.refills().latest(node, partition).filter(is_newest).unwrap_or(newest);
        (store.generation > 0 || store.refill.0 > 0).then_some(store)
    }

    /// Returns the other holders of a partition, under all active layouts.
    fn co_owners(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        let owners = self.cluster.rings.iter().flat_map(move |rings| rings.each_owner(partition));
        owners.filter(|node| *node != self.config.node)
    }
}
