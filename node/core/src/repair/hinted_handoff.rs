//! Hinted handoff: delivers writes that other nodes have missed. They come from the change feed or
//! from hints.
//!
//! Shape: each target has at most one job at a time. A job reads a page and sends every object in
//! it. When all receivers have synced their objects, it reads the next page. After the last page, a
//! cursor in the feed is removed; hints are deleted up to the lsn at which the job began. A job
//! that fails or makes no progress is dropped, and a new one begins later: delivering an object
//! twice changes nothing.
//! Source: Dynamo §4.6; docs/design/repair.md#hinted-handoff.
//! Invariants: all deliveries together keep to one rate. A hint is deleted only after its target,
//! or another node that takes over the hint, has synced it. Writes that arrive while a job runs are
//! left for the next one.

pub(crate) mod delivery;
pub(crate) mod effect;
pub(crate) mod hints;
pub(crate) mod notices;
pub(crate) mod pace;
pub(crate) mod pending;
mod report;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::id::{Lsn, NodeId, Partition, Tenant};
use shoal_protocol::object::Digest;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;
use shoal_storage::{FeedPage, FeedRow, data_partition};

use self::delivery::{Delivery, OutgoingRow, can_be_sent};
use self::effect::{
    DeliveryId, DeliveryOutcome, HandoffEffect, HandoffLimits, HandoffMetrics, HandoffRow,
    HintsPage, JobId,
};
use self::hints::{HeldHints, Hints};
use self::pace::Pace;
use self::pending::{FeedProgress, FeedStretch, PendingHandoffs};
use super::rate_limit::{Moved, RateLimit};

/// The hints and pending handoffs of this node, and the jobs that deliver them.
#[derive(Debug)]
pub struct Handoff {
    pending_handoffs: PendingHandoffs,
    hints: Hints,
    limits: HandoffLimits,
    budget: RateLimit,
    jobs: SortedMap<JobId, HandoffJob>,
    /// How many objects each target takes at once.
    paces: SortedMap<NodeId, Pace>,
    /// When the next job may begin for a target.
    rest: SortedMap<NodeId, Instant>,
    /// Targets whose next job delivers hints, so that pending handoffs that never end do not hold
    /// those up.
    hints_next: BTreeSet<NodeId>,
    /// Targets that can take their pending handoffs and hints now.
    reachable: BTreeSet<NodeId>,
    /// Whether other nodes take over the hints for unreachable targets, because this node is being
    /// drained or leaves.
    hands_on: bool,
    next_id: u64,
    wake: Option<Instant>,
    metrics: HandoffMetrics,
}

#[derive(Debug)]
struct HandoffJob {
    target: NodeId,
    partition: Partition,
    source: JobSource,
    stage: JobStage,
    /// When the job last made progress.
    since: Instant,
}

/// The source of a job's objects, and the progress of reading it.
#[derive(Debug)]
enum JobSource {
    Feed(FeedStretch),
    Hints { held: HeldHints, through: Option<Lsn>, next: Option<(Bytes, Bytes)> },
}

impl JobSource {
    const fn is_hints(&self) -> bool {
        match self {
            Self::Hints { .. } => true,
            Self::Feed(_) => false,
        }
    }
}

#[derive(Debug)]
enum JobStage {
    Reading,
    Giving(Delivery),
    Dropping,
}

impl Handoff {
    #[must_use]
    pub fn new(limits: HandoffLimits) -> Self {
        Self {
            pending_handoffs: PendingHandoffs::default(),
            hints: Hints::new(limits),
            limits,
            budget: RateLimit::new(limits.bytes_per_s as u64, u64::MAX),
            jobs: SortedMap::new(),
            paces: SortedMap::new(),
            rest: SortedMap::new(),
            hints_next: BTreeSet::new(),
            reachable: BTreeSet::new(),
            hands_on: false,
            next_id: 0,
            wake: None,
            metrics: HandoffMetrics::default(),
        }
    }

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
        self.wake_for(now, target);
    }

    /// Drops the pending handoffs for which `is_needed` is false. New holders of a partition pull
    /// it, so they need no handoff.
    pub fn retain_pending_handoffs(&mut self, is_needed: impl FnMut(NodeId, Partition) -> bool) {
        self.pending_handoffs.keep(is_needed);
    }

    /// Notes the bytes of a delta that was admitted as a hint. `key` is a digest of the hint's
    /// place.
    pub fn note_hint_bytes(&mut self, key: Digest, bytes: usize) {
        self.hints.note_bytes(key, bytes);
    }

    /// Returns an upper bound of the bytes that were noted for a key and are not delivered yet.
    #[must_use]
    pub fn hint_bytes_at_most(&self, key: Digest) -> usize {
        self.hints.bytes_at_most(key)
    }

    /// Counts one more hint of `bytes`, for a target and a partition, if the limits allow it.
    /// Returns whether they do.
    pub fn admit(
        &mut self,
        now: Instant,
        to: (NodeId, Partition),
        of: Option<Tenant>,
        bytes: usize,
    ) -> bool {
        let fits = self.hints.admit(now, to, of, bytes);
        if fits {
            self.wake_for(now, to.0);
        } else {
            self.metrics.hints_refused += 1;
        }
        fits
    }

    /// Counts a hint that was stored before this process started.
    pub fn found(&mut self, now: Instant, target: NodeId, partition: Partition, bytes: usize) {
        self.hints.found(now, (target, partition), bytes);
        self.wake_for(now, target);
    }

    /// Counts a hint again if a job has taken its count before it reached the store. No later job
    /// would deliver it otherwise.
    pub fn stored(&mut self, now: Instant, target: NodeId, partition: Partition, bytes: usize) {
        if !self.hints.is_waiting((target, partition)) {
            self.found(now, target, partition, bytes);
        }
    }

    /// Ends all jobs because the store was opened again, and drops the counts of its hints, which
    /// the node then searches for again.
    pub fn reopened(&mut self, now: Instant) {
        self.hints.forget_all();
        self.restart(now);
    }

    /// Ends all jobs, and drops the pages that they have read.
    pub fn restart(&mut self, now: Instant) {
        for job in self.jobs.keys().copied().collect::<Vec<_>>() {
            self.fail(now, job);
        }
        self.plan(now);
    }

    /// Sets whether other nodes take over the hints for unreachable targets.
    pub fn hand_on(&mut self, now: Instant, hands_on: bool) {
        if std::mem::replace(&mut self.hands_on, hands_on) != hands_on {
            self.plan(now);
        }
    }

    /// Returns the nodes that this node keeps hints for.
    #[must_use]
    pub fn hint_targets(&self) -> Vec<NodeId> {
        self.hints.targets()
    }

    /// Returns the nodes that may have missed changes.
    #[must_use]
    pub fn pending_handoff_targets(&self) -> Vec<NodeId> {
        self.pending_handoffs.targets()
    }

    /// Whether no hints are left, neither waiting nor being delivered.
    #[must_use]
    pub fn has_no_hints(&self) -> bool {
        self.hints.bytes() == 0
    }

    /// Returns when `tick` must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.wake
    }

    /// Sets which nodes can be reached, and ends the jobs of the others.
    pub fn reach(&mut self, now: Instant, reachable: BTreeSet<NodeId>) {
        if self.reachable == reachable {
            return;
        }
        let goes_on = |job: &HandoffJob| {
            reachable.contains(&job.target) || self.hands_on && job.source.is_hints()
        };
        let lost: Vec<JobId> =
            self.jobs.iter().filter(|(_, job)| !goes_on(job)).map(|(id, _)| *id).collect();
        for job in lost {
            self.fail(now, job);
        }
        self.reachable = reachable;
        self.plan(now);
    }

    /// Drops jobs without progress, begins new ones, and sends what the rate allows.
    pub fn tick(&mut self, now: Instant, out: &mut Vec<HandoffEffect>) {
        if self.wake.is_none_or(|at| at > now) {
            return;
        }
        let is_stuck = |job: &HandoffJob| job.since + STUCK <= now;
        let stuck: Vec<JobId> =
            self.jobs.iter().filter(|(_, job)| is_stuck(job)).map(|(id, _)| *id).collect();
        for job in stuck {
            self.fail(now, job);
        }
        self.rest.retain(|_, at| *at > now);
        for target in self.startable() {
            if self.jobs.len() < JOBS_MAX {
                self.begin(now, target, out);
            }
        }
        let jobs: Vec<JobId> = self.jobs.keys().copied().collect();
        for job in jobs {
            self.give(now, job, out);
        }
        self.plan(now);
    }

    /// Handles a page of a change feed.
    pub fn feed_read(
        &mut self,
        now: Instant,
        id: JobId,
        page: FeedPage,
        out: &mut Vec<HandoffEffect>,
    ) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobSource::Feed(stretch) = &mut job.source else { return };
        if page.floor > stretch.from {
            // Anti-entropy must run anyway, and also finds what the feed still has.
            let peer = job.target;
            let partition = job.partition;
            self.pending_handoffs.keep(|target, other| (target, other) != (peer, partition));
            self.metrics.pending_handoffs_lost += 1;
            out.push(HandoffEffect::Lost { peer, partition });
            self.jobs.remove(&id);
            return self.plan_after_job(now, peer);
        }

        // An object that cannot be sent would hold up all later writes. It is left to anti-entropy.
        let fits = |change: &FeedRow| change.object.len() <= PAGE_OBJECT_BYTES_MAX as usize;
        let is_lost = !page.damaged.is_empty() || !page.changes.iter().all(fits);
        *stretch = FeedStretch {
            from: stretch.from,
            through: page.next,
            limit: page.limit,
            finished: page.finished,
        };
        let to = job.target;
        let outgoing = page.changes.into_iter().filter(fits).map(|change| OutgoingRow {
            to,
            hint_for: None,
            row: HandoffRow { place: change.key.place(), delta: change.object },
        });
        job.stage = JobStage::Giving(Delivery::new(outgoing));
        job.since = now;
        if is_lost {
            self.metrics.pending_handoffs_lost += 1;
            out.push(HandoffEffect::Lost { peer: job.target, partition: job.partition });
        }
        self.give(now, id, out);
    }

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

        let target = job.target;
        let HintsPage { receivers, hint_for, .. } = page;
        let is_nobodys = receivers.is_empty() && !page.rows.is_empty();
        let outgoing = page.rows.into_iter().filter(can_be_sent).flat_map(|row| {
            let outgoing = move |to: &NodeId| OutgoingRow { to: *to, hint_for, row: row.clone() };
            receivers.iter().map(outgoing).collect::<Vec<_>>()
        });
        job.stage = JobStage::Giving(Delivery::new(outgoing));
        job.since = now;

        if page.is_damaged {
            self.metrics.pending_handoffs_lost += 1;
            out.push(HandoffEffect::Lost {
                peer: target,
                partition: data_partition(job.partition),
            });
        }
        if is_nobodys {
            self.fail(now, id);
            self.plan(now);
        }
        self.give(now, id, out);
    }

    /// Handles the response to the delivery of an object.
    pub fn given(
        &mut self,
        now: Instant,
        id: DeliveryId,
        outcome: DeliveryOutcome,
        out: &mut Vec<HandoffEffect>,
    ) {
        let is_its = |job: &HandoffJob| matches!(&job.stage, JobStage::Giving(delivery) if delivery.is_open(id));
        let Some((&job_id, job)) = self.jobs.iter_mut().find(|(_, job)| is_its(job)) else {
            return;
        };
        let JobStage::Giving(delivery) = &mut job.stage else { return };
        let Some((bytes, sent_at)) = delivery.taken(id) else { return };

        job.since = now;
        if outcome == DeliveryOutcome::Taken {
            // Only syncs are measured. A refusal comes at once, and would make the target look
            // faster than it is.
            self.paces.or_default(&job.target).on_response(now.since(sent_at));
        }

        match outcome {
            DeliveryOutcome::Failed => {
                self.fail(now, job_id);
                self.plan(now);
            }
            DeliveryOutcome::Taken | DeliveryOutcome::Void => {
                self.metrics.keys += u64::from(outcome == DeliveryOutcome::Taken);
                self.metrics.bytes +=
                    if outcome == DeliveryOutcome::Taken { bytes as u64 } else { 0 };
                self.give(now, job_id, out);
            }
        }
    }

    /// Ends a job after its hints were deleted.
    pub fn dropped(&mut self, now: Instant, id: JobId) {
        let Some(HandoffJob { target, source: JobSource::Hints { held, .. }, .. }) =
            self.jobs.remove(&id)
        else {
            return;
        };
        self.hints.given(target, held);
        self.plan_after_job(now, target);
    }

    /// Ends a job whose request to a store or a node has failed.
    pub fn failed(&mut self, now: Instant, id: JobId) {
        self.fail(now, id);
        self.plan(now);
    }

    fn begin(&mut self, now: Instant, target: NodeId, out: &mut Vec<HandoffEffect>) {
        let id = JobId(self.fresh());
        let prefers_hints = self.hints_next.remove(&target) && self.hints.first(target).is_some();
        let reads_feed = self.reachable.contains(&target) && !prefers_hints;
        if let Some((partition, from)) =
            if reads_feed { self.pending_handoffs.begin(target) } else { None }
        {
            self.hints_next.insert(target);
            tracing::debug!(node = %target, ?partition, "handing off missed writes");
            let source = JobSource::Feed(FeedStretch::after(from));
            self.jobs.insert(
                id,
                HandoffJob { target, partition, source, stage: JobStage::Reading, since: now },
            );
            out.push(HandoffEffect::ReadFeed { job: id, partition, after: from });
        } else if let Some((_, partition)) = self.hints.first(target)
            && let Some(held) = self.hints.take((target, partition))
        {
            tracing::debug!(node = %target, ?partition, "handing off hints");
            let source = JobSource::Hints { held, through: None, next: None };
            self.jobs.insert(
                id,
                HandoffJob { target, partition, source, stage: JobStage::Reading, since: now },
            );
            out.push(HandoffEffect::ReadHints { job: id, target, partition, after: None });
        }
    }

    /// Sends objects of a job's page, as many as the rate and the target allow. After the last one,
    /// the job continues with the next page.
    fn give(&mut self, now: Instant, id: JobId, out: &mut Vec<HandoffEffect>) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let JobStage::Giving(delivery) = &mut job.stage else { return };
        let window = self.paces.or_default(&job.target).window();

        while let Some(bytes) = delivery.next(window).map(OutgoingRow::bytes) {
            let ready_at = self.budget.ready_at(now);
            if ready_at > now {
                self.wake = Some(self.wake.map_or(ready_at, |wake| wake.min(ready_at)));
                return;
            }
            self.budget.spend(Moved { bytes: bytes as u64, objects: 1 });
            self.next_id += 1;
            let id = DeliveryId(self.next_id);
            if let Some(OutgoingRow { to, hint_for, row }) = delivery.send(now, id) {
                job.since = now;
                out.push(HandoffEffect::Give { id, to, hint_for, row });
            }
        }

        if delivery.is_done() {
            self.go_on(now, id, out);
        }
    }

    /// Continues a job after a page was delivered.
    fn go_on(&mut self, now: Instant, id: JobId, out: &mut Vec<HandoffEffect>) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let target = job.target;
        let partition = job.partition;
        match &mut job.source {
            JobSource::Feed(stretch) => {
                let progress = self.pending_handoffs.advance((target, partition), *stretch);
                if progress == FeedProgress::GivenUp {
                    out.push(HandoffEffect::Lost { peer: target, partition });
                }
                let goes_on =
                    progress == FeedProgress::Unfinished && !are_due(&self.hints, now, target);
                let next = if goes_on { self.pending_handoffs.begin(target) } else { None };
                if let Some((partition, after)) = next {
                    job.partition = partition;
                    *stretch = FeedStretch::after(after);
                    job.stage = JobStage::Reading;
                    out.push(HandoffEffect::ReadFeed { job: id, partition, after });
                } else {
                    self.jobs.remove(&id);
                    self.plan_after_job(now, target);
                }
            }
            JobSource::Hints { through, next: None, .. } => {
                let through = through.unwrap_or_default();
                job.stage = JobStage::Dropping;
                out.push(HandoffEffect::DropHints { job: id, target, partition, through });
            }
            JobSource::Hints { next: after @ Some(_), .. } => {
                job.stage = JobStage::Reading;
                out.push(HandoffEffect::ReadHints {
                    job: id,
                    target,
                    partition,
                    after: after.take(),
                });
            }
        }
    }

    fn fail(&mut self, now: Instant, id: JobId) {
        let Some(HandoffJob { target, partition, source, .. }) = self.jobs.remove(&id) else {
            return;
        };
        if let JobSource::Hints { held, .. } = source {
            self.hints.put_back(now, (target, partition), held);
        }
        tracing::debug!(node = %target, ?partition, "hinted handoff failed; retrying later");
        self.rest.insert(target, now + RETRY);
    }

    /// Returns the reachable targets for which there is something to deliver and no job.
    fn startable(&self) -> BTreeSet<NodeId> {
        let is_busy = |target: &NodeId| self.jobs.values().any(|job| job.target == *target);
        let pending_handoffs = self
            .pending_handoffs
            .targets()
            .into_iter()
            .filter(|target| self.reachable.contains(target));
        let can_have = |target: &NodeId| self.hands_on || self.reachable.contains(target);
        let hints = self.hints.targets().into_iter().filter(can_have);
        let all: BTreeSet<NodeId> = pending_handoffs.chain(hints).collect();
        all.into_iter()
            .filter(|target| !self.rest.contains_key(target) && !is_busy(target))
            .collect()
    }

    /// Plans the next job after a successful one. New writes for the target must not delay hints
    /// that are due.
    fn plan_after_job(&mut self, now: Instant, target: NodeId) {
        if are_due(&self.hints, now, target) {
            self.rest.remove(&target);
        }
        self.plan(now);
    }

    /// Computes when `tick` must be called next.
    fn plan(&mut self, now: Instant) {
        let window =
            |job: &HandoffJob| self.paces.get(&job.target).copied().unwrap_or_default().window();
        let is_held_up = |job: &HandoffJob| matches!(&job.stage, JobStage::Giving(delivery) if delivery.next(window(job)).is_some());
        let open = self.jobs.values().any(is_held_up).then(|| self.budget.ready_at(now));
        let stuck = self.jobs.values().map(|job| job.since + STUCK);
        let rested =
            self.rest.iter().filter(|(target, _)| self.hands_on || self.reachable.contains(target));
        let begins = (self.jobs.len() < JOBS_MAX && !self.startable().is_empty()).then_some(now);
        self.wake = stuck.chain(open).chain(rested.map(|(_, at)| *at)).chain(begins).min();
    }

    /// Plans a job for `target` after a short wait, in which more pending handoffs can arrive.
    fn wake_for(&mut self, now: Instant, target: NodeId) {
        let at = *self.rest.or_insert_with(target, || now + GATHER);
        if self.reachable.contains(&target) {
            self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
        }
    }

    fn fresh(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

/// Targets served at once. Guess: each takes the memory of one page.
const JOBS_MAX: usize = 4;
/// Least time between noting a pending handoff and delivering it. Acks that are only late arrive in
/// this time.
const GATHER: Duration = Duration::from_secs(1);
/// Delay after a failed job, before the next one for the same target. Guess: a returning member
/// needs this long to settle.
const RETRY: Duration = Duration::from_secs(2);
/// A job without progress for this long is dropped. It is longer than any response takes.
const STUCK: Duration = Duration::from_secs(15);

/// Returns whether hints for `target` have waited for `GATHER`.
fn are_due(hints: &Hints, now: Instant, target: NodeId) -> bool {
    hints.first(target).is_some_and(|(queued_at, _)| queued_at + GATHER <= now)
}

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};
    use shoal_storage::RowKey;

    use super::*;

    /// Returns the effects once the least time before a delivery has passed.
    fn later(handoff: &mut Handoff, now: &mut Instant) -> Vec<HandoffEffect> {
        let mut effects = Vec::new();
        *now = *now + GATHER;
        handoff.tick(*now, &mut effects);
        effects
    }

    #[test]
    fn a_hint_waits_for_its_target_until_its_holder_leaves_and_another_node_takes_it_over() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let mut now = Instant(1_000_000);
        let target = NodeId(5);
        let heir = NodeId(8);
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
        handoff.reach(now, BTreeSet::from([heir]));
        assert!(handoff.admit(now, (target, partition), None, 100));
        assert!(later(&mut handoff, &mut now).is_empty());

        handoff.hand_on(now, true);
        let effects = later(&mut handoff, &mut now);
        let [HandoffEffect::ReadHints { job, .. }] = effects[..] else { panic!("{effects:?}") };

        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() };
        // A hint that does not fit into a frame is passed over.
        let too_large = HandoffRow {
            place: place.clone(),
            delta: vec![0; PAGE_OBJECT_BYTES_MAX as usize + 1].into(),
        };
        let rows = vec![too_large, HandoffRow { place, delta: Bytes::new() }];
        let receivers = vec![heir];
        let hint_for = Some(target);
        let page =
            HintsPage { rows, receivers, hint_for, next: None, is_damaged: false, at: Lsn(9) };
        let mut effects = Vec::new();
        handoff.hints_read(now, job, page, &mut effects);
        let [HandoffEffect::Give { id, to, hint_for, .. }] = effects[..] else {
            panic!("{effects:?}")
        };
        assert_eq!((to, hint_for, handoff.has_no_hints()), (heir, Some(target), false));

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
            handoff.dropped(now, JobId(handoff.next_id));
            assert_eq!(handoff.has_no_hints(), !is_late);
        }
    }
}
