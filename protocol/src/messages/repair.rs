//! Anti-entropy: requests between nodes that compare replicas, to make them equal.
//!
//! The rows of a partition form a Merkle tree of key ranges. A node first requests the roots, which
//! makes a *cut*: a snapshot that later requests read. It then sends the hashes of its own ranges,
//! level by level, and the peer names those of its ranges that are not among them. The last level
//! does the same for rows, and brings the objects. One such pass over a partition is a *walk*.
//! Units: hashes have 64 bits. A *position* is a row key without its partition.
//! Source: Dynamo §4.7 (Merkle trees); docs/design/repair.md#anti-entropy.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::healing::Amount;
use crate::id::Partition;

/// A request that compares the rows of two replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairRequest {
    /// Make a cut with everything that was synced when the request arrived, and return its roots.
    /// Response: `Roots`.
    Roots {
        /// At most `ROOTS_MAX`.
        partitions: Vec<Partition>,
    },
    /// Read a part of one level of a tree. Response: `Page`.
    Page(Box<PageRequest>),
    /// End the snapshot of a cut. Response: `PeerResponse::Same`.
    Release(CutId),
    /// Return the sizes of the receiver's partitions. Response: `Sizes`.
    Sizes {
        /// Whether to flush the memtables first. Otherwise their rows are left out.
        flushes: bool,
    },
}

impl RepairRequest {
    /// Returns the partitions that the request names.
    #[must_use]
    pub fn partitions(&self) -> &[Partition] {
        match self {
            Self::Roots { partitions } => partitions,
            Self::Page(request) => std::slice::from_ref(&request.partition),
            Self::Release(_) | Self::Sizes { .. } => &[],
        }
    }
}

/// A request for a part of one level of a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    /// The partition.
    pub partition: Partition,
    /// The snapshot to read. If it has ended, the receiver reads its present rows.
    pub cut: CutId,
    /// The cut with which the walk began. The receiver refuses with `NotSynced` if it has restarted
    /// since, or has lost rows of the partition.
    pub first_cut: CutId,
    /// 0 for rows, 1 for the smallest ranges.
    pub level: u8,
    /// Ascending, disjoint, and not empty.
    pub spans: Vec<KeySpan>,
    /// The sender's hashes in these spans, 8 bytes each. `None` asks for those of the receiver.
    pub have: Option<Bytes>,
    /// The page ends when this many bytes were read. It covers at least one range or row.
    pub bytes_max: u32,
}

/// Names a cut of one process. Later cuts have greater numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CutId(pub u64);

/// The positions `from..to` of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySpan {
    /// The first position; empty for the start of the partition.
    pub from: Bytes,
    /// The first position after the span; `None` for the end of the partition.
    pub to: Option<Bytes>,
}

impl KeySpan {
    /// A whole partition.
    pub const ALL: Self = Self { from: Bytes::new(), to: None };

    /// Returns the span that has only this position.
    #[must_use]
    pub fn only(position: &[u8]) -> Self {
        Self { from: Bytes::copy_from_slice(position), to: Some([position, &[0]].concat().into()) }
    }

    /// Returns whether a position lies in the span.
    #[must_use]
    pub fn contains(&self, position: &[u8]) -> bool {
        *self.from <= *position && self.ends_after(position)
    }

    /// Returns whether a position lies before the end of the span.
    #[must_use]
    pub fn ends_after(&self, position: &[u8]) -> bool {
        self.to.as_deref().is_none_or(|to| position < to)
    }

    /// Returns whether two spans share a position.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.ends_after(&other.from) && other.ends_after(&self.from)
    }

    /// Returns the positions that two spans share; `None` if there are none.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let to = self.to.iter().chain(&other.to).min().cloned();
        let shared = Self { from: Ord::max(&self.from, &other.from).clone(), to };
        shared.contains(&shared.from).then_some(shared)
    }
}

/// The response to a `RepairRequest`, unless it is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairResponse {
    /// A new cut.
    Roots(CutRoots),
    /// A part of one level.
    Page(Box<TreePage>),
    /// All partitions with rows, with the plain bytes of their keys and objects.
    Sizes(Vec<(Partition, Amount)>),
}

/// The roots of some partitions in one snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutRoots {
    /// The snapshot.
    pub cut: CutId,
    /// In the order of the request; `None` if the receiver does not hold the partition, or is still
    /// catching up on it.
    pub roots: Vec<Option<Root>>,
    /// Whether the receiver is still removing the tombstones of the present horizon.
    pub is_purging: bool,
}

/// The root of a partition's tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// Equal hashes mean equal rows. `None` if a range is damaged.
    pub hash: Option<u64>,
    /// The lowest level that has only one range.
    pub level: u8,
    /// Number of rows.
    pub rows: u64,
    /// Plain bytes of their keys and objects.
    pub bytes: u64,
    /// Whether the replica's node is walking this partition with any peer, or is about to with the
    /// requester.
    pub is_walking: bool,
    /// Whether the replica has yet to get this partition from other regions, by itself or through a
    /// neighbor.
    #[serde(default)]
    pub is_behind: bool,
}

/// The response to a `PageRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePage {
    /// What was found.
    pub content: PageContent,
    /// The first position that is not covered; `None` if all spans are.
    pub next: Option<Bytes>,
    /// Whether the page was read from the requested snapshot.
    pub is_of_cut: bool,
    /// Whether rows of the page may be missing, because a range is damaged.
    pub is_damaged: bool,
}

/// What a page has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PageContent {
    /// For a request without `have`.
    Hashes {
        /// 8 bytes for each row, or for each range that is not damaged.
        hashes: Bytes,
        /// On level 0, the row of each hash.
        positions: Vec<Bytes>,
    },
    /// The ranges that are not in `have`, ascending and clipped to the spans, each with the size of
    /// the whole range.
    Ranges(Vec<(KeySpan, Amount)>),
    /// The difference of the rows.
    Rows {
        /// The rows that are not in `have`, as `shoal_storage::unpack_rows` reads them.
        packed: Bytes,
        /// One bit for each hash in `have`, the lowest first: whether the receiver has found that
        /// row.
        matched: Bytes,
    },
}

/// Most roots in one request: all partitions of a replication class.
pub const ROOTS_MAX: usize = 256;
/// Greatest `bytes_max` of a request.
pub const TREE_PAGE_BYTES_MAX: u32 = 4 << 20;
/// Bytes with which each span of a level above 0 counts: finding it can take a read from the disk.
pub const SPAN_BYTES: usize = 2 << 10;
