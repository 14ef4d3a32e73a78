//! Watches: streams of changes. If the node of a watch fails, the watch continues at another one.
//!
//! `watching` decides what to ask; this module sends the requests. A request that waits for a
//! change goes to one node at a time: silence is normal, so it is not sent to a second node as
//! well.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::future::BoxFuture;
use shoal_protocol::address::Place;
use shoal_protocol::client::{self, ClientRequest, ClientResponse, KeyspaceInfo};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Partition;
use tokio::time::{Instant, sleep};

use super::engine::Call;
use super::known_keyspace::KnownKeyspace;
use super::operate::{decode, version_in};
use super::scan::{Row, written_at};
use super::{Client, Collection, Key, Keyspace, Subtree, spans};
use crate::error::Error;
use crate::retry::{Repeat, backoff};
use crate::transport::locked;
use crate::watching::WatchEvent;
use crate::watching::part::PartPosition;
use crate::watching::position::WatchPosition;
use crate::watching::watcher::{
    EventPage, PROGRESS_EVERY, PartRequest, WatchFrom, WatchSender, Watcher,
};

/// A stream of changes of a key, a collection, a subtree or a keyspace. It may skip or repeat
/// states, but never misses the last one.
///
/// While no node can serve the watch, it yields the reason (such as `unavailable` or `connect`)
/// once in each period of the client's deadline, and goes on if it is read further. It ends after
/// any other error, such as `keyspace_gone` or `limit`.
///
/// ```
/// # use shoal_client::{TryStreamExt, WatchEvent, WatchFrom};
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// users.counter("visits")?.add(1).await?;
///
/// let mut watch = users.watch(WatchFrom::Current).await?;
/// while let Some(event) = watch.try_next().await? {
///     match event {
///         WatchEvent::Changed(row) => println!("{:?} is {:?}", row.key, row.counter()),
///         WatchEvent::CaughtUp => break,
///         WatchEvent::Restarted | WatchEvent::Progress => {}
///     }
/// }
/// # Ok(()) });
/// ```
pub struct Watch {
    client: Client,
    info: Arc<KnownKeyspace>,
    watcher: Watcher<NativeSender>,
    /// The events of the latest response that were not yielded yet.
    ready: VecDeque<(WatchEvent, Option<PartPosition>)>,
    /// The position of their part after the last event that was yielded. The watcher's own position
    /// is already at the end of the response.
    within: Option<PartPosition>,
    /// When the last event was yielded, and whether the position has moved since.
    yielded_at: Instant,
    has_moved: bool,
    has_ended: bool,
}

#[derive(Clone)]
struct NativeSender {
    client: Client,
    info: Arc<KnownKeyspace>,
    /// The partition of the watched key or collection.
    partition: Partition,
}

impl Keyspace {
    /// Watches all keys of the keyspace, of either layout. The changes of different collections
    /// arrive in no particular order, and with layout `key` so do those of different keys. Nodes
    /// count this as one watch for each of the 256 partitions.
    ///
    /// # Errors
    /// As for [`Collection::watch`]. `forbidden`: the token may not read the whole keyspace.
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        let (client, info) = self.parts();
        let place = Place { keyspace: info.id, collection: Bytes::new(), key: Bytes::new() };
        Watch::begin(client.clone(), Arc::clone(info), place, true, from).await
    }
}

impl Collection {
    /// Watches all keys of the collection.
    ///
    /// # Errors
    /// `config`: the position belongs to another watch. `limit`: no node has capacity for another
    /// watch. `unavailable`, `connect` or `timeout`: no node returned a start position.
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        let (client, info) = self.keyspace().parts();
        let place = Place { keyspace: info.id, collection: self.name().clone(), key: Bytes::new() };
        Watch::begin(client.clone(), Arc::clone(info), place, false, from).await
    }
}

impl Subtree {
    /// Watches all keys of the subtree, also in collections that are created later. Order and cost
    /// are those of [`Keyspace::watch`].
    ///
    /// # Errors
    /// As for [`Collection::watch`].
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        let (client, info) = self.root().keyspace().parts();
        let place =
            Place { keyspace: info.id, collection: self.root().name().clone(), key: Bytes::new() };
        Watch::begin(client.clone(), Arc::clone(info), place, true, from).await
    }
}

impl Key {
    /// Watches the key.
    ///
    /// # Errors
    /// As for [`Collection::watch`].
    pub async fn watch(&self, from: WatchFrom) -> Result<Watch, Error> {
        Watch::begin(self.client.clone(), Arc::clone(&self.info), self.place.clone(), false, from)
            .await
    }
}

impl Watch {
    /// Fetches the start position before returning. So the stream has all changes from then on,
    /// even if it is read later.
    async fn begin(
        client: Client,
        info: Arc<KnownKeyspace>,
        place: Place,
        below: bool,
        from: WatchFrom,
    ) -> Result<Self, Error> {
        let span = spans::of_data("watch", info.name.as_str(), &place.collection);
        spans::traced(span, async {
            loop {
                let info = Arc::clone(info.latest());
                let place = Place { keyspace: info.id, ..place.clone() };
                if let WatchFrom::Position(position) = &from
                    && let Some(id) = position.other_keyspace_named_as(&info)
                    && !client.engine.settings.pins_keyspaces
                {
                    // Either the handle or the position is of a former keyspace.
                    if Box::pin(client.engine.find_successor(&info)).await {
                        continue;
                    }
                    return Err(RequestError::KeyspaceGone { id }.into());
                }

                let watch =
                    Self::begin_in(client.clone(), Arc::clone(&info), place, below, from.clone());
                let error = match Box::pin(watch).await {
                    Ok(watch) => return Ok(watch),
                    Err(error) => error,
                };
                if !client.engine.can_follow(&info, &error).await {
                    return Err(error);
                }
            }
        })
        .await
    }

    async fn begin_in(
        client: Client,
        info: Arc<KnownKeyspace>,
        place: Place,
        below: bool,
        from: WatchFrom,
    ) -> Result<Self, Error> {
        let partition = place.partition(info.spec.class);
        let sender = NativeSender { client: client.clone(), info: Arc::clone(&info), partition };
        let mut watcher = Watcher::new(sender, info.name.clone(), place, below, from)?;
        watcher.begin().await?;
        Ok(Self {
            client,
            info,
            within: None,
            yielded_at: Instant::now(),
            has_moved: false,
            watcher,
            ready: VecDeque::new(),
            has_ended: false,
        })
    }

    /// Returns the position after the last event. Store it when the work for that event is done,
    /// and continue with [`WatchFrom::Position`].
    #[must_use]
    pub fn position(&self) -> WatchPosition {
        let mut position = self.watcher.position().clone();
        if let Some(within) = &self.within {
            position.set(within.clone());
        }
        position
    }

    /// Yields an event of the latest response. One that cannot be read ends the watch before it.
    fn yield_event(
        &mut self,
        event: WatchEvent,
        after: Option<PartPosition>,
    ) -> Result<WatchEvent<Row>, Error> {
        let event =
            with_view(&self.client, &self.info, event).inspect_err(|_| self.has_ended = true)?;
        self.within = after;
        self.yielded_at = Instant::now();
        self.has_moved = false;
        Ok(event)
    }

    /// Returns whether the last error has ended the watch.
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.has_ended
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
            if this.has_ended {
                return Poll::Ready(None);
            }
            if let Some((event, after)) = this.ready.pop_front() {
                return Poll::Ready(Some(this.yield_event(event, after)));
            }
            this.within = None;
            // The position moves even without events. Tell the reader now and then, so that it
            // stores one that has not expired.
            if this.has_moved && this.yielded_at.elapsed() >= PROGRESS_EVERY {
                return Poll::Ready(Some(this.yield_event(WatchEvent::Progress, None)));
            }

            match ready!(this.watcher.poll_events(cx)) {
                Ok(EventPage { before, events }) => {
                    this.has_moved |=
                        before.as_ref().is_some_and(|before| this.watcher.has_moved_from(before));
                    this.within = before;
                    this.ready = events.into();
                }
                Err(error) => {
                    this.has_ended = !error.is_retryable();
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl WatchSender for NativeSender {
    type Error = Error;

    fn send(&self, part: PartRequest) -> BoxFuture<'static, Result<ClientResponse, Error>> {
        let Self { client, info, partition } = self.clone();
        let partition =
            Some(Partition { index: part.partition.unwrap_or(partition.index), ..partition });
        Box::pin(async move {
            let engine = &client.engine;
            if part.failures_count > 0 {
                let pause = backoff(part.failures_count, &mut *locked(&engine.rng));
                sleep(pause).await;
            }
            engine.refresh_routes(info.spec.class);
            let request = ClientRequest::Data(part.request);
            let deadline = engine.deadline(part.wait);
            let session = engine.session(deadline).await?;
            let call = Call::new(request, Repeat::Reads, partition, deadline);
            let response = engine.send_request(session.grant(), call).await;
            response
                .map_err(|failure| engine.drop_outdated(&info, &session, failure.into_error(None)))
        })
    }

    fn patience(&self, error: &Error) -> Duration {
        if error.is_retryable() { self.client.engine.settings.deadline } else { Duration::ZERO }
    }

    fn error_of(error: RequestError) -> Error {
        Error::Request(error)
    }
}

fn with_view(
    client: &Client,
    info: &KeyspaceInfo,
    event: WatchEvent,
) -> Result<WatchEvent<Row>, Error> {
    Ok(match event {
        WatchEvent::CaughtUp => WatchEvent::CaughtUp,
        WatchEvent::Restarted => WatchEvent::Restarted,
        WatchEvent::Progress => WatchEvent::Progress,
        WatchEvent::Changed(client::Row { collection, key, object, context }) => {
            let object = decode(&object)?;
            let clock = &client.engine.clock;
            if let Some(session) = &*locked(&client.engine.session) {
                let place =
                    Place { keyspace: info.id, collection: collection.clone(), key: key.clone() };
                session.observe(clock, &place, &object);
            }
            let wall = clock.now().wall;
            let view = object.client_view(info.spec.conflict(), wall);
            let written_at = written_at(&object, &view);
            let lifetime = object.document_lifetime(info.spec.conflict(), wall);
            let (version, lease) = version_in(info, &object);
            WatchEvent::Changed(Row {
                collection,
                key,
                view: Some(view),
                context,
                version,
                lease,
                lifetime,
                written_at,
            })
        }
    })
}
