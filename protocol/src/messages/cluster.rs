//! Requests of operators about the whole cluster: its layout, data movement, and progress.
//!
//! Sources: docs/design/layouts.md#publishing-a-layout,
//! docs/runbooks/growing.md#changing-the-layout.
//! Units: partitions are counted once for each of their holders.

use serde::{Deserialize, Serialize};

use crate::id::{LayoutId, NodeId, ReplicationClass};
use crate::layout::NodeRole;
use crate::region::Area;

/// A change of the layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutChange {
    /// Change the role of a node, now or with the next `Commit`.
    Set {
        /// The node. If no layout has it, the node that handles this request must know it.
        node: NodeId,
        /// The changes.
        role: RoleChange,
        /// Whether to wait for `Commit`.
        staged: bool,
    },
    /// Publish all staged changes.
    Commit,
    /// Remove a node that will not return. Other nodes copy its data from the remaining holders.
    Remove {
        /// The node.
        node: NodeId,
        /// Remove it even if acknowledged writes may be lost. Then the rebalancing does not wait
        /// for nodes that cannot be reached.
        accept_data_loss: bool,
    },
    /// Go on without what only lost disks had, after most replicas of a partition have lost their
    /// data. Committed writes of consistent keyspaces can be rolled back. `layout_refused` if the
    /// node knows of no such loss.
    AcceptDataLoss,
    /// Replace the settings of the area with this name. Its keyspaces move to the new regions.
    SetArea(Area),
    /// Put all nodes that have no region into this one.
    NameRegion(String),
    /// Take a region out of all areas, and let its nodes leave.
    RemoveRegion {
        /// The region.
        region: String,
        /// The region is lost: do not wait for its nodes, and give up the writes that only they
        /// have.
        accept_data_loss: bool,
    },
}

/// Changes of a node's role; `None` leaves a setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleChange {
    /// The new zone.
    pub zone: Option<String>,
    /// The new weight.
    pub weight: Option<u32>,
    /// Whether the node should give up its data.
    pub leaving: Option<bool>,
}

/// The layouts, as the responding node knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layouts {
    /// The active layouts, the target first. There are several during a rebalancing.
    pub active: Vec<LayoutId>,
    /// Every node in the target or staged, in id order.
    pub nodes: Vec<LayoutNode>,
    /// Data that a commit of the staged changes would move, or that the current rebalancing moves,
    /// by replication class.
    pub moves: Vec<ClassMoves>,
    /// What the older layouts wait for.
    pub waits: Vec<LayoutWait>,
    /// Partitions that the responding node still has to pull, and the total of this rebalancing.
    pub pulls: (u64, u64),
    /// Nodes that gave up their data and still hand over hints. They must not be stopped yet.
    pub parting: Vec<NodeId>,
    /// The areas that are in use; none if no region is named.
    #[serde(default)]
    pub areas: Vec<Area>,
}

/// The current and the staged role of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutNode {
    /// The node.
    pub node: NodeId,
    /// The name, if known.
    pub name: String,
    /// The role in the target layout.
    pub role: Option<NodeRole>,
    /// Whether the node has finished leaving, or was removed and its data has moved.
    pub has_left: bool,
    /// The staged role.
    pub staged: Option<NodeRole>,
    /// Number of partitions of all replication classes that the node holds under the oldest active
    /// layout, and number after a commit of all staged changes.
    pub partitions: (u32, u32),
    /// Size of these partitions in bytes, if requested.
    pub bytes: Option<(u64, u64)>,
    /// Partitions missing to the share that the node's weight would give it, because there are too
    /// few other nodes for the other copies.
    pub unusable: u32,
}

/// Data movement in one replication class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassMoves {
    /// The replication class.
    pub class: ReplicationClass,
    /// Copies of partitions that move to another node.
    pub partitions: u32,
    /// Size of these copies in bytes, if requested.
    pub bytes: Option<u64>,
}

/// What an older layout waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutWait {
    /// The older layout.
    pub layout: LayoutId,
    /// Its members that may not know the target yet.
    pub unfenced: Vec<NodeId>,
    /// Members of the target that have not reported yet that they have all their data.
    pub unsynced: Vec<NodeId>,
}
