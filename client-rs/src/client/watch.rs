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
use shoal_protocol::client::{self, ClientRequest, ClientResponse, KeyspaceInfo};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use tokio::time::{sleep, timeout};

use super::engine::Ask;
use super::operate::{decode, version_in};
use super::scan::{self, Row};
use super::{Client, Collection, Key};
use crate::error::Error;
use crate::retry::{Repeat, backoff};
use crate::transport::locked;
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

/// Position of a watch, from which it can continue later or in another process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor(Watching);

/// A stream of changes of a key or a collection. It may skip intermediate states, but never the last one.
///
/// The stream ends only after an error that a retry cannot solve, such as a dropped keyspace.
pub struct Watch {
    client: Client,
    info: Arc<KeyspaceInfo>,
    watching: Watching,
    asking: Option<EventsFuture>,
    ready: VecDeque<WatchEvent<Row>>,
    /// Position before the events in `ready`.
    before: Watching,
    has_ended: bool,
}

type EventsFuture = Pin<Box<dyn Future<Output = (Watching, Result<Vec<WatchEvent<Row>>, Error>)> + Send>>;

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
            WatchFrom::Cursor(WatchCursor(watching)) if *watching.place() == place => {
                return Ok(Self::new(client, info, watching));
            }
            WatchFrom::Cursor(_) => return Err(Error::Config { reason: "the cursor belongs to another watch".into() }),
        };
        let first = next_events(client.clone(), Arc::clone(&info), Watching::new(place, wants_rows));
        let (watching, events) = timeout(client.engine.settings.deadline, first).await.map_err(|_| Error::Timeout)?;
        events.map(|_| Self::new(client, info, watching))
    }

    fn new(client: Client, info: Arc<KeyspaceInfo>, watching: Watching) -> Self {
        let before = watching.clone();
        Self { client, info, watching, asking: None, ready: VecDeque::new(), before, has_ended: false }
    }

    /// Returns a position from which nothing is missed. The last few events may be repeated.
    #[must_use]
    pub fn cursor(&self) -> WatchCursor {
        WatchCursor(if self.ready.is_empty() { self.watching.clone() } else { self.before.clone() })
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("watching", &self.watching).finish_non_exhaustive()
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

            let asking = this.asking.get_or_insert_with(|| {
                Box::pin(next_events(this.client.clone(), Arc::clone(&this.info), this.watching.clone()))
            });
            let (watching, result) = ready!(asking.as_mut().poll(cx));
            this.asking = None;
            this.before = std::mem::replace(&mut this.watching, watching);

            match result {
                Ok(events) => this.ready.extend(events),
                Err(error) => {
                    this.has_ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

/// Sends requests until there is a usable answer.
async fn next_events(
    client: Client,
    info: Arc<KeyspaceInfo>,
    mut watching: Watching,
) -> (Watching, Result<Vec<WatchEvent<Row>>, Error>) {
    let mut failures = 0;
    loop {
        let answer = ask(&client, &info, &watching).await;
        let events = match answer {
            Ok(response) => watching.answered(response),
            Err(error) if is_passing(&error) => None,
            Err(error) => return (watching, Err(error)),
        };
        if let Some(events) = events {
            let events = events.into_iter().map(|event| with_view(&client, &info, event)).collect();
            return (watching, events);
        }
        failures += 1;
        let pause = backoff(failures, &mut *locked(&client.engine.rng));
        sleep(pause).await;
    }
}

async fn ask(client: &Client, info: &KeyspaceInfo, watching: &Watching) -> Result<ClientResponse, Error> {
    let engine = &client.engine;
    engine.refresh_routes(info.spec.class);
    let deadline = engine.deadline(watching.is_waiting().then_some(WAIT));
    let session = engine.session(deadline).await?;
    let partition = Some(watching.place().partition(info.spec.class));
    let request = ClientRequest::Data(watching.request());
    let ask = Ask { request, repeat: Repeat::Reads, partition, deadline, again: false };
    let answer = engine.ask(session.grant(), ask).await;
    answer.map_err(|failure| engine.noticed(info, &session, failure.into_error(None)))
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
        scan::write_hex(&codec::encode(&self.0), f)
    }
}

impl FromStr for WatchCursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        scan::read_hex(text).map(Self)
    }
}

/// Longest time that a node waits for a change before it answers that there was none. It bounds the time
/// until a failed node is noticed.
const WAIT: Duration = Duration::from_secs(20);
