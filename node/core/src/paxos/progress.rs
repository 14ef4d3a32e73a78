//! Rounds that are slow because links or disks are: they are neither given up, nor left to a second
//! proposer. Either would queue the whole value once more, behind its first copy.
//!
//! A round is *held up* if the replicas that have voted, those whose votes are in progress, and
//! those that refuse because their disks are behind, are a majority. A second proposer would get no
//! further, so this one tells its coordinators to wait. A proposer that is cut off from a majority
//! gets no such reports, so its coordinators still go on to the next one.
//!
//! Source: docs/design/wire.md#narrow-links.

use shoal_protocol::frame::{PROGRESS_EVERY, PROGRESS_LASTS};
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::poll::Poll;
use super::queue::{KeyQueue, Waiter};
use super::rounds::poll_timeout;
use super::{Proposer, ProposerContext, ProposerEffect};
use crate::quorum::ClusterView;

/// What the proposer has heard of the progress of its votes.
#[derive(Debug, Default)]
pub(super) struct RoundProgress {
    /// When a vote of each replica was last reported as in progress.
    heard_at: SortedMap<NodeId, Instant>,
    /// When the coordinators were last told to wait.
    told_at: Option<Instant>,
}

impl RoundProgress {
    /// Returns whether a round was held up lately.
    pub(super) fn was_held_up(&self, now: Instant) -> bool {
        self.told_at.is_some_and(|at| now < at + PROGRESS_LASTS)
    }

    /// Returns whether a new request will be held up, because a round was lately. `queue` is that
    /// of its key, if there is one.
    pub(super) fn holds_up<T>(
        &self,
        cluster: ClusterView<'_>,
        queue: Option<&KeyQueue<T>>,
    ) -> bool {
        self.was_held_up(cluster.now.instant)
            && queue.is_none_or(|queue| self.explains_wait(cluster, queue))
    }

    /// Returns whether a key waits only for replicas that are at work, or for a permit.
    fn explains_wait<T>(&self, cluster: ClusterView<'_>, queue: &KeyQueue<T>) -> bool {
        match &queue.poll {
            Some(poll) => self.explains(cluster, poll),
            None => queue.retries.failures_count == 0 || queue.retries.is_held_up,
        }
    }

    /// Returns whether a phase only waits for replicas that are at work. A read that can still ask
    /// another replica must not wait for those.
    pub(super) fn explains(&self, cluster: ClusterView<'_>, poll: &Poll) -> bool {
        poll.untried.is_empty()
            && poll.can_be_won_with(cluster, |node| {
                self.heard_at.get(node).is_some_and(|at| cluster.now.instant < *at + PROGRESS_LASTS)
            })
    }
}

impl<T: Clone> Proposer<T> {
    /// Gives a vote that is in progress more time, and tells the coordinators if its round is held
    /// up.
    pub(super) fn on_progress(&mut self, cx: &mut ProposerContext<'_, T>, request_id: RequestId) {
        let now = cx.cluster.now.instant;
        let Some(sent) = self.votes.postpone(now, request_id) else { return };
        self.progress.heard_at.insert(sent.to, now);

        // The round may have ended with a majority of other replicas.
        let place = sent.place.clone();
        let mut is_held_up = false;
        self.with_queue(cx, &place, |this, cx, queue| {
            let timeout = poll_timeout(queue.retries.failures_count);
            if let Some(poll) = queue.poll.as_mut().filter(|poll| poll.awaits(request_id))
                && this.progress.explains(cx.cluster, poll)
            {
                poll.wake = poll.wake.max(now + timeout);
                is_held_up = poll.lasted(now) >= PROGRESS_EVERY / 2;
                // The timers of its coordinators are short, so they get their first report at once.
                if is_held_up && !std::mem::replace(&mut poll.is_reported, true) {
                    cx.out.extend(queue.waiters().filter_map(Waiter::progress_report));
                }
            }
        });

        // Half the period, so that a report which comes a little early is not skipped.
        if is_held_up && self.progress.told_at.is_none_or(|at| at + PROGRESS_EVERY / 2 <= now) {
            self.tell_coordinators(cx);
        }
    }

    /// Reports the requests of all rounds that are held up, and those that wait behind them for a
    /// permit.
    fn tell_coordinators(&mut self, cx: &mut ProposerContext<'_, T>) {
        self.progress.told_at = Some(cx.cluster.now.instant);
        let held_up = self.queues.select(|_, queue| self.progress.explains_wait(cx.cluster, queue));
        for (_, queue) in held_up {
            cx.out.extend(queue.waiters().filter_map(Waiter::progress_report));
        }
    }
}

impl<T: Clone> Waiter<T> {
    /// Returns the effect that tells the coordinator to wait; `None` for the proposer's own read.
    pub(super) fn progress_report(&self) -> Option<ProposerEffect<T>> {
        self.from.clone().map(|to| ProposerEffect::InProgress { to })
    }
}
