//! Membership of a cluster: which nodes belong to it and which are reachable, by SWIM with
//! Lifeguard.
//!
//! Shape: `Gossip::handle(now, Input, &mut Vec<Output>)` and `next_deadline`; no I/O. The host
//! passes in what other members sent, and sends the outputs. Any packet may be lost; every sender
//! is authenticated.
//! Sources: SWIM (Das, Gupta, Motivala, DSN 2002); Lifeguard (Dadgar, Phillips, Currey, arXiv
//! 1707.00788).
//! Invariants: a member is forgotten only when the node says that it was removed; liveness is this
//! node's own belief and never changes a layout (docs/design/membership.md); gossip carries data of
//! other modules and never reads it.

mod broadcasts;
mod claim;
mod config;
mod gossip;
mod health;
mod input;
mod lateness;
mod member;
mod message;
mod output;
mod own;
mod probe;
mod random;
mod roster;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
mod suspicion;

pub use config::{GossipConfig, GossipTicks, Lifeguard, SuspicionConfig};
pub use gossip::{Dropped, Gossip};
pub use input::Input;
pub use member::{Liveness, Member};
pub use output::Output;
