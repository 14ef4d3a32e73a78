//! The sending end of a gossip connection: packets travel as datagrams, larger messages on a
//! stream.

use quinn::Connection;
use shoal_core::node::{Input, Parcel};
use shoal_protocol::frame::FrameKind;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerHello;

use super::event::Event;
use super::outbox::Outbox;

pub(super) struct GossipSender {
    to: NodeId,
    connection: Connection,
    /// The largest datagram size that the node was told.
    told_bytes: Option<usize>,
}

impl GossipSender {
    pub(super) const fn new(to: NodeId, connection: Connection) -> Self {
        Self { to, connection, told_bytes: None }
    }

    /// Responds to the hello, if the other end has opened the connection. Returns the event that
    /// tells the node how long datagrams can be.
    pub(super) fn accept(&mut self, outbox: &Outbox, welcome: Option<&PeerHello>) -> Option<Event> {
        if let Some(hello) = welcome {
            // A hello is far smaller than the limit of a frame.
            let _ = outbox.queue(FrameKind::Welcome, RequestId(0), hello);
        }
        self.changed_size()
    }

    /// Sends gossip, or drops it, which gossip tolerates. Returns an event if the largest size of
    /// datagrams has changed.
    pub(super) fn send(&mut self, outbox: &Outbox, parcel: Parcel) -> Option<Event> {
        match parcel {
            Parcel::Packet(bytes) => _ = self.connection.send_datagram(bytes),
            Parcel::Message(bytes) => _ = outbox.queue(FrameKind::Gossip, RequestId(0), &bytes),
        }
        self.changed_size()
    }

    /// The size grows and shrinks with the largest packet that the path allows.
    fn changed_size(&mut self) -> Option<Event> {
        let bytes = self.connection.max_datagram_size().unwrap_or(0);
        let has_changed = self.told_bytes.replace(bytes) != Some(bytes);
        has_changed.then_some(Event::Input(Input::PacketSize { to: self.to, bytes }))
    }
}
