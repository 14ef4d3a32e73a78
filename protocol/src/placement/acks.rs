//! Acknowledgements of writes, and the stores that they name.

use serde::{Deserialize, Serialize};

use crate::id::{Actor, Lsn, NodeId, RefillCount};
use crate::layout::StoreMark;

/// An acknowledgement. It says which store has the data, and which other holders of the partition
/// have new stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// Store of the responding replica that has the data.
    pub store: StoreGeneration,
    /// Position in the store's change feed: the delta is there at this lsn or later.
    pub lsn: Lsn,
    /// The newest store generation that this replica knows of each other holder of the partition,
    /// at the time of the response. A missing holder still has its first store.
    pub known: Vec<(NodeId, StoreGeneration)>,
}

/// An acknowledgement that a relay passes on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayedAck {
    /// The node that has stored the write.
    pub node: NodeId,
    /// The primary for which it keeps a hint, if it is a fallback.
    pub kept_for: Option<NodeId>,
    /// Its acknowledgement.
    pub applied: Applied,
}

/// The store with which a node holds a partition, and how often that store had to be refilled. The
/// greater of two store generations of a node is the later one. Data that was acknowledged under an
/// earlier one may be gone (docs/design/data-model.md#actors).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreGeneration {
    /// Number of stores that the node announced after the one in its first layout, as the cluster
    /// metadata counts them.
    pub generation: u64,
    /// The store's incarnation. It orders two stores that were announced independently, as in the
    /// cluster metadata.
    pub incarnation: Actor,
    /// How often the store lost all or a part of the partition, or gave it up, and got it back.
    pub refill: RefillCount,
}

impl StoreGeneration {
    /// Returns the store without the refill count.
    #[must_use]
    pub const fn mark(&self) -> StoreMark {
        StoreMark { generation: self.generation, incarnation: self.incarnation }
    }
}
