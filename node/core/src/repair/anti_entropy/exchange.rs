//! An anti-entropy exchange: one round that compares several partitions with one peer.
//!
//! Shape: both sides are asked for the roots of up to `ROOTS_MAX` partitions. Where the roots differ, a
//! Merkle diff compares the partition; a few Merkle diffs run at once. For the roots, each side first writes its
//! memtables to the rows, so an exchange includes everything that was synced when it began.
//! Invariant: every partition gets exactly one verdict, unless it is abandoned.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};
use shoal_protocol::peer::{PeerRequest, PeerResponse, Refusal};
use shoal_protocol::repair::{ROOTS_MAX, RepairRequest, RepairResponse, Root};
use shoal_protocol::time::Day;
use shoal_storage::RowKey;
use shoal_storage::rules::Rule;

use super::merkle_diff::{DiffRequestKind, DiffStep, ExchangeSide, MerkleDiff, ResponsePair};
use super::objects::Merging;
use super::stream::StreamPosition;
use super::yielding::Stride;
use crate::repair::rate_limit::Moved;

#[derive(Debug)]
pub(crate) struct Exchange {
    /// Later exchanges have greater numbers.
    pub(crate) number: u64,
    todo: VecDeque<Partition>,
    roots: Option<Roots>,
    /// Partitions with different roots, for which no Merkle diff has begun.
    differing: VecDeque<Partition>,
    merkle_diffs: BTreeMap<Partition, MerkleDiff>,
    verdicts: Vec<(Partition, PartitionVerdict)>,
    /// Partitions of which the peer could not send an object, because it does not fit into a frame.
    too_large: BTreeSet<Partition>,
    /// Partitions that the peer compares, too.
    mutual: BTreeSet<Partition>,
    behind: BTreeSet<Partition>,
    /// Partitions that are complete at the peer.
    complete: BTreeSet<Partition>,
    /// Partitions that were abandoned after their roots were asked for.
    abandoned: BTreeSet<Partition>,
    /// Roots of the partitions that were equal on both sides, in this exchange or in an earlier one with the
    /// same peer.
    pub(crate) equal: BTreeMap<Partition, u64>,
}

/// The partitions to compare, with what is known about them.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) partitions: Vec<Partition>,
    /// Partitions that the peer compares, too. If the peer lacks most of such a partition, it copies the rows
    /// itself, and this node does not send them one by one.
    pub(crate) mutual: BTreeSet<Partition>,
    /// Roots of the partitions that were equal when they were last compared with the peer.
    pub(crate) equal: BTreeMap<Partition, u64>,
    /// Partitions that are behind the horizon. They are compared only if the peer is complete.
    pub(crate) behind: BTreeSet<Partition>,
}

#[derive(Debug)]
struct Roots {
    partitions: Vec<Partition>,
    pair: ResponsePair<Vec<Option<Root>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionVerdict {
    /// Both sides are equal, or were made equal.
    Clean,
    /// Both sides are equal except for objects that do not fit into a frame. That is enough for a pull, which could
    /// otherwise never end. It is not enough to drop the partition.
    CleanButTooLarge,
    /// The peer does not hold the partition, or is still catching up.
    Absent,
    /// The partition is behind, and the peer is not complete. `is_shown`: the peer has shown its root.
    NoSource { is_shown: bool },
    /// The peer lacks most of the partition, and will copy it from this node.
    Fills,
    /// A request got no response, or an object could not be merged.
    Failed,
}

impl PartitionVerdict {
    /// Returns whether this node has all of the partition that the peer can send.
    pub(crate) const fn is_pulled(self) -> bool {
        matches!(self, Self::Clean | Self::CleanButTooLarge)
    }
}

/// The request that a response belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    Roots,
    MerkleDiff(Partition, DiffRequestKind),
}

/// The next step of an exchange.
#[derive(Debug)]
pub(crate) enum ExchangeAction {
    Request { side: ExchangeSide, tag: Tag, request: Box<PeerRequest> },
    Ingest { partition: Partition, rows: Vec<(RowKey, Bytes)> },
}

/// The state of partitions that Merkle diffs need.
#[derive(Debug, Default)]
pub(crate) struct PartitionStates {
    /// The keyspaces of each replication class.
    pub(crate) keyspaces: BTreeMap<ReplicationClass, BTreeSet<KeyspaceId>>,
    /// Where to continue the streams that were interrupted.
    pub(crate) positions: BTreeMap<Partition, StreamPosition>,
    /// Partitions that are being compared with another peer. They wait, so that the same rows are not copied
    /// twice.
    pub(crate) busy: BTreeSet<Partition>,
    pub(crate) stride: Stride,
    pub(crate) horizon: Day,
    /// Partitions that are behind the horizon.
    pub(crate) behind: BTreeSet<Partition>,
}

impl Exchange {
    pub(crate) fn new(number: u64, Plan { partitions, mutual, equal, behind }: Plan) -> Self {
        Self {
            number,
            mutual,
            behind,
            complete: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            equal,
            todo: partitions.into(),
            roots: None,
            differing: VecDeque::new(),
            merkle_diffs: BTreeMap::new(),
            verdicts: Vec::new(),
            too_large: BTreeSet::new(),
        }
    }

    /// Returns the next step, or `None` while responses are missing.
    pub(crate) fn next(&mut self, states: &PartitionStates) -> Option<ExchangeAction> {
        while self.merkle_diffs.len() < states.stride.merkle_diffs_max
            && let Some(at) = self.differing.iter().position(|partition| !states.busy.contains(partition))
            && let Some(partition) = self.differing.remove(at)
        {
            let keyspaces = states.keyspaces.get(&partition.class).cloned().unwrap_or_default();
            let position = states.positions.get(&partition).cloned();
            // The root is removed, so the next exchange includes all rows again, in case looking only at
            // changes has missed one.
            let takes_over = self.behind.contains(&partition);
            let since = self.equal.remove(&partition).filter(|_| !takes_over);
            let merging = Merging { horizon: states.horizon, takes_over };
            self.merkle_diffs.insert(partition, MerkleDiff::new(partition, keyspaces, position, since, merging));
        }

        for (partition, diff) in &mut self.merkle_diffs {
            match diff.next(states.stride) {
                Some(DiffStep::Request { side, kind, request }) => {
                    return Some(ExchangeAction::Request { side, tag: Tag::MerkleDiff(*partition, kind), request });
                }
                Some(DiffStep::Ingest { rows }) => {
                    return Some(ExchangeAction::Ingest { partition: *partition, rows });
                }
                None => {}
            }
        }
        if self.roots.is_none() && self.differing.is_empty() && !self.todo.is_empty() {
            let partitions = self.todo.drain(..self.todo.len().min(ROOTS_MAX)).collect();
            self.roots = Some(Roots { partitions, pair: ResponsePair::default() });
        }

        let Roots { partitions, pair } = self.roots.as_mut()?;
        let side = pair.next_side()?;
        let request = RepairRequest::Roots { partitions: partitions.clone() };
        Some(ExchangeAction::Request { side, tag: Tag::Roots, request: Box::new(PeerRequest::Repair(request)) })
    }

    /// Handles a response. Returns what it moved.
    pub(crate) fn on_response(&mut self, side: ExchangeSide, tag: Tag, mut response: PeerResponse) -> Moved {
        match tag {
            Tag::Roots => {
                let Some(Roots { partitions, pair }) = &mut self.roots else { return Moved::default() };
                let PeerResponse::Repair(RepairResponse::Roots(roots)) = response else {
                    self.give_up();
                    return Moved::default();
                };
                if roots.len() != partitions.len() {
                    self.give_up();
                    return Moved::default();
                }
                let moved = Moved { bytes: roots.len() as u64 * ROOT_BYTES, objects: 0 };
                if let Some((here, there)) = pair.on_response(side, roots) {
                    self.compare_roots(&here, &there);
                }
                moved
            }
            Tag::MerkleDiff(partition, kind) => {
                let Some(diff) = self.merkle_diffs.get_mut(&partition) else { return Moved::default() };
                if let (DiffRequestKind::Object(_), PeerResponse::Refused(Refusal::Request(error))) = (kind, &response)
                    && error.is_frame_limit()
                {
                    tracing::warn!(?partition, %error, "an object is too large to be copied from another node");
                    self.too_large.insert(partition);
                    response = PeerResponse::Same;
                }
                let moved = diff.on_response(side, kind, response);
                self.settle(partition);
                moved
            }
        }
    }

    /// Continues the stream of a partition after a page was made durable.
    pub(crate) fn ingested(&mut self, partition: Partition) {
        if let Some(diff) = self.merkle_diffs.get_mut(&partition) {
            diff.ingested();
            self.settle(partition);
        }
    }

    /// Handles a request that got no response.
    pub(crate) fn on_no_response(&mut self, tag: Tag) {
        match tag {
            Tag::Roots => self.give_up(),
            Tag::MerkleDiff(partition, _) => {
                if let Some(diff) = self.merkle_diffs.get_mut(&partition) {
                    diff.give_up();
                    self.settle(partition);
                }
            }
        }
    }

    /// Ends the exchange: all partitions without a verdict have failed. Used when the peer or this node's own
    /// store does not respond.
    pub(crate) fn give_up(&mut self) {
        let roots = self.roots.take().into_iter().flat_map(|roots| roots.partitions);
        let merkle_diffs = std::mem::take(&mut self.merkle_diffs).into_keys();
        let left = self.todo.drain(..).chain(self.differing.drain(..));
        self.verdicts
            .extend(left.chain(roots).chain(merkle_diffs).map(|partition| (partition, PartitionVerdict::Failed)));
    }

    /// Stops comparing the partitions for which `is_needed` is false.
    pub(crate) fn abandon_unless(&mut self, is_needed: impl Fn(Partition) -> bool) {
        self.todo.retain(|partition| is_needed(*partition));
        self.differing.retain(|partition| is_needed(*partition));
        self.merkle_diffs.retain(|partition, _| is_needed(*partition));
        let requested = self.roots.iter().flat_map(|roots| &roots.partitions);
        self.abandoned.extend(requested.filter(|partition| !is_needed(**partition)));
    }

    /// Returns the partitions that Merkle diffs are comparing now.
    pub(crate) fn open(&self) -> impl Iterator<Item = Partition> {
        self.merkle_diffs.keys().copied()
    }

    /// Returns where the stream of a partition is to continue; `None` if there is no unfinished one.
    pub(crate) fn position(&self, partition: Partition) -> Option<StreamPosition> {
        self.merkle_diffs.get(&partition).and_then(MerkleDiff::position).cloned()
    }

    /// Returns the new verdicts since the last call.
    pub(crate) fn verdicts(&mut self) -> Vec<(Partition, PartitionVerdict)> {
        std::mem::take(&mut self.verdicts)
    }

    pub(crate) fn is_complete_there(&self, partition: Partition) -> bool {
        self.complete.contains(&partition)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.todo.is_empty() && self.roots.is_none() && self.differing.is_empty() && self.merkle_diffs.is_empty()
    }

    fn compare_roots(&mut self, here: &[Option<Root>], there: &[Option<Root>]) {
        let Some(Roots { partitions, .. }) = self.roots.take() else { return };
        for (partition, (here, there)) in partitions.into_iter().zip(here.iter().zip(there)) {
            if self.abandoned.remove(&partition) {
                continue;
            }
            let is_behind = self.behind.contains(&partition);
            let is_complete = there.is_some_and(|root| root.is_complete || Rule::TakesFromComplete.is_broken());
            self.complete.extend(is_complete.then_some(partition));
            match (here, there) {
                (Some(_), _) if is_behind && !is_complete => {
                    self.verdicts.push((partition, PartitionVerdict::NoSource { is_shown: there.is_some() }));
                }
                (Some(here), Some(there)) if here.hash == there.hash => {
                    self.equal.insert(partition, here.hash);
                    self.verdicts.push((partition, PartitionVerdict::Clean));
                }
                (Some(here), Some(there))
                    if !is_behind && self.mutual.contains(&partition) && lacks_most(there, here) =>
                {
                    self.verdicts.push((partition, PartitionVerdict::Fills));
                }
                (Some(_), Some(_)) => self.differing.push_back(partition),
                (None, _) => self.verdicts.push((partition, PartitionVerdict::Failed)),
                (Some(_), None) => self.verdicts.push((partition, PartitionVerdict::Absent)),
            }
        }
    }

    fn settle(&mut self, partition: Partition) {
        let Some(is_clean) = self.merkle_diffs.get(&partition).and_then(MerkleDiff::verdict) else { return };
        self.merkle_diffs.remove(&partition);
        let verdict = match (is_clean, self.too_large.remove(&partition)) {
            (true, false) => PartitionVerdict::Clean,
            (true, true) => PartitionVerdict::CleanButTooLarge,
            (false, _) => PartitionVerdict::Failed,
        };
        self.verdicts.push((partition, verdict));
    }
}

/// Whether `one` has less than half of the rows of `other`, and should copy them as a stream. Sending objects
/// one by one costs many times as much.
const fn lacks_most(one: &Root, other: &Root) -> bool {
    other.rows >= FILLED_MIN && one.rows < other.rows / 2
}

/// A partition with fewer rows is sent object by object, however much of it the peer lacks.
const FILLED_MIN: u64 = 64;
/// Approximate size on the wire.
const ROOT_BYTES: u64 = 12;
