//! Inputs of the member list, from the host.
//!
//! Invariant: the sender of a packet is read from the connection's certificate, never from the
//! packet.

use bytes::Bytes;
use shoal_protocol::id::NodeId;

use crate::member::Member;

/// An event that the host hands to the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The time of `next_deadline` has come.
    Tick,
    /// A datagram arrived.
    Packet {
        /// Sender, by its certificate.
        from: NodeId,
        bytes: Bytes,
    },
    /// A message arrived on a stream of its own.
    Message {
        /// Sender, by its certificate.
        from: NodeId,
        bytes: Bytes,
    },
    /// A member was met on an authenticated connection and described itself. A node joins this way,
    /// through any seed.
    Met(Member),
    /// A connection to this member was lost. The member is probed at once; nothing else changes.
    Lost(NodeId),
    /// The largest datagram that the path to a member takes; 1,100 bytes are assumed before this
    /// input.
    PacketSize { to: NodeId, bytes: usize },
    /// The description of this node changed: store, layouts or addresses. Its id never changes.
    Describe(Member),
    /// Leave gracefully. `LeaveSpread` follows when enough members were told.
    Leave,
    /// The member was removed from every layout: forget it, unless it is alive.
    Forget(NodeId),
}
