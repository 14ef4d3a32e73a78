//! Outputs of the member list, to the host and the node.
//!
//! Invariant: every change of a member's state or description is reported exactly once, in order.

use bytes::Bytes;
use shoal_protocol::id::NodeId;

/// What the host must send, or what the node must know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this datagram. It may be lost; the list does not wait for a response.
    Packet {
        to: NodeId,
        bytes: Bytes,
    },
    /// Send this message on a stream of its own. It may be lost too; the list does not wait for a
    /// response.
    Message {
        to: NodeId,
        bytes: Bytes,
    },
    /// A member is new or has a new description, which `member` returns. Comes before `Up`.
    Changed(NodeId),
    /// The member became alive.
    Up(NodeId),
    /// The member is suspected to be down. It can still refute that.
    Suspect(NodeId),
    /// The member became down.
    Down(NodeId),
    Left(NodeId),
    /// The member was removed from the list.
    Forgotten(NodeId),
    /// Another live process uses this node's id with another boot nonce, for example from a copied
    /// data directory.
    Cloned {
        /// Boot nonce of the other process. Each is reported once.
        boot_nonce: u64,
    },
    /// Enough members were told that this node leaves.
    LeaveSpread,
}
