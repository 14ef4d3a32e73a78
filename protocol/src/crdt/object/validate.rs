//! Validation: checks a client's operation against the limits. Nothing else checks them: `merge`
//! never refuses, because the two sides of a network partition may exceed a limit together, and
//! must still become equal.
//!
//! Shape: cheap checks on the delta come first. The merged state is computed only when an object is
//! near a limit. Expired values do not count, neither as content of another type nor as siblings.
//!
//! # Invariants
//!
//! - A limit refuses only an operation that brings more of what the limit counts. So a retry of an
//!   applied operation is accepted, unless it holds more than one write can bring.
//! - A removal may exceed a limit by a *reserve*, a quarter of the limit. It adds to the context,
//!   so without the reserve a full object could never be emptied.
//! - Beyond that reserve, an operation cannot pay for new content by removing other content.
//!   Several replicas could accept such swaps at once, each for the same removal, and the object
//!   would grow without end.
//! - A greater value under a known dot is new content, and so are pending removals (`gone.rs`).

mod type_check;

use std::cell::Cell;

use serde::{Deserialize, Serialize};

use crate::causality::{Context, Dot};
use crate::error::explain_type;
use crate::id::Actor;
use crate::object::base::BASES_BYTES_MAX;
use crate::object::body::Body;
use crate::object::counter::CELL_WEIGHT;
use crate::object::gone::Part;
use crate::object::join::DotStore;
use crate::object::value::JSON_DEPTH_MAX;
use crate::object::{CONTEXT_RANGE_WEIGHT, DEPTH_MAX, Object, Path, TypeTag};
use crate::time::WallTime;

/// The limits for operations of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one value, set element or map field name.
    pub value_bytes_max: usize,
    /// Siblings of one register.
    pub siblings_max: usize,
    /// Levels of maps inside maps.
    pub map_depth_max: usize,
    /// Weight of one object in bytes (`Object::weight`), without the removals that wait for missing
    /// writes.
    pub object_bytes_max: usize,
    /// Sessions in one object's context.
    pub session_actors_max: usize,
    /// Sessions from which an object is *crowded*: further clients write without a session, if they
    /// can.
    pub crowd_sessions_max: usize,
    /// Gaps of one actor in one object's context.
    pub gaps_max: usize,
}

impl Default for Limits {
    /// The values of docs/design/data-model.md#limits.
    fn default() -> Self {
        Self {
            value_bytes_max: 1 << 20,
            siblings_max: 64,
            map_depth_max: 8,
            object_bytes_max: 4 << 20,
            session_actors_max: 4_096,
            crowd_sessions_max: 200,
            gaps_max: 64,
        }
    }
}

impl Limits {
    /// Returns whether `object` is crowded, and `session` is not among those that have written to
    /// it. Source: docs/design/data-model.md#crowded-keys.
    #[must_use]
    pub fn crowds_out(&self, object: &Object, session: Actor) -> bool {
        let context = &object.context;
        context.ranges_count() >= self.crowd_sessions_max
            && context.max(session) == 0
            && context.actors().filter(|actor| actor.is_session()).count()
                >= self.crowd_sessions_max
    }
}

/// Why an operation was not accepted. Nothing changed. An object over a limit can still be read,
/// and accepts operations that make it smaller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ValidationError {
    /// The place has live content of another type. Delete that first.
    #[error("{}", explain_type(.field, .live, .wanted))]
    WrongType {
        /// The type that is there.
        live: TypeTag,
        /// The type of the operation.
        wanted: TypeTag,
        /// The path of the map field; empty for the key.
        field: Path,
    },
    /// A value, set element or field name is too large.
    #[error("value of {bytes} bytes; the limit is {bytes_max}")]
    ValueTooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// A register would have too many siblings. Read and replace them.
    #[error("{count} siblings; the limit is {count_max}")]
    TooManySiblings {
        /// Number of siblings after the operation.
        count: usize,
        /// The limit.
        count_max: usize,
    },
    /// The arrays and objects of a JSON value are nested too deeply.
    #[error("JSON nested {depth} levels deep; the limit is {JSON_DEPTH_MAX}")]
    JsonTooDeep {
        /// Number of levels.
        depth: usize,
    },
    /// Maps would be nested too deeply.
    #[error("nested {depth} levels deep; the limit is {depth_max}")]
    TooDeep {
        /// Number of levels.
        depth: usize,
        /// The limit.
        depth_max: usize,
    },
    /// The object would be too large.
    #[error("object of {bytes} bytes; the limit is {bytes_max}")]
    ObjectTooLarge {
        /// Its weight.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// Too many sessions have written the object.
    #[error("{count} sessions have written this object; the limit is {count_max}")]
    TooManySessions {
        /// Number of sessions after the operation.
        count: usize,
        /// The limit.
        count_max: usize,
    },
    /// Too many of the actor's earlier operations on the object are missing at this replica. Repeat
    /// those first.
    #[error("{count} gaps in the operations of one actor; the limit is {count_max}")]
    TooManyGaps {
        /// Number of gaps after the operation.
        count: usize,
        /// The limit.
        count_max: usize,
    },
    /// The names of a new map field and of the fields around it are too long together.
    #[error("field names of {bytes} bytes in one path; the limit is {bytes_max}")]
    PathTooLong {
        /// Their size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The object would keep too many removals of writes that this replica lacks. Repeat the
    /// operation after repair.
    #[error("{bytes} bytes of removals wait for missing writes; the limit is {bytes_max}")]
    TooManyRemovals {
        /// Their weight after the operation.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

/// Checks a client's `delta` against the limits, given the `current` object and the time.
///
/// # Errors
/// The first limit that it breaks.
pub fn validate(
    current: &Object,
    delta: &Object,
    limits: &Limits,
    wall: WallTime,
) -> Result<(), ValidationError> {
    validate_concurrent(current, delta, limits, wall, false)
}

/// Does the same as `validate`. If the delta is a patch that `has_read` its key, the content that
/// it leaves is concurrent with it. So its values are accepted beside other types.
///
/// # Errors
/// The first limit that it breaks.
pub fn validate_concurrent(
    current: &Object,
    delta: &Object,
    limits: &Limits,
    wall: WallTime,
    has_read: bool,
) -> Result<(), ValidationError> {
    let base_bytes_left = Cell::new(BASES_BYTES_MAX);
    let admission =
        Validation { seen: &current.context, delta, limits, wall, has_read, base_bytes_left };
    validate_splits(current, delta, limits)?;
    admission.gone(&current.body)?;
    admission.body(&current.body, &delta.body, &mut Vec::new())?;

    // The usual case: object and delta fit side by side, so there is no need to preview the merge.
    let fits = current.weight() + delta.weight() <= limits.object_bytes_max
        && current.gone.reserved_weight() + delta.gone.reserved_weight()
            <= limits.object_bytes_max / GONE_DIVISOR
        && current.context.ranges_count() + delta.context.ranges_count()
            <= limits.session_actors_max
        && current.context.all_gaps_count() + delta.context.all_gaps_count() <= limits.gaps_max;
    if fits {
        return Ok(());
    }
    // Content that this replica has removed already is new at a replica that has missed its dot.
    let one_write = limits.value_bytes_max.saturating_add(PATH_WEIGHT_MAX);
    if delta.weight > limit(limits.object_bytes_max, true).max(current.weight).max(one_write) {
        return Err(ValidationError::ObjectTooLarge {
            bytes: delta.weight,
            bytes_max: limits.object_bytes_max,
        });
    }
    // The outline cannot tell what such a delta frees, so it must fit beside the object.
    let bytes = current.weight() + delta.weight();
    if bytes > limit(limits.object_bytes_max, true) && current.is_reshaped_by(delta) {
        return Err(ValidationError::ObjectTooLarge { bytes, bytes_max: limits.object_bytes_max });
    }
    let adds = TypeTag::ALL.into_iter().any(|tag| admission.adds(tag, &current.body, &delta.body))
        || replaces_value(&current.body, &delta.body);
    validate_joined(current, delta, limits, adds)
}

/// Checks the gaps of the delta as it was sent. A delta can split dots that the object has seen,
/// and a merge would not show that. But each replica has to read all its ranges, and the response
/// to the write would seal them.
fn validate_splits(
    current: &Object,
    delta: &Object,
    limits: &Limits,
) -> Result<(), ValidationError> {
    let count = delta.gone.iter().map(|(_, gone)| gone.all_gaps_count()).sum::<usize>()
        + delta.context.all_gaps_count();
    // The client may have read the object with gaps that are closed by now.
    let closed_max = limits.gaps_max.saturating_mul(2 * OBJECT_GAPS_FACTOR).max(CLOSED_GAPS_MIN);
    // Each removal of a patch repeats the gaps of the object.
    let count_max =
        (current.context.all_gaps_count() * delta.gone.len().max(1)).saturating_add(closed_max);
    if count > count_max { Err(ValidationError::TooManyGaps { count, count_max }) } else { Ok(()) }
}

/// Returns whether the delta reuses the dot of a live value, here or below, for a greater value. A
/// merge keeps that one.
fn replaces_value(current: &Body, delta: &Body) -> bool {
    delta
        .register
        .iter()
        .any(|(dot, entry)| current.register.get(dot).is_some_and(|known| known < entry))
        || delta.map.iter().any(|(field, inner)| {
            current.map.get(field).is_some_and(|here| replaces_value(here, inner))
        })
}

/// Checks what a merge would make of the object. `adds` says whether the delta brings new content.
fn validate_joined(
    current: &Object,
    delta: &Object,
    limits: &Limits,
    adds: bool,
) -> Result<(), ValidationError> {
    // Finding the removed content can cost as much as the object holds. A delta that is refused can
    // be sent again and again, so the other checks come first.
    validate_history(current, delta, &current.history_with(delta), limits, true)?;

    // Decide whether the delta counts as a removal, and may therefore use the reserve.
    let joined = current.outline_with(delta);
    let cells = current.body.counter.live_count_after(&delta.body.counter)
        + current.body.live_cells_below_after(&delta.body);
    let removes = joined.weight < current.weight
        || joined.weight == current.weight && cells < current.body.live_cells()
        || delta.is_vacant() && delta.has_marks();

    // The preview has only the actors that the delta names. The others keep their ranges.
    let known = current.context.of_actors(joined.context.actors());
    let ranges_count =
        current.context.ranges_count() - known.ranges_count() + joined.context.ranges_count();
    let bytes = joined.weight + CONTEXT_RANGE_WEIGHT * ranges_count;
    let grows = bytes > limit(limits.object_bytes_max, removes)
        && bytes > current.weight() - current.gone.weight();
    // Reset cells stay until tombstone GC. A write without additions can use the reserve in their
    // place.
    let fits_without_resets = || {
        let freed = (current.body.reset_cells() + current.body.live_cells()).saturating_sub(cells)
            * CELL_WEIGHT;
        bytes
            <= limits
                .object_bytes_max
                .saturating_add(freed)
                .min(limit(limits.object_bytes_max, true))
    };
    if grows && (delta.body.live_cells() > 0 || !fits_without_resets())
        || (adds && bytes > limit(limits.object_bytes_max, true))
    {
        return Err(ValidationError::ObjectTooLarge { bytes, bytes_max: limits.object_bytes_max });
    }
    if removes { Ok(()) } else { validate_history(current, delta, &joined, limits, false) }
}

/// Returns a limit, with the reserve for a delta that `removes` content.
const fn limit(max: usize, removes: bool) -> usize {
    if removes { max.saturating_add(max.div_ceil(RESERVE_DIVISOR)) } else { max }
}

/// Checks the context and the pending removals of `joined`, which has those parts of the merge that
/// `delta` changes.
fn validate_history(
    current: &Object,
    delta: &Object,
    joined: &Object,
    limits: &Limits,
    removes: bool,
) -> Result<(), ValidationError> {
    let with_reserve = |max| limit(max, removes);
    let known = current.context.of_actors(joined.context.actors());

    // No delete frees what is gone, so it must not take the space of the content.
    let before = current.gone.reserved_weight();
    let bytes = before - current.gone.touched(&delta.gone).reserved_weight()
        + joined.gone.reserved_weight();
    let bytes_max = limits.object_bytes_max / GONE_DIVISOR;
    let adds = || !joined.gone.unknown_to(&current.gone).is_empty();
    if (bytes > with_reserve(bytes_max) && bytes > before)
        || (bytes > limit(bytes_max, true) && adds())
    {
        return Err(ValidationError::TooManyRemovals { bytes, bytes_max });
    }

    // Each actor has at least one range, so sessions are counted only if there are many ranges.
    let sessions = |context: &Context| context.actors().filter(|actor| actor.is_session()).count();
    let added = sessions(&joined.context) - sessions(&known);
    let sessions_max = with_reserve(limits.session_actors_max);
    if added > 0 && current.context.ranges_count() + added > sessions_max {
        let count = sessions(&current.context) + added;
        if count > sessions_max {
            return Err(ValidationError::TooManySessions {
                count,
                count_max: limits.session_actors_max,
            });
        }
    }

    // The gaps of other sessions never keep out a store, or the first write of a session.
    let all_gaps_count =
        current.context.all_gaps_count() - known.all_gaps_count() + joined.context.all_gaps_count();
    let is_crowded =
        all_gaps_count > with_reserve(limits.gaps_max.saturating_mul(OBJECT_GAPS_FACTOR));
    for actor in joined.context.actors() {
        let count_max =
            if is_crowded && actor.is_session() { CROWDED_GAPS_MAX } else { limits.gaps_max };
        let count = joined.context.gaps_count(actor);
        if count > with_reserve(count_max)
            && (count > known.gaps_count(actor) || opens_gap(&known, delta, actor))
        {
            return Err(ValidationError::TooManyGaps { count, count_max });
        }
    }
    Ok(())
}

/// Returns whether the delta has a range of the actor's dots that touches no known dot at either
/// end.
fn opens_gap(known: &Context, delta: &Object, actor: Actor) -> bool {
    let is_known = |n: u64| n == 0 || known.covers(Dot { actor, n });
    let own = delta.context.of_actors(std::iter::once(actor));
    own.ranges()
        .any(|(_, lo, hi)| ![lo, lo + 1, hi, hi.saturating_add(1)].into_iter().any(is_known))
}

/// Checks the bytes of a path that the object does not have yet. A longer path that is stored stays
/// usable.
fn validate_path(bytes: usize) -> Result<(), ValidationError> {
    if bytes > PATH_BYTES_MAX {
        Err(ValidationError::PathTooLong { bytes, bytes_max: PATH_BYTES_MAX })
    } else {
        Ok(())
    }
}

struct Validation<'a> {
    /// The current object's context. Content of the delta under these dots is not new.
    seen: &'a Context,
    delta: &'a Object,
    limits: &'a Limits,
    /// The time. Values that have expired by then do not count.
    wall: WallTime,
    has_read: bool,
    base_bytes_left: Cell<usize>,
}

impl<'a> Validation<'a> {
    /// Checks the places of the removals. Another replica may have to keep one that this object
    /// need not keep.
    fn gone(&self, current: &Body) -> Result<(), ValidationError> {
        let bytes = self.delta.gone.iter().map(|(spot, _)| spot.names_bytes()).sum();
        let bytes_max = self.limits.value_bytes_max.saturating_add(PATH_WEIGHT_MAX);
        if self.delta.gone.len() > 1 && bytes > bytes_max {
            return Err(ValidationError::ValueTooLarge { bytes, bytes_max });
        }

        for (spot, context) in self.delta.gone.iter() {
            let here = current.at(&spot.path);
            if let Part::Element(element) = &spot.part
                && here.is_none_or(|here| here.set.get(element).is_none())
            {
                self.bytes(element.bytes_count())?;
            }
            if here.is_none() {
                self.bytes(spot.path.iter().map(String::len).sum())?;
            }
            if !self.seen.covers_all(context) && here.is_none() {
                if spot.path.len() > DEPTH_MAX {
                    return Err(ValidationError::TooDeep {
                        depth: spot.path.len(),
                        depth_max: DEPTH_MAX,
                    });
                }
                validate_path(spot.path.iter().map(String::len).sum())?;
            }
        }
        Ok(())
    }

    /// Checks the place to which `path` leads, and all below it.
    fn body(
        &self,
        current: &Body,
        delta: &'a Body,
        path: &mut Vec<&'a String>,
    ) -> Result<(), ValidationError> {
        for wanted in TypeTag::ALL.into_iter().filter(|tag| self.adds(*tag, current, delta)) {
            if wanted == TypeTag::Map && path.len() >= self.limits.map_depth_max {
                return Err(ValidationError::TooDeep {
                    depth: path.len() + 1,
                    depth_max: self.limits.map_depth_max,
                });
            }
            self.check_type(wanted, current, delta, path)?;
        }

        self.check_removals(current, delta, path)?;
        self.values(delta)?;
        self.siblings(current, delta, path)?;
        self.check_edited_siblings(current, delta, path)?;

        let absent = Body::default();
        for (field, inner) in delta.map.iter() {
            self.bytes(field.len())?;
            path.push(field);
            if current.map.get(field).is_none() {
                validate_path(path.iter().map(|field| field.len()).sum())?;
            }
            self.body(current.map.get(field).unwrap_or(&absent), inner, path)?;
            path.pop();
        }
        Ok(())
    }

    /// Returns whether the delta brings live content of this type that is not at this place yet.
    fn adds(&self, tag: TypeTag, current: &Body, delta: &Body) -> bool {
        match tag {
            TypeTag::Register => delta.written().any(|(dot, _)| !self.seen.covers(dot)),
            TypeTag::Flag => self.has_unseen(&delta.flag),
            TypeTag::Set => self.has_unseen(&delta.set),
            TypeTag::Counter => delta.counter.adds_to(&current.counter),
            TypeTag::Map => {
                let absent = Body::default();
                delta.map.iter().any(|(field, inner)| {
                    let current = current.map.get(field).unwrap_or(&absent);
                    TypeTag::ALL.into_iter().any(|tag| self.adds(tag, current, inner))
                })
            }
        }
    }

    /// Returns the contexts whose dots the delta removes from all content of this type at this
    /// place. (One operation cannot add content to a place and remove only a part of another type
    /// there.)
    fn removed(&self, tag: TypeTag, path: &[&String]) -> Vec<&Context> {
        let mut removed = self.delta.gone.at(path, tag);
        removed.push(&self.delta.context);
        removed
    }

    fn has_unseen(&self, store: &impl DotStore) -> bool {
        store.dots().any(|dot| !self.seen.covers(dot))
    }

    fn values(&self, delta: &Body) -> Result<(), ValidationError> {
        let Body { register, flag: _, set, marks, counter: _, map: _ } = delta;
        register.iter().try_for_each(|(_, entry)| {
            self.bytes(entry.value.bytes.len())?;
            let too_deep = |depth| Err(ValidationError::JsonTooDeep { depth });
            entry.value.excess_depth().map_or(Ok(()), too_deep)
        })?;
        set.iter()
            .chain(marks.iter())
            .try_for_each(|(element, _)| self.bytes(element.bytes_count()))
    }

    fn bytes(&self, bytes: usize) -> Result<(), ValidationError> {
        let bytes_max = self.limits.value_bytes_max;
        if bytes > bytes_max {
            Err(ValidationError::ValueTooLarge { bytes, bytes_max })
        } else {
            Ok(())
        }
    }

    /// Checks the number of siblings that are shown, and also that of all siblings: a write looks
    /// at the expired ones, too.
    fn siblings(
        &self,
        current: &Body,
        delta: &Body,
        path: &[&String],
    ) -> Result<(), ValidationError> {
        let added = delta.register.iter().filter(|(dot, _)| !self.seen.covers(*dot)).count();
        if added == 0 || current.register.len() + added <= self.limits.siblings_max {
            return Ok(());
        }
        let removed = self.removed(TypeTag::Register, path);
        let end = |dot| end_of_removed(&removed, dot);
        let is_shown = |dot: &Dot| !current.is_hidden(*dot, self.wall);
        let shown = (
            current.register.dots().filter(is_shown).count(),
            spared(&current.register, end).filter(is_shown).count(),
        );
        let all = (current.register.len(), spared(&current.register, end).count());
        let count_max = self.limits.siblings_max;
        for ((before, kept), count_max) in [(shown, count_max), (all, count_max * EXPIRED_FACTOR)] {
            // Moderately over the limit, a write is accepted if it replaces as many siblings as it
            // adds.
            let count = kept + added;
            if count > count_max && (count > before || count > count_max * SIBLINGS_EXCHANGE_FACTOR)
            {
                return Err(ValidationError::TooManySiblings { count, count_max });
            }
        }
        Ok(())
    }
}

/// Returns up to which dot of the same actor all are `removed`, beginning with `dot`; `None` if
/// `dot` is not.
fn end_of_removed(removed: &[&Context], dot: Dot) -> Option<u64> {
    removed.iter().filter_map(|context| context.end_of_range(dot)).max()
}

/// Returns the live dots of `store` that are not removed. `end` says up to which dot of the same
/// actor all are removed; these are passed over in one step.
fn spared(store: &impl DotStore, end: impl Fn(Dot) -> Option<u64>) -> impl Iterator<Item = Dot> {
    let mut last = None;
    std::iter::from_fn(move || {
        while !store.is_empty() {
            let from = last.unwrap_or(Dot { actor: Actor(0), n: 0 });
            let mut later = store.between(from, Dot { actor: Actor(u64::MAX), n: u64::MAX });
            let dot = later.find(|dot| last.is_none_or(|last| *dot > last))?;
            let end = end(dot);
            last = Some(Dot { n: end.unwrap_or(dot.n), ..dot });
            if end.is_none() {
                return Some(dot);
            }
        }
        None
    })
}

/// Most bytes of the field names in one path. A merge compares the names once for each dot that it
/// removes below them.
pub(crate) const PATH_BYTES_MAX: usize = 4 << 10;
/// More than the weight of the maps around a value.
const PATH_WEIGHT_MAX: usize = 64 << 10;
/// An operation that removes content may exceed a limit by this part of it.
const RESERVE_DIVISOR: usize = 4;
/// What is gone may weigh this part of an object's limit. The removal of the largest element fits.
const GONE_DIVISOR: usize = 2;
/// An object can have this many times the gaps of one actor. Beyond that, each session can have
/// one.
const OBJECT_GAPS_FACTOR: usize = 32;
/// Gaps of one session in an object that has too many of them.
pub(crate) const CROWDED_GAPS_MAX: usize = 1;
/// A delta may have this many more gaps than its object, even if the limit of gaps is low.
const CLOSED_GAPS_MIN: usize = 4_096;
/// Up to this many times the limit of siblings, a write may replace some of them. Beyond that, it
/// must replace nearly all. Guess: more than the sides of a network partition accept together. A
/// smaller value would refuse ordinary writes after a partition. A larger one lets concurrent
/// writes pile up more siblings.
const SIBLINGS_EXCHANGE_FACTOR: usize = 4;
/// A register can have this many times as many siblings if most of them have expired.
const EXPIRED_FACTOR: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Actor;
    use crate::object::counter::{Cell, Counter};
    use crate::object::gone::Spot;
    use crate::object::keyed::Keyed;
    use crate::object::{Element, Mint, Operation, Totals, Value, bind, merge};
    use crate::time::Day;
    use crate::time::Hlc;

    fn delta(session: u64, n: u64, operation: &Operation, seen: &Object) -> Object {
        let dot = Dot { actor: Actor::session(20_000, session), n };
        let mint = Mint { dot, prev: n - 1, hlc: Hlc(n), total: Some(Totals { p: n, n: 0 }) };
        bind(operation, &mint, seen).unwrap()
    }

    fn state(operations: &[Operation]) -> Object {
        let mut state = Object::default();
        for (at, operation) in operations.iter().enumerate() {
            let made = delta(1, at as u64 + 1, operation, &state);
            state.merge_into(&made);
        }
        state
    }

    fn check(state: &Object, operation: &Operation) -> Result<(), ValidationError> {
        check_at(state, operation, WallTime(0))
    }

    fn check_at(
        state: &Object,
        operation: &Operation,
        wall: WallTime,
    ) -> Result<(), ValidationError> {
        validate(state, &delta(2, 1, operation, state), &Limits::default(), wall)
    }

    fn sibling(byte: &str) -> Operation {
        Operation::AddSibling { value: Value::json(byte.to_owned()) }
    }

    fn field(operation: Operation) -> Operation {
        Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) }
    }

    fn element(size: usize) -> Operation {
        Operation::SetAdd { element: Element::Text("e".repeat(size)) }
    }

    #[test]
    fn a_removal_of_a_large_element_that_is_absent_is_refused() {
        let set = state(&[element(1)]);
        let text = "e".repeat(Limits::default().value_bytes_max + 1);
        let removal = Operation::SetRemove { element: Element::Text(text.clone()) };
        assert!(matches!(check(&set, &removal), Err(ValidationError::ValueTooLarge { .. })));
        assert_eq!(check(&state(&[element(text.len())]), &removal), Ok(()));
    }

    #[test]
    fn a_delta_above_the_limit_is_refused_even_if_its_content_was_removed() {
        let limits =
            Limits { object_bytes_max: 1_000, value_bytes_max: 1_000, ..Limits::default() };
        let large = state(&(900..1_000).map(element).collect::<Vec<_>>());
        let emptied = Object::of_context(large.context.clone());
        assert!(matches!(
            validate(&emptied, &large, &limits, WallTime(0)),
            Err(ValidationError::ObjectTooLarge { .. })
        ));
        assert_eq!(validate(&large, &large, &limits, WallTime(0)), Ok(()));
    }

    #[test]
    fn another_live_type_is_refused_at_every_place() {
        let add = Operation::CounterAdd { by: 1 };
        let add_in_field = field(Operation::CounterAdd { by: 1 });
        let set = state(&[element(1)]);
        let wrong = |field| {
            Err(ValidationError::WrongType { live: TypeTag::Set, wanted: TypeTag::Counter, field })
        };
        assert_eq!(check(&set, &add), wrong(Path::new()));
        assert_eq!(check(&state(&[field(element(1))]), &add_in_field), wrong(vec!["f".into()]));
        assert!(check(&set, &add_in_field).is_err());
        assert!(check(&set, &Operation::Enable).is_err());
        assert!(check(&set, &sibling("1")).is_err());
        let reset = state(&[add.clone(), Operation::CounterReset]);
        assert!(reset.is_vacant());
        for removal in [Operation::SetClear, Operation::Delete, Operation::CounterReset] {
            assert_eq!(check(&set, &removal), Ok(()));
        }
        assert_eq!(check(&reset, &element(1)), Ok(()));
        assert_eq!(check(&state(&[element(1), Operation::Delete]), &add), Ok(()));
    }

    #[test]
    fn a_repeated_operation_passes_validation_even_if_its_place_has_another_type_now() {
        let first = delta(1, 1, &sibling("1"), &Object::default());
        let mut state = first.clone();
        state.merge_into(&delta(1, 2, &Operation::Delete, &state));
        state.merge_into(&delta(1, 3, &element(1), &state));
        assert_eq!(validate(&state, &first, &Limits::default(), WallTime(0)), Ok(()));
    }

    #[test]
    fn expired_values_do_not_count_as_content_of_another_type_or_as_siblings() {
        let until = |end| Operation::AddSibling {
            value: Value { expires_at: Some(WallTime(end)), ..Value::json("true") },
        };
        let add = Operation::CounterAdd { by: 1 };
        for (there, operation) in
            [(until(100), add.clone()), (field(until(100)), field(add.clone()))]
        {
            let register = state(std::slice::from_ref(&there));
            assert!(matches!(
                check_at(&register, &operation, WallTime(99)),
                Err(ValidationError::WrongType { .. })
            ));
            assert_eq!(check_at(&register, &operation, WallTime(100)), Ok(()));
        }

        let field_of_a_map = field(add.clone());
        assert_eq!(check_at(&state(&[until(100)]), &field_of_a_map, WallTime(100)), Ok(()));
        let one_lives = state(&[until(100), until(101)]);
        assert!(matches!(
            check_at(&one_lives, &add, WallTime(100)),
            Err(ValidationError::WrongType { .. })
        ));

        let full = state(&(0..64).map(|_| until(100)).collect::<Vec<_>>());
        assert!(matches!(
            check_at(&full, &until(200), WallTime(99)),
            Err(ValidationError::TooManySiblings { .. })
        ));
        assert_eq!(check_at(&full, &until(200), WallTime(100)), Ok(()));
        let many = state(&(0..1_024).map(|_| until(100)).collect::<Vec<_>>());
        let refused = Err(ValidationError::TooManySiblings { count: 1_025, count_max: 1_024 });
        assert_eq!(check_at(&many, &until(200), WallTime(100)), refused);
        assert_eq!(
            check_at(&many, &Operation::Replace { value: Value::json("1") }, WallTime(100)),
            Ok(())
        );
    }

    #[test]
    fn a_conflict_is_resolved_by_replacing_it_or_removing_one_type() {
        let mut both = delta(1, 1, &sibling("1"), &Object::default());
        both.merge_into(&delta(3, 1, &Operation::CounterAdd { by: 1 }, &Object::default()));
        assert_eq!(both.live_types().collect::<Vec<_>>(), [TypeTag::Register, TypeTag::Counter]);
        assert!(check(&both, &sibling("2")).is_err());
        for resolution in [
            Operation::Replace { value: Value::json("2") },
            Operation::CounterReset,
            Operation::Delete,
        ] {
            assert_eq!(check(&both, &resolution), Ok(()));
        }
    }

    #[test]
    fn values_and_siblings_and_depth_have_limits() {
        let limits = Limits::default();
        let large = "v".repeat(limits.value_bytes_max + 1);
        assert!(matches!(
            check(&Object::default(), &sibling(&large)),
            Err(ValidationError::ValueTooLarge { .. })
        ));
        assert!(matches!(
            check(&Object::default(), &element(large.len())),
            Err(ValidationError::ValueTooLarge { .. })
        ));
        let full = state(&(0..64).map(|n| sibling(&n.to_string())).collect::<Vec<_>>());
        assert_eq!(
            check(&full, &sibling("x")),
            Err(ValidationError::TooManySiblings { count: 65, count_max: 64 })
        );
        assert_eq!(check(&full, &Operation::Replace { value: Value::json("x") }), Ok(()));
        let nested = |depth| (0..depth).fold(Operation::Enable, |inner, _| field(inner));
        assert_eq!(check(&Object::default(), &nested(8)), Ok(()));
        assert_eq!(
            check(&Object::default(), &nested(9)),
            Err(ValidationError::TooDeep { depth: 9, depth_max: 8 })
        );
        let list = |depth: usize| sibling(&["[".repeat(depth), "]".repeat(depth)].concat());
        assert_eq!(check(&Object::default(), &field(list(128))), Ok(()));
        let refused = Err(ValidationError::JsonTooDeep { depth: 129 });
        assert_eq!(check(&Object::default(), &list(129)), refused);
        assert_eq!(check(&Object::default(), &field(list(129))), refused);
    }

    #[test]
    fn an_outline_has_the_weight_and_the_context_of_the_merged_object() {
        let inner = [element(3), Operation::CounterAdd { by: 2 }, sibling("1"), Operation::Enable];
        let other = |operation: Operation| Operation::MapUpdate {
            field: "g".into(),
            operation: Box::new(operation),
        };
        let deep = inner
            .iter()
            .flat_map(|one| [field(one.clone()), field(field(one.clone())), other(one.clone())]);
        let all: Vec<Operation> = inner.iter().cloned().chain(deep).collect();
        let removals =
            [Operation::SetClear, Operation::Delete, Operation::CounterReset, Operation::Disable];
        let remove_field = Operation::MapRemove { field: "f".into() };
        for count in 0..=all.len() {
            let before = state(&all[..count]);
            let nested = removals.iter().cloned().map(field);
            for operation in
                all.iter().chain(&removals).cloned().chain(nested).chain([remove_field.clone()])
            {
                let delta = delta(2, 1, &operation, &before);
                let joined = merge(&before, &delta);
                let outline = before.outline_with(&delta);
                let context = joined.context.of_actors(outline.context.actors());
                assert_eq!(
                    (outline.weight, outline.context),
                    (joined.weight, context),
                    "{operation:?}"
                );
            }
        }
    }

    #[test]
    fn an_object_over_its_limits_takes_what_shrinks_it() {
        let full = state(&(0..5).map(|n| element((1 << 20) - n)).collect::<Vec<_>>());
        assert!(matches!(check(&full, &element(1)), Err(ValidationError::ObjectTooLarge { .. })));
        let remove = Operation::SetRemove { element: Element::Text("e".repeat(1 << 20)) };
        assert_eq!(check(&full, &remove), Ok(()));
        assert_eq!(check(&full, &Operation::SetClear), Ok(()));
    }

    /// Lets three replicas validate a delta each at the same time, again and again. Returns the
    /// object once all are refused.
    fn grow_concurrently(
        mut object: Object,
        limits: &Limits,
        next: impl Fn(&Object, u64) -> Object,
    ) -> Object {
        for round in 1..1_000 {
            let deltas = (0..3).map(|replica| next(&object, 3 * round + replica));
            let validated: Vec<_> = deltas
                .filter(|delta| validate(&object, delta, limits, WallTime(0)).is_ok())
                .collect();
            if validated.is_empty() {
                return object;
            }
            for delta in validated.iter() {
                object.merge_into(delta);
            }
        }
        panic!("the object grows without end");
    }

    /// Returns `new` together with the removal of the object's first live dot.
    fn exchange(object: &Object, new: Object) -> Object {
        merge(&new, &Object::of_context(object.body.dots().take(1).collect()))
    }

    #[test]
    fn replicas_that_validate_swaps_at_the_same_time_cannot_grow_an_object_without_end() {
        let limits = Limits {
            object_bytes_max: 64 << 10,
            siblings_max: 4,
            gaps_max: 4,
            ..Limits::default()
        };
        let nothing = Object::default();

        let set = grow_concurrently(state(&[element(10_000)]), &limits, |object, n| {
            exchange(object, delta(n, 1, &element(10_000 - n as usize), &nothing))
        });
        assert!(set.weight() < 2 * limits.object_bytes_max);
        assert_eq!(
            validate(&set, &delta(2, 1, &Operation::SetClear, &set), &limits, WallTime(0)),
            Ok(())
        );

        let register = grow_concurrently(state(&[sibling("1")]), &limits, |object, n| {
            exchange(object, delta(n, 1, &sibling("1"), &nothing))
        });
        assert!(register.siblings().count() < 20);

        let actor = Actor::session(20_000, 1);
        let gapped = grow_concurrently(with_gaps(nothing.clone(), 1, 2), &limits, |object, n| {
            let (_, second_lo, _) = object.context.ranges().nth(1).unwrap();
            let mut moved = Context::default();
            moved.insert_range(actor, 0, second_lo);
            moved.insert(Dot { actor, n: 100 * n });
            Object::of_context(moved)
        });
        assert!(gapped.context.gaps_count(actor) < 10);
    }

    #[test]
    fn only_sessions_crowd_an_object_and_only_new_ones_are_kept_out() {
        let limits = Limits { crowd_sessions_max: 2, ..Limits::default() };
        let session = |number| Actor::session(20_000, number);
        let written_by = |actors: &[Actor]| {
            Object::of_context(actors.iter().map(|&actor| Dot { actor, n: 1 }).collect())
        };

        assert!(!limits.crowds_out(&written_by(&[Actor(1), Actor(2), session(1)]), session(3)));
        let crowded = written_by(&[session(1), session(2)]);
        assert!(limits.crowds_out(&crowded, session(3)));
        assert!(!limits.crowds_out(&crowded, session(2)));
    }

    #[test]
    fn greater_values_under_reused_dots_cannot_grow_an_object_without_end() {
        let limits = Limits { object_bytes_max: 64 << 10, ..Limits::default() };
        let write = |n: u64, bytes: usize| {
            let operation = Box::new(sibling(&"1".repeat(bytes)));
            delta(
                1,
                n,
                &Operation::MapUpdate { field: n.to_string(), operation },
                &Object::default(),
            )
        };
        let mut object = write(1, 10_000);
        for n in 2..100 {
            object.merge_into(&write(n, 1));
        }

        let grown =
            grow_concurrently(object, &limits, |object, n| exchange(object, write(n - 1, 10_000)));
        assert!(grown.weight() < 2 * limits.object_bytes_max);
        let last = grown.body.dots().next().unwrap();
        assert_eq!(
            validate(&grown, &write(last.n, 10_000), &limits, WallTime(0)),
            Ok(()),
            "a repeat adds nothing"
        );
    }

    #[test]
    fn resets_of_invented_actors_below_a_rising_floor_cannot_grow_an_object_without_end() {
        let limits = Limits { object_bytes_max: 64 << 10, ..Limits::default() };
        let reset = |field: u16, last_day: u16| {
            let actor = Actor::incarnation(1).until(Day(last_day));
            let counter =
                Counter::from_cells([(actor, Cell { pr: 1, ..Cell::default() })].into_iter());
            let map = Keyed::one(format!("{field:01000}"), Body { counter, ..Body::default() });
            Object::new(Context::default(), Body { map, ..Body::default() })
        };

        // Each field has a cell that the next floor drops, and one that stays.
        let mut object = Object::default();
        for day in 1..500 {
            let parts = [reset(day, day + 1), reset(day, 1_000), reset(day - 1, day)];
            let delta = parts.iter().fold(Object::default(), |all, part| merge(&all, part));
            let delta = Object::new(Context::of_floor(Day(day)), delta.body);
            if validate(&object, &delta, &limits, WallTime(0)).is_ok() {
                object.merge_into(&delta);
            }
        }
        assert!(object.weight() < 2 * limits.object_bytes_max, "{}", object.weight());
    }

    #[test]
    fn waiting_removals_cannot_be_swapped_for_more_of_them_without_end() {
        let limits = Limits { object_bytes_max: 64 << 10, ..Limits::default() };
        let actor = Actor::session(20_000, 1);
        let removal = |n: u64| {
            let spot =
                Spot { path: Vec::new(), part: Part::Element(Element::Text(format!("{n:0500}"))) };
            let mut removal = Object::default();
            removal.gone.add(&spot, &[Dot { actor, n }].into_iter().collect());
            removal
        };

        // Each delta brings the write for which the oldest removal waits, and a new removal that
        // waits.
        let grown = grow_concurrently(removal(1), &limits, |object, n| {
            let oldest = object.gone.iter().next().unwrap().1.max(actor);
            let mut delta = merge(&removal(oldest), &removal(n - 1));
            delta.context.insert(Dot { actor, n: oldest });
            delta
        });
        assert!(grown.weight() < 2 * limits.object_bytes_max);
    }

    #[test]
    fn sessions_and_gaps_have_limits() {
        let mut many = Object::default();
        for session in 10..10 + 4_096 {
            many.merge_into(&delta(session, 1, &Operation::Enable, &many));
        }
        let refused = Err(ValidationError::TooManySessions { count: 4_097, count_max: 4_096 });
        assert_eq!(check(&many, &Operation::Enable), refused);
        assert_eq!(check(&many, &Operation::Disable), Ok(()));
        many.merge_into(&delta(10, 2, &Operation::Disable, &many));
        assert_eq!(check(&many, &Operation::Disable), refused, "there is nothing left to remove");

        let gapped = |n: u64| delta(2, 2 * n, &Operation::Enable, &Object::default());
        let mut object = Object::default();
        for n in 1..=64 {
            assert_eq!(validate(&object, &gapped(n), &Limits::default(), WallTime(0)), Ok(()));
            object.merge_into(&gapped(n));
        }
        let refused = Err(ValidationError::TooManyGaps { count: 65, count_max: 64 });
        assert_eq!(validate(&object, &gapped(65), &Limits::default(), WallTime(0)), refused);
        assert_eq!(validate(&object, &gapped(64), &Limits::default(), WallTime(0)), Ok(()));
    }

    #[test]
    fn removals_bring_a_quarter_more_sessions_and_a_replica_can_still_delete() {
        let limits = Limits { session_actors_max: 8, ..Limits::default() };
        let mut object = state(&(0..20).map(element).collect::<Vec<_>>());
        for n in 0..15 {
            let remove = Operation::SetRemove { element: Element::Text("e".repeat(n)) };
            let removal = delta(10 + n as u64, 1, &remove, &object);
            if validate(&object, &removal, &limits, WallTime(0)).is_ok() {
                object.merge_into(&removal);
            }
        }
        assert_eq!(object.context.actors().count(), 10);

        let mint = Mint {
            dot: Dot { actor: Actor::incarnation(7), n: 1 },
            prev: 0,
            hlc: object.hlc_max(),
            total: None,
        };
        let delete = bind(&Operation::Delete, &mint, &object).unwrap();
        assert_eq!(validate(&object, &delete, &limits, WallTime(0)), Ok(()));
    }

    #[test]
    fn a_long_path_is_refused_unless_it_is_stored() {
        let write = |bytes| {
            field(Operation::MapUpdate {
                field: "n".repeat(bytes),
                operation: Box::new(Operation::Enable),
            })
        };
        let remove = field(Operation::MapRemove { field: "n".repeat(4_096) });
        let refused = Err(ValidationError::PathTooLong { bytes: 4_097, bytes_max: 4_096 });
        let empty = Object::default();
        let stored = state(&[write(4_096)]);
        assert_eq!(check(&empty, &write(4_095)), Ok(()));
        assert_eq!(check(&empty, &write(4_096)), refused);
        assert_eq!(
            validate(&empty, &delta(2, 1, &remove, &stored), &Limits::default(), WallTime(0)),
            refused
        );
        assert_eq!(check(&stored, &write(4_096)), Ok(()));
        assert_eq!(check(&stored, &remove), Ok(()));
    }

    /// Returns `delta` with `count` more gaps of `session`.
    fn with_gaps(mut delta: Object, session: u64, count: u64) -> Object {
        for n in 1..=count {
            delta.context.insert(Dot { actor: Actor::session(20_000, session), n: 10 * n });
        }
        delta
    }

    #[test]
    fn a_delta_cannot_split_known_dots_into_more_ranges_than_an_object_can_have() {
        let mut seen = Context::default();
        seen.insert_range(Actor::session(20_000, 1), 0, 1 << 30);
        let object = Object::of_context(seen);
        let refused = Err(ValidationError::TooManyGaps { count: 4_097, count_max: 4_096 });

        let split = |count| with_gaps(Object::default(), 1, count);
        assert_eq!(validate(&object, &split(4_096), &Limits::default(), WallTime(0)), Ok(()));
        assert_eq!(validate(&object, &split(4_097), &Limits::default(), WallTime(0)), refused);
        let clear = delta(2, 1, &Operation::SetClear, &split(4_097));
        assert_eq!(validate(&object, &clear, &Limits::default(), WallTime(0)), refused);
    }

    #[test]
    fn a_smaller_value_does_not_pay_for_gaps() {
        let object = state(&[sibling(&"1".repeat(10_000))]);
        let shorter = delta(2, 1, &Operation::Replace { value: Value::json("1") }, &object);
        let with = |count| {
            validate(
                &object,
                &with_gaps(shorter.clone(), 2, count),
                &Limits::default(),
                WallTime(0),
            )
        };
        // The delta removes content, so it may exceed the limit of 64 gaps by the reserve, which is
        // a quarter: 64 + 16. The 10 kB that it frees allow no more than that.
        assert_eq!(with(80), Ok(()));
        assert_eq!(with(81), Err(ValidationError::TooManyGaps { count: 81, count_max: 64 }));
    }

    #[test]
    fn an_object_with_many_gaps_takes_one_gap_of_each_further_session() {
        let object =
            (10..42).fold(Object::default(), |object, session| with_gaps(object, session, 64));
        let with = |count| {
            validate(
                &object,
                &with_gaps(Object::default(), 2, count),
                &Limits::default(),
                WallTime(0),
            )
        };
        assert_eq!(with(1), Ok(()));
        assert_eq!(with(2), Err(ValidationError::TooManyGaps { count: 2, count_max: 1 }));
    }

    #[test]
    fn removals_of_missing_writes_are_limited_and_leave_the_key_usable() {
        let missing = state(&[element(1)]);
        let mut object = Object::default();
        for n in 1..=5 {
            let remove =
                Operation::SetRemove { element: Element::Text(n.to_string().repeat(1 << 20)) };
            let removal = delta(3, n, &remove, &missing);
            let verdict = validate(&object, &removal, &Limits::default(), WallTime(0));
            assert_eq!(matches!(verdict, Err(ValidationError::TooManyRemovals { .. })), n > 1);
            object.merge_into(&removal);
        }
        assert_eq!(check(&object, &sibling("1")), Ok(()));
        assert_eq!(check(&object, &Operation::Delete), Ok(()));
    }

    #[test]
    fn a_new_session_can_delete_a_full_object_of_counters() {
        let full = state(&[field(Operation::CounterAdd { by: 1 })]);
        let limits =
            Limits { object_bytes_max: full.weight(), session_actors_max: 1, ..Limits::default() };
        assert_eq!(
            validate(&full, &delta(2, 1, &Operation::Delete, &full), &limits, WallTime(0)),
            Ok(())
        );
    }

    #[test]
    fn a_detached_object_keeps_no_part_of_a_frame() {
        let add = Operation::SetAdd { element: Element::Bytes(vec![1].into()) };
        let frame = state(&[sibling("1"), field(sibling("2")), add]).encode();
        let mut decoded = Object::decode_shared(&frame).unwrap();
        let mut merged = merge(&Object::default(), &decoded);
        merged.detach_from(&decoded);
        assert!(!frame.is_unique());
        decoded.detach();
        assert!(frame.is_unique());
        assert_eq!([merged.encode(), decoded.encode()], [frame.clone(), frame]);
    }

    #[test]
    fn gaps_that_split_the_waiting_removals_do_not_make_an_object_huge() {
        let limits = Limits { object_bytes_max: 128 << 10, ..Limits::default() };
        let mut missing = Context::default();
        missing.insert_range(Actor::session(20_000, 1), 0, 1_000);
        let missing = Object::of_context(missing);
        let removals = (1..1_000).map(|n| {
            delta(2, n, &Operation::SetRemove { element: Element::Int(n as i64) }, &missing)
        });
        let gaps = (1..64).map(|n| delta(1, 2 * n, &Operation::Disable, &Object::default()));

        let mut object = Object::default();
        for write in removals.chain(gaps) {
            if validate(&object, &write, &limits, WallTime(0)).is_ok() {
                object.merge_into(&write);
            }
        }
        let settled = Object::decode(&object.encode()).unwrap();
        assert!(settled.context().all_gaps_count() > 60);
        assert!(settled.weight() <= 2 * limits.object_bytes_max, "{}", settled.weight());
    }

    #[test]
    fn removals_and_gaps_that_are_joined_without_their_row_do_not_multiply() {
        let mut seen = Context::default();
        seen.insert_range(Actor::session(20_000, 1), 0, 10_000);
        let row = Object::of_context(seen);
        let remove =
            |n: u64| delta(2, n, &Operation::SetRemove { element: Element::Int(n as i64) }, &row);
        let gaps = (1..2_000).map(|n| delta(1, 2 * n, &Operation::Disable, &Object::default()));
        let writes: Vec<_> =
            (1..200).map(remove).chain(gaps).chain((200..400).map(remove)).collect();

        let mut whole = row.clone();
        let mut joined = Object::default();
        for write in &writes {
            assert_eq!(validate(&whole, write, &Limits::default(), WallTime(0)), Ok(()));
            whole.merge_into(write);
            joined.merge_into(write);
        }
        assert!(joined.weight() <= writes.iter().map(Object::weight).sum(), "{}", joined.weight());
        assert!(joined.has_oversized_encoding() && !whole.has_oversized_encoding());
        assert_eq!(merge(&row, &joined), whole);
    }

    #[test]
    fn removals_and_gaps_do_not_multiply_at_a_replica_that_has_missed_a_write() {
        let mut seen = Context::default();
        seen.insert_range(Actor::session(20_000, 1), 0, 1 << 40);
        let read = Object::of_context(seen);
        let mut row = Object::default();
        for n in 1..1_000 {
            row.merge_into(&delta(
                2,
                n,
                &Operation::SetRemove { element: Element::Int(n as i64) },
                &read,
            ));
        }

        for round in 0..8 {
            let gaps = (1..=100)
                .map(|n| Dot { actor: Actor::session(20_000, 1), n: 2 * (100 * round + n) });
            row.merge_into(&Object::of_context(gaps.collect()));
            row = Object::decode(&row.encode()).unwrap();
        }
        assert!(row.weight() < Limits::default().object_bytes_max, "{}", row.weight());
        assert_eq!(merge(&row, &row).encode(), row.encode());
    }
}
