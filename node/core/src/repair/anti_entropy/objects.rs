//! The last step of an anti-entropy exchange: merges the objects with different digests on both sides.
//!
//! Shape: there is one case for each key. If only one side has a row, its object is sent to the other side.
//! If both have one, this node fetches the peer's object, reads its own, and sends each side what it lacks.
//! The digests are slightly older than the objects, so a key that was written during the exchange can turn
//! out equal, which costs only the request.
//! Invariants: at most `CASES_MAX` cases are open, and only a few while objects are heavy. If one key fails, the others are merged nevertheless, but
//! the exchange counts as failed.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{DecodeError, Digest, Object, merge};
use shoal_protocol::peer::{ApplyCause, PeerRequest, PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Day;
use shoal_storage::RowKey;
use shoal_storage::rules::Rule;

use super::merkle_diff::{DiffRequestKind, DiffStep, ExchangeSide};
use crate::repair::rate_limit::Moved;

#[derive(Debug, Default)]
pub(crate) struct Objects {
    todo: VecDeque<(RowKey, FoundOn)>,
    cases: BTreeMap<u32, Case>,
    /// Requests that open cases send next.
    requests: VecDeque<DiffStep>,
    cases_count: u32,
    /// The light objects since the last heavy one. Each allows one more open case.
    light_count: usize,
    has_failed: bool,
    merging: Merging,
}

/// How the objects of two sides are merged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Merging {
    /// A side is not sent an object that it has purged at this horizon.
    pub(crate) horizon: Day,
    /// Whether this node is behind the horizon. Then the content of ended actors that the peer lacks was removed.
    pub(crate) takes_over: bool,
}

/// The sides that have a row for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FoundOn {
    Here,
    There,
    /// The peer has one; this node may have one, too.
    ThereAtLeast,
    /// Both have one; this node's has this digest.
    Both(Digest),
}

/// The progress of one key.
#[derive(Debug)]
enum Case {
    /// The peer was asked for its object. `is_here`: this node may have one, too.
    Fetching { key: RowKey, is_here: bool },
    /// This node reads its own object, to merge it with the peer's.
    Reading { key: RowKey, theirs: Box<Object> },
    /// Each side was sent what it lacks; `left` sides have not confirmed it yet.
    Joining { left: usize },
}

impl Objects {
    /// Finds the keys that differ between two lists of the same buckets. With `are_changes`, the lists
    /// contain only rows that have changed since the last exchange. A key that is missing in one of them
    /// can then still have a row there, even an equal one.
    pub(crate) fn between(
        here: BTreeMap<RowKey, Digest>,
        mut there: BTreeMap<RowKey, Digest>,
        are_changes: bool,
        merging: Merging,
    ) -> Self {
        let mut todo = VecDeque::new();
        for (key, digest) in here {
            match there.remove(&key) {
                Some(theirs) if theirs == digest => {}
                None if !are_changes => todo.push_back((key, FoundOn::Here)),
                Some(_) | None => todo.push_back((key, FoundOn::Both(digest))),
            }
        }
        let found = if are_changes { FoundOn::ThereAtLeast } else { FoundOn::There };
        todo.extend(there.into_keys().map(|key| (key, found)));
        Self { todo, merging, ..Self::default() }
    }

    /// Returns whether all keys were merged; `None` while some are left.
    pub(crate) fn verdict(&self) -> Option<bool> {
        (self.todo.is_empty() && self.cases.is_empty()).then_some(!self.has_failed)
    }

    pub(crate) fn next(&mut self) -> Option<DiffStep> {
        if self.requests.is_empty() && self.cases.len() < CASES_MAX.min(1 + self.light_count) {
            let (key, found) = self.todo.pop_front()?;
            self.cases_count = self.cases_count.wrapping_add(1);
            let number = self.cases_count;
            let (case, request) = match found {
                FoundOn::Here => (
                    Case::Reading { key: key.clone(), theirs: Box::default() },
                    get(ExchangeSide::Here, number, &key, None),
                ),
                FoundOn::There => {
                    (Case::Fetching { key: key.clone(), is_here: false }, get(ExchangeSide::There, number, &key, None))
                }
                FoundOn::ThereAtLeast => {
                    (Case::Fetching { key: key.clone(), is_here: true }, get(ExchangeSide::There, number, &key, None))
                }
                FoundOn::Both(digest) => (
                    Case::Fetching { key: key.clone(), is_here: true },
                    get(ExchangeSide::There, number, &key, Some(digest)),
                ),
            };
            self.cases.insert(number, case);
            return Some(request);
        }
        self.requests.pop_front()
    }

    /// Handles the response to a case. Returns what it moved.
    pub(crate) fn on_response(&mut self, number: u32, response: &PeerResponse) -> Moved {
        let Some(case) = self.cases.remove(&number) else { return Moved::default() };
        match (case, response) {
            (Case::Fetching { .. } | Case::Reading { .. }, PeerResponse::Same) => self.light_count += 1,
            (Case::Fetching { key, is_here }, PeerResponse::State { object, digest }) => {
                match self.decode(object) {
                    Ok(theirs) if !is_here && theirs.is_gone_at(self.merging.horizon) => {}
                    Ok(_) if !is_here => self.apply(number, &key, vec![(ExchangeSide::Here, object.clone())]),
                    Ok(theirs) => {
                        self.requests.push_back(get(ExchangeSide::Here, number, &key, Some(*digest)));
                        self.cases.insert(number, Case::Reading { key, theirs: Box::new(theirs) });
                    }
                    Err(_) => self.has_failed = true,
                }
                return Moved { bytes: object.len() as u64, objects: 1 };
            }
            (Case::Reading { key, theirs }, PeerResponse::State { object, .. }) => {
                return self.read(number, &key, theirs, object);
            }
            (Case::Joining { left }, PeerResponse::Applied(_)) => {
                if left > 1 {
                    self.cases.insert(number, Case::Joining { left: left - 1 });
                }
            }
            // The keyspace was deleted in the meantime, so the object is no longer needed.
            (_, PeerResponse::Refused(Refusal::Request(RequestError::KeyspaceGone { .. }))) => {}
            // This node's own row is damaged and will be restored (`heal`). The peer's object is merged
            // nevertheless.
            (Case::Reading { key, theirs }, PeerResponse::Refused(Refusal::NotSynced)) if !theirs.is_vacant() => {
                self.apply(number, &key, vec![(ExchangeSide::Here, theirs.encode())]);
            }
            (Case::Fetching { .. } | Case::Reading { .. } | Case::Joining { .. }, _) => self.has_failed = true,
        }
        Moved::default()
    }

    /// Decodes an object, and notes its weight. The responses of all open cases can arrive at once, and clients wait
    /// behind them.
    fn decode(&mut self, bytes: &Bytes) -> Result<Object, DecodeError> {
        let object = Object::decode_shared(bytes)?;
        self.light_count = if object.weight() > LIGHT_WEIGHT_MAX { 0 } else { self.light_count + 1 };
        Ok(object)
    }

    fn read(&mut self, number: u32, key: &RowKey, theirs: Box<Object>, ours: &Bytes) -> Moved {
        let Ok(ours) = self.decode(ours) else {
            self.has_failed = true;
            return Moved::default();
        };
        let Merging { horizon, takes_over } = self.merging;
        let mut known = Cow::Borrowed(&*theirs);
        if takes_over && !Rule::TakesOver.is_broken() {
            known.to_mut().purge(horizon);
        }

        let joined = merge(&ours, &known);
        let mut lacks = Vec::new();
        if joined != ours && !joined.is_purged_by(&ours, horizon) {
            lacks.push((ExchangeSide::Here, known.delta_for(&ours).encode()));
        }
        let mut moved = Moved::default();
        if joined != *theirs && !joined.is_purged_by(&theirs, horizon) {
            let delta = if takes_over { &joined } else { &ours }.delta_for(&theirs).encode();
            moved.add(Moved { bytes: delta.len() as u64, objects: 1 });
            lacks.push((ExchangeSide::There, delta));
        }
        self.apply(number, key, lacks);
        moved
    }

    fn apply(&mut self, number: u32, key: &RowKey, lacks: Vec<(ExchangeSide, Bytes)>) {
        if lacks.is_empty() {
            return;
        }
        self.cases.insert(number, Case::Joining { left: lacks.len() });
        for (side, delta) in lacks {
            let request = PeerRequest::Replica(ReplicaRequest::Apply {
                place: key.place(),
                delta,
                cause: ApplyCause::AntiEntropy,
            });
            let request = Box::new(request);
            self.requests.push_back(DiffStep::Request { side, kind: DiffRequestKind::Object(number), request });
        }
    }
}

fn get(side: ExchangeSide, number: u32, key: &RowKey, have: Option<Digest>) -> DiffStep {
    let request = Box::new(PeerRequest::Replica(ReplicaRequest::Get { place: key.place(), have, bytes_max: None }));
    DiffStep::Request { side, kind: DiffRequestKind::Object(number), request }
}

/// Most open cases. Guess: enough to hide a round trip, and few enough that a failure wastes little.
const CASES_MAX: usize = 32;
/// Weight of an object whose merge takes a few milliseconds.
const LIGHT_WEIGHT_MAX: usize = 128 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, KeyspaceId, Partition, ReplicationClass};
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    /// Returns how many cases are open after ten objects of this size have arrived.
    fn open_count(value_bytes: usize) -> usize {
        let mint = Mint { dot: Dot { actor: Actor::incarnation(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let put = Operation::Put { value: Value::json("1".repeat(value_bytes)) };
        let state =
            PeerResponse::State { object: bind(&put, &mint, &Object::default()).unwrap().encode(), digest: Digest(0) };
        let place = |n: u8| Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: vec![n].into() };
        let partition = Partition { class: ReplicationClass { n: 3, r: 0, w: 0 }, index: 0 };
        let there = (0..100).map(|n| (RowKey::new(partition, &place(n)), Digest(0))).collect();

        let mut objects = Objects::between(BTreeMap::new(), there, false, Merging::default());
        for number in 1..=10 {
            while objects.next().is_some() {}
            objects.on_response(number, &state);
        }
        objects.cases.len()
    }

    #[test]
    fn heavy_objects_are_merged_one_at_a_time() {
        assert_eq!([open_count(10), open_count(LIGHT_WEIGHT_MAX)], [10, 1]);
    }
}
