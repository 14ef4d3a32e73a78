//! Connections for gossip: packets travel as datagrams, larger messages on a stream.
//!
//! Shape: each end sends a hello on the only stream, as between peers. Then both ends send
//! datagrams and `Gossip` frames at any time. The node that first has something to send opens the
//! connection. It ends after a silence of `IDLE_GOSSIP`, or together with this node's link to the
//! other one, so that no node waits for packets lost on a broken path. Requests use other
//! connections and cannot delay the response to a probe.
//! Source: docs/design/membership.md#gossip.
//! Invariants: the other end has shown the certificate of the node that it claims to be. Sending
//! never waits: while a connection is being opened, up to `WAITING_COUNT_MAX` messages for it are
//! kept, and others are dropped.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream};
use shoal_core::node::{Input, Parcel};
use shoal_protocol::frame::{FrameKind, PEER_FRAME_BYTES_MAX};
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerHello;
use tokio::io::{AsyncRead, AsyncWrite};

use super::closing::close;
use super::event::{Event, EventSender};
use super::links::{Frames, PEER_HELLO_BYTES_MAX, decode, expect, run, send_frame};
use super::load::RemoteKind;
use super::outbox::{LinkEnd, Outbox};
use crate::tls::PeerIdentity;

/// A gossip connection that another node has opened, with its stream.
pub(crate) struct IncomingGossip {
    pub(crate) connection: Connection,
    pub(crate) send: SendStream,
    pub(crate) receive: RecvStream,
}

/// A gossip connection on which both ends have sent their hello.
pub(crate) struct GossipLink {
    id: u64,
    /// Whether the other end has opened the connection, and therefore waits for this node's hello.
    is_incoming: bool,
    connection: Connection,
    outbox: Rc<Outbox>,
    /// The largest datagram size that the node was told.
    told_bytes: Cell<usize>,
}

#[derive(Default)]
pub(crate) struct GossipLinks {
    links: BTreeMap<NodeId, Vec<Rc<GossipLink>>>,
    /// Messages for connections that are being opened.
    waiting: BTreeMap<NodeId, VecDeque<Parcel>>,
}

/// The result of sending a message.
pub(crate) enum Sent {
    /// The message was sent, or dropped, which gossip tolerates.
    Gone,
    /// The same, and the largest size of datagrams to this node has changed to this value.
    Sized(usize),
    /// The message waits for a connection, which the caller must open.
    Unconnected,
}

impl GossipLinks {
    /// Sends a message to a node.
    pub(crate) fn send(&mut self, to: NodeId, parcel: Parcel) -> Sent {
        if let Some(link) = self.links.get(&to).and_then(|links| links.last()) {
            return link.send(parcel);
        }
        let is_opening = self.waiting.contains_key(&to);
        let waiting = self.waiting.entry(to).or_default();
        if waiting.len() == WAITING_COUNT_MAX {
            waiting.pop_front();
        }
        waiting.push_back(parcel);
        if is_opening { Sent::Gone } else { Sent::Unconnected }
    }

    /// Adds a connection: responds to the hello if the other end has opened it, and sends the
    /// messages that waited. Returns the largest datagram size.
    pub(crate) fn add(&mut self, node: NodeId, own: &PeerHello, link: Rc<GossipLink>) -> usize {
        if link.is_incoming {
            // A hello is far smaller than the limit of a frame.
            let _ = link.outbox.queue(FrameKind::Welcome, RequestId(0), own);
        }
        for parcel in self.waiting.remove(&node).into_iter().flatten() {
            link.send(parcel);
        }
        let bytes = link.datagram_bytes_max();
        link.told_bytes.set(bytes);
        self.links.entry(node).or_default().push(link);
        bytes
    }

    /// Removes a connection that has ended.
    pub(crate) fn remove(&mut self, node: NodeId, id: u64) {
        if let Some(links) = self.links.get_mut(&node) {
            links.retain(|link| link.id != id);
            if links.is_empty() {
                self.links.remove(&node);
            }
        }
    }

    /// Drops the messages for a node to which no connection could be opened. The next message tries
    /// again.
    pub(crate) fn give_up(&mut self, node: NodeId) {
        self.waiting.remove(&node);
    }

    /// Closes all connections to these nodes at once.
    pub(crate) fn cut(&mut self, nodes: &BTreeSet<NodeId>) {
        for link in nodes.iter().filter_map(|node| self.links.remove(node)).flatten() {
            link.outbox.kill();
        }
    }

    pub(crate) fn end_all(&mut self) {
        let nodes = self.links.keys().copied().collect();
        self.cut(&nodes);
    }
}

impl GossipLink {
    fn send(&self, parcel: Parcel) -> Sent {
        match parcel {
            // A lost datagram needs no handling, but the node is told below how long datagrams can
            // be.
            Parcel::Packet(bytes) => drop(self.connection.send_datagram(bytes)),
            Parcel::Message(bytes) => {
                _ = self.outbox.queue(FrameKind::Gossip, RequestId(0), &bytes);
            }
        }
        let bytes_max = self.datagram_bytes_max();
        if self.told_bytes.replace(bytes_max) == bytes_max {
            Sent::Gone
        } else {
            Sent::Sized(bytes_max)
        }
    }

    /// Returns the largest datagram size. It grows and shrinks with the largest packet that the
    /// path allows.
    fn datagram_bytes_max(&self) -> usize {
        self.connection.max_datagram_size().unwrap_or(0)
    }
}

/// The end that has opened a connection.
pub(crate) enum Opened {
    /// This node, to gossip with that one.
    Here(NodeId),
    /// The other end.
    There,
}

/// Exchanges gossip on a connection until it ends. Returns whether the hellos succeeded.
pub(crate) async fn gossip(
    connection: &Connection,
    send: impl AsyncWrite + Unpin,
    receive: impl AsyncRead + Unpin,
    opened: Opened,
    sender: &EventSender,
) -> (bool, LinkEnd) {
    let outbox = sender.outbox(RemoteKind::Peer);
    let id = sender.next_id();
    let met = Cell::new(None);

    let conversation = async {
        let mut frames = Frames::new(receive, PEER_HELLO_BYTES_MAX);
        let hello = exchange_hellos(&mut frames, &outbox, &opened, sender).await?;
        let node = hello.member.node;
        PeerIdentity::of(connection).check_node(node).map_err(LinkEnd::Refused)?;

        let link = GossipLink {
            id,
            is_incoming: matches!(opened, Opened::There),
            connection: connection.clone(),
            outbox: Rc::clone(&outbox),
            told_bytes: Cell::default(),
        };
        let verdict = sender
            .request(|verdict| Event::GossipUp { hello, link: Rc::new(link), verdict })
            .await?;
        verdict.map_err(LinkEnd::Refused)?;
        met.set(Some(node));
        let (never, _) = tokio::try_join!(
            receive_packets(connection, node, sender),
            receive_messages(frames, node, sender)
        )?;
        Ok(never)
    };

    let end = run(&outbox, send, conversation).await;
    if let Some(node) = met.get() {
        // The send fails only if the node is stopping, which needs no handling.
        let _ = sender.send(Event::GossipGone { node, id }).await;
    }
    (met.get().is_some(), end)
}

/// Exchanges gossip on a connection that another event loop has accepted, until it ends.
pub(crate) async fn take_over(incoming: Box<IncomingGossip>, sender: EventSender) {
    let IncomingGossip { connection, send, receive } = *incoming;
    let (_, end) = gossip(&connection, send, receive, Opened::There, &sender).await;
    close(&connection, &end).await;
}

/// Exchanges the hellos and returns that of the other end. If the other end has opened the
/// connection, the event loop sends this node's hello (`GossipLinks::add`).
async fn exchange_hellos(
    frames: &mut Frames<impl AsyncRead + Unpin>,
    outbox: &Outbox,
    opened: &Opened,
    sender: &EventSender,
) -> Result<PeerHello, LinkEnd> {
    let hello: PeerHello = match opened {
        Opened::Here(_) => {
            send_frame(
                outbox,
                FrameKind::Hello,
                &sender.request(|reply_to| Event::OwnHello { reply_to }).await?,
            )?;
            frames.first(FrameKind::Welcome).await?
        }
        Opened::There => frames.first(FrameKind::Hello).await?,
    };
    frames.allow(PEER_FRAME_BYTES_MAX);
    match opened {
        // The address belongs to another node now.
        Opened::Here(node) if *node != hello.member.node => Err(LinkEnd::Closed),
        Opened::Here(_) | Opened::There => Ok(hello),
    }
}

async fn receive_packets(
    connection: &Connection,
    from: NodeId,
    sender: &EventSender,
) -> Result<Infallible, LinkEnd> {
    loop {
        let bytes =
            connection.read_datagram().await.map_err(|error| LinkEnd::Failed(error.into()))?;
        sender.send(Event::Input(Input::Gossip { from, parcel: Parcel::Packet(bytes) })).await?;
    }
}

async fn receive_messages(
    mut frames: Frames<impl AsyncRead + Unpin>,
    from: NodeId,
    sender: &EventSender,
) -> Result<Infallible, LinkEnd> {
    loop {
        let frame = frames.next().await?;
        expect(&frame, FrameKind::Gossip)?;
        let bytes: Bytes = decode(&frame)?;
        sender.send(Event::Input(Input::Gossip { from, parcel: Parcel::Message(bytes) })).await?;
    }
}

/// Most messages that wait for one connection. Guess: some probes and acks. New ones replace the
/// oldest.
const WAITING_COUNT_MAX: usize = 16;
