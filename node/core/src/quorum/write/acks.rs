//! The acks of one write, and which of them still count.
//!
//! Suppose that W = 2, and n1 acknowledges a write. Then n1 loses its disk, and refills a new one
//! from n2 and n3, which do not have the write yet. When the ack of n2 arrives, the coordinator has
//! two acks, but only one disk has the write. The ack of n1 is *void*.
//!
//! To notice this, each ack names the *store generation* of its sender, which grows whenever a node
//! loses data. A new store reports its generation to enough other replicas that every write quorum
//! contains one of them, and these repeat it in their own acks. So the ack of n2 reveals that n1
//! has a newer store.
//!
//! Invariant: an ack that is void at some moment never counts later.
//! Source: docs/design/data-model.md#which-acks-count.

use std::collections::BTreeMap;

use shoal_protocol::id::{Lsn, NodeId};
use shoal_protocol::peer::{Applied, StoreGeneration};
use shoal_protocol::sorted::SortedMap;

use super::Write;
use crate::quorum::OpContext;

/// The acks of one write, with the store generations that they name.
#[derive(Debug, Default)]
pub(crate) struct WriteAcks {
    /// For each node with an ack: the store generation under which it stored the write, and the lsn
    /// of the write in its change feed.
    by_node: SortedMap<NodeId, (StoreGeneration, Lsn)>,
    /// Later store generations of other nodes, as named in the acks.
    reported: Vec<(NodeId, StoreGeneration)>,
}

impl WriteAcks {
    /// Adds an ack of `from`. Of several acks of one node, the latest is kept.
    pub(crate) fn take(&mut self, from: NodeId, applied: Applied) {
        let ack = (applied.store, applied.lsn);
        let latest = self.by_node.get(&from).map_or(ack, |earlier| ack.max(*earlier));
        self.by_node.insert(from, latest);
        self.reported.extend(applied.known);
    }

    /// Returns the nodes whose acks do not count, because another ack or `replaced` names a later
    /// store generation. `replaced` has the store generations that this node's view knows.
    pub(crate) fn void<'a>(
        &'a self,
        replaced: &'a BTreeMap<NodeId, StoreGeneration>,
    ) -> impl Iterator<Item = NodeId> + 'a {
        self.by_node.keys().copied().filter(|node| !self.counts(*node, replaced))
    }

    /// Returns whether `node` has sent an ack, valid or not.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.by_node.contains_key(&node)
    }

    /// Returns whether `node` has sent an ack, and no later store generation of it is known.
    pub(crate) fn counts(
        &self,
        node: NodeId,
        replaced: &BTreeMap<NodeId, StoreGeneration>,
    ) -> bool {
        let Some((store, _)) = self.by_node.get(&node) else { return false };
        let is_reported_replaced =
            self.reported.iter().any(|(of, later)| *of == node && later > store);
        !is_reported_replaced && replaced.get(&node).is_none_or(|later| later <= store)
    }

    /// Returns the lsn of the write in the change feed of `node`, if it has sent an ack.
    pub(crate) fn lsn(&self, node: NodeId) -> Option<Lsn> {
        self.by_node.get(&node).map(|(_, lsn)| *lsn)
    }
}

impl Write {
    /// Takes void acks out of the tally.
    pub(super) fn revoke_void_acks(&mut self, cx: &OpContext<'_>) {
        let replaced = cx.cluster.replaced;
        let void: Vec<NodeId> = self.acks.void(replaced).collect();
        for node in void {
            // If both a primary and its fallback have sent an ack, the other one may still count.
            let primary = self.fallbacks.lose(node).unwrap_or(node);
            let has_valid_ack =
                self.acks.counts(primary, replaced) || self.fallbacks.has_hint_for(primary);
            if !has_valid_ack {
                self.tally.revoke(primary);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shoal_protocol::id::{Actor, Lsn, RefillCount};

    use super::*;

    fn store_generation(generation: u64, store: u64, refill: u32) -> StoreGeneration {
        StoreGeneration { generation, incarnation: Actor(store), refill: RefillCount(refill) }
    }

    fn void(acks: &WriteAcks, replaced: &[(NodeId, StoreGeneration)]) -> Vec<NodeId> {
        acks.void(&replaced.iter().copied().collect()).collect()
    }

    #[test]
    fn an_ack_is_void_once_another_acker_knows_its_store_replaced_or_refilled() {
        let first = NodeId(1);
        let second = NodeId(2);
        let third = NodeId(3);
        let mut acks = WriteAcks::default();
        acks.take(
            first,
            Applied { store: store_generation(0, 9, 0), lsn: Lsn(1), known: Vec::new() },
        );
        assert_eq!(void(&acks, &[]), []);

        acks.take(
            second,
            Applied {
                store: store_generation(0, 2, 1),
                lsn: Lsn(1),
                known: vec![(first, store_generation(1, 4, 0))],
            },
        );
        assert_eq!(void(&acks, &[]), [first]);

        acks.take(
            third,
            Applied {
                store: store_generation(0, 3, 0),
                lsn: Lsn(1),
                known: vec![(second, store_generation(0, 2, 2))],
            },
        );
        assert_eq!(void(&acks, &[]), [first, second]);
    }

    #[test]
    fn an_older_store_generation_named_by_another_ack_voids_nothing() {
        let first = NodeId(1);
        let second = NodeId(2);
        let mut acks = WriteAcks::default();
        acks.take(
            first,
            Applied { store: store_generation(2, 4, 1), lsn: Lsn(1), known: Vec::new() },
        );
        acks.take(
            second,
            Applied {
                store: store_generation(0, 2, 0),
                lsn: Lsn(1),
                known: vec![(first, store_generation(1, 8, 3))],
            },
        );
        assert_eq!(void(&acks, &[(first, store_generation(2, 4, 0))]), []);
        assert_eq!(void(&acks, &[(first, store_generation(2, 5, 0))]), [first]);
    }

    proptest! {
        #[test]
        fn the_order_of_the_acks_decides_nothing_and_a_void_one_stays_void(
            responses in prop::collection::vec((0u64..3, 0u64..3, 0u32..2, 0u64..3, 0u64..3, 0u32..2), 1..4)
        ) {
            let take = |acks: &mut WriteAcks, response: &(u64, u64, u32, u64, u64, u32)| {
                let (from, generation, refill, of, later, again) = *response;
                let known = vec![(NodeId(of), store_generation(later, later, again))];
                acks.take(NodeId(from), Applied { store: store_generation(generation, generation, refill),  lsn: Lsn(1), known });
            };
            // Each replica responds once.
            let mut responses = responses;
            responses.sort_unstable();
            responses.dedup_by_key(|response| response.0);
            let mut forward = WriteAcks::default();
            let mut backward = WriteAcks::default();
            let mut before = Vec::new();
            for response in &responses {
                take(&mut forward, response);
                let now = void(&forward, &[]);
                prop_assert!(before.iter().all(|node| now.contains(node)));
                before = now;
            }
            for response in responses.iter().rev() {
                take(&mut backward, response);
            }
            prop_assert_eq!(before, void(&backward, &[]));
        }
    }
}
