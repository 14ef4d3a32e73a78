//! The two actors whose dots count the ballots and the promises of a consistent key.
//! `consistent/versioned.rs` explains the shape of such an object.

use crate::causality::Dot;
use crate::id::Actor;
use crate::time::Day;

/// Returns whether a register value is the ledger of a versioned key.
pub(crate) fn is_ledger(dot: Dot) -> bool {
    dot.actor == BALLOTS && dot.n.is_multiple_of(2)
}

/// A day after `Day::LAST`.
const NEVER: Day = Day(0x7fff);
pub(crate) const BALLOTS: Actor = Actor::incarnation(0x100).until(NEVER);
pub(crate) const PROMISES: Actor = Actor::incarnation(0x200).until(NEVER);
