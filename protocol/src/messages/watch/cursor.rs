//! The content of a watch's cursor, and what a client can compute from it.
//!
//! Shape: a mark for each replica, tied to the place that is watched. A receipt can come before
//! these bytes; see `without_receipt`.
//! Source: docs/design/requests.md#watches.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Mark;
use crate::codec;
use crate::id::{Lsn, NodeId};
use crate::time::Day;

/// A cursor without its receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorContent {
    /// The version of this format.
    pub version: u8,
    /// A hash of what is watched.
    pub place_hash: u64,
    /// How far each replica has reported its changes.
    pub marks: BTreeMap<NodeId, ReplicaProgress>,
    /// The horizon at which a watch of a consistent keyspace was last up to date.
    #[serde(default, skip_serializing_if = "Day::is_none")]
    pub horizon: Day,
}

/// How far a replica has reported its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaProgress {
    /// The last change that it has reported.
    pub through: Mark,
    /// Whether the replica has reported all changes since the watch began, without a gap.
    pub is_whole: bool,
}

impl ReplicaProgress {
    /// Returns whether this mark is at or after `other`, in the same store.
    #[must_use]
    pub fn has_reached(&self, other: &Self) -> bool {
        self.through.store == other.through.store && self.through.lsn >= other.through.lsn
    }

    /// Moves the mark back, so that the change at `lsn` is reported again.
    pub fn stop_before(&mut self, lsn: Lsn) {
        self.through.lsn = self.through.lsn.min(Lsn(lsn.0.saturating_sub(1)));
    }
}

impl CursorContent {
    /// Decodes a cursor that has no receipt; `None` if it is damaged.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }

    /// Returns the bytes of the cursor.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(self).freeze()
    }

    /// Returns a cursor that has passed only the changes that both have passed.
    #[must_use]
    pub fn earlier_of(mut self, other: &Self) -> Self {
        self.marks.retain(|node, own| {
            // Marks of different stores cannot be compared. Without one, the replica counts as new.
            let theirs = other.marks.get(node);
            let Some(theirs) = theirs.filter(|theirs| theirs.through.store == own.through.store)
            else {
                return false;
            };
            own.through.lsn = own.through.lsn.min(theirs.through.lsn);
            own.is_whole &= theirs.is_whole;
            true
        });
        self.horizon = self.horizon.min(other.horizon);
        self
    }

    /// Returns the positions of the marks. From one response to the next, mostly only these change.
    #[must_use]
    pub fn lsns(&self) -> Vec<Lsn> {
        self.marks.values().map(|mark| mark.through.lsn).collect()
    }

    /// Returns the same cursor at other positions; `None` unless there is one for each mark.
    #[must_use]
    pub fn with_lsns(mut self, lsns: &[Lsn]) -> Option<Self> {
        if lsns.len() != self.marks.len() {
            return None;
        }
        for (mark, lsn) in self.marks.values_mut().zip(lsns) {
            mark.through.lsn = *lsn;
        }
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Actor;

    /// Returns a cursor with these nodes, their stores and their positions.
    fn cursor(marks: &[(u64, u64, u64)]) -> CursorContent {
        let mark = |&(node, store, lsn): &(u64, u64, u64)| {
            let through = Mark { store: Actor(store), lsn: Lsn(lsn) };
            (NodeId(node), ReplicaProgress { through, is_whole: true })
        };
        let marks = marks.iter().map(mark).collect();
        CursorContent { version: 1, place_hash: 0, marks, horizon: Day::NONE }
    }

    #[test]
    fn the_earlier_of_two_cursors_passes_no_change_that_one_of_them_has_not_passed() {
        let one = cursor(&[(1, 1, 5), (2, 2, 9), (3, 3, 7), (4, 4, 7)]);
        let other = cursor(&[(1, 1, 8), (2, 2, 6), (3, 30, 1), (5, 5, 7)]);
        assert_eq!(one.earlier_of(&other), cursor(&[(1, 1, 5), (2, 2, 6)]));
    }
}
