//! The request for the rows of one replica, and the summaries that can stand for their objects.
//!
//! Source: docs/design/queries.md#listing-keys.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::conditional::Standing;
use crate::id::{KeyspaceId, Partition};
use crate::object::{Conflict, Digest, Object};
use crate::time::WallTime;

/// A request for rows of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerScan {
    /// The partition.
    pub partition: Partition,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// One collection; `None` for all.
    pub collection: Option<Bytes>,
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// Only rows after this (collection, key) in scan order.
    pub after: Option<(Bytes, Bytes)>,
    /// Descending order.
    pub reverse: bool,
    /// List only the keys, also those of damaged rows. Each object is then empty, or one byte if its row is damaged.
    pub keys_only: bool,
    /// Most rows, including vacant ones.
    pub rows_max: u32,
    /// Approximate limit for the bytes of objects. At least one row is returned.
    pub bytes_max: u32,
    /// Only this key and greater ones. Needs a `collection`.
    #[serde(default)]
    pub from: Option<Bytes>,
    /// Only keys less than this one. Needs a `collection`.
    #[serde(default)]
    pub to: Option<Bytes>,
    /// When to respond with `Summaries`; `None` for never.
    #[serde(default)]
    pub summarize: Option<Summarize>,
}

/// Asks for the summaries of rows instead of their objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summarize {
    /// Rows that have at most this many bytes together are sent whole.
    pub above_bytes: u32,
    /// The keyspace's setting.
    pub conflict: Conflict,
    /// See `KeyspaceKind::has_votes`.
    pub has_votes: bool,
    /// The sender's time. It decides what has expired, so that a replica with a fast clock hides nothing.
    pub wall: WallTime,
}

impl Summarize {
    /// Returns whether a read can show content if a quorum has these canonical bytes. In a consistent keyspace, a deletion
    /// counts only if it is a vote.
    #[must_use]
    pub fn may_be_live(&self, object: &Bytes) -> bool {
        let is_vote = || Object::context_in(object).is_ok_and(|context| Standing::of(&context).is_vote());
        Object::is_absent_in(object, self.conflict, self.wall) == Ok(false) || (self.has_votes && !is_vote())
    }
}

/// What a listing of keys needs of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSummary {
    /// Equal for equal objects.
    pub digest: Digest,
    /// The length of the canonical bytes.
    pub bytes: u32,
    /// See `Summarize::may_be_live`.
    pub may_be_live: bool,
}
