//! Anti-entropy: finds the differences between two replicas with Merkle trees, and merges them (Dynamo §4.7).
//!
//! Shape: `schedule` chooses a peer, and an `exchange` compares the roots of their partitions. Where roots differ,
//! `merkle_diff` finds the keys, and `objects` merges them. `serve` is the side that responds.
//! `super::Repair` drives them. Source: docs/design/repair.md.

pub(crate) mod exchange;
pub(crate) mod merkle_diff;
pub(crate) mod merkle_tree;
pub(crate) mod objects;
pub(crate) mod planning;
pub(crate) mod schedule;
pub(crate) mod serve;
pub(crate) mod stream;
pub(crate) mod yielding;
