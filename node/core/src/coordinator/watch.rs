//! Watches a key, a collection or a partition: responds as soon as something has changed since the client's cursor.
//!
//! Shape: the cursor contains a *mark* for every replica, which is a position in its change feed. The
//! coordinator asks all reachable replicas which keys have changed since their marks. When the first one
//! reports a key, the others get a moment to report theirs. Then the reported keys are read from all replicas
//! and merged, and the client gets the objects and a new cursor.
//! Source: docs/design/requests.md#watches, docs/decisions/0022.
//! Invariants: the mark of a replica passes a changed key only after that key was read from that replica, so
//! the client never misses the last state of a key. A returned object contains every write that W replicas
//! had acknowledged before. The coordinator keeps nothing after the response.

mod cursor;
mod replicas;
pub(crate) mod shared_rows;
pub(crate) mod shows;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, KeyspaceLayout, Row};
use shoal_protocol::error::{RequestError, saturating_u8};
use shoal_protocol::id::{KeyspaceId, Lsn, NodeId, PARTITIONS_COUNT, Partition, RequestId};
use shoal_protocol::object::Conflict;
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::time::Day;
use shoal_protocol::watch::{self, Changes, Mark, WatchRequest, WatchResponse};

use self::cursor::{Marks, ReplicaProgress};
use super::confirming::CONFIRMED_ROWS_MAX;
use super::flow_control::{MEDIUM_BYTES, bytes_max_for};
use super::quorum::{QuorumVerdict, Tally};
use super::{ClusterView, OpContext, Step, validate};

/// One request of a watching client, in flight; see docs/design/requests.md#watches.
#[derive(Debug)]
pub(crate) struct Watch {
    /// Has neither collection nor key if the whole partition is watched.
    place: Place,
    conflict: Conflict,
    partition: Partition,
    /// The marks of the client's cursor. `None` in the client's first request, which only asks for a cursor.
    seen: Option<Marks>,
    /// How far each replica has reported its changes.
    told: Marks,
    /// Replicas that were asked for changes and have not responded.
    waiting: BTreeSet<NodeId>,
    /// Changed keys to be read, each with the replicas that reported it.
    changed: BTreeMap<Place, Reporters>,
    /// The same keys by their position in the reports. The oldest changes are read first, so that the marks advance
    /// even if the response has no capacity for all keys.
    oldest_first: BTreeSet<(usize, Place)>,
    /// Approximate memory of all reports.
    reported_bytes: usize,
    reading: BTreeMap<Place, KeyRead>,
    /// The first key that was read. The response has it whatever its size, so that a mark advances.
    first: Option<Place>,
    rows: Vec<Row>,
    /// The horizon when the request began.
    horizon: Day,
    bytes: usize,
    stage: WatchStage,
}

/// The replicas that reported a changed key, each with the lsn of the change.
type Reporters = BTreeMap<NodeId, Lsn>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchStage {
    /// No replica has reported a change.
    Waiting,
    /// A replica has reported a change, and the others get `GATHER` to report theirs.
    Gathering,
    /// The view has changed, and all replicas must be asked again.
    Behind,
    Reading,
    Responded,
}

/// The changes that one replica reports; see `WatchResponse::Changed`.
struct ChangeReport {
    keys: Vec<(Place, Lsn)>,
    through: Mark,
    is_gap: bool,
}

/// The object that one replica has under a changed key; see `WatchResponse::Shown`.
struct ShownRow {
    place: Place,
    object: Bytes,
    at: Mark,
}

/// A changed key that is being read.
#[derive(Debug)]
struct KeyRead {
    reporters: Reporters,
    tally: Tally,
    /// The different objects that replicas have shown.
    shown: BTreeSet<Bytes>,
    /// The bytes to ask for; see `flow`.
    bytes_max: u32,
}

impl KeyRead {
    /// Returns about the size of the object, if a replica has shown or reported a large one; otherwise 0.
    fn large_bytes(&self) -> usize {
        let bytes = self.shown.iter().map(Bytes::len).fold(self.bytes_max as usize, usize::max);
        if bytes > MEDIUM_BYTES as usize { bytes } else { 0 }
    }

    fn send_request(&self, cx: &mut OpContext<'_>, node: NodeId, place: Place) {
        let bytes_max = cx.limit_for(node, self.bytes_max);
        cx.send_request(node, ReplicaRequest::Watch(WatchRequest::Show { place, bytes_max }));
    }
}

impl Watch {
    pub(crate) fn new(around: ClusterView<'_>, watch: watch::Watch) -> Result<Self, RequestError> {
        let watch::Watch { place, cursor, partition } = watch;
        let bad = |reason: &str| Err(RequestError::BadRequest { reason: reason.into() });
        let info = validate::keyspace(around, place.keyspace)?;
        validate::names(&place.collection, &place.key)?;

        let place_hash = cursor::place_hash(&place, partition);
        let partition = if let Some(index) = partition {
            if index >= PARTITIONS_COUNT || !place.collection.is_empty() || !place.key.is_empty() {
                return bad("no such partition, or a partition with a collection or a key");
            }
            Partition { class: info.spec.class, index }
        } else if !place.key.is_empty() {
            validate::place(info, &place)?
        } else if info.spec.layout == KeyspaceLayout::Key || place.collection.is_empty() {
            return bad("neither a key nor a collection");
        } else {
            place.partition(info.spec.class)
        };
        let seen = cursor.map(|cursor| cursor::decode(&cursor, place_hash)).transpose()?;

        Ok(Self {
            conflict: info.spec.conflict,
            place,
            partition,
            told: seen.clone().unwrap_or_default(),
            seen,
            waiting: BTreeSet::new(),
            changed: BTreeMap::new(),
            oldest_first: BTreeSet::new(),
            reported_bytes: 0,
            reading: BTreeMap::new(),
            first: None,
            rows: Vec::new(),
            horizon: around.calendar.horizon,
            bytes: 0,
            stage: WatchStage::Waiting,
        })
    }

    /// Asks every replica for its changes.
    pub(crate) fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        let owners = cx.around.readable_replicas(self.partition);
        let (found, needed) = self.quorum(cx).reach(|node| owners.contains(node));
        if found < needed {
            return self.respond(Err(RequestError::Unavailable { replied: found, needed }));
        }
        if self.seen.as_ref().is_some_and(|seen| !self.leads_on(cx, seen)) {
            return self.respond(Ok(Changes { rows: Vec::new(), cursor: None, horizon: Day::NONE }));
        }
        self.stage = WatchStage::Waiting;
        owners.into_iter().for_each(|node| self.follow(cx, node));
        Step::Pending
    }

    /// Asks everything again after a change of the view, because other nodes may hold the partition now.
    pub(crate) fn view_changed(&mut self, cx: &mut OpContext<'_>) {
        if self.stage != WatchStage::Responded {
            self.stage = WatchStage::Behind;
            cx.wake_at(cx.around.now.instant);
        }
    }

    pub(crate) fn on_response(&mut self, cx: &mut OpContext<'_>, from: NodeId, response: PeerResponse) -> Step {
        if let PeerResponse::Watch(response) = response {
            return match response {
                WatchResponse::Changed { keys, through, is_gap, collections } => {
                    let mut collections = collections.into_iter();
                    let placed = |(key, lsn)| (self.place_of(collections.next().unwrap_or_default(), key), lsn);
                    let keys = keys.into_iter().map(placed).collect();
                    self.heard(cx, from, ChangeReport { keys, through, is_gap })
                }
                WatchResponse::Shown { key, object, at, collection } => {
                    self.shown(cx, from, ShownRow { place: self.place_of(collection, key), object, at })
                }
            };
        }
        if let PeerResponse::TooLarge { key, bytes, collection } = response {
            let place = self.place_of(collection, key);
            let Some(reading) = self.reading.get_mut(&place) else { return Step::Pending };
            reading.bytes_max = reading.bytes_max.max(bytes_max_for(bytes));
            if self.leave_out_if_too_large(cx, &place) {
                return self.read(cx);
            }
            self.show_again(cx, from, &place);
            return Step::Pending;
        }
        // If this node's view is the outdated one, `view_changed` will ask all replicas again.
        if response == PeerResponse::Refused(Refusal::UnknownView) {
            cx.exchange_metadata(from);
        }
        match (self.lost(cx, from), response) {
            (Step::Respond(Err(_)), PeerResponse::Refused(Refusal::Overloaded { resource, retry_after_ms })) => {
                Step::Respond(Err(RequestError::Overloaded { resource, retry_after_ms }))
            }
            (step, _) => step,
        }
    }

    /// Asks `node` once more for the object at `place`, if that object is still being read.
    pub(super) fn show_again(&self, cx: &mut OpContext<'_>, node: NodeId, place: &Place) {
        if let Some(reading) = self.reading.get(place) {
            reading.send_request(cx, node, place.clone());
        }
    }

    /// Continues without `node`. Its mark stays where it is. Fails if the others could miss a change.
    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.waiting.remove(&node);
        if let Err(error) = self.check_waiting(cx) {
            return self.respond(Err(error));
        }
        match self.stage {
            WatchStage::Behind | WatchStage::Responded => Step::Pending,
            WatchStage::Waiting | WatchStage::Gathering => {
                let (replied, needed) = self.quorum(cx).reach(|node| self.told.contains_key(node));
                let is_over = self.waiting.is_empty() && self.changed.is_empty();
                if is_over && (self.seen.is_some() || replied < needed) {
                    return self.respond(Err(RequestError::Unavailable { replied, needed }));
                }
                self.advance(cx)
            }
            WatchStage::Reading => {
                self.reading.values_mut().for_each(|reading| reading.tally.lose(node));
                let mut row_counts = self.reading.values().map(|reading| &reading.tally);
                let Some(failed) = row_counts.find(|tally| tally.verdict() == QuorumVerdict::Impossible) else {
                    return Step::Pending;
                };
                self.respond(Err(RequestError::Unavailable {
                    replied: failed.responses_count(),
                    needed: failed.needed(),
                }))
            }
        }
    }

    /// Goes on when the time to gather reports is over, or when the view has changed.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        match self.stage {
            WatchStage::Waiting | WatchStage::Reading | WatchStage::Responded => Step::Pending,
            WatchStage::Gathering if self.seen.is_none() => self.finish(),
            WatchStage::Gathering => self.read(cx),
            WatchStage::Behind => {
                self.told = self.seen.clone().unwrap_or_default();
                self.changed.clear();
                self.oldest_first.clear();
                self.reading.clear();
                self.rows.clear();
                (self.bytes, self.reported_bytes, self.first) = (0, 0, None);
                self.start(cx)
            }
        }
    }

    /// Responds at the deadline with the rows read so far. Fails if keys have changed, and none could be read.
    pub(crate) fn expired(&mut self, cx: &OpContext<'_>) -> Step {
        if self.stage == WatchStage::Responded {
            Step::Pending
        } else if self.seen.is_none() {
            let (replied, needed) = self.quorum(cx).reach(|node| self.told.contains_key(node));
            self.respond(Err(RequestError::Unavailable { replied, needed }))
        } else if let Some(KeyRead { tally, .. }) = self.reading.values().next().filter(|_| self.rows.is_empty()) {
            self.respond(Err(RequestError::Unavailable { replied: tally.responses_count(), needed: tally.needed() }))
        } else {
            self.finish()
        }
    }

    /// Returns the size of the marks, of the reports, and of the objects read so far.
    pub(crate) fn held_bytes(&self) -> usize {
        if self.stage == WatchStage::Responded {
            return 0;
        }
        MARK_BYTES * self.told.len() + self.reported_bytes + self.bytes + self.unmerged_bytes()
    }

    /// Returns the size of the objects that wait for those of further replicas.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.reading.values().flat_map(|key| &key.shown).map(Bytes::len).sum()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.stage == WatchStage::Responded
    }

    pub(super) fn unconfirmed_keyspace(&self) -> Option<KeyspaceId> {
        (self.conflict == Conflict::Refuse).then_some(self.place.keyspace)
    }

    /// Returns the request that cancels the replica request `request_id` for changes.
    pub(crate) fn cancellation(&self, request_id: RequestId) -> ReplicaRequest {
        ReplicaRequest::Watch(WatchRequest::Cancel {
            place: self.place.clone(),
            watch_number: request_id.0,
            partition: self.whole_partition(),
        })
    }

    /// Returns the index of the partition, if all of it is watched.
    fn whole_partition(&self) -> Option<u16> {
        (self.place.collection.is_empty() && self.place.key.is_empty()).then_some(self.partition.index)
    }

    /// Returns the place of a key that a replica names. Its collection counts only if a whole partition is watched.
    fn place_of(&self, named: Bytes, key: Bytes) -> Place {
        let collection = if self.whole_partition().is_some() { named } else { self.place.collection.clone() };
        Place { keyspace: self.place.keyspace, collection, key }
    }

    /// Asks `node` for the changes after its mark.
    fn follow(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        let left = cx.deadline.since(cx.around.now.instant);
        let wait = left.saturating_sub((left / 10).min(RESPONSE_TRANSIT));
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let after = self.told.get(&node).map(|seen| seen.through);
        let (place, watch_number) = (self.place.clone(), cx.next_request_id().0);
        let request = match self.whole_partition() {
            Some(partition) => WatchRequest::PartitionChanges { place, partition, after, wait_ms, watch_number },
            None => WatchRequest::Changes { place, after, wait_ms, watch_number },
        };
        self.waiting.insert(node);
        cx.send_request(node, ReplicaRequest::Watch(request));
    }

    /// Takes the changes that a replica reports.
    fn heard(&mut self, cx: &mut OpContext<'_>, from: NodeId, report: ChangeReport) -> Step {
        let ChangeReport { keys, through, is_gap } = report;
        self.waiting.remove(&from);
        if !matches!(self.stage, WatchStage::Waiting | WatchStage::Gathering) {
            // The next replica request reports the same changes again, because the mark has not moved.
            return Step::Pending;
        }

        // A replica is asked again after its first gap only: a damaged feed would report gaps for ever.
        let was_met = self.told.get(&from).is_some_and(|seen| !seen.is_whole);
        let has_gap = is_gap && self.seen.is_some();
        let met = ReplicaProgress { through, is_whole: self.seen.is_none() };
        let known = self.told.get(&from).copied().filter(|_| !is_gap);
        self.told.insert(from, known.map_or(met, |known| ReplicaProgress { through, ..known }));
        for (position, (place, lsn)) in keys.into_iter().enumerate() {
            self.reported_bytes += CHANGE_BYTES + place.collection.len() + place.key.len();
            self.oldest_first.insert((position, place.clone()));
            self.changed.entry(place).or_default().insert(from, lsn);
        }

        if has_gap {
            // The client must start again if too few replicas are left that were followed without a gap,
            // because a change may be missing. Otherwise this replica is followed from its current position
            // on.
            if !self.leads_on(cx, &self.told) {
                return self.respond(Ok(Changes { rows: Vec::new(), cursor: None, horizon: Day::NONE }));
            }
            if !was_met {
                self.follow(cx, from);
            }
        }
        self.advance(cx)
    }

    /// Goes on when all replicas have responded. After the first report the others get `GATHER` to report
    /// theirs.
    fn advance(&mut self, cx: &mut OpContext<'_>) -> Step {
        let has_news = if self.seen.is_some() {
            !self.changed.is_empty()
        } else {
            let (told, needed) = self.quorum(cx).reach(|node| self.told.contains_key(node));
            told >= needed
        };
        if self.waiting.is_empty() {
            return if self.changed.is_empty() { self.finish() } else { self.read(cx) };
        }
        if has_news && self.stage == WatchStage::Waiting {
            self.stage = WatchStage::Gathering;
            cx.wake_at(cx.around.now.instant + GATHER);
        }
        Step::Pending
    }

    /// Reads the changed keys, a few at a time, and responds after the last one.
    fn read(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.stage = WatchStage::Reading;
        let owners = cx.around.readable_replicas(self.partition);
        let (replied, needed) = self.quorum(cx).reach(|node| owners.contains(node));
        if replied < needed {
            return self.respond(Err(RequestError::Unavailable { replied, needed }));
        }

        let rows_max = self.unconfirmed_keyspace().map_or(usize::MAX, |_| CONFIRMED_ROWS_MAX - READING_MAX);
        while self.reading.len() < READING_MAX && self.bytes < cx.response_bytes_max && self.rows.len() < rows_max {
            let Some((_, place)) = self.oldest_first.pop_first() else { break };
            let Some(mut reporters) = self.changed.remove(&place) else { continue };
            // If a replica cannot be reached any more, its mark must stay before the changes that it
            // reported.
            for (node, lsn) in reporters.extract_if(.., |node, _| !owners.contains(node)) {
                self.told.entry(node).and_modify(|seen| seen.stop_before(lsn));
            }
            // All replicas that reported the key must respond, because the others may not have the change yet.
            let mut tally = self.quorum(cx);
            tally.also(Tally::new(vec![(reporters.keys().copied().collect(), saturating_u8(reporters.len()))]));
            let reading = KeyRead { reporters, tally, shown: BTreeSet::new(), bytes_max: MEDIUM_BYTES };
            owners.iter().for_each(|node| reading.send_request(cx, *node, place.clone()));
            self.first.get_or_insert_with(|| place.clone());
            self.reading.insert(place, reading);
        }

        if !self.reading.is_empty() {
            return Step::Pending;
        }
        self.finish()
    }

    /// Takes the object that a replica shows for a key. When enough replicas have shown theirs, the key's row is
    /// complete.
    fn shown(&mut self, cx: &mut OpContext<'_>, from: NodeId, row: ShownRow) -> Step {
        let ShownRow { place, object, at } = row;
        let Some(reading) = self.reading.get_mut(&place) else { return Step::Pending };
        if reading.reporters.get(&from).is_some_and(|reported| at.lsn < *reported) {
            // This is the response to an earlier replica request, perhaps of another watch, and lacks the reported
            // change.
            reading.send_request(cx, from, place);
            return Step::Pending;
        }

        reading.tally.count_response(from);
        reading.shown.insert(object);
        let is_complete = reading.tally.verdict() == QuorumVerdict::Reached;
        if self.leave_out_if_too_large(cx, &place) {
            return self.read(cx);
        }
        if !is_complete {
            return Step::Pending;
        }

        let Some(KeyRead { shown, .. }) = self.reading.remove(&place) else { return Step::Pending };
        let Ok(row) = cx.shared_rows.merged(cx.around.context_keys, self.conflict, place, shown) else {
            // A replica has shown bytes that are no object.
            let (replied, needed) = self.quorum(cx).reach(|node| *node != from);
            return self.respond(Err(RequestError::Unavailable { replied, needed }));
        };
        self.bytes += row.key.len() + row.object.len();
        self.rows.push(row);
        self.read(cx)
    }

    /// Leaves a key and all that are not read yet to the next request, if the response has no capacity for its object.
    /// Returns whether it did.
    fn leave_out_if_too_large(&mut self, cx: &OpContext<'_>, place: &Place) -> bool {
        let is_too_large = self.reading.get(place).is_some_and(|reading| reading.large_bytes() > 0)
            && self.first.as_ref() != Some(place)
            && self.bytes + self.reading.values().map(KeyRead::large_bytes).sum::<usize>() > cx.response_bytes_max;
        if is_too_large {
            self.changed.extend(self.reading.remove_entry(place).map(|(place, reading)| (place, reading.reporters)));
            self.oldest_first.clear();
        }
        is_too_large
    }

    /// Responds with the rows read so far. The marks of the new cursor stay before all changes that were not
    /// read.
    fn finish(&mut self) -> Step {
        let unread = self.changed.values().chain(self.reading.values().map(|reading| &reading.reporters));
        for (node, lsn) in unread.flatten() {
            self.told.entry(*node).and_modify(|seen| seen.stop_before(*lsn));
        }
        let place_hash = cursor::place_hash(&self.place, self.whole_partition());
        let cursor = Some(cursor::encode(place_hash, std::mem::take(&mut self.told)));
        let rows = std::mem::take(&mut self.rows);
        self.respond(Ok(Changes { rows, cursor, horizon: self.horizon }))
    }

    fn respond(&mut self, result: Result<Changes, RequestError>) -> Step {
        self.stage = WatchStage::Responded;
        Step::Respond(result.map(ClientResponse::Changes))
    }
}

/// Time in which further replicas can report the same write before it is read. Guess: the spread of their
/// syncs.
const GATHER: Duration = Duration::from_millis(5);
/// Time reserved for the way of a replica's response to this node.
const RESPONSE_TRANSIT: Duration = Duration::from_millis(250);
/// Memory of a reported change without its names, if three replicas report it.
const CHANGE_BYTES: usize = 200;
/// Memory of one replica's marks in `seen` and `told`. A client can invent hundreds of replicas.
const MARK_BYTES: usize = 128;
/// Keys read at the same time.
const READING_MAX: usize = 8;
