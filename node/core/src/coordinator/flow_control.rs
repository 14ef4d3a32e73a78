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

use shoal_protocol::conditional::Proposal;
use shoal_protocol::id::{NodeId, PrincipalId, RequestId};
use shoal_protocol::peer::{ApplyCause, PeerResponse, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_protocol::watch::WatchAsk;
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use self::queue::AskQueue;
use super::Ask;

/// The requests in flight to all other nodes, and those that wait.
#[derive(Debug)]
pub(super) struct Flow<T> {
    lanes: BTreeMap<FlowLane, PeerWindow<T>>,
    /// Requests that count and have no response yet.
    open: BTreeMap<RequestId, SentAsk>,
    /// Whether several clients use the node.
    is_shared: bool,
    /// Until when the reads of each client and size count in its share. Most responses are far smaller than their
    /// `bytes_max`, so reads count only after a large response.
    long_answers: BTreeMap<(Option<PrincipalId>, AskSize), Instant>,
    /// When to check again whether waiting requests can be sent; `None` if none waits.
    look_at: Option<Instant>,
}

/// Requests of similar size to one node. They share a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FlowLane {
    to: NodeId,
    size: AskSize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AskSize {
    Short,
    Medium,
    Long,
}

#[derive(Debug)]
struct PeerWindow<T> {
    under_way: usize,
    /// The bytes in flight for each client that has any.
    shares: BTreeMap<Option<PrincipalId>, usize>,
    /// Bytes of all requests that were sent so far.
    sent_bytes: u64,
    /// Each request is due at a value of `sent_bytes`.
    waiting: AskQueue<T>,
}

#[derive(Debug)]
struct SentAsk {
    lane: FlowLane,
    principal: Option<PrincipalId>,
    bytes: usize,
    is_reading: bool,
    deadline: Instant,
}

impl<T> Flow<T> {
    pub(super) const fn new() -> Self {
        Self {
            lanes: BTreeMap::new(),
            open: BTreeMap::new(),
            is_shared: false,
            long_answers: BTreeMap::new(),
            look_at: None,
        }
    }

    /// Sets whether several clients use the node.
    pub(super) const fn set_shared(&mut self, is_shared: bool) {
        self.is_shared = is_shared;
    }

    /// Sends a request now, or as soon as the window has capacity for it. Its client holds `held_bytes` of memory.
    pub(super) fn send(&mut self, now: Instant, ask: Ask<T>, held_bytes: usize, out: &mut VecDeque<Ask<T>>) {
        let bytes = weight(&ask.request);
        if bytes == 0 {
            return out.push_back(ask);
        }
        let id = FlowLane { to: ask.to, size: AskSize::of(&ask.request, bytes) };
        let lane = self.lanes.entry(id).or_insert_with(|| PeerWindow {
            under_way: 0,
            shares: BTreeMap::new(),
            sent_bytes: 0,
            waiting: AskQueue::new(),
        });
        if lane.waiting.is_empty() && lane.under_way + bytes <= SHARE_BYTES && ask.deadline >= now {
            return out.push_back(lane.begin(now, id, ask, &mut self.open));
        }
        // The more a client holds, the more bytes of others can pass its request. Small writes keep their order.
        let passing_bytes = if id.size == AskSize::Short { 0 } else { held_bytes + bytes };
        lane.waiting.push(lane.sent_bytes + passing_bytes as u64, ask);
        self.advance(now, out);
    }

    /// Notes the last response to a request, and sends requests that have capacity now.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        ask: RequestId,
        response: &PeerResponse,
        out: &mut VecDeque<Ask<T>>,
    ) {
        if self.open.is_empty() {
            return;
        }
        if let Some(open) = self.open.remove(&ask) {
            // A full window of smaller responses stays within a share.
            if open.is_reading && response.shown_bytes() > open.bytes / WINDOW_BYTES.div_ceil(SHARE_BYTES) {
                let earlier = self.long_answers.insert((open.principal, open.lane.size), now + LONG_ANSWERS_FOR);
                if earlier.is_none() {
                    self.long_answers.retain(|_, until| *until > now);
                }
            }
            self.arrived(&open);
            if self.look_at.is_some() {
                self.advance(now, out);
            }
        }
    }

    /// Drops a request, unless it was sent already. Returns whether it was dropped.
    pub(super) fn withdraw(&mut self, to: NodeId, ask: RequestId) -> bool {
        let mut lanes =
            self.lanes.range_mut(FlowLane { to, size: AskSize::Short }..=FlowLane { to, size: AskSize::Long });
        lanes.any(|(_, lane)| lane.waiting.remove(ask).is_some())
    }

    /// Returns whether a request is a read repair that would add to too many waiting deltas.
    pub(super) fn sheds(&self, ask: &Ask<T>) -> bool {
        let ReplicaRequest::Apply { delta, cause: ApplyCause::ReadRepair, .. } = &ask.request else { return false };
        let has_waiting = || self.lanes.values().any(|lane| lane.waiting.has_client(ask.principal));
        self.is_backed_up() && (delta.len() > SHORT_BYTES as usize || has_waiting())
    }

    /// Returns whether a request has not been sent yet.
    pub(super) fn is_waiting(&self, ask: RequestId) -> bool {
        self.lanes.values().any(|lane| lane.waiting.contains(ask))
    }

    /// Returns whether so many deltas wait that no more may do so without a client that waits for them. No budget counts those.
    pub(super) fn is_backed_up(&self) -> bool {
        self.look_at.is_some()
            && self.lanes.values().map(|lane| lane.waiting.delta_bytes()).sum::<usize>() > WINDOW_BYTES
    }

    /// Drops all requests to `node`, because the connection to it is lost.
    pub(super) fn lost(&mut self, node: NodeId) {
        self.lanes.retain(|lane, _| lane.to != node);
        self.open.retain(|_, open| open.lane.to != node);
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.look_at
    }

    /// Releases requests that are past their deadline, and sends those that have capacity now.
    pub(super) fn tick(&mut self, now: Instant, out: &mut VecDeque<Ask<T>>) {
        if self.look_at.is_some_and(|at| at <= now) {
            let ended: Vec<SentAsk> =
                self.open.extract_if(.., |_, open| open.deadline < now).map(|(_, open)| open).collect();
            ended.iter().for_each(|open| self.arrived(open));
            self.lanes.values_mut().for_each(|lane| lane.waiting.drop_expired(now));
            self.look_at = None;
            self.advance(now, out);
        }
    }

    /// Frees the bytes of a request that has its response or has expired.
    fn arrived(&mut self, open: &SentAsk) {
        if let Some(lane) = self.lanes.get_mut(&open.lane) {
            lane.under_way -= open.bytes;
            if let Some(share) = lane.shares.remove(&open.principal).filter(|share| *share > open.bytes) {
                lane.shares.insert(open.principal, share - open.bytes);
            }
        }
    }

    fn advance(&mut self, now: Instant, out: &mut VecDeque<Ask<T>>) {
        for (id, lane) in &mut self.lanes {
            let is_exact = |ask: &Ask<T>| {
                // A large request for an object names the size that the replica has reported.
                let is_guess = is_reading(&ask.request) && (id.size != AskSize::Long || is_scan(&ask.request));
                !is_guess || self.long_answers.get(&(ask.principal, id.size)).is_some_and(|until| *until > now)
            };
            let is_limited = |ask: &Ask<T>, under_way| {
                self.is_shared && (is_exact(ask) || under_way + weight(&ask.request) > GUESSED_BYTES_MAX)
            };
            while let Some(ask) = lane.pop(is_limited) {
                if ask.deadline >= now {
                    out.push_back(lane.begin(now, *id, ask, &mut self.open));
                }
            }
        }
        let is_any_waiting = self.lanes.values().any(|lane| !lane.waiting.is_empty());
        self.look_at = is_any_waiting.then(|| self.look_at.unwrap_or(now + LOOK_AGAIN_AFTER));
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        for (id, window) in &self.lanes {
            let mut shares = BTreeMap::new();
            for open in self.open.values().filter(|open| open.lane == *id) {
                *shares.entry(open.principal).or_default() += open.bytes;
            }
            ensure_count("bytes in flight to a peer", window.under_way, shares.values().sum())?;
            ensure("the shares of a window add up", window.shares == shares)?;
        }
        Ok(())
    }
}

impl AskSize {
    const fn of(request: &ReplicaRequest, bytes: usize) -> Self {
        match bytes {
            _ if bytes > MEDIUM_BYTES as usize => Self::Long,
            _ if bytes > SHORT_BYTES as usize || is_reading(request) => Self::Medium,
            _ => Self::Short,
        }
    }
}

impl<T> PeerWindow<T> {
    /// Counts a request as in flight, and returns it for sending.
    fn begin(
        &mut self,
        now: Instant,
        lane: FlowLane,
        mut ask: Ask<T>,
        open: &mut BTreeMap<RequestId, SentAsk>,
    ) -> Ask<T> {
        let (principal, bytes) = (ask.principal, weight(&ask.request));
        self.under_way += bytes;
        *self.shares.entry(principal).or_default() += bytes;
        self.sent_bytes += bytes as u64;
        let deadline = ask.deadline.max(now + CARRIED_WITHIN);
        let is_reading = is_reading(&ask.request);
        if is_reading {
            ask.deadline = deadline;
        }
        open.insert(ask.ask, SentAsk { lane, principal, bytes, is_reading, deadline });
        ask
    }

    /// Removes a waiting request that may be sent. `is_limited` selects the requests that must fit their client's
    /// share, given the bytes in flight.
    fn pop(&mut self, is_limited: impl Fn(&Ask<T>, usize) -> bool) -> Option<Ask<T>> {
        let fits = |ask: &Ask<T>, bytes_max| self.under_way + weight(&ask.request) <= bytes_max;
        let is_first_of_client =
            |ask: &Ask<T>| !self.shares.contains_key(&ask.principal) && fits(ask, WINDOW_BYTES + RESERVE_BYTES);
        let exceeds_share = |ask: &Ask<T>| {
            self.shares.get(&ask.principal).is_some_and(|share| share + weight(&ask.request) > SHARE_BYTES)
        };
        let first = self.waiting.first_among(|ask| !(is_limited(ask, self.under_way) && exceeds_share(ask)))?;
        let next = if self.under_way == 0 || fits(first, WINDOW_BYTES) {
            first
        } else {
            self.waiting.first_among(is_first_of_client)?
        };
        self.waiting.remove(next.ask)
    }
}

/// Returns the `bytes_max` for a request that is repeated because its object has `bytes`. The object may grow
/// meanwhile.
pub(super) const fn room_for(bytes: u32) -> u32 {
    bytes.saturating_add(bytes / 8)
}

/// Returns the bytes of the delta or operation in a request that counts.
fn delta_bytes(request: &ReplicaRequest) -> usize {
    if is_reading(request) { 0 } else { weight(request) }
}

const fn is_scan(request: &ReplicaRequest) -> bool {
    matches!(request, ReplicaRequest::Scan(_))
}

const fn is_reading(request: &ReplicaRequest) -> bool {
    matches!(
        request,
        ReplicaRequest::Get { .. }
            | ReplicaRequest::Scan(_)
            | ReplicaRequest::Watch(_)
            | ReplicaRequest::Propose(Proposal { write: None, .. })
    )
}

/// Returns the bytes that a request and its response can have, or 0 if the request does not count.
fn weight(request: &ReplicaRequest) -> usize {
    let written = |bytes: usize| {
        let names_bytes = request.place().map_or(0, |place| place.collection.len() + place.key.len());
        (FRAME_BYTES + names_bytes + bytes).min(SHORT_BYTES as usize).max(bytes)
    };
    match request {
        ReplicaRequest::Scan(scan) => scan.bytes_max as usize,
        ReplicaRequest::Watch(WatchAsk::Show { bytes_max, .. }) | ReplicaRequest::Get { bytes_max, .. } => {
            bytes_max.map_or(WINDOW_BYTES, |bytes| bytes as usize)
        }
        ReplicaRequest::Apply { .. }
        | ReplicaRequest::Admit { .. }
        | ReplicaRequest::Hold { .. }
        | ReplicaRequest::Mint { .. }
        | ReplicaRequest::Bind { .. } => request.written_bytes().map_or(0, written),
        // The largest response has twice this size, and a link buffers four windows.
        ReplicaRequest::Propose(proposal) if proposal.write.is_none() => MEDIUM_BYTES as usize,
        ReplicaRequest::Propose(proposal) => written(proposal.written_bytes()),
        // The proposer limits its requests itself.
        ReplicaRequest::Vote { .. } => 0,
        // These can wait for minutes. The host limits them and their reports, in `watch_shares`.
        ReplicaRequest::Watch(
            WatchAsk::Changes { .. } | WatchAsk::PartitionChanges { .. } | WatchAsk::Cancel { .. },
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
const LONG_ANSWERS_FOR: Duration = Duration::from_secs(30);
/// Bytes beyond the window, for clients that have no other request in flight.
const RESERVE_BYTES: usize = 6 << 20;
/// Bytes of a write on a link beside its names and its content.
const FRAME_BYTES: usize = 64;
/// Writes up to this size never wait for larger ones. A read counts with this size if this node holds the object.
pub(super) const SHORT_BYTES: u32 = 16 << 10;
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
    use shoal_protocol::id::{Actor, Class, KeyspaceId, Partition};
    use shoal_protocol::object::{Digest, Operation};
    use shoal_protocol::peer::PeerScan;
    use shoal_protocol::time::{Day, Hlc};

    use super::*;

    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

    fn scan(number: u64, to: NodeId, deadline: Instant) -> Ask<()> {
        let partition = Partition { class: Class { n: 3, r: 2, w: 2 }, index: 1 };
        let request = ReplicaRequest::Scan(PeerScan {
            partition,
            keyspace: KeyspaceId(1),
            collection: None,
            prefix: Bytes::new(),
            after: None,
            reverse: false,
            rows_max: 1,
            bytes_max: WINDOW_BYTES as u32 / 2,
        });
        let horizon = Day::NONE;
        Ask { to, ask: RequestId(number), deadline, request, partition: None, principal: None, horizon, caller: () }
    }

    fn sent(out: &mut VecDeque<Ask<()>>) -> Vec<u64> {
        out.drain(..).map(|ask| ask.ask.0).collect()
    }

    #[test]
    fn long_questions_wait_for_answers_and_hold_up_neither_short_ones_nor_other_nodes() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        let late = Instant(60_000_000);
        (1..=4).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], late), 0, &mut out));
        flow.send(Instant(0), scan(5, NODES[1], late), 0, &mut out);
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
        let request = ReplicaRequest::Admit { place, delta: Bytes::new(), visitor: None };
        let short = Ask { request, ..scan(6, NODES[0], late) };
        flow.send(Instant(0), short, 0, &mut out);
        assert_eq!(sent(&mut out), [1, 2, 5, 6]);
        flow.answered(Instant(1), RequestId(2), &PeerResponse::Same, &mut out);
        assert_eq!(sent(&mut out), [3]);
        flow.answered(Instant(1), RequestId(2), &PeerResponse::Same, &mut out);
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
            observed: Some(observed),
            dated_after: Hlc::default(),
        };
        assert!(weight(&request) >= encoded_bytes);
    }

    #[test]
    fn an_unanswered_question_counts_until_its_deadline_or_until_its_node_is_lost() {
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
    fn unanswered_questions_of_one_client_leave_room_for_another_client() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        (1..=9).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], Instant(9)), 0, &mut out));
        for number in 10..=11 {
            let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
            let request = ReplicaRequest::Get { place, have: None, bytes_max: Some(1 << 20) };
            let other = Ask { request, principal: Some(PrincipalId(2)), ..scan(number, NODES[0], Instant(9)) };
            flow.send(Instant(0), other, 16 << 20, &mut out);
        }
        assert_eq!(sent(&mut out), [1, 2, 10]);
    }

    #[test]
    fn the_question_of_a_client_that_holds_little_passes_those_of_one_that_holds_much() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        (1..=9).for_each(|number| flow.send(Instant(0), scan(number, NODES[0], Instant(9)), 200 << 20, &mut out));
        flow.send(Instant(0), scan(10, NODES[0], Instant(9)), 8 << 20, &mut out);
        flow.answered(Instant(1), RequestId(1), &PeerResponse::Same, &mut out);
        assert_eq!(sent(&mut out), [1, 2, 10]);
    }

    #[test]
    fn a_client_gets_a_share_of_the_window_only_while_others_use_the_node() {
        let mut flow = Flow::new();
        let mut out = VecDeque::new();
        flow.set_shared(true);
        for (number, principal) in (1..).zip([1, 1, 1, 1, 1, 2]) {
            let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
            let request = ReplicaRequest::Get { place, have: None, bytes_max: Some(SHARE_BYTES as u32 / 2) };
            let principal = Some(PrincipalId(principal));
            flow.send(
                Instant(0),
                Ask { request, principal, ..scan(number, NODES[0], Instant(9_000_000)) },
                0,
                &mut out,
            );
        }
        assert_eq!(sent(&mut out), [1, 2, 6]);
        flow.answered(Instant(1), RequestId(1), &PeerResponse::Same, &mut out);
        assert_eq!(sent(&mut out), [3]);
        flow.set_shared(false);
        flow.tick(flow.next_deadline().unwrap(), &mut out);
        assert_eq!(sent(&mut out), [4, 5]);
    }

    #[test]
    fn short_and_medium_writes_of_one_client_wait_in_order_and_those_of_others_pass() {
        for bytes in [10, 16_000, 17_000] {
            let mut flow = Flow::new();
            let mut out = VecDeque::new();
            flow.set_shared(true);
            let write = |number, principal| {
                let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: vec![0; 512].into() };
                let request = ReplicaRequest::Apply { place, delta: vec![0; bytes].into(), cause: ApplyCause::Write };
                Ask { request, principal: Some(PrincipalId(principal)), ..scan(number, NODES[0], Instant(9)) }
            };
            (1..=6_000).for_each(|number| flow.send(Instant(0), write(number, 1), 0, &mut out));
            let sent_count = sent(&mut out).len();
            assert_eq!(sent_count, SHARE_BYTES / weight(&write(0, 1).request));

            flow.send(Instant(0), write(7_000, 2), 0, &mut out);
            flow.answered(Instant(1), RequestId(1), &PeerResponse::Same, &mut out);
            assert_eq!(sent(&mut out), [7_000, sent_count as u64 + 1]);
        }
    }

    #[test]
    fn scans_count_in_the_share_only_for_a_time_after_a_long_page() {
        let sent_after = |page_bytes: usize, pause: Duration| {
            let mut flow = Flow::new();
            let mut out = VecDeque::new();
            let late = Instant(u64::MAX);
            flow.set_shared(true);
            let scan = |number| {
                let mut ask = scan(number, NODES[0], late);
                if let ReplicaRequest::Scan(scan) = &mut ask.request {
                    scan.bytes_max = SHARE_BYTES as u32;
                }
                ask
            };
            flow.send(Instant(0), scan(1), 0, &mut out);
            let rows = vec![(Bytes::new(), Bytes::new(), vec![0; page_bytes].into())];
            flow.answered(Instant(0), RequestId(1), &PeerResponse::Rows { rows, finished: false }, &mut out);
            (2..=3).for_each(|number| flow.send(Instant(0) + pause, scan(number), 0, &mut out));
            sent(&mut out)
        };
        assert_eq!(sent_after(1_000, Duration::ZERO), [1, 2, 3]);
        assert_eq!(sent_after(2 << 20, Duration::ZERO), [1, 2]);
        assert_eq!(sent_after(2 << 20, LONG_ANSWERS_FOR), [1, 2, 3]);
    }

    #[test]
    fn short_reads_leave_room_for_others_and_after_a_long_answer_stay_within_the_share() {
        for (answer_bytes, bytes_max) in [(100, GUESSED_BYTES_MAX), (15_000, SHARE_BYTES)] {
            let mut flow = Flow::new();
            let mut out = VecDeque::new();
            flow.set_shared(true);
            let read = |number, principal| {
                let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
                let request = ReplicaRequest::Get { place, have: None, bytes_max: Some(SHORT_BYTES) };
                Ask { request, principal: Some(PrincipalId(principal)), ..scan(number, NODES[0], Instant(9)) }
            };
            flow.send(Instant(0), read(1, 1), 0, &mut out);
            let answer = PeerResponse::State { object: vec![0; answer_bytes].into(), digest: Digest(1) };
            flow.answered(Instant(0), RequestId(1), &answer, &mut out);
            (2..=2_000).for_each(|number| flow.send(Instant(0), read(number, 1), 0, &mut out));
            assert_eq!(sent(&mut out).len(), 1 + bytes_max / SHORT_BYTES as usize);

            (3_000..4_000).for_each(|number| flow.send(Instant(0), read(number, 2), 0, &mut out));
            assert!(sent(&mut out).len() >= SHARE_BYTES / SHORT_BYTES as usize);
        }
    }

    #[test]
    fn bytes_in_flight_without_a_request_are_reported() {
        let broken = |under_way, shares| {
            let mut flow = Flow::<()>::new();
            let window = PeerWindow { under_way, shares, sent_bytes: 0, waiting: AskQueue::new() };
            flow.lanes.insert(FlowLane { to: NodeId(2), size: AskSize::Medium }, window);
            flow.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(1, [].into()), "bytes in flight to a peer");
        assert_eq!(broken(0, [(None, 1)].into()), "the shares of a window add up");
    }
}
