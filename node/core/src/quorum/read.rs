//! Quorum read: merges the copies of R replicas of a key, and repairs those that were behind.
//!
//! This is the `get()` of Dynamo §4.5, with the read repair of §5. If R + W > N, any R replicas
//! include one that has acknowledged the latest successful write, so their merge contains it.
//! Concurrent values survive the merge side by side, as siblings.
//!
//! # The plain read
//!
//! With N = 3 and R = 2, a coordinator on n1, and a write that n2 has missed:
//!
//! ```text
//! client     coordinator                 n1     n2     n3
//!   |- get --->|                          |      |      |
//!   |          |------ Get -------------->|      |      |   start: the own copy comes first
//!   |          |<----- State -------------|      |      |
//!   |          |------ Get, with n1's digest --->|      |   send_to_enough: R replicas in all
//!   |          |<----- State --------------------|      |   `Same` if the digests were equal
//!   |<- object |                          |      |      |   decide: the merge of two copies
//!   |          |------ Apply ------------------->|      |   repair: n2 gets what it lacks
//! ```
//!
//! A *digest* is a hash of an object. Equal objects have equal bytes. So if the coordinator has a
//! copy, replicas that agree with it send no object, and the coordinator merges nothing.
//!
//! ```text
//!               R replies, no chance of              no request is open
//!               them, or the deadline                (`is_finished`)
//!  Collecting --------------------------> Responded --------------------> the read is dropped
//! ```
//!
//! A reply that arrives after the response is still merged, for the sake of read repair.
//!
//! # Where Shoal differs from Dynamo
//!
//! - Dynamo asks all N replicas and waits for R. Shoal asks R, and one more when one is lost or
//!   slow (`hedge`). That saves work, but read repair reaches only the replicas that were asked.
//! - Reads are never sloppy: they ask only primaries, not the nodes that hold hints for them.
//!
//! # Beyond the plain read
//!
//! | what happens | module | entered at |
//! |---|---|---|
//! | the client must see its own earlier writes | `min_context` | `look_for_min_ctx` |
//! | the response must wait for the repairs | `blocking` | `decide_blocking` |
//! | a write needs only a part of the object | `partial` | `Read::partial`, `read_whole` |
//! | the read is one of a batch | `gathered` | `start_with` |
//! | a backup needs certain replicas | `pinned` | `pin` |
//! | the key moves to other nodes meanwhile | `layout_change` | `view_changed` |
//!
//! `creating` turns a request into a `Read`, and `merged` holds the copies.
//!
//! Invariant: a successful response contains the synced state of R different replicas. If that R is
//! smaller than the keyspace's, the response is marked as `weak`.
//! Source: docs/design/requests.md#reads.

mod blocking;
mod creating;
mod gathered;
pub(crate) mod hedge;
mod layout_change;
mod merged;
mod min_context;
mod partial;
mod pinned;
mod read_repair;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{ClientResponse, Got};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::object::{Conflict, Digest, Object};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::Day;
use shoal_storage::invariants::{Violation, ensure};

use self::blocking::BlockingRepairs;
use self::merged::ReadReplies;
use self::partial::ExcerptRequests;
use self::pinned::PinnedRead;
use super::flow_control::{MEDIUM_BYTES, SMALL_BYTES, bytes_max_for};
use super::tally::{QuorumVerdict, Tally};
use super::{OpContext, Scope, Step, VIEW_RETRY};

/// One read in flight at its coordinator.
#[derive(Debug)]
pub(crate) struct Read {
    // What the client has asked for.
    place: Place,
    pub(crate) partition: Partition,
    quorum: ReadQuorum,
    /// What the keyspace does with concurrent values.
    conflict: Conflict,

    // How far the read has come.
    stage: ReadStage,
    replicas: ReadReplicas,
    replies: ReadReplies,
    pub(crate) tally: Tally,

    // The rest is empty in a plain read.
    /// The largest object to ask for, once a replica has reported that its copy is large.
    bytes_max: Option<u32>,
    /// A context that the client has seen, and that the response must contain.
    min_ctx: Option<EncodedContext>,
    blocking: Option<Box<BlockingRepairs>>,
    excerpts: ExcerptRequests,
    pinned: Option<PinnedRead>,
}

/// How far a read has come. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadStage {
    /// The client waits for the response.
    Collecting,
    /// The client has its response. Late replies serve only read repair.
    Responded,
}

/// The replies that a read needs.
#[derive(Debug)]
struct ReadQuorum {
    /// The R that the request names; `None` for that of the keyspace.
    r: Option<u8>,
    /// The regions that must each give R replies.
    scope: Scope,
    /// Whether `r` is smaller than the keyspace's, so that the read may miss a successful write.
    is_weak: bool,
    /// Whether the read asks for one replica, or may miss successful writes anyway. A node serves
    /// such a read even before its peers have confirmed that its data directory is not an old copy.
    is_relaxed: bool,
}

/// The replicas that have not replied yet. Each is first a candidate, and then `waiting`.
#[derive(Debug)]
struct ReadReplicas {
    /// Replicas that were not asked yet, the preferred ones first. Those in regions that the quorum
    /// does not need are asked only for `min_ctx`.
    candidates: Vec<NodeId>,
    /// Replicas that were asked and have not responded, each with the digest that it was sent.
    waiting: SortedMap<NodeId, Option<Digest>>,
    /// Replicas that are asked again, usually because their view of the cluster differed.
    to_retry: SortedSet<NodeId>,
    /// The number of all primaries of the key, whether they have replied or not.
    primaries_count: usize,
}

/// The plain read, in the order of its steps.
impl Read {
    /// Asks the first replicas.
    pub(crate) fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.replicas.candidates.first() == Some(&cx.cluster.me) {
            // The others are asked once they can be sent the digest of this node's own copy.
            self.send_to_next(cx);
        } else {
            self.send_to_enough(cx);
        }
        self.start_hedge_timer(cx);
        Step::Pending
    }

    /// Handles the response of a replica.
    pub(crate) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        response: PeerResponse,
    ) -> Step {
        if self.awaits_repair(from) {
            return self.on_repair_response(cx, from, &response);
        }
        let sent_digest = self.replicas.waiting.remove(&from).flatten();
        if self.excerpts.late.contains(&from) {
            return self.on_late_excerpt(cx, from);
        }

        match (response, sent_digest) {
            (PeerResponse::State { object, digest }, _) => {
                // This node's own replica has decoded its object before, so it needs no check.
                let is_valid = from == cx.cluster.me || is_object(&object);
                if is_valid && self.replies.merge(object, digest).is_ok() {
                    self.count_reply(cx, from, digest)
                } else {
                    self.lost(cx, from)
                }
            }
            // The replica has the same object as this node, and that is merged already.
            (PeerResponse::Same, Some(digest)) => self.count_reply(cx, from, digest),
            // Each request reserves room on the link for its response (`flow_control`), and this
            // one has reserved too little. Ask again with the real size.
            (PeerResponse::TooLarge { bytes, .. }, _) if !self.has_responded() => {
                self.bytes_max = self.bytes_max.max(Some(bytes_max_for(bytes)));
                self.send_request(cx, from);
                Step::Pending
            }
            // The two nodes disagree about the layout. They exchange their views, and the read
            // tries the same node again.
            (PeerResponse::Refused(Refusal::UnknownView), _) => {
                cx.exchange_metadata(from);
                self.replicas.to_retry.insert(from);
                cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
                Step::Pending
            }
            // The request itself is at fault, so another replica would refuse it, too.
            (PeerResponse::Refused(Refusal::Request(error)), _) => self.respond(Err(error)),
            // Another refusal, or a response that does not fit a read.
            _ => self.lost(cx, from),
        }
    }

    /// Counts the reply of a replica whose copy, with this `digest`, has been merged.
    fn count_reply(&mut self, cx: &mut OpContext<'_>, from: NodeId, digest: Digest) -> Step {
        self.replies.digests.insert(from, digest);
        self.tally.count_response(from);
        if self.has_responded() {
            self.repair(cx);
            return Step::Pending;
        }

        // With the digest of the own copy, the read can ask the rest of its quorum.
        if from == cx.cluster.me {
            self.replies.own_digest = Some(digest);
            self.send_to_enough(cx);
            // The first timer has not allowed for a round trip to another region.
            if self.replicas.waiting.keys().any(|node| !cx.cluster.crossing(*node).is_zero()) {
                self.start_hedge_timer(cx);
            }
        }
        self.decide(cx)
    }

    /// Responds to the client if the outcome is certain.
    fn decide(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.is_blocking() && self.covers_min_ctx() {
            return self.decide_blocking(cx);
        }
        match self.tally.verdict() {
            QuorumVerdict::Pending => return Step::Pending,
            QuorumVerdict::Impossible => return self.fail(cx),
            QuorumVerdict::Reached => {}
        }

        // R replies are enough for the plain read. These three kinds of reads can need more.
        if self.needs_whole_objects(cx.cluster) {
            return self.read_whole(cx);
        }
        if !self.covers_min_ctx() {
            return self.look_for_min_ctx(cx);
        }
        if self.must_spread_min_ctx(cx.cluster) {
            return self.start_blocking(cx);
        }

        // The repairs leave together with the response, which does not wait for them.
        self.repair(cx);
        let got = self.got(cx);
        let response = if self.is_pinned() { self.page_of(got) } else { ClientResponse::Got(got) };
        self.respond(Ok(response))
    }

    /// Returns the merged object with its context. The client sends that context with its next
    /// write, to say which values it replaces.
    fn got(&self, cx: &OpContext<'_>) -> Got {
        let object = self.replies.merged.encode();

        // The context is sealed with a keyed hash, so that clients cannot make contexts up. If the
        // client has sent this very context, reusing it saves the hashing.
        let keys = cx.cluster.context_keys;
        let context = match &self.min_ctx {
            Some(seen) if seen.is_of(&object) && seen.has_first_key(keys) => seen.clone(),
            Some(_) | None => EncodedContext::seal_of(keys, &self.place, &object)
                .expect("the object was decoded or encoded before"),
        };
        Got {
            context,
            object,
            replies: self.tally.responses_count(),
            weak: self.quorum.is_weak,
            horizon: if self.quorum.is_weak { Day::NONE } else { self.replies.horizon },
        }
    }

    /// Tells the client that the read lacks its quorum.
    fn fail(&mut self, cx: &OpContext<'_>) -> Step {
        let has_replied = |node: &NodeId| self.replies.digests.contains_key(node);
        let error = cx.cluster.unavailable(self.partition, &self.tally, has_replied);
        self.respond(Err(error))
    }

    fn respond(&mut self, result: Result<ClientResponse, RequestError>) -> Step {
        self.stage = ReadStage::Responded;
        // The read may go on for late replicas, but its memory no longer counts for the client.
        self.min_ctx = None;
        Step::Respond(result)
    }
}

/// Lost and slow replicas.
impl Read {
    /// Asks another replica in the place of `node`, which will send no usable response.
    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.replicas.waiting.remove(&node);
        self.replicas.to_retry.remove(&node);
        self.tally.lose(node);
        self.give_up_repairs(cx, node);
        if self.has_responded() {
            return Step::Pending;
        }
        self.send_to_enough(cx);
        self.decide(cx)
    }

    /// Handles the read's timer: repeats the requests that were refused for a differing view, and
    /// *hedges*: asks one more replica, without giving up the slow ones.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.has_responded() {
            return Step::Pending;
        }
        for node in std::mem::take(&mut self.replicas.to_retry) {
            self.send_request(cx, node);
        }

        if let Some(until) = cx.in_progress_until {
            cx.wake_at(until);
            return Step::Pending;
        }

        // If the read needs several quorums, prefer a replica of one that is still incomplete.
        self.replicas.candidates.sort_by_key(|node| !self.tally.awaits(*node));
        if self.send_to_next(cx) {
            tracing::debug!(partition = ?self.partition, "a replica is slow; hedging the read");
            cx.noted.hedges += 1;
        } else if self.tally.verdict() == QuorumVerdict::Reached && !self.covers_min_ctx() {
            self.send_to_other_regions(cx);
        }

        if self.replicas.candidates.iter().any(|node| self.tally.lists(*node)) {
            self.start_hedge_timer(cx);
        }
        Step::Pending
    }

    /// Ends the read at its deadline.
    pub(crate) fn expired(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.has_responded() {
            return Step::Pending;
        }
        // The replies that have come are worth a repair, even if they are too few.
        self.repair(cx);

        // With its quorum, the read has waited for more than R replies, such as `min_ctx`.
        if self.tally.verdict() == QuorumVerdict::Reached {
            return self.respond(Err(RequestError::Stale { object: self.replies.merged.encode() }));
        }
        self.fail(cx)
    }

    /// Sets the time at which one more replica is asked, so that a slow replica does not hold up
    /// the read.
    fn start_hedge_timer(&self, cx: &mut OpContext<'_>) {
        let candidates = self.replicas.candidates.iter();
        let shortest = candidates.map(|next| cx.hedge.delay_before(*next)).min();
        let delay = shortest.unwrap_or(cx.hedge.delay());
        cx.wake_at(cx.cluster.after_crossing(self.replicas.waiting.keys().copied()) + delay);
    }
}

/// Asking replicas.
impl Read {
    /// Asks further replicas, until those that have replied or still can are a quorum.
    fn send_to_enough(&mut self, cx: &mut OpContext<'_>) {
        while let Some(at) = self.replicas.candidates.iter().position(|node| self.needs(*node)) {
            let node = self.replicas.candidates.remove(at);
            self.send_if_alive(cx, node);
        }
    }

    /// Returns whether the quorum needs `candidate` in addition to the replicas that were asked.
    fn needs(&self, candidate: NodeId) -> bool {
        self.tally.lacks(candidate, |node| self.is_asked(*node))
    }

    /// Returns whether `node` has replied, or is expected to.
    fn is_asked(&self, node: NodeId) -> bool {
        self.replies.digests.contains_key(&node)
            || self.replicas.waiting.contains_key(&node)
            || self.replicas.to_retry.contains(&node)
    }

    /// Asks one more replica whose reply would count, whether the quorum needs it or not. Returns
    /// whether there was one.
    fn send_to_next(&mut self, cx: &mut OpContext<'_>) -> bool {
        while let Some(at) =
            self.replicas.candidates.iter().position(|node| self.tally.lists(*node))
        {
            let node = self.replicas.candidates.remove(at);
            if self.send_if_alive(cx, node) {
                return true;
            }
        }
        false
    }

    /// Asks `node`, or counts it as lost if it is down. Returns whether it was asked.
    fn send_if_alive(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> bool {
        let is_alive = cx.cluster.alive.contains(&node);
        if is_alive {
            self.send_request(cx, node);
        } else {
            self.tally.lose(node);
        }
        is_alive
    }

    fn send_request(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        let have = self.replies.own_digest;
        self.replicas.waiting.insert(node, have);

        // With a digest, the usual response is `Same`, which needs little room on the link.
        let usual_bytes = if have.is_some() { SMALL_BYTES } else { MEDIUM_BYTES };
        let bytes_max = cx.limit_for(node, self.bytes_max.unwrap_or(usual_bytes));
        let place = self.place.clone();
        let footprint = self.excerpts.footprint.clone();
        cx.send_request(node, ReplicaRequest::Get { place, have, bytes_max, footprint });
    }
}

/// What the coordinator needs to know about a read.
impl Read {
    fn has_responded(&self) -> bool {
        self.stage == ReadStage::Responded
    }

    pub(crate) fn is_finished(&self) -> bool {
        // Late replies serve only read repair, which is not worth another copy of a large object.
        self.has_responded()
            && (self.replicas.waiting.is_empty()
                || self.bytes_max.is_some()
                || self.replies.merged.bytes() > MEDIUM_BYTES as usize)
    }

    pub(super) const fn is_relaxed(&self) -> bool {
        self.quorum.is_relaxed
    }

    /// Returns the size of the objects that replicas have sent, or of a large one that they were
    /// asked for; 0 after the response.
    pub(crate) fn held_bytes(&self) -> usize {
        if self.has_responded() {
            0
        } else {
            self.replies.merged.bytes().max(self.bytes_max.unwrap_or(0) as usize)
        }
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        self.tally.check_invariants()?;
        let counted = self.tally.counted();
        let digests = &self.replies.digests;
        let is_exact =
            counted.len() == digests.len() && counted.iter().all(|node| digests.contains_key(node));
        ensure("R counts the replies that were merged", is_exact)
    }
}

/// Checks the bytes that another replica has sent. Of a large object only the context is read,
/// which this node must seal. Decoding all of it would take milliseconds, and the replica has
/// verified its checksum.
fn is_object(bytes: &Bytes) -> bool {
    if bytes.len() <= SMALL_BYTES as usize {
        Object::decode_shared(bytes).is_ok()
    } else {
        Object::context_in(bytes).is_ok()
    }
}
