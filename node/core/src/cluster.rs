//! The shape of the cluster: its metadata, the placement of partitions, and rebalancing.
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
