//! Binds the parts of a patch, and the operations on fields that have a base.
//!
//! Invariant: the dot of a part depends only on its position in the patch. Two nodes that bind one
//! numbered patch to different reads therefore put no dot in two places. `kept_atomic` is the one
//! exception. Expiry marks can depend on the read, so they take the dots before all other parts.

use std::sync::Arc;

use super::{BindError, Binding};
use crate::causality::{Context, Dot};
use crate::object::body::Body;
use crate::object::dot_map::DotMap;
use crate::object::gone::Part;
use crate::object::keyed::Keyed;
use crate::object::register::Entry;
use crate::object::{Conflict, Object, Operation, Patch, PatchError, Path, TypeTag, Value};
use crate::sorted::SortedMap;
use crate::time::{Hlc, WallTime};

impl Binding<'_> {
    pub(super) fn patch(&mut self, patch: &Patch) -> Result<Body, BindError> {
        patch.check()?;
        self.is_patch = true;
        self.mark_number = self.mint.dot.n;
        self.mint.dot.n +=
            patch.parts.iter().filter(|(_, part)| part.is_expiry_mark()).count() as u64;
        if !patch.is_whole() {
            return self.fields(&patch.parts, &self.observed.body);
        }

        // The parts have nothing left to remove.
        self.remove_all();
        let nothing = Context::default();
        let mut blind = Binding {
            mark_number: self.mark_number,
            whole: self.whole,
            is_replacing: true,
            ..Binding::new(self.mint, self.totals, self.observed, &nothing)
        };
        Ok(blind.fields(&patch.parts, &Body::default())?.joined(self.observed.body.floors()))
    }

    /// Lets a single write into a field replace the edits there, and a reset the written value.
    /// Returns the counter floors for that: the totals up to which the counters are reset.
    pub(super) fn change_other_layer(&mut self, operation: &Operation, here: &Body) -> Body {
        if let Operation::Put { value } | Operation::Replace { value } = operation {
            // A plain counter or set stays, and validation refuses a value of another type.
            let has_value = self.latest_seen(here).is_some();
            let replaces = |tag| has_value || value.resembled_type() == Some(tag);
            if replaces(TypeTag::Set) {
                self.remove_element_edits(operation, here);
            }
            if replaces(TypeTag::Counter) {
                return Body { counter: here.counter.floors(), ..Body::default() };
            }
        } else if let Operation::AddSibling { value } = operation {
            return self.edits_before_sibling(value, here);
        } else if matches!(operation, Operation::SetClear | Operation::CounterReset)
            && let Some((value, tag)) = self.latest_seen(here).zip(operation.type_tag())
        {
            let is_latest = value.is_base_of(tag, &mut self.base_bytes_left);
            self.remove_bases(tag, is_latest, here);
        }
        Body::default()
    }

    /// Removes the edits that must not apply to a new sibling, and returns the floors for that.
    fn edits_before_sibling(&mut self, value: &Value, here: &Body) -> Body {
        // A number begins where the numbers beside it do.
        let is_number = value.integer().is_some();
        let mut counter = here.included_in(|dot, _| is_number && self.seen.covers(dot));
        // Likewise, an array gets no edits that those beside it have taken up.
        if here.has_element_edits() && value.elements().is_some() {
            let kept = here.kept_by_all_arrays(self.seen);
            let seen = kept.minus(&kept.minus(self.seen));
            self.replace(Part::Type(TypeTag::Set), &seen);
        }

        if (here.has_element_edits() || here.counter.is_live())
            && let cutoff @ WallTime(1..) = here.cutoff(Conflict::Siblings, self.mint.hlc.wall())
        {
            let (dots, expired) = here.edits_before(cutoff);
            self.replace(Part::Type(TypeTag::Set), &dots.collect());
            counter = counter.joined(&expired);
        }
        Body { counter, ..Body::default() }
    }

    /// Removes what has expired in the fields that get an expiry mark. An old value would hide the
    /// mark, and old edits would count again. Returns the floors for that.
    pub(super) fn restart_expired(&mut self, operation: &Operation, whole: &Object) -> Body {
        let observed = self.observed;
        let mut all = Body::default();
        for path in operation.marked_fields() {
            let cutoff = whole.body.at(path).and_then(|field| field.ended_at(self.mint.hlc.wall()));
            let Some((cutoff, here)) = cutoff.zip(observed.body.at(path)) else { continue };
            let (dots, counter) = here.edits_before(cutoff);
            self.path = path.to_vec();
            self.replace(Part::Type(TypeTag::Register), &observed.context);
            if here.elements_since(cutoff).next().is_some() {
                self.replace(Part::Type(TypeTag::Set), &dots.collect());
            } else if here.has_element_edits() {
                self.replace(Part::Type(TypeTag::Set), &observed.context);
            }
            let floors = Body { counter, ..Body::default() };
            all = all.joined(
                path.iter().rfold(floors, |inner, name| Body::of_field(name.clone(), inner)),
            );
        }
        all
    }

    /// Binds the `edits` of the current place with their expiry mark, which replaces those that
    /// were observed.
    fn expiring_field(
        &mut self,
        mark: &Value,
        edits: &[(Path, Operation)],
        here: &Body,
    ) -> Result<Body, BindError> {
        let mut earlier = Context::default();
        for (dot, entry) in here.register.iter() {
            if entry.is_expiry_mark() && self.seen.covers(dot) {
                earlier.insert(dot);
            }
        }
        self.replace(Part::Type(TypeTag::Register), &earlier);
        let dot = Dot { n: self.mark_number, ..self.mint.dot };
        let register = DotMap::one(dot, Entry::new(Hlc(0), mark.clone()));
        self.mark_number += 1;

        // An edit that is dated after its own expiry would stay for ever.
        let date = self.mint.hlc;
        let passed = mark.expired_at(date.wall());
        self.mint.hlc = passed.map_or(date, |end| Hlc(0).next(WallTime(end.0.saturating_sub(1))));
        let body = self.field(edits, here)?;
        self.mint.hlc = date;
        Ok(Body { register, ..body })
    }

    /// Binds parts whose paths lead through the current place.
    fn fields(&mut self, parts: &[(Path, Operation)], here: &Body) -> Result<Body, BindError> {
        let depth = self.path.len();
        let absent = Body::default();
        let mut fields = SortedMap::for_count(parts.len());
        for parts in parts.chunk_by(|a, b| a.0[depth] == b.0[depth]) {
            let (path, _) = &parts[0];
            let here = here.map.get(&path[depth]).unwrap_or(&absent);
            self.path.push(path[depth].clone());
            let is_inside = |(path, _): &(Path, Operation)| path.len() > depth + 1;
            let body = if !parts.iter().any(is_inside) {
                self.field(parts, here)?
            } else if !is_inside(&parts[0]) {
                self.replaced_field(parts, here)?
            } else if let Some(body) = self.kept_atomic(parts) {
                body
            } else if self.latest_seen(here).is_some_and(Value::has_members) {
                return Err(BindError::InsideValue);
            } else if parts.iter().any(|(_, part)| {
                matches!(part.type_tag(), None | Some(TypeTag::Register)) && !part.is_expiry_mark()
            }) {
                self.fields(parts, here)?.joined(self.remove_types_except(TypeTag::Map, here))
            } else {
                self.remove_placeholder(parts, here);
                self.fields(parts, here)?
            };
            fields.insert(Arc::new(self.path.pop().unwrap_or_default()), body);
        }
        Ok(Body { map: Keyed::from_stores(fields), ..Body::default() })
    }

    /// Binds the `parts` inside the current place as one value, if they replace an atomic one. The
    /// value gets the dot of the first of them, and the other dots stay unused.
    fn kept_atomic(&mut self, parts: &[(Path, Operation)]) -> Option<Body> {
        if !self.is_replacing {
            return None;
        }
        let register = self.write(&self.whole.atomic_replacement(&self.path, parts)?);
        self.mint.dot.n = self.mint.dot.n.saturating_add(parts.len() as u64);
        Some(Body { register, ..Body::default() })
    }

    /// Binds the removal of the current place, and then the parts inside it.
    fn replaced_field(
        &mut self,
        parts: &[(Path, Operation)],
        here: &Body,
    ) -> Result<Body, BindError> {
        let (removal, inner) = parts.split_at(1);
        let floors = self.field(removal, here)?;

        let was_replacing = std::mem::replace(&mut self.is_replacing, true);
        let body = match self.kept_atomic(inner) {
            Some(body) => body,
            // The parts have nothing left to remove.
            None => self.fields(inner, &Body::default())?,
        };
        self.is_replacing = was_replacing;
        Ok(body.joined(floors))
    }

    /// Binds the parts whose path is the current place: one, or several on a set, of which
    /// `SetClear` is the first.
    fn field(&mut self, parts: &[(Path, Operation)], here: &Body) -> Result<Body, BindError> {
        // Only a forged patch has an expiry mark without additions.
        let (_, first) = parts.first().ok_or(PatchError::InvalidPart)?;
        if let Some(mark) = first.value().filter(|_| first.is_expiry_mark()) {
            return self.expiring_field(mark, &parts[1..], here);
        }
        let clears = matches!(first, Operation::SetClear | Operation::CounterReset);
        let has_base =
            self.latest_seen(here).is_some_and(|value| value.resembled_type() == first.type_tag());
        let mut body = match first.type_tag() {
            Some(tag @ (TypeTag::Register | TypeTag::Flag | TypeTag::Map)) => {
                self.remove_element_edits(first, here);
                self.remove_types_except(tag, here)
            }
            // Other content stays. Validation then refuses an addition, and nothing is lost.
            Some(tag @ (TypeTag::Counter | TypeTag::Set)) => {
                if clears {
                    self.remove_bases(tag, has_base, here);
                }
                self.remove_placeholder(parts, here);
                Body::default()
            }
            None => Body::default(),
        };

        for (_, operation) in parts {
            body = body.joined(self.at(operation, here)?);
            self.mint.dot.n = self.mint.dot.n.saturating_add(1);
            if self.gone.len() > 1 && self.gone.ranges_count() > GONE_RANGES_MAX {
                return Err(BindError::TooManyRemovals);
            }
        }
        Ok(body)
    }

    /// Removes the written values of a counter or set that is cleared, which would otherwise show
    /// without their edits. If one of them `is_latest`, the other values go, too, because under
    /// `lww` it has hidden them.
    fn remove_bases(&mut self, tag: TypeTag, is_latest: bool, here: &Body) {
        let mut bases = Context::default();
        for (dot, entry) in here.register.iter() {
            if !is_latest
                && self.seen.covers(dot)
                && entry.value.is_base_of(tag, &mut self.base_bytes_left)
            {
                bases.insert(dot);
            }
        }
        self.replace(Part::Type(TypeTag::Register), if is_latest { self.seen } else { &bases });
    }

    /// Removes `null` or `{}` from the current place, if no other sibling was seen and the parts
    /// bring content.
    fn remove_placeholder(&mut self, parts: &[(Path, Operation)], here: &Body) {
        // An expired value stays, or the edits that have expired with it would count again.
        let wall = self.mint.hlc.wall();
        let mut seen = here
            .written()
            .filter(|(dot, entry)| self.seen.covers(*dot) && !entry.value.is_expired(wall));
        if seen.next().is_some_and(|(_, entry)| entry.value.is_placeholder())
            && seen.all(|(_, entry)| entry.value.is_placeholder())
            && parts.iter().any(|(_, part)| {
                part.brings_content() && part.counter_by() != Some(0) && !part.is_expiry_mark()
            })
        {
            self.remove(Part::Type(TypeTag::Register));
        }
    }

    /// Removes the other types that were seen at the current place. Returns the floors that reset
    /// their counters.
    fn remove_types_except(&mut self, kept: TypeTag, here: &Body) -> Body {
        for tag in TypeTag::ALL.into_iter().filter(|tag| *tag != kept) {
            if !here.covered_of_type(tag, self.seen).is_empty() {
                self.remove(Part::Type(tag));
            }
        }
        // Cells that are reset already get their floors again, for a replica that has missed that
        // reset.
        if kept == TypeTag::Map {
            Body { counter: here.counter.floors(), ..Body::default() }
        } else {
            here.floors()
        }
    }

    /// Removes the edits of elements that a write has seen. An array also removes those that an
    /// earlier write has replaced, for a replica that has missed that write.
    fn remove_element_edits(&mut self, write: &Operation, here: &Body) {
        let is_array = write.value().and_then(Value::resembled_type) == Some(TypeTag::Set);
        if is_array || !here.covered_of_type(TypeTag::Set, self.seen).is_empty() {
            self.remove(Part::Type(TypeTag::Set));
        }
    }

    fn latest_seen<'b>(&self, here: &'b Body) -> Option<&'b Value> {
        let seen = here.register.iter().filter(|(dot, _)| self.seen.covers(*dot));
        seen.max_by_key(|(dot, entry)| (entry.hlc, *dot)).map(|(_, entry)| &entry.value)
    }
}

/// Most ranges in the removals of a patch, each of which repeats the context. A full patch of a
/// crowded key fits.
const GONE_RANGES_MAX: usize = 64 << 10;
