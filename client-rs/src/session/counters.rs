//! The rules for binding operations on counters.
//!
//! A delta does not say "add 2", which would count again when it is repeated. It says "this session
//! has added 7 in all". So each total contains all earlier additions of the session, and must
//! contain none that the application was told had failed:
//! - A counter operation is bound only when the earlier ones on its key have a verdict: applied,
//!   refused or unknown.
//! - A refused addition is subtracted from the total. One with an unknown outcome stays in it,
//!   because a replica may have it.
//!
//! A *patch* changes several fields at once, and must show as a whole. A later total would deliver
//! its addition without its other fields. So the session adds no more to such a counter until the
//! patch is known to be stored or refused, and never in another region, which may lack the patch.

use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::object::{Object, Operation, Path, Totals};

use super::totals::Running;
use super::{BindError, Open, Session, Verdict};

/// What an operation does to counters. For most operations, that is nothing.
pub(super) struct CounterPlan {
    /// Whether the operation adds to a counter or resets one.
    pub(super) is_counting: bool,
    /// For each addition: the path of the counter, and the amount.
    pub(super) added: Vec<(Path, i64)>,
    /// For each addition: the session's totals after it.
    pub(super) totals: Vec<Totals>,
}

impl Session {
    /// Checks that the counters of an operation may be changed now, and computes their new totals.
    pub(super) fn plan_counters(
        &self,
        place: &Place,
        operation: &Operation,
        observed: &Object,
    ) -> Result<CounterPlan, BindError> {
        // An operation that replaces or deletes a field also resets the counters in it.
        let is_counting = operation.binds_counters() || observed.resets_more_than(operation, 0);
        if is_counting && self.counting.contains(place) {
            return Err(BindError::EarlierOpen);
        }

        let added = operation.additions();
        let mut totals = Vec::new();
        for (path, by) in &added {
            totals.push(self.total_after(place, path, *by)?);
        }
        Ok(CounterPlan { is_counting, added, totals })
    }

    /// Returns whether this session can make the additions of an operation, now or after the open
    /// counter operation on its key. If not, another session can, because its totals begin at zero.
    #[must_use]
    pub fn can_add(&self, place: &Place, operation: &Operation) -> bool {
        self.counting.contains(place)
            || operation.additions().iter().all(|(path, _)| self.can_add_at(place, path))
    }

    /// Lets the session add no more to the counters of an operation that was given up, but that a
    /// copy of its bytes may yet bring to a replica. Its total would then hide later additions.
    pub fn end_additions(&mut self, place: &Place, operation: &Operation) {
        for (path, _) in operation.additions() {
            self.totals.block(place, &path);
        }
    }

    fn can_add_at(&self, place: &Place, path: &Path) -> bool {
        let running = self.totals.of(place, path);
        let has_moved = running.region != 0 && running.region != self.region;
        running.patch.is_none() && !has_moved && self.totals.has_capacity(place, path)
    }

    /// Returns the running totals of a counter after adding `by`.
    fn total_after(&self, place: &Place, path: &Path, by: i64) -> Result<Totals, BindError> {
        if !self.can_add_at(place, path) {
            return Err(BindError::SessionOver);
        }
        self.totals.of(place, path).totals.plus(by).ok_or_else(|| BindError::Invalid {
            reason: "the running total of the counter exceeds 2^64".into(),
        })
    }

    /// Keeps the new totals of an operation that was bound as `dot`.
    pub(super) fn record_counters(
        &mut self,
        place: &Place,
        operation: &Operation,
        dot: Dot,
        plan: &CounterPlan,
    ) {
        let patch = (operation.dots_count() > 1).then_some(dot.n);
        for ((path, _), &totals) in plan.added.iter().zip(&plan.totals) {
            // Only a patch ties the counter to a region.
            let region =
                if patch.is_some() { self.region } else { self.totals.of(place, path).region };
            self.totals.set(place, path, Running { totals, patch, region });
        }
        if plan.is_counting {
            self.counting.insert(place.clone());
        }
    }

    /// Applies the verdict of an operation to its counters.
    pub(super) fn close_counters(&mut self, open: &Open, verdict: Verdict) {
        if open.counting {
            self.counting.remove(&open.place);
        }
        if verdict == Verdict::Unknown {
            return;
        }

        for (path, by) in &open.added {
            self.totals.release(&open.place, path);
            if verdict == Verdict::Refused {
                self.totals.take_back(&open.place, path, *by);
            }
        }
    }
}
