//! Jobs that deliver pending handoffs, from this node's change feed.
//!
//! n1 and n3 are both primaries of a partition, and only n1 has acknowledged a write. n1 needs no
//! hint, because the write is in its own rows. It keeps a cursor (`pending`), reads the changes
//! after it from the feed, and sends n3 the current object of each changed key.
//!
//! Such a job alternates between `Reading` and `Delivering`, like one for hints. But it deletes
//! nothing, and after each page it turns to the target's partition that has waited longest. It can
//! also give up, which a job for hints must not: the writes stay in this node's rows, where
//! anti-entropy finds them (`HandoffEffect::Lost`).

use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::id::{Lsn, NodeId, Partition};
use shoal_protocol::time::Instant;
use shoal_storage::{FeedPage, FeedRow};

use super::delivery::{Delivery, OutgoingRow};
use super::effect::{HandoffEffect, HandoffRow, JobId};
use super::pending::{FeedProgress, FeedStretch};
use super::scheduling::has_due_hints;
use super::{Handoff, HandoffJob, JobSource, JobStage};

impl Handoff {
    /// Notes that `target` may have missed changes of `partition` after `after`, an lsn of this
    /// node's change feed.
    pub fn note_pending_handoff(
        &mut self,
        now: Instant,
        target: NodeId,
        partition: Partition,
        after: Lsn,
    ) {
        self.pending_handoffs.note_pending_handoff(target, partition, after);
        self.schedule.wake_for(now, target);
    }

    /// Begins the job `id` for the pending handoffs of `target`, if it has some and it is their
    /// turn. Returns whether the job has begun.
    pub(super) fn try_begin_feed_job(
        &mut self,
        now: Instant,
        id: JobId,
        target: NodeId,
        out: &mut Vec<HandoffEffect>,
    ) -> bool {
        // Under steady writes the feed may never end, so hints get every other job.
        let is_turn_of_hints = self.schedule.hints_next.remove(&target);
        if is_turn_of_hints && self.hints.longest_waiting(target).is_some() {
            return false;
        }
        // Unlike a hint, a cursor cannot be passed on to another node.
        if !self.schedule.reachable.contains(&target) {
            return false;
        }
        let Some((partition, after)) = self.pending_handoffs.begin(target) else { return false };

        self.schedule.hints_next.insert(target);
        tracing::debug!(node = %target, ?partition, "handing off missed writes");
        let source = JobSource::Feed(FeedStretch::after(after));
        self.jobs.insert(id, HandoffJob::new(now, target, partition, source));
        out.push(HandoffEffect::ReadFeed { job: id, partition, after });
        true
    }

    /// Handles a page of the change feed that the store has read, and starts to deliver it.
    pub fn feed_read(
        &mut self,
        now: Instant,
        id: JobId,
        page: FeedPage,
        out: &mut Vec<HandoffEffect>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobSource::Feed(stretch) = &mut job.source else { return };
        let peer = job.target;
        let partition = job.partition;

        // The feed no longer reaches back to the cursor. Anti-entropy must run, and it also finds
        // what the feed still has, so nothing is sent.
        if page.floor > stretch.from {
            self.pending_handoffs.retain(|target, other| (target, other) != (peer, partition));
            self.metrics.pending_handoffs_lost += 1;
            out.push(HandoffEffect::Lost { peer, partition });
            self.jobs.remove(&id);
            return self.schedule_after_job(now, peer);
        }

        // A damaged or oversized row would hold up all later ones. Skip it, and leave it to
        // anti-entropy.
        let skips_rows = !page.damaged.is_empty() || !page.changes.iter().all(fits_into_frame);
        if skips_rows {
            self.metrics.pending_handoffs_lost += 1;
            out.push(HandoffEffect::Lost { peer, partition });
        }

        stretch.through = page.next;
        stretch.limit = page.limit;
        stretch.finished = page.finished;
        let outgoing = page.changes.into_iter().filter(fits_into_frame).map(|change| OutgoingRow {
            to: peer,
            hint_for: None,
            row: HandoffRow { place: change.key.place(), delta: change.object },
        });
        job.stage = JobStage::Delivering(Delivery::new(outgoing));
        job.progressed_at = now;
        self.send_rows(now, id, out);
    }

    /// Moves the cursor past a page that the target has synced. Then reads another page, or ends
    /// the job.
    pub(super) fn feed_page_delivered(
        &mut self,
        now: Instant,
        id: JobId,
        out: &mut Vec<HandoffEffect>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobSource::Feed(stretch) = &mut job.source else { return };
        let target = job.target;

        let progress = self.pending_handoffs.advance((target, job.partition), *stretch);
        if progress == FeedProgress::GivenUp {
            out.push(HandoffEffect::Lost { peer: target, partition: job.partition });
        }

        // A target has one job at a time, so this one makes way when hints are due.
        if progress == FeedProgress::Unfinished
            && !has_due_hints(&self.hints, now, target)
            && let Some((partition, after)) = self.pending_handoffs.begin(target)
        {
            job.partition = partition;
            *stretch = FeedStretch::after(after);
            job.stage = JobStage::Reading;
            out.push(HandoffEffect::ReadFeed { job: id, partition, after });
        } else {
            self.jobs.remove(&id);
            self.schedule_after_job(now, target);
        }
    }

    /// Drops the pending handoffs for which `is_needed` is false. New holders of a partition pull
    /// it, so they need no handoff.
    pub fn retain_pending_handoffs(&mut self, is_needed: impl FnMut(NodeId, Partition) -> bool) {
        self.pending_handoffs.retain(is_needed);
    }

    /// Returns the nodes that may have missed changes.
    #[must_use]
    pub fn pending_handoff_targets(&self) -> Vec<NodeId> {
        self.pending_handoffs.targets()
    }
}

fn fits_into_frame(change: &FeedRow) -> bool {
    change.object.len() <= PAGE_OBJECT_BYTES_MAX as usize
}
