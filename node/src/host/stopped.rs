//! The data directory of a node that is not running, for the command line to inspect.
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
