//! Write backpressure: delays or refuses writes while memtables, the write-ahead log or the disk are nearly full.
//!
//! Source: docs/design/requests.md#overload.

pub(crate) mod amplification;
pub(crate) mod delayed_acks;
pub(crate) mod growth;
pub(crate) mod space;
pub(crate) mod wal_shares;
