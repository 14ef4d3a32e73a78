//! The orders of the program that runs the node.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_core::node::Input;
use shoal_protocol::client::Status;
use shoal_protocol::id::NodeId;
use tokio::sync::{mpsc, oneshot};

use super::{EventLoop, StopStage};
use crate::connection::command::Command;
use crate::quic::endpoint::QuicConfigs;
use crate::runtime::network::NetworkCommand;

/// Orders from the program that runs the server.
pub(crate) enum Control {
    /// Respond to the open requests, say goodbye, and stop.
    Stop,
    /// Use another certificate for new connections.
    Renew(Arc<QuicConfigs>),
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

impl EventLoop {
    pub(super) fn handle_control(&mut self, control: Control) {
        match control {
            Control::Stop if !self.web.lame_duck.has_begun() => self.begin_stop(),
            // A stopping node accepts no new connections, so the certificate does not matter.
            Control::Renew(configs) if self.stage == StopStage::Serving => {
                self.io.broadcast(NetworkCommand::Renew(configs))
            }
            Control::Stop | Control::Renew(_) => {}
            Control::Status { reply_to } => _ = reply_to.send(self.status()),
            Control::AwaitServing { serves } => self.serving_waiters.push(serves),
            Control::AntiEntropy => self.handle(Input::AntiEntropy),
            Control::Cut { nodes, done } => {
                self.cut_off(nodes);
                self.io.broadcast(NetworkCommand::Confirm(done));
            }
        }
    }

    /// Responds to the callers that wait for the node to serve, if it does.
    pub(super) fn tell_if_serving(&mut self) {
        if !self.serving_waiters.is_empty() && self.node.status(self.now.instant).serving.is_ok() {
            for serves in self.serving_waiters.drain(..) {
                _ = serves.send(());
            }
        }
    }

    /// Closes the connections to these nodes, and allows those to all others again.
    fn cut_off(&mut self, nodes: BTreeSet<NodeId>) {
        for link in self.connections.links().filter(|link| nodes.contains(&link.node)) {
            self.io.send(link.id, Command::Close);
        }
        self.gossip_links.close(&mut self.io, |node| nodes.contains(&node));
        self.cut = nodes;
        self.io.broadcast(NetworkCommand::Redial);
    }
}
