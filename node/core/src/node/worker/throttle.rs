//! Connects the throttles of costly clients with the coordinator, the replicas and the requests of other nodes.

use std::time::Duration;

use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::peer::{ApplyCause, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Now;

use super::{WorkerRun, WorkerState};
use crate::admission::InputTime;
use crate::node::work::StepContext;
use crate::node::{Effect, PeerTag, Requester};
use crate::replica::Replica;

impl WorkerState {
    /// Takes the processor time of the last input, and throttles its client if that was long.
    pub(in crate::node) fn took(&mut self, cells: &mut [Replica<Requester>], now: Now, time: Duration) {
        let heaviest = cells.iter_mut().filter_map(Replica::take_heaviest).max();
        let coordinated = self.coordinator.took(time);
        let is_outweighed =
            |bytes, tenant| coordinated.is_some_and(|(other_bytes, other)| other != tenant && other_bytes > bytes);
        let heavy = heaviest.filter(|&(bytes, tenant)| bytes >= HEAVY_BYTES && !is_outweighed(bytes, tenant));
        // A client also uses the node while its earlier requests go on.
        coordinated.into_iter().for_each(|(_, tenant)| self.throttles.note_request(now.instant, tenant));
        self.coordinator.set_shared(self.throttles.is_shared(now.instant));
        if let Some((_, tenant)) = heavy.or(coordinated).or(heaviest)
            && let Some(until) = self.throttles.took(now.instant, InputTime { time, tenant, is_heavy: heavy.is_some() })
        {
            self.coordinator.throttle(tenant, until);
            cells.iter_mut().for_each(|cell| cell.throttle(now.instant, tenant, until));
        }
    }
}

impl WorkerRun<'_> {
    /// Handles a request of another node, or lets it wait while its client is throttled.
    pub(super) fn peer_called(&mut self, cx: &mut StepContext<'_>, peer: PeerTag, call: PeerCall) {
        let (now, throttles) = (cx.now.instant, &mut self.state.throttles);
        call.tenant.into_iter().for_each(|tenant| throttles.note_request(now, tenant));
        match call.tenant.filter(|tenant| throttles.is_throttled(now, *tenant) && may_wait(&call.request)) {
            Some(tenant) => cx.out.extend(throttles.push(now, tenant, (peer, call)).err().map(|_| refuse(peer))),
            None => self.peer_call(cx, peer, call),
        }
    }

    /// Refuses the requests that have waited too long, and serves one whose throttle has ended.
    pub(super) fn resume_throttled(&mut self, cx: &mut StepContext<'_>) {
        while let Some((peer, _)) = self.state.throttles.pop_overdue(cx.now.instant) {
            cx.out.push(refuse(peer));
        }
        if let Some((waited, (peer, call))) = self.state.throttles.pop(cx.now.instant) {
            match call.deadline_ms.checked_sub(u32::try_from(waited.as_millis()).unwrap_or(u32::MAX)) {
                Some(deadline_ms) => self.peer_call(cx, peer, PeerCall { deadline_ms, ..call }),
                None => cx.out.push(refuse(peer)),
            }
        }
    }
}

/// Returns whether only the request's own client waits for it.
const fn may_wait(request: &PeerRequest) -> bool {
    // Rounds share their responses, and an unused delta keeps an author from other clients. The replica itself lets a
    // watch wait before it reads an object.
    !matches!(
        request,
        PeerRequest::Replica(
            ReplicaRequest::Watch(_)
                | ReplicaRequest::Vote { .. }
                | ReplicaRequest::Apply { cause: ApplyCause::Unused, .. }
        )
    )
}

fn refuse(peer: PeerTag) -> Effect {
    peer.respond(PeerResponse::Refused(Refusal::Request(RequestError::Overloaded {
        resource: Resource::Cpu,
        retry_after_ms: RETRY_AFTER_MS,
    })))
}

/// From this size of a request with its object on, the time of an input is taken for the request's own. Guess: four
/// times a usual one.
const HEAVY_BYTES: usize = 8 << 10;
/// Delay suggested to a client that has more requests waiting than its throttles allow.
const RETRY_AFTER_MS: u32 = 1_000;

#[cfg(test)]
mod tests {
    use shoal_protocol::conditional::{Ballot, Epoch, VoteRequest};
    use shoal_protocol::id::Tenant;

    use super::*;
    use crate::node::rig::{Rig, now, place_in};
    use crate::node::{Input, WorkerId};

    #[test]
    fn a_costly_client_of_another_node_is_throttled_at_the_replica_and_others_are_served() {
        let mut rig = Rig::start(1);
        let place = place_in(rig.keyspace(), 0, 1);
        let send = |rig: &mut Rig, tenant, took| {
            let get = PeerRequest::Replica(ReplicaRequest::Get {
                place: place.clone(),
                have: None,
                bytes_max: None,
                footprint: None,
            });
            let call = PeerCall::new(Duration::from_secs(1), Some(rig.node.hello().view), get);
            rig.called(PeerCall { tenant: Some(Tenant::of(tenant)), ..call });
            rig.node.took(WorkerId::FIRST, now(), took);
            // The rig reads no rows, so each request that has reached the replica waits there.
            rig.node.cells.waiting_count()
        };
        assert_eq!(send(&mut rig, 1, Duration::ZERO), 1);
        assert_eq!(send(&mut rig, 2, Duration::from_millis(20)), 2);
        assert_eq!(send(&mut rig, 2, Duration::ZERO), 2);
        assert_eq!(send(&mut rig, 1, Duration::ZERO), 3);

        let end =
            Now { instant: rig.node.workers.get_mut(WorkerId::FIRST).throttles.next_deadline().unwrap(), ..now() };
        rig.node.handle(end, Input::Tick, &mut Vec::new());
        assert_eq!((rig.node.cells.waiting_count(), rig.refusals), (4, vec![]));
    }

    #[test]
    fn the_vote_of_a_throttled_client_reaches_the_replica() {
        let mut rig = Rig::start(1);
        let place = place_in(rig.consistent_keyspace(), 0, 1);
        let send = |rig: &mut Rig, tenant| {
            let request = VoteRequest::Prepare { epoch: Epoch(1), have: Ballot(0) };
            let vote = PeerRequest::Replica(ReplicaRequest::Vote { place: place.clone(), request });
            let call = PeerCall::new(Duration::from_secs(1), Some(rig.node.hello().view), vote);
            rig.called(PeerCall { tenant: Some(Tenant::of(tenant)), ..call });
            rig.node.took(WorkerId::FIRST, now(), Duration::from_millis(20));
            rig.node.cells.waiting_count()
        };
        assert_eq!([1, 2, 2].map(|tenant| send(&mut rig, tenant)), [1, 2, 3]);
        assert!(rig.node.workers.get_mut(WorkerId::FIRST).throttles.is_throttled(now().instant, Tenant::of(2)));
    }
}
