//! Leads the requests of one key through the phases of a Paxos round.
//!
//! Shape: a round with writes is `Peek`, `Prepare`, `Accept`, or only `Accept` if this proposer
//! still has the key's epoch. A round of reads is `Read`. If that finds no majority for one state,
//! or a lease or lifetime that has ended, it goes on with `Prepare`. A failed round backs off, and
//! begins again; `queue` chooses its requests.
//! Source: docs/design/conditional-writes.md#rounds.
//! Invariant: an epoch is kept only after a majority has accepted a state in it, and only as long
//! as the view stays.

use std::time::Duration;

use rand_core::Rng;
use shoal_protocol::address::Place;
use shoal_protocol::conditional::{Ballot, Epoch, VoteRequest};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Tenant, ViewId};
use shoal_protocol::object::{StoredResult, Versioned};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::intent_patience;
use shoal_storage::invariants::Violation;
use shoal_storage::{LockLease, RowKey};

use super::batch::set_blocked_aside;
use super::fair_cache::{ENTRY_BYTES, FairCache};
use super::in_flight::VoterShare;
use super::lease_ages::LeaseAges;
use super::lease_timers::LeaseTimers;
use super::ledger::expiry::has_expired;
use super::ledger::{Draft, records_bytes};
use super::poll::{Poll, RoundPhase};
use super::queue::{BATCH_COUNT_MAX, KeyQueue, Waiter};
use super::{Moment, OutgoingVoteRequest, Proposer, ProposerEffect, detached};
use crate::quorum::{PendingHandoff, VIEW_RETRY};
use crate::rules::Rule;

/// What the proposer keeps of keys between their rounds.
#[derive(Debug)]
pub(super) struct Remembered {
    /// The last state that this proposer has written, in an epoch that it may still have.
    epochs: FairCache<Place, KeptEpoch>,
    leases: LeaseAges,
    pub(super) timers: LeaseTimers,
}

#[derive(Debug)]
struct KeptEpoch {
    view: ViewId,
    state: Versioned,
    /// When the majority was asked to accept the state.
    proposed_at: Instant,
}

impl Remembered {
    pub(super) fn new() -> Self {
        Self {
            epochs: FairCache::new(EPOCHS_BYTES_MAX),
            leases: LeaseAges::new(),
            timers: LeaseTimers::default(),
        }
    }

    fn has_lease_ended<T>(&mut self, now: Instant, queue: &KeyQueue<T>, state: &Versioned) -> bool {
        let requesters = queue.batch.iter().map(|waiter| waiter.tenant);
        let is_over =
            |lease| self.timers.has_ended(now, &RowKey::new(queue.partition, &queue.place), lease);
        self.leases.has_ended(now, &queue.place, state, requesters)
            || LockLease::of(state).is_some_and(is_over)
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        self.epochs.check_invariants()?;
        self.timers.check_invariants()?;
        self.leases.check_invariants()
    }
}

impl<T> Proposer<T> {
    /// Begins a round, because the queue has got its permit in the queue of a tenant.
    pub(super) fn begin_round(
        &mut self,
        at: &mut Moment<'_, T>,
        queue: &mut KeyQueue<T>,
        tenant: Tenant,
    ) {
        if !queue.take_permit(tenant, &mut self.shares) {
            return;
        }
        queue.begin_batch();

        if queue.batch.is_empty() {
            queue.release_permit(&mut self.shares);
        } else if !queue.has_writes() {
            self.begin_poll(at, queue, RoundPhase::Read, Versioned::default());
        } else if let Some(kept) = self.remembered.epochs.remove(&queue.place)
            // Under a new horizon, the delete that has followed the kept state may be purged.
            && (kept.view == at.cluster.view || Rule::CachesEndWithTheHorizon.is_broken())
        {
            let ballot = kept.state.ballot;
            if ballot.epoch() >= Epoch::floor(at.cluster.calendar.today) && has_ballots_left(ballot)
            {
                self.continue_epoch(at, queue, kept);
            } else {
                self.prepare(at, queue, kept.state);
            }
        } else {
            self.begin_poll(at, queue, RoundPhase::Peek, Versioned::default());
        }
    }

    /// Counts a replica's response in the poll of a queue.
    pub(super) fn count(
        &mut self,
        at: &mut Moment<'_, T>,
        queue: &mut KeyQueue<T>,
        from: NodeId,
        response: PeerResponse,
    ) {
        let Some(poll) = &mut queue.poll else { return };
        poll.waiting.remove(&from);
        if poll.view != at.cluster.view && !Rule::PollsHaveOneHorizon.is_broken() {
            return self.retry(at, queue, VIEW_RETRY);
        }

        if let PeerResponse::Voted(voted) = response {
            queue.promised = queue.promised.max(voted.vote.standing.promised);
            // A competing proposer has a later epoch. The remaining replicas may never respond.
            if !voted.vote.is_granted {
                tracing::debug!(node = %from, partition = ?queue.partition, epoch = queue.promised.0, "Paxos conflict");
                return self.retry(at, queue, Duration::ZERO);
            }
            poll.count(from, *voted);
        } else if response == PeerResponse::Refused(Refusal::UnknownView) {
            at.out.push(ProposerEffect::ExchangeMetadata { with: from });
        } else if let PeerResponse::Refused(Refusal::Request(
            gone @ RequestError::KeyspaceGone { .. },
        )) = response
        {
            return self.fail(at, queue, &gone);
        } else {
            poll.is_full |= response == PeerResponse::Refused(Refusal::Full);
        }
        self.advance(at, queue);
    }

    /// Ends a backoff, asks further replicas, or gives up a poll that takes too long.
    pub(super) fn wake(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>) {
        let now = at.cluster.now.instant;
        queue.paused_until.take_if(|until| *until <= now);

        let Some(poll) = queue.poll.as_mut().filter(|poll| poll.wake <= now) else { return };
        let patience = poll_patience(queue.failures_count);
        // The time to hedge is no time limit: the vote of a far or slow replica can always come
        // after it.
        if poll.untried.is_empty() && poll.lasted(now) >= patience {
            return self.retry(at, queue, Duration::ZERO);
        }
        poll.wake = now + patience;
        self.send_request(at, queue, true);
    }

    fn begin_poll(
        &mut self,
        at: &mut Moment<'_, T>,
        queue: &mut KeyQueue<T>,
        phase: RoundPhase,
        newest: Versioned,
    ) {
        let mut poll = Poll::new(at.cluster, queue.partition, phase, newest);
        let (replied, needed) = poll.reach_at_best();
        if replied < needed {
            return self.fail(
                at,
                queue,
                &RequestError::Unavailable { replied, needed, region: None },
            );
        }

        let sends_to_all = matches!(phase, RoundPhase::Prepare(_) | RoundPhase::Accept);
        poll.wake = poll.began
            + if sends_to_all {
                poll_patience(queue.failures_count)
            } else {
                HEDGE_AFTER + at.cluster.farthest(queue.partition).round_trip()
            };
        queue.poll = Some(poll);
        self.advance(at, queue);
    }

    /// Goes on to the next phase if the poll is decided. Otherwise it asks the replicas that are
    /// needed.
    fn advance(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>) {
        let cluster = at.cluster;
        if let Some(poll) = queue.poll.take_if(|poll| poll.is_won(cluster)) {
            return self.won(at, queue, poll.with_floor(cluster.calendar.horizon));
        }

        self.send_request(at, queue, false);
        let Some(poll) = queue.poll.as_ref().filter(|poll| poll.is_lost(cluster)) else { return };
        let (replied, needed) = poll.reach(cluster);
        if poll.phase == RoundPhase::Read && replied >= needed {
            let newest = poll.newest.clone();
            self.prepare(at, queue, newest);
        } else if poll.is_full {
            self.fail_for_space(at, queue);
        } else {
            self.retry(at, queue, VIEW_RETRY);
        }
    }

    fn won(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, poll: Poll) {
        let now = at.cluster.now.instant;
        let tenant = queue.payer();
        match poll.phase {
            RoundPhase::Peek => self.peeked(at, queue, poll.newest),
            RoundPhase::Read if self.remembered.has_lease_ended(now, queue, &poll.newest) => {
                self.prepare(at, queue, poll.newest);
            }
            RoundPhase::Read if has_expired(&poll.newest, self.expiry_clock) => {
                if Rule::ExpiryIsAWrite.is_broken() {
                    return self.finish(at, queue, &Versioned { value: None, ..poll.newest });
                }
                self.prepare(at, queue, poll.newest);
            }
            RoundPhase::Read => {
                self.shares.note_value(tenant, value_bytes(&poll.newest));
                self.finish(at, queue, &poll.newest);
            }
            RoundPhase::Prepare(epoch) => {
                let draft = self.draft(at, queue, epoch.start(), poll.newest);
                self.propose(at, queue, draft);
            }
            RoundPhase::Accept => {
                self.note_pending_handoffs(at, queue, &poll);
                self.finish(at, queue, &poll.newest);
                let kept =
                    KeptEpoch { view: poll.view, state: poll.newest, proposed_at: poll.began };
                self.keep_epoch(tenant, &queue.place, kept);
            }
        }
    }

    /// Asks for an epoch. A promise for a new key creates its row, so the writes that must take no
    /// space end here.
    fn peeked(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, newest: Versioned) {
        if newest.ballot == Ballot(0) {
            for waiter in std::mem::take(&mut queue.batch) {
                let mut refusal = waiter.lack_of_space(at.cluster, &queue.place);
                if refusal.is_none() && waiter.write.is_some() {
                    refusal = at
                        .cluster
                        .quotas
                        .throttle_new_row(at.cluster.now.instant, &queue.place, 0)
                        .err();
                }
                match refusal {
                    Some(error) => self.give_up(at, waiter, error),
                    None => queue.batch.push(waiter),
                }
            }
        }
        // If the values are larger than expected, the key waits for another permit.
        let may_go_on = self.shares.note_value(queue.payer(), value_bytes(&newest));
        if queue.has_writes() && may_go_on {
            self.prepare(at, queue, newest)
        } else {
            queue.release_permit(&mut self.shares)
        }
    }

    fn prepare(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, newest: Versioned) {
        self.metrics.prepares += 1;
        self.remembered.epochs.remove(&queue.place);
        let free = match queue.promised.max(newest.ballot.epoch()) {
            Epoch(0) => Epoch::first(at.cluster.calendar.time_at(at.cluster.now.wall)),
            latest => latest.next(),
        };
        queue.promised = free.max(Epoch::floor(at.cluster.calendar.today));
        self.begin_poll(at, queue, RoundPhase::Prepare(queue.promised), newest);
    }

    /// Runs a round in the epoch that this proposer has kept, unless it would change nothing.
    fn continue_epoch(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, kept: KeptEpoch) {
        let KeptEpoch { view, state, proposed_at } = kept;
        let draft = self.draft(at, queue, state.ballot, state);

        // Another proposer may have resolved the intent, and only a round would show that. So the
        // kept state blocks writes only while its transaction is not overdue.
        let patience = intent_patience(at.cluster.farthest(queue.partition));
        let is_recent = at.cluster.now.instant.since(proposed_at) < patience;
        if !(is_recent && queue.has_only_blocked_writes()) {
            return self.propose(at, queue, draft);
        }

        let kept = KeptEpoch { view, state: draft.into_unchanged(), proposed_at };
        self.keep_epoch(queue.payer(), &queue.place, kept);
        set_blocked_aside(at, queue);
        if queue.batch.is_empty() {
            queue.release_permit(&mut self.shares);
        } else {
            self.begin_poll(at, queue, RoundPhase::Read, Versioned::default());
        }
    }

    /// Applies the batch to `state`, with ballots after `after`.
    fn draft(
        &mut self,
        at: &mut Moment<'_, T>,
        queue: &mut KeyQueue<T>,
        after: Ballot,
        state: Versioned,
    ) -> Draft {
        let now = at.cluster.now;
        let has_lease_ended = self.remembered.has_lease_ended(now.instant, queue, &state);
        queue.value_bytes = value_bytes(&state);
        let mut draft = Draft::new(state, after, now.wall, self.limits);
        if has_lease_ended {
            draft.end_lease();
        }
        let ttl_s =
            at.cluster.keyspaces.get(&queue.place.keyspace).and_then(|info| info.spec.ttl_s);
        draft.begin_expiry(self.expiry_clock, ttl_s);

        // Requests that have come meanwhile need not wait for another round.
        queue.fill_batch();
        self.apply_batch(at, queue, &mut draft);

        draft
    }

    /// Asks the replicas to accept the result of a draft.
    fn propose(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, draft: Draft) {
        let state = draft.finish();
        self.shares.note_value(queue.payer(), value_bytes(&state));
        // The age of a lease begins here.
        self.remembered.has_lease_ended(at.cluster.now.instant, queue, &state);
        self.begin_poll(at, queue, RoundPhase::Accept, state);
    }

    fn send_request(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, is_hedge: bool) {
        let KeyQueue { poll: Some(poll), place, partition, sponsor, .. } = queue else { return };
        let tenant = *sponsor;

        let mut request = None;
        while let Some(to) = poll.next_replica(at.cluster, is_hedge) {
            let request: &VoteRequest = request.get_or_insert_with(|| match poll.phase {
                RoundPhase::Peek | RoundPhase::Read => {
                    VoteRequest::Read { have: poll.newest.ballot }
                }
                RoundPhase::Prepare(epoch) => {
                    VoteRequest::Prepare { epoch, have: poll.newest.ballot }
                }
                RoundPhase::Accept => VoteRequest::Accept { object: poll.newest.object().encode() },
            });
            let request = ReplicaRequest::Vote { place: place.clone(), request: request.clone() };

            let bytes = request.written_bytes().unwrap_or(0);
            let voter = VoterShare { to, tenant };
            if let Some((request_id, deadline)) =
                self.votes.begin(at.cluster.now.instant, voter, place, bytes)
            {
                poll.waiting.insert(to, request_id);
                at.out.push(ProposerEffect::Request(OutgoingVoteRequest {
                    to,
                    request_id,
                    deadline,
                    partition: *partition,
                    tenant,
                    request,
                }));
            }
        }
    }

    /// Ends a round that has decided `state`.
    fn finish(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, state: &Versioned) {
        self.respond_to_batch(at, queue, state);

        self.remembered.timers.decided(
            at.cluster,
            RowKey::new(queue.partition, &queue.place),
            LockLease::of(state),
        );
        self.metrics.rounds += 1;
        queue.failures_count = 0;
        queue.failed_sponsor = None;
        queue.release_permit(&mut self.shares);
    }

    fn keep_epoch(&mut self, owner: Tenant, place: &Place, mut kept: KeptEpoch) {
        let state = &mut kept.state;
        // Values can be parts of a large message, which the cache must not keep.
        let pending =
            state.ledger.intent.as_mut().and_then(|intent| intent.write.as_mut()?.value.as_mut());
        for value in state.value.iter_mut().chain(pending) {
            value.bytes = value.bytes.to_vec().into();
        }

        let bytes = ENTRY_BYTES
            + size_of::<Versioned>()
            + place.collection.len()
            + place.key.len()
            + value_bytes(state)
            + RECORD_OVERHEAD * records_bytes(&state.ledger)
            + state.ledger.stored_results.capacity() * size_of::<StoredResult>();
        self.remembered.epochs.insert(owner, detached(place), kept, bytes);
    }

    /// Notes for handoff the replicas that do not accept the state.
    fn note_pending_handoffs(&mut self, at: &mut Moment<'_, T>, queue: &KeyQueue<T>, poll: &Poll) {
        let cluster = at.cluster;
        let partition = queue.partition;
        let owners =
            || cluster.rings.each_owner(partition).map(|node| (node, poll.lsn_at(cluster, node)));
        let Some((by, lsn)) = owners().find(|(_, lsn)| lsn.is_some()) else { return };

        for (target, _) in owners().filter(|(_, lsn)| lsn.is_none()) {
            let handoff = self.votes.keep(
                poll.waiting.get(&target).copied(),
                PendingHandoff { target, partition, by, lsn },
            );
            at.out.extend(handoff.map(ProposerEffect::PendingHandoff));
        }
    }

    /// Lets the round begin again after a random backoff, so that one of two competing proposers
    /// gets through.
    fn retry(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, pause_min: Duration) {
        let now = at.cluster.now.instant;
        let Some(poll) = queue.poll.take() else { return };
        // The other proposer needs two round trips.
        let pause_max = PAUSE_MAX + 2 * at.cluster.farthest(queue.partition).round_trip();
        let usual =
            (poll.lasted(now).max(PAUSE_MIN) * (1 << queue.failures_count.min(7))).min(pause_max);
        let share = u32::try_from(self.rng.next_u64() % 100).unwrap_or(0);

        self.metrics.retries += 1;
        queue.failures_count += 1;
        tracing::debug!(
            partition = ?queue.partition, phase = ?poll.phase, failures = queue.failures_count,
            "retrying a Paxos round"
        );
        queue.failed_sponsor = Some(queue.sponsor);
        queue.reach = poll.reach(at.cluster);
        queue.paused_until = Some(now + pause_min.max(usual * (50 + share) / 100));
        queue.release_permit(&mut self.shares);
    }

    /// Ends the writes of the sponsor, because replicas may have refused only that tenant. Without
    /// writes, ends the batch.
    fn fail_for_space(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>) {
        let writer = queue.writer();
        // Replicas accept the end of a transaction, unless other writes come with it.
        let is_other = |waiter: &Waiter<T>| waiter.write.is_some() && !waiter.ends_transaction();
        let is_mixed =
            queue.batch.iter().any(Waiter::ends_transaction) && queue.batch.iter().any(is_other);
        let is_refused = |waiter: &mut Waiter<T>| {
            if is_mixed {
                is_other(waiter)
            } else {
                writer.is_none_or(|of| waiter.tenant == of && waiter.write.is_some())
            }
        };
        for waiter in queue.batch.extract_if(.., is_refused) {
            self.give_up(at, waiter, RequestError::DiskFull);
        }
        queue.failed_sponsor = writer;
        queue.release_permit(&mut self.shares);
    }

    /// Ends the batch without outcomes.
    fn fail(&mut self, at: &mut Moment<'_, T>, queue: &mut KeyQueue<T>, why: &RequestError) {
        for waiter in std::mem::take(&mut queue.batch) {
            self.give_up(at, waiter, why.clone());
        }
        queue.release_permit(&mut self.shares);
    }
}

/// Returns the bytes of the values and records that each round of a key carries.
fn value_bytes(state: &Versioned) -> usize {
    state.values_bytes() + records_bytes(&state.ledger)
}

/// Returns whether the epoch of `ballot` has ballots left for a whole batch, the end of a lease and
/// an expiry. A step can take two: one for a value that it lets expire, and one for its intent.
const fn has_ballots_left(ballot: Ballot) -> bool {
    ballot.0 % Ballot::PER_EPOCH + 2 * BATCH_COUNT_MAX as u64 + 3 < Ballot::PER_EPOCH
}

/// Returns how long a poll waits for its votes. The time grows, so that slow disks and links get
/// through in the end.
fn poll_patience(failures_count: u32) -> Duration {
    Duration::from_millis(500 << failures_count.min(3))
}

/// How long a read waits for the nearest replicas before it asks the others. Guess: a slow sync.
const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// Bounds of the mean backoff after a failed round. It begins with the duration of the failed poll,
/// and doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Further bytes of memory for each encoded byte of a record.
const RECORD_OVERHEAD: usize = 4;
/// Memory for the states of keys whose epoch is kept: 20,000 keys with values of 256 bytes.
const EPOCHS_BYTES_MAX: usize = 16 << 20;
