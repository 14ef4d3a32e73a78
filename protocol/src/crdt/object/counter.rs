//! A counter: one cell for each actor. Merging takes the greater value of every number in a cell.
//!
//! This is a PN-counter that can also be reset. For example, A adds 5, and B reads 5 and resets the
//! counter while A adds 2 more. A's cell becomes `p = 7`, and B's delta sets `pr = 5` in that cell.
//! In either order of arrival, the value is 7 - 5 = 2. A repeated delta changes nothing, because it
//! carries totals and not amounts.
//!
//! Shape: `p` and `n` are an actor's running totals of additions and subtractions. The floors `pr`
//! and `nr` are the parts of these totals that resets have seen. The value is the sum of `(max(p,
//! pr) - pr) - (max(n, nr) - nr)` over all cells. So a reset removes exactly the part that its
//! client saw, and concurrent additions stay.
//! Source: docs/design/data-model.md#types. The cells of ended actors are summed; see `sum`.
//! Invariant: no cell has only totals and floors of zero.

mod sum;

use serde::{Deserialize, Serialize};

use crate::causality::Context;
use crate::id::Actor;
use crate::object::join::Join;
use crate::sorted::SortedMap;
use crate::time::{Hlc, WallTime};

/// One actor's running totals on one counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Sum of all additions.
    pub p: u64,
    /// Sum of all subtractions.
    pub n: u64,
}

impl Totals {
    /// Returns the totals after adding `by`; `None` if a total would exceed 64 bits.
    #[must_use]
    pub fn plus(self, by: i64) -> Option<Self> {
        if by >= 0 {
            Some(Self { p: self.p.checked_add(by.unsigned_abs())?, ..self })
        } else {
            Some(Self { n: self.n.checked_add(by.unsigned_abs())?, ..self })
        }
    }
}

/// One actor's part of a counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) p: u64,
    pub(crate) n: u64,
    pub(crate) pr: u64,
    pub(crate) nr: u64,
    /// The date of the latest addition; 0 at the top level, and in a reset.
    pub(crate) date: Hlc,
}

impl Cell {
    /// Returns the highest known totals. A floor can be higher than the total, if the reset arrived
    /// before the additions that it had seen.
    pub(crate) fn totals(&self) -> Totals {
        Totals { p: self.p.max(self.pr), n: self.n.max(self.nr) }
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.totals() == Totals::default()
    }

    /// Returns the cell that resets this one.
    pub(crate) fn floor(&self) -> Self {
        let Totals { p, n } = self.totals();
        Self { pr: p, nr: n, ..Self::default() }
    }

    /// Returns the date of the latest addition; 0 if all are reset.
    pub(crate) fn live_date(&self) -> Hlc {
        if self.is_live() { self.date } else { Hlc::default() }
    }

    /// Returns whether some additions or subtractions are not reset.
    pub(crate) fn is_live(&self) -> bool {
        self.p > self.pr || self.n > self.nr
    }

    pub(crate) fn join(&mut self, other: &Self) {
        self.p = self.p.max(other.p);
        self.n = self.n.max(other.n);
        self.pr = self.pr.max(other.pr);
        self.nr = self.nr.max(other.nr);
        self.date = self.date.max(other.date);
    }

    /// Returns the part that is not reset, limited to the range of `i64`.
    pub(crate) fn value(&self) -> i64 {
        clamp_to_i64(self.balance())
    }

    fn balance(&self) -> i128 {
        i128::from(self.p.saturating_sub(self.pr)) - i128::from(self.n.saturating_sub(self.nr))
    }
}

/// Cells by actor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counter {
    cells: SortedMap<Actor, Cell>,
    /// How many of them are live.
    live_count: usize,
}

impl Counter {
    /// Creates a counter from cells, without those that are all zero.
    pub(crate) fn from_cells(cells: impl Iterator<Item = (Actor, Cell)>) -> Self {
        let mut counter = Self::default();
        for (actor, cell) in cells {
            counter.insert(actor, cell);
        }
        counter
    }

    fn insert(&mut self, actor: Actor, cell: Cell) {
        if !cell.is_zero() {
            self.live_count += usize::from(cell.is_live());
            self.live_count -=
                usize::from(self.cells.insert(actor, cell).is_some_and(|old| old.is_live()));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.cells.len()
    }

    pub(crate) fn is_live(&self) -> bool {
        self.live_count > 0
    }

    /// Returns the number of cells that are not removed.
    pub(crate) fn live_count(&self) -> usize {
        self.live_count
    }

    /// Returns how many of the cells that are here are live after a merge of `delta`.
    pub(crate) fn live_count_after(&self, delta: &Self) -> usize {
        if self.summed_through().or(delta.summed_through()).is_some() {
            return self.merged_around_sums(&delta.resets()).live_count;
        }
        delta.iter().fold(self.live_count, |count, (actor, change)| {
            let Some(mut cell) = self.cells.get(&actor).copied() else { return count };
            let was_live = cell.is_live();
            cell.join(change);
            count + usize::from(cell.is_live()) - usize::from(was_live)
        })
    }

    /// Returns whether this delta has an addition that `current` has neither counted nor reset.
    pub(super) fn adds_to(&self, current: &Self) -> bool {
        self.iter().any(|(actor, cell)| {
            let known = current.cell(actor);
            cell.is_live() && (cell.p > known.p.max(known.pr) || cell.n > known.n.max(known.nr))
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Actor, &Cell)> {
        self.cells.iter().map(|(actor, cell)| (*actor, cell))
    }

    pub(crate) fn contains(&self, actor: Actor) -> bool {
        self.cells.contains_key(&actor)
    }

    pub(crate) fn cell(&self, actor: Actor) -> Cell {
        self.cells.get(&actor).copied().unwrap_or_default()
    }

    /// Returns the sum of the cells, limited to the range of `i64`.
    #[cfg(test)]
    pub(crate) fn value(&self) -> i64 {
        clamp_to_i64(self.cells.values().map(Cell::balance).sum())
    }

    /// Returns the sum of the live cells that are not dated before `cutoff`; `None` if there is
    /// none.
    pub(crate) fn sum_since(&self, cutoff: WallTime) -> Option<i128> {
        let cells = self.cells.values().filter(|cell| cell.is_live() && cell.date.wall() >= cutoff);
        cells.map(Cell::balance).reduce(|sum, part| sum + part)
    }

    /// Returns the cells that would change `old` in a merge.
    pub(crate) fn beyond(&self, old: &Self) -> Self {
        let changes = |(actor, cell): &(Actor, Cell)| {
            let before = old.cell(*actor);
            let mut after = before;
            after.join(cell);
            after != before
        };
        Self::from_cells(self.iter().map(|(actor, cell)| (actor, *cell)).filter(changes))
    }

    /// Returns the cells that a merge of `delta` can change, and one more if there are others.
    pub(crate) fn touched(&self, delta: &Self) -> Self {
        let other =
            self.iter().map(|(actor, _)| actor).find(|actor| !delta.cells.contains_key(actor));
        let actors = delta.iter().map(|(actor, _)| actor).chain(other);
        Self::from_cells(actors.map(|actor| (actor, self.cell(actor))))
    }

    /// Returns the floors that reset every cell.
    pub(crate) fn floors(&self) -> Self {
        Self::from_cells(self.iter().map(|(actor, cell)| (actor, cell.floor())))
    }

    /// Returns only what was reset.
    pub(crate) fn resets(&self) -> Self {
        Self::from_cells(
            self.iter()
                .map(|(actor, cell)| (actor, Cell { pr: cell.pr, nr: cell.nr, ..Cell::default() })),
        )
    }

    /// Returns the cells that `keep` selects.
    pub(crate) fn only(&self, keep: impl Fn(Actor, &Cell) -> bool) -> Self {
        Self::from_cells(
            self.iter()
                .filter(|(actor, cell)| keep(*actor, cell))
                .map(|(actor, cell)| (actor, *cell)),
        )
    }

    /// Returns the merge of two counters that belong to no object.
    pub(crate) fn joined(mut self, other: &Self) -> Self {
        self.merge(other, &mut Join::new(&Context::default()));
        self
    }

    pub(crate) fn merge(&mut self, other: &Self, join: &mut Join<'_>) {
        if self.meets_sum(other) {
            let merged = self.merged_around_sums(other);
            join.change(self.weight(), merged.weight());
            *self = merged;
            return;
        }
        for (actor, cell) in &other.cells {
            let mine = self.cells.or_default(actor);
            if mine.is_zero() {
                join.gain(CELL_WEIGHT);
            }
            let was_live = mine.is_live();
            mine.join(cell);
            self.live_count = self.live_count + usize::from(mine.is_live()) - usize::from(was_live);
        }
    }

    pub(crate) fn weight(&self) -> usize {
        CELL_WEIGHT * self.cells.len()
    }
}

/// Limits the sum to the range of `i64`.
pub(super) fn clamp_to_i64(sum: i128) -> i64 {
    sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// Estimated size of a cell in bytes: an actor, four totals and a date.
pub(super) const CELL_WEIGHT: usize = 48;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floor_that_came_before_its_additions_still_removes_them() {
        let mut cell = Cell { pr: 5, ..Cell::default() };
        cell.join(&Cell { p: 5, ..Cell::default() });
        assert_eq!(cell.value(), 0);
        assert_eq!(Cell { pr: 9, ..cell }.totals(), Totals { p: 9, n: 0 });
        cell.join(&Cell { p: 7, ..Cell::default() });
        assert_eq!(cell.value(), 2);
    }

    #[test]
    fn totals_end_and_values_hold_at_the_ends() {
        assert_eq!(Totals { p: u64::MAX, n: 0 }.plus(1), None);
        assert_eq!(Totals::default().plus(i64::MIN), Some(Totals { p: 0, n: 1 << 63 }));
        let full = Cell { p: u64::MAX, ..Cell::default() };
        assert_eq!(Counter::from_cells([(Actor(1), full)].into_iter()).value(), i64::MAX);
    }
}
