//! Shares responses between watches: a changed object is fetched once from each node, however many clients
//! watch it.
//!
//! Shape: the first request for an object is sent. While it has no response, further requests for the same
//! object *follow* it: they are not sent, and get its response. If that response is older than the change that a
//! watch has heard of, the watch asks again. A watch also asks again if the replica has refused another tenant as overloaded.
//! `shared_rows` merges the responses once for all watches.
//! A response can have thousands of followers. So they get it in portions, over several iterations of the event loop.
//! Invariant: a request never waits for one that may stay without a response. When the first request is
//! close to its deadline, the next one with a later deadline is sent, and takes over the followers. A tenant can delay its
//! own requests at a replica, so the followers of other tenants ask again after `PATIENCE`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Instant;

use crate::coordinator::{ClusterView, Coordinator, Effect, OutgoingRequest};

/// The requests for changed objects that have no response yet.
#[derive(Debug, Default)]
pub(crate) struct Shows {
    /// The request that others can follow, for each node and object.
    leading: BTreeMap<(NodeId, Place), RequestId>,
    open: BTreeMap<RequestId, OpenShow>,
    /// The requests that other tenants follow, by the time at which these ask again.
    followed: BTreeSet<(Instant, RequestId)>,
    /// The responses that some followers have not got yet. They are served round robin.
    due: VecDeque<(SharedResponse, VecDeque<RequestId>)>,
    /// The current loop iteration, and the followers that it has served.
    served: (Instant, usize),
}

#[derive(Debug)]
struct OpenShow {
    to: NodeId,
    place: Place,
    tenant: Option<Tenant>,
    deadline: Instant,
    followers: Vec<(RequestId, Option<Tenant>)>,
    /// When the followers of other tenants ask again; `None` if there are none.
    followed_until: Option<Instant>,
}

/// The response to a request that has followers.
#[derive(Clone, Debug)]
struct SharedResponse {
    place: Place,
    /// The tenant that the replica has responded to.
    tenant: Option<Tenant>,
    /// `None` if the followers get no response, and must ask again.
    response: Option<PeerResponse>,
}

impl Shows {
    /// Returns whether a request for the object at `place` must be sent. If not, it follows a request that was sent
    /// before. It follows none of another tenant that `is_waiting` for capacity, because that can take long.
    pub(crate) fn is_first<T>(
        &mut self,
        now: Instant,
        outgoing: &OutgoingRequest<T>,
        place: &Place,
        is_waiting: impl Fn(RequestId) -> bool,
    ) -> bool {
        let OutgoingRequest { to, request_id, deadline, tenant, .. } = *outgoing;
        let is_live = |open: &OpenShow| open.deadline >= now + TIME_LEFT_MIN;
        let first = self.leading.insert((to, place.clone()), request_id);
        let mut followers = Vec::new();
        let is_stuck =
            |first: &RequestId| self.open.get(first).is_some_and(|open| open.tenant != tenant) && is_waiting(*first);
        if let Some(first) = first.filter(|first| !is_stuck(first))
            && let Some(open) = self.open.get(&first)
        {
            if is_live(open) || (now < deadline && deadline <= open.deadline) {
                self.leading.insert((to, place.clone()), first);
                self.follow(now, first, (request_id, tenant));
                return false;
            }
            followers = self.remove(first).map(|open| open.followers).unwrap_or_default();
        }

        // Drop expired requests whenever the table has doubled.
        if self.open.len() >= OPEN_COUNT_MIN && self.open.len().is_power_of_two() {
            self.open.retain(|_, open| is_live(open) || open.followed_until.is_some());
            self.leading.retain(|_, first| *first == request_id || self.open.contains_key(first));
        }

        let open = OpenShow { to, place: place.clone(), tenant, deadline, followers: Vec::new(), followed_until: None };
        self.open.insert(request_id, open);
        followers.into_iter().for_each(|follower| self.follow(now, request_id, follower));
        true
    }

    fn follow(&mut self, now: Instant, first: RequestId, follower: (RequestId, Option<Tenant>)) {
        let Some(open) = self.open.get_mut(&first) else { return };
        open.followers.push(follower);
        if follower.1 != open.tenant && open.followed_until.is_none() {
            self.followed.insert((*open.followed_until.insert(now + PATIENCE), first));
        }
    }

    fn remove(&mut self, request_id: RequestId) -> Option<OpenShow> {
        let open = self.open.remove(&request_id)?;
        if let Some(until) = open.followed_until {
            self.followed.remove(&(until, request_id));
        }
        Some(open)
    }

    /// Lets the followers that have waited too long for another tenant ask again.
    fn release_followers(&mut self, now: Instant) {
        while let Some(&(until, first)) = self.followed.first().filter(|(until, _)| *until <= now) {
            self.followed.remove(&(until, first));
            let Some(open) = self.open.get_mut(&first) else { continue };
            open.followed_until = None;
            self.leading.remove(&(open.to, open.place.clone()));
            let others = open.followers.extract_if(.., |(_, tenant)| *tenant != open.tenant);
            let shared = SharedResponse { place: open.place.clone(), tenant: open.tenant, response: None };
            self.due.push_back((shared, others.map(|(request_id, _)| request_id).collect()));
        }
    }

    /// Keeps the response to `request_id` for the requests that follow it.
    pub(crate) fn on_response(&mut self, request_id: RequestId, response: &PeerResponse) {
        self.end(request_id, Some(response));
    }

    /// Lets the followers of `request_id` ask again, because it will not be sent.
    pub(crate) fn withdrawn(&mut self, request_id: RequestId) {
        self.end(request_id, None);
    }

    fn end(&mut self, request_id: RequestId, response: Option<&PeerResponse>) {
        let Some(open) = self.remove(request_id) else { return };
        let object = (open.to, open.place);
        if self.leading.get(&object) == Some(&request_id) {
            self.leading.remove(&object);
        }
        if !open.followers.is_empty() {
            let shared = SharedResponse { place: object.1, tenant: open.tenant, response: response.cloned() };
            self.due.push_back((shared, open.followers.into_iter().map(|(request_id, _)| request_id).collect()));
        }
    }

    /// Returns a response with some of its followers; `None` if this loop iteration has served enough of them.
    fn next_portion(&mut self, now: Instant) -> Option<(SharedResponse, Vec<RequestId>)> {
        self.release_followers(now);
        let served_count = if self.served.0 == now { self.served.1 } else { 0 };
        let (shared, mut followers) = self.due.pop_front_if(|_| served_count < QUANTUM_COUNT)?;
        let portion: Vec<_> = followers.drain(..followers.len().min(PORTION_COUNT)).collect();
        self.served = (now, served_count + portion.len());
        if !followers.is_empty() {
            self.due.push_back((shared.clone(), followers));
        }
        Some((shared, portion))
    }

    /// Takes back the rest of a portion, and serves no further one in this loop iteration.
    fn end_quantum(&mut self, shared: SharedResponse, followers: VecDeque<RequestId>) {
        self.served.1 = QUANTUM_COUNT;
        self.due.push_back((shared, followers));
    }

    /// Returns whether followers wait only for the next loop iteration.
    pub(crate) fn has_due_responses(&self) -> bool {
        !self.due.is_empty()
    }

    /// Returns when further followers get their responses.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let due = self.has_due_responses().then(|| self.served.0 + Duration::from_micros(1));
        due.or(self.followed.first().map(|(until, _)| *until))
    }

    /// Drops the requests to `node`, because the connection to it is lost.
    pub(crate) fn lost(&mut self, node: NodeId) {
        self.leading.retain(|(to, _), _| *to != node);
        self.open.retain(|_, open| open.to != node);
    }
}

impl<T: Copy> Coordinator<T> {
    /// Gives followers their responses, as far as this loop iteration has time for them.
    pub(crate) fn serve_followers(&mut self, around: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        // Followers that were shown different objects share no row.
        let work_bytes_max = self.shared_rows.work_bytes() + QUANTUM_BYTES;
        while let Some((shared, followers)) = self.shows.next_portion(around.now.instant) {
            let mut followers = VecDeque::from(followers);
            while let Some(follower) = followers.pop_front_if(|_| self.shared_rows.work_bytes() < work_bytes_max) {
                self.serve_follower(around, follower, &shared, out);
            }
            if !followers.is_empty() {
                self.shows.end_quantum(shared, followers);
            }
        }
        self.shared_rows.end_input(self.shows.has_due_responses());
    }

    fn serve_follower(
        &mut self,
        around: ClusterView<'_>,
        follower: RequestId,
        shared: &SharedResponse,
        out: &mut Vec<Effect<T>>,
    ) {
        let Some(sent) = self.in_flight.get(&follower).copied() else { return };
        let tenant = self.ops.get(&sent.op).map(|entry| entry.reservation.account().tenant());
        let is_meant = |response: &PeerResponse| {
            !matches!(response, PeerResponse::Refused(Refusal::Overloaded { .. })) || tenant == shared.tenant
        };
        let Some(response) = shared.response.clone().filter(is_meant) else {
            self.in_flight.remove(&follower);
            return self.step(around, sent.op, out, |op, cx| op.show_again(cx, sent.to, &shared.place));
        };
        if let Some(response) = self.defer(around.now.instant, follower, response) {
            self.apply_response(around, follower, response, out);
        }
    }
}

/// Followers that get a response in one loop iteration. Guess: about a millisecond.
const QUANTUM_COUNT: usize = 256;
/// Bytes of objects that are merged for followers, after which their loop iteration ends.
const QUANTUM_BYTES: usize = 32 << 10;
/// Followers that get a response before the next response is served.
const PORTION_COUNT: usize = 64;
/// Time that a request must have until its deadline so that others can follow it. Guess.
const TIME_LEFT_MIN: Duration = Duration::from_secs(1);
/// Longest time that a request follows that of another tenant. Guess: more than a round trip around the world.
const PATIENCE: Duration = Duration::from_millis(500);
/// Expired requests are removed only when at least this many requests are open.
const OPEN_COUNT_MIN: usize = 1_024;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::id::KeyspaceId;
    use shoal_protocol::peer::ReplicaRequest;
    use shoal_protocol::time::Day;
    use shoal_protocol::watch::WatchRequest;

    use super::*;

    fn followers(shows: &mut Shows, request_id: u64) -> Vec<RequestId> {
        shows.on_response(RequestId(request_id), &PeerResponse::Same);
        shows.next_portion(Instant(0)).map(|(_, followers)| followers).unwrap_or_default()
    }

    fn show(to: NodeId, request_id: RequestId, deadline: Instant) -> OutgoingRequest<()> {
        let place = Place { keyspace: KeyspaceId(1), collection: "c".into(), key: "k".into() };
        OutgoingRequest {
            to,
            request_id,
            deadline,
            horizon: Day::NONE,
            request: ReplicaRequest::Watch(WatchRequest::Show { place, bytes_max: None }),
            partition: None,
            tenant: None,
            caller: (),
        }
    }

    #[test]
    fn the_same_object_is_requested_once_until_it_is_shown() {
        let place = |key: &'static str| Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: key.into() };
        let mut shows = Shows::default();
        let late = Instant(60_000_000);
        let send = |shows: &mut Shows, node, key, number| {
            shows.is_first(Instant(0), &show(NodeId(node), RequestId(number), late), &place(key), |_| false)
        };
        assert!(send(&mut shows, 1, "a", 1) && send(&mut shows, 2, "a", 2) && send(&mut shows, 1, "b", 3));
        assert!(!send(&mut shows, 1, "a", 4) && !send(&mut shows, 1, "a", 5));
        assert_eq!(followers(&mut shows, 1), [4, 5].map(RequestId));
        assert_eq!(followers(&mut shows, 1), []);
        assert!(send(&mut shows, 1, "a", 6), "it may have changed since");
        shows.lost(NodeId(1));
        assert!(send(&mut shows, 1, "a", 7) && !send(&mut shows, 2, "a", 8));
    }

    #[test]
    fn a_request_follows_that_of_another_principal_only_if_it_was_sent() {
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() };
        let mut shows = Shows::default();
        let mut send = |number, tenant| {
            let outgoing = OutgoingRequest {
                tenant: Some(Tenant::of(tenant)),
                ..show(NodeId(1), RequestId(number), Instant(60_000_000))
            };
            shows.is_first(Instant(0), &outgoing, &place, |first| first == RequestId(1))
        };
        assert_eq!([send(1, 7), send(2, 7), send(3, 8), send(4, 9)], [true, false, true, false]);
        assert_eq!([1, 3].map(|first| followers(&mut shows, first)), [[RequestId(2)], [RequestId(4)]]);
    }

    #[test]
    fn a_request_follows_a_slow_one_of_another_principal_only_for_a_short_time() {
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() };
        let send = |shows: &mut Shows, now, number, tenant| {
            let outgoing = show(NodeId(1), RequestId(number), Instant(60_000_000));
            shows.is_first(now, &OutgoingRequest { tenant: Some(Tenant::of(tenant)), ..outgoing }, &place, |_| false)
        };
        let mut shows = Shows::default();
        let sent = [(1, 7), (2, 7), (3, 8)].map(|(number, tenant)| send(&mut shows, Instant(0), number, tenant));
        assert_eq!(sent, [true, false, false]);

        let later = Instant(0) + PATIENCE;
        assert_eq!(shows.next_deadline(), Some(later));
        let (shared, released) = shows.next_portion(later).unwrap();
        assert_eq!((shared.response, released), (None, vec![RequestId(3)]));
        assert!(send(&mut shows, later, 4, 8) && !send(&mut shows, later, 5, 9));
        assert_eq!([1, 4].map(|first| followers(&mut shows, first)), [[RequestId(2)], [RequestId(5)]]);
        assert_eq!(shows.next_deadline(), None);
    }

    #[test]
    fn a_request_without_a_response_holds_up_no_later_one() {
        let place =
            |number: usize| Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: number.to_string().into() };
        let mut shows = Shows::default();
        let late = Instant(60_000_000);
        let mut send =
            |now, number| shows.is_first(Instant(now), &show(NodeId(1), RequestId(number), late), &place(0), |_| false);
        assert!(send(0, 1) && !send(1, 2));
        assert!(send(late.0, 3), "the first may never get a response");
        assert_eq!(followers(&mut shows, 1), []);
        assert_eq!(followers(&mut shows, 3), [RequestId(2)]);

        for number in 0..10 * OPEN_COUNT_MIN {
            let now = Instant(number as u64 * 1_000_000);
            let request_id = RequestId(number as u64);
            assert!(shows.is_first(now, &show(NodeId(1), request_id, now), &place(number), |_| false));
        }
        assert!(shows.open.len() <= OPEN_COUNT_MIN && shows.leading.len() <= OPEN_COUNT_MIN);
    }
}
