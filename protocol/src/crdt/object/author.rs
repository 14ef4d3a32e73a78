//! Authorship: checks that a client's delta changes only what its session may change. A node calls
//! this before it applies or forwards the delta.
//!
//! Invariant: a session can remove only events that one of its presented contexts has seen, and
//! earlier ones of the same actors. It can write only under its own new dots, of which each
//! register, flag and element gets at most one.

use serde::{Deserialize, Serialize};

use crate::causality::{Context, Dot};
use crate::id::Actor;
use crate::object::Object;
use crate::object::body::Body;
use crate::object::counter::{Cell, Counter};
use crate::object::join::DotStore;
use crate::object::patch::DOTS_MAX;
use crate::time::Day;

/// Why a session may not send this delta (the client gets `forged_context`). Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum AuthorError {
    /// The delta covers no dot of the session, but every operation has one.
    #[error("the delta has no dot of its session")]
    NoDot,
    /// The delta covers later events of an actor than any presented context has seen.
    #[error("the delta covers events of {actor} that its contexts have not seen")]
    Unseen {
        /// The actor of these events.
        actor: Actor,
    },
    /// The delta speaks of all actors that ended by some day, and nothing proves that day.
    #[error("the delta covers ended actors that its contexts have not seen")]
    UnseenDays,
    /// The delta holds content under other dots than its new ones, or more than one operation can
    /// write.
    #[error("the delta holds content that is not its own")]
    ForeignContent,
    /// The delta raises another actor's counter totals, or has sums that no replica can have made.
    #[error("the delta holds totals that are not its own")]
    ForeignTotals,
}

impl Object {
    /// Returns the last new dot of this delta if `session` may send it after reading the context
    /// `presented`, in a cluster that has purged the actors that ended by `horizon`.
    ///
    /// # Errors
    /// See `AuthorError`.
    pub fn authored_by(
        &self,
        session: Actor,
        presented: &Context,
        horizon: Day,
    ) -> Result<Dot, AuthorError> {
        let dot = Dot { actor: session, n: self.context.max(session) };
        if dot.n == 0 {
            return Err(AuthorError::NoDot);
        }

        self.check_removals(Some(session), presented, horizon)?;

        // Only a patch has several dots, and it writes only to fields.
        let is_new =
            |live: Dot| live.actor == session && live.n <= dot.n && dot.n - live.n < DOTS_MAX;
        let is_patch = || {
            self.body.dots().all(|live| is_new(live) && self.body.map.contains(live))
                && is_written_once(&self.body)
        };
        if self.body.dots().any(|live| live != dot) && !is_patch() {
            return Err(AuthorError::ForeignContent);
        }
        Ok(dot)
    }

    /// Checks that this object has only writes of `session`, and removes nothing of other actors.
    ///
    /// # Errors
    /// See `AuthorError`.
    pub fn made_only_by(&self, session: Actor) -> Result<(), AuthorError> {
        if self.context.max(session) == 0 {
            return Err(AuthorError::NoDot);
        }
        // Content needs no check of its own, because its dots are all in the context.
        self.check_removals(Some(session), &Context::default(), Day::NONE)
    }

    /// Checks that this is the removal of an offline write, from a client that has read
    /// `presented`.
    ///
    /// # Errors
    /// See `AuthorError`.
    pub fn check_removal(&self, presented: &Context, horizon: Day) -> Result<(), AuthorError> {
        // Without a context there is no live dot. Only nodes add traces.
        if self.context.is_empty() && self.traces.0.is_empty() {
            self.check_removals(None, presented, horizon)
        } else {
            Err(AuthorError::ForeignContent)
        }
    }

    /// Checks what this delta says of other actors than `session`.
    fn check_removals(
        &self,
        session: Option<Actor>,
        presented: &Context,
        horizon: Day,
    ) -> Result<(), AuthorError> {
        // A context's floor and a sum of counter cells speak of all actors that have ended by their
        // day. A reset can bring a sum to a replica that has no floor yet, so a reader cannot
        // always prove a sum. The horizon does that.
        let mut summed = Day::NONE;
        self.body.each_cell(&mut |actor, _| {
            summed = summed.max(actor.summed_days().unwrap_or_default().1)
        });
        let floor =
            self.gone.iter().map(|(_, gone)| gone.floor()).fold(self.context.floor(), Day::max);
        if floor > presented.floor() || summed > presented.floor().max(horizon) {
            return Err(AuthorError::UnseenDays);
        }

        if !self.has_regular_sums() {
            return Err(AuthorError::ForeignTotals);
        }

        let gone = self.gone.iter().flat_map(|(_, context)| context.ranges());
        for (actor, _, hi) in
            self.context.ranges().chain(gone).filter(|(actor, _, _)| Some(*actor) != session)
        {
            if hi > presented.max(actor) && !actor.has_ended_by(presented.floor()) {
                return Err(AuthorError::Unseen { actor });
            }
        }

        let mut foreign_totals = false;
        self.body.each_cell(&mut |actor, cell| {
            foreign_totals |= Some(actor) != session && *cell != cell.floor()
        });
        if foreign_totals { Err(AuthorError::ForeignTotals) } else { Ok(()) }
    }
}

/// Returns whether this place and all below it have dots of one type, and no siblings.
fn is_written_once(body: &Body) -> bool {
    let Body { register, flag, set, marks, counter: _, map } = body;
    let writes_count = body.written().count()
        + usize::from(body.has_element_edits())
        + flag.len()
        + map.dots().take(1).count();
    writes_count <= 1
        && register.len() <= 1
        && set.iter().chain(marks.iter()).all(|(_, dots)| dots.len() == 1)
        && map.iter().all(|(_, field)| is_written_once(field))
}

/// Returns whether every counter reset in `delta` stays within the totals that `current` knows. A
/// reset beyond them would also remove additions that no replica has seen yet. Actors that have
/// ended by `horizon` add nothing more, and their totals may be purged.
#[must_use]
pub fn floors_known(current: &Object, delta: &Object, horizon: Day) -> bool {
    body_floors_known(&current.body, &delta.body, horizon)
}

fn body_floors_known(current: &Body, delta: &Body, horizon: Day) -> bool {
    let absent = Body::default();
    let is_known_below =
        |(field, body)| body_floors_known(current.map.get(field).unwrap_or(&absent), body, horizon);
    let is_known = |(actor, cell): (Actor, &Cell)| {
        let is_within = |counter: &Counter| {
            let known = counter.cell(actor).totals();
            cell.pr <= known.p && cell.nr <= known.n
        };
        // A number can arrive before the additions that it includes.
        is_within(&current.counter)
            || actor.has_ended_by(horizon)
            || is_within(&current.included_in(|_, _| true).joined(&current.counter))
    };
    delta.counter.iter().all(is_known)
        && delta.included_in(|_, _| true).iter().all(is_known)
        && delta.map.iter().all(is_known_below)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Element, Mint, Operation, Totals, bind, merge};
    use crate::time::Hlc;

    const SESSION: Actor = Actor::session(20_000, 1);
    const OTHER: Actor = Actor::session(20_000, 2);

    fn made(actor: Actor, n: u64, operation: &Operation, seen: &Object) -> Object {
        let mint = Mint {
            dot: Dot { actor, n },
            prev: n - 1,
            hlc: Hlc(n),
            total: Some(Totals { p: 5, n: 0 }),
        };
        bind(operation, &mint, seen).unwrap()
    }

    fn add(element: i64) -> Operation {
        Operation::SetAdd { element: Element::Int(element) }
    }

    #[test]
    fn what_no_presented_context_saw_cannot_be_removed() {
        let theirs = made(OTHER, 3, &add(1), &Object::default());
        let removal = made(SESSION, 1, &Operation::SetClear, &theirs);
        assert_eq!(
            removal.authored_by(SESSION, theirs.context(), Day::NONE),
            Ok(Dot { actor: SESSION, n: 1 })
        );
        assert_eq!(
            removal.authored_by(SESSION, &Context::default(), Day::NONE),
            Err(AuthorError::Unseen { actor: OTHER })
        );
        assert_eq!(
            theirs.authored_by(SESSION, theirs.context(), Day::NONE),
            Err(AuthorError::NoDot)
        );
    }

    #[test]
    fn a_dot_proves_the_earlier_dots_of_its_actor_and_no_later_one() {
        let theirs = made(OTHER, 3, &add(1), &Object::default());
        let removal = made(SESSION, 1, &Operation::SetClear, &theirs);
        let check = |n| {
            removal.authored_by(SESSION, &Context::from_iter([Dot { actor: OTHER, n }]), Day::NONE)
        };
        assert_eq!(check(4), Ok(Dot { actor: SESSION, n: 1 }));
        assert_eq!(check(2), Err(AuthorError::Unseen { actor: OTHER }));
    }

    #[test]
    fn a_delta_with_content_or_totals_of_another_write_is_refused() {
        let own = made(SESSION, 1, &add(1), &Object::default());
        let next = made(SESSION, 2, &add(2), &own);
        let both = merge(&own, &next);
        assert_eq!(
            both.authored_by(SESSION, &Context::default(), Day::NONE),
            Err(AuthorError::ForeignContent)
        );
        let totals = made(OTHER, 1, &Operation::CounterAdd { by: 5 }, &Object::default());
        let smuggled = merge(&own, &totals);
        assert_eq!(
            smuggled.authored_by(SESSION, totals.context(), Day::NONE),
            Err(AuthorError::ForeignTotals)
        );
    }

    #[test]
    fn a_reset_beyond_the_known_totals_is_noticed() {
        let counted = made(OTHER, 1, &Operation::CounterAdd { by: 5 }, &Object::default());
        let reset = made(SESSION, 1, &Operation::CounterReset, &counted);
        assert!(reset.authored_by(SESSION, &Context::default(), Day::NONE).is_ok());
        assert!(floors_known(&counted, &reset, Day::NONE));
        assert!(!floors_known(&Object::default(), &reset, Day::NONE));
    }
}
