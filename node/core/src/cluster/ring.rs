//! Placement: which nodes hold which partition under a layout.
//!
//! Everything here is a pure function of a layout: the preference lists, the quorum numbers of a replication class, and
//! what must move from one layout to the next. There are no messages, no time and no randomness.
//! Shape: `Ring::new(layout)`, then `placement`, `preference`, `numbers`. Placement tables are computed at
//! first use and cached by number of replicas (at most `REPLICAS_MAX` tables). `Rings` has the rings of all
//! active layouts, the target's first. `RebalancingStep` is the rebalancing from an older layout to the target.
//! Source: docs/design/layouts.md#placement.
//! Invariants: every node computes the same map from the same intent; if a node joins and leaves again, the
//! old map returns; the ring never decides which nodes are in a layout.

mod assignment;
mod numbers;
mod placement;
mod rebalancing;
mod rendezvous;
mod rings;
mod shares;

use std::sync::OnceLock;

use shoal_protocol::id::{PARTITIONS_COUNT, Partition, ReplicationClass};

pub use numbers::{Numbers, REPLICAS_MAX};
pub use placement::{Placement, PreferenceList};
pub use rebalancing::{Evidence, RebalancingStep};
pub use rings::Rings;
pub use shoal_protocol::layout::{Intent, Layout, NodeRole, NodeState};

/// One layout and the placement computed from it.
#[derive(Clone, Debug)]
pub struct Ring {
    layout: Layout,
    /// Cached placements, by number of replicas.
    tables: [OnceLock<Placement>; REPLICAS_MAX as usize + 1],
    /// Returned for a partition index that does not exist.
    no_nodes: PreferenceList,
}

impl Ring {
    #[must_use]
    pub fn new(layout: Layout) -> Self {
        Self { layout, tables: Default::default(), no_nodes: PreferenceList::default() }
    }

    #[must_use]
    pub const fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the quorum numbers of a replication class in this layout.
    #[must_use]
    pub fn numbers(&self, class: ReplicationClass) -> Numbers {
        Numbers::of(class, self.layout.members().len())
    }

    /// Returns the preference lists of all partitions of a replication class. Replication classes that differ only in
    /// quorums share them. A replication class with more than `REPLICAS_MAX` replicas, which no keyspace can have, gets
    /// that many.
    pub fn placement(&self, class: ReplicationClass) -> &Placement {
        let class = ReplicationClass { n: class.n.min(REPLICAS_MAX), ..class };
        let compute = || Placement::compute(self.layout.intent(), class, PARTITIONS_COUNT);
        self.tables[usize::from(class.n)].get_or_init(compute)
    }

    /// Returns the preference list of a partition; an empty one if the index does not exist.
    pub fn preference(&self, partition: Partition) -> &PreferenceList {
        self.placement(partition.class).preference(partition.index).unwrap_or(&self.no_nodes)
    }
}

/// Returns all partitions of a replication class, in order.
pub(crate) fn partitions(class: ReplicationClass) -> impl Iterator<Item = Partition> {
    (0..PARTITIONS_COUNT).map(move |index| Partition { class, index })
}
