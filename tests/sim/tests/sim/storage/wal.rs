//! The write-ahead log by itself, under crashes, errors and flipped bits.
//!
//! The tests check from the outside that opening a WAL returns all synced records in order and
//! unchanged, that an incomplete last write is not reported as damage, and that damaged records are
//! reported instead of returned.

mod crash;
mod damage;
mod fault;
mod life;
