//! Inputs of `Rebalancing`.

use std::collections::BTreeSet;

use shoal_protocol::id::{NodeId, Partition};
use shoal_storage::DropId;

#[derive(Debug)]
pub(crate) enum Input {
    /// The time of `Rebalancing::next_deadline` has come.
    Tick,
    /// The durable cluster metadata or the set of reachable nodes has changed.
    Changed,
    /// Gossip lists a member as down or left. That causes no `Changed` if the member was already
    /// unreachable.
    MemberDown,
    /// `Effect::WithdrawPulls` was performed.
    PullsWithdrawn,
    /// This store has met `peers_count` peers. A meeting changes no cluster metadata, so it causes
    /// no `Changed`.
    Met { peers_count: usize },
    /// A lease has become durable, perhaps that of a new incarnation.
    Leased,
    /// Everything that was synced at the source when the pull began is durable here.
    Pulled { partition: Partition, from: NodeId },
    /// A source could not deliver a partition.
    NotPulled { partition: Partition, from: NodeId },
    /// The node serves under other layouts now.
    LayoutsChanged,
    /// The store has rows of these partitions.
    Listed(BTreeSet<Partition>),
    /// This node and another one have the same content of a partition.
    Equal { partition: Partition, with: NodeId },
    /// Each `Effect::NoteLoss` so far is durable.
    LossNoted,
    /// The store has begun an `Effect::Drop`, or continues one after it was opened.
    Dropping { id: DropId, partition: Partition },
    /// The store has deleted rows, for this module or another one.
    Dropped { id: DropId },
    /// The store will not complete its pending work.
    StoreFailed,
    /// The store works again. It may have partitions that it could not list or delete.
    StoreReopened,
}
