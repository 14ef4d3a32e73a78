//! The second half of a poll: reads the reported keys, and responds.
//!
//! Shape: a few keys are each asked for by themselves. Many share one request to each replica, of
//! which only one sends the objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Row};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition, RequestId};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{NamedKeys, NamedObject, NamedObjects, ReplicaRequest};
use shoal_protocol::time::{Day, Instant};
use shoal_protocol::watch::{Changes, ShownRow};
use shoal_storage::invariants::Violation;

use super::{ChangePoll, PollKind, PollStage};
use crate::quorum::gather::GATHERED_COUNT_MIN;
use crate::quorum::tally::{QuorumVerdict, Tally};
use crate::quorum::watch::TRANSIT;
use crate::quorum::watch::cursor::WatchCursor;
use crate::quorum::watch::key_read::{KeyRead, SMALL_BYTES};
use crate::quorum::watch::shared::READ_WITHIN;
use crate::quorum::{CONFIRMED_ROWS_MAX, OpContext, Step};

#[derive(Debug, Default)]
pub(super) struct ChangeReading {
    /// The changed keys by their position in the reports. The oldest changes are read first, so
    /// that the marks advance even if the response has no capacity for all keys.
    oldest_first: BTreeSet<(usize, Place)>,
    /// Approximate memory of all reports.
    reported_bytes: usize,
    open: BTreeMap<Place, KeyRead>,
    /// The keys of each open request for several.
    named: BTreeMap<RequestId, Arc<[Place]>>,
    /// The first key that was read. The response has it whatever its size, so that a mark advances.
    first: Option<Place>,
    /// The time and the horizon of the first read.
    began: Option<(Instant, Day)>,
    rows: Vec<Row>,
    rows_bytes: usize,
}

impl ChangeReading {
    pub(super) fn queue(&mut self, position: usize, place: Place) {
        self.reported_bytes += CHANGE_BYTES + place.collection.len() + place.key.len();
        self.oldest_first.insert((position, place));
    }

    /// Continues without `node`. Fails if a key cannot be read any more.
    pub(super) fn lose(
        &mut self,
        cx: &mut OpContext<'_>,
        partition: Partition,
        node: NodeId,
    ) -> Step {
        for read in self.open.values_mut() {
            read.lose(cx, node);
            if read.tally.verdict() == QuorumVerdict::Impossible {
                return Step::Respond(Err(unavailable(cx, partition, &read.tally)));
            }
        }
        Step::Pending
    }

    /// Fails if reads have begun, and none has ended.
    pub(super) fn check_progress(
        &self,
        cx: &OpContext<'_>,
        partition: Partition,
    ) -> Result<(), RequestError> {
        let stuck = self.open.values().next().filter(|_| self.rows.is_empty());
        stuck.map_or(Ok(()), |read| Err(unavailable(cx, partition, &read.tally)))
    }

    /// Asks all replicas for the keys whose reads have just been opened.
    fn ask(&mut self, cx: &mut OpContext<'_>, owners: &[NodeId], places: Vec<Place>) {
        if places.len() < GATHERED_COUNT_MIN {
            for read in places.iter().filter_map(|place| self.open.get(place)) {
                for node in owners {
                    read.ask_first(cx, *node);
                }
            }
            return;
        }

        // A replica that has reported a change does not hang.
        let reporter = self.open.get(&places[0]).and_then(|read| read.reporters.keys().next());
        let own = owners.iter().find(|node| **node == cx.cluster.me);
        let source = own.or(reporter).or(owners.first()).copied();
        for place in &places {
            if let Some(read) = self.open.get_mut(place) {
                read.source = source;
            }
        }
        let places = Arc::<[Place]>::from(places);
        for &node in owners {
            let bytes_max =
                if Some(node) == source { SMALL_BYTES * places.len() as u32 } else { 0 };
            let request = NamedKeys::of(places[0].keyspace, places.iter(), bytes_max);
            self.named.insert(cx.next_request_id(), Arc::clone(&places));
            cx.send_request(node, ReplicaRequest::Named(Box::new(request)));
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.reported_bytes + self.rows_bytes + self.unmerged_bytes()
    }

    fn unmerged_bytes(&self) -> usize {
        self.open.values().map(KeyRead::held_bytes).sum()
    }
}

impl ChangePoll {
    pub(in crate::quorum::watch) fn unmerged_bytes(&self) -> usize {
        self.reading.unmerged_bytes()
    }

    pub(in crate::quorum::watch) fn check_invariants(&self) -> Result<(), Violation> {
        self.reading.open.values().try_for_each(|read| read.tally.check_invariants())
    }

    /// Begins further reads, and responds after the last one.
    pub(super) fn read(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.stage = PollStage::Reading;
        let owners = cx.cluster.readable_replicas(self.watched.partition);
        if let Err(error) = self.check_quorum(cx.cluster, |node| owners.contains(node)) {
            return Step::Respond(Err(error));
        }

        let rows_max =
            if self.watched.has_votes { CONFIRMED_ROWS_MAX - OPEN_MAX } else { usize::MAX };
        let ChangeReading { oldest_first, open, first, began, rows, rows_bytes, .. } =
            &mut self.reading;
        began.get_or_insert((cx.cluster.now.instant, cx.cluster.calendar.horizon));
        // Waiting until half of the reads have ended lets the next ones share their requests.
        let open_max = if open.len() <= OPEN_MAX / 2 { OPEN_MAX } else { 0 };
        let source = owners.contains(&cx.cluster.me).then_some(cx.cluster.me);
        let mut places = Vec::new();
        while open.len() < open_max && *rows_bytes < cx.response_bytes_max && rows.len() < rows_max
        {
            let Some((_, place)) = oldest_first.pop_first() else { break };
            let Some(mut reporters) = self.changed.remove(&place) else { continue };
            // If a replica cannot be reached any more, its mark must stay before the changes that
            // it reported.
            for (node, lsn) in reporters.extract_if(.., |node, _| !owners.contains(node)) {
                if let Some(seen) = self.reported.get_mut(&node) {
                    seen.stop_before(lsn);
                }
            }
            let tally = self.watched.quorum(cx.cluster, false);
            first.get_or_insert_with(|| place.clone());
            places.push(place.clone());
            open.insert(place.clone(), KeyRead::new(place, reporters, tally, source));
        }
        self.reading.ask(cx, &owners, places);

        if self.reading.open.is_empty() {
            return self.finish(cx);
        }
        cx.wake_at(cx.cluster.now.instant + 2 * TRANSIT);
        Step::Pending
    }

    /// Fetches objects from further replicas, because no read has ended lately. The deadline of a
    /// round is too far to wait for.
    pub(super) fn hedge(&mut self, cx: &mut OpContext<'_>) -> Step {
        if let Some(until) = cx.in_progress_until {
            cx.wake_at(until);
            return Step::Pending;
        }
        let now = cx.cluster.now.instant;
        if self.kind == PollKind::Round
            && self.reading.began.is_some_and(|(began, _)| began + READ_WITHIN <= now)
        {
            return self.expired(cx);
        }
        for read in self.reading.open.values_mut() {
            read.hedge(cx);
        }
        self.read(cx)
    }

    /// Takes what a replica shows for several keys. It is asked again for those that it has left
    /// out.
    pub(super) fn shown_named(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        id: RequestId,
        named: NamedObjects,
    ) -> Step {
        let Some(places) = self.reading.named.remove(&id) else { return Step::Pending };
        let mut objects = named.objects.into_iter();
        for place in places.iter() {
            let Some(NamedObject { digest, bytes, object }) = objects.next() else {
                if let Some(read) = self.reading.open.get(place) {
                    read.ask_first(cx, from);
                }
                continue;
            };
            let Place { collection, key, .. } = place.clone();
            let row = ShownRow { collection, key, object, digest, bytes, at: named.at };
            if let Err(error) = self.take_shown(cx, from, row) {
                return Step::Respond(Err(error));
            }
        }
        self.read(cx)
    }

    /// Takes what a replica shows for a key.
    pub(super) fn shown(&mut self, cx: &mut OpContext<'_>, from: NodeId, row: ShownRow) -> Step {
        match self.take_shown(cx, from, row) {
            Ok(true) => self.read(cx),
            Ok(false) => Step::Pending,
            Err(error) => Step::Respond(Err(error)),
        }
    }

    /// Returns whether the read of the key has ended. It has its row when enough replicas have
    /// shown theirs.
    fn take_shown(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        row: ShownRow,
    ) -> Result<bool, RequestError> {
        let place = self.watched.place_of(&row.collection, &row.key);
        let reading = &mut self.reading;
        let Some(mut read) = reading.open.remove(&place) else { return Ok(false) };
        let known = row
            .object
            .is_none()
            .then(|| cx.shared_polls.object(&self.watched, cx.account.tenant(), &place))
            .flatten();
        read.shown(cx, from, row, known);

        let coming_bytes: usize =
            reading.open.values().chain([&read]).map(|read| read.object_bytes).sum();
        if reading.rows_bytes + coming_bytes > cx.response_bytes_max
            && reading.first.as_ref() != Some(&place)
        {
            // This key and all that are not read yet are left to the next poll.
            self.changed.insert(place, read.reporters);
            reading.oldest_first.clear();
        } else if read.tally.verdict() != QuorumVerdict::Reached {
            read.fetch(cx);
            reading.open.insert(place, read);
            return Ok(false);
        } else if let Ok(row) = read.into_row(cx.cluster.context_keys, self.watched.conflict) {
            reading.rows_bytes += row.key.len() + row.object.len();
            reading.rows.push(row);
        } else {
            // A replica has shown bytes that are no object.
            let tally = self.watched.quorum(cx.cluster, false);
            return Err(unavailable(cx, self.watched.partition, &tally));
        }
        Ok(true)
    }

    /// Responds with the rows read so far. The new marks stay before all changes that were not
    /// read.
    pub(super) fn finish(&mut self, cx: &OpContext<'_>) -> Step {
        let ChangeReading { open, mut rows, began, .. } = std::mem::take(&mut self.reading);
        for (node, lsn) in
            self.changed.values().chain(open.values().map(|read| &read.reporters)).flatten()
        {
            if let Some(seen) = self.reported.get_mut(node) {
                seen.stop_before(*lsn);
            }
        }
        // A consistent key can have a row that holds only Paxos promises, which is no news. But if
        // tombstones were purged since the watch was last up to date, such a row may stand for a
        // delete that it has not seen.
        if self.watched.has_votes && self.horizon >= cx.cluster.calendar.horizon {
            rows.retain(|row| {
                !Object::decode_shared(&row.object).is_ok_and(|object| object.is_unwritten())
            });
        }

        let marks = std::mem::take(&mut self.reported);
        let cursor =
            WatchCursor { marks, receipt: None, horizon: self.horizon }.encode(self.watched.hash);
        let horizon = began.map_or(cx.cluster.calendar.horizon, |(_, horizon)| horizon);
        Step::Respond(Ok(ClientResponse::Changes(Changes {
            rows,
            cursor: Some(cursor),
            horizon,
            has_more: false,
        })))
    }
}

fn unavailable(cx: &OpContext<'_>, partition: Partition, tally: &Tally) -> RequestError {
    cx.cluster.unavailable(partition, tally, |node| tally.counted().contains(node))
}

/// Memory of a reported change without its names, if three replicas report it.
const CHANGE_BYTES: usize = 200;
/// Keys read at the same time.
const OPEN_MAX: usize = 64;
