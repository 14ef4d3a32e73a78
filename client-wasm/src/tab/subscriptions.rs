//! Subscriptions: one watch for each held collection, and what the host is told about it.
//!
//! A subscription sends one request after the other:
//!
//! 1. It asks for a *cursor* that marks the present, unless it has a stored one.
//! 2. It lists the held keys that the cursor does not cover yet, page by page, from the greatest
//!    down. Each page is stored as done, so a new connection or a wider range repeats none.
//! 3. It asks for the changes after the cursor, again and again. If the nodes no longer have them,
//!    it goes back to 1.
//!
//! It is *live* when it has listed all keys after a new cursor, or has received the changes since a
//! stored one. Until then its requests have a short deadline, because a node reports only at the
//! deadline that nothing has changed.
//!
//! Invariants:
//! - A page is read after the cursor was made, so no change falls between them.
//! - A cursor is never stored before the rows that came with it.
//!
//! Source: docs/design/browser.md#subscriptions.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Got, Page, Scan, ScanScope};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::RequestId;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::Now;
use shoal_protocol::watch::{Changes, Watch};

use super::{Action, DEADLINE_MS, QueryError, RequestPurpose, Tab};
use crate::conversation::BrowserRequest;
use crate::replica::{Collection, Gap, Input, KeyRange, ListedRange, ServerRows};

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
    cursor: Option<Bytes>,
    /// The open request.
    pub(super) request: Option<RequestId>,
    step: Step,
    /// The keys that have changed locally since it was last live. A page may not have them yet.
    changed: SortedSet<Bytes>,
    /// Whether the cursor has reached the present during this connection.
    is_current: bool,
    /// Whether the host was told so, and no listing has begun since.
    is_live: bool,
    /// Whether it was live, and its last request has ended without a change.
    is_idle: bool,
    /// The rows that have come since it began to catch up.
    backlog_count: usize,
}

/// What the open request is for.
#[derive(Debug)]
enum Step {
    /// A cursor, or the changes after it.
    Watching,
    /// A page of a gap.
    Listing(Gap),
    /// One of the keys that a page lacks.
    Reading(Place, UnconfirmedPage),
}

/// A page that has arrived, and lacks some keys that are held.
#[derive(Debug)]
struct UnconfirmedPage {
    /// The keys that it covers.
    range: KeyRange,
    /// The held keys that it lacks. Those that are left at the end no longer exist.
    missing: SortedSet<Bytes>,
    /// Keys that are read one by one. The page may be older than a local write. It also has no
    /// tombstones, which tell how much of the session's running totals was deleted.
    to_read: SortedSet<Bytes>,
}

impl Tab {
    pub(super) fn subscribe(
        &mut self,
        now: Now,
        collection: Collection,
        cursor: Option<Bytes>,
        out: &mut Vec<Action>,
    ) {
        // A wider range replaces the subscription, which has nothing to catch up on if it was live.
        let was_current = self.subscription(&collection).is_some_and(|open| open.is_current);
        self.unsubscribe(&collection);
        self.subscriptions.push(Subscription {
            collection: collection.clone(),
            is_current: was_current && cursor.is_some(),
            cursor,
            request: None,
            step: Step::Watching,
            changed: SortedSet::new(),
            is_live: false,
            is_idle: false,
            backlog_count: 0,
        });
        self.continue_subscription(now, &collection, out);
    }

    /// Keeps a listing in progress from dropping a key that has changed locally.
    pub(super) fn note_change(&mut self, place: &Place) {
        let Some(open) = self.subscription(&Collection::of(place)) else { return };
        if !open.is_live {
            open.changed.insert(place.key.clone());
        }
        if let Step::Reading(_, page) = &mut open.step
            && page.missing.contains(&place.key)
        {
            page.to_read.insert(place.key.clone());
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
        let waits =
            |open: &&mut Subscription| open.cursor.is_some() && matches!(open.step, Step::Watching);
        match self.subscription(collection).filter(waits) {
            Some(open) if open.is_idle => 3 * WAIT_MS,
            Some(open) if open.is_current => WAIT_MS,
            Some(_) if !has_failed => CATCH_UP_MS,
            Some(_) | None => DEADLINE_MS,
        }
    }

    /// Sends the next request of a subscription, and tells the host its state.
    fn continue_subscription(&mut self, now: Now, collection: &Collection, out: &mut Vec<Action>) {
        let KeyRange { from, to } = self.replica.range(collection);
        let gap = self.replica.gap(now.wall, collection);
        let Some(subscription) = self.subscription(collection) else { return };

        let cursor = subscription.cursor.clone();
        let is_complete = cursor.is_some() && gap.is_none();
        let request = match gap.filter(|_| cursor.is_some()) {
            Some(gap) => {
                let scan = next_page(collection, &gap);
                subscription.step = Step::Listing(gap);
                DataRequest::Scan(scan)
            }
            None => {
                subscription.step = Step::Watching;
                let watch = Watch::new(collection.start(), cursor);
                DataRequest::Watch(Watch { from: Some(from), to: Some(to), ..watch })
            }
        };

        let is_live = subscription.is_current && is_complete;
        if is_live && !subscription.is_live {
            subscription.changed = SortedSet::new();
            out.push(Action::Subscription(collection.clone(), SubscriptionState::Live));
        }
        subscription.is_live = is_live;
        self.send_for_subscription(collection, request, out);
    }

    fn send_for_subscription(
        &mut self,
        collection: &Collection,
        request: DataRequest,
        out: &mut Vec<Action>,
    ) {
        let purpose = RequestPurpose::Subscription(collection.clone());
        let request = self.send_request(purpose, BrowserRequest::Data(request), out);
        if let Some(subscription) = self.subscription(collection) {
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
        let Some(subscription) = self.subscription(collection) else { return };
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                return self.subscription_failed(now, collection, QueryError::Refused(error), out);
            }
        };

        match (std::mem::replace(&mut subscription.step, Step::Watching), response) {
            (Step::Watching, ClientResponse::Changes(changes)) => {
                self.on_changes(now, collection, changes, out)
            }
            (Step::Listing(gap), ClientResponse::Page(page)) if page.complete => {
                let changed = subscription.changed.clone();
                let Some(range) = covered_by(&page, gap) else {
                    return self.subscription_failed(now, collection, QueryError::Incomplete, out);
                };
                let mut unconfirmed = self.compare_page(now, collection, range, &page);
                for key in changed.into_iter().filter(|key| unconfirmed.missing.contains(key)) {
                    unconfirmed.to_read.insert(key);
                }
                self.on_page(now, collection, page, out);
                self.confirm_page(now, collection, unconfirmed, out);
            }
            (Step::Reading(place, mut page), ClientResponse::Got(got)) => {
                let Got { object, context, horizon, .. } = got;
                self.handle(
                    now,
                    Input::Rows(ServerRows::one(&place, object, context, horizon)),
                    out,
                );
                page.missing.remove(&place.key);
                page.to_read.remove(&place.key);
                self.confirm_page(now, collection, page, out);
            }
            _ => return self.subscription_failed(now, collection, QueryError::Incomplete, out),
        }

        if self.subscription(collection).is_some_and(|open| !open.is_live) {
            out.push(Action::Subscription(collection.clone(), SubscriptionState::Behind));
        }
    }

    fn on_changes(
        &mut self,
        now: Now,
        collection: &Collection,
        changes: Changes,
        out: &mut Vec<Action>,
    ) {
        let Changes { rows, cursor, horizon, has_more } = changes;
        let is_partial = self.replica.range(collection) != KeyRange::all();
        let keep = self.replica.keep(collection);
        let Some(subscription) = self.subscription(collection) else { return };

        let is_first = subscription.cursor.is_none();
        if is_first && cursor.is_none() {
            return self.subscription_failed(now, collection, QueryError::Incomplete, out);
        }

        // Of a long backlog, all but the last keys would be dropped again. Listing these is
        // quicker.
        let is_catching_up = has_more && !subscription.is_current && !is_first;
        subscription.backlog_count =
            if is_catching_up { subscription.backlog_count + rows.len() } else { 0 };
        let skips_backlog =
            keep.range.is_empty() && subscription.backlog_count > keep.last_count as usize;
        let cursor = cursor.filter(|_| !skips_backlog);

        subscription.cursor.clone_from(&cursor);
        subscription.is_idle = subscription.is_live && rows.is_empty() && cursor.is_some();
        // Waiting for an empty response would never end in a busy collection.
        let was_current = subscription.is_current;
        subscription.is_current = cursor.is_some() && (was_current || is_first || !has_more);

        // The cursor of a range also passes the changes of other keys. The next connection should
        // not read these again.
        let is_worth_storing = !rows.is_empty() || is_partial || !was_current;
        if cursor.is_none() {
            self.handle(now, Input::WatchRestarted(collection.clone()), out);
        } else if is_worth_storing {
            // One input has the rows and their cursor, so that they are committed together.
            let received = ServerRows { collection: collection.clone(), rows, horizon, cursor };
            self.handle(now, Input::Rows(received), out);
        }
        self.continue_subscription(now, collection, out);
    }

    /// Finds the held keys that a page lacks, and those of them that must be read one by one.
    fn compare_page(
        &self,
        now: Now,
        collection: &Collection,
        range: KeyRange,
        page: &Page,
    ) -> UnconfirmedPage {
        let mut missing = self.replica.held_keys(collection, &range);
        let mut to_read = SortedSet::new();
        for key in self.replica.own_keys(collection) {
            if range.contains(&key) {
                to_read.insert(key);
            }
        }
        for row in &page.rows {
            missing.remove(&row.key);
            to_read.remove(&row.key);
        }

        for key in missing.iter() {
            let place = Place { key: key.clone(), ..collection.start() };
            // Only a read tells a key that was deleted from one that has not reached this region.
            if self.replica.may_be_missing_in_region(&place, now.wall) {
                to_read.insert(place.key);
            }
        }
        UnconfirmedPage { range, missing, to_read }
    }

    fn on_page(&mut self, now: Now, collection: &Collection, page: Page, out: &mut Vec<Action>) {
        let Page { mut rows, horizon, .. } = page;
        // The replica stores rows most quickly in ascending order.
        if rows.first().map(|row| &row.key) > rows.last().map(|row| &row.key) {
            rows.reverse();
        }
        let received = ServerRows { collection: collection.clone(), rows, horizon, cursor: None };
        self.handle(now, Input::Rows(received), out);
    }

    /// Reads the next key that a page has left in doubt. After the last one, its range is listed.
    fn confirm_page(
        &mut self,
        now: Now,
        collection: &Collection,
        mut page: UnconfirmedPage,
        out: &mut Vec<Action>,
    ) {
        let Some(subscription) = self.subscription(collection) else { return };
        if let Some(key) = page.to_read.pop_first() {
            let place = Place { key, ..collection.start() };
            subscription.step = Step::Reading(place.clone(), page);
            let get = Get { place, r: None, min_ctx: None, level: None };
            return self.send_for_subscription(collection, DataRequest::Get(get), out);
        }

        let listed =
            ListedRange { collection: collection.clone(), range: page.range, gone: page.missing };
        self.handle(now, Input::Listed(listed), out);
        self.continue_subscription(now, collection, out);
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
}

/// Returns the request for the page of a gap that is next to the keys that are here.
fn next_page(collection: &Collection, gap: &Gap) -> Scan {
    let KeyRange { from, to } = gap.range.clone();
    let scope = ScanScope::Collection(collection.name.clone());
    let limit = gap.rows_max.min(PAGE_ROWS);
    let scan = Scan { reverse: gap.descends, ..Scan::new(collection.keyspace, scope, limit) };

    // The near end is where an earlier page has ended. That can be longer than a key, and so only
    // fits into a cursor.
    let cursor_at = |key| Some(codec::encode(&(&collection.name, key)).freeze());
    if gap.descends {
        Scan { from: Some(from), cursor: cursor_at(to), ..scan }
    } else {
        Scan { to: Some(to), cursor: cursor_at(from), ..scan }
    }
}

/// Returns the part of a gap that its page covers; `None` if the page's cursor is unreadable.
fn covered_by(page: &Page, gap: Gap) -> Option<KeyRange> {
    let Some(cursor) = &page.cursor else { return Some(gap.range) };
    let (_, end): (Bytes, Bytes) = codec::decode(cursor).ok()?;
    Some(if gap.descends {
        KeyRange { from: end, ..gap.range }
    } else {
        KeyRange { to: end, ..gap.range }
    })
}

/// Most rows of a page. Guess: storing them takes one task of some tens of milliseconds. Smaller
/// pages need more round trips.
const PAGE_ROWS: u32 = 500;
/// How long a node waits for a change before it responds that there was none. A subscription that
/// is dropped counts at its node until then, so only an idle one waits three times as long.
const WAIT_MS: u32 = 20_000;
/// The same until a subscription is live. Guess: replicas need much less to report their changes. A
/// longer time delays the state `Live` after each connection. With a shorter one, the request fails
/// if they are slow.
const CATCH_UP_MS: u32 = 1_000;
