//! Decides when the jobs of hinted handoff begin, and when `Handoff` needs its next tick.
//!
//! A target gets a job if there is something to deliver to it, it can be reached, it has no job
//! yet, and it is not *paused*. A target is paused for a moment when new writes arrive for it, so
//! that one job delivers many of them, and after a job for it has failed.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::hints::Hints;
use super::{Handoff, HandoffJob, JobSource, JobStage};

/// Which targets may have a job, and when.
#[derive(Debug, Default)]
pub(super) struct JobSchedule {
    /// Targets that can take their hints and pending handoffs now.
    pub(super) reachable: BTreeSet<NodeId>,
    /// Whether this node drains or leaves. The hints for an unreachable target then go to another
    /// node.
    passes_hints_on: bool,
    /// When the next job may begin for a target.
    paused_until: SortedMap<NodeId, Instant>,
    /// Targets whose last job read the change feed, so that their hints have the next turn.
    pub(super) hints_next: BTreeSet<NodeId>,
    /// When `Handoff::tick` has work to do.
    deadline: Option<Instant>,
}

impl Handoff {
    /// Returns when `tick` must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.schedule.deadline
    }

    /// Sets whether other nodes take over the hints for unreachable targets, because this node
    /// drains or leaves.
    pub fn pass_hints_on(&mut self, now: Instant, passes_hints_on: bool) {
        if self.schedule.passes_hints_on != passes_hints_on {
            self.schedule.passes_hints_on = passes_hints_on;
            self.update_deadline(now);
        }
    }

    /// Returns the targets for which a job can begin now.
    pub(super) fn startable_targets(&self) -> BTreeSet<NodeId> {
        let mut targets = BTreeSet::new();
        for target in self.pending_handoffs.targets() {
            if self.schedule.reachable.contains(&target) {
                targets.insert(target);
            }
        }
        for target in self.hints.targets() {
            if self.schedule.can_deliver_hints(target) {
                targets.insert(target);
            }
        }

        targets.retain(|target| {
            let has_job = self.jobs.values().any(|job| job.target == *target);
            !has_job && !self.schedule.paused_until.contains_key(target)
        });
        targets
    }

    /// Schedules the next job for `target` after a successful one.
    pub(super) fn schedule_after_job(&mut self, now: Instant, target: NodeId) {
        // Writes that arrived during the job have paused the target again. That must not delay
        // older hints, or a backlog would drain at one partition per pause.
        if has_due_hints(&self.hints, now, target) {
            self.schedule.paused_until.remove(&target);
        }
        self.update_deadline(now);
    }

    /// Computes when `tick` must be called next: at the earliest of four kinds of events.
    pub(super) fn update_deadline(&mut self, now: Instant) {
        let job_times_out = self.jobs.values().map(HandoffJob::times_out_at).min();

        let waits_for_rate = self.jobs.values().any(|job| self.has_row_to_send(job));
        let rate_allows_more = waits_for_rate.then(|| self.budget.ready_at(now));

        let pause_ends = self.schedule.next_pause_end();

        let can_begin = self.jobs.len() < JOBS_MAX && !self.startable_targets().is_empty();
        let job_begins = can_begin.then_some(now);

        let events = [job_times_out, rate_allows_more, pause_ends, job_begins];
        self.schedule.deadline = events.into_iter().flatten().min();
    }

    /// Returns whether a job has an unsent row that fits into its target's window.
    fn has_row_to_send(&self, job: &HandoffJob) -> bool {
        let JobStage::Delivering(delivery) = &job.stage else { return false };
        let pace = self.paces.get(&job.target).copied().unwrap_or_default();
        delivery.next(pace.window()).is_some()
    }
}

impl JobSchedule {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Returns whether some node can still take the rows of a job.
    pub(super) fn can_continue(&self, job: &HandoffJob) -> bool {
        match job.source {
            JobSource::Hints { .. } => self.can_deliver_hints(job.target),
            JobSource::Feed(_) => self.reachable.contains(&job.target),
        }
    }

    /// Schedules a job for `target` after a short pause, in which more writes for it can arrive. A
    /// pause that is already running is not extended.
    pub(super) fn wake_for(&mut self, now: Instant, target: NodeId) {
        let at = *self.paused_until.or_insert_with(target, || now + BATCHING_DELAY);
        if self.reachable.contains(&target) {
            self.wake_by(at);
        }
    }

    /// Asks for a tick at `at` or earlier.
    pub(super) fn wake_by(&mut self, at: Instant) {
        self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
    }

    pub(super) fn pause_after_failure(&mut self, now: Instant, target: NodeId) {
        self.paused_until.insert(target, now + RETRY_DELAY);
    }

    /// Removes the pauses that have run out.
    pub(super) fn end_pauses(&mut self, now: Instant) {
        self.paused_until.retain(|_, until| *until > now);
    }

    fn next_pause_end(&self) -> Option<Instant> {
        let pauses = self.paused_until.iter();
        pauses.filter(|(target, _)| self.can_deliver_hints(**target)).map(|(_, at)| *at).min()
    }

    fn can_deliver_hints(&self, target: NodeId) -> bool {
        self.passes_hints_on || self.reachable.contains(&target)
    }
}

impl HandoffJob {
    /// Returns when the job is given up, unless it makes progress before.
    pub(super) fn times_out_at(&self) -> Instant {
        self.progressed_at + PROGRESS_TIMEOUT
    }
}

/// Returns whether hints for `target` have waited for `BATCHING_DELAY`.
pub(super) fn has_due_hints(hints: &Hints, now: Instant, target: NodeId) -> bool {
    hints.longest_waiting(target).is_some_and(|(queued_at, _)| queued_at + BATCHING_DELAY <= now)
}

/// Most targets that are served at once. Guess: each job keeps one page in memory, so more jobs
/// take more memory; with fewer, one slow target delays the others.
pub(super) const JOBS_MAX: usize = 4;
/// The pause between noting a missed write and delivering it. Further writes, and acks that were
/// only late, arrive in this time.
pub(super) const BATCHING_DELAY: Duration = Duration::from_secs(1);
/// The pause after a failed job. Guess: a shorter one reads and sends the same page again and again
/// while a returning node is not ready; a longer one leaves that node outdated for longer.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// A job without progress for this long is dropped. It is longer than the deadline of a delivery.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(15);
