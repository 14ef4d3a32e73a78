//! Connections for gossip: packets travel as datagrams, larger messages on a stream.
//!
//! Shape: each end sends a hello on the only stream, as between peers. Then both ends send
//! datagrams and `Gossip` frames at any time. The node that first has something to send opens the
//! connection. It ends after a silence of `IDLE_GOSSIP`, or together with this node's link to the
//! other one, so that no node waits for packets lost on a broken path. Requests use other
//! connections and cannot delay the response to a probe.
//! Source: docs/design/membership.md#gossip.
//! Invariants: the other end has shown the certificate of the node that it claims to be. Its events
//! take the priority channel, so the backpressure of requests does not delay them.

use std::cell::Cell;
use std::convert::Infallible;

use bytes::Bytes;
use quinn::Connection;
use shoal_core::node::{Input, Parcel};
use shoal_protocol::frame::{FrameKind, PEER_FRAME_BYTES_MAX};
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::PeerHello;
use tokio::io::{AsyncRead, AsyncWrite};

use super::datagrams::GossipSender;
use super::event::{Event, EventSender};
use super::frames::Frames;
use super::links::{PEER_HELLO_BYTES_MAX, decode, expect, run, send_frame};
use super::load::RemoteKind;
use super::outbox::{LinkEnd, Outbox};
use crate::tls::PeerIdentity;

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
    let sender = &sender.with_priority();
    let outbox = sender.open_outbox(RemoteKind::Peer);
    let id = outbox.id;
    let accepted_node = Cell::new(None);

    let conversation = async {
        let mut frames = Frames::new(receive, PEER_HELLO_BYTES_MAX);
        let hello = exchange_hellos(&mut frames, &outbox, &opened, sender).await?;
        let node = hello.member.node;
        PeerIdentity::of(connection).check_node(node).map_err(LinkEnd::Refused)?;

        outbox.send_gossip_with(GossipSender::new(node, connection.clone()));
        let is_incoming = matches!(opened, Opened::There);
        let verdict =
            sender.request(|verdict| Event::GossipUp { id, hello, is_incoming, verdict }).await?;
        verdict.map_err(LinkEnd::Refused)?;
        accepted_node.set(Some(node));

        // Both loops end only with an error.
        let (never, _) = tokio::try_join!(
            receive_packets(connection, node, sender),
            receive_messages(frames, node, sender)
        )?;
        Ok(never)
    };

    let end = run(&outbox, send, conversation).await;
    if let Some(node) = accepted_node.get() {
        // The send fails only if the node is stopping, which needs no handling.
        let _ = sender.send(Event::GossipGone { node, id }).await;
    }
    (accepted_node.get().is_some(), end)
}

/// Exchanges the hellos and returns that of the other end. If the other end has opened the
/// connection, the event loop sends this node's hello (`Command::AcceptGossip`).
async fn exchange_hellos(
    frames: &mut Frames<impl AsyncRead + Unpin>,
    outbox: &Outbox,
    opened: &Opened,
    sender: &EventSender,
) -> Result<PeerHello, LinkEnd> {
    let hello: PeerHello = match opened {
        Opened::Here(_) => {
            let own_hello = sender.request(|reply_to| Event::OwnHello { reply_to }).await?;
            send_frame(outbox, FrameKind::Hello, &own_hello)?;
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
