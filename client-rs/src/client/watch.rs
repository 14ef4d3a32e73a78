//! Watches: streams of changes. If the node of a watch fails, the watch continues at another one.
//!
//! `watching` decides what to ask; this module sends the requests. A request that waits for a change goes to
//! one node at a time: silence is normal, so it is not sent to a second node as well.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use shoal_protocol::address::Place;
use shoal_protocol::client::{self, ClientRequest, ClientResponse, DataRequest, KeyspaceInfo};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Partition;
use tokio::time::{sleep, timeout};

use super::engine::Call;
use super::operate::{decode, version_in};
use super::scan::{self, Row};
use super::{Client, Collection, Key, Keyspace};
use crate::error::Error;
use crate::retry::{Repeat, backoff};
use crate::transport::locked;
use crate::watching::keyspace::{KeyspacePosition, KeyspaceWatching, PartitionRequest};
use crate::watching::{WatchEvent, Watching};

/// Start of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchFrom {
    /// Report only changes from now on.
    Now,
    /// First report the current content, then `CaughtUp`, then changes.
    Current,
    /// Continue from the position of an earlier watch.
    Cursor(WatchCursor),
}

/// Position of a watch, from which it can continue later or in another process. As text, that of a keyspace is tens of
/// kilobytes long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor(WatchPosition);

#[derive(Clone, Debug, PartialEq, Eq)]
enum WatchPosition {
    Place(Watching),
    Keyspace(KeyspacePosition),
}

/// A stream of changes of a key, a collection or a keyspace. It may skip intermediate states, but never the last one.
///
/// The stream ends only after an error that a retry cannot solve, such as a dropped keyspace.
pub struct Watch {
    client: Client,
    info: Arc<KeyspaceInfo>,
    source: WatchSource,
    ready: VecDeque<WatchEvent<Row>>,
    /// Position before the events in `ready`.
    before: WatchCursor,
    has_ended: bool,
}

enum WatchSource {
    Place { watching: Watching, in_flight: Option<EventsFuture> },
    Keyspace(KeyspaceWatching<Error>),
}

type EventsFuture = Pin<Box<dyn Future<Output = (Watching, Result<Vec<WatchEvent>, Error>)> + Send>>;

impl Keyspace {
    /// Watches all keys of the keyspace, of either layout. The changes of different collections arrive in no particular
    /// order, and with layout `key` so do those of different keys. Nodes count this as one watch for each of the 256
    /// partitions.
    ///
    /// # Errors
    /// `config`: the cursor belongs to another watch. `timeout`: no node returned a start position. `forbidden`: the
    /// token may not read the whole keyspace.
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        let (client, info) = self.parts();
        let position = match from {
            WatchFrom::Now => KeyspacePosition::new(info.id, false),
            WatchFrom::Current => KeyspacePosition::new(info.id, true),
            WatchFrom::Cursor(WatchCursor(WatchPosition::Keyspace(position))) if position.is_of(info.id) => position,
            WatchFrom::Cursor(_) => return Err(another_watch()),
        };
        let (sender, keyspace) = (client.clone(), Arc::clone(info));
        let mut watching = KeyspaceWatching::new(position, move |request| {
            Box::pin(watch_partition(sender.clone(), Arc::clone(&keyspace), request))
        });
        timeout(client.engine.settings.deadline, watching.begin()).await.map_err(|_| Error::Timeout)??;
        Ok(Watch::new(client.clone(), Arc::clone(info), WatchSource::Keyspace(watching)))
    }
}

impl Collection {
    /// Watches all keys of the collection.
    ///
    /// # Errors
    /// `config`: the cursor belongs to another watch. `timeout`: no node returned a start position.
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        let (client, info) = self.keyspace().parts();
        let place = Place { keyspace: info.id, collection: self.name().clone(), key: bytes::Bytes::new() };
        Watch::begin(client.clone(), Arc::clone(info), place, from).await
    }
}

impl Key {
    /// Watches the key.
    ///
    /// # Errors
    /// `config`: the cursor belongs to another watch. `timeout`: no node returned a start position.
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        Watch::begin(self.client.clone(), Arc::clone(&self.info), self.place.clone(), from).await
    }
}

impl Watch {
    /// Fetches the start position before returning. So the stream has all changes from then on, even if it is
    /// read later.
    async fn begin(client: Client, info: Arc<KeyspaceInfo>, place: Place, from: WatchFrom) -> Result<Self, Error> {
        let wants_rows = match from {
            WatchFrom::Now => false,
            WatchFrom::Current => true,
            WatchFrom::Cursor(WatchCursor(WatchPosition::Place(watching))) if *watching.place() == place => {
                return Ok(Self::new(client, info, WatchSource::Place { watching, in_flight: None }));
            }
            WatchFrom::Cursor(_) => return Err(another_watch()),
        };
        let first = next_events(client.clone(), Arc::clone(&info), Watching::new(place, wants_rows));
        let (watching, events) = timeout(client.engine.settings.deadline, first).await.map_err(|_| Error::Timeout)?;
        events.map(|_| Self::new(client, info, WatchSource::Place { watching, in_flight: None }))
    }

    fn new(client: Client, info: Arc<KeyspaceInfo>, source: WatchSource) -> Self {
        let before = source.cursor();
        Self { client, info, source, ready: VecDeque::new(), before, has_ended: false }
    }

    /// Returns a position from which nothing is missed. The last few events may be repeated.
    #[must_use]
    pub fn cursor(&self) -> WatchCursor {
        if self.ready.is_empty() && !self.has_ended { self.source.cursor() } else { self.before.clone() }
    }

    /// Polls for the events of the next response; there may be none.
    fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<WatchEvent>, Error>> {
        match &mut self.source {
            WatchSource::Keyspace(watching) => watching.poll_events(cx),
            WatchSource::Place { watching, in_flight } => {
                let next = || -> EventsFuture {
                    Box::pin(next_events(self.client.clone(), Arc::clone(&self.info), watching.clone()))
                };
                let (after, events) = ready!(in_flight.get_or_insert_with(next).as_mut().poll(cx));
                (*watching, *in_flight) = (after, None);
                Poll::Ready(events)
            }
        }
    }
}

impl WatchSource {
    fn cursor(&self) -> WatchCursor {
        WatchCursor(match self {
            Self::Place { watching, .. } => WatchPosition::Place(watching.clone()),
            Self::Keyspace(watching) => WatchPosition::Keyspace(watching.position().clone()),
        })
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("keyspace", &self.info.name).finish_non_exhaustive()
    }
}

impl Stream for Watch {
    type Item = Result<WatchEvent<Row>, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(event) = this.ready.pop_front() {
                return Poll::Ready(Some(Ok(event)));
            }
            if this.has_ended {
                return Poll::Ready(None);
            }

            this.before = this.source.cursor();
            let events = ready!(this.poll_events(cx));
            let viewed = |event| with_view(&this.client, &this.info, event);
            match events.and_then(|events| events.into_iter().map(viewed).collect()) {
                Ok(events) => this.ready = events,
                Err(error) => {
                    this.has_ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

/// Sends requests until there is a usable response.
async fn next_events(
    client: Client,
    info: Arc<KeyspaceInfo>,
    mut watching: Watching,
) -> (Watching, Result<Vec<WatchEvent>, Error>) {
    let partition = watching.place().partition(info.spec.class);
    let mut failures = 0;
    loop {
        let events = match send_request(&client, &info, partition, watching.request()).await {
            Ok(response) => response.and_then(|response| watching.on_response(response)),
            Err(error) => return (watching, Err(error)),
        };
        if let Some(events) = events {
            return (watching, Ok(events));
        }
        failures += 1;
        let pause = backoff(failures, &mut *locked(&client.engine.rng));
        sleep(pause).await;
    }
}

async fn watch_partition(
    client: Client,
    info: Arc<KeyspaceInfo>,
    request: PartitionRequest,
) -> Result<Option<ClientResponse>, Error> {
    if let Some(pause) = request.pause {
        sleep(pause).await;
    }
    send_request(&client, &info, Partition { class: info.spec.class, index: request.index }, request.request).await
}

/// Sends a request. Returns `None` after an error that may pass.
async fn send_request(
    client: &Client,
    info: &KeyspaceInfo,
    partition: Partition,
    request: DataRequest,
) -> Result<Option<ClientResponse>, Error> {
    let engine = &client.engine;
    engine.refresh_routes(info.spec.class);
    let is_waiting = matches!(&request, DataRequest::Watch(watch) if watch.cursor.is_some());
    let deadline = engine.deadline(is_waiting.then_some(WAIT));
    let response = async {
        let session = engine.session(deadline).await?;
        let request = ClientRequest::Data(request);
        let call = Call { request, repeat: Repeat::Reads, partition: Some(partition), deadline, again: false };
        let response = engine.send_request(session.grant(), call).await;
        response.map_err(|failure| engine.noticed(info, &session, failure.into_error(None)))
    };
    match response.await {
        Err(error) if is_passing(&error) => Ok(None),
        response => response.map(Some),
    }
}

fn another_watch() -> Error {
    Error::Config { reason: "the cursor belongs to another watch".into() }
}

/// Returns whether the same request may succeed later.
pub(super) fn is_passing(error: &Error) -> bool {
    match error {
        Error::Timeout | Error::Connect { .. } => true,
        // The next request uses a new session.
        Error::Request(RequestError::SessionExpired | RequestError::ForeignSession) => true,
        Error::Request(error) => error.is_retryable(),
        Error::Unknown { .. }
        | Error::Unmet(_)
        | Error::Untrusted { .. }
        | Error::Config { .. }
        | Error::Siblings { .. }
        | Error::TypeConflict { .. }
        | Error::Value { .. }
        | Error::Protocol { .. } => false,
    }
}

fn with_view(client: &Client, info: &KeyspaceInfo, event: WatchEvent) -> Result<WatchEvent<Row>, Error> {
    Ok(match event {
        WatchEvent::CaughtUp => WatchEvent::CaughtUp,
        WatchEvent::Restarted => WatchEvent::Restarted,
        WatchEvent::Changed(client::Row { collection, key, object, context }) => {
            let object = decode(&object)?;
            let clock = &client.engine.clock;
            if let Some(session) = &*locked(&client.engine.session) {
                let place = Place { keyspace: info.id, collection: collection.clone(), key: key.clone() };
                session.observe(clock, &place, &object);
            }
            let view = Some(object.view(info.spec.conflict, clock.now().wall));
            let (version, lease) = version_in(info, &object);
            WatchEvent::Changed(Row { collection, key, view, context, version, lease })
        }
    })
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            WatchPosition::Place(watching) => scan::write_hex(&codec::encode(watching), f),
            WatchPosition::Keyspace(position) => {
                f.write_str(OF_KEYSPACE)?;
                scan::write_hex(&codec::encode(position), f)
            }
        }
    }
}

impl FromStr for WatchCursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Ok(Self(match text.strip_prefix(OF_KEYSPACE) {
            Some(digits) => WatchPosition::Keyspace(scan::read_hex(digits)?),
            None => WatchPosition::Place(scan::read_hex(text)?),
        }))
    }
}

/// The cursor of a keyspace begins with this.
const OF_KEYSPACE: &str = "k";
/// Longest time that a node waits for a change before it responds that there was none. It bounds the time
/// until a failed node is noticed.
const WAIT: Duration = Duration::from_secs(20);
