//! What is known about replacement stores when too many holders of a partition have lost their data
//! at once.
//!
//! Shape: sets of incarnations that only grow. The replacement of one disk adds nothing, unless a
//! keyspace has W = 1.
//! Source: docs/design/layouts.md#when-most-holders-lose-their-data.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shoal_protocol::id::Actor;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// Stores that have pulled what the other holders had left, which may not be all that was
    /// acknowledged.
    pub partial: BTreeSet<Actor>,
    /// Stores whose loss an operator has accepted.
    pub accepted: BTreeSet<Actor>,
    /// Intact stores that came back after another one had taken their place: the old incarnation,
    /// and the new one.
    pub returned: BTreeSet<(Actor, Actor)>,
}

impl Losses {
    pub(super) fn join(&mut self, other: &Self) {
        self.partial.extend(&other.partial);
        self.accepted.extend(&other.accepted);
        self.returned.extend(&other.returned);
    }
}
