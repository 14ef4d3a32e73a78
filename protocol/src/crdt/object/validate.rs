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
        && bytes > current.weight + CONTEXT_RANGE_WEIGHT * current.context.ranges_count();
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
mod tests;
