//! The client of a browser tab, without I/O: the replica, its connection to a node, its subscriptions, and
//! single reads.
//!
//! Shape: the host reports events, and performs the actions that it gets, in order. There is one connection at
//! a time. A subscription sends one request after the other (`shoal_client::watching`). When a connection ends,
//! the replica sends its open writes again on the next one; other open requests fail with `ConnectionLost`.
//! Source: docs/decisions/0022, 0024.

use bytes::Bytes;
use shoal_client::watching::{WatchEvent, Watching};
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Row};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId, RequestId};
use shoal_protocol::object::Object;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::{Day, Instant, Now};

use crate::conversation::{BrowserRequest, Conversation, Heard, KeyspaceQuery};
use crate::replica::{
    Collection, Effect, Input, LocalWrite, Outcome, Reading, Replica, StoreError, StoredRecord, Told,
};
use crate::replica::{Witness, WriteId};

/// The client of the leading tab, which acts for all tabs.
#[derive(Debug)]
pub struct Tab {
    replica: Replica,
    conversation: Option<Conversation>,
    is_welcome: bool,
    /// The browser's clocks when the node told its time.
    welcomed_at: Now,
    subscriptions: Vec<Subscription>,
    in_flight: Vec<(RequestId, RequestPurpose)>,
    queries_count: u64,
}

/// One task for the host. Actions must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write all records in one durable transaction, then report `Input::Committed` or `Input::CommitFailed`.
    Commit(Vec<StoredRecord>),
    /// Store the witness outside of the database before the next action.
    Keep(Witness),
    /// Send these bytes to the node.
    Send(Bytes),
    /// Close the connection. If the node asked for that, its reason is given. Another connection may be opened
    /// at once.
    HangUp(Option<RequestError>),
    /// This node accepted the connection.
    Welcomed(NodeId),
    /// A read of this place may give another result than before.
    Changed(Place),
    /// The collection became complete, or is no longer held.
    CollectionChanged(Collection),
    /// The node refused a subscription, because this client may not read the collection. The next connection
    /// tries again.
    Refused(Collection, RequestError),
    /// The state of a local write changed.
    Resolved {
        /// The id in `LocalWrite`.
        write: WriteId,
        outcome: Outcome,
    },
    /// A query of the host was served, or failed.
    Responded {
        /// The id that the host gave.
        query: QueryId,
        response: Result<QueryResult, QueryError>,
    },
}

/// Id of a query, unique among those of all tabs.
pub type QueryId = u64;

/// The result of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryResult {
    /// The keyspace is known from now on, also without a connection.
    Keyspace,
    /// An object with its place.
    Object(Place, Box<Reading>),
}

/// Why a query failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// There was no connection, or it ended. Ask again.
    #[error("no node is connected")]
    ConnectionLost,
    /// The node refused the request.
    #[error(transparent)]
    Refused(RequestError),
    /// The node's response does not fit the request.
    #[error("the node's response is invalid")]
    Senseless,
}

impl QueryError {
    /// Returns the error's stable code, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::ConnectionLost => "offline",
            Self::Refused(error) => error.code(),
            Self::Senseless => "protocol",
        }
    }
}

#[derive(Debug)]
enum RequestPurpose {
    Subscription(Collection),
    Ping,
    Keyspace(QueryId),
    Object(QueryId, Place),
    /// The id of a keyspace that the node does not know any more. The request looks up the keyspace that now
    /// has its name.
    Successor(KeyspaceId),
}

#[derive(Debug)]
struct Subscription {
    collection: Collection,
    watching: Watching,
    /// The open request.
    request: Option<RequestId>,
    /// Set while the whole collection is sent again: the held keys that have not come yet. Keys that are left
    /// at the end no longer exist.
    unnamed: Option<SortedSet<Bytes>>,
}

impl Tab {
    /// Creates the client from a stored replica; see `Replica::load`.
    ///
    /// # Errors
    /// See `StoreError`.
    pub fn load(records: Vec<StoredRecord>, witness: Option<Witness>, seed: u64) -> Result<Self, StoreError> {
        // The effects of loading can be dropped: the first input commits the changed records, and no write
        // waits for an outcome yet.
        let replica = Replica::load(records, witness, seed, &mut Vec::new())?;
        Ok(Self {
            replica,
            conversation: None,
            is_welcome: false,
            welcomed_at: Now::default(),
            subscriptions: Vec::new(),
            in_flight: Vec::new(),
            queries_count: 0,
        })
    }

    /// Returns the replica, to read from it.
    #[must_use]
    pub const fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns whether the node accepts requests.
    #[must_use]
    pub const fn is_connected(&self) -> bool {
        self.is_welcome
    }

    /// Returns when the host has to send `Input::Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.replica.next_deadline()
    }

    /// Starts a conversation on a new connection.
    pub fn opened(&mut self, now: Now, access_token: Option<String>, out: &mut Vec<Action>) {
        self.closed(now, out);
        self.conversation = Some(Conversation::default());
        out.push(Action::Send(Conversation::hello(self.replica.session(self.replica.time(now.wall)), access_token)));
    }

    /// Ends the conversation, because the connection ended or could not be opened.
    pub fn closed(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.conversation.take().is_some() {
            self.fail_queries(out);
            self.handle(now, Input::Disconnected, out);
        }
    }

    /// Handles bytes from the node.
    pub fn received(&mut self, now: Now, bytes: &[u8], out: &mut Vec<Action>) {
        let Some(conversation) = &mut self.conversation else { return };
        let Ok(heard) = conversation.received(bytes) else { return self.hang_up(now, None, out) };

        for heard in heard {
            match heard {
                Heard::Welcome(welcome) => {
                    self.is_welcome = true;
                    self.welcomed_at = now;
                    self.handle(now, Input::Time(welcome.wall), out);
                    out.push(Action::Welcomed(welcome.node));
                    self.handle(now, Input::Connected(welcome.session), out);
                }
                Heard::Response { request, response } => {
                    if let Err(RequestError::KeyspaceGone { id }) = response {
                        self.look_for_successor(id, out);
                    }
                    let purpose = self.in_flight.iter().position(|(open, _)| *open == request);
                    // The access token has expired. The next connection uses a new one and sends the request
                    // again.
                    if let (Some(_), Err(RequestError::Unauthenticated { .. })) = (purpose, &response) {
                        return self.hang_up(now, response.err(), out);
                    }
                    match purpose.map(|at| self.in_flight.swap_remove(at).1) {
                        Some(RequestPurpose::Subscription(collection)) => {
                            if self.subscription(&collection).is_some_and(|open| open.request == Some(request)) {
                                self.on_subscription_response(now, &collection, response, out);
                            }
                        }
                        Some(purpose) => self.on_response(now, purpose, response, out),
                        None => self.handle(now, Input::Response { request, response }, out),
                    }
                }
                Heard::Goodbye(error) => {
                    if matches!(error, RequestError::SessionExpired | RequestError::ForeignSession) {
                        self.handle(now, Input::SessionRefused, out);
                    }
                    return self.hang_up(now, Some(error), out);
                }
            }
        }
    }

    /// Writes, based on what this tab shows.
    pub fn write(&mut self, now: Now, write: LocalWrite, out: &mut Vec<Action>) {
        // If the browser's clock was set, or the device has slept, a node must tell the time again.
        let passed_ms = now.instant.since(self.welcomed_at.instant).as_millis() as u64;
        if self.is_welcome && now.wall.0.abs_diff(self.welcomed_at.wall.0 + passed_ms) > CLOCK_STEP_MS_MAX {
            self.hang_up(now, None, out);
        }
        self.handle(now, Input::Write(write), out);
    }

    /// Sends an empty request, to see whether the node still responds.
    pub fn ping(&mut self, out: &mut Vec<Action>) {
        self.send_request(RequestPurpose::Ping, BrowserRequest::Batch([]), out);
    }

    /// Looks up a keyspace. Afterwards it can be used without a connection, too.
    pub fn look_up(&mut self, query: QueryId, name: KeyspaceName, out: &mut Vec<Action>) {
        self.send_request(RequestPurpose::Keyspace(query), BrowserRequest::Keyspace(KeyspaceQuery::Show { name }), out);
    }

    /// Looks up the name of a keyspace that the node does not know: the keyspace was dropped, or the node has
    /// not heard of it yet. Does nothing while such a request is open.
    fn look_for_successor(&mut self, id: KeyspaceId, out: &mut Vec<Action>) {
        let is_requested =
            self.in_flight.iter().any(|(_, purpose)| matches!(purpose, RequestPurpose::Successor(open) if *open == id));
        let known = self.replica.keyspaces().find(|info| info.id == id);
        if let Some(name) = known.map(|info| info.name.clone()).filter(|_| !is_requested) {
            self.send_request(
                RequestPurpose::Successor(id),
                BrowserRequest::Keyspace(KeyspaceQuery::Show { name }),
                out,
            );
        }
    }

    /// Reads an object from the node. A later write to it replaces the state that was read.
    pub fn fetch(&mut self, query: QueryId, place: Place, out: &mut Vec<Action>) {
        let get = Get { place: place.clone(), r: None, min_ctx: None };
        self.send_request(RequestPurpose::Object(query, place), BrowserRequest::Data(DataRequest::Get(get)), out);
    }

    /// Gives one input to the replica, and turns its effects into actions.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Action>) {
        let mut effects = Vec::new();
        self.replica.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Commit(records) => out.push(Action::Commit(records)),
                Effect::Keep(witness) => out.push(Action::Keep(witness)),
                Effect::Send { request, body } => {
                    self.send(request, BrowserRequest::Data(body), DEADLINE_MS, out);
                }
                Effect::Watch { collection, cursor } => self.subscribe(collection, cursor, out),
                Effect::Unwatch(collection) => self.unsubscribe(&collection),
                Effect::Reconnect => self.hang_up(now, None, out),
                Effect::Changed(place) => out.push(Action::Changed(place)),
                Effect::CollectionChanged(collection) => out.push(Action::CollectionChanged(collection)),
                Effect::Resolved { write, outcome } => out.push(Action::Resolved { write, outcome }),
            }
        }
    }

    fn hang_up(&mut self, now: Now, why: Option<RequestError>, out: &mut Vec<Action>) {
        if self.conversation.is_some() {
            out.push(Action::HangUp(why));
            self.closed(now, out);
        }
    }

    fn fail_queries(&mut self, out: &mut Vec<Action>) {
        self.is_welcome = false;
        self.subscriptions.clear();
        for (_, purpose) in std::mem::take(&mut self.in_flight) {
            if let RequestPurpose::Keyspace(query) | RequestPurpose::Object(query, _) = purpose {
                out.push(Action::Responded { query, response: Err(QueryError::ConnectionLost) });
            }
        }
    }

    fn send_request(
        &mut self,
        purpose: RequestPurpose,
        body: BrowserRequest,
        out: &mut Vec<Action>,
    ) -> Option<RequestId> {
        if !self.is_welcome {
            if let RequestPurpose::Keyspace(query) | RequestPurpose::Object(query, _) = purpose {
                out.push(Action::Responded { query, response: Err(QueryError::ConnectionLost) });
            }
            return None;
        }
        self.queries_count += 1;
        // The replica numbers its own requests from 1, without this bit.
        let request = RequestId(QUERY_BIT | self.queries_count);
        let waits = matches!(&body, BrowserRequest::Data(DataRequest::Watch(watch)) if watch.cursor.is_some());
        self.in_flight.push((request, purpose));
        self.send(request, body, if waits { WAIT_MS } else { DEADLINE_MS }, out);
        Some(request)
    }

    fn send(&self, request: RequestId, body: BrowserRequest, deadline_ms: u32, out: &mut Vec<Action>) {
        if self.is_welcome {
            out.push(Action::Send(Conversation::request(request, body, deadline_ms)));
        }
    }

    fn on_response(
        &mut self,
        now: Now,
        purpose: RequestPurpose,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Action>,
    ) {
        let (query, response) = match (purpose, response) {
            (RequestPurpose::Keyspace(query), Ok(ClientResponse::Keyspace(info))) => {
                self.handle(now, Input::Keyspace(info), out);
                (query, Ok(QueryResult::Keyspace))
            }
            (RequestPurpose::Object(query, place), Ok(ClientResponse::Got(got))) => {
                let Ok(object) = Object::decode_shared(&got.object) else {
                    return out.push(Action::Responded { query, response: Err(QueryError::Senseless) });
                };
                let told =
                    Told { place: place.clone(), object, context: got.context, horizon: got.horizon, cursor: None };
                self.handle(now, Input::Told(told), out);
                let reading = self.replica.fetched(&place);
                (query, Ok(QueryResult::Object(place, Box::new(reading))))
            }
            (RequestPurpose::Keyspace(query) | RequestPurpose::Object(query, _), response) => {
                (query, Err(response.map_or_else(QueryError::Refused, |_| QueryError::Senseless)))
            }
            (RequestPurpose::Successor(_), Ok(ClientResponse::Keyspace(info))) => {
                return self.handle(now, Input::Keyspace(info), out);
            }
            (RequestPurpose::Successor(id), Err(RequestError::UnknownKeyspace { .. })) => {
                return self.handle(now, Input::Dropped(id), out);
            }
            // Any response will do for a ping. A failed look-up is repeated after the next `KeyspaceGone`.
            (RequestPurpose::Subscription(_) | RequestPurpose::Successor(_) | RequestPurpose::Ping, _) => return,
        };

        out.push(Action::Responded { query, response });
    }

    fn subscribe(&mut self, collection: Collection, cursor: Option<Bytes>, out: &mut Vec<Action>) {
        let place = Place { keyspace: collection.keyspace, collection: collection.name.clone(), key: Bytes::new() };
        let kept = cursor.and_then(|cursor| codec::decode::<Watching>(&cursor).ok());
        // Only held keys can turn out to be gone. If none are held, the first transmission can be interrupted and
        // continue from its cursor.
        let held = || Some(self.replica.told_keys(&collection)).filter(|held| !held.is_empty());
        let unnamed = if kept.is_none() { held() } else { None };
        let watching = kept.unwrap_or_else(|| Watching::new(place, true));
        self.unsubscribe(&collection);
        self.subscriptions.push(Subscription { collection: collection.clone(), watching, request: None, unnamed });
        self.continue_subscription(collection, out);
    }

    fn subscription(&mut self, collection: &Collection) -> Option<&mut Subscription> {
        self.subscriptions.iter_mut().find(|open| open.collection == *collection)
    }

    fn unsubscribe(&mut self, collection: &Collection) {
        self.subscriptions.retain(|open| open.collection != *collection);
    }

    /// Sends the next request of a subscription.
    fn continue_subscription(&mut self, collection: Collection, out: &mut Vec<Action>) {
        let Some(subscription) = self.subscription(&collection) else { return };
        let body = BrowserRequest::Data(subscription.watching.request());
        let request = self.send_request(RequestPurpose::Subscription(collection.clone()), body, out);
        if let Some(subscription) = self.subscription(&collection) {
            subscription.request = request;
        }
    }

    /// Handles the response to the open request of a subscription.
    fn on_subscription_response(
        &mut self,
        now: Now,
        collection: &Collection,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Action>,
    ) {
        let Some(subscription) = self.subscription(collection) else { return };

        if let Err(error @ RequestError::Forbidden { .. }) = response {
            self.unsubscribe(collection);
            return out.push(Action::Refused(collection.clone(), error));
        }
        let horizon = response.as_ref().map_or(Day::NONE, ClientResponse::horizon);
        let Some(events) = response.ok().and_then(|response| subscription.watching.on_response(response)) else {
            self.unsubscribe(collection);
            return self.handle(now, Input::WatchEnded(collection.clone()), out);
        };

        // While the whole collection is sent again, no cursor is stored, because the list `unnamed` is not
        // stored either.
        let cursor = subscription.unnamed.is_none().then(|| codec::encode(&subscription.watching).freeze());
        let last = events.len().saturating_sub(1);
        for (at, event) in events.into_iter().enumerate() {
            match event {
                WatchEvent::Changed(row) => {
                    if let Some(told) = self.read_row(collection, row, cursor.clone().filter(|_| at == last)) {
                        self.handle(now, Input::Told(Told { horizon, ..told }), out);
                    }
                }
                WatchEvent::CaughtUp => self.caught_up(now, collection, out),
                WatchEvent::Restarted => {
                    let unnamed = Some(self.replica.told_keys(collection));
                    if let Some(subscription) = self.subscription(collection) {
                        subscription.unnamed = unnamed;
                    }
                }
            }
        }

        self.continue_subscription(collection.clone(), out);
    }

    /// Notes that a row of a subscription has arrived, and decodes it.
    fn read_row(&mut self, collection: &Collection, row: Row, cursor: Option<Bytes>) -> Option<Told> {
        let unnamed = self.subscription(collection).and_then(|open| open.unnamed.as_mut());
        unnamed.map(|unnamed| unnamed.remove(&row.key));
        let place = Place { keyspace: collection.keyspace, collection: row.collection, key: row.key };
        // An unreadable row is skipped. Otherwise it would end the subscription again and again.
        let object = Object::decode_shared(&row.object).ok()?;
        Some(Told { place, object, context: row.context?, horizon: Day::NONE, cursor })
    }

    fn caught_up(&mut self, now: Now, collection: &Collection, out: &mut Vec<Action>) {
        let Some(subscription) = self.subscription(collection) else { return };
        let gone = subscription.unnamed.take().unwrap_or_default();
        let cursor = codec::encode(&subscription.watching).freeze();
        self.handle(now, Input::CaughtUp { collection: collection.clone(), cursor, gone }, out);
    }
}

/// Set in the ids of requests that do not come from the replica.
const QUERY_BIT: u64 = 1 << 63;
/// How long a node may take to respond to a request. Guess.
const DEADLINE_MS: u32 = 5_000;
/// How long a node waits for a change before it responds that there was none.
const WAIT_MS: u32 = 20_000;
/// Largest jump of the browser's clock after which a connection is kept, in ms. Nodes ignore as much.
const CLOCK_STEP_MS_MAX: u64 = 5_000;

#[cfg(test)]
mod tests;
