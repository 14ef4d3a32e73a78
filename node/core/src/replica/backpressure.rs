//! Write backpressure: delays or refuses writes while memtables, the write-ahead log or the disk
//! are nearly full.
//!
//! `queue` lets writes wait for room in memory and in the log, whose limit `wal_window` measures.
//! `space` shares the last space of a disk. `amplification` limits small requests that cause large
//! deltas.
//!
//! Source: docs/design/admission.md#writes.

pub(crate) mod amplification;
pub(crate) mod queue;
pub(crate) mod space;
mod wal_window;
