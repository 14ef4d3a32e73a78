//! Subscriptions: one watch for each held collection, and what the host is told about it.
//!
//! Shape: a subscription sends one request after the other (`shoal_client::watching`). It is *live*
//! when it has listed the collection, or has received the changes since its stored cursor. Until
//! then its requests have a short deadline, because a node reports only at the deadline that
//! nothing has changed.
//! Invariant: a cursor is never stored before the rows that came with it.

use bytes::Bytes;
use shoal_client::watching::{WatchEvent, Watching};
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Row};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::RequestId;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::Now;

use super::{Action, DEADLINE_MS, QueryError, RequestPurpose, Tab};
use crate::conversation::BrowserRequest;
use crate::replica::{Collection, Input, KeyRange, ServerRows};

/// The state of a subscription. It ends with the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionState {
    /// The node sends content that this replica lacks.
    Behind,
    /// Changes arrive as they are made.
    Live,
    /// No changes arrive. The tab tries again after a pause; after `Forbidden`, only on the next
    /// connection or the next `Input::Hold`.
    Failed(QueryError),
}

#[derive(Debug)]
pub(super) struct Subscription {
    collection: Collection,
    watching: Watching,
    /// The open request.
    pub(super) request: Option<RequestId>,
    is_live: bool,
    /// Whether it was live, and its last request has ended without a change.
    is_idle: bool,
    /// Set while the whole collection is sent again: the held keys that have not come yet. Keys
    /// that are left at the end no longer exist.
    not_listed: Option<SortedSet<Bytes>>,
    /// Keys that are read one by one if the listing lacks them. The listing may be older than a
    /// local write. It also has no tombstones, which tell how much of the session's running totals
    /// was deleted.
    to_read: SortedSet<Bytes>,
    /// The one of these that the open request reads.
    reading: Option<Place>,
}

impl Tab {
    pub(super) fn subscribe(
        &mut self,
        collection: Collection,
        cursor: Option<Bytes>,
        out: &mut Vec<Action>,
    ) {
        let place = Place {
            keyspace: collection.keyspace,
            collection: collection.name.clone(),
            key: Bytes::new(),
        };
        let kept = cursor.and_then(|cursor| codec::decode::<Watching>(&cursor).ok());
        let is_new = kept.is_none();
        let watching = kept.unwrap_or_else(|| Watching::new(place, true));
        self.unsubscribe(&collection);
        self.subscriptions.push(Subscription {
            collection: collection.clone(),
            watching,
            request: None,
            is_live: false,
            is_idle: false,
            not_listed: None,
            to_read: SortedSet::new(),
            reading: None,
        });
        if is_new {
            self.begin_listing(&collection);
        }
        self.continue_subscription(collection, out);
    }

    fn begin_listing(&mut self, collection: &Collection) {
        let held = self.replica.held_keys(collection);
        let own = self.replica.own_keys(collection);
        if let Some(subscription) = self.subscription(collection) {
            // Only held keys can turn out to be gone. Without any, the listing can be interrupted
            // and continue from its cursor.
            subscription.not_listed = (!held.is_empty()).then_some(held);
            subscription.to_read = own;
        }
    }

    /// Keeps a listing in progress from dropping a key that has changed locally.
    pub(super) fn note_change(&mut self, place: &Place) {
        if let Some(Subscription { not_listed: Some(not_listed), to_read, .. }) =
            self.subscription(&Collection::of(place))
            && not_listed.contains(&place.key)
        {
            to_read.insert(place.key.clone());
        }
    }

    pub(super) fn subscription(&mut self, collection: &Collection) -> Option<&mut Subscription> {
        self.subscriptions.iter_mut().find(|open| open.collection == *collection)
    }

    pub(super) fn unsubscribe(&mut self, collection: &Collection) {
        self.subscriptions.retain(|open| open.collection != *collection);
    }

    /// Returns the deadline for the next request of a subscription.
    pub(super) fn subscription_deadline_ms(&mut self, collection: &Collection) -> u32 {
        let has_failed = self.has_subscription_failed;
        match self.subscription(collection) {
            Some(open) if open.is_idle => 3 * WAIT_MS,
            Some(open) if open.is_live => WAIT_MS,
            Some(open) if open.watching.is_waiting() && !has_failed => CATCH_UP_MS,
            Some(_) | None => DEADLINE_MS,
        }
    }

    /// Sends the next request of a subscription.
    fn continue_subscription(&mut self, collection: Collection, out: &mut Vec<Action>) {
        let KeyRange { from, to } = self.replica.range(&collection);
        let Some(subscription) = self.subscription(&collection) else { return };
        let body = BrowserRequest::Data(match subscription.reading.clone() {
            Some(place) => DataRequest::Get(Get { place, r: None, min_ctx: None, level: None }),
            None => subscription.watching.request_within(Some(from), Some(to)),
        });
        let request =
            self.send_request(RequestPurpose::Subscription(collection.clone()), body, out);
        if let Some(subscription) = self.subscription(&collection) {
            subscription.request = request;
        }
    }

    /// Handles the response to the open request of a subscription.
    pub(super) fn on_subscription_response(
        &mut self,
        now: Now,
        collection: &Collection,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Action>,
    ) {
        let is_partial = self.replica.range(collection) != KeyRange::all();
        let Some(subscription) = self.subscription(collection) else { return };

        let response = match response {
            Ok(response) => response,
            Err(error) => {
                return self.subscription_failed(now, collection, QueryError::Refused(error), out);
            }
        };
        let horizon = response.horizon();
        let has_caught_up =
            !subscription.is_live && subscription.watching.is_waiting() && ends_backlog(&response);
        let events = match (subscription.reading.take(), response) {
            // A single read after the listing. `CaughtUp` leads to the next one, if there is one.
            (Some(Place { collection, key, .. }), ClientResponse::Got(got)) => {
                let row = Row { collection, key, object: got.object, context: Some(got.context) };
                Some(vec![WatchEvent::Changed(row), WatchEvent::CaughtUp])
            }
            (_, response) => subscription.watching.on_response(response),
        };
        let Some(mut events) = events else {
            return self.subscription_failed(now, collection, QueryError::Incomplete, out);
        };
        if has_caught_up {
            events.push(WatchEvent::CaughtUp);
        }
        subscription.is_live &= subscription.watching.is_waiting();
        subscription.is_idle = subscription.is_live && events.is_empty();
        if !subscription.is_live {
            out.push(Action::Subscription(collection.clone(), SubscriptionState::Behind));
        }

        // While the whole collection is sent again, no cursor is stored, because the list
        // `not_listed` is not stored either.
        let cursor = subscription
            .not_listed
            .is_none()
            .then(|| codec::encode(&subscription.watching).freeze());
        // Hand the rows to the replica in one input, so that they are committed with their cursor.
        let mut rows = Vec::with_capacity(events.len());
        let mut end = None;
        for event in events {
            if let WatchEvent::Changed(row) = event {
                subscription.not_listed.as_mut().map(|not_listed| not_listed.remove(&row.key));
                subscription.to_read.remove(&row.key);
                rows.push(row);
            } else {
                end = Some(event);
            }
        }
        // The cursor of a range also passes the changes of other keys. The next connection should
        // not read these again.
        if !rows.is_empty() || is_partial && subscription.watching.is_waiting() {
            let cursor = cursor.filter(|_| end.is_none());
            self.handle(
                now,
                Input::Rows(ServerRows { collection: collection.clone(), rows, horizon, cursor }),
                out,
            );
        }
        match end {
            Some(WatchEvent::CaughtUp) => self.caught_up(now, collection, out),
            Some(WatchEvent::Restarted) => self.begin_listing(collection),
            Some(WatchEvent::Changed(_) | WatchEvent::Progress) | None => {}
        }

        self.continue_subscription(collection.clone(), out);
    }

    fn subscription_failed(
        &mut self,
        now: Now,
        collection: &Collection,
        error: QueryError,
        out: &mut Vec<Action>,
    ) {
        self.unsubscribe(collection);
        if matches!(error, QueryError::Refused(RequestError::Forbidden { .. })) {
            self.handle(now, Input::WatchForbidden(collection.clone()), out);
        } else {
            self.has_subscription_failed = true;
            self.handle(now, Input::WatchEnded(collection.clone()), out);
        }
        // This node may only not have heard of the keyspace yet. The look-up of its name decides.
        if !matches!(error, QueryError::Refused(RequestError::KeyspaceGone { .. })) {
            out.push(Action::Subscription(collection.clone(), SubscriptionState::Failed(error)));
        }
    }

    fn caught_up(&mut self, now: Now, collection: &Collection, out: &mut Vec<Action>) {
        let Some(subscription) =
            self.subscriptions.iter_mut().find(|open| open.collection == *collection)
        else {
            return;
        };
        // Only a read tells a key that was deleted from one that has not reached this region.
        if subscription.to_read.is_empty()
            && let Some(not_listed) = &subscription.not_listed
        {
            for key in not_listed.iter() {
                let place = Place { key: key.clone(), ..subscription.watching.place().clone() };
                if self.replica.may_be_missing_in_region(&place, now.wall) {
                    subscription.to_read.insert(place.key);
                }
            }
        }
        if let Some(key) = subscription.to_read.pop_first() {
            subscription.reading = Some(Place { key, ..subscription.watching.place().clone() });
            return;
        }
        subscription.is_live = true;
        let gone = subscription.not_listed.take().unwrap_or_default();
        let cursor = codec::encode(&subscription.watching).freeze();
        self.handle(now, Input::CaughtUp { collection: collection.clone(), cursor, gone }, out);
        out.push(Action::Subscription(collection.clone(), SubscriptionState::Live));
    }
}

/// Returns whether the node has sent all changes so far. Waiting for an empty response would never
/// end in a busy collection.
const fn ends_backlog(response: &ClientResponse) -> bool {
    matches!(response, ClientResponse::Changes(changes) if changes.cursor.is_some() && !changes.has_more)
}

/// How long a node waits for a change before it responds that there was none. A subscription that
/// is dropped counts at its node until then, so only an idle one waits three times as long.
const WAIT_MS: u32 = 20_000;
/// The same until a subscription is live. Guess: replicas need much less to report their changes. A
/// longer time delays the state `Live` after each connection. With a shorter one, the request fails
/// if they are slow.
const CATCH_UP_MS: u32 = 1_000;
