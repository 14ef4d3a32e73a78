//! Re-exports for the commands that inspect a stopped node's data directory, because `cli` may not use `storage`.
//!
//! Shape: `DirectoryDisk` locks the directory, so that no node can start on it meanwhile. The other items
//! describe the files in it.

pub use super::disk::DirectoryDisk;
pub use crate::node::stored_digest_key;
pub use crate::storage::CellPlace;
pub use crate::storage::engine::cells::{directory, directory_name};
pub use crate::storage::engine::inspect::{IdentityReport, Inspection, StoppedStore, Verification};
pub use crate::storage::engine::log::{SegmentInfo, SegmentState};
pub use crate::storage::engine::{LogMode, OpenError};
