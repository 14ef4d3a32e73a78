//! Connects the modules that work in the background with the store, with other nodes and with each
//! other.
//!
//! Shape: one file for each module. It passes inputs to the module, gives it a view of the node,
//! and performs its effects. Requests for data do not pass here.

mod decommission;
pub(super) mod directory_check;
pub(super) mod gc;
mod hinted_handoff;
pub(super) mod indexes;
pub(super) mod issuers;
pub(super) mod metadata;
pub(super) mod quotas;
mod rebalancing;
mod refilling;
pub(super) mod repair;
mod report;
mod set_aside;
mod store;
mod sweeping;

use shoal_storage::PersistId;

use self::metadata::MetadataCalls;
use self::rebalancing::PendingLists;
use super::peers::calls::CallNumbers;

/// The notes that lead responses of nodes and of the store back to the part that asked.
#[derive(Debug, Default)]
pub(super) struct Routing {
    pub(super) calls: CallNumbers,
    pub(super) metadata_calls: MetadataCalls,
    /// The pending write of the notes of the directory check.
    pub(super) notes_write: Option<PersistId>,
    /// The pending write of the record of tombstone GC.
    pub(super) record_write: Option<PersistId>,
    pub(super) lists: PendingLists,
}
