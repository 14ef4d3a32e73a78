//! A node of a Shoal cluster as a state machine: inputs and the time go in, and effects come out.
//!
//! Shape: `node::Node` passes each input to the module that it is for. A request goes from
//! `coordinator` through `task` and `quorum` to `replica`, and from there to a store
//! (`shoal_storage`).
//! A *host* performs the effects: the server or the simulator.
//! Invariant: this crate does no I/O, reads no clock, and draws random numbers only from seeded
//! generators.
//! Source: ARCHITECTURE.md.

pub mod admission;
pub mod cluster;
pub mod coordinator;
mod decommission;
pub mod gc;
pub mod node;
pub mod paxos;
mod quorum;
pub mod repair;
pub mod replica;
mod report;
pub mod rules;
mod task;
