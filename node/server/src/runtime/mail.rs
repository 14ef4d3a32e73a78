//! The messages between the event loops of one node.
//!
//! Bound: inputs and effects belong to open requests, which the node's limits bound. Orders are
//! rare.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_core::node::{Effect, Input};
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Member;
use tokio::sync::mpsc;

use super::event_loop::StopStage;
use crate::connection::gossip::IncomingGossip;
use crate::peer::PeerContact;
use crate::quic::endpoint::Sides;

/// A message for one event loop.
pub(crate) enum Mail {
    /// An effect for one of the loop's connections or stores.
    Effect(Effect),
    /// An input for the loop's worker.
    Input(Input),
    Order(LoopOrder),
    /// A gossip connection that another loop has accepted. Only the first loop gossips.
    Gossip(Box<IncomingGossip>),
}

/// An order that every event loop must follow.
#[derive(Clone)]
pub(crate) enum LoopOrder {
    /// The graceful stop has reached this stage.
    Stage(StopStage),
    /// End at once.
    Abandon,
    /// Use another certificate for new connections.
    Renew(Arc<Sides>),
    /// Keep a link to this node.
    Learn { member: Arc<Member>, contact: Option<PeerContact> },
    /// Close the connections to the earlier processes of this node.
    Supersede { node: NodeId, boot_nonce: u64 },
    /// Close the gossip connections to this node, because its link has ended.
    Unlink(NodeId),
    /// End the connections of all clients; see `Effect::TimeJumped`.
    DismissClients,
    /// See `Control::Cut`. Each loop drops its `done` when it has followed the order.
    Cut { nodes: BTreeSet<NodeId>, done: mpsc::Sender<()> },
}
