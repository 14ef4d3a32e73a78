//! Background work on the rows: expiry, tombstone garbage collection, row counts, and what repair
//! needs.

pub(crate) mod cuts;
pub(crate) mod dropped_keyspaces;
pub(crate) mod dropping;
pub(crate) mod gc;
pub(crate) mod repair;
pub(crate) mod row_counts;
pub(crate) mod scrubbing;
pub(crate) mod sweeping;
pub(crate) mod usage;
