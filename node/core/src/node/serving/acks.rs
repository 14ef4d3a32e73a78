//! Completes the acks of this node's replica with the store generations that a coordinator needs
//! to count them.
//!
//! An ack no longer counts if its holder has lost the data since. So each ack names the generation
//! of its own store, and those of the other holders that are known to have replaced their stores or
//! lost rows of the partition.
//! Source: docs/design/data-model.md#actors.
//! Invariant: an ack names the replaced holders that are known when it is *sent*, so it includes
//! news that came after the write.

use bytes::Bytes;
use shoal_protocol::id::{Lsn, NodeId, Partition};
use shoal_protocol::peer::{Applied, PeerResponse, StoreGeneration};
use shoal_storage::data_partition;

use crate::node::Node;

impl Node {
    /// Returns the ack of a delta that is synced here.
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

    /// Describes the store that has a change of a partition at this lsn.
    pub(crate) fn applied(&self, partition: Partition, lsn: Lsn) -> Applied {
        // The ack of a hint names the holders of the partition that the hint belongs to.
        let partition = data_partition(partition);
        let known = self
            .co_owners(partition)
            .filter_map(|node| Some((node, self.later_store_generation(node, partition)?)));
        Applied { store: self.own_store_generation(partition), lsn, known: known.collect() }
    }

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
        // A store that comes back from a copy has a new generation, and may have lost its refill
        // counts.
        let is_newest =
            |noted: &StoreGeneration| StoreGeneration { refill: newest.refill, ..*noted } == newest;
        let store =
            self.replica.refills().latest(node, partition).filter(is_newest).unwrap_or(newest);
        (store.generation > 0 || store.refill.0 > 0).then_some(store)
    }

    fn co_owners(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        let owners = self.cluster.rings.iter().flat_map(move |rings| rings.each_owner(partition));
        owners.filter(|node| *node != self.config.node)
    }
}
