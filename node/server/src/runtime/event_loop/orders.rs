//! The orders of the program that runs the node, and those that concern all event loops.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;

use shoal_core::node::Input;
use shoal_protocol::client::Status;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Member;
use tokio::sync::{mpsc, oneshot};

use super::{EventLoop, StopStage};
use crate::peer::PeerContact;
use crate::quic::endpoint::{self, Sides};
use crate::runtime::mail::{LoopOrder, Mail};

/// Orders from the program that runs the server.
pub(crate) enum Control {
    /// Respond to the open requests, say goodbye, and stop.
    Stop,
    /// Use another certificate for new connections.
    Renew(Arc<Sides>),
    /// Return the node's status.
    Status { reply_to: oneshot::Sender<Status> },
    /// Respond when the node serves data.
    AwaitServing { serves: oneshot::Sender<()> },
    /// Compare all partitions with their other holders now.
    AntiEntropy,
    /// Close the connections to these nodes and allow no new ones. All other nodes can connect
    /// again. For tests.
    Cut {
        nodes: BTreeSet<NodeId>,
        /// Dropped when no more bytes are sent to these nodes.
        done: mpsc::Sender<()>,
    },
}

/// Waits for the program's next order; for ever in a loop that takes none.
pub(super) async fn next_control(
    controls: Option<&mut mpsc::Receiver<Control>>,
) -> Option<Control> {
    match controls {
        Some(controls) => controls.recv().await,
        None => pending().await,
    }
}

impl EventLoop<'_> {
    pub(super) fn handle_control(&mut self, control: Control) {
        match control {
            Control::Stop if !self.common.web.lame_duck.has_begun() => self.begin_stop(),
            // A stopping node accepts no new connections, so the certificate does not matter.
            Control::Renew(sides) if self.stage == StopStage::Serving => {
                self.order(LoopOrder::Renew(sides))
            }
            Control::Stop | Control::Renew(_) => {}
            Control::Status { reply_to } => _ = reply_to.send(self.status()),
            Control::AwaitServing { serves } => self.awaiting.push(serves),
            Control::AntiEntropy => self.node.handle(Input::AntiEntropy),
            Control::Cut { nodes, done } => self.order(LoopOrder::Cut { nodes, done }),
        }
    }

    /// Responds to the callers that wait for the node to serve, if it does.
    pub(super) fn tell_if_serving(&mut self) {
        if !self.awaiting.is_empty()
            && self.node.whole(|node, now, _| node.status(now.instant)).serving.is_ok()
        {
            for serves in self.awaiting.drain(..) {
                _ = serves.send(());
            }
        }
    }

    /// Lets every loop keep a link to a node.
    pub(super) fn learn(&mut self, member: Member, contact: Option<PeerContact>) {
        self.order(LoopOrder::Learn { member: Arc::new(member), contact });
    }

    /// Gives an order to all loops. This one follows it at once.
    pub(super) fn order(&mut self, order: LoopOrder) {
        self.node.tell_others(|| Mail::Order(order.clone()));
        self.follow(order);
    }

    pub(super) fn follow(&mut self, order: LoopOrder) {
        match order {
            LoopOrder::Stage(stage) => self.enter(stage),
            LoopOrder::Abandon => self.is_abandoned = true,
            LoopOrder::Renew(sides) => {
                endpoint::renew(&self.endpoint, &sides);
                self.peers.renew(sides.dialer.clone());
            }
            LoopOrder::Learn { member, contact } => self.peers.learn(&member, contact),
            LoopOrder::Supersede { node, boot_nonce } => {
                self.connections.supersede(node, boot_nonce)
            }
            LoopOrder::Unlink(node) => self.gossip_links.cut(&BTreeSet::from([node])),
            LoopOrder::DismissClients => {
                let reason = "the node's time has changed: connect again".to_owned();
                self.connections.dismiss_clients(&RequestError::NotServing { reason });
            }
            LoopOrder::Cut { nodes, done } => {
                self.connections.cut(&nodes);
                self.gossip_links.cut(&nodes);
                self.cut = nodes;
                self.peers.wake();
                drop(done);
            }
        }
    }
}
