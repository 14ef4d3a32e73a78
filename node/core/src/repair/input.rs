//! The types by which `Repair` talks to the node: settings, inputs, the work that it requests, and
//! statistics.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, NodeId, Partition, ReplicationClass, RequestId};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::repair::TREE_PAGE_BYTES_MAX;
use shoal_protocol::time::{Day, Instant};
use shoal_storage::{Quarantine, RowKey, ScrubRequest, VerifyReport};

use super::heal::Holding;
use super::rate_limit::Moved;
use super::regions::RegionMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RepairConfig {
    /// Each partition is compared with every other holder once in this time. Milliseconds.
    pub anti_entropy_period_ms: usize,
    /// Each row is verified once in this time. Seconds.
    pub scrub_period_s: usize,
    /// Most bytes per second that anti-entropy may send and receive, together.
    pub bytes_per_s: usize,
    /// Most objects per second that anti-entropy may move.
    pub objects_per_s: usize,
    /// About the most ranges that an exchange repairs under one cut. Only tests change it.
    pub cut_ranges_max: usize,
    /// Most bytes that one page of a walk reads. Only tests change it.
    pub page_bytes_max: u32,
}

impl Default for RepairConfig {
    /// See docs/design/repair.md#anti-entropy, and docs/design/repair.md#the-rate-limit for the
    /// rates.
    fn default() -> Self {
        Self {
            anti_entropy_period_ms: 600_000,
            scrub_period_s: 7 * 24 * 3_600,
            bytes_per_s: 128 << 20,
            objects_per_s: 500_000,
            cut_ranges_max: 16_384,
            page_bytes_max: TREE_PAGE_BYTES_MAX,
        }
    }
}

/// The partitions and keyspaces that this node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldData {
    pub partitions: BTreeMap<Partition, Holding>,
    pub keyspaces: BTreeMap<ReplicationClass, BTreeSet<KeyspaceId>>,
    /// Those of the keyspaces that are consistent.
    pub consistent: BTreeSet<KeyspaceId>,
    pub regions: RegionMap,
}

#[derive(Debug)]
pub enum RepairInput {
    /// Time has passed `next_deadline`.
    Tick,
    /// The partitions that this node holds, or their other holders, have changed.
    Held(HeldData),
    /// From now on, anti-entropy and transfers may move this much in a second.
    Rate(Moved),
    /// A peer can be reached now.
    PeerUp(NodeId),
    /// A peer can no longer be reached.
    PeerDown(NodeId),
    /// The peers that handoff is delivering to. Anti-entropy with them waits, because it would find
    /// the same differences.
    ReceivingHandoff(BTreeSet<NodeId>),
    /// The partitions to pull, with the nodes to pull them from; this replaces the earlier set.
    /// `Pulled` reports each pair once. Pairs that were in the earlier set continue, or stay done.
    Wanted { pulls: BTreeSet<(Partition, NodeId)> },
    /// Some of the writes that were kept for `peer` are lost, so these partitions need anti-entropy
    /// with it soon.
    Lost { peer: NodeId, partitions: BTreeSet<Partition> },
    /// Run anti-entropy on these partitions with each peer soon.
    AntiEntropy(BTreeMap<NodeId, BTreeSet<Partition>>),
    /// Run anti-entropy on all partitions with all their other holders soon.
    FullAntiEntropy,
    /// Begin or continue an operator's request, with this id, to bring all other regions up to
    /// date. `Repair::unsynced_count` shows its progress.
    SyncRegions(u64),
    /// This node has lost rows of these partitions, so their walks must begin again.
    LostRows(BTreeSet<Partition>),
    /// End the running exchanges and restorations, and drop what they have read.
    Restart,
    /// The horizon has moved. This includes a `Restart`.
    Horizon(Day),
    /// The response to a `Request` or a `Heal`.
    Response { request_id: RequestId, response: PeerResponse },
    /// A `Request` or its response is still on its way.
    InProgress(RequestId),
    /// The rows of an `Ingest` are durable.
    Ingested { request_id: RequestId },
    /// These rows cannot be read.
    Damaged { keys: Vec<RowKey> },
    /// Rows may be missing in these ranges. This replaces the partition's earlier quarantine.
    Quarantined { partition: Partition, quarantine: Quarantine },
    /// The result of a `Verify`.
    Verified { partition: Partition, report: Box<VerifyReport> },
    /// The refill counts of every `Refill` so far are durable.
    Refilled,
    /// The store has failed, so requests to it may stay without a response.
    Failed,
}

/// Work that `Repair` requests. Each variant names the input that brings the result.
#[derive(Debug)]
pub enum RepairEffect {
    /// Ask a node, which can be this one. Result: `Response`, if the node responds.
    Request {
        to: NodeId,
        request_id: RequestId,
        /// When `Repair` stops waiting for the response.
        deadline: Instant,
        request: PeerRequest,
    },
    /// Write rows, in order, directly into the rows file of a partition. Result: `Ingested`, or a
    /// refusal as `Response`.
    Ingest {
        request_id: RequestId,
        /// Each row with its object in canonical bytes.
        rows: Vec<(RowKey, Bytes)>,
    },
    /// Replace a row that cannot be read by a whole object. Result: `Response`.
    Heal { request_id: RequestId, key: RowKey, object: Box<Object> },
    /// Verify the next rows of a partition. Result: `Verified`.
    Verify(ScrubRequest),
    /// Keep these bytes for `Repair::resume_scrub`.
    StoreScrubPosition(Bytes),
    /// End the quarantine of a partition, except for the spans in `rest`.
    Release { partition: Partition, rest: Quarantine },
    /// Raise the refill counts of these partitions durably, because they lost rows. Result:
    /// `Refilled`.
    Refill(BTreeSet<Partition>),
    /// A wanted pull is done: everything that `from` had synced when the pull was first wanted is
    /// durable here.
    Pulled { partition: Partition, from: NodeId },
    /// An anti-entropy exchange has ended, and the partition is equal here and at the peer.
    Equal { partition: Partition, with: NodeId },
    /// The peer has synced all rows of a partition that this node has given away.
    HandedOver { partition: Partition, with: NodeId },
    /// Tell `by` to run anti-entropy with `target`. Both are in another region, and `target` has
    /// just received writes that their region had missed.
    PassOn { partition: Partition, by: NodeId, target: NodeId },
    /// A wanted pull has failed because `from` could not provide the partition. It is tried again,
    /// with growing delays.
    NotPulled { partition: Partition, from: NodeId },
}

/// Statistics since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairMetrics {
    /// Exchanges that have ended.
    pub exchanges_count: u64,
    /// Bytes that this node's exchanges sent and received besides objects: hashes and the bounds of
    /// ranges.
    pub overhead_bytes: u64,
    /// Rows that were received, and written without the WAL.
    pub ingested: Moved,
    /// Rows that were received, and had nothing new.
    pub redundant: Moved,
    /// Amount of data that was read from other replicas to restore damaged rows.
    pub healed: Moved,
    /// Partitions verified.
    pub scrubbed_count: u64,
    /// Rows found damaged.
    pub damaged_count: u64,
    /// Damaged rows that were restored.
    pub healed_count: u64,
}
