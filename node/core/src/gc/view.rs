//! The parts of the node that `TombstoneGc` reads.

use std::collections::BTreeSet;

use shoal_gossip::Gossip;
use shoal_protocol::id::{Actor, Lsn, NodeId};
use shoal_protocol::time::{Day, Instant, WallTime};

use crate::cluster::metadata::{ClusterMetadata, MemberProgress, Stability};
use crate::cluster::ring::Rings;

pub(crate) struct GcView<'a> {
    pub(crate) now: Instant,
    /// The time that this node uses, right or wrong.
    pub(crate) wall: WallTime,
    pub(crate) is_wall_trusted: bool,
    pub(crate) me: NodeId,
    pub(crate) metadata: &'a ClusterMetadata,
    /// The rings of the active layouts; `None` until there is a layout.
    pub(crate) rings: Option<&'a Rings>,
    pub(crate) gossip: &'a Gossip,
    /// Nodes that can be reached.
    pub(crate) alive: &'a BTreeSet<NodeId>,
    /// A time that the clocks of a majority have reached; `None` if too few are known.
    pub(crate) passed: Option<WallTime>,
    pub(crate) own: StoreReadiness,
}

/// The state of this node's stores.
#[derive(Clone, Debug)]
pub(crate) struct StoreReadiness {
    /// The durable incarnation of the home store.
    pub(crate) incarnation: Actor,
    pub(crate) cells_count: u8,
    /// Whether other nodes have confirmed that the data directory is not an outdated copy.
    pub(crate) is_proven: bool,
    /// Whether the node is not catching up, all its stores serve, and it knows all its hints.
    pub(crate) is_complete: bool,
    /// Whether everything from before the last `Effect::Horizon` or `Effect::Purge` is in the rows.
    pub(crate) is_flushed: bool,
    /// How far the rows of each store go.
    pub(crate) flushed: Vec<Lsn>,
    /// How far each store is synced.
    pub(crate) synced: Vec<Lsn>,
    /// The horizon of the last `Effect::Purge` that all stores have finished.
    pub(crate) purged: Day,
    /// When the oldest hint that is not delivered yet was stored.
    pub(crate) oldest_hint: Option<Instant>,
    /// Whether the node may have rows of partitions that it gave away, which their owners lack.
    pub(crate) has_leftovers: bool,
    /// The writes that repair has brought after the stores had begun to settle their day.
    pub(crate) late_count: u64,
}

impl GcView<'_> {
    pub(super) const fn stability(&self) -> &Stability {
        self.metadata.state().stability()
    }

    /// Returns the members of the target layout.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.metadata.target().into_iter().flat_map(|layout| layout.members()).copied()
    }

    pub(super) fn reaches(&self, node: NodeId) -> bool {
        node == self.me || self.alive.contains(&node)
    }

    /// Returns whether this node reaches most members, or the cluster has none yet.
    pub(super) fn has_majority(&self) -> bool {
        let reached_count = self.members().filter(|node| self.reaches(*node)).count();
        self.metadata.target().is_none_or(|layout| reached_count >= layout.majority())
    }

    pub(super) fn progress(&self, node: NodeId) -> MemberProgress {
        self.stability().members.get(&node).copied().unwrap_or_default()
    }

    /// Returns the latest day that the newest store of a node has closed.
    pub(super) fn closed_by(&self, node: NodeId) -> Day {
        let closed = self.progress(node).closed;
        let is_newest = |store| self.metadata.state().incarnation(node) == Some(store);
        closed.filter(|(_, store)| is_newest(*store)).map_or(Day::NONE, |(day, _)| day)
    }
}
