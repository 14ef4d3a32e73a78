//! The network between the nodes. It can be cut without privileges.
//!
//! Shape: each node advertises the address of a relay to the other nodes (`advertise_peer`). So all packets between
//! two nodes pass a relay, which drops them while the link is cut. Clients connect to the nodes directly.
//! Invariant: a node sends from the address on which it listens. Relays recognize the sender by this address.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use tokio::net::UdpSocket;

/// The links between all nodes. A node is named by its index.
#[derive(Debug)]
pub(super) struct Links {
    /// The address under which the others reach each node.
    pub(super) relays: Vec<SocketAddr>,
    wires: Arc<Wires>,
}

#[derive(Debug)]
struct Wires {
    /// The addresses on which the nodes listen.
    nodes: Vec<SocketAddr>,
    /// The cut links, as pairs of sender and receiver.
    cut: Mutex<BTreeSet<(usize, usize)>>,
}

impl Links {
    /// Starts a relay for each of the nodes that listen on these addresses.
    pub(super) async fn between(nodes: Vec<SocketAddr>) -> io::Result<Self> {
        let wires = Arc::new(Wires { nodes, cut: Mutex::default() });
        let mut relays = Vec::new();
        for node in 0..wires.nodes.len() {
            let relay = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            relays.push(relay.local_addr()?);
            tokio::spawn(relay_to(node, Arc::new(relay), Arc::clone(&wires)));
        }
        Ok(Self { relays, wires })
    }

    /// Cuts these links, given as pairs of sender and receiver.
    pub(super) fn cut(&self, links: impl IntoIterator<Item = (usize, usize)>) {
        self.wires.cut.lock().unwrap().extend(links);
    }

    /// Ends all cuts.
    pub(super) fn heal(&self) {
        self.wires.cut.lock().unwrap().clear();
    }
}

impl Wires {
    fn pass(&self, from: usize, to: usize) -> bool {
        !self.cut.lock().unwrap().contains(&(from, to))
    }
}

/// Forwards packets to `node`. There is a socket for each sender, so that a response can be sent back to the right
/// one.
async fn relay_to(node: usize, relay: Arc<UdpSocket>, wires: Arc<Wires>) -> io::Result<()> {
    let mut senders = BTreeMap::new();
    let mut packet = vec![0; PACKET_BYTES_MAX];
    loop {
        // An error only means that an earlier packet found no process.
        let Ok((length, from)) = relay.recv_from(&mut packet).await else { continue };
        let Some(sender) = wires.nodes.iter().position(|address| *address == from) else { continue };
        if let Entry::Vacant(vacant) = senders.entry(sender) {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            socket.connect(wires.nodes[node]).await?;
            let socket = Arc::clone(vacant.insert(Arc::new(socket)));
            tokio::spawn(relay_back(node, sender, socket, Arc::clone(&relay), Arc::clone(&wires)));
        }
        if wires.pass(sender, node) {
            let _ = senders[&sender].send(&packet[..length]).await;
        }
    }
}

async fn relay_back(node: usize, sender: usize, socket: Arc<UdpSocket>, relay: Arc<UdpSocket>, wires: Arc<Wires>) {
    let mut packet = vec![0; PACKET_BYTES_MAX];
    loop {
        let Ok(length) = socket.recv(&mut packet).await else { continue };
        if wires.pass(node, sender) {
            let _ = relay.send_to(&packet[..length], wires.nodes[sender]).await;
        }
    }
}

/// Largest packet in UDP.
const PACKET_BYTES_MAX: usize = 65_507;
