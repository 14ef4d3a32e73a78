//! Asks the replicas for the keys of many reads at once.
//!
//! The reads of a batch are created and checked one by one, but do not start. A *gather* sends each
//! of their replicas one request: all send digests, and one of each key, its *source*, the objects.
//! A read whose replicas agree then has its replies already. Any other one starts as usual, so
//! merging, repair, hedging and retries exist only in `Read`.
//!
//! Source: docs/design/requests.md#reads-of-many-keys.
//! Invariant: a gather never fails. After any trouble it ends, and leaves the keys to their reads.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::object::Digest;
use shoal_protocol::peer::{NamedKeys, PeerResponse, ReplicaRequest};
use smallvec::SmallVec;

use super::{OpContext, OpId, Step};
use crate::rules::Rule;

/// The common requests of up to `NAMED_KEYS_MAX` reads in one keyspace.
#[derive(Debug)]
pub(crate) struct Gather {
    keys: Vec<GatheredKey>,
    /// The replica of each open request, and the indexes of its keys.
    requests: BTreeMap<RequestId, (NodeId, Vec<usize>)>,
    is_finished: bool,
}

/// The key of one read.
#[derive(Debug)]
pub(crate) struct GatheredKey {
    pub(crate) read: OpId,
    place: Place,
    /// A quorum, with the source first.
    replicas: SmallVec<NodeId, 3>,
    digests: SmallVec<Digest, 3>,
    /// What the source has sent.
    object: Option<(Bytes, Digest)>,
}

/// An object that these replicas have.
#[derive(Debug)]
pub(crate) struct AgreedCopy {
    pub(crate) object: Bytes,
    pub(crate) digest: Digest,
    pub(crate) replicas: SmallVec<NodeId, 3>,
}

impl Gather {
    pub(crate) const fn new(keys: Vec<GatheredKey>) -> Self {
        Self { keys, requests: BTreeMap::new(), is_finished: false }
    }

    /// Sends each replica a request for the keys whose source it is, and one for its others.
    pub(crate) fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        let mut by_node = BTreeMap::<(NodeId, bool), Vec<usize>>::new();
        for (index, key) in self.keys.iter().enumerate() {
            for (at, node) in key.replicas.iter().enumerate() {
                by_node.entry((*node, at == 0)).or_default().push(index);
            }
        }

        for ((node, is_source), indexes) in by_node {
            let bytes_max = if is_source { OBJECT_BYTES * indexes.len() } else { 0 };
            let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
            let places = indexes.iter().map(|index| &self.keys[*index].place);
            let request = NamedKeys::of(self.keys[0].place.keyspace, places, bytes_max);
            self.requests.insert(cx.next_request_id(), (node, indexes));
            cx.send_request(node, ReplicaRequest::Named(Box::new(request)));
        }

        let asked = self.requests.values().map(|(node, _)| *node);
        let work = TIME_PER_KEY * u32::try_from(self.keys.len()).unwrap_or(u32::MAX);
        // After a slow replica, the reads need time to ask another one.
        let now = cx.cluster.now.instant;
        let latest = now + cx.deadline.since(now) / 2;
        cx.wake_at(latest.min(cx.cluster.after_crossing(asked) + cx.hedge.delay() + work));
        self.is_finished = self.requests.is_empty();
        Step::Pending
    }

    /// Takes a response. After a refusal, the keys of the request lack their replies.
    pub(crate) fn on_response(&mut self, id: RequestId, response: PeerResponse) -> Step {
        if let (Some((_, indexes)), PeerResponse::Named(named)) =
            (self.requests.remove(&id), response)
        {
            for (index, shown) in indexes.into_iter().zip(named.objects) {
                let key = &mut self.keys[index];
                key.digests.push(shown.digest);
                if let Some(object) = shown.object {
                    key.object = Some((object, shown.digest));
                }
            }
        }
        self.is_finished = self.requests.is_empty();
        Step::Pending
    }

    pub(crate) fn lost(&mut self, node: NodeId) -> Step {
        self.requests.retain(|_, (to, _)| *to != node);
        self.is_finished = self.requests.is_empty();
        Step::Pending
    }

    /// Ends the gather, because a replica is slow. The reads then ask further ones by themselves.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        match cx.in_progress_until {
            Some(until) => cx.wake_at(until),
            None => self.is_finished = true,
        }
        Step::Pending
    }

    /// Ends the gather at the first deadline of its reads. The others may have more time.
    pub(crate) const fn expired(&mut self) -> Step {
        self.is_finished = true;
        Step::Pending
    }

    /// Returns one of the reads.
    pub(crate) fn first_read(&self) -> Option<OpId> {
        self.keys.first().map(|key| key.read)
    }

    pub(crate) const fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Returns the most memory that the objects can take.
    pub(crate) const fn held_bytes(&self) -> usize {
        OBJECT_BYTES * self.keys.len()
    }

    /// Removes the keys, once the gather has ended.
    pub(crate) fn take_keys(&mut self) -> Vec<GatheredKey> {
        if self.is_finished { std::mem::take(&mut self.keys) } else { Vec::new() }
    }
}

impl GatheredKey {
    pub(crate) const fn new(read: OpId, place: Place, replicas: SmallVec<NodeId, 3>) -> Self {
        Self { read, place, replicas, digests: SmallVec::new(), object: None }
    }

    /// Returns the source's object, if all replicas have sent its digest.
    pub(crate) fn into_agreed(self) -> Option<AgreedCopy> {
        let (object, digest) = self.object?;
        let is_agreed = self.digests.len() == self.replicas.len()
            && self.digests.iter().all(|own| *own == digest);
        (is_agreed || Rule::GatheredCopiesAreCompared.is_broken()).then_some(AgreedCopy {
            object,
            digest,
            replicas: self.replicas,
        })
    }
}

/// Fewest keys that share a request. Guess. Such a request passes through a reader thread at each
/// replica, which a single read of a cached row does not.
pub(crate) const GATHERED_COUNT_MIN: usize = 8;
/// Bytes of an average object, for which a gather has room. Guess: most documents are smaller. Keys
/// beyond that room take reads of their own; more room would let fewer batches share a link.
pub(crate) const OBJECT_BYTES: usize = 8 << 10;
/// Time that a replica gets for each key, beyond that for a single read. Guess: a row from a quick
/// disk. With less, cold batches would be read twice; with more, a hung replica would delay a batch
/// for longer.
const TIME_PER_KEY: Duration = Duration::from_micros(200);
