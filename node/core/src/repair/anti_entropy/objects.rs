//! The last step of a walk: merges the rows of one page that differ.
//!
//! If this node has the key, it reads its own object, merges the peer's into it, and sends each
//! side what that side lacks. If only the peer has the key, its object is simply applied here.
//!
//! ```text
//!  key here, or on both sides ---> Reading ---> Joining ---> done, when each side has synced
//!  key only at the peer -------------------------^
//!  many keys only at the peer ---> Ingesting ---> done; if refused, each key goes to Joining
//! ```
//!
//! *Ingesting* writes many new rows straight into the rows file, without the WAL. That is what
//! makes the transfer of a whole partition fast.
//!
//! Invariants: at most `MERGES_MAX` merges are open, and only a few while objects are large. If one
//! fails, the others go on, so that one bad row does not keep a partition from being repaired.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::object::{Object, merge};
use shoal_protocol::peer::{ApplyCause, PeerRequest, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Day;
use shoal_storage::RowKey;

use super::step::ExchangeSide::{self, Here, There};
use super::step::{ExchangeAction, ObjectTraffic, Omissions, PageId, StepEnd, Tag, WalkFailure};
use crate::repair::rate_limit::Moved;
use crate::rules::Rule;

/// The merge of the differing rows of one page.
#[derive(Debug)]
pub(super) struct Objects {
    page: PageId,
    todo: VecDeque<(RowKey, FoundOn)>,
    merges: SortedMap<u32, RowMerge>,
    /// The requests that open merges have yet to send.
    steps: VecDeque<ExchangeAction>,
    merges_count: u32,
    /// The number of small objects since the last large one. Each allows one more open merge.
    light_count: usize,
    merging: Merging,
}

/// How the objects of two sides are merged.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Merging {
    /// A side is not sent an object that it has purged at this horizon.
    pub(super) horizon: Day,
    /// Whether this node had no row of the partition. Then even a few rows are ingested.
    pub(super) is_transfer: bool,
    /// Whether this node will drop the partition. Then it merges nothing, and needs no space.
    pub(super) only_gives: bool,
    /// Whether the peer is sent nothing; see `WalkFailure::LeftToPeer`.
    pub(super) only_takes: bool,
}

/// The sides that have a row for a key, with the peer's object.
#[derive(Clone, Debug)]
pub(super) enum FoundOn {
    Here,
    There(Bytes),
    Both(Bytes),
}

/// The stage of an open merge. The header of this module has the diagram.
#[derive(Debug)]
enum RowMerge {
    /// These new rows are being written together.
    Ingesting(Vec<(RowKey, Bytes)>),
    /// This node reads its own object, to merge it with the peer's.
    Reading { key: RowKey, theirs: Option<Bytes> },
    /// Each side was sent what it lacks; `left` sides have not responded yet.
    Joining { left: usize },
}

impl Objects {
    /// Begins to merge the `differing` rows, and the `new` ones that only the peer has, which must
    /// be ascending and valid.
    pub(super) fn new(
        page: PageId,
        differing: Vec<(RowKey, FoundOn)>,
        new: Vec<(RowKey, Bytes)>,
        merging: Merging,
    ) -> Self {
        let mut objects = Self {
            page,
            todo: differing.into(),
            merges: SortedMap::new(),
            steps: VecDeque::new(),
            merges_count: 0,
            light_count: 0,
            merging,
        };
        let ingested_rows_min = if merging.is_transfer { 1 } else { INGESTED_ROWS_MIN };
        if new.len() >= ingested_rows_min {
            let tag = Tag::Object(page, 0);
            objects.steps.push_back(ExchangeAction::Ingest { tag, rows: new.clone() });
            objects.merges.insert(0, RowMerge::Ingesting(new));
        } else {
            objects.apply_each(new);
        }
        objects
    }

    pub(super) fn is_done(&self) -> bool {
        self.todo.is_empty() && self.merges.is_empty() && self.steps.is_empty()
    }

    /// Returns the next request to send. Opens another merge if there is room for one.
    pub(super) fn next(&mut self) -> Option<ExchangeAction> {
        if self.steps.is_empty() && self.merges.len() < MERGES_MAX.min(1 + self.light_count) {
            let (key, found) = self.todo.pop_front()?;
            self.merges_count += 1;
            match found {
                FoundOn::Here => self.read_own(key, None),
                FoundOn::Both(theirs) => self.read_own(key, Some(theirs)),
                FoundOn::There(theirs) => {
                    self.note_weight(
                        Object::decode_shared(&theirs).map_or(0, |object| object.weight()),
                    );
                    self.apply(self.merges_count, &key, vec![(Here, theirs)]);
                }
            }
        }
        self.steps.pop_front()
    }

    /// Handles the response to a request of the merge with this number.
    pub(super) fn on_end(
        &mut self,
        number: u32,
        end: StepEnd,
        omissions: &mut Omissions,
        traffic: &mut ObjectTraffic,
    ) {
        let Some(stage) = self.merges.remove(&number) else { return };
        // If both sides were sent a delta, the merge stays open for the second response.
        if let RowMerge::Joining { left: left @ 2.. } = stage {
            self.merges.insert(number, RowMerge::Joining { left: left - 1 });
        }

        match (stage, end.result) {
            // Both objects are at hand now. Send each side what it lacks.
            (RowMerge::Reading { key, theirs }, Ok(PeerResponse::State { object, .. })) => {
                let Some(mut deltas) = self.missing_deltas(&key, &object, theirs.as_ref()) else {
                    return omissions.note(Here, WalkFailure::Unmergeable);
                };
                if let Some(theirs) = &theirs
                    && deltas.iter().all(|(side, _)| *side == There)
                {
                    traffic.redundant.add(size(&key, theirs));
                }
                if let Some((_, delta)) = deltas.pop_if(|(side, _)| *side == There)
                    && self.may_send_to_peer(&delta, omissions)
                {
                    traffic.moved.add(size(&key, &delta));
                    deltas.push((There, delta));
                }
                self.apply(number, &key, deltas);
            }
            (RowMerge::Joining { .. }, Ok(PeerResponse::Applied(_))) => {}

            (RowMerge::Ingesting(rows), Ok(_)) => {
                for (key, row) in &rows {
                    traffic.ingested.add(size(key, row));
                }
            }
            (RowMerge::Ingesting(rows), Err(_)) => self.apply_each(rows),

            // The keyspace was deleted in the meantime, so the object is no longer needed.
            (
                _,
                Err(WalkFailure::Refused(_, Refusal::Request(RequestError::KeyspaceGone { .. }))),
            ) => {}
            // This node's own row is damaged and will be restored (`heal`). The peer's object is
            // merged nevertheless.
            (
                RowMerge::Reading { key, theirs },
                Err(WalkFailure::Refused(_, Refusal::NotSynced)),
            ) => {
                omissions.note(There, WalkFailure::Damaged(Here));
                self.apply(number, &key, theirs.map(|theirs| (Here, theirs)).into_iter().collect());
            }
            (RowMerge::Joining { .. }, _)
                if end.side == There && Rule::PushesAreSynced.is_broken() => {}
            (RowMerge::Reading { .. } | RowMerge::Joining { .. }, result) => {
                omissions.note(end.side, result.err().unwrap_or(WalkFailure::Unmergeable));
            }
        }
    }

    /// Returns whether the peer is to be sent a delta that it lacks. If not, `omissions` says why.
    fn may_send_to_peer(&self, delta: &Bytes, omissions: &mut Omissions) -> bool {
        if self.merging.only_takes {
            omissions.note(There, WalkFailure::LeftToPeer);
            return false;
        }
        if delta.len() > PAGE_OBJECT_BYTES_MAX as usize {
            omissions.has_too_large = true;
            return false;
        }
        !omissions.is_full(There)
    }

    /// Lets fewer merges be open after a large object. The responses of all open merges can arrive
    /// at once, and clients would wait while they are processed.
    const fn note_weight(&mut self, weight: usize) {
        self.light_count = if weight > LIGHT_WEIGHT_MAX { 0 } else { self.light_count + 1 };
    }

    fn read_own(&mut self, key: RowKey, theirs: Option<Bytes>) {
        self.ask(
            Here,
            self.merges_count,
            ReplicaRequest::Get {
                place: key.place(),
                have: None,
                bytes_max: None,
                footprint: None,
            },
        );
        self.merges.insert(self.merges_count, RowMerge::Reading { key, theirs });
    }

    /// Returns the delta for each side that lacks something, the peer's last; `None` if an object
    /// is malformed.
    fn missing_deltas(
        &mut self,
        key: &RowKey,
        ours: &Bytes,
        theirs: Option<&Bytes>,
    ) -> Option<Vec<(ExchangeSide, Bytes)>> {
        let ours = Object::decode_shared(ours).ok()?;
        let theirs = theirs.map(Object::decode_shared).transpose().ok()?.unwrap_or_default();
        self.note_weight(ours.weight().max(theirs.weight()));

        let Merging { horizon, only_gives, .. } = self.merging;
        let joined = merge(&ours, &theirs);
        let mut deltas = Vec::new();
        // A side lacks something if the merge differs from its object, unless it differs only by
        // what that side has purged already.
        if !only_gives && joined != ours && !joined.is_purged_by(&ours, key.keyspace(), horizon) {
            deltas.push((Here, theirs.delta_for(&ours).encode()));
        }
        if joined != theirs && !joined.is_purged_by(&theirs, key.keyspace(), horizon) {
            deltas.push((There, ours.delta_for(&theirs).encode()));
        }
        Some(deltas)
    }

    /// Queues rows that only the peer has, to be applied one by one.
    fn apply_each(&mut self, rows: Vec<(RowKey, Bytes)>) {
        self.todo.extend(rows.into_iter().map(|(key, object)| (key, FoundOn::There(object))));
    }

    /// Asks each side to apply its delta. Without any delta, the merge is done.
    fn apply(&mut self, number: u32, key: &RowKey, deltas: Vec<(ExchangeSide, Bytes)>) {
        if !deltas.is_empty() {
            self.merges.insert(number, RowMerge::Joining { left: deltas.len() });
        }
        for (side, delta) in deltas {
            self.ask(
                side,
                number,
                ReplicaRequest::Apply { place: key.place(), delta, cause: ApplyCause::AntiEntropy },
            );
        }
    }

    fn ask(&mut self, side: ExchangeSide, number: u32, request: ReplicaRequest) {
        let tag = Tag::Object(self.page, number);
        let request = Box::new(PeerRequest::Replica(request));
        self.steps.push_back(ExchangeAction::Request { side, tag, request });
    }
}

/// Returns the plain size of a row.
pub(super) fn size(key: &RowKey, object: &Bytes) -> Moved {
    Moved { bytes: (key.as_bytes().len() + object.len()) as u64, objects: 1 }
}

/// Most open merges of a page. Guess: with fewer, the walk mostly waits for round trips; with more,
/// clients wait behind longer bursts of responses.
const MERGES_MAX: usize = 32;
/// Weight of an object whose merge takes a few milliseconds.
const LIGHT_WEIGHT_MAX: usize = 128 << 10;
/// The fewest rows that are ingested. Fewer are applied one by one: they share one sync of the WAL,
/// which costs less than a commit of the rows file.
const INGESTED_ROWS_MIN: usize = MERGES_MAX;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, KeyspaceId, Partition, ReplicationClass};
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    /// Returns how many of ten objects of this size are merged at once.
    fn open_count(value_bytes: usize) -> usize {
        let mint = Mint {
            dot: Dot { actor: Actor::incarnation(1), n: 1 },
            prev: 0,
            hlc: Hlc(1),
            total: None,
        };
        let put = Operation::Put { value: Value::json("1".repeat(value_bytes)) };
        let object = bind(&put, &mint, &Object::default()).unwrap().encode();
        let place = |n: u8| Place {
            keyspace: KeyspaceId(1),
            collection: Bytes::new(),
            key: vec![n].into(),
        };
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 0 };
        let new = (0..10).map(|n| (RowKey::new(partition, &place(n)), object.clone())).collect();

        let mut objects =
            Objects::new(PageId { partition, number: 0 }, Vec::new(), new, Merging::default());
        std::iter::from_fn(|| objects.next()).count()
    }

    #[test]
    fn heavy_objects_are_merged_one_at_a_time() {
        assert_eq!([open_count(10), open_count(LIGHT_WEIGHT_MAX)], [10, 1]);
    }
}
