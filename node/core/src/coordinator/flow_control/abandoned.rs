//! Requests that replicas have not responded to when their operation ends.
//!
//! Invariant: a client cannot pile up work at replicas by leaving, or by short deadlines. The requests of a watch are
//! cancelled or no longer sent, like those of a read or a write. The pages of a scan count against the client's share until they
//! arrive, but never with more than the scan had reserved.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::RequestId;
use shoal_protocol::time::Instant;

use crate::admission::Audit;
use crate::admission::Hold;
use crate::coordinator::op::Op;
use crate::coordinator::{Ask, Coordinator, RunningOp};

/// The pages that replicas still read for scans that were given up, each with the time until which it counts.
#[derive(Debug, Default)]
pub(crate) struct AbandonedPages(BTreeMap<RequestId, (Instant, Hold)>);

impl AbandonedPages {
    pub(crate) fn answered(&mut self, ask: RequestId) {
        self.0.remove(&ask);
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        self.0.retain(|_, (until, _)| now < *until);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.0.values().map(|(until, _)| *until).min()
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        for (_, page) in self.0.values() {
            audit.add_reservation(page);
        }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Gives up the open replica requests of an operation that has ended.
    pub(crate) fn give_up_questions(&mut self, now: Instant, ended: &RunningOp<T>) {
        let is_late = ended.deadline <= now && !ended.op.is_watch();
        let is_abandoned = is_late || ended.origin.is_some();

        let open: Vec<_> = ended.asked.iter().filter_map(|ask| Some((*ask, self.asks.remove(ask)?))).collect();
        let page_bytes = self.budget.merged_answer_bytes() / open.len().max(1);
        for (ask, asked) in open {
            self.figures.of(asked.to).late += u64::from(is_late);
            if let Op::Watch(watch) = &ended.op
                && asked.waits_for_changes
            {
                self.next_id += 1;
                let request = watch.cancellation(ask);
                let ask = RequestId(self.next_id);
                self.unsent.push_back(Ask {
                    to: asked.to,
                    ask,
                    deadline: now,
                    request,
                    partition: None,
                    principal: None,
                    horizon: asked.horizon,
                    caller: ended.caller,
                });
            } else if ended.op.is_watch() && self.flow.withdraw(asked.to, ask) {
                self.shows.withdrawn(ask);
            } else if matches!(ended.op, Op::Read(_) | Op::Write(_) | Op::Proposing(_)) {
                self.flow.withdraw(asked.to, ask);
            } else if matches!(ended.op, Op::Scan(_)) && is_abandoned && !self.flow.withdraw(asked.to, ask) {
                let mut page = ended.held.account().hold();
                page.set(page_bytes);
                self.abandoned.0.insert(ask, (now + PAGE_WITHIN, page));
            }
        }
    }
}

/// How long a missing page counts against the client's share. Guess: a replica reads all pages that the budget allows
/// in this time.
const PAGE_WITHIN: Duration = Duration::from_secs(1);
