//! Resets of counters: what an operation resets, and whether it takes exactly the additions that
//! its client has seen.
//!
//! Shape: a cell has only its actor's totals, and a sum only those of many actors. A reset of a
//! part of them is exact only if its client names the amount, and no other reset of a part can
//! overlap with it.
//! Source: docs/design/data-model.md#timestamps.

use crate::causality::Context;
use crate::id::Actor;
use crate::object::body::Body;
use crate::object::counter::{Cell, Counter};
use crate::object::gc::with_counters;
use crate::object::join::DotStore;
use crate::object::{Object, Operation, Path, SeenTotals, own_total};
use crate::time::Day;

impl Object {
    /// Returns whether this delta, which a node has made of `operation`, has more additions in its
    /// totals than its own and those in `seen`. They are those of the node's other clients.
    #[must_use]
    pub fn has_unseen_additions(&self, operation: &Operation, seen: &Self) -> bool {
        operation.additions().into_iter().any(|(path, by)| {
            let Some(field) = self.body.at(&path) else { return false };
            field.counter.iter().any(|(actor, cell)| {
                let known = own_total(seen, actor, &path).plus(by);
                known.is_some_and(|known| known.p < cell.p || known.n < cell.n)
            })
        })
    }

    /// Returns this object without the cells of its counters.
    #[must_use]
    pub fn without_counters(&self) -> Self {
        let mut rest = self.clone();
        rest.change_counters(&Body::default(), &|_, _| Counter::default());
        rest
    }

    /// Returns whether `operation` resets more than `count_max` cells of counters and fields around
    /// them. The work depends only on `count_max`.
    #[must_use]
    pub fn resets_more_than(&self, operation: &Operation, count_max: usize) -> bool {
        self.reset_by(operation)
            .into_iter()
            .try_fold(count_max, |left, body| body.subtract_floors(left))
            .is_none()
    }

    /// Returns whether `operation`, bound to this object, may reset additions that `seen` does not
    /// cover. That is so if an actor of a live cell has written to the key both before and since,
    /// be it to another field, or was purged since.
    #[must_use]
    pub fn resets_unseen(&self, operation: &Operation, seen: &Context) -> bool {
        !self.resets_exactly(operation, seen, None)
    }

    /// Returns whether `operation`, bound to this object, resets no additions that its author has
    /// not read. With the totals of that read, only a purge since can prevent it.
    #[must_use]
    pub fn resets_exactly(
        &self,
        operation: &Operation,
        seen: &Context,
        seen_totals: Option<&SeenTotals>,
    ) -> bool {
        if !self.resets_more_than(operation, 0) {
            return true;
        }
        let unseen = self.context.minus(seen);
        let first_end = unseen.actors().map(Actor::last_day).min();
        let is_unseen = |actor: Actor| {
            let (since, through) =
                actor.summed_days().unwrap_or((actor.last_day(), actor.last_day()));
            let is_purged = since <= unseen.floor() && through > seen.floor();
            let is_summed =
                actor.summed_days().is_some() && first_end.is_some_and(|end| end <= through);
            let has_written_again = unseen.max(actor) > 0 && !self.is_new_to(seen, actor);
            is_purged
                || is_summed
                || (has_written_again && seen_totals.is_none_or(SeenTotals::is_of_patch))
        };
        !self.reset_by(operation).into_iter().any(|body| has_additions_by(body, seen, &is_unseen))
    }

    /// Does the same as `as_seen_by`, and also leaves out the cells of the actors that are new to
    /// `seen`.
    #[must_use]
    pub fn as_read_by(&self, seen: &Context) -> Self {
        let mut read = self.as_seen_by(seen);
        read.change_counters(&Body::default(), &|counter, _| {
            counter.only(|actor, _| !self.is_new_to(seen, actor))
        });
        read
    }

    /// Returns the body of a delta without its resets of the actors that are new to `seen`.
    pub(super) fn sparing_new_actors(&self, delta: Body, seen: &Context) -> Body {
        if !delta.has_cells() {
            return delta;
        }
        let spared = |(actor, cell): (Actor, &Cell)| {
            (
                actor,
                if self.is_new_to(seen, actor) { Cell { pr: 0, nr: 0, ..*cell } } else { *cell },
            )
        };
        with_counters(&delta, &Body::default(), &|counter, _| {
            Counter::from_cells(counter.iter().map(spared))
        })
    }

    /// Returns whether `actor` has written to this object, and `seen` covers none of these writes.
    fn is_new_to(&self, seen: &Context, actor: Actor) -> bool {
        seen.max(actor) == 0 && self.context.max(actor) > 0 && !actor.has_ended_by(seen.floor())
    }

    /// Returns whether `delta` is new, and resets a part of the cells that replicas sum at
    /// `horizon`.
    #[must_use]
    pub fn is_sum_split_by(&self, delta: &Self, horizon: Day) -> bool {
        splits_sum(&self.body, &delta.body, horizon)
            && !self.context.covers_all_after(&delta.context, horizon)
    }

    /// Returns the places whose counters `operation` resets.
    fn reset_by(&self, operation: &Operation) -> Vec<&Body> {
        let writes_field = || matches!(operation.target(), (path, Operation::Put { .. } | Operation::Replace { .. }) if !path.is_empty());
        if !self.body.has_cells() || !operation.resets_counters() && !writes_field() {
            return Vec::new();
        }
        if let Operation::Patch(patch) = operation
            && !patch.is_whole()
        {
            let mut places: Vec<_> =
                patch.parts().filter_map(|(path, part)| self.reset_by_part(path, part)).collect();
            places.dedup_by(|a, b| std::ptr::eq(*a, *b));
            return places;
        }
        let (mut path, target) = operation.target();
        if let Operation::MapRemove { field } = target {
            path.push(field);
        }
        path.into_iter()
            .try_fold(&self.body, |body, field| body.map.get(field))
            .into_iter()
            .collect()
    }

    /// Returns the first place on the path of a part whose counters it resets.
    fn reset_by_part(&self, path: &Path, part: &Operation) -> Option<&Body> {
        let mut here = self.body.map.get(path.first()?)?;
        for field in &path[1..] {
            if here.counter.is_live() {
                return Some(here);
            }
            here = here.map.get(field)?;
        }
        (part.counter_by().is_none() || here.map.live_cells() > 0).then_some(here)
    }
}

/// Returns whether one of these actors has additions at or below a place, apart from those that the
/// `seen` numbers include.
fn has_additions_by(body: &Body, seen: &Context, is_actor: &dyn Fn(Actor) -> bool) -> bool {
    let additions = body.counter.beyond_floors(&body.included_in(|dot, _| seen.covers(dot)));
    additions.iter().any(|(actor, _)| is_actor(actor))
        || body.map.counting().any(|field| has_additions_by(field, seen, is_actor))
}

fn splits_sum(body: &Body, delta: &Body, horizon: Day) -> bool {
    let splits_below =
        |(field, inner)| body.map.get(field).is_some_and(|body| splits_sum(body, inner, horizon));
    // A number can include any part of a sum, unless a reset has taken a part, too.
    let is_partly_reset = || {
        body.counter
            .iter()
            .any(|(actor, cell)| actor.has_ended_by(horizon) && (cell.pr > 0 || cell.nr > 0))
    };
    let included = delta.included_in(|_, _| true);
    body.counter.is_sum_split_by(&delta.counter, horizon)
        || body.counter.is_sum_split_by(&included, horizon) && is_partly_reset()
        || delta.map.iter().any(splits_below)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Dot;
    use crate::error::RequestError;
    use crate::object::{Mint, Numbered, Value, bind, merge};
    use crate::time::{Hlc, WallTime};

    const ADD: Operation = Operation::CounterAdd { by: 5 };

    /// Returns the delta of an actor that ends on `day`.
    fn delta(object: &Object, day: u16, operation: &Operation) -> Object {
        let actor = Actor::incarnation(0).until(Day(day));
        let prev = object.context.max(actor);
        let total =
            operation.counter_path().and_then(|path| own_total(object, actor, &path).plus(5));
        bind(operation, &Mint { dot: Dot { actor, n: prev + 1 }, prev, hlc: Hlc(1), total }, object)
            .unwrap()
    }

    fn after(object: &Object, day: u16, operation: &Operation) -> Object {
        merge(object, &delta(object, day, operation))
    }

    fn field(operation: Operation) -> Operation {
        Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) }
    }

    #[test]
    fn a_reset_by_a_context_spares_a_later_addition_or_is_refused() {
        for (add, reset) in [
            (ADD, Operation::CounterReset),
            (ADD, Operation::Replace { value: Value::json("1") }),
            (field(ADD), Operation::Delete),
            (field(ADD), field(Operation::Delete)),
            (field(field(ADD)), Operation::MapRemove { field: "f".into() }),
        ] {
            let read = after(&Object::default(), 2, &add);
            let reset = Numbered {
                session: Actor::session(9, 1),
                number: 1,
                operation: &reset,
                seen: Some(&read.context),
                seen_totals: None,
            };
            assert!(reset.bind(&after(&read, 3, &Operation::Enable), WallTime(0)).is_ok());

            let mut summed = after(&read, 3, &add);
            let spared = merge(&summed, &reset.bind(&summed, WallTime(0)).unwrap());
            assert_eq!([summed.body.live_cells(), spared.body.live_cells()], [2, 1]);
            summed.purge(Day(3));
            for found in [after(&read, 2, &add), summed] {
                assert_eq!(reset.bind(&found, WallTime(0)), Err(RequestError::CounterChanged));
                assert!(!found.resets_unseen(reset.operation, &found.context));
            }
        }
    }

    #[test]
    fn a_context_cannot_tell_how_much_of_a_running_total_was_read() {
        let history = |first: i64, second: i64| {
            let add = |object: &Object, n: u64, by: i64| {
                let mint =
                    Mint { dot: Dot { actor: Actor(1), n }, prev: n - 1, hlc: Hlc(n), total: None };
                merge(object, &bind(&field(Operation::CounterAdd { by }), &mint, object).unwrap())
            };
            let read = add(&Object::default(), 1, first);
            (add(&read, 2, second), read.context)
        };
        assert_eq!(history(1, 2), history(2, 1));
    }

    #[test]
    fn a_reset_of_another_part_of_a_sum_is_refused_although_the_amounts_are_equal() {
        let one = after(&Object::default(), 2, &field(ADD));
        let other = after(&Object::default(), 3, &field(ADD));
        let repeated = delta(&one, 21, &Operation::Delete);
        let new = delta(&other, 21, &Operation::Delete);
        let mut found = merge(&after(&one, 20, &Operation::Delete), &other);
        assert!(found.is_sum_split_by(&new, Day(9)) && !found.is_sum_split_by(&repeated, Day(9)));
        found.purge(Day(9));
        assert!(found.is_sum_split_by(&new, Day(9)));
    }

    #[test]
    fn an_old_read_can_reset_a_whole_sum_but_not_a_part_of_one() {
        let read = after(&Object::default(), 2, &field(ADD));
        let reset = delta(&read, 20, &Operation::Delete);
        let splits =
            |day, horizon| after(&read, day, &field(ADD)).is_sum_split_by(&reset, Day(horizon));
        assert_eq!([splits(3, 2), splits(3, 9), splits(5, 9)], [false, true, false]);
    }
}
