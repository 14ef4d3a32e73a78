//! The last step of a walk: merges the rows of one page that differ.
//!
//! Shape: rows that only the peer has are ingested together, without the WAL. For each other key
//! there is a *case*: this node reads its own object, and sends each side what it lacks. So does it
//! for the rows that its replica refuses to ingest.
//! Invariants: at most `CASES_MAX` cases are open, and only a few while objects are heavy. A case
//! ends when both sides have synced their parts. If one fails, the others are merged nevertheless.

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

#[derive(Debug)]
pub(super) struct Objects {
    page: PageId,
    todo: VecDeque<(RowKey, FoundOn)>,
    cases: SortedMap<u32, Case>,
    /// The steps that open cases take next.
    steps: VecDeque<ExchangeAction>,
    cases_count: u32,
    /// The light objects since the last heavy one. Each allows one more open case.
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

#[derive(Debug)]
enum Case {
    Ingesting(Vec<(RowKey, Bytes)>),
    /// This node reads its own object, to merge it with the peer's.
    Reading {
        key: RowKey,
        theirs: Option<Bytes>,
    },
    /// Each side was sent what it lacks; `left` sides have not responded yet.
    Joining {
        left: usize,
    },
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
        let (cases, steps) = Default::default();
        let mut objects = Self {
            page,
            todo: differing.into(),
            cases,
            steps,
            cases_count: 0,
            light_count: 0,
            merging,
        };
        if new.len() >= if merging.is_transfer { 1 } else { INGESTED_ROWS_MIN } {
            let tag = Tag::Object(page, 0);
            objects.steps.push_back(ExchangeAction::Ingest { tag, rows: new.clone() });
            objects.cases.insert(0, Case::Ingesting(new));
        } else {
            objects.apply_each(new);
        }
        objects
    }

    pub(super) fn is_done(&self) -> bool {
        self.todo.is_empty() && self.cases.is_empty() && self.steps.is_empty()
    }

    pub(super) fn next(&mut self) -> Option<ExchangeAction> {
        if self.steps.is_empty() && self.cases.len() < CASES_MAX.min(1 + self.light_count) {
            let (key, found) = self.todo.pop_front()?;
            self.cases_count += 1;
            match found {
                FoundOn::Here => self.read_own(key, None),
                FoundOn::Both(theirs) => self.read_own(key, Some(theirs)),
                FoundOn::There(theirs) => {
                    self.note_weight(
                        Object::decode_shared(&theirs).map_or(0, |object| object.weight()),
                    );
                    self.apply(self.cases_count, &key, vec![(Here, theirs)]);
                }
            }
        }
        self.steps.pop_front()
    }

    /// Continues the case with this number.
    pub(super) fn on_end(
        &mut self,
        number: u32,
        end: StepEnd,
        omissions: &mut Omissions,
        traffic: &mut ObjectTraffic,
    ) {
        let Some(case) = self.cases.remove(&number) else { return };
        if let Case::Joining { left: left @ 2.. } = case {
            self.cases.insert(number, Case::Joining { left: left - 1 });
        }
        match (case, end.result) {
            (Case::Ingesting(rows), Ok(_)) => {
                for (key, row) in rows.iter() {
                    traffic.ingested.add(size(key, row));
                }
            }
            (Case::Ingesting(rows), Err(_)) => self.apply_each(rows),
            (Case::Joining { .. }, Ok(PeerResponse::Applied(_))) => {}
            (Case::Reading { key, theirs }, Ok(PeerResponse::State { object, .. })) => {
                let Some(mut lacks) = self.lacks(&key, &object, theirs.as_ref()) else {
                    return omissions.note(Here, WalkFailure::Unmergeable);
                };
                if let Some(theirs) =
                    theirs.filter(|_| lacks.iter().all(|(side, _)| *side == There))
                {
                    traffic.redundant.add(size(&key, &theirs));
                }
                if let Some((_, delta)) = lacks.pop_if(|(side, _)| *side == There) {
                    if self.merging.only_takes {
                        omissions.note(There, WalkFailure::LeftToPeer);
                    } else if delta.len() > PAGE_OBJECT_BYTES_MAX as usize {
                        omissions.has_too_large = true;
                    } else if !omissions.is_full(There) {
                        traffic.moved.add(size(&key, &delta));
                        lacks.push((There, delta));
                    }
                }
                self.apply(number, &key, lacks);
            }
            // The keyspace was deleted in the meantime, so the object is no longer needed.
            (
                _,
                Err(WalkFailure::Refused(_, Refusal::Request(RequestError::KeyspaceGone { .. }))),
            ) => {}
            // This node's own row is damaged and will be restored (`heal`). The peer's object is
            // merged nevertheless.
            (Case::Reading { key, theirs }, Err(WalkFailure::Refused(_, Refusal::NotSynced))) => {
                omissions.note(There, WalkFailure::Damaged(Here));
                self.apply(number, &key, theirs.map(|theirs| (Here, theirs)).into_iter().collect());
            }
            (Case::Joining { .. }, _) if end.side == There && Rule::PushesAreSynced.is_broken() => {
            }
            (Case::Reading { .. } | Case::Joining { .. }, result) => {
                omissions.note(end.side, result.err().unwrap_or(WalkFailure::Unmergeable));
            }
        }
    }

    /// The responses of all open cases can arrive at once, and clients wait behind them.
    const fn note_weight(&mut self, weight: usize) {
        self.light_count = if weight > LIGHT_WEIGHT_MAX { 0 } else { self.light_count + 1 };
    }

    fn read_own(&mut self, key: RowKey, theirs: Option<Bytes>) {
        self.ask(
            Here,
            self.cases_count,
            ReplicaRequest::Get {
                place: key.place(),
                have: None,
                bytes_max: None,
                footprint: None,
            },
        );
        self.cases.insert(self.cases_count, Case::Reading { key, theirs });
    }

    /// Returns the delta for each side that lacks something, the peer's last; `None` if an object
    /// is malformed.
    fn lacks(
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
        let mut lacks = Vec::new();
        if !only_gives && joined != ours && !joined.is_purged_by(&ours, key.keyspace(), horizon) {
            lacks.push((Here, theirs.delta_for(&ours).encode()));
        }
        if joined != theirs && !joined.is_purged_by(&theirs, key.keyspace(), horizon) {
            lacks.push((There, ours.delta_for(&theirs).encode()));
        }
        Some(lacks)
    }

    fn apply_each(&mut self, rows: Vec<(RowKey, Bytes)>) {
        self.todo.extend(rows.into_iter().map(|(key, object)| (key, FoundOn::There(object))));
    }

    fn apply(&mut self, number: u32, key: &RowKey, lacks: Vec<(ExchangeSide, Bytes)>) {
        if !lacks.is_empty() {
            self.cases.insert(number, Case::Joining { left: lacks.len() });
        }
        for (side, delta) in lacks {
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

/// Most open cases. Guess: enough to hide a round trip, and few enough that a failure wastes
/// little.
const CASES_MAX: usize = 32;
/// Weight of an object whose merge takes a few milliseconds.
const LIGHT_WEIGHT_MAX: usize = 128 << 10;
/// Fewer rows share one sync of the WAL, which costs less than a commit of the rows.
const INGESTED_ROWS_MIN: usize = CASES_MAX;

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
