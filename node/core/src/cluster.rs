//! The shape of the cluster: which nodes belong to it, and which of them hold which data.
//!
//! A *layout* lists the nodes that are to hold data. Three modules work with it:
//!
//! - `metadata` stores the layouts, the keyspaces and the credentials, and keeps the copies of all
//!   nodes equal.
//! - `ring` computes from a layout which nodes hold each partition.
//! - `rebalancing` moves the data when the layout changes, and refills a node that has lost its
//!   disk.
//!
//! The other modules are independent of each other:
//!
//! - `directory_check` finds out whether this node was started on an old copy of its data.
//! - `set_aside` decides when a node gives up outdated or damaged files.
//! - `slow_nodes` finds out whether this node is much slower than its neighbors.
//! - `index_repair` decides when an index over several fields is complete.
//! - `quotas` limits the stored bytes of keyspaces and collections.
//! - `issuers` keeps the keys of login providers, and `groups` the rules for groups of users.
//!
//! Source: docs/design/layouts.md. Failure detection is in the crate `shoal_gossip`.

pub(crate) mod directory_check;
pub(crate) mod groups;
pub(crate) mod index_repair;
pub mod issuers;
pub mod metadata;
pub mod quotas;
pub(crate) mod rebalancing;
pub mod ring;
pub mod set_aside;
pub(crate) mod slow_nodes;
