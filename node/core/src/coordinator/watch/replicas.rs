//! Which replicas a watch can ask, and how many of them it needs.

use shoal_protocol::error::{RequestError, saturating_u8};
use shoal_storage::invariants::Violation;

use super::cursor::Marks;
use super::{Watch, WatchStage};
use crate::coordinator::quorum::Tally;
use crate::coordinator::{OpContext, Step, validate};

impl Watch {
    /// Returns a tally that needs enough replicas of each active layout to include one with every
    /// acknowledged write. The client's first request needs more replicas: the client reads all data after it, and each
    /// of these reads must ask one of the replicas that the cursor has a mark for.
    pub(super) fn quorum(&self, cx: &OpContext<'_>) -> Tally {
        let layout = |ring: &crate::cluster::ring::Ring| {
            let numbers = ring.numbers(self.partition.class);
            let met_by_reads = if self.seen.is_none() { numbers.n - numbers.r + 1 } else { 0 };
            let primaries = ring.preference(self.partition).primaries.iter().copied().collect();
            (primaries, saturating_u8(numbers.pulls()).max(met_by_reads))
        };
        Tally::new(cx.around.rings.iter().map(layout).collect())
    }

    /// Returns whether, in some layout, enough replicas were followed without a gap to report every
    /// acknowledged write.
    pub(super) fn leads_on(&self, cx: &OpContext<'_>, marks: &Marks) -> bool {
        cx.around.rings.iter().any(|ring| {
            let primaries = &ring.preference(self.partition).primaries;
            let followed = primaries.iter().filter(|node| marks.get(*node).is_some_and(|seen| seen.is_whole));
            followed.count() >= ring.numbers(self.partition.class).pulls()
        })
    }

    /// Checks that a watch that waits for changes does so at enough replicas to hear of every acknowledged write.
    pub(super) fn check_waiting(&self, cx: &OpContext<'_>) -> Result<(), RequestError> {
        let (replied, needed) = self.quorum(cx).reach(|node| self.waiting.contains(node));
        let is_deaf = self.stage == WatchStage::Waiting && self.seen.is_some() && replied < needed;
        if is_deaf { Err(RequestError::Unavailable { replied, needed }) } else { Ok(()) }
    }

    /// Fails if the keyspace was dropped, because no replica reports that.
    pub(crate) fn end_if_dropped(&mut self, cx: &OpContext<'_>) -> Step {
        validate::keyspace(cx.around, self.place.keyspace)
            .map_or_else(|gone| self.respond(Err(gone)), |_| Step::Pending)
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        self.reading.values().try_for_each(|reading| reading.tally.check_invariants())
    }
}
