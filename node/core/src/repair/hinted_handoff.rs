//! Hinted handoff: delivers to a node the writes that it missed while it was unreachable.
//!
//! A key lives on n1, n2 and n3, and n2 and n3 are down. To get two acks for a sloppy write, the
//! coordinator sends n2's copy to a fallback, n4, marked "this is for n2". Such a copy is a *hint*,
//! and n2 is its *target*. n4 stores the hint on disk, apart from its own rows, and acknowledges
//! it. When n2 is back, n4 sends it the hint, waits until n2 has synced it, and deletes it. This
//! module is n4's part of that story.
//!
//! # A job
//!
//! A *job* delivers to one target what it has missed, a page of one partition at a time. Each
//! target has at most one job. The functions of `Handoff` below follow a job from top to bottom.
//!
//! ```text
//!                  a page is read          all rows are synced,        the hints
//!  begin           (`hints_read`)          and no page is left         are deleted
//!  -----> Reading ---------------> Delivering ------------> Deleting ------------> done
//!            ^                         |
//!            +-------------------------+ all rows are synced (`given`), and more pages follow
//! ```
//!
//! A job that fails in any stage is dropped, and a new one starts over after a pause. That is safe
//! because the target merges what it receives: a second delivery changes nothing.
//!
//! `Handoff` does no I/O. It returns `HandoffEffect`s, which `node/wiring/hinted_handoff.rs`
//! performs.
//!
//! # Source, and differences
//!
//! This is Dynamo §4.6, with these additions:
//!
//! - A primary that has a write does not store it a second time as a hint. It only remembers from
//!   where in its change feed the target may have missed writes. Such a cursor is a *pending
//!   handoff* (`pending`), and `feed_jobs` delivers it. If the coordinator does not have the write
//!   itself, it asks a primary to do so (`notices`).
//! - A node that drains or leaves does not wait for the target, but passes its hints on to another
//!   node (`pass_hints_on`).
//! - All deliveries share one rate limit, and each target has a congestion window (`pace`), so that
//!   a backlog does not crowd out clients. `scheduling` decides when jobs begin.
//!
//! See also docs/design/repair.md#hinted-handoff.
//!
//! # Invariants
//!
//! - A hint is deleted only after its receivers have synced it, because it can be the only copy of
//!   an acknowledged write. The exceptions are hints that could never be delivered: those that are
//!   too large for a frame, damaged, or of a dropped keyspace.
//! - A job deletes only hints that were stored before it read its first page. Later ones may not
//!   have been sent, and are left for the next job.

pub(crate) mod delivery;
pub(crate) mod effect;
mod feed_jobs;
pub(crate) mod hints;
pub(crate) mod notices;
pub(crate) mod pace;
pub(crate) mod pending;
mod report;
mod scheduling;

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_protocol::id::{Lsn, NodeId, Partition, Tenant};
use shoal_protocol::object::Digest;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;
use shoal_storage::data_partition;

use self::delivery::{Delivery, OutgoingRow};
use self::effect::{
    DeliveryId, DeliveryOutcome, HandoffEffect, HandoffLimits, HandoffMetrics, HintsPage, JobId,
};
use self::hints::{HeldHints, Hints};
use self::pace::Pace;
use self::pending::{FeedStretch, PendingHandoffs};
use self::scheduling::{JOBS_MAX, JobSchedule};
use super::rate_limit::{Moved, RateLimit};

/// The hints and pending handoffs of this node, and the jobs that deliver them.
#[derive(Debug)]
pub struct Handoff {
    /// The counts of the hints. The hints themselves are rows in the store.
    hints: Hints,
    pending_handoffs: PendingHandoffs,
    jobs: SortedMap<JobId, HandoffJob>,
    schedule: JobSchedule,
    limits: HandoffLimits,
    /// The bytes per second that all jobs share.
    budget: RateLimit,
    /// How many unacknowledged rows each target may have.
    paces: SortedMap<NodeId, Pace>,
    /// The last number that was given to a job or a delivery.
    last_id: u64,
    metrics: HandoffMetrics,
}

/// The delivery of what one target has missed of one partition.
#[derive(Debug)]
struct HandoffJob {
    target: NodeId,
    partition: Partition,
    source: JobSource,
    stage: JobStage,
    /// When the job last made progress.
    progressed_at: Instant,
}

/// Where a job reads its rows, and how far it has come.
#[derive(Debug)]
enum JobSource {
    /// The hints that this node keeps as a fallback.
    Hints {
        /// Their count and size. A failed job returns these to `Handoff::hints`.
        held: HeldHints,
        /// The store's last lsn when the first page was requested. The job sees every hint up to
        /// it, so only those may be deleted.
        through: Option<Lsn>,
        /// The collection and key after which the next page begins, if there is one.
        next: Option<(Bytes, Bytes)>,
    },
    /// This node's own change feed; see `feed_jobs`.
    Feed(FeedStretch),
}

/// What a job waits for. The header of this module has the diagram.
#[derive(Debug)]
enum JobStage {
    /// The store is reading a page.
    Reading,
    /// The rows of the page are being sent and acknowledged.
    Delivering(Delivery),
    /// The store is deleting the delivered hints.
    Deleting,
}

// The life of a hint, in order.
impl Handoff {
    #[must_use]
    pub fn new(limits: HandoffLimits) -> Self {
        Self {
            hints: Hints::new(limits),
            pending_handoffs: PendingHandoffs::default(),
            jobs: SortedMap::new(),
            schedule: JobSchedule::default(),
            limits,
            budget: RateLimit::new(limits.bytes_per_s as u64, u64::MAX),
            paces: SortedMap::new(),
            last_id: 0,
            metrics: HandoffMetrics::default(),
        }
    }

    /// Reserves space for a new hint of `bytes`, for a target and a partition. Returns whether the
    /// limits allow it; only then may the caller store the hint.
    ///
    /// This is the only point at which a hint can be turned down. Once stored, it counts towards a
    /// write quorum.
    pub fn admit(
        &mut self,
        now: Instant,
        to: (NodeId, Partition),
        tenant: Option<Tenant>,
        bytes: usize,
    ) -> bool {
        let (target, _) = to;
        let fits = self.hints.admit(now, to, tenant, bytes);
        if fits {
            self.schedule.wake_for(now, target);
        } else {
            self.metrics.hints_refused += 1;
        }
        fits
    }

    /// Sets which nodes can be reached. Jobs become due for targets that have returned, and end for
    /// those that are gone.
    pub fn reach(&mut self, now: Instant, reachable: BTreeSet<NodeId>) {
        if self.schedule.reachable == reachable {
            return;
        }
        self.schedule.reachable = reachable;

        for id in self.jobs_where(|job| !self.schedule.can_continue(job)) {
            self.fail(now, id);
        }
        self.update_deadline(now);
    }

    /// Drops jobs without progress, begins the jobs that are due, and sends what the rate allows.
    pub fn tick(&mut self, now: Instant, out: &mut Vec<HandoffEffect>) {
        if !self.schedule.is_due(now) {
            return;
        }

        // Single rows have no timeout. A lost response shows as a job that makes no progress.
        for id in self.jobs_where(|job| job.times_out_at() <= now) {
            self.fail(now, id);
        }

        self.schedule.end_pauses(now);
        for target in self.startable_targets() {
            if self.jobs.len() < JOBS_MAX {
                self.begin(now, target, out);
            }
        }

        // Resume the jobs that the rate limit has held up.
        for id in self.jobs_where(|_| true) {
            self.send_rows(now, id, out);
        }
        self.update_deadline(now);
    }

    /// Begins a job for `target`, by asking the store for its first page.
    fn begin(&mut self, now: Instant, target: NodeId, out: &mut Vec<HandoffEffect>) {
        self.last_id += 1;
        let id = JobId(self.last_id);

        // A target can have both hints and pending handoffs. The two kinds take turns.
        if self.try_begin_feed_job(now, id, target, out) {
            return;
        }

        let Some((_, partition)) = self.hints.longest_waiting(target) else { return };
        let Some(held) = self.hints.take((target, partition)) else { return };
        tracing::debug!(node = %target, ?partition, "handing off hints");
        let source = JobSource::Hints { held, through: None, next: None };
        self.jobs.insert(id, HandoffJob::new(now, target, partition, source));
        out.push(HandoffEffect::ReadHints { job: id, target, partition, after: None });
    }

    /// Handles a page of hints that the store has read, and starts to deliver it.
    pub fn hints_read(
        &mut self,
        now: Instant,
        id: JobId,
        page: HintsPage,
        out: &mut Vec<HandoffEffect>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobSource::Hints { through, next, .. } = &mut job.source else { return };
        through.get_or_insert(page.at);
        *next = page.next;

        // The receiver is usually the target. It is another node if the target no longer holds the
        // partition, or if this node is passing its hints on.
        let lacks_receiver = page.receivers.is_empty() && !page.rows.is_empty();
        let delivery = Delivery::of_hints(page.rows, &page.receivers, page.hint_for);
        job.stage = JobStage::Delivering(delivery);
        job.progressed_at = now;

        // Hints that cannot be read cannot be delivered. Leave their writes to anti-entropy.
        if page.is_damaged {
            self.metrics.pending_handoffs_lost += 1;
            let partition = data_partition(job.partition);
            out.push(HandoffEffect::Lost { peer: job.target, partition });
        }

        // A delivery to no node would count as complete, and the hints would be deleted.
        if lacks_receiver {
            return self.failed(now, id);
        }
        self.send_rows(now, id, out);
    }

    /// Sends as many rows of a job's page as the target's window and the rate limit allow. Moves
    /// the job on once all rows are acknowledged.
    fn send_rows(&mut self, now: Instant, id: JobId, out: &mut Vec<HandoffEffect>) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobStage::Delivering(delivery) = &mut job.stage else { return };
        let window = self.paces.or_default(&job.target).window();

        while let Some(bytes) = delivery.next(window).map(OutgoingRow::bytes) {
            let ready_at = self.budget.ready_at(now);
            if ready_at > now {
                self.schedule.wake_by(ready_at);
                return;
            }
            self.budget.spend(Moved { bytes: bytes as u64, objects: 1 });

            self.last_id += 1;
            let delivery_id = DeliveryId(self.last_id);
            if let Some(OutgoingRow { to, hint_for, row }) = delivery.send(now, delivery_id) {
                job.progressed_at = now;
                out.push(HandoffEffect::Give { id: delivery_id, to, hint_for, row });
            }
        }

        if delivery.is_done() {
            self.page_delivered(now, id, out);
        }
    }

    /// Notes that a row is still on its way to the target.
    pub fn in_progress(&mut self, now: Instant, id: DeliveryId) {
        let Some(job) = self.jobs.values_mut().find(|job| job.awaits(id)) else { return };
        job.progressed_at = now;
        self.update_deadline(now);
    }

    /// Handles the receiver's response to one row.
    pub fn given(
        &mut self,
        now: Instant,
        id: DeliveryId,
        outcome: DeliveryOutcome,
        out: &mut Vec<HandoffEffect>,
    ) {
        // The job may have failed since the row was sent. The response then means nothing.
        let Some((&job_id, job)) = self.jobs.iter_mut().find(|(_, job)| job.awaits(id)) else {
            return;
        };
        let JobStage::Delivering(delivery) = &mut job.stage else { return };
        let Some(sent) = delivery.on_response(id) else { return };
        job.progressed_at = now;

        match outcome {
            DeliveryOutcome::Taken => {
                // Only syncs are timed. A refusal comes at once, and would make the target look
                // faster than it is.
                self.paces.or_default(&job.target).on_response(now.since(sent.at));
                self.metrics.keys += 1;
                self.metrics.bytes += sent.bytes as u64;
                self.send_rows(now, job_id, out);
            }
            // The row's keyspace was deleted, so the row needs no delivery.
            DeliveryOutcome::Void => self.send_rows(now, job_id, out),
            DeliveryOutcome::Failed => self.failed(now, job_id),
        }
    }

    /// Moves a job on after all rows of its page were acknowledged: it reads the next page, or
    /// deletes the hints if that was the last one.
    fn page_delivered(&mut self, now: Instant, id: JobId, out: &mut Vec<HandoffEffect>) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobSource::Hints { through, next, .. } = &mut job.source else {
            return self.feed_page_delivered(now, id, out);
        };
        let target = job.target;
        let partition = job.partition;

        if next.is_some() {
            job.stage = JobStage::Reading;
            out.push(HandoffEffect::ReadHints { job: id, target, partition, after: next.take() });
        } else {
            let through = through.unwrap_or_default();
            job.stage = JobStage::Deleting;
            out.push(HandoffEffect::DropHints { job: id, target, partition, through });
        }
    }

    /// Ends a job after the store has deleted its hints. Only now is their space free for new ones.
    pub fn dropped(&mut self, now: Instant, id: JobId) {
        let Some(job) = self.jobs.remove(&id) else { return };
        let JobSource::Hints { held, .. } = job.source else { return };
        self.hints.release(job.target, held);
        self.schedule_after_job(now, job.target);
    }

    /// Ends a job whose request to a store or a node has failed. Another one begins after a pause.
    pub fn failed(&mut self, now: Instant, id: JobId) {
        self.fail(now, id);
        self.update_deadline(now);
    }

    /// Drops a job, and queues its hints again. The caller must update the deadline.
    fn fail(&mut self, now: Instant, id: JobId) {
        let Some(HandoffJob { target, partition, source, .. }) = self.jobs.remove(&id) else {
            return;
        };
        // A pending handoff needs nothing here: its cursor moves only when a page is acknowledged.
        if let JobSource::Hints { held, .. } = source {
            self.hints.put_back(now, (target, partition), held);
        }
        tracing::debug!(node = %target, ?partition, "hinted handoff failed; retrying later");
        self.schedule.pause_after_failure(now, target);
    }

    fn jobs_where(&self, is_meant: impl Fn(&HandoffJob) -> bool) -> Vec<JobId> {
        self.jobs.iter().filter(|(_, job)| is_meant(job)).map(|(id, _)| *id).collect()
    }
}

// Keeping the counts in memory in step with the hints in the store.
impl Handoff {
    /// Counts a hint that the node has found in its store, as it does after a restart.
    pub fn found(&mut self, now: Instant, target: NodeId, partition: Partition, bytes: usize) {
        self.hints.found(now, (target, partition), bytes);
        self.schedule.wake_for(now, target);
    }

    /// Notes that an admitted hint has reached the store.
    pub fn stored(&mut self, now: Instant, target: NodeId, partition: Partition, bytes: usize) {
        // A job may have begun since `admit`. It has then taken the hint's count, but may not see
        // the hint. Count it again, or no later job would begin for it.
        if !self.hints.is_waiting((target, partition)) {
            self.found(now, target, partition, bytes);
        }
    }

    /// Ends all jobs because the store was opened again, and drops the counts of the waiting hints.
    /// The node then searches the store for hints, and reports each to `found`.
    pub fn reopened(&mut self, now: Instant) {
        self.hints.forget_all();
        self.restart(now);
    }

    /// Ends all jobs, and drops the pages that they have read.
    pub fn restart(&mut self, now: Instant) {
        for id in self.jobs_where(|_| true) {
            self.fail(now, id);
        }
        self.update_deadline(now);
    }

    /// Notes the bytes of a delta that was admitted as a hint, for `hint_bytes_at_most`. `key` is a
    /// digest of the hint's place.
    pub fn note_hint_bytes(&mut self, key: Digest, bytes: usize) {
        self.hints.note_bytes(key, bytes);
    }

    /// Returns an upper bound of the bytes that were noted for a key and are not delivered yet.
    /// With it, the node limits the size of one key's hint without reading the disk.
    #[must_use]
    pub fn hint_bytes_at_most(&self, key: Digest) -> usize {
        self.hints.bytes_at_most(key)
    }

    /// Returns the nodes that this node keeps hints for.
    #[must_use]
    pub fn hint_targets(&self) -> Vec<NodeId> {
        self.hints.targets()
    }

    /// Returns whether no hints are left, neither waiting nor being delivered.
    #[must_use]
    pub fn has_no_hints(&self) -> bool {
        self.hints.bytes() == 0
    }
}

impl HandoffJob {
    /// Creates a job that waits for its first page.
    const fn new(now: Instant, target: NodeId, partition: Partition, source: JobSource) -> Self {
        Self { target, partition, source, stage: JobStage::Reading, progressed_at: now }
    }

    /// Returns whether the job has sent the row `id`, and waits for the response.
    fn awaits(&self, id: DeliveryId) -> bool {
        matches!(&self.stage, JobStage::Delivering(delivery) if delivery.is_in_flight(id))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_protocol::address::Place;
    use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};
    use shoal_storage::{FeedPage, FeedRow, RowKey};

    use super::effect::HandoffRow;
    use super::scheduling::BATCHING_DELAY;
    use super::*;

    /// Returns the effects once the least time before a delivery has passed.
    fn later(handoff: &mut Handoff, now: &mut Instant) -> Vec<HandoffEffect> {
        let mut effects = Vec::new();
        *now = *now + BATCHING_DELAY;
        handoff.tick(*now, &mut effects);
        effects
    }

    #[test]
    fn a_hint_waits_for_its_target_until_its_holder_leaves_and_another_node_takes_it_over() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let target = NodeId(5);
        let successor = NodeId(8);
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
        handoff.reach(now, BTreeSet::from([successor]));
        assert!(handoff.admit(now, (target, partition), None, 100));
        assert!(later(&mut handoff, &mut now).is_empty());

        handoff.pass_hints_on(now, true);
        let effects = later(&mut handoff, &mut now);
        let [HandoffEffect::ReadHints { job, .. }] = effects[..] else { panic!("{effects:?}") };

        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() };
        // A hint that does not fit into a frame is passed over.
        let too_large = HandoffRow {
            place: place.clone(),
            delta: vec![0; PAGE_OBJECT_BYTES_MAX as usize + 1].into(),
        };
        let rows = vec![too_large, HandoffRow { place, delta: Bytes::new() }];
        let receivers = vec![successor];
        let hint_for = Some(target);
        let page =
            HintsPage { rows, receivers, hint_for, next: None, is_damaged: false, at: Lsn(9) };
        let mut effects = Vec::new();
        handoff.hints_read(now, job, page, &mut effects);
        let [HandoffEffect::Give { id, to, hint_for, .. }] = effects[..] else {
            panic!("{effects:?}")
        };
        assert_eq!((to, hint_for, handoff.has_no_hints()), (successor, Some(target), false));

        let mut effects = Vec::new();
        handoff.given(now, id, DeliveryOutcome::Taken, &mut effects);
        assert!(
            matches!(effects[..], [HandoffEffect::DropHints { through: Lsn(9), .. }]),
            "{effects:?}"
        );
        handoff.dropped(now, job);
        assert!(handoff.has_no_hints());
    }

    #[test]
    fn pending_handoffs_that_keep_coming_do_not_hold_up_hints() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let target = NodeId(5);
        let partition = |index| Partition { class: ReplicationClass::new(3, 0, 0), index };
        handoff.reach(now, BTreeSet::from([target]));
        assert!(handoff.admit(now, (target, partition(0)), None, 100));
        for index in 1..9 {
            handoff.note_pending_handoff(now, target, partition(index), Lsn(0));
        }

        let [HandoffEffect::ReadFeed { job, .. }] = later(&mut handoff, &mut now)[..] else {
            panic!("no job")
        };
        let page = FeedPage {
            changes: Vec::new(),
            damaged: Vec::new(),
            next: Lsn(1),
            limit: Lsn(1),
            finished: true,
            floor: Lsn(0),
        };
        handoff.feed_read(now, job, page, &mut Vec::new());
        assert!(matches!(later(&mut handoff, &mut now)[..], [HandoffEffect::ReadHints { .. }]));
    }

    #[test]
    fn hints_are_served_at_once_beside_new_hints_and_a_feed_that_never_ends() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let target = NodeId(5);
        let partition = |index| Partition { class: ReplicationClass::new(3, 0, 0), index };
        handoff.reach(now, BTreeSet::from([target]));
        for index in 0..4 {
            assert!(handoff.admit(now, (target, partition(index)), None, 100));
        }
        handoff.note_pending_handoff(now, target, partition(0), Lsn(0));

        let mut effects = later(&mut handoff, &mut now);
        let mut delivered = Vec::new();
        for _ in 0..12 {
            assert!(handoff.admit(now, (target, partition(0)), None, 100));
            handoff.note_pending_handoff(now, target, partition(0), Lsn(0));
            match effects.pop() {
                Some(HandoffEffect::ReadFeed { job, .. }) => {
                    let changes = Vec::new();
                    let damaged = Vec::new();
                    let end = Lsn(1);
                    let page = FeedPage {
                        changes,
                        damaged,
                        next: end,
                        limit: end,
                        finished: true,
                        floor: Lsn(0),
                    };
                    handoff.feed_read(now, job, page, &mut effects);
                }
                Some(HandoffEffect::ReadHints { job, partition, .. }) => {
                    delivered.push(partition.index);
                    handoff.dropped(now, job);
                }
                _ => {}
            }
            handoff.tick(now, &mut effects);
        }
        assert_eq!(delivered, [0, 1, 2, 3]);
    }

    #[test]
    fn an_object_that_is_too_large_to_be_sent_holds_up_no_other_pending_handoff() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
        handoff.reach(now, BTreeSet::from([NodeId(5)]));
        handoff.note_pending_handoff(now, NodeId(5), partition, Lsn(0));
        let [HandoffEffect::ReadFeed { job, .. }] = later(&mut handoff, &mut now)[..] else {
            panic!("no job")
        };

        let key = RowKey::new(
            partition,
            &Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() },
        );
        let row = |bytes: u32| FeedRow {
            key: key.clone(),
            lsn: Lsn(1),
            object: vec![0; bytes as usize].into(),
        };
        let changes = vec![row(PAGE_OBJECT_BYTES_MAX + 1), row(1)];
        let page = FeedPage {
            changes,
            damaged: Vec::new(),
            next: Lsn(1),
            limit: Lsn(1),
            finished: true,
            floor: Lsn(0),
        };
        let mut effects = Vec::new();
        handoff.feed_read(now, job, page, &mut effects);
        assert!(
            matches!(&effects[..], [HandoffEffect::Lost { .. }, HandoffEffect::Give { row, .. }] if row.delta.len() == 1)
        );
    }

    #[test]
    fn a_cursor_below_the_floor_of_the_feed_is_left_to_anti_entropy() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
        handoff.reach(now, BTreeSet::from([NodeId(5)]));
        handoff.note_pending_handoff(now, NodeId(5), partition, Lsn(0));
        let [HandoffEffect::ReadFeed { job, .. }] = later(&mut handoff, &mut now)[..] else {
            panic!("no job")
        };

        let mut effects = Vec::new();
        handoff.feed_read(
            now,
            job,
            FeedPage { floor: Lsn(1), ..FeedPage::default() },
            &mut effects,
        );
        assert!(matches!(effects[..], [HandoffEffect::Lost { .. }]), "{effects:?}");
        assert_eq!(handoff.pending_handoff_targets(), []);
    }

    #[test]
    fn a_refusal_does_not_count_as_a_quick_delivery() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let target = NodeId(5);
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
        handoff.reach(now, BTreeSet::from([target]));
        handoff.note_pending_handoff(now, target, partition, Lsn(0));
        let effects = later(&mut handoff, &mut now);
        let [HandoffEffect::ReadFeed { job, .. }] = effects[..] else { panic!("{effects:?}") };
        let key = RowKey::new(
            partition,
            &Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() },
        );
        let changes = vec![FeedRow { key, lsn: Lsn(1), object: Bytes::new() }];
        let page = FeedPage {
            changes,
            damaged: Vec::new(),
            next: Lsn(1),
            limit: Lsn(1),
            finished: true,
            floor: Lsn(0),
        };
        let mut effects = Vec::new();
        handoff.feed_read(now, job, page, &mut effects);
        let [HandoffEffect::Give { id, .. }] = effects[..] else { panic!("{effects:?}") };
        let before = handoff.paces[&target].window();
        handoff.given(now, id, DeliveryOutcome::Failed, &mut Vec::new());
        let pace = handoff.paces.get_mut(&target).unwrap();
        for _ in 0..100 {
            pace.on_response(Duration::from_millis(3));
        }
        assert!(pace.window() > before, "{pace:?}");
    }

    #[test]
    fn a_hint_that_reaches_the_store_after_its_job_began_gets_another_job() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let now = Instant(1);
        let target = NodeId(2);
        let partition = Partition { class: ReplicationClass::new(0x83, 0, 0), index: 1 };
        for is_late in [false, true] {
            assert!(handoff.admit(now, (target, partition), None, 10));
            if !is_late {
                handoff.stored(now, target, partition, 10);
            }
            assert_eq!(handoff.pending_hints().0, 1);
            handoff.begin(now, target, &mut Vec::new());
            if is_late {
                handoff.stored(now, target, partition, 10);
            }
            handoff.dropped(now, JobId(handoff.last_id));
            assert_eq!(handoff.has_no_hints(), !is_late);
        }
    }
}
