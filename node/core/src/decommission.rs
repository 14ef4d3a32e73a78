//! Drain and decommission: a node that drains or leaves passes its hints on before it is stopped.
//!
//! Shape: a node begins this when it is told to *drain*, or when it was told to *leave* and no
//! active layout lists it any more. A draining node refuses clients' reads and writes, but still
//! responds to other nodes and remains a holder.
//!
//! A draining or leaving node takes no more hints. Each of its hints goes to its target if that can
//! be reached, otherwise to another fallback, otherwise to the holders of the partition
//! (`receivers`). When no hint is left, and the partitions of a node that has left were compared
//! with their owners, gossip spreads that it may be stopped (`Presence::Parted`).
//!
//! `returning` handles the opposite case: it delays anti-entropy with a peer that has come back,
//! until hinted handoff is done.
//! Source: docs/design/membership.md#drain-and-decommission.
//! Invariants: a node may be stopped only when it keeps nothing for others, because a hint can be
//! the only copy of an acknowledged write. A restart ends a drain. Nothing here changes which nodes
//! hold a partition.

mod receivers;
mod returning;

use std::collections::{BTreeMap, BTreeSet};

use shoal_gossip::Gossip;
use shoal_protocol::id::NodeId;
use shoal_protocol::layout::NodeState;
use shoal_protocol::member::Presence;
use shoal_protocol::peer::StoreGeneration;
use shoal_protocol::time::Instant;

pub(crate) use self::receivers::Receivers;
use self::returning::Returning;
use crate::cluster::ring::Rings;
use crate::repair::Handoff;

/// The decommission of this node, and the return of other nodes.
#[derive(Debug, Default)]
pub(crate) struct Decommission {
    is_draining: bool,
    returning: Returning,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Input {
    /// An operator or the host is about to stop this node.
    Drain,
    /// The layouts have changed, or the data that this node keeps for others.
    Changed,
    PeerReachable(NodeId),
    PeerUnreachable(NodeId),
    /// A peer begins an anti-entropy exchange.
    RootsRequested(NodeId),
    /// Handoff may have begun or finished the delivery of pending handoffs.
    HandoffAdvanced,
}

#[derive(Debug)]
pub(crate) enum Effect {
    /// Set whether handoff passes the hints for unreachable targets on to other nodes.
    PassHintsOn(bool),
    /// Spread this node's description, if its presence has changed.
    Describe,
    /// Let repair begin no anti-entropy exchange with these peers.
    PutOff(BTreeSet<NodeId>),
}

/// The parts of the node that `Decommission` reads.
pub(crate) struct DecommissionView<'a> {
    pub(crate) me: NodeId,
    /// The rings of the active layouts; `None` until there is a layout.
    pub(crate) rings: Option<&'a Rings>,
    /// The newest store generation of each holder that is catching up.
    pub(crate) replaced: &'a BTreeMap<NodeId, StoreGeneration>,
    pub(crate) gossip: &'a Gossip,
    /// Nodes that can be reached.
    pub(crate) alive: &'a BTreeSet<NodeId>,
    pub(crate) handoff: &'a Handoff,
    pub(crate) data: OwnData,
}

/// The state of the data in this node's store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnData {
    /// Whether this node has all data of its partitions.
    pub(crate) is_synced: bool,
    /// Whether the store may contain hints that handoff does not know yet.
    pub(crate) is_searching_hints: bool,
    /// Whether this node is in no layout, and the owners of its former partitions may lack some of
    /// its data or tombstone GC still waits for it.
    pub(crate) has_leftovers: bool,
}

impl Decommission {
    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(
        &mut self,
        now: Instant,
        view: &DecommissionView<'_>,
        input: Input,
        out: &mut Vec<Effect>,
    ) {
        match input {
            Input::Drain => {
                if !std::mem::replace(&mut self.is_draining, true) {
                    tracing::info!("draining: refusing clients and handing off hints");
                }
                self.announce(view, out);
            }
            Input::Changed => self.announce(view, out),
            Input::PeerReachable(node) => self.returning.peer_reachable(now, node),
            Input::PeerUnreachable(node) => self.returning.peer_unreachable(node),
            Input::RootsRequested(node) => self.returning.on_request(now, node),
            Input::HandoffAdvanced => self.returning.notify_repair(now, view, out),
        }
    }

    /// Returns `None`, because the module needs no tick of its own. Handoff advances on each tick
    /// of the node.
    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        None
    }

    /// Returns whether clients are refused until the node is restarted.
    pub(crate) const fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// Returns whether this node stays, is draining or leaving, or may be stopped.
    pub(crate) fn presence(&self, view: &DecommissionView<'_>) -> Presence {
        if !self.is_draining
            && !view.rings.is_some_and(|rings| has_left_all_layouts(rings, view.me))
        {
            Presence::Stays
        } else if view.handoff.has_no_hints()
            && !view.data.is_searching_hints
            && !view.data.has_leftovers
        {
            Presence::Parted
        } else {
            Presence::Parting
        }
    }

    /// Returns whether a peer has to begin its anti-entropy exchange again later.
    pub(crate) fn is_put_off(
        &self,
        now: Instant,
        view: &DecommissionView<'_>,
        peer: NodeId,
    ) -> bool {
        self.returning.put_off(now, view).contains(&peer)
    }

    /// Passes the hints on if this node is draining or leaving, and updates its description.
    fn announce(&self, view: &DecommissionView<'_>, out: &mut Vec<Effect>) {
        out.extend([Effect::PassHintsOn(self.presence(view) != Presence::Stays), Effect::Describe]);
    }
}

/// Returns the nodes that have left all layouts, but may not be stopped yet. `own` is this node's
/// presence.
pub(crate) fn parting(rings: &Rings, gossip: &Gossip, own: Presence) -> Vec<NodeId> {
    let is_ready = |node: NodeId| {
        if node == gossip.own().node {
            return own == Presence::Parted;
        }
        let is_live = gossip.liveness(node).is_live();
        gossip.member(node).is_none_or(|member| !is_live || member.presence == Presence::Parted)
    };
    let nodes = rings.target().layout().intent().nodes.keys().copied();
    nodes.filter(|node| has_left_all_layouts(rings, *node) && !is_ready(*node)).collect()
}

/// Returns whether a node was told to leave, and no active layout lists it any more.
pub(crate) fn has_left_all_layouts(rings: &Rings, node: NodeId) -> bool {
    let role = rings.target().layout().intent().nodes.get(&node);
    !rings.lists(node) && role.is_some_and(|role| role.state == NodeState::Leaving)
}

/// The reason that a draining node gives to clients.
pub(crate) const DRAINING: &str = "the node is draining; use another node";
