//! The types by which hinted handoff talks to the node: its limits, the work that it requests from
//! the node, the results, and its statistics.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{Lsn, NodeId, Partition};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoffLimits {
    /// Most bytes of hints for one target.
    pub hint_bytes_per_target_max: usize,
    /// Most bytes of hints in total.
    pub hint_bytes_max: usize,
    /// Most bytes delivered per second.
    pub bytes_per_s: usize,
}

impl Default for HandoffLimits {
    fn default() -> Self {
        // Usually the disk is the limit. Far beyond this size, so many keys would share each size
        // estimate in `hints` that new keys would be refused as too large.
        Self {
            hint_bytes_per_target_max: 128 << 30,
            hint_bytes_max: 128 << 30,
            bytes_per_s: 64 << 20,
        }
    }
}

/// Names a job: the delivery of what one target missed of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(pub(crate) u64);

/// Names an object that was sent to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryId(pub(crate) u64);

/// Work that handoff requests. Each variant names the function that takes the result.
#[derive(Clone, Debug)]
pub enum HandoffEffect {
    /// Read a page of a partition's change feed. Result: `feed_read`.
    ReadFeed {
        job: JobId,
        partition: Partition,
        /// Return changes after this lsn.
        after: Lsn,
    },
    /// Read a page of hints. Result: `hints_read`.
    ReadHints {
        job: JobId,
        /// The node that the hints are for.
        target: NodeId,
        /// The hint partition to read.
        partition: Partition,
        /// Continue after this row.
        after: Option<(Bytes, Bytes)>,
    },
    /// Ask a node to merge an object, or to keep it for another node. Result: `given`.
    Give {
        id: DeliveryId,
        /// The receiver, which can be this node.
        to: NodeId,
        /// The node for which the receiver is to keep the object; `None` if the receiver is to
        /// merge it into its own data.
        hint_for: Option<NodeId>,
        row: HandoffRow,
    },
    /// Delete hints that were delivered. Result: `dropped`.
    DropHints {
        job: JobId,
        /// The node that the hints were for.
        target: NodeId,
        /// The hint partition.
        partition: Partition,
        /// Keep hints that were stored after this lsn.
        through: Lsn,
    },
    /// This node can no longer tell what `peer` has missed of the partition. The two need
    /// anti-entropy.
    Lost { peer: NodeId, partition: Partition },
}

/// An object, or a delta of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoffRow {
    pub place: Place,
    /// Canonical bytes.
    pub delta: Bytes,
}

/// A page of hints, with the nodes that are to receive them.
#[derive(Clone, Debug)]
pub struct HintsPage {
    /// The hints, without those of deleted keyspaces.
    pub rows: Vec<HandoffRow>,
    /// The receivers: the target itself, the partition's current holders, or a fallback that is to
    /// keep the hints.
    pub receivers: Vec<NodeId>,
    /// The target, if the receivers are to keep the hints for it; `None` if they are to merge them
    /// into their own data.
    pub hint_for: Option<NodeId>,
    /// The last row of this page, if more pages follow.
    pub next: Option<(Bytes, Bytes)>,
    /// Whether some hints cannot be read.
    pub is_damaged: bool,
    /// The store's last lsn when the page was requested. The job's pages contain every hint up to
    /// the lsn of its first page.
    pub at: Lsn,
}

/// How the delivery of an object ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The receiver has synced it.
    Taken,
    /// The keyspace was deleted, so the object is no longer needed.
    Void,
    /// The receiver may not have it.
    Failed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandoffMetrics {
    /// Hints that are not delivered yet.
    pub hints_pending: u64,
    /// Their size in bytes.
    pub hints_bytes: u64,
    /// Age of the oldest hint in seconds, counted from this process's start if the hint is older.
    pub hints_oldest_s: u64,
    /// Hints refused because a limit was reached.
    pub hints_refused: u64,
    /// Pairs of a partition and a target that may have missed changes.
    pub pending_handoffs: u64,
    /// Pending handoffs and hints that could no longer be read when they were to be delivered.
    pub pending_handoffs_lost: u64,
    /// Objects delivered.
    pub keys: u64,
    /// Bytes of the objects delivered.
    pub bytes: u64,
}
