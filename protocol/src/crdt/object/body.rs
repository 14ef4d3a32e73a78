//! The body of an object: its live content, with one store for each data type. The fields of a map
//! are bodies, too.
//!
//! Shape: a type without content is an empty store, and is left out of the encoding. Several types
//! have content at one place only after concurrent writes (a type conflict).
//! A function that concerns all stores names each field, so it does not compile until it knows a
//! new data type.
//! Invariant: a store disappears with its last dot. A counter stays until its cells are purged
//! (`gc`).

use crate::causality::{Context, Dot};
use crate::id::Actor;
use crate::object::TypeTag;
use crate::object::counter::{Cell, Counter};
use crate::object::dot_map::{DotMap, DotSet};
use crate::object::element::Element;
use crate::object::join::{DotStore, Join};
use crate::object::keyed::Keyed;
use crate::object::register::{self, Entry};
use crate::time::{Hlc, WallTime};

/// The stores at one place: the top level, or one map field.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Body {
    pub(crate) register: DotMap<Entry>,
    pub(crate) flag: DotSet,
    pub(crate) set: Keyed<Element, DotSet>,
    /// The removed elements of the arrays in `register`. They count as a part of the set, but not
    /// as content.
    pub(crate) marks: Keyed<Element, DotSet>,
    pub(crate) counter: Counter,
    pub(crate) map: Keyed<String, Self>,
}

impl Body {
    /// Returns a map with one field; without fields if `body` is empty.
    pub(crate) fn of_field(field: String, body: Self) -> Self {
        Self { map: Keyed::one(field, body), ..Self::default() }
    }

    /// Returns the body that has only `body`, at `path`.
    pub(crate) fn of_path(path: Vec<String>, body: Self) -> Self {
        path.into_iter().rfold(body, |inner, name| Self::of_field(name, inner))
    }

    /// Returns the floors that reset all counters at and below this place. The *floor* of a counter
    /// cell is the part of its totals that a reset has seen, not the floor of a context.
    pub(crate) fn floors(&self) -> Self {
        let Self { register: _, flag: _, set: _, marks: _, counter, map } = self;
        Self {
            counter: counter.floors(),
            map: map.counting_parts(&|_, field| field.floors()),
            ..Self::default()
        }
    }

    /// Returns only what was reset or is included in a number, at and below this place.
    pub(crate) fn resets(&self) -> Self {
        Self {
            counter: self.counter.resets().joined(&self.included_in(|_, _| true)),
            map: self.map.counting_parts(&|_, field| field.resets()),
            ..Self::default()
        }
    }

    /// Returns the content of two pieces of one delta together.
    pub(crate) fn joined(mut self, other: Self) -> Self {
        if self.is_empty() {
            return other;
        }
        if !other.is_empty() {
            self.merge(&other, &mut Join::new(&Context::default()), &[]);
        }
        self
    }

    /// Subtracts the cells and fields of `floors` from `count`. Returns `None` as soon as they are
    /// more.
    pub(crate) fn subtract_floors(&self, count: usize) -> Option<usize> {
        let left = count.checked_sub(self.counter.len())?;
        self.map
            .counting()
            .try_fold(left, |left, field| field.subtract_floors(left.checked_sub(1)?))
    }

    /// Returns the content that `old`, an object with the context `seen`, lacks.
    pub(crate) fn unseen_by(&self, old: &Self, seen: &Context) -> Self {
        let no_dots = DotSet::default();
        let nowhere = Self::default();
        let set = self
            .set
            .parts(&|element, dots| dots.unseen_by(old.set.get(element).unwrap_or(&no_dots), seen));
        let marks = self.marks.parts(&|element, dots| {
            dots.unseen_by(old.marks.get(element).unwrap_or(&no_dots), seen)
        });
        let fields =
            |field: &_, body: &Self| body.unseen_by(old.map.get(field).unwrap_or(&nowhere), seen);
        Self {
            register: self.register.unseen_by(&old.register, seen),
            flag: self.flag.unseen_by(&old.flag, seen),
            set,
            marks,
            counter: self.counter.beyond(&old.counter),
            map: self.map.parts(&fields),
        }
    }

    /// Returns the part of this body that can change when `delta` is merged and `dots` are removed.
    pub(crate) fn touched(&self, delta: &Self, dots: &[Dot]) -> Self {
        Self {
            register: self.register.touched(&delta.register, dots),
            flag: self.flag.touched(&delta.flag, dots),
            set: self.set.touched(&delta.set, dots, DotMap::touched),
            marks: self.marks.touched(&delta.marks, dots, DotMap::touched),
            counter: self.counter.touched(&delta.counter),
            map: self.map.touched(&delta.map, dots, Self::touched),
        }
    }

    /// Calls `visit` with every dot that is live here and not at the same place of `new`.
    pub(crate) fn each_gone(&self, new: &Self, visit: &mut dyn FnMut(Dot)) {
        let Self { register, flag, set, marks, counter: _, map } = self;
        register.each_gone(&new.register, visit);
        flag.each_gone(&new.flag, visit);
        let nothing = DotSet::default();
        for (old, new) in [(set, &new.set), (marks, &new.marks)] {
            for (element, dots) in old.iter() {
                dots.each_gone(new.get(element).unwrap_or(&nothing), visit);
            }
        }
        let nowhere = Self::default();
        for (field, body) in map.iter() {
            body.each_gone(new.map.get(field).unwrap_or(&nowhere), visit);
        }
    }

    /// Returns the live dots of one type at this place that `context` covers.
    pub(crate) fn covered_of_type(&self, tag: TypeTag, context: &Context) -> Vec<Dot> {
        match tag {
            TypeTag::Register => self.register.covered_by(context),
            TypeTag::Flag => self.flag.covered_by(context),
            TypeTag::Set => [self.set.covered_by(context), self.marks.covered_by(context)].concat(),
            TypeTag::Counter => Vec::new(),
            TypeTag::Map => self.map.covered_by(context),
        }
    }

    /// Returns the field below this place that holds `dot`, or else this place.
    pub(crate) fn holder(&self, dot: Dot) -> &Self {
        self.map.holder(dot).map_or(self, |below| below.holder(dot))
    }

    /// Returns whether `dot`, here or below, is a removal mark, an expiry mark or a value that has
    /// expired at `wall`.
    pub(crate) fn is_hidden(&self, dot: Dot, wall: WallTime) -> bool {
        let here = self.holder(dot);
        here.marks.contains(dot)
            || here
                .register
                .get(dot)
                .is_some_and(|entry| entry.value.is_expired(wall) || entry.is_expiry_mark())
    }

    /// Returns how many of the counter cells in the fields that are here are live after a merge of
    /// `delta`.
    pub(crate) fn live_cells_below_after(&self, delta: &Self) -> usize {
        delta.map.iter().fold(self.map.live_cells(), |count, (field, change)| {
            let Some(field) = self.map.get(field) else { return count };
            let after = field.counter.live_count_after(&change.counter)
                + field.live_cells_below_after(change);
            count + after - field.live_cells()
        })
    }

    /// Gives the register value of `dot`, here or below, a buffer of its own.
    pub(crate) fn detach(&mut self, dot: Dot) {
        if let Some(entry) = self.register.value_mut(dot) {
            entry.value.bytes = entry.value.bytes.to_vec().into();
        } else if let Some(below) = self.map.holder_mut(dot) {
            below.detach(dot);
        }
    }

    /// Returns the body at `path`.
    pub(crate) fn at(&self, path: &[String]) -> Option<&Self> {
        path.iter().try_fold(self, |body, field| body.map.get(field))
    }

    pub(crate) fn is_live(&self) -> bool {
        self.live_types().next().is_some()
    }

    pub(crate) fn live_types(&self) -> impl Iterator<Item = TypeTag> {
        TypeTag::ALL.into_iter().filter(|tag| match tag {
            TypeTag::Register => !self.register.is_empty(),
            TypeTag::Flag => !self.flag.is_empty(),
            TypeTag::Set => !self.set.is_empty(),
            TypeTag::Counter => self.counter.is_live(),
            TypeTag::Map if self.map.live_cells() > 0 => true,
            TypeTag::Map if self.map.marks_count() > 0 => {
                self.map.dots_count() > self.map.marks_count()
            }
            TypeTag::Map => self.map.dots().next().is_some(),
        })
    }

    /// Returns whether an element was added or removed at this place.
    pub(crate) fn has_element_edits(&self) -> bool {
        !self.set.is_empty() || !self.marks.is_empty()
    }

    /// Returns whether there is a register value at or below this place.
    pub(crate) fn has_value(&self) -> bool {
        self.written().next().is_some() || self.map.iter().any(|(_, field)| field.has_value())
    }

    pub(crate) fn hlc_max(&self) -> Hlc {
        let Self { register, flag, set, marks, counter, map } = self;
        let mut latest = Hlc::default();
        let mut note = |date: Hlc| latest = latest.max(date);
        for (_, entry) in register.iter() {
            note(entry.hlc);
        }
        for dots in set.iter().chain(marks.iter()).map(|(_, dots)| dots).chain([flag]) {
            for (_, date) in dots.iter() {
                note(*date);
            }
        }
        for (_, cell) in counter.iter() {
            note(cell.live_date());
        }
        for (_, field) in map.iter() {
            note(field.hlc_max());
        }
        latest
    }

    pub(crate) fn prune_lww(&mut self, join: &mut Join<'_>) {
        let Self { register, flag: _, set: _, marks: _, counter: _, map } = self;
        if let Some((winner, _)) = register::winner(register) {
            register.retain(join, |dot, entry| dot == winner || entry.is_expiry_mark());
        }
        map.shrink(join, Self::prune_lww);
    }

    /// Calls `visit` with the losers in the registers that `delta` writes to.
    pub(crate) fn each_lww_loser_by(&self, delta: &Self, visit: &mut dyn FnMut(Dot)) {
        if !delta.register.is_empty()
            && let Some((winner, _)) = register::winner(&self.register)
        {
            for dot in self.written().map(|(dot, _)| dot).filter(|dot| *dot != winner) {
                visit(dot);
            }
        }
        for (field, delta) in delta.map.iter() {
            if let Some(here) = self.map.get(field) {
                here.each_lww_loser_by(delta, visit);
            }
        }
    }

    /// Calls `visit` with the dot of every register value that lost, nested ones too.
    pub(crate) fn each_lww_loser(&self, visit: &mut dyn FnMut(Dot)) {
        if let Some((winner, _)) = register::winner(&self.register) {
            for dot in self.written().map(|(dot, _)| dot).filter(|dot| *dot != winner) {
                visit(dot);
            }
        }
        for (_, field) in self.map.iter() {
            field.each_lww_loser(visit);
        }
    }

    /// Calls `visit` with every counter cell at or below this place, and with the floors that
    /// numbers include.
    pub(crate) fn each_cell(&self, visit: &mut dyn FnMut(Actor, &Cell)) {
        let Self { register, flag: _, set: _, marks: _, counter, map } = self;
        for (actor, cell) in counter.iter() {
            visit(actor, cell);
        }
        for floors in register.iter().filter_map(|(_, entry)| entry.included.floors()) {
            for (actor, cell) in floors.iter() {
                visit(actor, cell);
            }
        }
        for field in map.counting() {
            field.each_cell(visit);
        }
    }
}

impl DotStore for Body {
    fn is_empty(&self) -> bool {
        let Self { register, flag, set, marks, counter, map } = self;
        register.is_empty()
            && flag.is_empty()
            && set.is_empty()
            && marks.is_empty()
            && counter.is_empty()
            && map.is_empty()
    }

    fn contains(&self, dot: Dot) -> bool {
        let Self { register, flag, set, marks, counter: _, map } = self;
        register.contains(dot)
            || flag.contains(dot)
            || set.contains(dot)
            || marks.contains(dot)
            || map.contains(dot)
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        let Self { register, flag, set, marks, counter: _, map } = self;
        register.dots().chain(flag.dots()).chain(set.dots()).chain(marks.dots()).chain(map.dots())
    }

    fn between(&self, first: Dot, last: Dot) -> impl Iterator<Item = Dot> {
        let Self { register, flag, set, marks, counter: _, map } = self;
        let own = register.between(first, last).chain(flag.between(first, last));
        own.chain(set.between(first, last))
            .chain(marks.between(first, last))
            .chain(map.between(first, last))
    }

    fn live_cells(&self) -> usize {
        let Self { register: _, flag: _, set: _, marks: _, counter, map } = self;
        counter.live_count() + map.live_cells()
    }

    fn reset_cells(&self) -> usize {
        self.counter.len() - self.counter.live_count() + self.map.reset_cells()
    }

    fn marks_count(&self) -> usize {
        self.marks.dots_count() + self.map.marks_count()
    }

    fn has_cells(&self) -> bool {
        let Self { register, flag: _, set: _, marks: _, counter, map } = self;
        !counter.is_empty()
            || map.has_cells()
            || register.iter().any(|(_, entry)| entry.included.floors().is_some())
    }

    fn merge(&mut self, other: &Self, join: &mut Join<'_>, covered: &[Dot]) {
        let Self { register, flag, set, marks, counter, map } = self;
        register.merge(&other.register, join, covered);
        flag.merge(&other.flag, join, covered);
        set.merge(&other.set, join, covered);
        marks.merge(&other.marks, join, covered);
        counter.merge(&other.counter, join);
        map.merge(&other.map, join, covered);
    }

    fn weight(&self) -> usize {
        let Self { register, flag, set, marks, counter, map } = self;
        register.weight()
            + flag.weight()
            + set.weight()
            + marks.weight()
            + counter.weight()
            + map.weight()
    }

    fn nested_weight(&self) -> usize {
        KEYED_WEIGHT
            * (usize::from(!self.set.is_empty())
                + usize::from(!self.marks.is_empty())
                + usize::from(!self.map.is_empty()))
    }
}

/// Bytes of a set or a map without its entries: its lists, and the allocations that they begin
/// with.
pub(super) const KEYED_WEIGHT: usize = 216;
