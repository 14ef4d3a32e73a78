//! Reports on exchanges that fail.
//!
//! Source: docs/design/repair.md#stalled-repair.

use shoal_protocol::healing::FailingRepair;
use shoal_protocol::time::Instant;

use super::ReportView;

impl<T: Copy> ReportView<'_, T> {
    pub(super) fn failing_repairs(&self, now: Instant) -> Vec<FailingRepair> {
        self.repair.failing(now, |node| self.view.name_of(node))
    }

    /// Returns one warning for each peer and cause.
    pub(crate) fn stall_warnings(&self, now: Instant) -> impl Iterator<Item = String> {
        let stalled = self.failing_repairs(now).into_iter().filter(|failing| failing.is_stalled);
        stalled.filter_map(|failing| self.stall_warning(&failing))
    }

    fn stall_warning(&self, failing: &FailingRepair) -> Option<String> {
        let (first, others) = failing.partitions.split_first()?;
        let more =
            if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        Some(format!(
            "repair is stalled: {} has made no progress with {} for {} min in partition {} ({}){more}, because {} \
             (docs/runbooks/stalled-repair.md)",
            self.view.own.name,
            self.view.name_of(failing.peer),
            failing.for_s / 60,
            first.index,
            first.class,
            failing.cause
        ))
    }
}
