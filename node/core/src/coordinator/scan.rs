//! One page of a scan: the sorted rows of R replicas, merged key by key.
//!
//! Shape: each replica that is read has a `Feed`. A row is merged only when a quorum of feeds has shown
//! its next row or its end. Otherwise a feed could still bring an earlier one (docs/design/requests.md#scans).
//! If a replica is slow, one more is read, and the page goes on with those that respond first.
//! Tombstones and expired rows are merged but not returned. A replica that showed less than the merged object
//! is sent what it lacks. A page ends after `limit` returned rows, `EXAMINED_ROWS_MAX` examined rows,
//! or merges of `MERGED_WEIGHT_MAX`. It also ends before a further row that would take it beyond `response_bytes_max`.
//! Invariants: each row of a `complete` page is as fresh as a read of its key, but the page is not a snapshot; the
//! cursor skips a row only in a page that is not `complete`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::{COLLECTION_BYTES_MAX, KEY_BYTES_MAX, Place};
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{self, ClientResponse, KeyspaceLayout, Page, Row, SCAN_LIMIT_MAX, ScanScope};
use shoal_protocol::codec;
use shoal_protocol::conditional::Standing;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId, PARTITIONS_COUNT, Partition};
use shoal_protocol::object::{Conflict, Object};
use shoal_protocol::peer::{ApplyCause, PeerResponse, PeerScan, Refusal, ReplicaRequest};
use shoal_protocol::time::{Day, Instant};

use super::confirming::CONFIRMED_ROWS_MAX;
use super::quorum::Tally;
use super::{ClusterView, OpContext, Step, VIEW_RETRY, backup, validate};

/// The collection and the key of a row.
type ScanPosition = (Bytes, Bytes);

/// One page of a scan in flight.
#[derive(Debug)]
pub(crate) struct ScanPages {
    scan: client::Scan,
    partition: Partition,
    conflict: Conflict,
    /// The replicas of each layout, and how many of them must be read.
    pub(super) tally: Tally,
    candidates: Vec<NodeId>,
    feeds: BTreeMap<NodeId, Feed>,
    /// Replicas that were too slow. They are no candidates until their responses, for an earlier position, have
    /// arrived.
    passed_over: Vec<NodeId>,
    /// When to read one more replica, unless the open requests are served before.
    hedge_at: Option<Instant>,
    /// The last examined row; the page continues after it.
    position: Option<ScanPosition>,
    rows: Vec<Row>,
    bytes: usize,
    examined: usize,
    examined_bytes: usize,
    /// The weight of the objects that were merged because they differed between replicas.
    merged_weight: usize,
    /// Whether a quorum was read for every row. With too few replicas, the scan goes on with those that are left.
    complete: bool,
    left_out: Option<ScanPosition>,
    /// The horizon at which the rows of the feeds were read.
    horizon: Day,
    pub(super) is_pinned: bool,
    responded: bool,
}

/// The rows that one replica has sent and that are not merged yet. This is not the change feed of a store.
#[derive(Debug, Default)]
struct Feed {
    /// Collection, key and canonical bytes of each object. An object that is too large for a page has no bytes.
    rows: VecDeque<(Bytes, Bytes, Bytes)>,
    finished: bool,
    waiting: bool,
    /// Whether the replica has refused because of a differing view, and must be asked again.
    is_behind: bool,
}

impl Feed {
    /// Returns whether the feed has shown its next row, or its end.
    fn is_ready(&self) -> bool {
        !self.rows.is_empty() || self.finished
    }
}

impl ScanPages {
    pub(crate) fn new(around: ClusterView<'_>, mut scan: client::Scan) -> Result<Self, RequestError> {
        let bad = |reason: &str| Err(RequestError::BadRequest { reason: reason.into() });
        let info = validate::keyspace(around, scan.keyspace)?;
        if scan.limit == 0 {
            return bad("the limit of a scan is at least 1");
        }
        if scan.limit > SCAN_LIMIT_MAX {
            return Err(RequestError::Limit {
                limit: "scan".into(),
                actual: u64::from(scan.limit),
                max: u64::from(SCAN_LIMIT_MAX),
            });
        }

        if info.spec.is_consistent() {
            validate::no_replies(scan.r)?;
            scan.limit = scan.limit.min(CONFIRMED_ROWS_MAX as u32);
        }

        let partition = match &scan.scope {
            ScanScope::Collection(_) if info.spec.layout == KeyspaceLayout::Key => {
                return bad("a keyspace with layout key has no collections to scan");
            }
            ScanScope::Collection(collection) if collection.is_empty() => return bad("the collection is empty"),
            ScanScope::Collection(collection) => {
                validate::names(collection, &scan.prefix)?;
                Place { keyspace: info.id, collection: collection.clone(), key: Bytes::new() }
                    .partition(info.spec.class)
            }
            ScanScope::Partition(index) if *index >= PARTITIONS_COUNT => return bad("no such partition"),
            ScanScope::Partition(index) => Partition { class: info.spec.class, index: *index },
        };
        validate::names(&[], &scan.prefix)?;

        if scan.cursor.as_ref().is_some_and(|cursor| cursor.len() > CURSOR_BYTES_MAX) {
            return bad("the cursor is too long");
        }
        let position = scan.cursor.as_ref().map(|cursor| codec::decode::<ScanPosition>(cursor)).transpose();
        let position = match (position.as_ref(), &scan.scope) {
            (Err(_), _) => return bad("the cursor is damaged"),
            (Ok(Some((collection, key))), _) if validate::names(collection, key).is_err() => {
                return bad("the cursor is damaged");
            }
            (Ok(Some((other, _))), ScanScope::Collection(collection)) if *other != *collection => {
                return bad("the cursor belongs to another collection");
            }
            (Ok(position), ScanScope::Collection(_) | ScanScope::Partition(_)) => position.clone(),
        };

        let (tally, _) = validate::quorum(around.rings, partition, scan.r, |numbers| numbers.r)?;
        let mut candidates = around.rings.owners(partition);
        candidates.retain(|node| !around.is_catching_up(*node));
        around.sort_by_preference(&mut candidates);

        Ok(Self {
            partition,
            conflict: info.spec.conflict,
            tally,
            candidates,
            feeds: BTreeMap::new(),
            passed_over: Vec::new(),
            hedge_at: None,
            position,
            rows: Vec::new(),
            bytes: 0,
            examined: 0,
            examined_bytes: 0,
            merged_weight: 0,
            complete: true,
            left_out: None,
            horizon: around.calendar.horizon,
            is_pinned: false,
            responded: false,
            scan,
        })
    }

    /// Makes this a scan of a backup, which needs these replicas in addition to its quorum.
    pub(crate) fn pin(mut self, around: ClusterView<'_>, pinned: &[NodeId]) -> Result<Self, RequestError> {
        self.tally.also(backup::all_of(around, self.partition, pinned)?);
        Ok(Self { is_pinned: true, ..self })
    }

    /// Adds the quorums of newly active layouts, and their replicas as candidates. After a new horizon, rows that are
    /// not merged yet are read again.
    pub(crate) fn view_changed(&mut self, cx: &OpContext<'_>) {
        if self.responded {
            return;
        }
        if std::mem::replace(&mut self.horizon, cx.around.calendar.horizon) != self.horizon {
            for feed in self.feeds.values_mut() {
                (feed.rows, feed.finished) = (VecDeque::new(), false);
            }
        }
        if let Ok((tally, _)) = validate::quorum(cx.around.rings, self.partition, self.scan.r, |numbers| numbers.r) {
            self.tally.also(tally);
        }
        let owners = cx.around.rings.owners(self.partition);
        let is_new = |node: &NodeId| {
            !self.candidates.contains(node) && !self.feeds.contains_key(node) && !self.passed_over.contains(node)
        };
        let new: Vec<NodeId> =
            owners.into_iter().filter(|node| is_new(node) && !cx.around.is_catching_up(*node)).collect();
        self.candidates.extend(new);
    }

    pub(crate) fn on_response(&mut self, cx: &mut OpContext<'_>, from: NodeId, mut response: PeerResponse) -> Step {
        if let PeerResponse::TooLarge { collection, key, .. } = response {
            response = PeerResponse::Rows { rows: vec![(collection, key, Bytes::new())], finished: false };
        }
        if let PeerResponse::Rows { rows, finished } = response {
            let Some(feed) = self.feeds.get_mut(&from) else {
                self.candidates.extend(self.passed_over.extract_if(.., |node| *node == from));
                return Step::Pending;
            };
            feed.waiting = false;
            feed.finished = finished;
            feed.rows.extend(rows);
            return self.advance(cx);
        }
        match self.feeds.get_mut(&from) {
            Some(feed) if response == PeerResponse::Refused(Refusal::UnknownView) => {
                feed.is_behind = true;
                cx.exchange_metadata(from);
                cx.wake_at(cx.around.now.instant + VIEW_RETRY);
                Step::Pending
            }
            Some(_) | None => self.lost(cx, from),
        }
    }

    /// Repeats the requests that were refused because of a differing view, and reads one more replica if one is slow.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        for feed in self.feeds.values_mut().filter(|feed| feed.is_behind) {
            (feed.is_behind, feed.waiting) = (false, false);
        }
        self.feeds.retain(|node, feed| feed.waiting || cx.around.alive.contains(node));
        let is_slow = self.hedge_at.take_if(|at| *at <= cx.around.now.instant).is_some();
        if is_slow && let Some(node) = self.next_candidate(cx, |feed| !feed.waiting) {
            self.feeds.insert(node, Feed::default());
        }
        self.hedge_at.into_iter().for_each(|at| cx.wake_at(at));
        self.advance(cx)
    }

    /// Continues without `node`: another replica is read from the current position on.
    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.feeds.remove(&node);
        self.advance(cx)
    }

    /// Responds with `unavailable` at the deadline.
    pub(crate) fn expired(&mut self, _cx: &mut OpContext<'_>) -> Step {
        if self.responded { Step::Pending } else { self.unavailable() }
    }

    /// Returns the size of the objects that wait in the feeds.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.feeds.values().flat_map(|feed| &feed.rows).map(|(_, _, object)| object.len()).sum()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.responded
    }

    /// Merges rows as far as all feeds reach, and asks for more rows where a feed is empty.
    pub(crate) fn advance(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.responded {
            return Step::Pending;
        }
        while self.is_short(|_| true) {
            let Some(node) = self.next_candidate(cx, |_| true) else {
                if self.feeds.is_empty() {
                    return self.unavailable();
                }
                self.complete = false;
                break;
            };
            self.feeds.insert(node, Feed::default());
        }
        loop {
            if self.is_full(cx.response_bytes_max) {
                return self.finish(self.position.clone());
            }
            let empty: Vec<NodeId> = self.feeds.iter().filter(|(_, feed)| !feed.is_ready()).map(|(n, _)| *n).collect();
            if !empty.is_empty() && self.is_short(Feed::is_ready) {
                self.send_request(cx, &empty);
                return Step::Pending;
            }
            empty.into_iter().for_each(|node| self.pass_over(node));
            let Some(next) = self.smallest_head() else { return self.finish(None) };
            if self.is_too_large(&next) {
                return self.leave_out(next);
            }
            if !self.rows.is_empty() && self.bytes + self.shown_bytes(&next) > cx.response_bytes_max {
                return self.finish(self.position.clone());
            }
            self.take(cx, next);
        }
    }

    /// Stops reading a replica that has no rows ready, because the others are a quorum.
    fn pass_over(&mut self, node: NodeId) {
        if self.feeds.remove(&node).is_some_and(|feed| feed.waiting && !feed.is_behind) {
            self.passed_over.push(node);
        } else {
            self.candidates.push(node);
        }
    }

    /// Returns the objects that the feeds have for the row at `next`.
    fn objects_at(&self, next: &ScanPosition) -> impl Iterator<Item = &Bytes> {
        let heads = self.feeds.values().filter_map(|feed| feed.rows.front());
        heads.filter(move |(collection, key, _)| (collection, key) == (&next.0, &next.1)).map(|(_, _, object)| object)
    }

    fn is_too_large(&self, next: &ScanPosition) -> bool {
        self.objects_at(next).any(Bytes::is_empty)
    }

    /// Returns about how many bytes the object at `next` adds to the page.
    fn shown_bytes(&self, next: &ScanPosition) -> usize {
        self.objects_at(next).map(Bytes::len).max().filter(|_| self.scan.values).unwrap_or(0)
    }

    /// Ends the page behind a row that is too large for it, so that the rows after it can still be read.
    fn leave_out(&mut self, row: ScanPosition) -> Step {
        if row.1.starts_with(&self.scan.prefix) && std::mem::take(&mut self.complete) {
            self.left_out = Some(row.clone());
        }
        self.finish(Some(row))
    }

    fn is_full(&self, bytes_max: usize) -> bool {
        self.rows.len() >= self.scan.limit as usize
            || self.examined >= EXAMINED_ROWS_MAX
            || self.bytes >= bytes_max
            || self.examined_bytes >= EXAMINED_PAGES_MAX * bytes_max
            || self.merged_weight >= MERGED_WEIGHT_MAX
    }

    /// Returns whether some layout needs more feeds for its quorum than those that count.
    fn is_short(&self, counts: fn(&Feed) -> bool) -> bool {
        let (feeds, needed) = self.tally.reach(|node| self.feeds.get(node).is_some_and(counts));
        feeds < needed
    }

    fn next_candidate(&mut self, cx: &OpContext<'_>, counts: fn(&Feed) -> bool) -> Option<NodeId> {
        let helps = |node: &NodeId| {
            let is_coming = |coming: &NodeId| self.feeds.get(coming).is_some_and(counts);
            cx.around.alive.contains(node) && self.tally.lacks(*node, is_coming)
        };
        let next = self.candidates.iter().position(helps)?;
        Some(self.candidates.remove(next))
    }

    fn send_request(&mut self, cx: &mut OpContext<'_>, nodes: &[NodeId]) {
        // If many rows were deleted, ask for more rows at once, so that a small page does not take many
        // replica requests.
        let deleted = self.examined - self.rows.len();
        let left = (self.scan.limit as usize - self.rows.len()).max(2 * deleted);
        for node in nodes {
            let Some(feed) = self.feeds.get_mut(node) else { continue };
            if feed.waiting {
                continue;
            }
            feed.waiting = true;
            cx.wake_at(*self.hedge_at.insert(cx.around.now.instant + HEDGE_DELAY));

            // In a collection the prefix selects a range. In a partition it is a filter, with which a replica could
            // pass over any number of rows for one response. So the coordinator applies that filter.
            let (collection, prefix) = match &self.scan.scope {
                ScanScope::Collection(collection) => (Some(collection.clone()), self.scan.prefix.clone()),
                ScanScope::Partition(_) => (None, Bytes::new()),
            };
            cx.send_request(
                *node,
                ReplicaRequest::Scan(PeerScan {
                    partition: self.partition,
                    keyspace: self.scan.keyspace,
                    collection,
                    prefix,
                    after: self.position.clone(),
                    reverse: self.scan.reverse,
                    keys_only: false,
                    rows_max: u32::try_from(left.min(FEED_ROWS_MAX)).unwrap_or(u32::MAX),
                    bytes_max: u32::try_from(cx.response_bytes_max / 2).unwrap_or(u32::MAX),
                }),
            );
        }
    }

    fn smallest_head(&self) -> Option<ScanPosition> {
        let heads = self.feeds.values().filter_map(|feed| feed.rows.front().map(|(c, k, _)| (c.clone(), k.clone())));
        if self.scan.reverse { heads.max() } else { heads.min() }
    }

    /// Merges the row at `next` from all feeds that contain it, and adds it to the page if it is live.
    fn take(&mut self, cx: &mut OpContext<'_>, next: ScanPosition) {
        let mut shown: Vec<(NodeId, Option<Bytes>)> = Vec::with_capacity(self.feeds.len());
        for (node, feed) in &mut self.feeds {
            let has_it = feed.rows.front().is_some_and(|(c, k, _)| (c, k) == (&next.0, &next.1));
            let object = if has_it { feed.rows.pop_front().map(|(_, _, object)| object) } else { None };
            shown.push((*node, object));
        }
        // Equal objects have equal bytes, so most rows need no merge.
        let first = shown.first().and_then(|(_, object)| object.clone());
        let is_same = shown.iter().all(|(_, object)| *object == first);
        let object = first.filter(|_| is_same).unwrap_or_else(|| self.merge(cx, &next, &shown));

        self.examined += 1;
        self.examined_bytes += next.0.len() + next.1.len() + object.len();
        self.position = Some(next.clone());

        if !next.1.starts_with(&self.scan.prefix) {
            return;
        }

        // A row that cannot be decoded counts as missing.
        if Object::is_absent_in(&object, self.conflict, cx.around.now.wall).unwrap_or(true)
            && !self.may_revive(&object, is_same)
        {
            cx.noted.deleted_rows += 1;
            return;
        }
        cx.noted.live_rows += 1;

        let (collection, key) = next;
        let (object, context) = if self.scan.values {
            let place = Place { keyspace: self.scan.keyspace, collection: collection.clone(), key: key.clone() };
            let context = EncodedContext::seal_of(cx.around.context_keys, &place, &object).ok();
            (object, context)
        } else {
            (Bytes::new(), None)
        };
        self.bytes += collection.len() + key.len() + object.len();
        self.rows.push(Row { collection, key, object, context });
    }

    /// Returns whether an absent row of a consistent keyspace must be confirmed, because its deletion may not be accepted.
    fn may_revive(&self, object: &Bytes, is_same: bool) -> bool {
        let is_vote = || Object::context_in(object).is_ok_and(|context| Standing::of(&context).is_vote());
        self.conflict == Conflict::Refuse && !(is_same && is_vote())
    }

    pub(super) fn unconfirmed_keyspace(&self) -> Option<KeyspaceId> {
        (self.conflict == Conflict::Refuse).then_some(self.scan.keyspace)
    }

    /// Merges the objects of a row that differ between replicas, and sends each replica what it lacks. An
    /// object that cannot be decoded counts as missing.
    fn merge(&mut self, cx: &mut OpContext<'_>, position: &ScanPosition, shown: &[(NodeId, Option<Bytes>)]) -> Bytes {
        let decoded = |bytes: &Option<Bytes>| {
            bytes.as_ref().and_then(|bytes| Object::decode_shared(bytes).ok()).unwrap_or_default()
        };
        let shown: Vec<(NodeId, Object)> = shown.iter().map(|(node, object)| (*node, decoded(object))).collect();
        let mut merged = Object::default();
        for (_, object) in &shown {
            merged.merge_into(object);
            self.merged_weight += object.weight();
        }
        if self.conflict.is_lww() {
            merged.prune_lww();
        }
        self.repair(cx, position, &merged, &shown);
        merged.encode()
    }

    fn repair(&self, cx: &mut OpContext<'_>, position: &ScanPosition, merged: &Object, shown: &[(NodeId, Object)]) {
        let (collection, key) = position;
        let place = Place { keyspace: self.scan.keyspace, collection: collection.clone(), key: key.clone() };
        for (node, object) in
            shown.iter().filter(|(_, held)| held != merged && !merged.is_purged_by(held, place.keyspace, self.horizon))
        {
            let place = place.clone();
            let delta = merged.delta_for(object).encode();
            cx.notify(*node, ReplicaRequest::Apply { place, delta, cause: ApplyCause::ReadRepair });
        }
    }

    fn finish(&mut self, position: Option<ScanPosition>) -> Step {
        self.responded = true;
        Step::Respond(Ok(ClientResponse::Page(Page {
            rows: std::mem::take(&mut self.rows),
            cursor: position.map(|position| codec::encode(&position).freeze()),
            complete: self.complete,
            left_out: self.left_out.take(),
            horizon: if self.complete { self.horizon } else { Day::NONE },
        })))
    }

    fn unavailable(&mut self) -> Step {
        self.responded = true;
        let has_responded = |node: &NodeId| self.feeds.get(node).is_some_and(|feed| !feed.waiting);
        let (replied, needed) = self.tally.reach(has_responded);
        Step::Respond(Err(RequestError::Unavailable { replied, needed }))
    }
}

/// Largest cursor that is decoded: the longest names, and space for their lengths.
const CURSOR_BYTES_MAX: usize = COLLECTION_BYTES_MAX + KEY_BYTES_MAX + 16;
/// Rows examined for one page. Without this limit a page could spend all its time on deleted rows.
const EXAMINED_ROWS_MAX: usize = 20_000;
/// Bytes examined for one page, in full pages. This limits a scan for keys, which returns no objects.
const EXAMINED_PAGES_MAX: usize = 2;
/// Weight of the objects that are decoded and merged for one page. A small row of nested maps can weigh a hundred times
/// its bytes, and the event loop merges a page without yielding.
const MERGED_WEIGHT_MAX: usize = 4 << 20;
/// Rows requested from a replica at a time.
const FEED_ROWS_MAX: usize = 2_000;
/// Time after which a scan reads one more replica. Guess: a busy disk reads a page in less.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
