//! Closes a QUIC connection with the code that tells the other end why.

use quinn::{Connection, VarInt};
use shoal_protocol::frame::{CLOSE_DONE, CLOSE_SLOW_READER};
use tokio::time::timeout;
use tracing::info;

use super::links::GOODBYE_WITHIN;
use super::outbox::LinkEnd;
use crate::tls::PeerIdentity;

/// Closes a connection after its conversation has ended. After a goodbye, the other end gets some
/// time to read it and close first.
pub(crate) async fn close(connection: &Connection, end: &LinkEnd) {
    if matches!(end, LinkEnd::GoodbyeSent) {
        let _ = timeout(GOODBYE_WITHIN, connection.closed()).await;
    }
    match end {
        LinkEnd::SlowReader { .. } | LinkEnd::StalledReader { .. } => {
            // Clients could fill the log with such lines.
            if PeerIdentity::of(connection).belongs_to_a_node() {
                info!(to = %connection.remote_address(), %end, "connection ended");
            }
            connection.close(SLOW_READER, end.to_string().as_bytes());
        }
        LinkEnd::Closed
        | LinkEnd::Failed(_)
        | LinkEnd::Refused(_)
        | LinkEnd::RefusedByPeer(_)
        | LinkEnd::GoodbyeSent
        | LinkEnd::Dropped
        | LinkEnd::Untrusted(_)
        | LinkEnd::Stopping => connection.close(CLOSED, b""),
    }
}

pub(crate) const CLOSED: VarInt = VarInt::from_u32(CLOSE_DONE);
const SLOW_READER: VarInt = VarInt::from_u32(CLOSE_SLOW_READER);
