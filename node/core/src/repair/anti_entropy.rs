//! Anti-entropy: finds the differences between two replicas with Merkle trees, and merges them
//! (Dynamo §4.7).
//!
//! Shape: `schedule` chooses a peer, and an `exchange` compares the roots of their partitions.
//! Where roots differ, a `walk` finds the rows, `page` by page, and `objects` merges them.
//! `driving` connects exchanges with `super::Repair`. `serve` is the side that responds. Source:
//! docs/design/repair.md.

mod driving;
pub(crate) mod exchange;
mod objects;
mod page;
mod planning;
pub(crate) mod schedule;
pub(crate) mod serve;
pub(crate) mod step;
mod walk;
pub(crate) mod yielding;
