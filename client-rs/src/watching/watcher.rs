//! Runs a watch of a key, a collection, a subtree or a keyspace, for the native client and for
//! HTTP. A `WatchSender` performs the requests.
//!
//! A *part* is one partition of a subtree or keyspace, or the whole watch of a key or a collection.
//! Each part has at most one request in flight. First all parts take their cursors. Then
//! `LISTING_MAX` at a time list their content, and follow their changes afterwards; `CaughtUp`
//! comes after the last listing. Parts that are not listed yet fetch their changes now and then, so
//! that their cursors do not grow old. If one part has lost changes, all start again, because the
//! reader of `Restarted` cannot know which keys belong to that part.
//! A failed request is repeated, and its error is reported once it has lasted as long as the sender
//! allows.
//! Invariants: a position never passes an event that was not returned. No row is returned before
//! all parts have cursors: a reader can be ahead of its stored position, and must still hear that
//! such a row was deleted. Source: docs/design/requests.md#watches.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{ClientResponse, DataRequest, ScanScope};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::watch::without_receipt;
use tokio::time::Instant;

use super::part::{HandledChanges, PartPosition, row_name, skip_changes, skip_listed};
use super::position::WatchPosition;
use super::{Stage, WatchEvent, Watching};
use crate::error::Error;

/// Start of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchFrom {
    /// Report only changes from now on.
    Now,
    /// First report the current content, then `CaughtUp`, then changes.
    Current,
    /// Continue an earlier watch. It begins with `Restarted` if the position is too old. The
    /// position of a former keyspace with this name fails with `keyspace_gone`; over HTTP and in
    /// `shoal watch`, it restarts, too.
    Position(WatchPosition),
}

/// A watch with its requests in flight.
pub struct Watcher<S: WatchSender> {
    sender: S,
    /// The watched keyspace. The position can be of a former one.
    keyspace: KeyspaceId,
    position: WatchPosition,
    must_restart: bool,
    in_flight: FuturesUnordered<BoxFuture<'static, PartResponse<S::Error>>>,
    /// The parts without a request in flight. Each has the time from which it fetches its changes
    /// if it cannot be listed.
    idle: BTreeMap<u16, Instant>,
    /// The parts whose request in flight is for a cursor or a page.
    preparing: BTreeSet<u16>,
    /// The parts whose last request has failed.
    failing: BTreeMap<u16, FailedRequests>,
    /// The cursors of the listed parts, with their *receipts*: the part of a cursor that tells the
    /// node which states it need not send again. The stored position has none, because its reader
    /// may have seen later states than the position says.
    receipts: BTreeMap<u16, Bytes>,
    began: Instant,
}

/// The events of one response.
#[derive(Debug, Default)]
pub struct EventPage {
    /// The position of the part before these events, if they are of one part.
    pub before: Option<PartPosition>,
    /// The events. Each row has the position of its part after it. The position after any other
    /// event is that of the watcher.
    pub events: Vec<(WatchEvent, Option<PartPosition>)>,
}

/// Performs the requests of a `Watcher`.
pub trait WatchSender {
    /// The error of a request.
    type Error: Send + 'static;

    /// Sends a request to any node; after a pause if it has failed before.
    fn send(&self, request: PartRequest)
    -> BoxFuture<'static, Result<ClientResponse, Self::Error>>;

    /// Returns how long requests may fail before this error is reported.
    fn patience(&self, error: &Self::Error) -> Duration;

    /// Converts the error for a response that cannot be used.
    fn error_of(error: RequestError) -> Self::Error;
}

/// The next request of one part.
#[derive(Debug)]
pub struct PartRequest {
    /// The partition, if a subtree or a keyspace is watched.
    pub partition: Option<u16>,
    /// The request.
    pub request: DataRequest,
    /// Its deadline, if it waits for changes.
    pub wait: Option<Duration>,
    /// How often it has failed in a row.
    pub failures_count: u32,
}

struct PartResponse<E> {
    part: u16,
    /// The state that has made the request.
    watching: Watching,
    result: Result<ClientResponse, E>,
}

struct FailedRequests {
    count: u32,
    /// The first failure, or the last report of one.
    since: Instant,
}

impl<S: WatchSender> Watcher<S> {
    /// Watches `place` in the keyspace `name`. With `below`, that is the subtree of its collection,
    /// or without one the whole keyspace.
    ///
    /// # Errors
    /// `config`: the position belongs to another watch.
    pub fn new(
        sender: S,
        name: KeyspaceName,
        place: Place,
        below: bool,
        from: WatchFrom,
    ) -> Result<Self, Error> {
        let keyspace = place.keyspace;
        let mut position = WatchPosition::new(name, place, below, from != WatchFrom::Now);
        let mut must_restart = false;
        if let WatchFrom::Position(stored) = from {
            if !stored.has_address_of(&position) {
                return Err(Error::Config {
                    reason: "the position belongs to another watch; start this one without it"
                        .into(),
                });
            }
            must_restart =
                stored.place.keyspace != keyspace || stored.stages.iter().any(lacks_cursor);
            position = stored;
        }
        let idle = all_idle(&position);
        let began = Instant::now();
        let (in_flight, preparing, failing, receipts) = Default::default();
        Ok(Self {
            sender,
            keyspace,
            idle,
            position,
            must_restart,
            in_flight,
            preparing,
            failing,
            receipts,
            began,
        })
    }

    /// Returns the position after the events that were returned.
    #[must_use]
    pub const fn position(&self) -> &WatchPosition {
        &self.position
    }

    /// Returns whether a part has left this position.
    #[must_use]
    pub fn has_moved_from(&self, earlier: &PartPosition) -> bool {
        self.position.part(earlier.part) != *earlier
    }

    /// Takes the cursors of a new watch, so that it has every later change.
    ///
    /// # Errors
    /// As for `poll_events`.
    pub async fn begin(&mut self) -> Result<(), S::Error> {
        while !self.must_restart && self.position.stages.iter().any(lacks_cursor) {
            // The response to a request for a cursor has no events.
            poll_fn(|cx| self.poll_events(cx)).await?;
        }
        Ok(())
    }

    /// Polls for the events of the next response; there may be none. The watch can be polled again
    /// after an error.
    pub fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Result<EventPage, S::Error>> {
        if std::mem::take(&mut self.must_restart) {
            return Poll::Ready(Ok(self.restart()));
        }
        self.send_due();
        let response = ready!(self.in_flight.poll_next_unpin(cx))
            .expect("at least one request stays in flight");
        Poll::Ready(self.on_response(response))
    }

    fn send_due(&mut self) {
        let now = Instant::now();
        // While any part lacks its cursor, only such parts send requests.
        let is_beginning = self.position.stages.iter().any(lacks_cursor);
        let preparing_max = if is_beginning { BEGINNING_MAX } else { LISTING_MAX };
        for (part, refresh_at) in std::mem::take(&mut self.idle) {
            let stage = self.position.stages[usize::from(part)].clone();
            let is_due = lacks_cursor(&stage) == is_beginning;
            // A listed part waits for changes. Any other gets its cursor or its next page, if not
            // too many do that already. A part that must wait for its listing keeps its cursor
            // fresh.
            if is_due && is_listed(&stage) {
                let stage = self
                    .receipts
                    .get(&part)
                    .cloned()
                    .map_or(stage, |cursor| Stage::Following { cursor });
                self.send(part, stage, Some((now - self.began).clamp(WAIT, 4 * WAIT)));
            } else if is_due && self.preparing.len() < preparing_max {
                self.preparing.insert(part);
                self.send(part, stage, None);
            } else if let (true, Stage::Listing { cursor, .. }) =
                (is_due && refresh_at <= now, stage)
            {
                self.send(part, Stage::Following { cursor }, Some(REFRESH_WAIT));
            } else {
                self.idle.insert(part, refresh_at);
            }
        }
    }

    fn send(&mut self, part: u16, stage: Stage, wait: Option<Duration>) {
        let watching = Watching { place: self.position.place.clone(), stage };
        let mut request = watching.request();
        let partition = (self.position.stages.len() > 1).then_some(part);
        if let DataRequest::Watch(watch) = &mut request {
            watch.partition = partition;
        } else if let (DataRequest::Scan(scan), Some(index)) = (&mut request, partition) {
            let root = Some(watching.place.collection.clone()).filter(|root| !root.is_empty());
            scan.scope = ScanScope::in_partition(root, index);
        }
        let failures_count = self.failing.get(&part).map_or(0, |failed| failed.count);
        let result = self.sender.send(PartRequest { partition, request, wait, failures_count });
        self.in_flight
            .push(Box::pin(async move { PartResponse { part, watching, result: result.await } }));
    }

    fn on_response(&mut self, response: PartResponse<S::Error>) -> Result<EventPage, S::Error> {
        let PartResponse { part, mut watching, result } = response;
        let was_preparing = self.preparing.remove(&part);
        self.idle.insert(part, Instant::now());
        let reason = "a page of the content is incomplete: a row is too large";
        let incomplete = || S::error_of(RequestError::NotServing { reason: reason.into() });
        let events = match result
            .and_then(|response| watching.on_response(response).ok_or_else(incomplete))
        {
            Ok(events) if events.last() == Some(&WatchEvent::Restarted) => {
                return Ok(self.restart());
            }
            Ok(events) => events,
            Err(error) => return self.on_error(part, error).map(|()| EventPage::default()),
        };

        self.failing.remove(&part);
        if events.is_empty() {
            self.idle.insert(part, Instant::now() + REFRESH_EVERY);
        }
        let before = self.position.part(part);
        let events = if was_preparing {
            self.take_content(&before, watching.stage, events)
        } else {
            self.take_changes(&before, &watching.stage, events)
        };
        Ok(EventPage { before: Some(before), events })
    }

    /// Moves a part to the stage `next`, after its cursor or a page of its content.
    fn take_content(
        &mut self,
        before: &PartPosition,
        next: Stage,
        mut events: Vec<WatchEvent>,
    ) -> Vec<(WatchEvent, Option<PartPosition>)> {
        let mut after = PartPosition { stage: next, ..before.clone() };
        if let Some(last) = after.handled.listed.take() {
            skip_listed(&mut events, &last);
        }
        self.position.set(after.clone());

        let ends_listing = events.pop_if(|event| *event == WatchEvent::CaughtUp).is_some();
        let has_caught_up = ends_listing && self.position.stages.iter().all(is_listed);
        let mut placed = Vec::with_capacity(events.len() + 1);
        for event in events {
            let mut within = before.clone();
            within.handled.listed = row_name(&event);
            placed.push((event, Some(within)));
        }

        // A reader that stops between the last row and `CaughtUp` must still get that event.
        if has_caught_up {
            placed.push((WatchEvent::CaughtUp, None));
        } else if let Some((_, position)) = placed.last_mut() {
            *position = Some(after);
        }
        placed
    }

    /// Moves the cursor of a part to that of the stage `next`, after a response with changes.
    fn take_changes(
        &mut self,
        before: &PartPosition,
        next: &Stage,
        mut events: Vec<WatchEvent>,
    ) -> Vec<(WatchEvent, Option<PartPosition>)> {
        let received = next.cursor().cloned().unwrap_or_default();
        let mut newer = without_receipt(&received);
        let mut after = before.clone();
        if let Some(handled) = after.handled.changes.take() {
            // The receipt is dropped, because it stands for the rows that are left out, too.
            newer = skip_changes(&mut events, newer, &handled);
        } else if is_listed(&before.stage) {
            self.receipts.insert(before.part, received);
        }
        if let Stage::Listing { cursor, .. } | Stage::Following { cursor } = &mut after.stage {
            cursor.clone_from(&newer);
        }
        self.position.set(after.clone());

        // In the order of their names, one name says which rows were handled.
        events.sort_by_cached_key(row_name);
        let mut placed = Vec::with_capacity(events.len());
        for event in events {
            let mut within = before.clone();
            within.handled.changes =
                row_name(&event).map(|last| HandledChanges { until: newer.clone(), last });
            placed.push((event, Some(within)));
        }
        if let Some((_, position)) = placed.last_mut() {
            *position = Some(after);
        }
        placed
    }

    /// Returns the error if it has lasted too long. One report stands for all parts that fail.
    fn on_error(&mut self, part: u16, error: S::Error) -> Result<(), S::Error> {
        let now = Instant::now();
        let failed = self.failing.entry(part).or_insert(FailedRequests { count: 0, since: now });
        failed.count = failed.count.saturating_add(1);
        if now - failed.since < self.sender.patience(&error) {
            return Ok(());
        }
        for failed in self.failing.values_mut() {
            failed.since = now;
        }
        Err(error)
    }

    fn restart(&mut self) -> EventPage {
        self.position.handled.clear();
        self.position.place.keyspace = self.keyspace;
        self.position.stages.fill(Stage::Beginning { wants_rows: true });
        (self.in_flight, self.preparing, self.failing, self.receipts) = Default::default();
        self.idle = all_idle(&self.position);
        EventPage { before: None, events: vec![(WatchEvent::Restarted, None)] }
    }
}

fn all_idle(position: &WatchPosition) -> BTreeMap<u16, Instant> {
    (0..).zip(std::iter::repeat_n(Instant::now() + REFRESH_EVERY, position.stages.len())).collect()
}

const fn lacks_cursor(stage: &Stage) -> bool {
    matches!(stage, Stage::Beginning { .. })
}

const fn is_listed(stage: &Stage) -> bool {
    !matches!(stage, Stage::Beginning { .. } | Stage::Listing { .. })
}

/// Time without an event after which a reader hears that its position has moved. A position grows
/// old through the writes to other keys.
pub const PROGRESS_EVERY: Duration = Duration::from_secs(15);
/// Parts that take their cursors at the same time.
const BEGINNING_MAX: usize = 32;
/// Parts that list their content at the same time. Each page reserves memory at a node.
const LISTING_MAX: usize = 4;
/// How long a node waits for a change before it responds that there was none. A watch that is
/// dropped counts at its node until then, so only one that has lasted waits up to four times as
/// long.
const WAIT: Duration = Duration::from_secs(15);
/// How often a quiet part that is not listed yet fetches its changes. A cursor of an expiring
/// keyspace lasts half a minute.
const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// The deadline of such a request. The part cannot be listed meanwhile.
const REFRESH_WAIT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::task::Waker;

    use shoal_protocol::client::{Page, Row};
    use shoal_protocol::time::Day;
    use shoal_protocol::watch::{Changes, RECEIPT_BYTES, RECEIPT_TAG};

    use super::*;
    use crate::transport::locked;

    /// A keyspace with one row in each partition. Its first requests for changes get these
    /// responses; later ones wait.
    struct Scripted(std::sync::Mutex<Vec<ClientResponse>>);

    impl WatchSender for Scripted {
        type Error = RequestError;

        fn send(
            &self,
            request: PartRequest,
        ) -> BoxFuture<'static, Result<ClientResponse, RequestError>> {
            let response = if let DataRequest::Watch(watch) = request.request {
                assert_eq!(watch.partition, request.partition);
                if watch.cursor.is_none() {
                    Some(changes(Some("first")))
                } else {
                    locked(&self.0).pop()
                }
            } else {
                let key = request.partition.unwrap().to_string().into();
                let rows = vec![Row {
                    collection: Bytes::new(),
                    key,
                    object: Bytes::new(),
                    context: None,
                }];
                Some(ClientResponse::Page(Page {
                    rows,
                    complete: true,
                    horizon: Day::NONE,
                    ..Page::default()
                }))
            };
            match response {
                Some(response) => Box::pin(ready(Ok(response))),
                None => Box::pin(pending()),
            }
        }

        fn patience(&self, _: &RequestError) -> Duration {
            Duration::ZERO
        }

        fn error_of(error: RequestError) -> RequestError {
            error
        }
    }

    fn changes(cursor: Option<&'static str>) -> ClientResponse {
        ClientResponse::Changes(Changes {
            rows: Vec::new(),
            cursor: cursor.map(Into::into),
            horizon: Day::NONE,
            has_more: false,
        })
    }

    fn watcher(from: WatchFrom, responses: Vec<ClientResponse>) -> Watcher<Scripted> {
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
        Watcher::new(
            Scripted(responses.into()),
            KeyspaceName::new("app").unwrap(),
            place,
            true,
            from,
        )
        .unwrap()
    }

    /// Returns the events of at most `polls_max` responses.
    fn events(watcher: &mut Watcher<Scripted>, polls_max: usize) -> Vec<WatchEvent> {
        let mut cx = Context::from_waker(Waker::noop());
        let polls = (0..polls_max).map(|_| watcher.poll_events(&mut cx));
        polls
            .flat_map(|poll| {
                if let Poll::Ready(events) = poll { events.unwrap().events } else { Vec::new() }
            })
            .map(|(event, _)| event)
            .collect()
    }

    #[track_caller]
    fn assert_all_rows_then_caught_up(events: &[WatchEvent]) {
        let key = |event: &WatchEvent| {
            if let WatchEvent::Changed(row) = event { Some(row.key.clone()) } else { None }
        };
        assert_eq!(events.iter().filter_map(key).collect::<BTreeSet<_>>().len(), 256);
        assert_eq!((events.len(), events.last()), (257, Some(&WatchEvent::CaughtUp)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_that_continues_in_the_middle_of_its_listing_has_every_row_before_it_has_caught_up()
     {
        let mut first = watcher(WatchFrom::Current, Vec::new());
        let mut all = events(&mut first, 356);
        assert!(!all.is_empty() && all.len() <= 100 && first.preparing.len() <= LISTING_MAX);
        all.extend(events(&mut watcher(WatchFrom::Position(first.position), Vec::new()), 2_000));
        assert_all_rows_then_caught_up(&all);
    }

    #[tokio::test(start_paused = true)]
    async fn all_partitions_have_cursors_before_the_first_row_and_renew_them_until_they_are_listed()
    {
        let mut watcher = watcher(WatchFrom::Current, vec![changes(Some("newer")); 256]);
        assert_eq!(events(&mut watcher, 256), []);
        assert!(!watcher.position.stages.iter().any(lacks_cursor));

        tokio::time::advance(REFRESH_EVERY).await;
        let mut all = events(&mut watcher, 256);
        assert_eq!(
            watcher.position.stages[255],
            Stage::Listing { cursor: "newer".into(), page: None }
        );
        all.extend(events(&mut watcher, 2_000));
        assert_all_rows_then_caught_up(&all);
    }

    #[tokio::test(start_paused = true)]
    async fn a_receipt_is_not_stored_and_does_not_outlast_a_listing() {
        let cursor = Some([&[RECEIPT_TAG; RECEIPT_BYTES][..], b"newer"].concat().into());
        let response = ClientResponse::Changes(Changes {
            rows: Vec::new(),
            cursor,
            horizon: Day::NONE,
            has_more: false,
        });
        for (from, has_receipt) in [(WatchFrom::Now, true), (WatchFrom::Current, false)] {
            let mut watcher = watcher(from, vec![response.clone(); 256]);
            watcher.begin().await.unwrap();
            tokio::time::advance(REFRESH_EVERY).await;
            events(&mut watcher, 2_000);
            assert_eq!(watcher.position.stages[255], Stage::Following { cursor: "newer".into() });
            assert_eq!(watcher.receipts.contains_key(&255), has_receipt);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lost_changes_of_one_partition_restart_all_partitions() {
        let mut watcher = watcher(WatchFrom::Now, vec![changes(None)]);
        watcher.begin().await.unwrap();
        assert!(watcher.position.stages.iter().all(is_listed));
        let all = events(&mut watcher, 2_000);
        assert_eq!(all[0], WatchEvent::Restarted);
        assert_all_rows_then_caught_up(&all[1..]);
    }
}
