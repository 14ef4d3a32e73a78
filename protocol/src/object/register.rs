//! Registers: each written value under its dot. Values that were written concurrently are siblings.
//!
//! `lww` does not change how registers are merged, only how they are read: the value with the greatest (hlc, dot)
//! wins.

use crate::causality::Dot;
use crate::object::Object;
use crate::object::body::Body;
use crate::object::dot_map::{DotMap, Payload};
use crate::object::value::Value;
use crate::time::{Hlc, WallTime};

/// One written value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) hlc: Hlc,
    pub(crate) value: Value,
}

impl Payload for Entry {
    fn weight(&self) -> usize {
        ENTRY_WEIGHT + self.value.bytes.len() + self.value.content_type.name().len()
    }
}

/// Returns the value with the greatest (hlc, dot).
pub(crate) fn winner(register: &DotMap<Entry>) -> Option<(Dot, &Entry)> {
    register.iter().max_by_key(|(dot, entry)| (entry.hlc, *dot))
}

impl Object {
    /// Returns the date of a value that would hide the value of `delta` under `lww`, although it may be older: its date is
    /// implausible at `wall`, or the delta `must_win`. A repetition need not win, nor a write that a later one of its actor has overtaken.
    #[must_use]
    pub fn superseding(&self, delta: &Self, must_win: bool, wall: WallTime) -> Option<Hlc> {
        let (held, dot, hlc) = written_register(&self.body, &delta.body)?;
        let mut later = held.iter().filter(|(rival, entry)| (entry.hlc, *rival) > (hlc, dot)).peekable();
        later.peek()?;

        let removed = self.removed_by(delta);
        let (hlc, rival) =
            later.filter(|(rival, _)| !removed.covers(*rival)).map(|(rival, entry)| (entry.hlc, rival)).max()?;
        let is_late = self.context.covers(dot) || rival.actor == dot.actor && rival.n > dot.n;
        (must_win && !is_late || hlc.is_implausible(wall)).then_some(hlc)
    }
}

/// Returns the register of `body` that `delta` writes to, with the dot and the date of that write.
fn written_register<'a>(body: &'a Body, delta: &Body) -> Option<(&'a DotMap<Entry>, Dot, Hlc)> {
    match winner(&delta.register) {
        Some((dot, entry)) => Some((&body.register, dot, entry.hlc)),
        None => delta.map.iter().find_map(|(field, inner)| written_register(body.map.get(field)?, inner)),
    }
}

/// Estimated size of an entry in bytes, without its value: an hlc, an expiry and two headers.
const ENTRY_WEIGHT: usize = 24;
