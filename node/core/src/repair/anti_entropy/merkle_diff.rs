//! Merkle diff of one partition with a peer, from different roots down to the objects that differ.
//!
//! Shape: this node sends the peer and itself the same requests. First come tree nodes, level by level, but
//! only below nodes that differ; then the keys of buckets that differ; then the objects (`objects`). If this
//! node lacks the partition or most of it, the rows are copied first (`stream`) and compared afterwards.
//! Source: docs/design/repair.md#anti-entropy.
//! Invariants: after a successful Merkle diff, everything that the peer had synced when it was asked for its root
//! is durable here, because each hash, key and object was compared with the peer's state at a later moment.
//! A response of the wrong shape ends the Merkle diff as failed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::object::Digest;
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::repair::{BUCKETS_COUNT, KeyPaging, RepairRequest, RepairResponse, bucket_of};
use shoal_storage::RowKey;

use super::merkle_tree::{LEAVES, empty, fanout};
use super::objects::{Merging, Objects};
use super::stream::{Paged, RowStream, StreamPosition};
use super::yielding::Stride;
use crate::repair::rate_limit::Moved;

/// The node that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeSide {
    /// This node.
    Here,
    /// The peer.
    There,
}

/// The kind of request that a response belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiffRequestKind {
    Nodes,
    Keys,
    Object(u32),
    Page,
    /// The size of the partition that is being streamed.
    Size,
}

/// The next step of an exchange.
#[derive(Debug)]
pub(crate) enum DiffStep {
    /// Ask one of the sides.
    Request { side: ExchangeSide, kind: DiffRequestKind, request: Box<PeerRequest> },
    /// Write a page into the rows.
    Ingest { rows: Vec<(RowKey, Bytes)> },
}

/// The same request sent to both sides, with the responses.
#[derive(Debug)]
pub(crate) struct ResponsePair<T> {
    requested: [bool; 2],
    responses: [Option<T>; 2],
}

impl<T> Default for ResponsePair<T> {
    fn default() -> Self {
        Self { requested: [false; 2], responses: [None, None] }
    }
}

impl<T> ResponsePair<T> {
    /// Returns a side that was not asked yet, and counts it as asked.
    pub(crate) fn next_side(&mut self) -> Option<ExchangeSide> {
        let side =
            [ExchangeSide::There, ExchangeSide::Here].into_iter().find(|side| !self.requested[*side as usize])?;
        self.requested[side as usize] = true;
        Some(side)
    }

    /// Adds a response. Returns both, this node's first, once the second one is there.
    pub(crate) fn on_response(&mut self, side: ExchangeSide, response: T) -> Option<(T, T)> {
        self.responses[side as usize] = Some(response);
        match self.responses.each_mut() {
            [Some(_), Some(_)] => self.responses[0].take().zip(self.responses[1].take()),
            [None, _] | [_, None] => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct MerkleDiff {
    partition: Partition,
    keyspaces: BTreeSet<KeyspaceId>,
    stage: DiffStage,
    /// Whether rows can still be copied as a stream. A Merkle diff does this once at most.
    may_stream: bool,
    position: Option<StreamPosition>,
    /// The root that both sides had when they were last equal, if it is known.
    since: Option<u64>,
    merging: Merging,
}

#[derive(Debug)]
enum DiffStage {
    Nodes { level: u8, nodes: Vec<u16>, pair: ResponsePair<Vec<u64>> },
    Keys { left: UnlistedKeys, pair: ResponsePair<KeyListing> },
    Objects { left: UnlistedKeys, objects: Objects },
    Stream(RowStream),
    Over { is_clean: bool },
}

/// The keys that must still be compared.
#[derive(Debug, Default)]
struct UnlistedKeys {
    buckets: Vec<u16>,
    /// The last row that was compared, if the first bucket takes several pages.
    after: Option<RowKey>,
}

/// Keys of some buckets, up to an end.
#[derive(Debug)]
struct KeyListing {
    keys: BTreeMap<RowKey, Digest>,
    through: u16,
    /// The last row, if the list ends inside the bucket `through`.
    cut_after: Option<RowKey>,
}

impl KeyListing {
    /// Returns the end of the list, in an order in which shorter lists come first.
    const fn end(&self) -> (u16, bool, Option<&RowKey>) {
        (self.through, self.cut_after.is_none(), self.cut_after.as_ref())
    }
}

impl MerkleDiff {
    /// Begins to compare a partition that has these keyspaces. With a `position`, an interrupted stream
    /// continues there. With the root `since`, at which both sides were equal, only rows that have changed
    /// since are compared.
    pub(crate) fn new(
        partition: Partition,
        keyspaces: BTreeSet<KeyspaceId>,
        position: Option<StreamPosition>,
        since: Option<u64>,
        merging: Merging,
    ) -> Self {
        let stage = DiffStage::root();
        let mut diff = Self { partition, keyspaces, stage, may_stream: true, position, since, merging };
        if diff.position.is_some() {
            diff.stream();
        }
        diff
    }

    /// Returns the next step, or `None` while responses are missing.
    pub(crate) fn next(&mut self, stride: Stride) -> Option<DiffStep> {
        let partition = self.partition;
        match &mut self.stage {
            DiffStage::Nodes { level, nodes, pair } => {
                let side = pair.next_side()?;
                let request = RepairRequest::Nodes { partition, level: *level, nodes: nodes.clone() };
                Some(DiffStep::Request {
                    side,
                    kind: DiffRequestKind::Nodes,
                    request: Box::new(PeerRequest::Repair(request)),
                })
            }
            DiffStage::Keys { left: UnlistedKeys { buckets, after }, pair } => {
                let side = pair.next_side()?;
                let (buckets, paging) = match after {
                    Some(after) => (buckets[..1].to_vec(), KeyPaging::After(Box::new(after.place()))),
                    None => (buckets.clone(), KeyPaging::FirstPage),
                };
                let request = RepairRequest::Keys { partition, buckets, since: self.since, paging };
                Some(DiffStep::Request {
                    side,
                    kind: DiffRequestKind::Keys,
                    request: Box::new(PeerRequest::Repair(request)),
                })
            }
            DiffStage::Objects { objects, .. } => objects.next(),
            DiffStage::Stream(stream) => stream.next(stride),
            DiffStage::Over { .. } => None,
        }
    }

    /// Returns whether both sides are equal now; `None` while the Merkle diff continues.
    pub(crate) fn verdict(&self) -> Option<bool> {
        match self.stage {
            DiffStage::Over { is_clean } => Some(is_clean),
            DiffStage::Nodes { .. } | DiffStage::Keys { .. } | DiffStage::Objects { .. } | DiffStage::Stream(_) => None,
        }
    }

    /// Returns the last row of an unfinished stream.
    pub(crate) fn position(&self) -> Option<&StreamPosition> {
        self.position.as_ref()
    }

    /// Handles a response. Returns what it moved.
    pub(crate) fn on_response(&mut self, side: ExchangeSide, kind: DiffRequestKind, response: PeerResponse) -> Moved {
        match (&mut self.stage, kind, response) {
            (
                DiffStage::Nodes { pair, .. },
                DiffRequestKind::Nodes,
                PeerResponse::Repair(RepairResponse::Nodes(hashes)),
            ) => {
                let moved = Moved { bytes: hashes.len() as u64 * HASH_BYTES, objects: 0 };
                if let Some((here, there)) = pair.on_response(side, hashes) {
                    self.descend(&here, &there);
                }
                moved
            }
            (
                DiffStage::Keys { pair, .. },
                DiffRequestKind::Keys,
                PeerResponse::Repair(RepairResponse::Keys { keys, through, cut_after }),
            ) => {
                let bytes = |key: &RowKey| key.as_bytes().len() + size_of::<Digest>();
                let partition = self.partition;
                let keys: BTreeMap<_, _> =
                    keys.into_iter().map(|(place, digest)| (RowKey::new(partition, &place), digest)).collect();
                let moved = Moved { bytes: keys.keys().map(bytes).sum::<usize>() as u64, objects: 0 };
                let cut_after = cut_after.map(|place| RowKey::new(partition, &place));
                if let Some((here, there)) = pair.on_response(side, KeyListing { keys, through, cut_after }) {
                    self.compare_keys(here, there);
                }
                moved
            }
            (DiffStage::Objects { objects, .. }, DiffRequestKind::Object(number), response) => {
                let moved = objects.on_response(number, &response);
                self.finish_objects();
                moved
            }
            (DiffStage::Stream(stream), DiffRequestKind::Page, response) => {
                let paged = stream.on_response(response, self.merging.horizon);
                self.paged(paged)
            }
            (DiffStage::Stream(stream), DiffRequestKind::Size, response) => {
                let paged = stream.measured(response);
                self.paged(paged)
            }
            (
                DiffStage::Nodes { .. }
                | DiffStage::Keys { .. }
                | DiffStage::Objects { .. }
                | DiffStage::Stream(_)
                | DiffStage::Over { .. },
                DiffRequestKind::Nodes
                | DiffRequestKind::Keys
                | DiffRequestKind::Object(_)
                | DiffRequestKind::Page
                | DiffRequestKind::Size,
                _,
            ) => self.give_up(),
        }
    }

    /// Continues the stream after a page was made durable.
    pub(crate) fn ingested(&mut self) {
        if let DiffStage::Stream(stream) = &mut self.stage {
            stream.ingested();
            self.advance_stream();
        }
    }

    /// Ends the Merkle diff as failed, for example because a request got no response.
    pub(crate) fn give_up(&mut self) -> Moved {
        self.stage = DiffStage::Over { is_clean: false };
        Moved::default()
    }

    fn stream(&mut self) {
        self.may_stream = false;
        self.stage = DiffStage::Stream(RowStream::new(self.partition, &self.keyspaces, self.position.as_ref()));
        self.advance_stream();
    }

    fn paged(&mut self, paged: Paged) -> Moved {
        match paged {
            Paged::Good(moved) => {
                self.advance_stream();
                moved
            }
            Paged::Refused => {
                self.stage = DiffStage::root();
                Moved::default()
            }
            Paged::Malformed => self.give_up(),
        }
    }

    fn advance_stream(&mut self) {
        if let DiffStage::Stream(stream) = &self.stage {
            self.position = stream.position();
            if stream.is_over() {
                self.stage = DiffStage::root();
            }
        }
    }

    fn descend(&mut self, here: &[u64], there: &[u64]) {
        let DiffStage::Nodes { level, nodes, .. } = &self.stage else { return };
        let Some(fanout) = fanout(*level).filter(|fanout| {
            let expected = nodes.len() * usize::from(*fanout);
            here.len() == expected && there.len() == expected
        }) else {
            self.give_up();
            return;
        };

        let children = nodes.iter().flat_map(|node| node * fanout..(node + 1) * fanout);
        let pairs = children.zip(here.iter().zip(there));
        let differing: Vec<u16> = pairs.filter(|(_, (here, there))| here != there).map(|(child, _)| child).collect();

        let level = *level + 1;
        let is_empty_here = here.iter().all(|hash| *hash == empty(level));
        if differing.is_empty() {
            // The difference has disappeared since the parents were compared.
            self.stage = DiffStage::Over { is_clean: true };
        } else if self.may_stream && (level == 1 && is_empty_here || differing.len() > STREAM_BUCKETS_MIN) {
            self.stream();
        } else if level < LEAVES {
            self.stage = DiffStage::Nodes { level, nodes: differing, pair: ResponsePair::default() };
        } else {
            self.stage = DiffStage::Keys {
                left: UnlistedKeys { buckets: differing, after: None },
                pair: ResponsePair::default(),
            };
        }
    }

    fn compare_keys(&mut self, here: KeyListing, there: KeyListing) {
        let DiffStage::Keys { left: UnlistedKeys { buckets, after }, .. } = &self.stage else { return };
        let (through, _, cut_after) = here.end().min(there.end());
        let is_left = |bucket: &u16| *bucket > through || *bucket == through && cut_after.is_some();
        let left =
            UnlistedKeys { buckets: buckets.iter().copied().filter(is_left).collect(), after: cut_after.cloned() };
        let goes_on = match &left.after {
            Some(_) => left.buckets.first() == Some(&through) && left.after > *after,
            None => left.buckets.len() < buckets.len(),
        };
        let was_requested = |key: &RowKey| buckets.binary_search(&bucket_of(&key.place())).is_ok();
        if !goes_on || !here.keys.keys().chain(there.keys.keys()).all(was_requested) {
            self.give_up();
            return;
        }

        // Both lists are cut to the rows that both cover.
        let is_covered = |key: &RowKey| {
            let bucket = bucket_of(&key.place());
            bucket < through || bucket == through && left.after.as_ref().is_none_or(|last| key <= last)
        };
        let [here, there] =
            [here, there].map(|listed| listed.keys.into_iter().filter(|(key, _)| is_covered(key)).collect());
        let objects = Objects::between(here, there, self.since.is_some(), self.merging);
        self.stage = DiffStage::Objects { left, objects };
        self.finish_objects();
    }

    /// Once all objects are compared, continues with the keys that did not fit into the last response.
    fn finish_objects(&mut self) {
        let DiffStage::Objects { left, objects } = &mut self.stage else { return };
        let Some(is_clean) = objects.verdict() else { return };
        self.stage = if left.buckets.is_empty() || !is_clean {
            DiffStage::Over { is_clean }
        } else {
            DiffStage::Keys { left: std::mem::take(left), pair: ResponsePair::default() }
        };
    }
}

impl DiffStage {
    fn root() -> Self {
        Self::Nodes { level: 0, nodes: vec![0], pair: ResponsePair::default() }
    }
}

/// If more buckets differ, listing their keys costs about as much as copying the rows. See
/// docs/decisions/0017.
const STREAM_BUCKETS_MIN: usize = BUCKETS_COUNT as usize / 2;
const HASH_BYTES: u64 = 8;
