//! The cursor of a watch: a mark for each replica, tied to the place that is watched.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Lsn, NodeId};
use shoal_protocol::watch::Mark;

pub(super) type Marks = BTreeMap<NodeId, ReplicaProgress>;

/// How far a replica has reported its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaProgress {
    pub(super) through: Mark,
    /// Whether the replica has reported all changes since the watch began, without a gap.
    pub(super) is_whole: bool,
}

impl ReplicaProgress {
    pub(super) fn stop_before(&mut self, lsn: Lsn) {
        self.through.lsn = self.through.lsn.min(Lsn(lsn.0.saturating_sub(1)));
    }
}

/// The client's position: it comes with each response and is sent back with the next request.
#[derive(Debug, Serialize, Deserialize)]
struct Cursor {
    version: u8,
    place_hash: u64,
    marks: Marks,
}

pub(super) fn encode(place_hash: u64, marks: Marks) -> Bytes {
    codec::encode(&Cursor { version: CURSOR_VERSION, place_hash, marks }).freeze()
}

/// Returns the marks of a client's cursor.
pub(super) fn decode(bytes: &Bytes, place_hash: u64) -> Result<Marks, RequestError> {
    let reason = match (bytes.len() <= CURSOR_BYTES_MAX).then(|| codec::decode::<Cursor>(bytes)) {
        Some(Ok(Cursor { version: CURSOR_VERSION, place_hash: found, marks })) if found == place_hash => {
            return Ok(marks);
        }
        Some(Ok(_)) => "the cursor is of another place or version",
        Some(Err(_)) | None => "the cursor is damaged",
    };
    Err(RequestError::BadRequest { reason: reason.into() })
}

/// Returns the number that ties a cursor to what is watched. The numbers of a keyspace's partitions differ in one byte
/// only, so that their cursors can be compressed together.
pub(super) fn place_hash(place: &Place, partition: Option<u16>) -> u64 {
    place.row_hash() ^ u64::from(partition.unwrap_or(0))
}

const CURSOR_VERSION: u8 = 1;
/// Space for marks of a hundred replicas, many more than a partition has.
const CURSOR_BYTES_MAX: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::Actor;

    use super::*;

    #[test]
    fn a_change_that_a_peer_reports_at_lsn_0_moves_the_mark_to_the_start() {
        let mut progress = ReplicaProgress { through: Mark { store: Actor(1), lsn: Lsn(5) }, is_whole: true };
        progress.stop_before(Lsn(0));
        assert_eq!(progress.through.lsn, Lsn(0));
    }
}
