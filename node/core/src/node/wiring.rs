//! Connects the modules that work in the background with the store, with other nodes and with each
//! other.
//!
//! There is one file for each module, and most have the same three parts:
//!
//! - `notify_*` passes an input to the module, and performs the effects that it returns.
//! - `run_*` does the same in a step of its own (see `step`).
//! - `view_of` builds the read-only view through which the module sees the rest of the node.
//!
//! Plain reads and writes do not pass here.

mod decommission;
mod diagnostics;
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

/// Remembers which module waits for which response of another node or of the store.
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
