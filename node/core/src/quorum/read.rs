//! Quorum read of one object, with read repair: merges the copies of R replicas, and repairs those
//! that were behind.
//!
//! Shape: a coordinator that is a replica reads its own copy first. It sends the digest of that
//! copy to the others, which respond with `Same` or their object. A further replica is asked after
//! the hedge delay, when a replica is lost, or while the merged object does not contain `min_ctx`.
//! A replica that showed less than the merged object is sent what it lacks (read repair, Dynamo
//! §5).
//! Source: docs/design/requests.md#reads. Invariant: a response contains the synced state of R
//! different replicas, or says that it does not.

mod blocking;
pub(crate) mod hedge;
mod merged;
mod partial;
mod read_repair;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{ClientResponse, Get, Got, KeyspaceInfo, Page, Row};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId, Partition};
use shoal_protocol::object::{Conflict, DecodeError, Digest, Footprint, Object};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::Day;
use shoal_storage::invariants::{Violation, ensure};

use self::blocking::BlockingRepairs;
use self::merged::Merged;
use super::flow_control::{MEDIUM_BYTES, SMALL_BYTES, bytes_max_for};
use super::tally::{QuorumVerdict, Tally};
use super::{ClusterView, OpContext, Scope, Step, VIEW_RETRY, backup, validate};
use crate::rules::Rule;

/// One read in flight.
#[derive(Debug)]
pub(crate) struct Read {
    place: Place,
    conflict: Conflict,
    has_votes: bool,
    /// The client has seen this context, and the response must contain it. Its seal was verified.
    min_ctx: Option<EncodedContext>,
    pub(crate) partition: Partition,
    r: Option<u8>,
    scope: Scope,
    /// Whether the request asks for a smaller quorum than the keyspace promises.
    weak: bool,
    /// Whether the read asks for one replica, or may miss acknowledged writes anyway.
    pub(super) is_relaxed: bool,
    primaries_count: usize,
    /// Replicas that were not asked yet, in the order in which they will be. Those outside of the
    /// tally serve only `min_ctx`.
    candidates: Vec<NodeId>,
    /// Replicas that were asked and have not responded, each with the digest that it was sent.
    waiting: SortedMap<NodeId, Option<Digest>>,
    /// Replicas that refused because of a differing view. They are asked again.
    behind: SortedSet<NodeId>,
    /// Replicas that have responded, each with the digest of what it holds, as far as this read
    /// knows.
    replies: SortedMap<NodeId, Digest>,
    /// The digest of this node's own copy. A replica that has the same one need not send its
    /// object.
    have: Option<Digest>,
    /// The bytes to ask for, once a replica has reported that its object is large.
    bytes_max: Option<u32>,
    /// Set while replicas are asked for excerpts (`partial`).
    footprint: Option<Footprint>,
    /// Replicas that were asked for an excerpt which is no longer wanted.
    late_excerpts: SortedSet<NodeId>,
    /// The horizon at which the replies were given.
    horizon: Day,
    merged: Merged,
    pub(crate) tally: Tally,
    pub(crate) is_pinned: bool,
    /// Set if the response waits for read repair.
    blocking: Option<Box<BlockingRepairs>>,
    responded: bool,
}

impl Read {
    pub(crate) fn new(cluster: ClusterView<'_>, get: Get) -> Result<Self, RequestError> {
        let info = validate::keyspace(cluster, get.place.keyspace)?;
        Self::within(cluster, info, Scope::of(info, get.level), get)
    }

    fn within(
        cluster: ClusterView<'_>,
        info: &KeyspaceInfo,
        scope: Scope,
        get: Get,
    ) -> Result<Self, RequestError> {
        let partition = validate::place(info, &get.place)?;
        let (mut tally, weak) = scope.quorum(cluster, partition, get.r, |numbers| numbers.r)?;
        if let Some(seen) = &get.min_ctx {
            validate::sealed(cluster, &get.place, seen)?;
        }
        // The rows of an expiring keyspace end with their contexts, so no replica may have what the
        // client has seen.
        let min_ctx = get.min_ctx.filter(|_| info.spec.ttl_max_s().is_none());

        let primaries = cluster.rings.owners(partition);
        let is_catching_up = |node: &&NodeId| cluster.is_catching_up(**node);
        let (replied, needed) = tally.reach(|node| cluster.is_readable(*node));
        if replied < needed {
            return Err(cluster.unavailable(partition, &tally, |node| cluster.is_readable(*node)));
        }
        for node in primaries.iter().filter(is_catching_up) {
            tally.lose(*node);
        }

        let has_several = || scope.own_owners(cluster, partition).len() > 1;
        Ok(Self {
            conflict: info.spec.conflict(),
            has_votes: info.spec.kind.has_votes(),
            min_ctx,
            partition,
            r: get.r,
            scope,
            weak,
            is_relaxed: weak
                || get.r == Some(1)
                || (info.spec.class.w == 1 && needed == 1 && has_several()),
            primaries_count: primaries.len(),
            tally,
            candidates: order(cluster, &get.place, primaries),
            place: get.place,
            waiting: SortedMap::new(),
            behind: SortedSet::new(),
            replies: SortedMap::new(),
            have: None,
            bytes_max: None,
            footprint: None,
            late_excerpts: SortedSet::new(),
            horizon: cluster.calendar.horizon,
            merged: Merged::Same(Bytes::new()),
            is_pinned: false,
            blocking: None,
            responded: false,
        })
    }

    /// Makes this a read of a backup, which needs these replicas in addition to its quorum.
    pub(crate) fn pin(
        mut self,
        cluster: ClusterView<'_>,
        pinned: &[NodeId],
    ) -> Result<Self, RequestError> {
        self.tally.add_quorums(backup::all_of(cluster, self.partition, pinned)?);
        Ok(Self { is_pinned: true, is_relaxed: false, ..self })
    }

    pub(crate) fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        // The other replicas are asked when the digest of this node's own copy is known.
        if self.candidates.first() == Some(&cx.cluster.me) {
            self.send_to_next(cx);
        } else {
            self.send_to_enough(cx);
        }
        self.await_hedge(cx);
        Step::Pending
    }

    /// Adds the quorums of newly active layouts. Earlier responses still count, because they were
    /// given after the read began. After a new horizon they do not.
    pub(crate) fn view_changed(&mut self, cx: &mut OpContext<'_>) {
        if std::mem::replace(&mut self.horizon, cx.cluster.calendar.horizon) != self.horizon {
            self.discard_replies(cx);
        }
        if self.responded {
            return;
        }
        if let Ok((tally, _)) =
            self.scope.quorum(cx.cluster, self.partition, self.r, |numbers| numbers.r)
        {
            self.tally.add_quorums(tally);
        }
        let owners = cx.cluster.rings.owners(self.partition);
        self.primaries_count = self.primaries_count.max(owners.len());
        for node in order(cx.cluster, &self.place, owners) {
            let is_known = self.replies.contains_key(&node)
                || self.waiting.contains_key(&node)
                || self.behind.contains(&node)
                || self.candidates.contains(&node);
            if !is_known {
                self.candidates.push(node);
            }
        }
        self.send_to_enough(cx);
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        response: PeerResponse,
    ) -> Step {
        if self.awaits_repair(from) {
            return self.on_repair_response(cx, from, &response);
        }
        let requested_with = self.waiting.remove(&from).flatten();
        if self.late_excerpts.contains(&from) {
            self.late_excerpts.remove(&from);
            if !self.responded {
                self.send_request(cx, from);
            }
            return Step::Pending;
        }
        match (response, requested_with) {
            (PeerResponse::State { object, digest }, _) => {
                // The object of this node's own replica was decoded there, and need not be checked
                // again.
                if (from == cx.cluster.me || is_object(&object))
                    && self.merge(object, digest).is_ok()
                {
                    self.reply(cx, from, digest)
                } else {
                    self.lost(cx, from)
                }
            }
            (PeerResponse::Same, Some(digest)) => self.reply(cx, from, digest),
            (PeerResponse::TooLarge { bytes, .. }, _) if !self.responded => {
                self.bytes_max = self.bytes_max.max(Some(bytes_max_for(bytes)));
                self.send_request(cx, from);
                Step::Pending
            }
            (PeerResponse::Refused(Refusal::UnknownView), _) => {
                cx.exchange_metadata(from);
                self.behind.insert(from);
                cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
                Step::Pending
            }
            (PeerResponse::Refused(Refusal::Request(error)), _) => self.respond(Err(error)),
            // Another refusal, or a response that does not fit a read.
            _ => self.lost(cx, from),
        }
    }

    /// Continues without `node`, which will not respond.
    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.waiting.remove(&node);
        self.behind.remove(&node);
        self.tally.lose(node);
        self.give_up_repairs(cx, node);
        if self.responded {
            return Step::Pending;
        }
        self.send_to_enough(cx);
        self.decide(cx)
    }

    /// Repeats requests that were refused because of a differing view, and asks one more replica.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.responded {
            return Step::Pending;
        }
        for node in std::mem::take(&mut self.behind) {
            self.send_request(cx, node);
        }
        // A further replica of a set that has its quorum would not help.
        self.candidates.sort_by_key(|node| !self.tally.awaits(*node));
        if self.send_to_next(cx) {
            tracing::debug!(partition = ?self.partition, "a replica is slow; hedging the read");
            cx.noted.hedges += 1;
        } else if self.tally.verdict() == QuorumVerdict::Reached && !self.covers_min_ctx() {
            self.send_to_other_regions(cx);
        }
        if self.candidates.iter().any(|node| self.tally.lists(*node)) {
            self.await_hedge(cx);
        }
        Step::Pending
    }

    /// Ends the read at its deadline. `Stale`: enough replicas have responded, but they lack what
    /// the client has seen.
    pub(crate) fn expired(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.responded {
            return Step::Pending;
        }
        self.repair(cx);
        if self.tally.verdict() == QuorumVerdict::Reached {
            return self.respond(Err(RequestError::Stale { object: self.merged.encode() }));
        }
        self.fail(cx)
    }

    /// Returns the size of the objects that replicas have shown, or of a large one that they were
    /// asked for; 0 after the response.
    pub(crate) fn held_bytes(&self) -> usize {
        if self.responded {
            0
        } else {
            self.merged.bytes().max(self.bytes_max.unwrap_or(0) as usize)
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        // Late responses serve only read repair, which is not worth another copy of a large object.
        self.responded
            && (self.waiting.is_empty()
                || self.bytes_max.is_some()
                || self.merged.bytes() > MEDIUM_BYTES as usize)
    }

    /// Drops what replicas have shown, and has them asked again.
    fn discard_replies(&mut self, cx: &mut OpContext<'_>) {
        for (node, _) in std::mem::take(&mut self.replies) {
            self.tally.revoke(node);
            self.tally.await_again(node);
            self.behind.insert(node);
        }
        self.have = None;
        self.merged = Merged::Same(Bytes::new());
        cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
    }

    /// Merges the object that a replica has shown. Nothing is decoded as long as all objects are
    /// equal.
    fn merge(&mut self, shown: Bytes, digest: Digest) -> Result<(), DecodeError> {
        let Some(first) = self.replies.values().next().copied() else {
            self.merged = Merged::Same(shown);
            return Ok(());
        };
        if let Merged::Same(bytes) = &self.merged
            && digest != first
        {
            let object = Object::decode_shared(bytes)?;
            self.merged = Merged::Joined(Box::new(object.clone()), vec![(first, object)]);
        }
        if let Merged::Joined(joined, known) = &mut self.merged
            && known.iter().all(|(known, _)| *known != digest)
        {
            let object = Object::decode_shared(&shown)?;
            joined.merge_into(&object);
            known.push((digest, object));
        }
        Ok(())
    }

    fn reply(&mut self, cx: &mut OpContext<'_>, from: NodeId, digest: Digest) -> Step {
        self.replies.insert(from, digest);
        self.tally.count_response(from);
        if self.responded {
            self.repair(cx);
            return Step::Pending;
        }
        if from == cx.cluster.me {
            self.have = Some(digest);
            self.send_to_enough(cx);
            if self.waiting.keys().any(|node| !cx.cluster.crossing(*node).is_zero()) {
                self.await_hedge(cx);
            }
        }
        self.decide(cx)
    }

    fn decide(&mut self, cx: &mut OpContext<'_>) -> Step {
        match self.tally.verdict() {
            _ if self.is_blocking() && self.covers_min_ctx() => self.decide_blocking(cx),
            QuorumVerdict::Pending => Step::Pending,
            QuorumVerdict::Impossible => self.fail(cx),
            QuorumVerdict::Reached
                if self.footprint.is_some() && !self.excerpts_suffice(cx.cluster) =>
            {
                self.read_whole(cx)
            }
            QuorumVerdict::Reached if !self.covers_min_ctx() => {
                // Any of the other replicas may have what the client has seen.
                while self.send_to_next(cx) {}
                if self.waiting.is_empty() {
                    self.send_to_other_regions(cx);
                } else if !self.candidates.is_empty() {
                    self.await_hedge(cx);
                }
                if self.waiting.is_empty() && self.behind.is_empty() {
                    self.repair(cx);
                    let object = self.merged.encode();
                    // If a replica has not responded, it may have the context, and a later read may
                    // find it.
                    let all = self.replies.len() == self.primaries_count;
                    self.respond(Err(if all {
                        RequestError::ContextLost { object }
                    } else {
                        RequestError::Stale { object }
                    }))
                } else {
                    Step::Pending
                }
            }
            QuorumVerdict::Reached if self.is_spreading(cx.cluster) => self.await_repairs(cx),
            QuorumVerdict::Reached => {
                self.repair(cx);
                let got = self.got(cx);
                self.respond(Ok(if self.is_pinned {
                    self.page_of(got)
                } else {
                    ClientResponse::Got(got)
                }))
            }
        }
    }

    fn got(&self, cx: &OpContext<'_>) -> Got {
        // If nothing has changed since the client's last request, its own context saves two hashes.
        let keys = cx.cluster.context_keys;
        let object = self.merged.encode();
        let same =
            self.min_ctx.as_ref().filter(|seen| seen.is_of(&object) && seen.has_first_key(keys));
        let seal = || {
            EncodedContext::seal_of(keys, &self.place, &object)
                .expect("the object was decoded or encoded before")
        };
        Got {
            context: same.map_or_else(seal, EncodedContext::clone),
            object,
            replies: self.tally.responses_count(),
            weak: self.weak,
            horizon: if self.weak { Day::NONE } else { self.horizon },
        }
    }

    /// Returns the response to a pinned read. As a page, it is confirmed like that of a scan.
    fn page_of(&self, Got { object, context, horizon, .. }: Got) -> ClientResponse {
        let Place { collection, key, .. } = self.place.clone();
        let rows = vec![Row { collection, key, object, context: Some(context) }];
        ClientResponse::Page(Page { rows, complete: true, horizon, ..Page::default() })
    }

    pub(crate) fn unconfirmed_keyspace(&self) -> Option<KeyspaceId> {
        (self.is_pinned && self.has_votes).then_some(self.place.keyspace)
    }

    /// Ends a read that lacks its quorum.
    fn fail(&mut self, cx: &OpContext<'_>) -> Step {
        let error = cx
            .cluster
            .unavailable(self.partition, &self.tally, |node| self.replies.contains_key(node));
        self.respond(Err(error))
    }

    fn respond(&mut self, result: Result<ClientResponse, RequestError>) -> Step {
        // The read may wait for late replicas, and nothing counts the context then.
        self.responded = true;
        self.min_ctx = None;
        Step::Respond(result)
    }

    /// Returns whether the merged object has what the client has seen, except for the actors that
    /// replicas may purge.
    fn covers_min_ctx(&self) -> bool {
        self.min_ctx.as_ref().is_none_or(|seen| self.merged.covers(seen, self.horizon))
    }

    /// Asks further replicas until enough have responded or can still respond.
    fn send_to_enough(&mut self, cx: &mut OpContext<'_>) {
        loop {
            let Self { replies, waiting, behind, .. } = &*self;
            let is_coming = |node: &NodeId| {
                replies.contains_key(node) || waiting.contains_key(node) || behind.contains(node)
            };
            let helps = |node: &NodeId| self.tally.lacks(*node, is_coming);
            let Some(at) = self.candidates.iter().position(helps) else { return };
            let node = self.candidates.remove(at);
            self.send_if_alive(cx, node);
        }
    }

    /// Asks the next replica that counts and can be reached. Returns whether there was one.
    fn send_to_next(&mut self, cx: &mut OpContext<'_>) -> bool {
        while let Some(at) = self.candidates.iter().position(|node| self.tally.lists(*node)) {
            let node = self.candidates.remove(at);
            if self.send_if_alive(cx, node) {
                return true;
            }
        }
        false
    }

    /// Asks all remaining replicas, because the client may have seen a write that has not crossed
    /// yet.
    fn send_to_other_regions(&mut self, cx: &mut OpContext<'_>) {
        if !Rule::ContextsCrossRegions.is_broken() {
            for node in std::mem::take(&mut self.candidates) {
                self.send_if_alive(cx, node);
            }
        }
    }

    /// Sets the time at which one more replica is asked.
    fn await_hedge(&self, cx: &mut OpContext<'_>) {
        let delay = self.candidates.iter().map(|next| cx.hedge.delay_before(*next)).min();
        cx.wake_at(
            cx.cluster.after_crossing(self.waiting.keys().copied())
                + delay.unwrap_or(cx.hedge.delay()),
        );
    }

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
        self.waiting.insert(node, self.have);
        // If this node holds the object, the usual response is `Same`.
        let usual_bytes = if self.have.is_some() { SMALL_BYTES } else { MEDIUM_BYTES };
        let bytes_max = cx.limit_for(node, self.bytes_max.unwrap_or(usual_bytes));
        let place = self.place.clone();
        let footprint = self.footprint.clone();
        cx.send_request(node, ReplicaRequest::Get { place, have: self.have, bytes_max, footprint });
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        self.tally.check_invariants()?;
        let counted = self.tally.counted();
        let is_exact = counted.len() == self.replies.len()
            && counted.iter().all(|node| self.replies.contains_key(node));
        ensure("R counts the replies that were merged", is_exact)
    }
}

/// Checks the bytes that another replica has shown. Of a large object only the context is read,
/// which this node must seal. Decoding all of it would take milliseconds, and the replica has
/// verified its checksum.
fn is_object(bytes: &Bytes) -> bool {
    if bytes.len() <= SMALL_BYTES as usize {
        Object::decode_shared(bytes).is_ok()
    } else {
        Object::context_in(bytes).is_ok()
    }
}

/// Returns the replicas in the order in which they are asked. If this node is none of them, the
/// order of equally good ones differs from key to key, which spreads the load. Replicas that are
/// catching up are left out.
fn order(cluster: ClusterView<'_>, place: &Place, mut primaries: Vec<NodeId>) -> Vec<NodeId> {
    let rotation = usize::from(place.key.last().copied().unwrap_or(0)) % primaries.len().max(1);
    primaries.rotate_left(rotation);
    primaries.retain(|node| !cluster.is_catching_up(*node));
    cluster.sort_by_preference(&mut primaries);
    primaries
}
