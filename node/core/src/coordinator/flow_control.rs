//! Flow control (backpressure) between nodes: limits the bytes in flight between this node and each other one.
//!
//! Shape: a write counts with its bytes, and a read with those of its largest response, until its response arrives.
//! Once `WINDOW_BYTES` are in flight, further such requests to the node wait here, and not in the link's buffer.
//! Small writes and medium requests have windows of their own: a link that is busy with scans still carries reads and
//! writes. All responses take one stream, so a small response waits for the large ones before it. Therefore a client
//! gets only a share of the window while others use the node.
//! A replica may let the requests of a costly client wait. So a client without a request in flight can exceed the
//! window. The size of an object is unknown until it is read. So a request for an object names the bytes that are
//! counted for it. If the object is larger, the replica only reports its size, and the request is repeated. Units:
//! bytes.
//! Invariants: one request may always be in flight, whatever its size. A request that waits until its
//! deadline is dropped. A request that was sent and gets no response counts until its deadline, after which
//! the other node does not respond to it either.

pub(crate) mod abandoned;
mod queue;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::backup::FEED_KEYS_BYTES;
use shoal_protocol::conditional::Proposal;
use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::index::LOOKUP_BYTES_MAX;
use shoal_protocol::peer::{ApplyCause, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_protocol::watch::WatchRequest;
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use self::queue::RequestQueue;
use super::OutgoingRequest;

/// The requests in flight to all other nodes, and those that wait.
#[derive(Debug)]
pub(super) struct Flow<T> {
    windows: BTreeMap<TrafficClass, PeerWindow<T>>,
    /// Requests that count and have no response yet.
    open: BTreeMap<RequestId, SentRequest>,
    /// Whether several clients use the node.
    is_shared: bool,
    /// Until when the reads of each client and size count in its share. Most responses are far smaller than their
    /// `bytes_max`, so reads count only after a large response.
    large_responses: BTreeMap<(Option<Tenant>, SizeClass), Instant>,
    /// When to check again whether waiting requests can be sent; `None` if none waits.
    look_at: Option<Instant>,
}

/// Requests of similar size to one node. They share a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TrafficClass {
    to: NodeId,
    size: SizeClass,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SizeClass {
    Small,
    Medium,
    Large,
}

#[derive(Debug)]
struct PeerWindow<T> {
    in_flight: usize,
    /// The bytes in flight for each client that has any.
    shares: BTreeMap<Option<Tenant>, usize>,
    /// Bytes of all requests that were sent so far.
    sent_bytes: u64,
    /// Each request is due at a value of `sent_bytes`.
    waiting: RequestQueue<T>,
}

#[derive(Debug)]
struct SentRequest {
    class: TrafficClass,
    tenant: Option<Tenant>,
    bytes: usize,
    is_reading: bool,
    deadline: Instant,
}

impl<T> Flow<T> {
    pub(super) const fn new() -> Self {
        Self {
            windows: BTreeMap::new(),
            open: BTreeMap::new(),
            is_shared: !cfg!(test),
            large_responses: BTreeMap::new(),
            look_at: None,
        }
    }

    /// Sets whether several clients use the node.
    #[cfg(test)]
    pub(super) const fn set_shared(&mut self, is_shared: bool) {
        self.is_shared = is_shared;
    }

    /// Sends a request now, or as soon as the window has capacity for it. Its client holds `held_bytes` of memory.
    pub(super) fn send(
        &mut self,
        now: Instant,
        request: OutgoingRequest<T>,
        held_bytes: usize,
        out: &mut VecDeque<OutgoingRequest<T>>,
    ) {
        let bytes = weight(&request.request);
        if bytes == 0 {
            return out.push_back(request);
        }
        let id = TrafficClass { to: request.to, size: SizeClass::of(&request.request, bytes) };
        let window = self.windows.entry(id).or_insert_with(|| PeerWindow {
            in_flight: 0,
            shares: BTreeMap::new(),
            sent_bytes: 0,
            waiting: RequestQueue::new(),
        });
        if window.waiting.is_empty() && window.in_flight + bytes <= SHARE_BYTES && request.deadline >= now {
            return out.push_back(window.begin(now, id, request, &mut self.open));
        }
        // The more a client holds, the more bytes of others can pass its request. Small writes keep their order.
        let passing_bytes = if id.size == SizeClass::Small { 0 } else { held_bytes + bytes };
        window.waiting.push(window.sent_bytes + passing_bytes as u64, request);
        self.advance(now, out);
    }

    /// Notes the last response to a request, and sends requests that have capacity now.
    pub(super) fn on_response(
        &mut self,
        now: Instant,
        request_id: RequestId,
        response: &PeerResponse,
        out: &mut VecDeque<OutgoingRequest<T>>,
    ) {
        if self.open.is_empty() {
            return;
        }
        if let Some(open) = self.open.remove(&request_id) {
            // A full window of smaller responses stays within a share.
            if open.is_reading && response.shown_bytes() > open.bytes / WINDOW_BYTES.div_ceil(SHARE_BYTES) {
                let earlier = self.large_responses.insert((open.tenant, open.class.size), now + LARGE_RESPONSES_FOR);
                if earlier.is_none() {
                    self.large_responses.retain(|_, until| *until > now);
                }
            }
            self.arrived(&open);
            if self.look_at.is_some() {
                self.advance(now, out);
            }
        }
    }

    /// Drops a request, unless it was sent already. Returns whether it was dropped.
    pub(super) fn withdraw(&mut self, to: NodeId, request_id: RequestId) -> bool {
        let mut windows = self
            .windows
            .range_mut(TrafficClass { to, size: SizeClass::Small }..=TrafficClass { to, size: SizeClass::Large });
        windows.any(|(_, window)| window.waiting.remove(request_id).is_some())
    }

    /// Returns whether a request is a read repair that would add to too many waiting deltas.
    pub(super) fn sheds(&self, request: &OutgoingRequest<T>) -> bool {
        let ReplicaRequest::Apply { delta, cause: ApplyCause::ReadRepair, .. } = &request.request else { return false };
        let has_waiting = || self.windows.values().any(|window| window.waiting.has_client(request.tenant));
        self.is_backed_up() && (delta.len() > SMALL_BYTES as usize || has_waiting())
    }

    /// Returns whether a request has not been sent yet.
    pub(super) fn is_waiting(&self, request_id: RequestId) -> bool {
        self.windows.values().any(|window| window.waiting.contains(request_id))
    }

    /// Returns whether so many deltas wait that no more may do so without a client that waits for them. No budget counts those.
    pub(super) fn is_backed_up(&self) -> bool {
        self.look_at.is_some()
            && self.windows.values().map(|window| window.waiting.delta_bytes()).sum::<usize>() > WINDOW_BYTES
    }

    /// Drops all requests to `node`, because the connection to it is lost.
    pub(super) fn lost(&mut self, node: NodeId) {
        self.windows.retain(|class, _| class.to != node);
        self.open.retain(|_, open| open.class.to != node);
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.look_at
    }

    /// Releases requests that are past their deadline, and sends those that have capacity now.
    pub(super) fn tick(&mut self, now: Instant, out: &mut VecDeque<OutgoingRequest<T>>) {
        if self.look_at.is_some_and(|at| at <= now) {
            let ended: Vec<SentRequest> =
                self.open.extract_if(.., |_, open| open.deadline < now).map(|(_, open)| open).collect();
            ended.iter().for_each(|open| self.arrived(open));
            self.windows.values_mut().for_each(|window| window.waiting.drop_expired(now));
            self.look_at = None;
            self.advance(now, out);
        }
    }

    /// Frees the bytes of a request that has its response or has expired.
    fn arrived(&mut self, open: &SentRequest) {
        if let Some(window) = self.windows.get_mut(&open.class) {
            window.in_flight -= open.bytes;
            if let Some(share) = window.shares.remove(&open.tenant).filter(|share| *share > open.bytes) {
                window.shares.insert(open.tenant, share - open.bytes);
            }
        }
    }

    fn advance(&mut self, now: Instant, out: &mut VecDeque<OutgoingRequest<T>>) {
        for (id, window) in &mut self.windows {
            let is_exact = |request: &OutgoingRequest<T>| {
                // A large request for an object names the size that the replica has reported.
                let is_guess =
                    is_reading(&request.request) && (id.size != SizeClass::Large || is_scan(&request.request));
                !is_guess || self.large_responses.get(&(request.tenant, id.size)).is_some_and(|until| *until > now)
            };
            let is_limited = |request: &OutgoingRequest<T>, in_flight| {
                self.is_shared && (is_exact(request) || in_flight + weight(&request.request) > GUESSED_BYTES_MAX)
            };
            while let Some(request) = window.pop(is_limited) {
                if request.deadline >= now {
                    out.push_back(window.begin(now, *id, request, &mut self.open));
                }
            }
        }
        let is_any_waiting = self.windows.values().any(|window| !window.waiting.is_empty());
        self.look_at = is_any_waiting.then(|| self.look_at.unwrap_or(now + LOOK_AGAIN_AFTER));
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        for (id, window) in &self.windows {
            let mut shares = BTreeMap::new();
            for open in self.open.values().filter(|open| open.class == *id) {
                *shares.entry(open.tenant).or_default() += open.bytes;
            }
            ensure_count("bytes in flight to a peer", window.in_flight, shares.values().sum())?;
            ensure("the shares of a window add up", window.shares == shares)?;
        }
        Ok(())
    }
}

impl SizeClass {
    const fn of(request: &ReplicaRequest, bytes: usize) -> Self {
        match bytes {
            _ if bytes > MEDIUM_BYTES as usize => Self::Large,
            _ if bytes > SMALL_BYTES as usize || is_reading(request) => Self::Medium,
            _ => Self::Small,
        }
    }
}

impl<T> PeerWindow<T> {
    /// Counts a request as in flight, and returns it for sending.
    fn begin(
        &mut self,
        now: Instant,
        class: TrafficClass,
        mut request: OutgoingRequest<T>,
        open: &mut BTreeMap<RequestId, SentRequest>,
    ) -> OutgoingRequest<T> {
        let (tenant, bytes) = (request.tenant, weight(&request.request));
        self.in_flight += bytes;
        *self.shares.entry(tenant).or_default() += bytes;
        self.sent_bytes += bytes as u64;
        let deadline = request.deadline.max(now + CARRIED_WITHIN);
        let is_reading = is_reading(&request.request);
        if is_reading {
            request.deadline = deadline;
        }
        open.insert(request.request_id, SentRequest { class, tenant, bytes, is_reading, deadline });
        request
    }

    /// Removes a waiting request that may be sent. `is_limited` selects the requests that must fit their client's
    /// share, given the bytes in flight.
    fn pop(&mut self, is_limited: impl Fn(&OutgoingRequest<T>, usize) -> bool) -> Option<OutgoingRequest<T>> {
        let fits = |request: &OutgoingRequest<T>, bytes_max| self.in_flight + weight(&request.request) <= bytes_max;
        let is_first_of_client = |request: &OutgoingRequest<T>| {
            !self.shares.contains_key(&request.tenant) && fits(request, WINDOW_BYTES + RESERVE_BYTES)
        };
        let exceeds_share = |request: &OutgoingRequest<T>| {
            self.shares.get(&request.tenant).is_some_and(|share| share + weight(&request.request) > SHARE_BYTES)
        };
        let first =
            self.waiting.first_among(|request| !(is_limited(request, self.in_flight) && exceeds_share(request)))?;
        let next = if self.in_flight == 0 || fits(first, WINDOW_BYTES) {
            first
        } else {
            self.waiting.first_among(is_first_of_client)?
        };
        self.waiting.remove(next.request_id)
    }
}

/// Returns the `bytes_max` for a request that is repeated because its object has `bytes`. The object may grow
/// meanwhile.
pub(super) const fn bytes_max_for(bytes: u32) -> u32 {
    bytes.saturating_add(bytes / 8)
}

/// Returns the bytes of the delta or operation in a request that counts.
fn delta_bytes(request: &ReplicaRequest) -> usize {
    if is_reading(request) { 0 } else { weight(request) }
}

const fn is_scan(request: &ReplicaRequest) -> bool {
    matches!(request, ReplicaRequest::Scan(_) | ReplicaRequest::ChangedKeys(_) | ReplicaRequest::Lookup(_))
}

const fn is_reading(request: &ReplicaRequest) -> bool {
    matches!(
        request,
        ReplicaRequest::Get { .. }
            | ReplicaRequest::Scan(_)
            | ReplicaRequest::ChangedKeys(_)
            | ReplicaRequest::Lookup(_)
            | ReplicaRequest::Watch(_)
            | ReplicaRequest::Propose(Proposal { write: None, .. })
    )
}

/// Returns the bytes that a request and its response can have, or 0 if the request does not count.
fn weight(request: &ReplicaRequest) -> usize {
    let written = |bytes: usize| {
        let names_bytes = request.place().map_or(0, |place| place.collection.len() + place.key.len());
        (FRAME_BYTES + names_bytes + bytes).min(SMALL_BYTES as usize).max(bytes)
    };
    match request {
        ReplicaRequest::Scan(scan) => scan.bytes_max as usize,
        ReplicaRequest::ChangedKeys(_) => FEED_KEYS_BYTES,
        ReplicaRequest::Lookup(_) => LOOKUP_BYTES_MAX,
        ReplicaRequest::Watch(WatchRequest::Show { bytes_max, .. }) | ReplicaRequest::Get { bytes_max, .. } => {
            bytes_max.map_or(WINDOW_BYTES, |bytes| bytes as usize)
        }
        ReplicaRequest::Apply { .. }
        | ReplicaRequest::Validate { .. }
        | ReplicaRequest::StoreHint { .. }
        | ReplicaRequest::Mint { .. }
        | ReplicaRequest::Bind { .. } => request.written_bytes().map_or(0, written),
        // The largest response has twice this size, and a link buffers four windows.
        ReplicaRequest::Propose(proposal) if proposal.write.is_none() => MEDIUM_BYTES as usize,
        ReplicaRequest::Propose(proposal) => written(proposal.written_bytes()),
        // The proposer limits its requests itself.
        ReplicaRequest::Vote { .. } => 0,
        // These can wait for minutes. The host limits them and their reports, in `watch_shares`.
        ReplicaRequest::Watch(
            WatchRequest::Changes { .. } | WatchRequest::PartitionChanges { .. } | WatchRequest::Cancel { .. },
        ) => 0,
        ReplicaRequest::Held { .. } => 0,
    }
}

/// Bytes in flight in one traffic class at a time: a quarter of what a connection buffers for its reader.
const WINDOW_BYTES: usize = 16 << 20;
/// Bytes in flight in one traffic class for one client, while others use the node. At a round trip of 50 ms, this is 60
/// MB a second.
const SHARE_BYTES: usize = 3 << 20;
/// Bytes in flight from which reads count in their client's share even without a large response. A replica can hold the
/// reads of a costly client for seconds, so they must leave capacity for the shares of others.
const GUESSED_BYTES_MAX: usize = WINDOW_BYTES - 2 * SHARE_BYTES;
/// How long the reads of a client count in its share after a large response. Guess: far longer than a link takes for a
/// window.
const LARGE_RESPONSES_FOR: Duration = Duration::from_secs(30);
/// Bytes beyond the window, for clients that have no other request in flight.
const RESERVE_BYTES: usize = 6 << 20;
/// Bytes of a write on a link beside its names and its content.
const FRAME_BYTES: usize = 64;
/// Writes up to this size never wait for larger ones. A read counts with this size if this node holds the object.
pub(super) const SMALL_BYTES: u32 = 16 << 10;
/// Requests up to this size never wait for larger ones. Guess: more than most objects have.
pub(super) const MEDIUM_BYTES: u32 = 32 << 10;
/// The least time for which a request without a response counts. Otherwise a client with short deadlines would free
/// the window while its bytes are still in flight. Guess: a slow link carries a window in this time.
const CARRIED_WITHIN: Duration = Duration::from_secs(1);
/// Interval between two checks of the waiting requests, in case a response never comes.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::{Context, Dot};
    use shoal_protocol::id::{Actor, KeyspaceId, Partition, ReplicationClass};
    use shoal_protocol::object::{Digest, Operation};
    use shoal_protocol::peer::PeerScan;
    use shoal_protocol::time::{Day, Hlc};

    use super::*;

    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

    fn scan(number: u64, to: NodeId, deadline: Instant) -> OutgoingRequest<()> {
        let partition = Partition { class: ReplicationClass { n: 3, r: 2, w: 2 }, index: 1 };
        let request = ReplicaRequest::Scan(Box::new(PeerScan {
            partition,
            keyspace: KeyspaceId(1),
            collection: None,
            prefix: Bytes::new(),
            after: None,
            reverse: false,
            keys_only: false,
            rows_max: 1,
            bytes_max: WINDOW_BYTES as u32 / 2,
            from: None,
            to: None,
            summarize: None,
        }));
        let horizon = Day::NONE;
        OutgoingRequest {
            to,
            request_id: RequestId(number),
            deadline,
            request,
            partition: None,
            tenant: None,
            horizon,
            caller: (),
        }
    }

    fn sent(out: &mut VecDeque<OutgoingRequest<()>>) -> Vec<u64> {
        out.drain(..).map(|request| request.request_id.0).collect()
    }

    #[test]
    fn large_requests_wait_for_responses_and_hold_up_neither_small_ones_nor_other_nodes() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        let late = Instant(60_000_000);
        (1..=4).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], late), 0, &mut out));
        flow.send(Instant(0), scan(5, NODES[1], late), 0, &mut out);
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
        let request = ReplicaRequest::Validate { place, delta: Bytes::new(), visitor: None, must_win: false };
        let small = OutgoingRequest { request, ..scan(6, NODES[0], late) };
        flow.send(Instant(0), small, 0, &mut out);
        assert_eq!(sent(&mut out), [1, 2, 5, 6]);
        flow.on_response(Instant(1), RequestId(2), &PeerResponse::Same, &mut out);
        assert_eq!(sent(&mut out), [3]);
        flow.on_response(Instant(1), RequestId(2), &PeerResponse::Same, &mut out);
        assert!(sent(&mut out).is_empty(), "a response counts once");
    }

    #[test]
    fn an_operation_counts_with_its_context() {
        let observed: Context = (1..10_000).map(|actor| Dot { actor: Actor(actor), n: 1 }).collect();
        let encoded_bytes = observed.encode().len();
        let request = ReplicaRequest::Bind {
            place: Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() },
            operation: Box::new(Operation::SetClear),
            expires_at: None,
            observed: Some(observed.into()),
            dated_after: Hlc::default(),
            is_blind: true,
        };
        assert!(weight(&request) >= encoded_bytes);
    }

    #[test]
    fn a_pending_request_counts_until_its_deadline_or_until_its_node_is_lost() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        (1..=2).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], Instant(1_000)), 0, &mut out));
        flow.send(Instant(0), scan(3, NODES[0], Instant(900)), 0, &mut out);
        flow.send(Instant(0), scan(4, NODES[0], Instant(9_000_000)), 0, &mut out);
        assert_eq!(sent(&mut out), [1, 2]);
        flow.tick(flow.next_deadline().unwrap(), &mut out);
        assert!(sent(&mut out).is_empty(), "the responses can be in flight, although their client no longer waits");
        let look_at = Instant(1) + CARRIED_WITHIN;
        flow.tick(look_at, &mut out);
        assert_eq!(sent(&mut out), [4], "the deadline of the third has passed");
        flow.lost(NODES[0]);
        (5..=6).for_each(|number| flow.send(look_at, scan(number, NODES[0], Instant(9_000_000)), 0, &mut out));
        assert_eq!(sent(&mut out), [5, 6]);
        assert_eq!(flow.next_deadline(), None);
    }

    #[test]
    fn pending_requests_of_one_client_leave_capacity_for_another_client() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        (1..=9).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], Instant(9)), 0, &mut out));
        for number in 10..=11 {
            let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
            let request = ReplicaRequest::Get { place, have: None, bytes_max: Some(1 << 20), footprint: None };
            let other = OutgoingRequest { request, tenant: Some(Tenant::of(2)), ..scan(number, NODES[0], Instant(9)) };
            flow.send(Instant(0), other, 16 << 20, &mut out);
        }
        assert_eq!(sent(&mut out), [1, 2, 10]);
    }

    #[test]
    fn the_request_of_a_client_that_holds_little_passes_those_of_one_that_holds_much() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        (1..=9).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], Instant(9)), 200 << 20, &mut out));
        flow.send(Instant(0), scan(10, NODES[0], Instant(9)), 8 << 20, &mut out);
        flow.on_response(Instant(1), RequestId(1), &PeerResponse::Same, &mut out);
        assert_eq!(sent(&mut out), [1, 2, 10]);
    }

    #[test]
    fn a_client_gets_a_share_of_the_window_only_while_others_use_the_node() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        flow.set_shared(true);
        for (number, tenant) in (1..).zip([1, 1, 1, 1, 1, 2]) {
            let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
            let request =
                ReplicaRequest::Get { place, have: None, bytes_max: Some(SHARE_BYTES as u32 / 2), footprint: None };
            let tenant = Some(Tenant::of(tenant));
            flow.send(
                Instant(0),
                OutgoingRequest { request, tenant, ..scan(number, NODES[0], Instant(9_000_000)) },
                0,
                &mut out,
            );
        }
        assert_eq!(sent(&mut out), [1, 2, 6]);
        flow.on_response(Instant(1), RequestId(1), &PeerResponse::Same, &mut out);
        assert_eq!(sent(&mut out), [3]);
        flow.set_shared(false);
        flow.tick(flow.next_deadline().unwrap(), &mut out);
        assert_eq!(sent(&mut out), [4, 5]);
    }

    #[test]
    fn small_and_medium_writes_of_one_client_wait_in_order_and_those_of_others_pass() {
        for bytes in [10, 16_000, 17_000] {
            let mut flow = Flow::new();
            let mut out = VecDeque::new();
            flow.set_shared(true);
            let write = |number, tenant| {
                let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: vec![0; 512].into() };
                let request = ReplicaRequest::Apply { place, delta: vec![0; bytes].into(), cause: ApplyCause::Write };
                OutgoingRequest { request, tenant: Some(Tenant::of(tenant)), ..scan(number, NODES[0], Instant(9)) }
            };
            (1..=6_000).for_each(|number| flow.send(Instant(0), write(number, 1), 0, &mut out));
            let sent_count = sent(&mut out).len();
            assert_eq!(sent_count, SHARE_BYTES / weight(&write(0, 1).request));

            flow.send(Instant(0), write(7_000, 2), 0, &mut out);
            flow.on_response(Instant(1), RequestId(1), &PeerResponse::Same, &mut out);
            assert_eq!(sent(&mut out), [7_000, sent_count as u64 + 1]);
        }
    }

    #[test]
    fn scans_count_in_the_share_only_for_a_time_after_a_large_page() {
        let sent_after = |page_bytes: usize, pause: Duration| {
            let mut flow = Flow::new();
            let mut out = VecDeque::new();
            let late = Instant(u64::MAX);
            flow.set_shared(true);
            let scan = |number| {
                let mut request = scan(number, NODES[0], late);
                if let ReplicaRequest::Scan(scan) = &mut request.request {
                    scan.bytes_max = SHARE_BYTES as u32;
                }
                request
            };
            flow.send(Instant(0), scan(1), 0, &mut out);
            let rows = vec![(Bytes::new(), Bytes::new(), vec![0; page_bytes].into())];
            flow.on_response(Instant(0), RequestId(1), &PeerResponse::Rows { rows, finished: false }, &mut out);
            (2..=3).for_each(|number| flow.send(Instant(0) + pause, scan(number), 0, &mut out));
            sent(&mut out)
        };
        assert_eq!(sent_after(1_000, Duration::ZERO), [1, 2, 3]);
        assert_eq!(sent_after(2 << 20, Duration::ZERO), [1, 2]);
        assert_eq!(sent_after(2 << 20, LARGE_RESPONSES_FOR), [1, 2, 3]);
    }

    #[test]
    fn small_reads_leave_capacity_for_others_and_after_a_large_response_stay_within_the_share() {
        for (response_bytes, bytes_max) in [(100, GUESSED_BYTES_MAX), (15_000, SHARE_BYTES)] {
            let mut flow = Flow::new();
            let mut out = VecDeque::new();
            flow.set_shared(true);
            let read = |number, tenant| {
                let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
                let request = ReplicaRequest::Get { place, have: None, bytes_max: Some(SMALL_BYTES), footprint: None };
                OutgoingRequest { request, tenant: Some(Tenant::of(tenant)), ..scan(number, NODES[0], Instant(9)) }
            };
            flow.send(Instant(0), read(1, 1), 0, &mut out);
            let response = PeerResponse::State { object: vec![0; response_bytes].into(), digest: Digest(1) };
            flow.on_response(Instant(0), RequestId(1), &response, &mut out);
            (2..=2_000).for_each(|number| flow.send(Instant(0), read(number, 1), 0, &mut out));
            assert_eq!(sent(&mut out).len(), 1 + bytes_max / SMALL_BYTES as usize);

            (3_000..4_000).for_each(|number| flow.send(Instant(0), read(number, 2), 0, &mut out));
            assert!(sent(&mut out).len() >= SHARE_BYTES / SMALL_BYTES as usize);
        }
    }

    #[test]
    fn bytes_in_flight_without_a_request_are_reported() {
        let broken = |in_flight, shares| {
            let mut flow = Flow::<()>::new();
            let window = PeerWindow { in_flight, shares, sent_bytes: 0, waiting: RequestQueue::new() };
            flow.windows.insert(TrafficClass { to: NodeId(2), size: SizeClass::Medium }, window);
            flow.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(1, [].into()), "bytes in flight to a peer");
        assert_eq!(broken(0, [(None, 1)].into()), "the shares of a window add up");
    }
}
