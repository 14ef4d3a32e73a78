//! Admission control for connections: their number and their CPU time.
//!
//! Admission control for the memory and the work of requests is in `shoal_core::admission`.

pub(crate) mod connection_limit;
pub(crate) mod slots;
pub(crate) mod time_shares;
