//! Membership of a cluster: which nodes belong to it and which are reachable, by SWIM with
//! Lifeguard.
//!
//! Begin with `gossip.rs`, which explains the protocol, and `claim.rs`, which decides between two
//! conflicting rumours. `simulation` is the network in which the protocol is tested and measured.
//!
//! The crate does no I/O. The host passes what other members have sent to `Gossip::handle`, sends
//! the outputs, and calls again by `Gossip::next_deadline`. Any packet may be lost; every sender is
//! authenticated.
//!
//! Sources: SWIM (Das, Gupta, Motivala, DSN 2002); Lifeguard (Dadgar, Phillips, Currey, arXiv
//! 1707.00788); docs/design/membership.md.
//!
//! # Invariants
//!
//! - Gossip passes on addresses and the ids of layouts, and never acts on them. Whether a member is
//!   alive is only this node's belief, and a wrong belief must not move data.
//! - A member that is down stays in the list, because it may come back. It is dropped when the host
//!   says that an operator has removed it. (A full list can also drop a member that is down and was
//!   never heard from.)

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
