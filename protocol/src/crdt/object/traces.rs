//! Traces: the writes of browsers that a key remembers after tombstone GC has purged their actors.
//!
//! A browser's profile can be restored after months, with a write that its original has sent long
//! ago. The key's context has forgotten that session by then. So a write that has waited in a
//! browser also leaves its dot as a *trace*, which no purge removes. An addition that a browser
//! sends without its session has no such dot. It leaves only its day, under a reserved actor.
//!
//! Source: docs/design/browser.md#older-copies-of-the-store.
//! Invariant: an object has the last traced dot of each of its latest `TRACES_MAX` sessions. So
//! merging traces is commutative, associative and idempotent.

use serde::{Deserialize, Serialize};

use crate::causality::Dot;
use crate::id::Actor;
use crate::msgpack::{DecodeError, Reader, write_array, write_uint};
use crate::object::Object;
use crate::time::Day;

/// At most one dot of each session, ascending. That is the order of the days on which they end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traces(pub(crate) Vec<Dot>);

/// The ways in which a browser's addition comes to be sent without its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionlessAddition {
    /// It was just made, and its key is crowded.
    Prompt,
    /// It has waited, and its key has no room even for the sessions of such additions.
    Late,
}

impl SessionlessAddition {
    /// Returns the trace of such an addition on this day.
    #[must_use]
    pub const fn trace(self, today: Day) -> Dot {
        Dot { actor: self.actor(), n: today.0 as u64 }
    }

    /// These actors are greater than all sessions, so their traces are never dropped.
    const fn actor(self) -> Actor {
        match self {
            Self::Prompt => Actor(u64::MAX - 1),
            Self::Late => Actor(u64::MAX),
        }
    }
}

impl Traces {
    pub(super) fn merge(&mut self, other: &Self) {
        for dot in &other.0 {
            let at = self.0.iter().take_while(|own| own.actor < dot.actor).count();
            match self.0.get_mut(at) {
                Some(own) if own.actor == dot.actor => own.n = own.n.max(dot.n),
                Some(_) | None => self.0.insert(at, *dot),
            }
            if self.0.len() > TRACES_MAX {
                self.0.remove(0);
            }
        }
    }

    /// Returns the traces that a merge would add to `old`.
    pub(super) fn unknown_to(&self, old: &Self) -> Self {
        if self.0.is_empty() {
            return Self::default();
        }
        let mut merged = old.clone();
        merged.merge(self);
        merged.0.retain(|dot| !old.0.contains(dot));
        merged
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        write_array(out, 2 * self.0.len());
        for dot in &self.0 {
            write_uint(out, dot.actor.0);
            write_uint(out, dot.n);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.array()?;
        let mut traces = Self::default();
        for _ in 0..count.min(2 * TRACES_MAX) / 2 {
            let dot = Dot { actor: Actor(reader.uint()?), n: reader.uint()? };
            if traces.0.last().is_none_or(|last| last.actor < dot.actor) {
                traces.0.push(dot);
            }
        }
        if count == 0 || count != 2 * traces.0.len() {
            return Err(DecodeError::expected("up to 64 traces, by ascending actors"));
        }
        Ok(traces)
    }
}

impl Object {
    /// Makes `trace` the only trace of this delta. Returns whether that has changed the delta.
    pub fn set_trace(&mut self, trace: Option<Dot>) -> bool {
        let is_changed = self.traces.0 != trace.as_slice();
        if is_changed {
            self.traces.0 = trace.into_iter().collect();
        }
        is_changed
    }

    /// Returns whether the key has taken such an addition on `day` or later.
    pub(crate) fn has_taken(&self, addition: SessionlessAddition, day: Day) -> bool {
        self.traces.0.iter().any(|dot| dot.actor == addition.actor() && dot.n >= u64::from(day.0))
    }

    /// Returns the last day on which a session has ended whose traced writes may be forgotten.
    pub(crate) fn traces_floor(&self) -> Day {
        match self.traces.0.first() {
            Some(first) if self.traces.0.len() == TRACES_MAX => {
                first.actor.last_day().min(self.context.floor())
            }
            Some(_) | None => Day::NONE,
        }
    }
}

/// Most sessions whose traces a key keeps. Guess: they take at most 900 bytes, and a team that
/// edits one key offline twice a day fills them in a month.
pub(crate) const TRACES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causality::Context;
    use crate::object::merge;

    fn traced(dots: &[(u64, u64)]) -> Object {
        let mut object = Object::default();
        for &(session, n) in dots {
            let mut delta = Object::default();
            delta.set_trace(Some(Dot { actor: Actor::session(20_000, session), n }));
            object.merge_into(&delta);
        }
        object
    }

    fn dots() -> impl Strategy<Value = Vec<(u64, u64)>> {
        prop::collection::vec((0..200_u64, 1..4_u64), 0..100)
    }

    proptest! {
        #[test]
        fn traces_converge_and_are_repaired(a in dots(), b in dots(), is_purged: bool) {
            let mut left = traced(&a);
            let right = traced(&b);
            let mut all = traced(&[b, a].concat());
            if is_purged {
                left.purge(Day(20_010));
                all.purge(Day(20_010));
            }
            prop_assert!(all.traces.0.len() <= TRACES_MAX);
            prop_assert_eq!(&merge(&left, &right), &all);
            prop_assert_eq!(&merge(&right, &left), &all);
            prop_assert_eq!(&merge(&left, &right.delta_for(&left)), &all);
            prop_assert_eq!(all.delta_for(&all), Object::default());
            prop_assert_eq!(Object::context_in(&all.encode()), Ok(all.context().clone()));
            prop_assert_eq!(Object::decode(&all.encode()), Ok(all));
        }
    }

    #[test]
    fn the_removal_of_an_offline_write_cannot_bring_traces() {
        let check = |removal: Object| removal.check_removal(&Context::default(), Day::NONE);
        assert!(check(traced(&[])).is_ok() && check(traced(&[(1, 1)])).is_err());
    }

    #[test]
    fn only_the_canonical_form_is_read() {
        let with = |traces: &[u8]| Object::decode(&[&[5, 0x94, 0x90, 0x90, 0x80], traces].concat());
        assert!(with(&[0x94, 5, 1, 6, 1]).is_ok());
        for traces in [&[0x90][..], &[0x91, 5], &[0x94, 6, 1, 5, 1], &[0x94, 5, 1, 5, 2]] {
            assert!(with(traces).is_err(), "{traces:?}");
        }
    }
}
