//! Binding: turns an operation into a delta before it is first sent.
//!
//! An operation such as "remove `x`" means something else each time that it runs. A delta names
//! exact dots, so it can be repeated and reordered: every retry sends the same bytes. The *minter*
//! is the actor that binds. The delta follows from the operation, the minter's next dot (`Mint`),
//! and the object that the minter has *observed*, that is, read or written before.
//!
//! For example, A has observed a set with `x` under `B:1`, and its previous dot is `A:1`. Either of
//! these operations would get the dot `A:2`:
//!
//! - "Add `y`" becomes the context `{A:2}` and the body `y -> A:2`.
//! - "Remove `x`" becomes the context `{A:2}`, an empty body, and a pending removal (`gone.rs`) of
//!   the observed context at `x`. A concurrent addition of `x` is not in that context, and stays.
//!
//! The delta covers `(prev, dot]` of its own actor, so a lost earlier delta shows as a gap in the
//! context.
//! Source: docs/design/data-model.md#binding.
//! Invariants: whole writes, and `Replace` and `Delete` at the top level, cover the whole observed
//! context, because a client may hold nothing but an encoded context. The exception is an observer
//! that lacks a write (see `remove_all`), and the edits that a write keeps (`kept.rs`). Every other
//! operation covers only dots of its own actor, and declares in `gone` which dots are gone from its
//! place. A bound delta is always merged, even if its dot is known already.

mod parts;

use crate::causality::{Context, Dot};
use crate::id::Actor;
use crate::object::base::BASES_BYTES_MAX;
use crate::object::body::Body;
use crate::object::counter::{Cell, Counter, Totals};
use crate::object::dot_map::{DotMap, DotSet};
use crate::object::edits::first_addition;
use crate::object::gone::{Gone, Part, Spot};
use crate::object::join::DotStore;
use crate::object::keyed::Keyed;
use crate::object::register::Entry;
use crate::object::value::Value;
use crate::object::{
    DEPTH_MAX, Element, MARKER_FIELD, Object, Operation, PatchError, Path, SeenTotals, TypeTag,
};
use crate::time::Hlc;

/// The values that the minter chooses for one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mint {
    /// The last of the operation's consecutive dots (`Operation::dots_count`), which were never
    /// used before.
    pub dot: Dot,
    /// Number of the actor's previous dot on this key: 0 if there is none, the number before the
    /// first new dot if the actor has forgotten it.
    pub prev: u64,
    /// The date of the write: greater than every hlc that the minter has read.
    pub hlc: Hlc,
    /// For a counter operation: the actor's running totals of this counter, including this
    /// operation. `None`: they follow from the observed object, which must have all earlier
    /// additions of the actor.
    pub total: Option<Totals>,
}

/// Why an operation cannot be bound. Nothing was minted or sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// `prev` must be below the first dot.
    #[error("the previous dot {prev} is not below {dot}")]
    PrevNotBelowDot {
        /// The previous dot's number.
        prev: u64,
        /// The dot's number.
        dot: u64,
    },
    /// A total of a counter would exceed 64 bits.
    #[error("the counter's totals do not fit 64 bits")]
    Overflow,
    /// A path of a patch leads into an atomic value. Its other members would be lost.
    #[error(
        "the path leads into an atomic value, which is one value; write that field whole and marked as atomic, or remove it"
    )]
    InsideValue,
    /// The removals of a patch would be too large, because each of them names all writers of the
    /// key.
    #[error("the patch removes too many fields of a key with so many writers; split it")]
    TooManyRemovals,
    /// The patch is malformed.
    #[error(transparent)]
    Patch(#[from] PatchError),
    /// The operation nests maps deeper than can be encoded.
    #[error("maps are nested too deeply")]
    TooDeep,
}

/// Returns the delta of `operation` for a minter that has `observed` this object.
///
/// # Errors
/// See `BindError`.
pub fn bind(operation: &Operation, mint: &Mint, observed: &Object) -> Result<Object, BindError> {
    bind_seen(operation, mint, observed, &observed.context)
}

/// Does the same for an author that has seen only `seen` of what is in `observed`. A counter cell
/// has no dots, so it counts as seen whole if any write of its actor was seen; see
/// `Object::resets_unseen`.
///
/// # Errors
/// See `BindError`.
pub fn bind_seen(
    operation: &Operation,
    mint: &Mint,
    observed: &Object,
    seen: &Context,
) -> Result<Object, BindError> {
    bind_read(operation, mint, observed, seen, None)
}

/// Does the same for an author that may also know the totals of the counters that it has read. Its
/// resets then leave later additions; see `Object::resets_exactly`.
///
/// # Errors
/// See `BindError`.
pub fn bind_read(
    operation: &Operation,
    mint: &Mint,
    observed: &Object,
    seen: &Context,
    seen_totals: Option<&SeenTotals>,
) -> Result<Object, BindError> {
    Binding { seen_totals, ..Binding::new(*mint, &[], observed, seen) }.delta(operation)
}

/// Does the same as `bind` for a minter that keeps its running totals itself. `totals` has the new
/// ones for each of `Operation::additions`.
///
/// # Errors
/// See `BindError`.
pub fn bind_with_totals(
    operation: &Operation,
    mint: &Mint,
    observed: &Object,
    totals: &[Totals],
) -> Result<Object, BindError> {
    Binding::new(*mint, totals, observed, &observed.context).delta(operation)
}

/// Does the same as `bind` for a `part` of an object. Only the `whole` can tell whether all values
/// of a field have expired.
pub(super) fn bind_part(
    operation: &Operation,
    mint: Mint,
    part: &Object,
    whole: &Object,
) -> Result<Object, BindError> {
    Binding { whole, ..Binding::new(mint, &[], part, &part.context) }.delta(operation)
}

/// Returns the running totals of `actor` on the counter at `path`, according to `observed`. A
/// replica needs no other record of its own totals, because it applies its operations in order.
#[must_use]
pub fn own_total(observed: &Object, actor: Actor, path: &[String]) -> Totals {
    observed.body.at(path).map(|body| body.counter.cell(actor).totals()).unwrap_or_default()
}

/// The delta under construction.
struct Binding<'a> {
    /// Has the dot of the current part.
    mint: Mint,
    /// The number of the dot for the next expiry mark.
    mark_number: u64,
    /// The totals for the additions that are not bound yet.
    totals: &'a [Totals],
    observed: &'a Object,
    /// The object of which `observed` is a part; usually the same.
    whole: &'a Object,
    /// What was seen of `observed`.
    seen: &'a Context,
    seen_totals: Option<&'a SeenTotals>,
    context: Context,
    /// The map fields that lead to the current place.
    path: Path,
    gone: Gone,
    base_bytes_left: usize,
    is_patch: bool,
    /// Whether the current place lies in a document or a field that is being replaced.
    is_replacing: bool,
}

impl<'a> Binding<'a> {
    fn new(mint: Mint, totals: &'a [Totals], observed: &'a Object, seen: &'a Context) -> Self {
        let (context, path, gone) = Default::default();
        Self {
            mint,
            mark_number: 0,
            totals,
            observed,
            whole: observed,
            seen,
            seen_totals: None,
            context,
            path,
            gone,
            base_bytes_left: BASES_BYTES_MAX,
            is_patch: false,
            is_replacing: false,
        }
    }

    fn delta(mut self, operation: &Operation) -> Result<Object, BindError> {
        let whole = self.whole;
        let Mint { dot: last, prev, .. } = self.mint;

        // A patch has a dot for each part. `Mint` names the last one, and binding begins at the
        // first.
        self.mint.dot.n = last.n.saturating_sub(operation.dots_count() - 1);
        if prev >= self.mint.dot.n {
            return Err(BindError::PrevNotBelowDot { prev, dot: self.mint.dot.n });
        }
        self.context.insert_range(last.actor, prev, last.n);

        // Counters have no dots, so a reset is bound to the observed totals. These can include
        // additions that the author has not seen, which must survive it.
        let mut body = self.observed.sparing_new_actors(self.top_level(operation)?, self.seen);
        if let Some(totals) = self.seen_totals.filter(|_| body.has_cells()) {
            body = totals.limit_resets(&body, &self.observed.context.minus(self.seen), &[]);
        }

        // An addition gives its counter cell a new date. If the cell has expired, it is reset
        // first, or its old additions would count again.
        let revived = whole.body.revived_by(&body).joined(self.restart_expired(operation, whole));
        self.gone.settle(&self.context);
        let mut delta =
            Object { gone: self.gone, ..Object::new(self.context, body.joined(revived)) };
        let mut inherited = self.observed.included_in_replaced(&delta);
        // A client that has only patched is no editor of the values that it has not seen. The edits
        // that these values have taken up must not apply to its own.
        if self.seen_totals.is_some_and(SeenTotals::is_of_patch) {
            inherited = inherited.joined(self.observed.included_at_values_of(operation));
            delta.remove_edits_kept_in(self.observed, operation);
        }
        if !inherited.is_empty() {
            delta.body = delta.body.joined(inherited);
            delta.weight = delta.body.weight();
        }
        delta.sum_resets_below_floor();

        // So far, the delta removes all edits that it has seen in the fields that it writes. But a
        // concurrent value may win, and then needs them.
        delta.include_resets();
        delta.keep_edits(operation, self.observed);
        if operation.changes_fields() && self.seen.covers_all(&whole.rebirth()) {
            delta.note_seen(&whole.rebirth());
        }
        Ok(delta)
    }

    fn top_level(&mut self, operation: &Operation) -> Result<Body, BindError> {
        match operation {
            Operation::Replace { value } => {
                self.remove_all();
                Ok(Body { register: self.write(value), ..self.observed.body.floors() })
            }
            // Concurrent first writes have left the key with a value and another type.
            Operation::Put { value } if self.observed.has_value_beside_other_type() => {
                self.remove_all();
                Ok(Body { register: self.write(value), ..self.observed.body.floors() })
            }
            Operation::Delete => {
                self.remove_all();
                Ok(self.observed.body.floors())
            }
            Operation::Patch(patch) => self.patch(patch),
            Operation::Put { .. }
            | Operation::AddSibling { .. }
            | Operation::Enable
            | Operation::Disable
            | Operation::SetAdd { .. }
            | Operation::SetRemove { .. }
            | Operation::SetClear
            | Operation::CounterAdd { .. }
            | Operation::CounterReset
            | Operation::MapUpdate { .. }
            | Operation::MapRemove { .. } => self.at(operation, &self.observed.body),
        }
    }

    /// Binds an operation at the current path. `here` is what is observed at this place.
    fn at(&mut self, operation: &Operation, here: &Body) -> Result<Body, BindError> {
        let mint = self.mint;

        // Flags, elements and additions are dated only in a field, where they are compared with
        // its other content and its expiry.
        let date = if self.path.is_empty() { Hlc::default() } else { mint.hlc };
        match operation {
            // A value from a wrong clock would win until its date is reached. So would those that
            // it has replaced, at a replica that still has them.
            Operation::Put { value }
                if here
                    .register
                    .iter()
                    .any(|(_, entry)| entry.hlc.is_implausible(mint.hlc.wall())) =>
            {
                self.remove(Part::Type(TypeTag::Register));
                Ok(Body { register: self.write(value), ..Body::default() })
            }
            Operation::Put { value } => {
                // A patch has one date, which can be too early for this field if another field has
                // an implausible one.
                let loses = |(dot, entry): &(Dot, &Entry)| {
                    self.is_patch || (entry.hlc, *dot) < (mint.hlc, mint.dot)
                };
                let lower = here.register.iter().filter(loses).map(|(dot, _)| dot);
                let lower = lower.filter(|dot| self.seen.covers(*dot)).collect();
                self.replace(Part::Type(TypeTag::Register), &lower);
                Ok(Body { register: self.write(value), ..Body::default() })
            }
            Operation::Replace { value } => {
                self.remove(Part::Type(TypeTag::Register));
                Ok(Body { register: self.write(value), ..Body::default() })
            }
            Operation::AddSibling { value } => {
                Ok(Body { register: self.write(value), ..Body::default() })
            }
            Operation::Delete => {
                self.remove(Part::All);
                Ok(here.floors())
            }
            Operation::Enable => {
                self.replace_all(Part::Type(TypeTag::Flag), &here.flag, None);
                Ok(Body { flag: DotSet::one(mint.dot, date), ..Body::default() })
            }
            Operation::Disable => {
                self.remove(Part::Type(TypeTag::Flag));
                Ok(Body::default())
            }
            Operation::SetAdd { element } => Ok(self.add_element(element, date, here)),
            Operation::SetRemove { element } => Ok(self.remove_element(element)),
            Operation::SetClear => {
                self.remove(Part::Type(TypeTag::Set));
                Ok(Body::default())
            }
            Operation::CounterAdd { by } => {
                let Totals { p, n } = self.total_after(*by).ok_or(BindError::Overflow)?;
                let cell = (mint.dot.actor, Cell { p, n, date, ..Cell::default() });
                Ok(Body { counter: Counter::from_cells([cell].into_iter()), ..Body::default() })
            }
            Operation::CounterReset => {
                Ok(Body { counter: here.counter.floors(), ..Body::default() })
            }
            Operation::MapUpdate { .. } if self.path.len() == DEPTH_MAX => Err(BindError::TooDeep),
            Operation::MapUpdate { field, operation } => {
                self.path.push(field.clone());
                let absent = Body::default();
                let here = here.map.get(field).unwrap_or(&absent);
                let inner =
                    self.change_other_layer(operation, here).joined(self.at(operation, here)?);
                Ok(Body::of_field(field.clone(), inner))
            }
            Operation::MapRemove { field } => {
                self.path.push(field.clone());
                self.remove(Part::All);
                Ok(Body::of_field(
                    field.clone(),
                    here.map.get(field).map(Body::floors).unwrap_or_default(),
                ))
            }
            Operation::Patch(_) => Err(PatchError::InvalidPart.into()),
        }
    }

    /// Adds an element, and replaces its earlier additions. In a field the first one stays, for the
    /// position in an array.
    fn add_element(&mut self, element: &Element, date: Hlc, here: &Body) -> Body {
        if let Some(dots) = here.set.get(element) {
            let first = first_addition(
                &dots.filter(&|dot, _| !self.path.is_empty() && self.seen.covers(dot)),
            );
            self.replace_all(Part::Element(element.detached()), dots, first.map(|(_, dot)| dot));
        }
        Body {
            set: Keyed::one(element.detached(), DotSet::one(self.mint.dot, date)),
            ..Body::default()
        }
    }

    /// Removes an element. If a written array can hold it, that leaves a mark.
    fn remove_element(&mut self, element: &Element) -> Body {
        self.remove(Part::Element(element.detached()));
        if self.path.is_empty() || matches!(element, Element::Bytes(_)) {
            return Body::default();
        }
        Body {
            marks: Keyed::one(element.clone(), DotSet::one(self.mint.dot, self.mint.hlc)),
            ..Body::default()
        }
    }

    /// Returns the actor's totals after the next addition, which is at the current place.
    fn total_after(&mut self, by: i64) -> Option<Totals> {
        let given = self.totals.split_off_first().copied().or(self.mint.total);
        given.or_else(|| own_total(self.observed, self.mint.dot.actor, &self.path).plus(by))
    }

    fn write(&self, value: &Value) -> DotMap<Entry> {
        let is_unborn_marker = self.path == [MARKER_FIELD] && value.is_placeholder();
        let value = if is_unborn_marker {
            self.whole.next_marker(value, self.mint.hlc.wall())
        } else {
            value.clone()
        };
        DotMap::one(self.mint.dot, Entry::new(self.mint.hlc, value))
    }

    /// Removes everything that the observed context covers, and adds that context to the delta's.
    /// If the observer has read a removal but not yet the write that it removed, that would claim
    /// to have seen both, and other replicas would keep the removed entry. Then the delta only
    /// declares the content gone.
    fn remove_all(&mut self) {
        if self.observed.gone.iter().all(|(_, gone)| self.seen.covers_all(gone)) {
            self.context.join(self.seen);
        } else {
            self.remove(Part::All);
        }
    }

    /// Removes from this `part` of the current place everything that the observed context covers.
    /// That includes older entries that the observer did not find, but another replica may still
    /// have.
    fn remove(&mut self, part: Part) {
        self.replace(part, self.seen);
    }

    /// Removes the live `dots` of this `part` of the place, except `kept`. If they are many, it
    /// names what was seen instead, or leaves some to the next operation.
    fn replace_all(&mut self, part: Part, dots: &DotSet, kept: Option<Dot>) {
        if kept.is_none() && dots.len() > NAMED_DOTS_MAX {
            self.remove(part);
        } else {
            let named = dots
                .dots()
                .take(NAMED_DOTS_MAX)
                .filter(|dot| Some(*dot) != kept && self.seen.covers(*dot));
            self.replace(part, &named.collect());
        }
    }

    /// Removes these dots from this `part` of the current place.
    fn replace(&mut self, part: Part, dots: &Context) {
        if !dots.is_empty() {
            self.gone.add(&Spot { path: self.path.clone(), part }, dots);
        }
    }
}

/// Most entries that an addition names one by one. Almost always it replaces one.
const NAMED_DOTS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Conflict, Element, View, merge};
    use crate::time::WallTime;

    const A: Actor = Actor(1);
    const B: Actor = Actor(2);

    fn mint(actor: Actor, n: u64, total: Totals) -> Mint {
        Mint { dot: Dot { actor, n }, prev: n - 1, hlc: Hlc(n), total: Some(total) }
    }

    /// Two replicas. Each binds operations to its own state; `sync` merges both.
    #[derive(Default)]
    struct Pair {
        states: [Object; 2],
        minted: u64,
    }

    impl Pair {
        fn apply(&mut self, at: usize, operation: &Operation) {
            self.minted += 1;
            let actor = [A, B][at];
            let state = &mut self.states[at];
            let path = operation.counter_path().unwrap_or_default();
            let total =
                own_total(state, actor, &path).plus(operation.counter_by().unwrap_or(0)).unwrap();
            let delta = bind(operation, &mint(actor, self.minted, total), state).unwrap();
            state.merge_into(&delta);
        }

        fn sync(&mut self) -> View {
            let joined = merge(&self.states[0], &self.states[1]);
            self.states = [joined.clone(), joined.clone()];
            joined.view(Conflict::Siblings, WallTime(0))
        }
    }

    fn add(element: i64) -> Operation {
        Operation::SetAdd { element: Element::Int(element) }
    }

    fn field(operation: Operation) -> Operation {
        Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) }
    }

    #[test]
    fn add_wins_over_a_concurrent_remove_and_loses_to_a_later_one() {
        let mut pair = Pair::default();
        pair.apply(0, &add(1));
        pair.sync();
        pair.apply(0, &Operation::SetClear);
        pair.apply(1, &add(1));
        assert_eq!(pair.sync(), View::Set(vec![Element::Int(1)]));
        pair.apply(0, &Operation::SetRemove { element: Element::Int(1) });
        assert_eq!(pair.sync(), View::Absent);
    }

    #[test]
    fn enable_wins() {
        let mut pair = Pair::default();
        pair.apply(0, &Operation::Enable);
        pair.sync();
        pair.apply(0, &Operation::Disable);
        pair.apply(1, &Operation::Enable);
        assert_eq!(pair.sync(), View::Flag(true));
    }

    #[test]
    fn a_reset_removes_the_observed_part_also_inside_a_removed_field() {
        for (add, reset) in [
            (Operation::CounterAdd { by: 5 }, Operation::CounterReset),
            (Operation::CounterAdd { by: 5 }, Operation::Delete),
            (field(Operation::CounterAdd { by: 5 }), Operation::MapRemove { field: "f".into() }),
            (field(Operation::CounterAdd { by: 5 }), field(Operation::Delete)),
        ] {
            let mut pair = Pair::default();
            pair.apply(0, &add);
            pair.sync();
            pair.apply(0, &reset);
            pair.apply(1, &add);

            let left = match pair.sync() {
                View::Map(fields) => fields.get(&"f".to_owned()).unwrap().clone(),
                view @ (View::Absent
                | View::Register { .. }
                | View::Flag(_)
                | View::Set(_)
                | View::Counter(_)
                | View::Conflict(_)) => vec![view],
            };
            assert_eq!(left, [View::Counter(5)], "{reset:?}");
        }
    }

    #[test]
    fn a_replace_with_nothing_but_a_context_replaces_what_it_saw() {
        let mut pair = Pair::default();
        pair.apply(0, &Operation::AddSibling { value: Value::json("1") });
        let seen = Object::of_context(pair.states[0].context().clone());
        pair.apply(1, &Operation::AddSibling { value: Value::json("2") });
        pair.sync();
        let replace = Operation::Replace { value: Value::json("3") };
        let delta = bind(&replace, &mint(A, 9, Totals::default()), &seen).unwrap();
        pair.states[0].merge_into(&delta);
        let values = vec![Value::json("3"), Value::json("2")];
        assert_eq!(pair.sync(), View::Register { values });
    }

    #[test]
    fn a_removal_with_nothing_but_a_context_leaves_what_other_types_hold() {
        let mut state = Object::default();
        for (n, operation) in (1..).zip([add(1), Operation::Enable]) {
            state.merge_into(
                &bind(&operation, &mint(A, n, Totals::default()), &Object::default()).unwrap(),
            );
        }
        let seen = Object::of_context(state.context().clone());
        let left = |operation: Operation| {
            let delta = bind(&operation, &mint(B, 1, Totals::default()), &seen).unwrap();
            merge(&state, &delta).view(Conflict::Siblings, WallTime(0))
        };
        assert_eq!(left(Operation::Disable), View::Set(vec![Element::Int(1)]));
        assert_eq!(left(Operation::SetClear), View::Flag(true));
    }

    #[test]
    fn a_delete_does_not_cover_a_removal_whose_removed_entry_its_author_lacks() {
        let first = bind(&add(1), &mint(A, 1, Totals::default()), &Object::default()).unwrap();
        let removal = Operation::SetRemove { element: Element::Int(1) };
        let removed = bind(&removal, &mint(A, 2, Totals::default()), &first).unwrap();
        // This author has seen the removal, but not what it removed. Its own write must not hide
        // the removal.
        let delete = bind(&Operation::Delete, &mint(B, 1, Totals::default()), &removed).unwrap();
        assert!(!delete.context().covers(Dot { actor: A, n: 2 }));
        assert!(delete.reach().covers(Dot { actor: A, n: 2 }));
    }

    #[test]
    fn a_blind_put_replaces_lower_values_only() {
        let mut seen = Object::default();
        for (n, hlc) in [(1, 5), (2, 20)] {
            let mint = Mint { hlc: Hlc(hlc), ..mint(A, n, Totals::default()) };
            seen.merge_into(
                &bind(&Operation::AddSibling { value: Value::json("0") }, &mint, &seen).unwrap(),
            );
        }
        let put = Mint { hlc: Hlc(10), ..mint(B, 1, Totals::default()) };
        let delta = bind(&Operation::Put { value: Value::json("1") }, &put, &seen).unwrap();
        assert!(delta.reach().covers(Dot { actor: A, n: 1 }));
        assert!(!delta.reach().covers(Dot { actor: A, n: 2 }));
    }

    #[test]
    fn an_operation_that_cannot_be_bound_is_refused() {
        let mut wrong = mint(A, 3, Totals::default());
        wrong.prev = 3;
        let refused = bind(&Operation::Enable, &wrong, &Object::default());
        assert_eq!(refused, Err(BindError::PrevNotBelowDot { prev: 3, dot: 3 }));
        let add = Operation::CounterAdd { by: 1 };
        let full =
            bind(&add, &mint(A, 1, Totals { p: u64::MAX, n: 0 }), &Object::default()).unwrap();
        let refused = bind(&add, &Mint { total: None, ..mint(A, 2, Totals::default()) }, &full);
        assert_eq!(refused, Err(BindError::Overflow));
        let nested = |depth| (0..depth).fold(Operation::Enable, |inner, _| field(inner));
        let deepest =
            bind(&nested(DEPTH_MAX), &mint(A, 1, Totals::default()), &Object::default()).unwrap();
        assert_eq!(Object::decode(&deepest.encode()), Ok(deepest));
        let refused =
            bind(&nested(DEPTH_MAX + 1), &mint(A, 1, Totals::default()), &Object::default());
        assert_eq!(refused, Err(BindError::TooDeep));
    }
}
