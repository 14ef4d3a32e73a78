//! Dots: a dot is the `n`-th event of one actor.
//!
//! Invariant: a dot always identifies the same mutation of one key; `n` is at least 1. An actor
//! counts its events on all keys together, so the numbers on one key have gaps.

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
