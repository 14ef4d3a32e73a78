//! The primaries of each partition of a keyspace as JSON, with those that change in a rebalancing.
//!
//! Shape: `{"partitions": [{"primaries", "leaving", "receiving", "received"}]}`, in the order of
//! the partitions' indexes. Each member is a list of the ids of nodes.
//!
//! Nodes report no progress for single partitions, but they report their exchanges of anti-entropy,
//! by which partitions move. So a new primary counts as having *received* a partition once it has
//! completed an exchange of it with an old primary. That is only for display: the old layout is
//! retired by stricter rules (docs/design/layouts.md#rebalancing).

use std::collections::BTreeSet;

use serde::Serialize;
use shoal_core::cluster::ring::Rings;
use shoal_protocol::healing::RepairView;
use shoal_protocol::id::{NodeId, PARTITIONS_COUNT, Partition, ReplicationClass};

/// The partitions of a replication class.
#[derive(Serialize)]
pub struct RingDocument {
    partitions: Vec<PartitionHolders>,
}

#[derive(Default, Serialize)]
struct PartitionHolders {
    /// The primaries under the target layout, in the order of the preference list.
    primaries: Vec<String>,
    /// The primaries under the oldest active layout that give the partition up.
    leaving: Vec<String>,
    /// The new primaries that wait for the data.
    receiving: Vec<String>,
    /// The new primaries that have it.
    received: Vec<String>,
}

impl RingDocument {
    /// Describes the partitions. `views` are needed only while several layouts are active.
    pub fn new(rings: &Rings, class: ReplicationClass, views: &[RepairView]) -> Self {
        let exchanges = CompletedExchanges::of(views, class);
        let target = rings.target();
        let oldest = rings.older().last().unwrap_or(target);

        let mut partitions = Vec::new();
        for index in 0..PARTITIONS_COUNT {
            let partition = Partition { class, index };
            let old = &oldest.preference(partition).primaries;
            let new = &target.preference(partition).primaries;

            let mut holders = PartitionHolders::default();
            for node in new {
                holders.primaries.push(node.to_string());
                if old.contains(node) {
                    continue;
                }
                if old.iter().any(|peer| exchanges.contains(*node, index, *peer)) {
                    holders.received.push(node.to_string());
                } else {
                    holders.receiving.push(node.to_string());
                }
            }
            let leaving = old.iter().filter(|node| !new.contains(node));
            holders.leaving = leaving.map(ToString::to_string).collect();
            partitions.push(holders);
        }
        Self { partitions }
    }
}

/// Each node, with the index of a partition and a peer with which it has completed an exchange.
struct CompletedExchanges(BTreeSet<(NodeId, u16, NodeId)>);

impl CompletedExchanges {
    fn of(views: &[RepairView], class: ReplicationClass) -> Self {
        let mut completed = BTreeSet::new();
        for view in views {
            for exchange in view.report.iter().flat_map(|report| &report.anti_entropy) {
                if exchange.partition.class == class && exchange.clean_s.is_some() {
                    completed.insert((view.node, exchange.partition.index, exchange.peer));
                }
            }
        }
        Self(completed)
    }

    fn contains(&self, node: NodeId, index: u16, peer: NodeId) -> bool {
        self.0.contains(&(node, index, peer))
    }
}
