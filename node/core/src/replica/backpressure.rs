//! Write backpressure: delays or refuses writes while memtables, the write-ahead log or the disk
//! are nearly full.
//!
//! Source: docs/design/admission.md#writes.

pub(crate) mod amplification;
pub(crate) mod queue;
pub(crate) mod space;
mod wal_window;
