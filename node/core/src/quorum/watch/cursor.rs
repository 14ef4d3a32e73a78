//! The cursor of a watch: a mark for each replica, tied to the place that is watched.
//!
//! The cursor of a watch that follows a shared poll also has a *receipt*, which names the rounds
//! whose rows the client has got. Each replica reports a write by itself, so without the receipt a
//! client could get the same state once for each replica.

use bytes::{Buf, BufMut, Bytes};

use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Day;
pub(super) use shoal_protocol::watch::ReplicaProgress;
use shoal_protocol::watch::{CursorContent, RECEIPT_BYTES, RECEIPT_TAG, without_receipt};

use super::shared::SharedPollId;

/// A `BTreeMap` would take the memory of eleven marks.
pub(super) type Marks = SortedMap<NodeId, ReplicaProgress>;

/// The client's position: it comes with each response and is sent back with the next request.
#[derive(Debug, Default)]
pub(super) struct WatchCursor {
    pub(super) marks: Marks,
    pub(super) receipt: Option<WatchReceipt>,
    /// The horizon at which a watch of a consistent keyspace was last up to date. It has seen all
    /// deletes that were purged by then.
    pub(super) horizon: Day,
}

/// Says that the client has got the rows of a range of rounds, and no others since.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchReceipt {
    pub(super) poll: SharedPollId,
    pub(super) after: u64,
    pub(super) through: u64,
}

impl WatchCursor {
    pub(super) fn encode(self, place_hash: u64) -> Bytes {
        let marks = self.marks.into_iter().collect();
        let marks = codec::encode(&CursorContent {
            version: CURSOR_VERSION,
            place_hash,
            marks,
            horizon: self.horizon,
        });
        let Some(WatchReceipt { poll, after, through }) = self.receipt else {
            return marks.freeze();
        };
        let mut bytes = Vec::with_capacity(RECEIPT_BYTES + marks.len());
        bytes.put_u8(RECEIPT_TAG);
        for number in [poll.0, after, through] {
            bytes.put_u64(number);
        }
        bytes.put_slice(&marks);
        bytes.into()
    }

    pub(super) fn decode(bytes: &Bytes, place_hash: u64) -> Result<Self, RequestError> {
        let rest = without_receipt(bytes);
        let receipt = (rest.len() < bytes.len()).then(|| {
            let mut numbers = &bytes[1..];
            WatchReceipt {
                poll: SharedPollId(numbers.get_u64()),
                after: numbers.get_u64(),
                through: numbers.get_u64(),
            }
        });
        let reason = match (rest.len() <= CURSOR_BYTES_MAX)
            .then(|| codec::decode::<CursorContent>(&rest))
        {
            Some(Ok(CursorContent {
                version: CURSOR_VERSION,
                place_hash: found,
                marks,
                horizon,
            })) if found == place_hash => {
                return Ok(Self { marks: marks.into_iter().collect(), receipt, horizon });
            }
            Some(Ok(_)) => "the cursor belongs to another watch or version; start again without it",
            Some(Err(_)) | None => "the cursor is damaged; start again without it",
        };
        Err(RequestError::BadRequest { reason: reason.into() })
    }

    /// Continues at `marks` in a shared poll.
    pub(super) fn move_to(&mut self, poll: SharedPollId, marks: Marks) {
        let receipt = self.receipt.filter(|receipt| receipt.poll == poll);
        self.marks = marks;
        self.receipt = receipt.or(Some(WatchReceipt { poll, after: 0, through: 0 }));
    }
}

/// Reads the cursor of a watch, and writes it again. For tests/fuzz.
pub fn rewrite_watch_cursor(bytes: &Bytes, place_hash: u64) -> Option<Bytes> {
    Some(WatchCursor::decode(bytes, place_hash).ok()?.encode(place_hash))
}

pub(super) fn lsns_sum(marks: &Marks) -> u64 {
    marks.values().map(|seen| seen.through.lsn.0).fold(0, u64::saturating_add)
}

/// Returns whether the replicas have had many writes between earlier marks and these. Their feeds
/// may soon drop the earlier ones.
pub(super) fn has_aged(earlier_lsns_sum: u64, marks: &Marks) -> bool {
    lsns_sum(marks).saturating_sub(earlier_lsns_sum) > AGING_LSNS
}

/// Writes at all replicas together after which a watch gets a new cursor. Guess: a tenth of what
/// the feeds of three replicas keep. With fewer, idle watches would respond more often; with more,
/// their marks would fall out of the feeds more easily.
const AGING_LSNS: u64 = 10_000;
/// Memory of one replica's mark. A client can invent hundreds of replicas.
pub(super) const MARK_BYTES: usize = 2 * size_of::<(NodeId, ReplicaProgress)>();
const CURSOR_VERSION: u8 = 1;
/// Space for marks of a hundred replicas, many more than a partition has.
const CURSOR_BYTES_MAX: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{Actor, Lsn};
    use shoal_protocol::watch::Mark;

    use super::*;

    #[test]
    fn a_change_that_a_peer_reports_at_lsn_0_moves_the_mark_to_the_start() {
        let mut progress =
            ReplicaProgress { through: Mark { store: Actor(1), lsn: Lsn(5) }, is_whole: true };
        progress.stop_before(Lsn(0));
        assert_eq!(progress.through.lsn, Lsn(0));
    }
}
