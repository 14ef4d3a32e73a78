//! Effects of `Rebalancing`, which the node performs.

use std::collections::BTreeSet;

use shoal_protocol::id::{NodeId, Partition};

use crate::cluster::metadata::MetadataInput;

#[derive(Debug)]
pub(crate) enum Effect {
    /// Record a completed step in the cluster metadata.
    Attest(MetadataInput),
    /// Let repair pull exactly these partitions, each from its node. `Input::Pulled` or `NotPulled`
    /// follows for each.
    Pull(BTreeSet<(Partition, NodeId)>),
    /// Let repair drop all pulls, so that it repeats completed ones if they are wanted again.
    /// `Input::PullsWithdrawn` follows at once, and continues the check.
    WithdrawPulls,
    /// Let gossip forget a member.
    Forget(NodeId),
    /// Ask the store for its partitions. `Input::Listed` follows.
    ListPartitions,
    /// Let repair run anti-entropy on `Rebalancing::unsynced_leftovers` with their owners. Without
    /// any, a leaving node may stop.
    ExchangeLeftovers,
    /// Note durably that the rows of these partitions are lost. `Input::LossNoted` follows.
    NoteLoss(BTreeSet<Partition>),
    /// Delete the rows of a partition. `Input::Dropping` follows at once, unless the store has
    /// failed.
    Drop(Partition),
}
