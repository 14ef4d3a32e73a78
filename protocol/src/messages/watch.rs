//! Watches of a key, a collection or a partition: requests of clients, and the requests between
//! nodes that they cause.
//!
//! Shape: every request gets one response. A client asks for changes after a cursor. The response
//! comes as soon as there is one, or without changes at the deadline; it contains the cursor for
//! the next request. So no node keeps state for a client, any node can respond to the next one, and
//! a slow client gets the newest state of each key instead of a queue.
//! Source: docs/design/requests.md#watches; Garage's K2V `PollRange`.

mod cursor;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::cursor::{CursorContent, ReplicaProgress};
use crate::address::Place;
use crate::client::Row;
use crate::id::{Actor, Lsn, Partition, ReplicationClass};
use crate::object::Digest;
use crate::time::Day;

/// Returns the changes of a place after a cursor. Response: `Changes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// A key, or its whole collection if the key is empty.
    pub place: Place,
    /// The cursor. `None` requests a cursor for the present, which is served at once.
    pub cursor: Option<Bytes>,
    /// Watch all keys of the keyspace in this partition, or the subtree of the collection in
    /// `place`, which has no key.
    #[serde(default)]
    pub partition: Option<u16>,
    /// Only this key and greater ones. The cursor also passes the changes of other keys, so a
    /// client that widens its range must read the added keys.
    #[serde(default)]
    pub from: Option<Bytes>,
    /// Only keys less than this one.
    #[serde(default)]
    pub to: Option<Bytes>,
}

impl Watch {
    /// Asks for all changes of a key or a collection after `cursor`.
    #[must_use]
    pub const fn new(place: Place, cursor: Option<Bytes>) -> Self {
        Self { place, cursor, partition: None, from: None, to: None }
    }
}

/// The response to `Watch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The newest state of each changed key; vacant if it was deleted. Empty if nothing changed
    /// before the deadline.
    pub rows: Vec<Row>,
    /// Cursor for the next request. `None`: the old cursor cannot be used any more, because its
    /// replicas are gone or have dropped the changes after it. Request a new cursor, and then read
    /// the current content.
    pub cursor: Option<Bytes>,
    /// As in `Got`, for each row.
    #[serde(default)]
    pub horizon: Day,
    /// Whether so many keys have changed, also outside of the watch's range, that the node may have
    /// left some to the next request.
    #[serde(default)]
    pub has_more: bool,
}

/// Returns a cursor without its *receipt*, by which a node leaves out the states that it has sent
/// before. A client that does not merge objects must drop the receipt if it may have got other
/// states since, from a listing or with a later cursor.
#[must_use]
pub fn without_receipt(cursor: &Bytes) -> Bytes {
    let has_receipt = cursor.len() >= RECEIPT_BYTES && cursor[0] == RECEIPT_TAG;
    cursor.slice(if has_receipt { RECEIPT_BYTES } else { 0 }..)
}

/// A request of a node to a replica, for a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchRequest {
    /// Return the keys of a place that changed after a mark. Response: `Changed`, as soon as there
    /// are any, or without keys after a while.
    Changes {
        /// A key, or its whole collection if the key is empty.
        place: Place,
        /// The mark. With `None`, or with the mark of another store, the response is `Changed` at
        /// once, with the current mark.
        after: Option<Mark>,
        /// Milliseconds to wait for a change. With 0, the response comes as soon as the feed was
        /// read.
        wait_ms: u32,
        /// The number by which `Cancel` names this request. Nodes number their requests from a
        /// random start.
        watch_number: u64,
    },
    /// Like `Changes`, for all keys of a keyspace in one partition.
    PartitionChanges {
        /// The keyspace, without a key. A collection restricts the request to its subtree.
        place: Place,
        /// The index of the partition.
        partition: u16,
        /// As in `Changes`.
        after: Option<Mark>,
        /// As in `Changes`.
        wait_ms: u32,
        /// As in `Changes`.
        watch_number: u64,
    },
    /// Stop waiting for changes. Neither this request nor the cancelled one gets a response.
    Cancel {
        /// The watched place.
        place: Place,
        /// The id of the `Changes` request.
        watch_number: u64,
        /// The partition, if the request was `PartitionChanges`.
        #[serde(default)]
        partition: Option<u16>,
    },
    /// Return an object and the position of its last change. Response: `Shown`.
    Show {
        /// The object.
        place: Place,
        /// The largest object to send; `None` for any.
        bytes_max: Option<u32>,
    },
}

impl WatchRequest {
    /// Returns the watched place.
    #[must_use]
    pub const fn place(&self) -> &Place {
        match self {
            Self::Changes { place, .. }
            | Self::PartitionChanges { place, .. }
            | Self::Cancel { place, .. }
            | Self::Show { place, .. } => place,
        }
    }

    /// Returns the partition, if the keyspace has this replication class.
    #[must_use]
    pub fn partition(&self, class: ReplicationClass) -> Partition {
        match self {
            Self::PartitionChanges { partition: index, .. }
            | Self::Cancel { partition: Some(index), .. } => Partition { class, index: *index },
            Self::Changes { place, .. }
            | Self::Cancel { place, partition: None, .. }
            | Self::Show { place, .. } => place.partition(class),
        }
    }

    /// Returns whether the replica responds only after a change, or after a while.
    #[must_use]
    pub const fn waits_for_changes(&self) -> bool {
        matches!(self, Self::Changes { .. } | Self::PartitionChanges { .. })
    }
}

/// The response to a `WatchRequest`, unless it is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchResponse {
    /// All changes between two marks, synced at the replica.
    Changed {
        /// The keys with their last changes.
        keys: Vec<(Bytes, Lsn)>,
        /// Mark for the next request.
        through: Mark,
        /// Whether changes after the requested mark may be missing.
        is_gap: bool,
        /// The collection of each key.
        collections: Vec<Bytes>,
        /// Whether the replica may know of further changes already.
        has_more: bool,
    },
    /// One object, synced at the replica.
    Shown(Box<ShownRow>),
}

/// What a replica has under a changed key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownRow {
    /// The collection of the key.
    pub collection: Bytes,
    /// The key.
    pub key: Bytes,
    /// Canonical bytes; vacant if there is no object. `None` if they are more than `bytes_max`.
    pub object: Option<Bytes>,
    /// The digest of these bytes.
    pub digest: Digest,
    /// Their number.
    pub bytes: u32,
    /// The object has all its changes up to this position.
    pub at: Mark,
}

/// A position in the change feeds of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The store.
    pub store: Actor,
    /// Last lsn that is included.
    pub lsn: Lsn,
}

/// The first byte of a cursor that begins with a receipt. MessagePack does not use it.
pub const RECEIPT_TAG: u8 = 0xc1;
/// The length of a receipt: the tag and three numbers.
pub const RECEIPT_BYTES: usize = 1 + 3 * size_of::<u64>();
