//! Requests to remove rows for good.

use shoal_protocol::id::Lsn;

use crate::key::Extent;

/// A request to remove rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DropRows {
    /// Repeated in the completion.
    pub id: DropId,
    pub extent: Extent,
    /// Removes only rows whose newest delta is at or below this lsn, and unreadable rows. The partition's
    /// change feed is cut off here.
    pub through: Lsn,
}

/// Identifies a `Drop` of one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DropId(pub u64);
