//! Storage under faults: the real store and engine on a simulated disk with injected errors.
//!
//! The tests check from the outside that no synced data is lost, the rows are the join of a prefix
//! of the applied deltas, and damaged bytes are never returned.

mod compaction;
mod compression;
mod crash;
mod damage;
mod dropping;
mod failure;
mod order;
mod reading;
mod repair;
mod set_aside;
mod space;
mod wal;
mod watching;
