//! Anti-entropy: requests between nodes that compare replicas, to make them equal.
//!
//! The rows of a partition are divided into `BUCKETS_COUNT` buckets. These are the leaves of a
//! Merkle tree with levels of 1, 16, 256 and 1,024 nodes. A node first requests the roots, then the children
//! of tree nodes that differ, then the keys of buckets that differ, then the objects that differ (`Get`, or
//! `Scan` if all of them do).
//! Units: hashes are the first 64 bits of what the tree has.
//! Source: Dynamo §4.7 (Merkle trees); docs/design/repair.md.

use serde::{Deserialize, Serialize};

use crate::address::Place;
use crate::healing::Amount;
use crate::id::Partition;
use crate::object::Digest;

/// A request that compares the rows of two replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairRequest {
    /// Return the roots of these partitions' trees, over everything synced when the request arrived. Response:
    /// `Roots`.
    Roots {
        /// At most `ROOTS_MAX`.
        partitions: Vec<Partition>,
    },
    /// Return the hashes of the children of some tree nodes of one level. Response: `Nodes`.
    Nodes {
        /// The partition.
        partition: Partition,
        /// The level; 0 is that of the root.
        level: u8,
        /// The tree nodes in ascending order; at most `NODES_MAX`.
        nodes: Vec<u16>,
    },
    /// Return keys and digests of the rows in these buckets. Response: `Keys`.
    Keys {
        /// The partition.
        partition: Partition,
        /// Ascending; at most `BUCKETS_MAX`.
        buckets: Vec<u16>,
        /// Return only rows that may have changed since the receiver's tree had this root, if it remembers
        /// when that was. All others were equal on both sides then.
        since: Option<u64>,
        /// Where the list begins.
        paging: KeyPaging,
    },
    /// Return the sizes of the receiver's partitions, for everything synced when the request arrived. Response:
    /// `Sizes`.
    Sizes,
}

/// How the keys of one bucket are listed. A client can choose keys so that millions of them are in the same bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyPaging {
    /// The response may end inside a bucket.
    FirstPage,
    /// The same, and the response begins after this row. The request names one bucket.
    After(Box<Place>),
}

impl RepairRequest {
    /// Returns the partitions that the request names.
    #[must_use]
    pub fn partitions(&self) -> &[Partition] {
        match self {
            Self::Roots { partitions } => partitions,
            Self::Nodes { partition, .. } | Self::Keys { partition, .. } => std::slice::from_ref(partition),
            Self::Sizes => &[],
        }
    }
}

/// The response to a `RepairRequest`, unless it is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairResponse {
    /// Roots in the order of the request; `None` if the receiver does not hold the partition, or is still
    /// catching up on it.
    Roots(Vec<Option<Root>>),
    /// Hashes of the children of each requested tree node, in order.
    Nodes(Vec<u64>),
    /// Readable rows with their digests, bucket by bucket, each in row order.
    Keys {
        /// Place and digest of each row.
        keys: Vec<(Place, Digest)>,
        /// The last bucket in this response. Later ones did not fit and must be requested again.
        through: u16,
        /// The last row that is listed, if further rows of the bucket `through` did not fit.
        cut_after: Option<Box<Place>>,
    },
    /// All partitions with data, with their sizes.
    Sizes(Vec<(Partition, Amount)>),
}

/// The root of a partition's tree, with the number of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// Hash of the root. Equal rows have equal hashes.
    pub hash: u64,
    /// Number of rows. A node with far fewer rows than the other side requests whole rows instead of
    /// comparing.
    pub rows: u64,
    /// Whether the replica has every write of the actors that ended by the horizon. A replica that is behind may take
    /// over from it (docs/design/tombstone-gc.md#taking-over).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
}

/// Returns the bucket of a place in its partition: the top bits of its row hash.
#[must_use]
pub fn bucket_of(place: &Place) -> u16 {
    let bucket = place.row_hash() >> (u64::BITS - u32::from(BUCKETS_COUNT).trailing_zeros());
    u16::try_from(bucket).expect("only ten bits are left")
}

/// Number of leaves of a partition's tree.
pub const BUCKETS_COUNT: u16 = 1_024;
/// Most roots in one request: all partitions of a replication class.
pub const ROOTS_MAX: usize = 256;
/// Most tree nodes in one request: a whole level.
pub const NODES_MAX: usize = 256;
/// Most buckets in one request.
pub const BUCKETS_MAX: usize = 1_024;
