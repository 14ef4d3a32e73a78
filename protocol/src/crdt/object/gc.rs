//! Tombstone garbage collection: drops what an object remembers of actors that have ended.
//!
//! The context is the tombstone of everything that was removed, and it grows with each actor that
//! writes the key. Once all replicas have all writes of the actors that ended by some day, the
//! *horizon*, that one day can stand for all their dots. It is the context's *floor*.
//!
//! Shape: `purge` raises the floor of the context, which replaces the entries of the ended actors,
//! and sums their counter cells. The result is an ordinary state of the object. It claims to have
//! all writes of these actors, so a merge with it removes those that it lacks.
//! Source: docs/design/tombstone-gc.md#floors.
//! Invariants: a reader sees no difference. Only a replica that has all writes of the ended actors
//! may purge them.

use std::borrow::Cow;

use crate::causality::{Context, Dot};
use crate::id::{Actor, KeyspaceId};
use crate::object::body::Body;
use crate::object::counter::{Cell, Counter};
use crate::object::join::{DotStore, Join};
use crate::object::register::Entry;
use crate::object::{CONTEXT_RANGE_WEIGHT, Conflict, Object};
use crate::time::{Day, WallTime};

/// What becomes of a row when the actors that have ended by some day are purged.
#[derive(Debug, PartialEq, Eq)]
pub enum Purged {
    /// Too little would be gained to write the row again.
    Unchanged,
    /// This object replaces it.
    Smaller(Box<Object>),
    /// Nothing is left, and the row can be removed.
    Gone,
}

impl Object {
    /// Purges the actors that have ended by `horizon`.
    pub fn purge(&mut self, horizon: Day) {
        if horizon <= self.context.floor() {
            return;
        }
        // A sum could not tell expired additions from later ones.
        let mut dots: Vec<Dot> = self
            .idle_marks()
            .iter()
            .map(|mark| mark.dot)
            .filter(|dot| dot.actor.has_ended_by(horizon))
            .collect();
        let floors = expired_edits(&self.body, horizon, &mut dots);
        self.remove(&dots, &floors);

        let mut join = Join::new(&self.context);
        drop_emptied(&mut self.body, &mut join, horizon);
        self.weight = join.finish(self.weight);
        if self.has_ended_cells(horizon) {
            self.body = with_purged_counters(&self.body, horizon);
            self.weight = self.body.weight();
        }
        self.context.raise(horizon);
        self.gone.settle(&self.context);
    }

    /// Returns what `purge` makes of this object's row. A key that only one actor has written stays
    /// as it is.
    #[must_use]
    pub fn purged(mut self, horizon: Day) -> Purged {
        if let Some(end) = self.deleted_key_end() {
            return if end <= horizon { Purged::Gone } else { Purged::Unchanged };
        }
        let weight = self.weight();
        self.purge(horizon);

        // Rewrite a row that stays only if this saves more than one range of the context.
        if self.body.is_empty() && self.gone.is_empty() && self.context.after(horizon).is_empty() {
            Purged::Gone
        } else if self.weight() + CONTEXT_RANGE_WEIGHT < weight {
            Purged::Smaller(Box::new(self))
        } else {
            Purged::Unchanged
        }
    }

    /// Returns a day before which `purged` leaves this object unchanged; `None` if it does so at
    /// every horizon, as for a value that one actor has written. The day is exact for plain values
    /// and tombstones, and can be early for counters.
    #[must_use]
    pub fn purge_day(&self) -> Option<Day> {
        if let Some(end) = self.deleted_key_end() {
            return Some(end);
        }
        // Dropping one range of the context is not worth a write.
        let mut first = NEVER;
        let mut second = NEVER;
        for day in self.context.ranges().map(|(actor, ..)| actor.last_day()) {
            second = second.min(first.max(day));
            first = first.min(day);
        }

        let mut due = second.min(first_emptied_end(&self.body));
        due = self.idle_marks().iter().map(|mark| mark.dot.actor.last_day()).fold(due, Day::min);
        for (_, gone) in self.gone.iter() {
            let floor = Some(gone.floor()).filter(|floor| !floor.is_none());
            due = gone.actors().map(Actor::last_day).chain(floor).fold(due, Day::min);
        }
        if due < NEVER || has_needless_cells(&self.body) {
            self.body.each_cell(&mut |actor, _| due = due.min(actor.last_day()));
        }
        due = due.max(self.context.floor().plus(1));

        if self.body.is_empty() && self.gone.is_empty() {
            due = due.min(
                self.context.actors().map(Actor::last_day).fold(self.context.floor(), Day::max),
            );
        }
        (due <= Day::LAST).then_some(due)
    }

    /// Returns whether nothing is left of this object at `horizon`.
    #[must_use]
    pub fn is_gone_at(&self, keyspace: KeyspaceId, horizon: Day) -> bool {
        if let Some(end) = self.fragment_end(keyspace).or_else(|| self.deleted_key_end()) {
            return !horizon.is_none() && end <= horizon;
        }
        let has_ended = || self.context.actors().all(|actor| actor.has_ended_by(horizon));
        let shows_nothing = || self.is_vacant() || self.is_emptied();
        !horizon.is_none()
            && has_ended()
            && shows_nothing()
            && self.clone().purged(horizon) == Purged::Gone
    }

    /// Returns whether a replica that holds `other` lacks this object only because nothing is left
    /// of it at `horizon`.
    #[must_use]
    pub fn is_purged_by(&self, other: &Self, keyspace: KeyspaceId, horizon: Day) -> bool {
        other.context.is_empty() && self.is_gone_at(keyspace, horizon)
    }

    /// Returns whether the actor that has made this delta has ended by `day`.
    #[must_use]
    pub fn is_of_ended_actor(&self, day: Day) -> bool {
        let mut has_total = false;
        self.body
            .each_cell(&mut |actor, cell| has_total |= cell.is_live() && actor.has_ended_by(day));
        has_total
            || self.body.dots().any(|dot| dot.actor.has_ended_by(day))
            || self.context.actors().all(|actor| actor.has_ended_by(day))
    }

    /// Returns the latest day for which this object claims to have all writes, by a floor or a sum.
    /// A merge with it can drop content that it has never seen, but only of the actors that have
    /// ended by this day.
    #[must_use]
    pub fn purged_through(&self) -> Day {
        let mut day =
            self.gone.iter().map(|(_, gone)| gone.floor()).fold(self.context.floor(), Day::max);
        self.body.each_cell(&mut |actor, _| {
            day = actor.summed_days().map_or(day, |(_, through)| day.max(through))
        });
        day
    }

    /// Removes from a client's copy the content of ended actors that `current`, the response of a
    /// read quorum, does not know. The replicas have purged its removal.
    pub fn drop_purged(&mut self, current: &Self, horizon: Day) {
        if horizon.is_none() {
            return;
        }
        let is_unknown = |dot: &_| !current.context.covers(*dot);
        let removed: Context = self
            .body
            .dots()
            .filter(|dot| dot.actor.has_ended_by(horizon))
            .filter(is_unknown)
            .collect();
        self.merge_into(&Self::of_context(removed));
        if self.has_ended_cells(horizon) {
            self.change_counters(&current.body, &|counter, known| {
                // The response may be from replicas that have not summed these cells yet. A late
                // reset alone does not show that.
                let parts = known.only(|_, cell| cell.is_live()).ended_by(horizon);
                let is_later_sum =
                    |actor: Actor| actor.summed_days().is_some() && parts.overlap(actor);
                counter.only(|actor, _| {
                    !actor.has_ended_by(horizon) || known.contains(actor) || is_later_sum(actor)
                })
            });
        }
    }

    /// Drops the counter cells that the floor of `other` has replaced. Returns `other` without the
    /// cells that this object's floor has replaced.
    pub(super) fn drop_cells_below_floors<'a>(&mut self, other: &'a Self) -> Cow<'a, Self> {
        let mut theirs = Cow::Borrowed(other);
        let own_floor = self.context.floor();
        let their_floor = other.context.floor();
        if other.has_ended_cells(own_floor) {
            theirs.to_mut().change_counters(&self.body, &|counter, mine| {
                above_floor(counter, their_floor, mine, own_floor)
            });
        }
        if self.has_ended_cells(their_floor) {
            self.change_counters(&other.body, &|counter, theirs| {
                above_floor(counter, own_floor, theirs, their_floor)
            });
        }
        theirs
    }

    /// Sums the resets of the actors below the floor of this delta. The floor alone would remove
    /// their cells, but a replica could then not pass the resets on with its next one.
    pub(super) fn sum_resets_below_floor(&mut self) {
        let floor = self.context.floor();
        if self.has_ended_cells(floor) {
            self.change_counters(&Body::default(), &|counter, _| {
                let summed = counter.summed(floor);
                let resets = summed.resets();
                // A whole write can also add to a counter.
                let cell = |actor: Actor| {
                    if actor.has_ended_by(floor) { resets.cell(actor) } else { summed.cell(actor) }
                };
                Counter::from_cells(summed.iter().map(|(actor, _)| (actor, cell(actor))))
            });
        }
    }

    /// Returns whether a merge of `delta` may keep cells, or their fields, that it seems to remove:
    /// the delta raises the floor, or resets cells that this object lacks.
    pub(super) fn is_reshaped_by(&self, delta: &Self) -> bool {
        resets_unknown_cell(&self.body, &delta.body)
            || delta.context.floor() > self.context.floor() && !delta.is_removal()
    }

    /// Returns whether any counter has a sum.
    #[must_use]
    pub fn has_sums(&self) -> bool {
        let mut has_sum = false;
        self.body.each_cell(&mut |actor, _| has_sum |= actor.summed_days().is_some());
        has_sum
    }

    /// Returns whether a merge keeps all sums as they are: their days are in order, and no other
    /// cell shares them. Otherwise the result would depend on which delta reaches a replica first.
    pub(super) fn has_regular_sums(&self) -> bool {
        let merged = |counter: &Counter, nothing: &Counter| nothing.merged_around_sums(counter);
        !self.has_sums()
            || with_counters(&self.body, &Body::default(), &merged) == self.body
                && includes_regular_sums(&self.body)
    }

    fn has_ended_cells(&self, day: Day) -> bool {
        let mut has_one = false;
        if !day.is_none() {
            self.body.each_cell(&mut |actor, _| has_one |= actor.has_ended_by(day));
        }
        has_one
    }

    /// Replaces each counter by the result of `change`, which also gets the counter at the same
    /// place of `other`.
    pub(super) fn change_counters(&mut self, other: &Body, change: &CounterChange<'_>) {
        self.body = with_counters(&self.body, other, change);
        self.weight = self.body.weight();
    }
}

/// Later than the last day of any actor.
const NEVER: Day = Day(u16::MAX);

type CounterChange<'a> = dyn Fn(&Counter, &Counter) -> Counter + 'a;

pub(super) fn with_counters(body: &Body, other: &Body, change: &CounterChange<'_>) -> Body {
    if !body.has_cells() {
        return body.clone();
    }
    let Body { register, flag, set, marks, counter, map } = body;
    let nowhere = Body::default();
    Body {
        register: register.clone(),
        flag: flag.clone(),
        set: set.clone(),
        marks: marks.clone(),
        counter: change(counter, &other.counter),
        map: map.parts(&|field, inner| {
            with_counters(inner, other.map.get(field).unwrap_or(&nowhere), change)
        }),
    }
}

/// Sums the cells of the actors that have ended by `horizon`, also where numbers include them.
fn with_purged_counters(body: &Body, horizon: Day) -> Body {
    let Body { register, flag, set, marks, counter, map } = body;
    let mut purged = register.clone();
    for (dot, entry) in register.iter() {
        if let Some(new) = purged.value_mut(dot) {
            new.included = entry.included.purged(counter, horizon);
        }
    }
    Body {
        register: purged,
        flag: flag.clone(),
        set: set.clone(),
        marks: marks.clone(),
        counter: counter.purged(horizon),
        map: map.parts(&|_, field| with_purged_counters(field, horizon)),
    }
}

fn resets_unknown_cell(current: &Body, delta: &Body) -> bool {
    let nowhere = Body::default();
    delta.counter.iter().any(|(actor, cell)| !cell.is_live() && !current.counter.contains(actor))
        || delta.map.iter().any(|(field, inner)| {
            resets_unknown_cell(current.map.get(field).unwrap_or(&nowhere), inner)
        })
}

/// Returns the cells of `counter` that still count beside `whole`. Each comes with the floor of its
/// object. Cells below the floor of `whole` count only for their resets, and only if it has a sum
/// to apply them to. A sum that is completely reset stays until a higher floor comes, because a
/// replica that has missed the reset may still need its amount.
fn above_floor(counter: &Counter, own_floor: Day, whole: &Counter, floor: Day) -> Counter {
    let sums = whole.sums();
    let is_needed = |actor: Actor, cell: &Cell| {
        own_floor >= floor && actor.summed_days().is_some() && !cell.is_live()
    };
    counter.only(|actor, cell| {
        !actor.has_ended_by(floor) || sums.overlap(actor) || is_needed(actor, cell)
    })
}

fn includes_regular_sums(body: &Body) -> bool {
    let mut included = body.register.iter().filter_map(|(_, entry)| entry.included.floors());
    included.all(|floors| Counter::default().merged_around_sums(floors) == *floors)
        && body.map.counting().all(includes_regular_sums)
}

/// Returns whether a counter will have fewer cells when all its actors are purged.
fn has_needless_cells(body: &Body) -> bool {
    body.has_cells()
        && (body.counter.purged(Day::LAST).len() < body.counter.len()
            || body.map.counting().any(has_needless_cells))
}

/// Returns the day from which an emptied value can hide nothing any more: every session that was
/// granted before it has ended; in a field, before its expiry. `None` for other values.
fn emptied_end(actor: Actor, entry: &Entry) -> Option<Day> {
    let hides_until = entry
        .value
        .expired_at(WallTime(0))
        .filter(|_| entry.value.is_emptied())?
        .max(entry.hlc.wall());
    Some(actor.last_day().max(Day::of(hides_until).plus(Actor::BIND_DAYS + Actor::REPEAT_DAYS)))
}

/// Returns the first day on which an emptied value or its edits can be dropped.
fn first_emptied_end(body: &Body) -> Day {
    let own = body.register.iter().filter_map(|(dot, entry)| emptied_end(dot.actor, entry));
    let below = body.map.iter().map(|(_, field)| first_emptied_end(field));
    own.chain(swept_cutoff(body).map(Day::of)).chain(below).fold(NEVER, Day::min)
}

/// Returns the cutoff of a field whose values are emptied, if it has edits from before that time.
fn swept_cutoff(field: &Body) -> Option<WallTime> {
    let cutoff =
        Some(field.cutoff(Conflict::Siblings, WallTime(0))).filter(|cutoff| cutoff.0 > 0)?;
    let (mut dots, floors) = field.edits_before(cutoff);
    (dots.next().is_some() || !floors.is_empty()).then_some(cutoff)
}

/// Finds the edits below this place that have expired by `horizon`. Appends those of elements to
/// `dots`, and returns the floors of the others.
fn expired_edits(body: &Body, horizon: Day, dots: &mut Vec<Dot>) -> Body {
    let mut all = Body::default();
    for (name, field) in body.map.iter() {
        let mut floors = expired_edits(field, horizon, dots);
        if let Some(cutoff) = swept_cutoff(field).filter(|cutoff| Day::of(*cutoff) <= horizon) {
            let (elements, counter) = field.edits_before(cutoff);
            dots.extend(elements);
            floors.counter = counter;
        }
        if !floors.is_empty() {
            all = all.joined(Body::of_field(name.clone(), floors));
        }
    }
    all
}

fn drop_emptied(body: &mut Body, join: &mut Join<'_>, horizon: Day) {
    let was_written = body.written().next().is_some();
    body.register
        .retain(join, |dot, entry| emptied_end(dot.actor, entry).is_none_or(|end| end > horizon));
    // The expiry marks behind the last value must not take effect now.
    if was_written && body.expiry_mark().is_some() {
        body.register.retain(join, |_, _| false);
    }
    body.map.shrink(join, |field, join| drop_emptied(field, join, horizon));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Dot;
    use crate::object::Value;
    use crate::object::{Mint, Operation, Patch, Totals, View, bind, bind_seen, merge};
    use crate::time::{Hlc, WallTime};

    fn mint(day: u16, total: Option<Totals>) -> Mint {
        Mint {
            dot: Dot { actor: Actor::incarnation(1).until(Day(day)), n: 1 },
            prev: 0,
            hlc: Hlc(1),
            total,
        }
    }

    /// Returns a counter to which the actors that end on days 2 and 3 have added 5 each, as it is
    /// and when it has purged them.
    fn counter() -> (Object, Object) {
        let total = Totals::default().plus(5);
        let add = |day| {
            bind(&Operation::CounterAdd { by: 5 }, &mint(day, total), &Object::default()).unwrap()
        };
        let whole = merge(&add(2), &add(3));
        let mut summed = whole.clone();
        summed.purge(Day(3));
        (whole, summed)
    }

    fn view(object: &Object) -> View {
        object.view(Conflict::Siblings, WallTime(0))
    }

    #[test]
    fn an_object_is_due_on_the_first_day_on_which_a_purge_changes_it() {
        let write = |object: &Object, day, operation: &Operation| {
            merge(object, &bind(operation, &mint(day, Totals::default().plus(5)), object).unwrap())
        };
        let put = Operation::Replace { value: Value::json("1") };
        let add = Operation::CounterAdd { by: 5 };
        let once = write(&Object::default(), 3, &put);
        for (object, day) in [
            (write(&once, 7, &put), Some(7)),
            (write(&once, 7, &Operation::Delete), Some(7)),
            (Object::of_context(once.context().clone()), Some(3)),
            (
                write(&Object::default(), 3, &Operation::Replace { value: Value::emptied() }),
                Some(9),
            ),
            (write(&counter().1, 4, &add), Some(4)),
            (write(&counter().1, 9, &add), None),
            (counter().1, None),
            (once, None),
        ] {
            let first =
                (1..30).map(Day).find(|day| object.clone().purged(*day) != Purged::Unchanged);
            assert_eq!([object.purge_day(), first], [day.map(Day); 2], "{object:?}");
        }
    }

    #[test]
    fn a_whole_write_that_resets_a_sum_keeps_its_own_addition() {
        let write = |day, by, observed: &Object| {
            let whole =
                Patch::whole(vec![(vec!["n".to_owned()], Operation::CounterAdd { by })]).unwrap();
            let mut mint = mint(day, None);
            mint.dot.n = 2;
            merge(observed, &bind(&Operation::Patch(whole), &mint, observed).unwrap())
        };
        let vacant = Object::default();
        let mut summed = merge(&write(2, 5, &vacant), &write(3, 5, &vacant));
        summed.purge(Day(3));
        assert_eq!(view(&write(9, 1, &summed)), view(&write(9, 1, &vacant)));
    }

    #[test]
    fn a_client_cannot_send_sums_that_a_merge_would_change() {
        let session = Actor::session(20_000, 1);
        let is_accepted = |days: &[(u16, u16)]| {
            let cells = days.iter().map(|(since, through)| {
                (Actor::sum(Day(*since), Day(*through)), Cell { pr: 1, ..Cell::default() })
            });
            let body = Body { counter: Counter::from_cells(cells), ..Body::default() };
            let delta = Object::new([Dot { actor: session, n: 1 }].into_iter().collect(), body);
            delta.authored_by(session, &Context::of_floor(Day(9)), Day::NONE).is_ok()
        };
        assert_eq!(
            [&[(2, 3), (5, 9)][..], &[(3, 2)], &[(2, 5), (5, 9)]].map(is_accepted),
            [true, false, false]
        );
    }

    #[test]
    fn a_copy_keeps_its_sum_if_a_response_still_has_the_single_cells() {
        let (whole, mut copy) = counter();
        copy.drop_purged(&whole, Day(3));
        assert_eq!(view(&merge(&copy, &whole)), View::Counter(10));
        copy.drop_purged(&Object::default(), Day(3));
        assert_eq!(view(&copy), View::Absent);
    }

    #[test]
    fn a_copy_drops_its_sum_if_a_response_has_only_a_late_reset_of_a_part() {
        let total = Totals::default().plus(5);
        let part =
            bind(&Operation::CounterAdd { by: 5 }, &mint(2, total), &Object::default()).unwrap();
        let late = bind(&Operation::CounterReset, &mint(20, None), &part).unwrap();
        let (_, mut copy) = counter();
        copy.drop_purged(&late, Day(15));
        assert_eq!(view(&merge(&copy, &late)), View::Absent);
    }

    #[test]
    fn a_reset_carries_on_what_a_delete_below_a_floor_has_reset() {
        let (whole, summed) = counter();
        let deleted = merge(
            &whole,
            &bind_seen(&Operation::Delete, &mint(8, None), &whole, summed.context()).unwrap(),
        );
        let reset = bind(&Operation::CounterReset, &mint(9, None), &deleted).unwrap();
        assert_eq!(view(&merge(&summed, &reset)), View::Absent);
    }
}
