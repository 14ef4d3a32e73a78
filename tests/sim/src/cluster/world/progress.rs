//! Reports that a request between nodes is in progress, as the hosts of real nodes make them.
//!
//! Shape: a report needs a word from the node that was asked, be it a receipt or a frame of its
//! own. So it travels from that node to the caller, and is lost and delayed like any message.
//! Source: docs/design/wire.md#narrow-links.

use shoal_core::node::{Input, LinkId};
use shoal_protocol::id::RequestId;

use super::{Event, Parcel, World};
use crate::cluster::mutant::Mutant;

/// A request, by its connection and its id.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProgressReport {
    epoch: u64,
    request: RequestId,
    /// Whether the report rests on receipts for a message, which need both directions.
    needs_receipts: bool,
}

impl ProgressReport {
    /// Returns the report for a request or a response that waits for a link.
    pub(super) const fn of(parcel: &Parcel) -> Self {
        Self { epoch: parcel.epoch, request: parcel.request, needs_receipts: true }
    }

    /// Returns the report that the node which was asked makes by itself.
    pub(super) const fn of_callee(link: LinkId, request: RequestId) -> Self {
        Self { epoch: link.0, request, needs_receipts: false }
    }
}

impl World {
    pub(super) fn send_progress(&mut self, report: ProgressReport) {
        let Some((caller, callee)) = self.network.pair_of(report.epoch) else { return };
        let is_reading = self.is_running(callee)
            && self.hosts[callee].still_until <= self.now
            && self.network.passes((caller, callee));
        if (report.needs_receipts && !is_reading) || self.mutant == Some(Mutant::NoProgressReports)
        {
            return;
        }
        if let Some(after) = self.network.delay(&mut self.dice, (callee, caller)) {
            self.agenda.plan(self.now + after, Event::Progress { caller, report });
        }
    }

    pub(super) fn deliver_progress(&mut self, report: ProgressReport) {
        let Some((caller, callee)) = self.network.pair_of(report.epoch) else { return };
        self.count("reports of progress");
        let at = self.hosts[callee].config.node;
        self.feed(caller, Input::InProgress { at, requests: vec![report.request] });
    }
}
