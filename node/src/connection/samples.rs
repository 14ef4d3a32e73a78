//! Values for the tests of the files that commands keep.

use bytes::Bytes;
use shoal_client::BoundOperation;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::client::SessionGrant;
use shoal_protocol::id::{Actor, KeyspaceId};

/// Returns the operation with the dot `n` of one session.
pub(crate) fn bound(n: u64) -> BoundOperation {
    BoundOperation {
        has_read: false,
        grant: SessionGrant { actor: Actor(1), mac: [0; 16], lag_days: 0 },
        place: Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() },
        dot: Dot { actor: Actor(1), n },
        delta: Bytes::from_static(b"delta"),
        contexts: Vec::new(),
        w: None,
        quorum: None,
        level: None,
        document_end: None,
    }
}
