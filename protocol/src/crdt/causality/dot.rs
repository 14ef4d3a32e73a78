//! Dots: a dot is the `n`-th event of one actor.
//!
//! An actor counts its events on all keys together, so its numbers on one key are not consecutive.
//! To keep contexts small, each delta also covers the numbers since the actor's previous dot on its
//! key (`object/bind.rs`).
//! Invariant: a dot always names the same write to one key; `n` is at least 1. If two writes shared
//! a dot, a replica that has seen one would discard the other.

use serde::{Deserialize, Serialize};

use crate::id::Actor;

/// One event of one actor. Ordered by actor, then number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The actor.
    pub actor: Actor,
    /// Number of the event, from 1.
    pub n: u64,
}
