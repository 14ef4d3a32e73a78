//! Binds the parts of a patch, and the operations on fields that have a base.
//!
//! Invariant: the dot of a part depends only on its position in the patch. Two nodes that bind one numbered patch to
//! different reads therefore never put one dot in two places.

use std::sync::Arc;

use super::{BindError, Binding};
use crate::causality::Context;
use crate::object::body::Body;
use crate::object::gone::Part;
use crate::object::join::{DotStore, Join};
use crate::object::keyed::Keyed;
use crate::object::{Element, Operation, Patch, Path, TypeTag, Value};
use crate::sorted::SortedMap;

impl Binding<'_> {
    pub(super) fn patch(&mut self, patch: &Patch) -> Result<Body, BindError> {
        patch.check()?;
        self.is_patch = true;
        if !patch.is_whole() {
            return self.fields(&patch.parts, &self.observed.body);
        }

        // The parts have nothing left to remove.
        self.remove_all();
        let nothing = Context::default();
        let mut blind = Binding::new(self.mint, self.totals, self.observed, &nothing);
        Ok(joined(blind.fields(&patch.parts, &Body::default())?, self.observed.body.floors()))
    }

    /// Applies a single operation to the base in its field. Returns the content that this adds to the delta.
    pub(super) fn change_base(&mut self, operation: &Operation, here: &Body) -> Body {
        if let Operation::SetRemove { element } = operation {
            return self.remove_from_base(&[element], here).unwrap_or_default();
        }
        let empties = matches!(operation, Operation::SetClear)
            || matches!(operation, Operation::CounterReset) && here.counter.is_live();
        if empties
            && let Some((value, tag)) = self.latest_seen(here).zip(operation.type_tag())
            && value.is_base_of(tag, &mut self.base_bytes_left)
        {
            self.remove(Part::Type(TypeTag::Register));
        }
        Body::default()
    }

    /// Binds parts whose paths lead through the current place.
    fn fields(&mut self, parts: &[(Path, Operation)], here: &Body) -> Result<Body, BindError> {
        let (depth, absent) = (self.path.len(), Body::default());
        let mut fields = SortedMap::for_count(parts.len());
        for parts in parts.chunk_by(|a, b| a.0[depth] == b.0[depth]) {
            let (path, _) = &parts[0];
            let here = here.map.get(&path[depth]).unwrap_or(&absent);
            self.path.push(path[depth].clone());
            let body = if path.len() == depth + 1 {
                self.field(parts, here)?
            } else if self.latest_seen(here).is_some_and(Value::has_members) {
                return Err(BindError::InsideValue);
            } else if parts.iter().any(|(_, part)| matches!(part.type_tag(), None | Some(TypeTag::Register))) {
                joined(self.fields(parts, here)?, self.remove_types_except(TypeTag::Map, here))
            } else {
                self.remove_placeholder(parts, here);
                self.fields(parts, here)?
            };
            fields.insert(Arc::new(self.path.pop().unwrap_or_default()), body);
        }
        Ok(Body { map: Keyed::from_stores(fields), ..Body::default() })
    }

    /// Binds the parts whose path is the current place: one, or several on a set, of which `SetClear` is the first.
    fn field(&mut self, parts: &[(Path, Operation)], here: &Body) -> Result<Body, BindError> {
        let (_, first) = &parts[0];
        let clears = matches!(first, Operation::SetClear | Operation::CounterReset);
        let has_base = self.latest_seen(here).is_some_and(|value| value.resembled_type() == first.type_tag());
        let mut body = match first.type_tag() {
            Some(tag @ (TypeTag::Register | TypeTag::Flag | TypeTag::Map)) => self.remove_types_except(tag, here),
            // Other content stays. Validation then refuses an addition, and nothing is lost.
            Some(TypeTag::Counter | TypeTag::Set) => {
                if clears && has_base {
                    self.remove(Part::Type(TypeTag::Register));
                }
                self.remove_placeholder(parts, here);
                Body::default()
            }
            None => Body::default(),
        };

        let removed: Vec<&Element> = parts.iter().filter_map(|(_, operation)| removed_element(operation)).collect();
        for (_, operation) in parts {
            if has_base && !clears && removed_element(operation).is_some_and(|element| element == removed[0]) {
                body = joined(body, self.remove_from_base(&removed, here).ok_or(BindError::NotASet)?);
            }
            body = joined(body, self.at(operation, here)?);
            self.mint.dot.n = self.mint.dot.n.saturating_add(1);
            if self.gone.len() > 1 && self.gone.ranges_count() > GONE_RANGES_MAX {
                return Err(BindError::TooManyRemovals);
            }
        }
        Ok(body)
    }

    /// Removes `null` or `{}` from the current place, if no other sibling was seen and the parts bring content.
    fn remove_placeholder(&mut self, parts: &[(Path, Operation)], here: &Body) {
        if self.latest_seen(here).is_some()
            && here.register.iter().all(|(dot, entry)| entry.value.is_placeholder() || !self.seen.covers(dot))
            && parts.iter().any(|(_, part)| part.brings_content())
        {
            self.remove(Part::Type(TypeTag::Register));
        }
    }

    /// Removes the other types that were seen at the current place. Returns the floors that reset their counters.
    fn remove_types_except(&mut self, kept: TypeTag, here: &Body) -> Body {
        let mut floors = Body::default();
        for tag in here.live_types().filter(|tag| *tag != kept) {
            let has_dots = !here.covered_of_type(tag, self.seen).is_empty();
            if has_dots {
                self.remove(Part::Type(tag));
            }
            if tag == TypeTag::Counter {
                floors.counter = here.counter.floors();
            } else if tag == TypeTag::Map && (has_dots || here.map.live_cells() > 0) {
                floors.map = here.map.counting_parts(Body::floors);
            }
        }
        floors
    }

    /// Writes the base of a set again without `removed`, which is in order. Returns `None` if there is no such base.
    fn remove_from_base(&mut self, removed: &[&Element], here: &Body) -> Option<Body> {
        let base = self.latest_seen(here)?;
        base.is_base_of(TypeTag::Set, &mut self.base_bytes_left).then(|| {
            let Some(rest) = base.without(removed) else { return Body::default() };
            // Concurrent writes of one array show as one value.
            let equal = here.register.iter().filter(|(_, entry)| entry.value == *base);
            self.replace_all(Part::Type(TypeTag::Register), equal.map(|(dot, _)| dot));
            Body { register: self.write(&rest), ..Body::default() }
        })
    }

    fn latest_seen<'b>(&self, here: &'b Body) -> Option<&'b Value> {
        let seen = here.register.iter().filter(|(dot, _)| self.seen.covers(*dot));
        seen.max_by_key(|(dot, entry)| (entry.hlc, *dot)).map(|(_, entry)| &entry.value)
    }
}

/// Returns the content of two pieces of one delta together.
pub(super) fn joined(mut body: Body, other: Body) -> Body {
    if body.is_empty() {
        return other;
    }
    if !other.is_empty() {
        body.merge(&other, &mut Join::new(&Context::default()), &[]);
    }
    body
}

const fn removed_element(operation: &Operation) -> Option<&Element> {
    if let Operation::SetRemove { element } = operation { Some(element) } else { None }
}

/// Most ranges in the removals of a patch, each of which repeats the context. A full patch of a crowded key fits.
const GONE_RANGES_MAX: usize = 64 << 10;
