//! Chooses the connection on which gossip goes to a node, and asks for one if there is none.
//!
//! Invariant: sending never waits. While a connection is being opened, up to `WAITING_COUNT_MAX`
//! messages for it are kept, and others are dropped.

use std::collections::{BTreeMap, VecDeque};

use shoal_core::node::Parcel;
use shoal_protocol::id::NodeId;

use crate::connection::command::{Command, OutboxId};
use crate::runtime::io_threads::Io;
use crate::runtime::network::NetworkCommand;

#[derive(Default)]
pub(super) struct GossipLinks {
    /// The connections to each node, the newest last. Both ends can open one at the same time.
    links: BTreeMap<NodeId, Vec<OutboxId>>,
    /// Messages for connections that are being opened.
    waiting: BTreeMap<NodeId, VecDeque<Parcel>>,
}

impl GossipLinks {
    /// Sends a message to a node.
    pub(super) fn send(&mut self, io: &mut Io, to: NodeId, parcel: Parcel) {
        if let Some(link) = self.links.get(&to).and_then(|links| links.last()) {
            return io.send(*link, Command::Gossip(parcel));
        }
        let waiting = self.waiting.entry(to).or_default();
        if waiting.is_empty() {
            io.broadcast(NetworkCommand::DialForGossip(to));
        }
        if waiting.len() == WAITING_COUNT_MAX {
            waiting.pop_front();
        }
        waiting.push_back(parcel);
    }

    /// Adds a connection, and sends the messages that waited.
    pub(super) fn add(&mut self, io: &mut Io, node: NodeId, link: OutboxId) {
        for parcel in self.waiting.remove(&node).into_iter().flatten() {
            io.send(link, Command::Gossip(parcel));
        }
        self.links.entry(node).or_default().push(link);
    }

    /// Removes a connection that has ended.
    pub(super) fn remove(&mut self, node: NodeId, ended: OutboxId) {
        if let Some(links) = self.links.get_mut(&node) {
            links.retain(|link| *link != ended);
            if links.is_empty() {
                self.links.remove(&node);
            }
        }
    }

    /// Drops the messages for a node to which no connection could be opened. The next message tries
    /// again.
    pub(super) fn give_up(&mut self, node: NodeId) {
        self.waiting.remove(&node);
    }

    /// Closes the connections to the selected nodes at once.
    pub(super) fn close(&mut self, io: &mut Io, is_selected: impl Fn(NodeId) -> bool) {
        for link in
            self.links.extract_if(.., |node, _| is_selected(*node)).flat_map(|(_, links)| links)
        {
            io.send(link, Command::Close);
        }
    }
}

/// Most messages that wait for one connection. Guess: some probes and acks. New ones replace the
/// oldest. With fewer, a slow handshake loses more gossip; more would mostly keep probes that have
/// timed out.
const WAITING_COUNT_MAX: usize = 16;
