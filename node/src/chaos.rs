//! The parts of fault injection that `shoal dev` shares with the chaos test in `tests/e2e`.
//!
//! Shape: `storm` draws faults from a seed. `links` keeps the faults of the network, and `pipe`
//! brings them to the nodes. `recovery` says when a cluster is ready for the next fault, and when
//! its replicas agree.
//! Source: docs/design/testing.md#faults-in-real-processes.

pub mod links;
pub mod pipe;
pub mod recovery;
pub mod storm;
