//! The sums of a counter: one cell in the place of the cells of many actors that have ended.
//!
//! Every session that adds to a counter leaves a cell, so a busy counter would grow for ever. An
//! actor that has ended adds nothing more, and tombstone GC can add up such cells. Replicas do that
//! at different times, so a merge must handle a sum on one side and its parts on the other without
//! counting them twice.
//!
//! Shape: a sum's actor is `Actor::sum(since, through)`, with the earliest and the latest last day
//! of the actors in it. A sum covers a run of days without a gap, so all replicas begin their sums
//! on the same days, and can compare the totals. A sum has all additions of the actors that ended
//! on its days. So the later of two sums that overlap replaces the earlier one and the cells that
//! it contains, and takes only their resets. A sum that is completely reset is dropped when its run
//! has ended.
//! Source: docs/design/tombstone-gc.md#counters.
//! Invariants: a sum never grows in a merge, and never vanishes in one. Resets of a part of a sum
//! are combined by taking the greater one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Cell, Counter, Totals};
use crate::id::Actor;
use crate::sorted::SortedMap;
use crate::time::Day;

/// A cell with the first and the last day on which its actors have ended.
#[derive(Clone, Copy)]
struct Span {
    since: Day,
    through: Day,
    is_sum: bool,
    cell: Cell,
}

/// Cells in the order of `through`.
pub(crate) struct Spans(Vec<Span>);

impl Counter {
    /// Returns the last day that a sum covers.
    pub(crate) fn summed_through(&self) -> Option<Day> {
        let (actor, _) = self.cells.last_up_to(&Actor::sum(Day(u16::MAX), Day(u16::MAX)))?;
        actor.summed_days().map(|(_, through)| through)
    }

    pub(crate) fn sums(&self) -> Spans {
        Spans::of(self.iter(), is_sum)
    }

    /// Returns the cells of the actors that have ended by `day`, and the sums of such cells.
    pub(crate) fn ended_by(&self, day: Day) -> Spans {
        Spans::of(self.iter(), |actor| actor.has_ended_by(day))
    }

    /// Returns the counter of a replica that has all additions of the actors that ended by `day`,
    /// once it has summed them.
    pub(crate) fn purged(&self, day: Day) -> Self {
        let mut sums = self.ended_by(day).runs();
        // Another replica may add the next day to a sum that ends on `day`.
        sums.retain(|sum| sum.cell.is_live() || sum.through == day);
        let oldest = sums.drain(..sums.len().saturating_sub(SUMS_MAX - 1)).reduce(Span::plus);
        self.with_sums(oldest.into_iter().chain(sums), day)
    }

    /// Returns the counter with sums for the actors that have ended by `day`.
    pub(crate) fn summed(&self, day: Day) -> Self {
        self.with_sums(self.ended_by(day).runs(), day)
    }

    /// Returns whether `delta` resets other amounts than those of the sums at `horizon`. A sum
    /// cannot tell which additions such a reset has seen: another reset may have seen other ones,
    /// and some may be lost.
    pub(crate) fn is_sum_split_by(&self, delta: &Self, horizon: Day) -> bool {
        let resets = delta.ended_by(horizon);
        if resets.0.is_empty() {
            return false;
        }

        let unknown = delta.beyond(self).ended_by(horizon);
        let is_split = |sum: &Span| {
            let Cell { pr, nr, .. } = resets
                .ending_in(sum)
                .iter()
                .fold(Cell::default(), |all, part| all.plus(&part.cell));
            let Totals { p, n } = sum.cell.totals();
            // Equal amounts alone prove nothing: the earlier reset may have taken them from other
            // cells.
            let is_repeated =
                (pr, nr) == (sum.cell.pr, sum.cell.nr) && unknown.ending_in(sum).is_empty();
            sum.cell.is_live() && !is_repeated && ![(0, 0), (p, n)].contains(&(pr, nr))
        };
        self.purged(horizon).sums().0.iter().any(is_split)
    }

    /// Returns the additions beyond `floors`, the totals that a number includes. If either side has
    /// summed some days, all cells of these days are compared as that sum.
    pub(crate) fn beyond_floors(&self, floors: &Self) -> Self {
        let all_sums = Spans::of(self.iter().chain(floors.iter()), is_sum);
        let group_of = |actor: Actor| {
            let day = actor.last_day();
            let widest = all_sums.0.iter().rfind(|sum| (sum.since..=sum.through).contains(&day));
            widest.map_or(actor, |sum| Actor::sum(sum.since, sum.through))
        };
        let grouped = |counter: &Self| {
            let mut groups = SortedMap::<Actor, Cell>::new();
            for (actor, cell) in counter.iter() {
                let group = groups.or_default(&group_of(actor));
                *group = if group.is_zero() { *cell } else { group.plus(cell) };
            }
            groups
        };

        let mut groups = grouped(self);
        for (actor, floor) in grouped(floors).into_iter() {
            groups.or_default(&actor).join(&floor);
        }
        Self::from_cells(groups.into_iter().filter(|(_, cell)| cell.is_live()))
    }

    /// Returns the `floors` that leave the same additions once this counter is purged at `day`.
    pub(crate) fn purged_floors(&self, floors: &Self, day: Day) -> Self {
        // The floors come from a replica that has purged more. They fit the next purge.
        if floors.summed_through().is_some_and(|through| through > day) {
            return floors.clone();
        }
        let beyond = self.beyond_floors(floors).ended_by(day);
        let ended = floors.ended_by(day);

        let mut sums = self.purged(day).ended_by(day).0;
        sums.retain(|sum| !ended.ending_in(sum).is_empty());
        for sum in &mut sums {
            let parts = beyond.ending_in(sum).iter();
            let left = parts.fold(Cell::default(), |all, part| all.plus(&part.cell));
            let pr = sum.cell.p.saturating_sub(left.p - left.pr);
            let nr = sum.cell.n.saturating_sub(left.n - left.nr);
            sum.cell = Cell { pr, nr, ..Cell::default() };
        }
        floors.with_sums(sums, day)
    }

    /// Returns whether a merge of `other` changes a sum, or brings cells that a sum may contain.
    pub(super) fn meets_sum(&self, other: &Self) -> bool {
        let is_in = |through: Day| other.cells.keys().any(|actor| actor.has_ended_by(through));
        !other.is_empty()
            && (other.summed_through().is_some() || self.summed_through().is_some_and(is_in))
    }

    /// Returns the merge of two counters, of which at least one has a sum.
    pub(crate) fn merged_around_sums(&self, other: &Self) -> Self {
        let through = self.summed_through().max(other.summed_through()).unwrap_or_default();
        let mine = self.ended_by(through);
        let theirs = other.ended_by(through);

        // Choose the sums from the latest to the earliest, skipping each that overlaps a chosen
        // one.
        let mut sums: Vec<Span> = Vec::new();
        for sum in Spans::of(self.iter().chain(other.iter()), is_sum).0.into_iter().rev() {
            if sums.last().is_none_or(|later| sum.through < later.since) {
                sums.push(
                    sum.with_resets_of(mine.ending_in(&sum)).with_resets_of(theirs.ending_in(&sum)),
                );
            }
        }

        let sums = Spans(sums.into_iter().rev().collect());

        // Cells on the days of a chosen sum are already counted in it. The others merge as usual.
        let mut cells = SortedMap::<Actor, Cell>::new();
        for (actor, cell) in
            self.iter().chain(other.iter()).filter(|(actor, _)| !sums.overlap(*actor))
        {
            cells.or_default(&actor).join(cell);
        }
        Self::from_cells(cells.into_iter().chain(sums.0.into_iter().map(Span::into_sum)))
    }

    /// Replaces the cells of the actors that have ended by `day`.
    fn with_sums(&self, sums: impl IntoIterator<Item = Span>, day: Day) -> Self {
        let others = self
            .iter()
            .filter(|(actor, _)| !actor.has_ended_by(day))
            .map(|(actor, cell)| (actor, *cell));
        Self::from_cells(others.chain(sums.into_iter().map(Span::into_sum)))
    }
}

impl Spans {
    /// Sorts the selected cells. Of those with the same last day, the longest one comes last.
    fn of<'a>(
        cells: impl Iterator<Item = (Actor, &'a Cell)>,
        select: impl Fn(Actor) -> bool,
    ) -> Self {
        let spans: Vec<Span> = cells
            .filter(|(actor, _)| select(*actor))
            .map(|(actor, cell)| Span::of(actor, *cell))
            .collect();
        // A heap makes the browser client smaller than `sort` does.
        let order: BinaryHeap<_> = spans
            .iter()
            .enumerate()
            .map(|(at, span)| (span.through, Reverse(span.since), at))
            .collect();
        Self(order.into_sorted_vec().into_iter().map(|(_, _, at)| spans[at]).collect())
    }

    /// Returns whether one of these cells shares a day with the cell of `actor`.
    pub(crate) fn overlap(&self, actor: Actor) -> bool {
        let requested = Span::of(actor, Cell::default());
        let next = self.0.get(self.0.partition_point(|span| span.through < requested.since));
        next.is_some_and(|span| span.since <= requested.through)
    }

    /// Returns the cells whose last day is one of the days of `sum`.
    fn ending_in(&self, sum: &Span) -> &[Span] {
        let rest = &self.0[self.0.partition_point(|span| span.through < sum.since)..];
        &rest[..rest.partition_point(|span| span.through <= sum.through)]
    }

    /// Returns one sum for each run of days.
    fn runs(self) -> Vec<Span> {
        let mut sums: Vec<Span> = Vec::new();
        for span in self.0 {
            let empty = Span { cell: Cell::default(), ..span };
            let sum = sums.pop_if(|sum| span.since <= sum.through.plus(1)).unwrap_or(empty);
            sums.push(sum.plus(span));
        }
        sums
    }
}

impl Span {
    fn of(actor: Actor, cell: Cell) -> Self {
        let (since, through) = actor.summed_days().unwrap_or((actor.last_day(), actor.last_day()));
        Self { since: since.min(through), through, is_sum: is_sum(actor), cell }
    }

    fn into_sum(self) -> (Actor, Cell) {
        (Actor::sum(self.since, self.through), self.cell)
    }

    fn plus(self, other: Self) -> Self {
        let since = self.since.min(other.since);
        let through = self.through.max(other.through);
        Self { since, through, is_sum: true, cell: self.cell.plus(&other.cell) }
    }

    /// Returns this sum with the resets of `parts`, the cells that another counter has for its
    /// days.
    fn with_resets_of(mut self, parts: &[Self]) -> Self {
        let last_sum = parts.iter().find(|part| part.is_sum && part.through == self.through);
        if let Some(same) = last_sum.filter(|sum| sum.since == self.since) {
            self.cell.join(&same.cell);
            return self;
        }

        let Totals { p, n } = self.cell.totals();
        let Cell { pr, nr, .. } = self.cell;
        let inside = parts.iter().filter(|part| part.since >= self.since);
        let mut seen = inside.fold(Cell::default(), |all, part| all.plus(&part.cell));
        if last_sum.is_some() {
            // Both have all additions of these days, but the other counter may have dropped some
            // that are reset.
            seen.pr = p.saturating_sub(seen.p.saturating_sub(seen.pr));
            seen.nr = n.saturating_sub(seen.n.saturating_sub(seen.nr));
        }
        self.cell.pr = pr.max(seen.pr.min(p));
        self.cell.nr = nr.max(seen.nr.min(n));
        self
    }
}

impl Cell {
    /// Adds the numbers of two cells. A reset proves the total that it has seen. Totals that stayed
    /// at their limit would swallow all later additions. So in steps of 2^63, totals are cancelled
    /// by their resets, and by each other.
    fn plus(&self, other: &Self) -> Self {
        let add = |part: fn(&Self) -> u64| u128::from(part(self)) + u128::from(part(other));
        let live = [
            add(|cell| cell.p.saturating_sub(cell.pr)),
            add(|cell| cell.n.saturating_sub(cell.nr)),
        ];
        let common = live[0].min(live[1]) >> 63 << 63;
        let pr = (add(|cell| cell.pr) % (1 << 63)) as u64;
        let nr = (add(|cell| cell.nr) % (1 << 63)) as u64;
        let total = |reset: u64, live: u128| {
            u64::try_from(u128::from(reset) + live - common).unwrap_or(u64::MAX)
        };
        Self {
            p: total(pr, live[0]),
            n: total(nr, live[1]),
            pr,
            nr,
            date: self.live_date().max(other.live_date()),
        }
    }
}

const fn is_sum(actor: Actor) -> bool {
    actor.summed_days().is_some()
}

/// Most sums of one counter. The first one takes in the runs that exceed this number.
const SUMS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns counters with any sums and cells that do not overlap.
    fn any_counter() -> impl Strategy<Value = Counter> {
        let number = || prop_oneof![0..4u64, Just(1 << 63), Just(u64::MAX)];
        let part = (1..8u16, 0..4u16, [number(), number(), number(), number()]).prop_map(
            |(day, length, [p, n, pr, nr])| {
                let actor = if length == 3 {
                    cell(day, 0, 0, 0).0
                } else {
                    Actor::sum(Day(day), Day(day + length))
                };
                (actor, Cell { p, n, pr, nr, ..Cell::default() })
            },
        );
        prop::collection::vec(part, 0..5).prop_map(|parts| {
            Counter::default().merged_around_sums(&Counter::from_cells(parts.into_iter()))
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(shoal_testkit::tier::count("cases", [2_000, 20_000, 200_000])))]

        #[test]
        fn two_replicas_become_equal_whatever_sums_they_have(a in any_counter(), b in any_counter()) {
            let merged = a.merged_around_sums(&b);
            prop_assert_eq!(&b.merged_around_sums(&a), &merged);
            for side in [&a, &b, &merged, &Counter::default()] {
                prop_assert_eq!(&side.merged_around_sums(&merged), &merged);
            }
        }
    }

    fn cell(day: u16, p: u64, n: u64, pr: u64) -> (Actor, Cell) {
        (Actor::incarnation(1).until(Day(day)), Cell { p, n, pr, ..Cell::default() })
    }

    #[test]
    fn huge_totals_that_cancel_each_other_swallow_no_later_addition() {
        let counter =
            Counter::from_cells([cell(2, u64::MAX, u64::MAX, 0), cell(3, 100, 0, 0)].into_iter());
        assert_eq!([2, 3].map(|day| counter.purged(Day(day)).value()), [100, 100]);
        assert_eq!(counter.purged(Day(2)).purged(Day(3)), counter.purged(Day(3)));
    }

    #[test]
    fn a_huge_total_that_is_reset_swallows_no_other_addition() {
        for total in [0, u64::MAX] {
            let counter = Counter::from_cells(
                [cell(2, 5, 0, 0), cell(3, total, 0, u64::MAX), cell(4, 7, 0, 0)].into_iter(),
            );
            assert_eq!([3, 4].map(|day| counter.purged(Day(day)).value()), [12, 12]);
        }
    }

    #[test]
    fn a_merge_with_nothing_keeps_a_sum_whatever_its_numbers() {
        for reset in [1, 1 << 63, u64::MAX] {
            let cell = Cell { pr: reset, nr: reset, ..Cell::default() };
            let sum = Counter::from_cells(
                [(Actor::sum(Day::NONE, Day::NONE), cell), (Actor::sum(Day(5), Day(6)), cell)]
                    .into_iter(),
            );
            assert_eq!(Counter::default().merged_around_sums(&sum), sum);
        }
    }

    #[test]
    fn a_late_reset_does_not_let_an_old_sum_reset_newer_additions() {
        let old = Counter::from_cells([cell(2, 50, 0, 50)].into_iter()).summed(Day(2));
        let new =
            Counter::from_cells([cell(2, 0, 0, 50), cell(9, 7, 0, 0)].into_iter()).purged(Day(9));
        let reset_more =
            Counter::from_cells([cell(2, 50, 0, 50), cell(3, 6, 0, 6)].into_iter()).summed(Day(3));
        assert_eq!([old, reset_more].map(|old| new.merged_around_sums(&old).value()), [7, 7]);
    }

    #[test]
    fn a_reset_is_exact_if_its_replica_has_dropped_cells_that_another_one_has_summed() {
        for gap in [1, 2] {
            let read = cell(2 + gap, 7, 0, 0);
            let later = cell(3 + gap, 100, 0, 0);
            let reset =
                Counter::from_cells([cell(2, 5, 0, 5), read].into_iter()).purged(Day(2)).floors();
            let other =
                Counter::from_cells([cell(2, 5, 0, 5), read, later].into_iter()).purged(Day(9));
            assert_eq!(other.merged_around_sums(&reset).value(), 100);
        }
    }

    #[test]
    fn a_counter_that_is_used_now_and_then_does_not_grow() {
        let all = Counter::from_cells((1..=100).map(|week| cell(7 * week, 3, 0, 0)));
        let early = all.purged(Day(350));
        let late = all.purged(Day(700));
        assert_eq!((late.len(), late.value()), (SUMS_MAX, 300));
        assert_eq!(early.purged(Day(700)), late);
        assert_eq!(
            [early.merged_around_sums(&late), late.merged_around_sums(&early)],
            [late.clone(), late]
        );
    }
}
