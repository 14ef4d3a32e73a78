//! Runs one phase of a round: sends its request to the acceptors, and reacts to their votes or
//! their silence.
//!
//! `Prepare` and `Accept` go to all reachable replicas at once. `Peek` and `Read` ask as few as
//! they need, and the rest only if those are slow (a *hedge*). `crate::paxos::poll` counts the
//! votes.
//!
//! Two proposers can outbid each other for ever, each preparing before the other's accept (Lamport,
//! "Paxos Made Simple", §2.4). Paxos avoids that by electing one of them. Here coordinators merely
//! prefer the same proposer, and a failed round pauses for a random, growing time.

use std::time::Duration;

use rand_core::Rng;
use shoal_protocol::conditional::{OmittedValue, VoteRequest};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::NodeId;
use shoal_protocol::object::Versioned;
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};

use crate::paxos::in_flight::VoterShare;
use crate::paxos::poll::{Poll, RoundPhase};
use crate::paxos::queue::{KeyQueue, Retries, Waiter};
use crate::paxos::{OutgoingVoteRequest, Proposer, ProposerContext, ProposerEffect};
use crate::quorum::VIEW_RETRY;
use crate::rules::Rule;

impl<T: Clone> Proposer<T> {
    /// Begins a phase. `newest` is the latest state known so far, or for `Accept` the proposed one.
    pub(super) fn begin_poll(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
        phase: RoundPhase,
        newest: Versioned,
    ) {
        // Without a reachable majority, fail at once. No acceptor has seen this phase yet.
        let mut poll = Poll::new(cx.cluster, queue.partition, phase, newest);
        let (replied, needed) = poll.reach_at_best();
        if replied < needed {
            let unavailable = RequestError::Unavailable { replied, needed, region: None };
            return self.fail(cx, queue, &unavailable);
        }

        let wait = match phase {
            RoundPhase::Prepare(_) | RoundPhase::Accept => {
                poll_timeout(queue.retries.failures_count)
            }
            RoundPhase::Peek | RoundPhase::Read => {
                HEDGE_AFTER + cx.cluster.farthest(queue.partition).round_trip()
            }
        };
        poll.wake = poll.began + wait;
        queue.poll = Some(poll);
        self.advance(cx, queue);
    }

    /// Handles an acceptor's response to the present phase.
    pub(in crate::paxos) fn on_vote(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
        from: NodeId,
        response: PeerResponse,
    ) {
        let Some(poll) = &mut queue.poll else { return };
        poll.waiting.remove(&from);

        // Votes from different cluster views must not be mixed. The majorities may have changed, or
        // a deleted key may have been purged between two votes.
        if poll.view != cx.cluster.view && !Rule::PollsHaveOneHorizon.is_broken() {
            return self.retry(cx, queue, VIEW_RETRY);
        }

        if let PeerResponse::Voted(voted) = response {
            // Even a refusal tells which epoch the next attempt has to exceed.
            queue.promised = queue.promised.max(voted.vote.standing.promised);
            // A competing proposer has a later epoch. Start over at once: the remaining replicas
            // might still make a majority, but they may never respond.
            if !voted.vote.is_granted {
                tracing::debug!(node = %from, partition = ?queue.partition, epoch = queue.promised.0, "Paxos conflict");
                return self.retry(cx, queue, Duration::ZERO);
            }
            poll.count(from, *voted);
        } else if response == PeerResponse::Refused(Refusal::Behind) {
            // The replica has missed the state with the omitted value. Ask it again, with all.
            queue.omitted = None;
            poll.untried.push(from);
        } else if response == PeerResponse::Refused(Refusal::UnknownView) {
            cx.out.push(ProposerEffect::ExchangeMetadata { with: from });
        } else if let PeerResponse::Refused(Refusal::Request(
            gone @ RequestError::KeyspaceGone { .. },
        )) = response
        {
            return self.fail(cx, queue, &gone);
        } else {
            // This replica gives no vote. The others may still be enough.
            if let PeerResponse::Refused(Refusal::Request(RequestError::Overloaded {
                resource: Resource::Writes,
                ..
            })) = response
            {
                poll.busy.insert(from);
            }
            poll.is_full |= response == PeerResponse::Refused(Refusal::Full);
        }
        self.advance(cx, queue);
    }

    /// Ends the phase if it is won or lost. Otherwise asks the replicas that it still needs.
    fn advance(&mut self, cx: &mut ProposerContext<'_, T>, queue: &mut KeyQueue<T>) {
        let cluster = cx.cluster;
        if let Some(poll) = queue.poll.take_if(|poll| poll.is_won(cluster)) {
            return self.on_phase_won(cx, queue, poll.with_floor(cluster.calendar.horizon));
        }

        self.send_requests(cx, queue, false);

        let Some(poll) = queue.poll.as_ref().filter(|poll| poll.is_lost(cluster)) else { return };
        let (replied, needed) = poll.reach(cluster);
        if poll.phase == RoundPhase::Read && replied >= needed {
            // A majority has responded, but does not agree. Only a full round can decide the state.
            let newest = poll.newest.clone();
            self.prepare(cx, queue, newest);
        } else if poll.is_full {
            self.fail_for_space(cx, queue);
        } else {
            self.retry(cx, queue, VIEW_RETRY);
        }
    }

    /// Sends the request of the phase to the replicas that it needs now. A hedge sends it to all
    /// that were not asked yet.
    fn send_requests(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
        is_hedge: bool,
    ) {
        let KeyQueue { poll: Some(poll), place, partition, sponsor, omitted, .. } = queue else {
            return;
        };
        let tenant = *sponsor;

        // The state is encoded once, and only if a replica is asked.
        let mut shared_request = None;
        while let Some(to) = poll.next_replica(cx.cluster, is_hedge) {
            let request =
                shared_request.get_or_insert_with(|| vote_request(poll, *omitted)).clone();
            let request = ReplicaRequest::Vote { place: place.clone(), request };

            // A replica with too many requests in flight is left out. The others may be enough.
            let bytes = request.written_bytes().unwrap_or(0);
            let voter = VoterShare { to, tenant };
            let Some((request_id, deadline)) =
                self.votes.begin(cx.cluster.now.instant, voter, place, bytes)
            else {
                continue;
            };

            poll.waiting.insert(to, request_id);
            cx.out.push(ProposerEffect::Request(OutgoingVoteRequest {
                to,
                request_id,
                deadline,
                partition: *partition,
                tenant,
                request,
            }));
        }
    }

    /// Ends a backoff, asks further replicas, or gives up a phase that takes too long.
    pub(in crate::paxos) fn on_timer(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
    ) {
        let now = cx.cluster.now.instant;
        queue.retries.paused_until.take_if(|until| *until <= now);

        let Some(poll) = queue.poll.as_mut().filter(|poll| poll.wake <= now) else { return };
        let timeout = poll_timeout(queue.retries.failures_count);
        // The timer may only have been the one for the hedge. That is no reason to give up, even
        // with no replica left to ask: the vote of a far or slow one can always come later.
        if poll.untried.is_empty() && poll.lasted(now) >= timeout {
            return self.retry(cx, queue, Duration::ZERO);
        }
        poll.wake = now + timeout;
        self.send_requests(cx, queue, true);
    }

    /// Gives up the round, and lets another one begin after a random backoff of at least
    /// `pause_min`. The requests stay in the queue.
    fn retry(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
        pause_min: Duration,
    ) {
        let now = cx.cluster.now.instant;
        let Some(poll) = queue.poll.take() else { return };

        // The pause doubles with each failure. It must be able to outlast the two round trips that
        // the competing proposer needs. On a narrow link, each takes as long as this phase did.
        let mut round_trip = cx.cluster.farthest(queue.partition).round_trip();
        if self.progress.was_held_up(now) {
            round_trip = round_trip.max(poll.lasted(now));
        }
        let pause_max = PAUSE_MAX + 2 * round_trip;
        let factor: u32 = 1 << queue.retries.failures_count.min(7);
        let mean_pause = (poll.lasted(now).max(PAUSE_MIN) * factor).min(pause_max);
        let percent = 50 + u32::try_from(self.rng.next_u64() % 100).unwrap_or(0);
        let pause = pause_min.max(mean_pause * percent / 100);

        self.metrics.retries += 1;
        queue.retries = Retries {
            failures_count: queue.retries.failures_count + 1,
            paused_until: Some(now + pause),
            failed_sponsor: Some(queue.sponsor),
            votes: poll.reach(cx.cluster),
            is_held_up: self.progress.explains(cx.cluster, &poll),
        };
        if queue.retries.is_held_up {
            cx.out.extend(queue.waiters().filter_map(Waiter::progress_report));
        }
        tracing::debug!(
            partition = ?queue.partition, phase = ?poll.phase, failures = queue.retries.failures_count,
            "retrying a Paxos round"
        );
        queue.release_permit(&mut self.shares);
    }

    /// Ends all requests of the batch with an error, where another attempt would not help.
    fn fail(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
        why: &RequestError,
    ) {
        for waiter in std::mem::take(&mut queue.batch) {
            self.give_up(cx, waiter, why.clone());
        }
        queue.release_permit(&mut self.shares);
    }
}

/// Returns the request of a phase. With `have`, an acceptor leaves its state out of the response
/// unless that is newer.
fn vote_request(poll: &Poll, omitted: Option<OmittedValue>) -> VoteRequest {
    let have = poll.newest.ballot;
    match poll.phase {
        RoundPhase::Peek | RoundPhase::Read => VoteRequest::Read { have },
        RoundPhase::Prepare(epoch) => VoteRequest::Prepare { epoch, have },
        RoundPhase::Accept => {
            let object = match omitted {
                Some(omitted) => poll.newest.clone().without(omitted).object(),
                None => poll.newest.object(),
            };
            VoteRequest::Accept { object: object.encode(), omitted }
        }
    }
}

/// Returns how long a phase waits for its votes. The time grows with each failure, so that slow
/// disks and links get through in the end.
pub(in crate::paxos) fn poll_timeout(failures_count: u32) -> Duration {
    Duration::from_millis(500 << failures_count.min(3))
}

/// How long a read waits for the nearest replicas, beyond a round trip, before it asks the others.
/// Guess: the time of a slow sync. A shorter wait sends needless requests; a longer one lets a slow
/// replica delay more reads.
const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// Bounds of the mean backoff after a failed round. It begins with the duration of the failed
/// phase, and doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);
