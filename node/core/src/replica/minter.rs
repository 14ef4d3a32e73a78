//! The actor under which this process mints dots for its own coordinator.
//!
//! A new delta continues what the row shows of its actor. If the actor has added 5 to a counter,
//! its next addition of 1 says "my total is 6". Had the row lost the 5, the delta would say 1, and
//! the other replicas would ignore it. So each process has an actor of its own, and replaces it
//! when rows may have lost writes. Nothing is stored, and no other node is asked.
//!
//! Invariant: a partition never returns to an earlier actor.
//! Source: docs/design/data-model.md#actors.

use std::collections::BTreeMap;

use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, Partition};
use shoal_protocol::time::Day;

use crate::rules::Rule;

#[derive(Debug)]
pub(super) struct Minter {
    actor: Actor,
    last_dot: u64,
    failures_count: u64,
    /// How often each partition has lost rows. The others keep their actor, because each new one
    /// enlarges contexts.
    losses: BTreeMap<Partition, u64>,
}

impl Minter {
    pub(super) fn new(boot_nonce: u64) -> Self {
        let actor = process_actor(if Rule::ActorsAreNew.is_broken() { 0 } else { boot_nonce });
        Self { actor, last_dot: 0, failures_count: 0, losses: BTreeMap::new() }
    }

    /// Returns the next dot for a key of `partition`. Its actor ends with `last_day`.
    pub(super) fn next(&self, partition: Partition, last_day: Day) -> Dot {
        let losses_count = self.failures_count + self.losses.get(&partition).copied().unwrap_or(0);
        Dot { actor: self.actor.after_losses(losses_count).until(last_day), n: self.last_dot + 1 }
    }

    /// Notes that the dots up to `last` are used.
    pub(super) const fn note_used(&mut self, last: Dot) {
        self.last_dot = last.n;
    }

    pub(super) fn note_loss(&mut self, partition: Partition) {
        *self.losses.entry(partition).or_default() += 1;
    }

    /// Replaces the actor in all partitions, because the store has failed.
    pub(super) const fn note_failure(&mut self) {
        self.failures_count += 1;
    }
}

/// Returns the actor from which a process derives those that it mints under; see `Actor::is_of`.
#[must_use]
pub fn process_actor(boot_nonce: u64) -> Actor {
    super::authors::actor([boot_nonce, u64::MAX, 0], 0)
}
