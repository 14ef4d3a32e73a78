//! A node of a Shoal cluster as a state machine: inputs and the time go in, and effects come out.
//!
//! This crate makes every decision of a node, but does no I/O. A *host* passes it the inputs (a
//! request has arrived, a disk write has finished) and performs its effects (send this message,
//! append this record). The server is one host. The simulator is another: it runs a whole cluster
//! in one thread, and can repeat any failure from a seed.
//!
//! Begin with [`node::Node`], which connects the other modules. A request passes them in this
//! order:
//!
//! - `admission` limits the memory and the CPU time that each client may use.
//! - `coordinator` keeps the requests in flight. A request with several steps is a `task`.
//! - `quorum` asks the replicas of a key and counts their responses. For a consistent keyspace it
//!   asks one replica, which runs `paxos` with the others.
//! - `replica` reads and writes this node's store (the crate `shoal_storage`).
//!
//! The rest works in the background or for operators:
//!
//! - `cluster` knows the members, and which of them hold each key.
//! - `repair` makes replicas equal, and `gc` purges tombstones.
//! - `decommission` prepares the node to stop, and `report` describes it.
//! - `rules` lets tests switch off one safety rule at a time.
//!
//! Invariant: this crate reads no clock, and draws random numbers only from seeded generators.
//! Otherwise the same seed would not give the same run.
//!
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
