//! The requests for the lists of one replica: its rows, or the entries of an index.
//!
//! Source: docs/design/queries.md.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ReplicaRequest, Summarize};
use crate::id::{KeyspaceId, Partition};
use crate::index::PeerLookup;

/// One part of a `ReplicaRequest::Batch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListRequest {
    /// As `ReplicaRequest::Scan`.
    Scan(Box<PeerScan>),
    /// As `ReplicaRequest::Lookup`, but with any number of partitions.
    Lookup(Box<PeerLookup>),
}

impl ListRequest {
    /// Returns the bytes of the query, or of the bounds, that the request carries.
    #[must_use]
    pub fn query_bytes(&self) -> usize {
        match self {
            Self::Scan(scan) => scan.query_bytes(),
            Self::Lookup(lookup) => lookup.query_bytes(),
        }
    }

    /// Returns about the most bytes of the request and its response.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        let response_bytes = match self {
            Self::Scan(scan) => scan.bytes_max as usize,
            Self::Lookup(lookup) => lookup.response_bytes_max(),
        };
        self.query_bytes() + response_bytes
    }
}

impl From<ListRequest> for ReplicaRequest {
    fn from(request: ListRequest) -> Self {
        match request {
            ListRequest::Scan(scan) => Self::Scan(scan),
            ListRequest::Lookup(lookup) => Self::Lookup(lookup),
        }
    }
}

impl ReplicaRequest {
    /// Returns the bytes of the queries, or of the bounds, that the request carries.
    #[must_use]
    pub fn query_bytes(&self) -> usize {
        if let Self::Scan(scan) = self {
            scan.query_bytes()
        } else if let Self::Lookup(lookup) = self {
            lookup.query_bytes()
        } else if let Self::Batch { lists, .. } = self {
            lists.iter().map(ListRequest::query_bytes).sum()
        } else {
            0
        }
    }
}

/// A request for rows of one partition, or for the summaries of several.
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
    /// List only the keys, also those of damaged rows. Each object is then empty, or one byte if
    /// its row is damaged.
    pub keys_only: bool,
    /// Most rows, including vacant ones.
    pub rows_max: u32,
    /// Approximate limit for the bytes of objects. At least one row is returned.
    pub bytes_max: u32,
    /// Only this key and greater ones. Needs a `collection` or `summarize`. Over several
    /// collections, the first rows beside the keys of each count as rows that do not match.
    #[serde(default)]
    pub from: Option<Bytes>,
    /// Only keys less than this one; see `from`.
    #[serde(default)]
    pub to: Option<Bytes>,
    /// What to send in place of `Rows`, if anything.
    #[serde(default)]
    pub summarize: Option<Summarize>,
    /// Only this collection and those below it.
    #[serde(default)]
    pub subtree: Option<Bytes>,
    /// The indexes of further partitions, whose rows are merged by collection and key. Needs
    /// `summarize`.
    pub further: Vec<u16>,
}

impl PeerScan {
    /// Returns all partitions.
    pub fn each_partition(&self) -> impl Iterator<Item = Partition> {
        let further = self.further.iter().map(|&index| Partition { index, ..self.partition });
        std::iter::once(self.partition).chain(further)
    }

    fn query_bytes(&self) -> usize {
        self.summarize.as_ref().map_or(0, Summarize::query_bytes)
    }
}
