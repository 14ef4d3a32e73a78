//! The parts of the node that `TombstoneGc` reads.

use std::collections::BTreeSet;

use shoal_gossip::Gossip;
use shoal_protocol::id::{Actor, Lsn, NodeId};
use shoal_protocol::layout::Layout;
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
    /// A time that has certainly passed; `None` while this node is alone.
    pub(crate) passed: Option<WallTime>,
    pub(crate) own: StoreReadiness,
}

/// The state of this node's store.
#[derive(Clone, Debug)]
pub(crate) struct StoreReadiness {
    /// The durable incarnation of the store.
    pub(crate) incarnation: Actor,
    /// Whether the data directory is confirmed, the node is not catching up, its store serves,
    /// and it knows all its hints.
    pub(crate) is_complete: bool,
    /// Whether everything from before the last `Effect::Flush` is in the rows.
    pub(crate) is_flushed: bool,
    /// The lsn up to which the rows files have all writes.
    pub(crate) flushed: Lsn,
    /// The horizon of the last `Effect::Purge` that the store has finished.
    pub(crate) purged: Day,
    /// When the oldest hint arrived that is not delivered yet.
    pub(crate) oldest_hint: Option<Instant>,
    /// Whether the node may have rows of partitions that it gave away.
    pub(crate) has_leftovers: bool,
}

impl GcView<'_> {
    pub(super) const fn stability(&self) -> &Stability {
        self.metadata.state().stability()
    }

    /// Returns the members of the target layout.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.metadata.target().into_iter().flat_map(|layout| layout.members()).copied()
    }

    /// Returns the nodes that have left, and that the horizon still waits for.
    pub(super) fn past_owners(&self) -> impl Iterator<Item = NodeId> {
        self.metadata
            .target()
            .into_iter()
            .flat_map(move |layout| self.stability().past_owners(layout))
    }

    /// Returns the layout, unless it is changing.
    pub(super) fn only_layout(&self) -> Option<&Layout> {
        self.rings.filter(|rings| rings.older().is_empty()).map(|rings| rings.target().layout())
    }

    /// Returns the revision of this node's role; `None` if it has never joined.
    pub(super) fn revision(&self) -> Option<u32> {
        Some(self.metadata.target()?.intent().nodes.get(&self.me)?.revision)
    }

    pub(super) fn reaches(&self, node: NodeId) -> bool {
        node == self.me || self.alive.contains(&node)
    }

    pub(super) fn progress(&self, node: NodeId) -> MemberProgress {
        self.stability().members.get(&node).copied().unwrap_or_default()
    }

    /// Returns the latest day that the newest store of a node has closed under the target layout.
    pub(super) fn closed_by(&self, node: NodeId) -> Day {
        let closed = self.progress(node).closed;
        let is_newest = |store| self.metadata.state().incarnation(node) == Some(store);
        let target = self.metadata.target().map(Layout::id);
        closed
            .filter(|(_, store, layout)| is_newest(*store) && Some(*layout) == target)
            .map_or(Day::NONE, |(day, ..)| day)
    }
}
