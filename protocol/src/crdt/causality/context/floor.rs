//! The floor of a context: one day that replaces the entries of many past actors.
//!
//! A context has an entry for every actor that has ever written the key, so it would grow for ever.
//! Dropping an entry is not safe: the replica would take that actor's deleted values for new ones.
//!
//! Instead, the id of every actor contains its last day. Once all replicas have all writes of the
//! actors that ended by some day, tombstone GC raises the floor to that day. The floor says "I have
//! seen every dot of these actors", so their entries can go, and their values stay deleted.
//!
//! Source: docs/design/tombstone-gc.md#floors.
//! Invariant: an actor that has ended by the floor has neither a vector entry nor a range.

use crate::causality::Context;
use crate::time::Day;

impl Context {
    /// Creates the context of all dots of the actors that have ended by `floor`.
    #[must_use]
    pub fn of_floor(floor: Day) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Returns the day by which the context includes every dot of the ended actors.
    #[must_use]
    pub const fn floor(&self) -> Day {
        self.floor
    }

    /// Adds every dot of the actors that have ended by `floor`.
    pub fn raise(&mut self, floor: Day) {
        if floor > self.floor {
            self.floor = floor;
            self.vector.retain(|actor, _| !actor.has_ended_by(floor));
            self.early.retain(|end, _| !end.actor.has_ended_by(floor));
        }
    }

    /// Returns the context without the dots of the actors that have ended by `day`.
    #[must_use]
    pub fn after(&self, day: Day) -> Self {
        let mut rest = self.clone();
        if day >= rest.floor {
            // Raising the floor drops the entries of these actors. Then drop the floor itself.
            rest.raise(day);
            rest.floor = Day::NONE;
        }
        rest
    }

    /// Returns whether the context includes every dot of `other`, except those of the actors that
    /// have ended by `day`.
    #[must_use]
    pub fn covers_all_after(&self, other: &Self, day: Day) -> bool {
        // A floor stands for any number of dots, so only another floor can cover it.
        if other.floor > self.floor.max(day) {
            return false;
        }
        other
            .ranges()
            .all(|(actor, lo, hi)| actor.has_ended_by(day) || self.covers_range(actor, lo, hi))
    }
}
