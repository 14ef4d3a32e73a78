//! The totals of counters as a read has shown them, for a client that keeps only a context.
//!
//! Why: a context says which writes were seen, but not how much each has added. Say that a client
//! reads `views: 1`, another client adds 1 for the second time, and the first client puts the
//! document back. The node finds the other client's total of 2. Only with the total of the read can
//! it reset 1, and let the other addition count.
//! Shape: for each counter its path, and the totals of its actors. In an `EncodedContext`, an actor
//! is its position among those of the context.
//! Source: docs/design/data-model.md#contexts.
//! Invariant: these totals only lower a reset. So a client that forges them gains nothing, and they
//! need no seal.

use serde::{Deserialize, Serialize};

use crate::causality::Context;
use crate::codec;
use crate::id::Actor;
use crate::object::body::Body;
use crate::object::counter::{Cell, Counter};
use crate::object::join::DotStore;
use crate::object::{Object, Operation, Path, Totals, TypeTag};

/// What the holder of a context knows of the counters of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenTotals {
    /// The totals of all counters, at the time of a read.
    counters: Vec<(Path, Vec<(Actor, Totals)>)>,
    /// Whether the context is instead that of a patch, which tells nothing about other writes.
    is_of_patch: bool,
}

/// The form within a context: the position of each actor, and its totals.
type CompactTotals = Vec<(Path, Vec<(u32, u64, u64)>)>;

impl SeenTotals {
    /// What comes with the context in the response to a patch.
    pub const OF_PATCH: Self = Self { counters: Vec::new(), is_of_patch: true };

    pub(super) const fn is_of_patch(&self) -> bool {
        self.is_of_patch
    }

    /// Returns the totals of the counters in `object`.
    #[must_use]
    pub fn of(object: &Object) -> Self {
        let mut totals = Self::default();
        totals.collect(&object.body, &mut Path::new());
        totals
    }

    fn collect(&mut self, body: &Body, path: &mut Path) {
        let cells: Vec<_> =
            body.counter.iter().map(|(actor, cell)| (actor, cell.totals())).collect();
        if !cells.is_empty() {
            self.counters.push((path.clone(), cells));
        }
        for (name, field) in body.map.iter().filter(|(_, field)| field.has_cells()) {
            path.push(name.clone());
            self.collect(field, path);
            path.pop();
        }
    }

    /// Returns whether the read has shown no counter.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.counters.is_empty()
    }

    /// Returns whether `operation` writes a number where the read has shown additions. That number
    /// must include them (`included.rs`), which needs the stored object: these totals have no seal.
    #[must_use]
    pub fn are_included_by(&self, operation: &Operation) -> bool {
        operation.parts().into_iter().any(|(path, part)| {
            part.value().is_some_and(|value| value.resembled_type() == Some(TypeTag::Counter))
                && self.counters.iter().any(|(at, _)| *at == path)
        })
    }

    /// Encodes the totals of the actors in `seen`. All others have ended, so theirs do not change.
    pub(crate) fn encode(&self, seen: &Context) -> Vec<u8> {
        if self.is_of_patch {
            return Vec::new();
        }
        let actors: Vec<Actor> = seen.actors().collect();
        let compact_cell = |(actor, totals): &(Actor, Totals)| {
            let position = actors.binary_search(actor).ok()?;
            Some((u32::try_from(position).ok()?, totals.p, totals.n))
        };

        let mut compact = CompactTotals::new();
        for (path, cells) in &self.counters {
            compact.push((path.clone(), cells.iter().filter_map(compact_cell).collect()));
        }
        codec::encode(&compact).to_vec()
    }

    /// Decodes what `encode` has written for the same context.
    pub(crate) fn decode(bytes: &[u8], seen: &Context) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::OF_PATCH);
        }
        let actors: Vec<Actor> = seen.actors().collect();
        let cell = |(position, p, n): (u32, u64, u64)| {
            Some((*actors.get(position as usize)?, Totals { p, n }))
        };

        let mut counters = Vec::new();
        for (path, cells) in codec::decode::<CompactTotals>(bytes).ok()? {
            counters.push((path, cells.into_iter().map(cell).collect::<Option<_>>()?));
        }
        Some(Self { counters, is_of_patch: false })
    }

    /// Returns the body of a delta whose resets take only what was read. That concerns the actors
    /// that have written since, which are those of `unseen`.
    pub(super) fn limit_resets(&self, delta: &Body, unseen: &Context, path: &[String]) -> Body {
        if !delta.has_cells() || self.is_of_patch {
            return delta.clone();
        }
        let cells_here =
            self.counters.iter().find(|(at, _)| at == path).map(|(_, cells)| &cells[..]);
        let limit = |(actor, cell): (Actor, &Cell)| {
            if unseen.max(actor) == 0 {
                return (actor, *cell);
            }
            // An actor without a total had not added to this counter yet.
            let found = cells_here.unwrap_or_default().iter().find(|(by, _)| *by == actor);
            let read = found.map(|(_, totals)| *totals).unwrap_or_default();
            (actor, Cell { pr: cell.pr.min(read.p), nr: cell.nr.min(read.n), ..*cell })
        };
        let limit_field = |name: &String, field: &Body| {
            let inner = [path, std::slice::from_ref(name)].concat();
            self.limit_resets(field, unseen, &inner)
        };

        Body {
            counter: Counter::from_cells(delta.counter.iter().map(limit)),
            map: delta.map.parts(&limit_field),
            ..delta.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Numbered, merge};
    use crate::time::WallTime;

    const NOW: WallTime = WallTime(5);
    const SITE: Actor = Actor::session(20_000, 1);

    fn write(session: Actor, number: u32, operation: &Operation, found: &Object) -> Object {
        let write = Numbered { session, number, operation, seen: None, seen_totals: None };
        merge(found, &write.bind(found, NOW).unwrap())
    }

    fn add(field: &str, by: i64) -> Operation {
        let operation = Box::new(Operation::CounterAdd { by });
        Operation::MapUpdate { field: field.into(), operation }
    }

    #[test]
    fn totals_that_name_an_actor_outside_of_their_context_are_refused() {
        let read = write(SITE, 1, &add("views", 3), &Object::default());
        let bytes = SeenTotals::of(&read).encode(read.context());
        assert_eq!(SeenTotals::decode(&bytes, &Context::default()), None);
    }
}
