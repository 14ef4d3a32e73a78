//! Settings of a node, which are fixed when it starts.

use shoal_protocol::feature::Features;
use shoal_protocol::id::{Actor, ClusterId, LayoutId, NodeId};
use shoal_protocol::member::{Member, MemberCondition, Presence};
use shoal_protocol::object::Limits;
use shoal_storage::StoreBudget;

use crate::cluster::metadata::JoinMode;
use crate::gc::GcConfig;
use crate::repair::{HandoffLimits, RepairConfig};

/// The identity of a node and its settings.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub name: String,
    /// Empty if the node names no region.
    pub region: String,
    pub zone: String,
    /// The node's share of the data when it enters a layout, relative to other nodes.
    pub weight: u32,
    /// Addresses for other nodes, as `host:port`.
    pub advertise_peer: Vec<String>,
    /// Addresses for clients, as `host:port`.
    pub advertise_client: Vec<String>,
    pub version: String,
    /// Nodes that must be reached, this one included, before it proposes a first layout.
    pub expect: usize,
    /// The configured seed addresses. All of them must have responded, without a layout, before
    /// this node proposes one.
    pub seeds: Vec<String>,
    /// Whether the node may found a cluster alone. Only an operator can allow this.
    pub found_alone: bool,
    /// Whether an operator has said that the data directory was restored from a snapshot, and so
    /// may lack writes that it has acknowledged.
    pub from_snapshot: bool,
    /// What the node does about nodes that no layout lists.
    pub join: JoinMode,
    /// A random number that identifies this process.
    pub boot_nonce: u64,
    /// Returns the number of allocations of this process, if the host counts them. The status shows
    /// it.
    pub allocations: Option<fn() -> u64>,
    /// The path of the data directory, for messages to operators.
    pub data_dir: String,
    /// Whether files of this directory were set aside. The node then has a cluster, and must not
    /// found another one.
    pub has_set_aside: bool,
    /// The receive window for connections between nodes, if a small socket buffer limits it. The
    /// status warns of that when regions are far apart.
    pub small_window_bytes: Option<u32>,
    pub limits: NodeLimits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// Limits of objects, checked when a write is validated.
    pub objects: Limits,
    /// Most pending client requests, counting each item of a batch. Further requests get
    /// `overloaded`.
    pub requests_max: usize,
    /// Most bytes held for clients: requests, responses of replicas, and responses that clients
    /// have not read yet.
    pub client_bytes_max: usize,
    /// Most pending requests of other nodes to this node's replica. Further ones are refused as
    /// overloaded.
    pub replica_requests_max: usize,
    /// Memory of memtables and object cache.
    pub storage: StoreBudget,
    /// Limits of hints, and the rate at which pending handoffs are delivered.
    pub handoff: HandoffLimits,
    /// Intervals and rates of repair.
    pub repair: RepairConfig,
    pub tombstone_gc: GcConfig,
    /// Uncompressed size of a collection from which the status warns of it.
    pub collection_warning_bytes: usize,
    /// Time from which a request gets into the slow log.
    pub slow_request_ms: usize,
}

impl NodeConfig {
    /// Returns the node's description for gossip, with this store and these layouts.
    pub(super) fn member(&self, incarnation: Actor, layouts: Vec<LayoutId>) -> Member {
        Member {
            node: self.node,
            name: self.name.clone(),
            zone: self.zone.clone(),
            weight: self.weight,
            advertise_peer: self.advertise_peer.clone(),
            advertise_client: self.advertise_client.clone(),
            version: self.version.clone(),
            incarnation,
            boot_nonce: self.boot_nonce,
            layouts,
            presence: Presence::Stays,
            condition: MemberCondition::Incomplete,
            features: Features::OWN,
            region: self.region.clone(),
        }
    }
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self {
            objects: Limits::default(),
            requests_max: 10_000,
            client_bytes_max: 256 << 20,
            replica_requests_max: 50_000,
            storage: StoreBudget::default(),
            handoff: HandoffLimits::default(),
            repair: RepairConfig::default(),
            tombstone_gc: GcConfig::default(),
            // The size at which a rows file splits, which a single partition cannot do.
            collection_warning_bytes: 32 << 30,
            // Guess: far more than a healthy request takes within a region.
            slow_request_ms: 250,
        }
    }
}
