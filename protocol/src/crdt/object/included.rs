//! The additions that a written number includes.
//!
//! A post has 0 views, and a site adds 100. Ben reads it, and puts it back with `"views": 100`.
//! Ada, who has read it earlier, puts it back with `"views": 0`, and her put wins. Had Ben's put
//! reset the counter, the field would show 0. So a written number resets nothing. It notes the
//! totals that its writer has seen, and shows with the additions beyond those. Ben's shows 100 + 0,
//! and Ada's 0 + 100.
//!
//! Shape: the totals have the form of counter floors (`counter.rs`), but belong to one register
//! entry, and vanish with it. A write is bound with ordinary resets first, and `include_resets`
//! then moves these into its numbers. A number from 0.3.0 includes nothing, because its write has
//! reset what it saw.
//! Source: docs/design/fields.md#written-numbers.
//! Invariant: a write that replaces a number has seen all that this number includes.

use std::cmp::{Ordering, Reverse};

use crate::causality::Dot;
use crate::id::Actor;
use crate::object::body::Body;
use crate::object::counter::Counter;
use crate::object::join::DotStore;
use crate::object::register::Entry;
use crate::object::{Object, Operation, Path};
use crate::time::Day;

/// The totals up to which a value includes the additions to its field. Nearly all values have none,
/// and pay only for an empty pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Included(Option<Box<Counter>>);

impl Included {
    pub(crate) fn new(floors: Counter) -> Self {
        Self((!floors.is_empty()).then(|| Box::new(floors)))
    }

    pub(crate) fn floors(&self) -> Option<&Counter> {
        self.0.as_deref()
    }

    pub(crate) fn weight(&self) -> usize {
        self.floors().map_or(0, Counter::weight)
    }

    /// Returns the form for a replica whose `counter` is about to be purged at `horizon`.
    pub(super) fn purged(&self, counter: &Counter, horizon: Day) -> Self {
        let Some(floors) = self.floors() else { return Self::default() };
        // A merge with a replica that has not purged yet keeps the greater form.
        Self::new(counter.purged_floors(floors, horizon)).max(self.clone())
    }

    /// Returns a key that grows when tombstone GC sums the cells.
    fn purge_progress(&self) -> (Reverse<usize>, Reverse<usize>, Option<Day>) {
        let actors = self.cells().map(|(actor, ..)| actor);
        let unsummed_count = actors.filter(|actor| actor.summed_days().is_none()).count();
        let summed_through = self.floors().and_then(Counter::summed_through);
        (Reverse(unsummed_count), Reverse(self.cells().count()), summed_through)
    }

    fn cells(&self) -> impl Iterator<Item = (Actor, u64, u64)> {
        let cells = self.floors().into_iter().flat_map(Counter::iter);
        cells.map(|(actor, cell)| (actor, cell.pr, cell.nr))
    }
}

/// The order decides between two forms of one entry (`dot_map.rs`): the purged one wins.
impl Ord for Included {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_progress = self.purge_progress().cmp(&other.purge_progress());
        by_progress.then_with(|| self.cells().cmp(other.cells()))
    }
}

impl PartialOrd for Included {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Object {
    /// Merges the removal of an offline write (`offline.rs`) into its delta.
    pub fn merge_removal(&mut self, removal: &Self) {
        self.merge_into(removal);
        self.include_resets();
    }

    /// Turns the resets of this delta into included additions, in each field that gets a number.
    pub(super) fn include_resets(&mut self) {
        if self.body.map.has_cells() {
            self.body.map = self.body.map.parts(&|_, field| with_resets_included(field));
            self.weight = self.body.weight();
        }
    }

    /// Returns the resets of all that is included in the numbers that `delta` replaces. Its writer
    /// may know these additions only from the number, for example by the context of a write.
    pub(super) fn included_in_replaced(&self, delta: &Self) -> Body {
        let mut all = Body::default();
        if !self.body.map.has_cells() {
            return all;
        }
        for dot in self.removals(delta) {
            if let Some(floors) = included_at(&self.body, dot) {
                all = all.joined(floors);
            }
        }
        all
    }

    /// Returns the resets of all that is included in the fields to which `operation` writes a
    /// value.
    pub(super) fn included_at_values_of(&self, operation: &Operation) -> Body {
        let mut all = Body::default();
        for (path, _) in operation.parts().into_iter().filter(|(_, part)| part.value().is_some()) {
            let counter = self.body.at(&path).map(|field| field.included_in(|_, _| true));
            if let Some(counter) = counter.filter(|floors| !floors.is_empty()) {
                all = all.joined(Body::of_path(path, Body { counter, ..Body::default() }));
            }
        }
        all
    }
}

impl Body {
    /// Returns the path of the field that has `dot`.
    pub(super) fn path_of(&self, dot: Dot) -> Path {
        let mut path = Path::new();
        let mut here = self;
        while let Some((name, below)) = here.map.key_of(dot).zip(here.map.holder(dot)) {
            path.push(name.clone());
            here = below;
        }
        path
    }

    /// Returns all that the values of this field include, of those that `select` chooses.
    pub(crate) fn included_in(&self, select: impl Fn(Dot, &Entry) -> bool) -> Counter {
        let mut all = Counter::default();
        for (_, entry) in self.register.iter().filter(|(dot, entry)| select(*dot, entry)) {
            if let Some(floors) = entry.included.floors() {
                all = all.joined(floors);
            }
        }
        all
    }
}

fn with_resets_included(field: &Body) -> Body {
    let mut field = field.clone();
    if field.map.has_cells() {
        field.map = field.map.parts(&|_, inner| with_resets_included(inner));
    }

    // A delta writes at most one value to a field, and does not also add to it.
    let number = field.written().find(|(_, entry)| entry.value.integer().is_some());
    if let Some(dot) = number.map(|(dot, _)| dot)
        && let Some(entry) = field.register.value_mut(dot)
    {
        let mut floors = std::mem::take(&mut field.counter);
        if let Some(earlier) = entry.included.floors() {
            floors = floors.joined(earlier);
        }
        entry.included = Included::new(floors);
    }
    field
}

/// Returns a body with the resets of what the value of `dot` includes, at the path of that value.
fn included_at(body: &Body, dot: Dot) -> Option<Body> {
    let counter = body.holder(dot).register.get(dot)?.included.floors()?.clone();
    Some(Body::of_path(body.path_of(dot), Body { counter, ..Body::default() }))
}
