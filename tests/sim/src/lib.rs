//! Deterministic simulation: Shoal's real code on simulated machines, and the checkers that judge
//! it.
//!
//! One run is a *history*. All its random choices come from one seed, and its time is virtual, so a
//! failure can be repeated exactly. Checkers use only what clients sent and received, because a
//! checker that knew the code would repeat its mistakes. To test the checkers, a *mutant* breaks
//! one safety rule on purpose, and some history must then fail.
//!
//! Begin with `cluster`, which runs whole nodes. The others test one part alone, and are faster:
//!
//! - `oracle`: the merge of objects, on one key.
//! - `storage`: one store on a disk that crashes.
//! - `walks`: anti-entropy between a few stores.
//! - `conditional`: Paxos, and the checkers of linearizability.
//! - `days`: tombstone GC, over weeks of virtual time.
//! - `replay`: histories that are written down as JSON.

pub mod cluster;
pub mod conditional;
pub mod days;
pub mod oracle;
pub mod replay;
pub mod storage;
pub mod walks;
