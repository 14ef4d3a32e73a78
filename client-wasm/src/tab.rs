//! The client of a browser tab, without I/O: the replica, its connection to a node, its
//! subscriptions, and single reads.
//!
//! Shape: the host reports events, and performs the actions that it gets, in order. There is one
//! connection at a time. A subscription sends one request after the other
//! (`shoal_client::watching`). When a connection ends, the replica sends its open writes again on
//! the next one; other open requests fail with `ConnectionLost`.
//! Source: docs/design/requests.md#watches, docs/design/browser.md#writes.

mod residency;
mod subscriptions;

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{ClientResponse, DataRequest, Get};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId, RequestId};
use shoal_protocol::object::Object;
use shoal_protocol::region::Level;
use shoal_protocol::time::{Instant, Now};

use self::residency::Residency;
use self::subscriptions::Subscription;
pub use self::subscriptions::SubscriptionState;
use crate::conversation::{BrowserCall, BrowserRequest, Conversation, KeyspaceQuery, NodeMessage};
use crate::replica::WriteId;
use crate::replica::{
    Collection, Effect, Input, LocalWrite, NodeTime, Outcome, Reading, Replica, ServerRows,
    StoreError, StoredRecord,
};

/// The client of the leading tab, which acts for all tabs.
#[derive(Debug)]
pub struct Tab {
    replica: Replica,
    /// `None` without a connection.
    conversation: Option<Conversation>,
    /// Whether the node has accepted the connection.
    is_accepted: bool,
    /// Without a token, `Unauthenticated` refuses one request, and the connection goes on.
    has_token: bool,
    /// The browser's clocks when the node told its time.
    welcomed_at: Now,
    /// When the hello of this connection was sent.
    opened_at: Instant,
    subscriptions: Vec<Subscription>,
    /// The open requests, except those of the replica.
    in_flight: Vec<(RequestId, RequestPurpose)>,
    queries_count: u64,
    /// Whether a subscription has failed on this connection, perhaps because its deadline was too
    /// short.
    has_subscription_failed: bool,
    /// `Forbidden` responses that wait for `confirm_refusal`, each with its number.
    refusals: Vec<(u64, RequestId, RequestError)>,
    residency: Residency,
}

/// One task for the host. Actions must be performed in order.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(PartialEq, Eq))]
pub enum Action {
    /// Write all records in one durable transaction, then report `Input::Committed` or
    /// `Input::CommitFailed`.
    Commit(Vec<StoredRecord>),
    /// Send these bytes to the node.
    Send(Bytes),
    /// Close the connection. If the node asked for that, its reason is given. Another connection
    /// may be opened at once.
    HangUp(Option<RequestError>),
    /// This node accepted the connection.
    Welcomed(NodeId),
    /// A place that has or had open writes may show another state than before.
    Changed(Place),
    /// The page with this start was written or removed.
    PageChanged(Place),
    /// The collection became held or complete, has another range, or is no longer held.
    CollectionChanged(Collection),
    /// The state of a held collection's subscription.
    Subscription(Collection, SubscriptionState),
    /// The access token does not allow a request. If a newer token has other grants, connect again
    /// with that one. Otherwise call `confirm_refusal` with this number.
    CheckToken(u64),
    /// The node cannot take a write now. The tab tries again after a pause.
    Delayed(RequestError),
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

impl Action {
    /// Returns the regions that the action's error names: the one without a quorum, or those of a
    /// confined keyspace.
    #[must_use]
    pub fn regions(&self) -> &[String] {
        if let Self::Delayed(error)
        | Self::Subscription(_, SubscriptionState::Failed(QueryError::Refused(error)))
        | Self::Responded { response: Err(QueryError::Refused(error)), .. } = self
        {
            if let RequestError::Unavailable { region, .. } = error {
                return region.as_slice();
            }
            if let RequestError::WrongRegion { regions, .. } = error {
                return regions;
            }
        }
        &[]
    }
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
    InvalidResponse,
    /// The response may lack rows. Ask again.
    #[error("too few replicas responded")]
    Incomplete,
}

impl QueryError {
    /// Returns the error's stable code, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::ConnectionLost => "offline",
            Self::Refused(error) => error.code(),
            Self::InvalidResponse => "protocol",
            Self::Incomplete => "unavailable",
        }
    }
}

#[derive(Debug)]
enum RequestPurpose {
    Subscription(Collection),
    Ping,
    Keyspace(QueryId),
    Object(QueryId, Place),
    /// The id of a keyspace that the node does not know any more. The request looks up the keyspace
    /// that now has its name.
    Successor(KeyspaceId),
}

impl Tab {
    /// Creates the client from a stored replica; see `Replica::load`.
    ///
    /// # Errors
    /// See `StoreError`.
    pub fn load(records: Vec<StoredRecord>, seed: u64) -> Result<Self, StoreError> {
        let replica = Replica::load(records, seed)?;
        Ok(Self {
            replica,
            conversation: None,
            is_accepted: false,
            has_token: false,
            welcomed_at: Now::default(),
            opened_at: Instant::default(),
            subscriptions: Vec::new(),
            in_flight: Vec::new(),
            queries_count: 0,
            has_subscription_failed: false,
            refusals: Vec::new(),
            residency: Residency::default(),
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
        self.is_accepted
    }

    /// Returns when the host has to send `Input::Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.replica.next_deadline()
    }

    /// Starts a conversation on a new connection.
    pub fn opened(&mut self, now: Now, access_token: Option<String>, out: &mut Vec<Action>) {
        if self.conversation.is_some() {
            self.closed(now, out);
        }
        self.opened_at = now.instant;
        self.has_token = access_token.is_some();
        self.conversation = Some(Conversation::default());
        let (session, claim) = self.replica.session(self.replica.time(now.wall));
        out.push(Action::Send(Conversation::hello(session, claim, access_token)));
    }

    /// Ends the conversation, because the connection ended or could not be opened.
    pub fn closed(&mut self, now: Now, out: &mut Vec<Action>) {
        if self.conversation.take().is_some() {
            self.fail_queries(out);
            // These requests had no effect, so they must not be put in doubt with those in flight.
            for (_, request, _) in std::mem::take(&mut self.refusals) {
                self.handle(now, Input::Deferred(request), out);
            }
        }
        self.handle(now, Input::Disconnected, out);
    }

    /// Handles bytes from the node.
    pub fn received(&mut self, now: Now, bytes: &[u8], out: &mut Vec<Action>) {
        let Some(conversation) = &mut self.conversation else { return };
        let Ok(messages) = conversation.received(bytes) else {
            return self.hang_up(now, None, out);
        };

        for message in messages {
            match message {
                NodeMessage::Welcome(welcome) => {
                    self.is_accepted = true;
                    self.welcomed_at = now;
                    let round_trip = now.instant.since(self.opened_at);
                    self.handle(now, Input::Time(NodeTime { wall: welcome.wall, round_trip }), out);
                    out.push(Action::Welcomed(welcome.node));
                    self.enter_region(welcome.region, out);
                    self.handle(now, Input::Connected(welcome.session), out);
                }
                // The access token has expired. The next connection uses a new one and sends the
                // request again.
                NodeMessage::Response {
                    request,
                    response: Err(error @ RequestError::Unauthenticated { .. }),
                } if self.has_token => {
                    self.handle(now, Input::Deferred(request), out);
                    return self.hang_up(now, Some(error), out);
                }
                // The user may have got this right since the token was issued. So the refusal is
                // held back until the host has looked for a newer token.
                NodeMessage::Response {
                    request,
                    response:
                        Err(
                            error @ (RequestError::Forbidden { .. }
                            | RequestError::Restricted { .. }),
                        ),
                } => {
                    self.queries_count += 1;
                    self.refusals.push((self.queries_count, request, error));
                    out.push(Action::CheckToken(self.queries_count));
                }
                NodeMessage::Response { request, response } => {
                    self.route(now, request, response, out)
                }
                NodeMessage::Goodbye(error) => {
                    if matches!(error, RequestError::SessionExpired | RequestError::ForeignSession)
                    {
                        self.handle(now, Input::SessionRefused, out);
                    }
                    return self.hang_up(now, Some(error), out);
                }
            }
        }
    }

    /// Accepts the refusal of `Action::CheckToken` as final. Does nothing if its connection has
    /// ended.
    pub fn confirm_refusal(&mut self, now: Now, number: u64, out: &mut Vec<Action>) {
        if let Some(at) = self.refusals.iter().position(|(known, ..)| *known == number) {
            let (_, request, error) = self.refusals.swap_remove(at);
            self.route(now, request, Err(error), out);
        }
    }

    /// Hands a response to the sender of its request.
    fn route(
        &mut self,
        now: Now,
        request: RequestId,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Action>,
    ) {
        let response = self.residency.on_response(request, response);
        if let Err(RequestError::KeyspaceGone { id }) = response {
            self.look_for_successor(id, out);
        }
        let purpose = self.in_flight.iter().position(|(open, _)| *open == request);
        match purpose.map(|at| self.in_flight.swap_remove(at).1) {
            Some(RequestPurpose::Subscription(collection)) => {
                // The subscription may have been replaced since it sent the request.
                if self.subscription(&collection).is_some_and(|open| open.request == Some(request))
                {
                    self.on_subscription_response(now, &collection, response, out);
                }
            }
            Some(purpose) => self.on_response(now, purpose, response, out),
            // The request is a write of the replica, or the read before one.
            None => {
                if let Err(error) = &response
                    && (error.is_retryable()
                        || matches!(
                            error,
                            RequestError::DiskFull
                                | RequestError::QuotaExceeded { .. }
                                | RequestError::WrongRegion { .. }
                        ))
                {
                    out.push(Action::Delayed(error.clone()));
                }
                self.handle(now, Input::Response { request, response }, out);
            }
        }
    }

    /// Writes, based on what this tab shows.
    pub fn write(&mut self, now: Now, write: LocalWrite, out: &mut Vec<Action>) {
        // If the browser's clock was set, or the device has slept, a node must tell the time again.
        let passed_ms = now.instant.since(self.welcomed_at.instant).as_millis() as u64;
        if self.is_accepted
            && now.wall.0.abs_diff(self.welcomed_at.wall.0 + passed_ms) > CLOCK_STEP_MS_MAX
        {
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
        self.send_request(
            RequestPurpose::Keyspace(query),
            BrowserRequest::Keyspace(KeyspaceQuery::Show { name }),
            out,
        );
    }

    /// Looks up the name of a keyspace that the node does not know: the keyspace was dropped, or
    /// the node has not heard of it yet. Does nothing while such a request is open.
    fn look_for_successor(&mut self, id: KeyspaceId, out: &mut Vec<Action>) {
        let is_requested = self
            .in_flight
            .iter()
            .any(|(_, purpose)| matches!(purpose, RequestPurpose::Successor(open) if *open == id));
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
    pub fn fetch(
        &mut self,
        query: QueryId,
        place: Place,
        level: Option<Level>,
        out: &mut Vec<Action>,
    ) {
        let get =
            Get { place: place.clone(), r: None, min_ctx: self.replica.own_write(&place), level };
        self.send_request(
            RequestPurpose::Object(query, place),
            BrowserRequest::Data(DataRequest::Get(get)),
            out,
        );
    }

    /// Gives one input to the replica, and turns its effects into actions.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Action>) {
        let mut effects = Vec::new();
        self.replica.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Commit(records) => out.push(Action::Commit(records)),
                Effect::Send { request, body, session } => {
                    let bytes =
                        if let DataRequest::Write(write) = &body { write.delta.len() } else { 0 };
                    let deadline_ms = DEADLINE_MS + bytes as u32 / SLOW_BYTES_PER_MS;
                    let call = self.call(request, BrowserRequest::Data(body), deadline_ms);
                    self.send(request, &BrowserCall { session, ..call }, out);
                }
                Effect::Watch { collection, cursor } => {
                    self.subscribe(now, collection, cursor, out)
                }
                Effect::Unwatch(collection) => self.unsubscribe(&collection),
                Effect::Reconnect => self.hang_up(now, None, out),
                Effect::Changed(place) => {
                    self.note_change(&place);
                    out.push(Action::Changed(place));
                }
                Effect::PageChanged(start) => out.push(Action::PageChanged(start)),
                Effect::CollectionChanged(collection) => {
                    out.push(Action::CollectionChanged(collection))
                }
                Effect::Resolved { write, outcome } => {
                    out.push(Action::Resolved { write, outcome })
                }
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
        self.is_accepted = false;
        self.subscriptions.clear();
        self.has_subscription_failed = false;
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
        if !self.is_accepted {
            if let RequestPurpose::Keyspace(query) | RequestPurpose::Object(query, _) = purpose {
                out.push(Action::Responded { query, response: Err(QueryError::ConnectionLost) });
            }
            return None;
        }
        self.queries_count += 1;
        // The replica numbers its own requests from 1, without this bit.
        let request = RequestId(QUERY_BIT | self.queries_count);
        let deadline_ms = if let RequestPurpose::Subscription(collection) = &purpose {
            self.subscription_deadline_ms(collection)
        } else {
            DEADLINE_MS
        };
        self.in_flight.push((request, purpose));
        let call = self.call(request, body, deadline_ms);
        self.send(request, &call, out);
        Some(request)
    }

    /// Returns the message for a request in the session of the connection.
    fn call(&mut self, request: RequestId, body: BrowserRequest, deadline_ms: u32) -> BrowserCall {
        BrowserCall {
            deadline_ms,
            request: self.withhold(request, body),
            expects_original_name: !self.replica.keyspaces().any(|info| info.is_renamed),
            session: None,
        }
    }

    fn send(&self, request: RequestId, call: &BrowserCall, out: &mut Vec<Action>) {
        if self.is_accepted {
            out.push(Action::Send(Conversation::request(request, call)));
        }
    }

    fn on_response(
        &mut self,
        now: Now,
        purpose: RequestPurpose,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Action>,
    ) {
        // The read may have failed because it demanded a write that this region lacks. It is
        // reported once, and the next read goes without that demand.
        if let (RequestPurpose::Object(_, place), Err(error)) = (&purpose, &response)
            && !error.is_retryable()
            && !matches!(error, RequestError::WrongRegion { .. })
        {
            self.replica.forget_own_write(place);
        }
        let (query, response) = match (purpose, response) {
            (RequestPurpose::Keyspace(query), Ok(ClientResponse::Keyspace(info))) => {
                self.handle(now, Input::Keyspace(info), out);
                (query, Ok(QueryResult::Keyspace))
            }
            (RequestPurpose::Object(query, place), Ok(ClientResponse::Got(got))) => {
                if Object::decode_shared(&got.object).is_err() {
                    return out.push(Action::Responded {
                        query,
                        response: Err(QueryError::InvalidResponse),
                    });
                }
                let rows = ServerRows::one(&place, got.object, got.context, got.horizon);
                self.handle(now, Input::Rows(rows), out);
                let reading = self.replica.fetched(&place);
                (query, Ok(QueryResult::Object(place, Box::new(reading))))
            }
            (RequestPurpose::Keyspace(query) | RequestPurpose::Object(query, _), response) => (
                query,
                Err(response.map_or_else(QueryError::Refused, |_| QueryError::InvalidResponse)),
            ),
            (RequestPurpose::Successor(_), Ok(ClientResponse::Keyspace(info))) => {
                return self.handle(now, Input::Keyspace(info), out);
            }
            (RequestPurpose::Successor(id), Err(mut error)) => {
                if matches!(error, RequestError::UnknownKeyspace { .. }) {
                    self.handle(now, Input::Dropped(id), out);
                    error = RequestError::KeyspaceGone { id };
                }
                for held in self.replica.collections().filter(|held| held.keyspace == id) {
                    let state = SubscriptionState::Failed(QueryError::Refused(error.clone()));
                    out.push(Action::Subscription(held.clone(), state));
                }
                return;
            }
            // Any response will do for a ping. A failed look-up is repeated after the next
            // `KeyspaceGone`.
            (
                RequestPurpose::Subscription(_)
                | RequestPurpose::Successor(_)
                | RequestPurpose::Ping,
                _,
            ) => return,
        };

        out.push(Action::Responded { query, response });
    }
}

/// Set in the ids of requests that do not come from the replica.
const QUERY_BIT: u64 = 1 << 63;
/// How long a node may take to respond to a request. Guess: a shorter time fails requests that a
/// busy node would have served. A longer one delays the retry when replicas are silent.
pub(crate) const DEADLINE_MS: u32 = 5_000;
/// A write gets the further time that it needs between the nodes at this rate. Guess: its part of a
/// narrow link. A write that ends at its deadline is sent again, and would then never fit.
const SLOW_BYTES_PER_MS: u32 = 32;
/// Largest jump of the browser's clock after which a connection is kept, in ms. A node tolerates
/// the same error of its own clock.
const CLOCK_STEP_MS_MAX: u64 = 5_000;

#[cfg(test)]
mod tests;
