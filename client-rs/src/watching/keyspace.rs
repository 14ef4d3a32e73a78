//! Watching a whole keyspace: one watch for each partition, joined into one stream. The caller sends the requests.
//!
//! Shape: each partition goes through the stages of a `Watching`. `PREPARING_MAX` partitions at a time take their cursor
//! and list their content; each then follows its changes at once, so that its cursor does not grow old while the others
//! are listed. `CaughtUp` comes after the last listing. If one partition has lost changes, all start again, because the
//! reader of `Restarted` cannot know which keys belong to that partition.
//! Invariant: a position never passes an event that was not returned. Source: docs/design/requests.md#watches.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, ScanScope};
use shoal_protocol::id::{KeyspaceId, PARTITIONS_COUNT};

use super::{Stage, WatchEvent, Watching};

/// A watch of a keyspace, with its open requests. `E` is an error that ends it.
pub struct KeyspaceWatching<E> {
    position: KeyspacePosition,
    send: Box<dyn Fn(PartitionRequest) -> PartitionResponse<'static, E> + Send>,
    open: FuturesUnordered<BoxFuture<'static, (u16, PartitionResult<E>)>>,
    /// The partitions without an open request.
    idle: BTreeSet<u16>,
    /// The partitions whose last request has failed.
    failing: BTreeSet<u16>,
    /// The partitions whose last response had no events.
    quiet: BTreeSet<u16>,
    /// Open requests of partitions that do not follow their changes yet.
    preparing_count: usize,
}

/// The outcome of a request: `None` after an error that may pass.
pub type PartitionResult<E> = Result<Option<ClientResponse>, E>;
/// A request that is in flight.
pub type PartitionResponse<'a, E> = BoxFuture<'a, PartitionResult<E>>;

/// A request to be sent to any node.
#[derive(Debug)]
pub struct PartitionRequest {
    /// The partition that it concerns.
    pub index: u16,
    /// The request.
    pub request: DataRequest,
    /// How long to wait before sending it.
    pub pause: Option<Duration>,
}

/// Position of a keyspace's watch. It can be stored, and any client can continue it at any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspacePosition {
    keyspace: KeyspaceId,
    /// One for each partition.
    stages: Vec<Stage>,
}

impl KeyspacePosition {
    /// Returns the position before the first request. With `wants_rows`, the watch reports the current content first.
    #[must_use]
    pub fn new(keyspace: KeyspaceId, wants_rows: bool) -> Self {
        Self { keyspace, stages: vec![Stage::Beginning { wants_rows }; PARTITIONS_COUNT.into()] }
    }

    /// Returns whether a watch of this keyspace can continue here.
    #[must_use]
    pub fn is_of(&self, keyspace: KeyspaceId) -> bool {
        self.keyspace == keyspace && self.stages.len() == usize::from(PARTITIONS_COUNT)
    }

    fn watching(&self, index: u16) -> Watching {
        let place = Place { keyspace: self.keyspace, collection: Bytes::new(), key: Bytes::new() };
        Watching { place, stage: self.stages[usize::from(index)].clone() }
    }

    fn is_following(&self, index: u16) -> bool {
        matches!(self.stages[usize::from(index)], Stage::Following { .. })
    }

    fn request(&self, index: u16) -> DataRequest {
        let mut request = self.watching(index).request();
        if let DataRequest::Watch(watch) = &mut request {
            watch.partition = Some(index);
        } else if let DataRequest::Scan(scan) = &mut request {
            scan.scope = ScanScope::Partition(index);
        }
        request
    }

    /// Handles the response for one partition; see `Watching::on_response`.
    fn on_response(&mut self, index: u16, response: ClientResponse) -> Option<Vec<WatchEvent>> {
        let mut watching = self.watching(index);
        let mut events = watching.on_response(response)?;
        self.stages[usize::from(index)] = watching.stage;

        if events.last() == Some(&WatchEvent::Restarted) {
            *self = Self::new(self.keyspace, true);
        } else if !(0..PARTITIONS_COUNT).all(|index| self.is_following(index)) {
            events.pop_if(|event| *event == WatchEvent::CaughtUp);
        }
        Some(events)
    }
}

impl<E: 'static> KeyspaceWatching<E> {
    /// Continues at a position for which `is_of` holds. `send` performs a request.
    pub fn new(
        position: KeyspacePosition,
        send: impl Fn(PartitionRequest) -> PartitionResponse<'static, E> + Send + 'static,
    ) -> Self {
        Self {
            position,
            send: Box::new(send),
            open: FuturesUnordered::new(),
            idle: (0..PARTITIONS_COUNT).collect(),
            failing: BTreeSet::new(),
            quiet: BTreeSet::new(),
            preparing_count: 0,
        }
    }

    /// Returns the position after the events that were returned.
    #[must_use]
    pub const fn position(&self) -> &KeyspacePosition {
        &self.position
    }

    /// Takes the cursors of a watch that begins now, so that it has every later change. Call it first.
    ///
    /// # Errors
    /// The error of a request.
    pub async fn begin(&mut self) -> Result<(), E> {
        while self.position.stages.contains(&Stage::Beginning { wants_rows: false }) {
            self.send_due(|stage| *stage == Stage::Beginning { wants_rows: false });
            // The response to a request for a cursor has no events.
            poll_fn(|cx| self.poll_response(cx)).await?;
        }
        Ok(())
    }

    /// Polls for the events of the next response; there may be none.
    pub fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<WatchEvent>, E>> {
        self.send_due(|_| true);
        self.poll_response(cx)
    }

    /// Sends the requests that are due, for the partitions in a stage that `is_wanted`.
    fn send_due(&mut self, is_wanted: impl Fn(&Stage) -> bool) {
        for index in std::mem::take(&mut self.idle) {
            let is_preparing = !self.position.is_following(index);
            let has_capacity = !is_preparing || self.preparing_count < PREPARING_MAX;
            if !has_capacity || !is_wanted(&self.position.stages[usize::from(index)]) {
                self.idle.insert(index);
                continue;
            }
            self.preparing_count += usize::from(is_preparing);

            // If a node has no capacity for all partitions, the quiet ones leave their places to the refused ones for a
            // while.
            let yields = !is_preparing && self.quiet.contains(&index) && !self.failing.is_empty();
            let pause = (yields || self.failing.contains(&index)).then_some(PAUSE);
            let response = (self.send)(PartitionRequest { index, request: self.position.request(index), pause });
            self.open.push(Box::pin(async move { (index, response.await) }));
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<WatchEvent>, E>> {
        let (index, response) = ready!(self.open.poll_next_unpin(cx)).expect("at least one request stays in flight");
        self.preparing_count -= usize::from(!self.position.is_following(index));
        self.idle.insert(index);
        let Some(events) = response?.and_then(|response| self.position.on_response(index, response)) else {
            self.failing.insert(index);
            return Poll::Ready(Ok(Vec::new()));
        };

        self.failing.remove(&index);
        if events.is_empty() {
            self.quiet.insert(index);
        } else {
            self.quiet.remove(&index);
        }
        if events.last() == Some(&WatchEvent::Restarted) {
            self.open.clear();
            self.failing.clear();
            self.idle.extend(0..PARTITIONS_COUNT);
            self.preparing_count = 0;
        }
        Poll::Ready(Ok(events))
    }
}

/// Partitions that take their cursor or list their content at the same time. Each page reserves memory at a node.
const PREPARING_MAX: usize = 4;
/// Pause before a request that has failed is sent again.
const PAUSE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::sync::{Arc, Mutex};
    use std::task::Waker;

    use shoal_protocol::client::{Page, Row};
    use shoal_protocol::time::Day;
    use shoal_protocol::watch::Changes;

    use super::*;

    fn changes(cursor: Option<&'static str>) -> ClientResponse {
        ClientResponse::Changes(Changes { rows: Vec::new(), cursor: cursor.map(Into::into), horizon: Day::NONE })
    }

    /// Watches a cluster with one row in each partition. Its first requests for changes get `responses`; later ones
    /// wait.
    fn watching(position: KeyspacePosition, responses: Vec<Option<ClientResponse>>) -> KeyspaceWatching<()> {
        let responses = Arc::new(Mutex::new(responses));
        KeyspaceWatching::new(position, move |PartitionRequest { index, request, .. }| {
            let response = if let DataRequest::Watch(watch) = request {
                assert_eq!(watch.partition, Some(index));
                if watch.cursor.is_none() { Some(Some(changes(Some("c")))) } else { responses.lock().unwrap().pop() }
            } else {
                let key = index.to_string().into();
                let rows = vec![Row { collection: Bytes::new(), key, object: Bytes::new(), context: None }];
                let page = Page { rows, cursor: None, complete: true, left_out: None, horizon: Day::NONE };
                Some(Some(ClientResponse::Page(page)))
            };
            match response {
                Some(response) => Box::pin(ready(Ok(response))),
                None => Box::pin(pending()),
            }
        })
    }

    /// Returns the events of at most `polls_max` responses.
    fn events(watching: &mut KeyspaceWatching<()>, polls_max: usize) -> Vec<WatchEvent> {
        let mut cx = Context::from_waker(Waker::noop());
        let polls = (0..polls_max).map(|_| watching.poll_events(&mut cx));
        polls.flat_map(|poll| if let Poll::Ready(events) = poll { events.unwrap() } else { Vec::new() }).collect()
    }

    #[track_caller]
    fn assert_all_rows_then_caught_up(events: &[WatchEvent]) {
        let key = |event: &WatchEvent| if let WatchEvent::Changed(row) = event { Some(row.key.clone()) } else { None };
        assert_eq!(events.iter().filter_map(key).collect::<BTreeSet<_>>().len(), 256);
        assert_eq!((events.len(), events.last()), (257, Some(&WatchEvent::CaughtUp)));
    }

    #[test]
    fn a_watch_that_continues_in_the_middle_of_its_listing_has_every_row_before_it_has_caught_up() {
        let mut first = watching(KeyspacePosition::new(KeyspaceId(1), true), Vec::new());
        let mut all = events(&mut first, 101);
        assert!(!all.is_empty() && all.len() < 100 && first.preparing_count <= PREPARING_MAX);
        all.extend(events(&mut watching(first.position().clone(), vec![None, None]), 2_000));
        assert_all_rows_then_caught_up(&all);
    }

    #[tokio::test]
    async fn lost_changes_of_one_partition_restart_all_partitions() {
        let mut watching = watching(KeyspacePosition::new(KeyspaceId(1), false), vec![Some(changes(None))]);
        watching.begin().await.unwrap();
        assert!((0..PARTITIONS_COUNT).all(|index| watching.position.is_following(index)));
        let all = events(&mut watching, 2_000);
        assert_eq!(all[0], WatchEvent::Restarted);
        assert_all_rows_then_caught_up(&all[1..]);
    }
}
