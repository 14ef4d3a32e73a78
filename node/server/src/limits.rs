//! Admission control for connections: their number, their CPU time and their request rate.
//!
//! Admission control for the memory and the work of requests is in `shoal_core::admission`.

pub(crate) mod connection_limit;
pub(crate) mod rates;
pub(crate) mod slots;
pub(crate) mod time_shares;
