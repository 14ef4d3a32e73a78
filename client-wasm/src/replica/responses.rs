//! The replica's reactions to a node: to the connection, to responses, and to subscriptions.

use std::time::Duration;

use bytes::Bytes;
use shoal_client::session::Verdict;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, Row, SessionGrant, Written};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::RequestId;
use shoal_protocol::object::Object;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::{Instant, Now};

use super::held::Progress;
use super::journal::Record;
use super::outbox::{Entry, Stage};
use super::{Collection, Effect, EntryId, Failure, KeyRange, Outcome, Replica, Told, crowded};

impl Replica {
    /// Notes the region of the next connection.
    pub(crate) fn set_region(&mut self, region: String) {
        self.minter.region = region;
    }

    /// Begins with the node's session, and subscribes to all held collections.
    pub(super) fn connected(&mut self, grant: SessionGrant, out: &mut Vec<Effect>) {
        if self.minter.grant() != Some(grant) {
            self.lose_session(EntryId(0), out);
            self.minter.adopt(grant);
            self.journal.note(Record::Identity);
        }
        self.delivery.connected();
        self.outbox.connected();
        self.held.disconnected();
        out.extend(self.held.collections.iter().map(|(collection, progress)| Effect::Watch {
            collection: collection.clone(),
            cursor: progress.cursor.clone(),
        }));
    }

    pub(super) fn disconnected(&mut self) {
        self.delivery.disconnected();
        self.held.disconnected();
    }

    /// Gives up the session. Entries that may have been sent under it are given up, too, and so is
    /// every entry up to `doubtful`. Bound entries that were not sent wait to be bound again.
    /// Sessionless entries need no session.
    pub(super) fn lose_session(&mut self, doubtful: EntryId, out: &mut Vec<Effect>) {
        let open: Vec<EntryId> = self.outbox.open().collect();
        for id in open {
            let is_bound = self.outbox.entry(id).is_some_and(Entry::is_bound);
            if id <= doubtful || is_bound && self.delivery.may_have_happened(id) {
                self.give_up(id, Failure::Uncertain, out);
            } else if is_bound {
                self.delivery.forget(id);
                self.outbox.unbind(id, Stage::Waiting);
                self.journal.note(Record::Entry(id));
            }
        }
        self.outbox.refresh_all();
        self.minter.renounce();
        self.journal.note(Record::Identity);
    }

    /// Handles the response to a write, or to the read before it.
    pub(super) fn on_response(
        &mut self,
        now: Now,
        request: RequestId,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Effect>,
    ) {
        let Some(id) = self.delivery.landed(request) else { return };

        match response {
            Ok(ClientResponse::Got(got)) if self.delivery.is_reading(id) => {
                self.on_read(now, id, &got, out)
            }
            Ok(ClientResponse::Written(written)) => self.acked(id, &written, out),
            Ok(_) => {
                self.delivery.doubt(id);
                self.delivery.pause(now.instant, id, Duration::ZERO);
            }
            Err(RequestError::SessionExpired | RequestError::ForeignSession) => {
                // A sessionless entry outlives the session, and is sent again.
                self.delivery.pause(now.instant, id, Duration::ZERO);
                self.lose_session(EntryId(0), out);
                self.disconnected();
                out.push(Effect::Reconnect);
            }
            Err(error) if self.read_again(now, id, &error) => {}
            Err(error @ RequestError::QuotaExceeded { .. }) if !error.is_retryable() => {
                self.over_quota(now, id)
            }
            Err(error) if self.fall_back(now.instant, id, &error) => {}
            Err(error) => self.not_taken(now, id, error, out),
        }
    }

    /// Moves an acknowledged write from the outbox into the server's state.
    fn acked(&mut self, id: EntryId, written: &Written, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let place = entry.place.clone();
        let is_exact = entry.is_bound();
        let mut delta = &written.delta;
        if let Some(bound) = entry.bound() {
            self.minter.verdict(bound.dot, Verdict::Applied);
            delta = &bound.delta;
        }
        let Ok(delta) = Object::decode_shared(delta) else {
            return self.give_up(id, Failure::Uncertain, out);
        };

        self.held.merge(&place, &delta, &written.context, None);
        if written.fallbacks == 0
            && self.keyspace(place.keyspace).is_some_and(|info| info.area.is_some())
        {
            self.held.set_written(&place, Some(&written.context));
        }
        self.journal.note(Record::Entry(id));
        self.journal.note(Record::Identity);
        self.delivery.forget(id);
        let left = self.outbox.acked(id, &delta, &written.context);
        if !is_exact {
            self.outbox.refresh(&place);
        }
        self.note_heir(&left);
        for write in left.writes {
            let outcome = if is_exact { Outcome::Acked } else { Outcome::AckedAtLeastOnce };
            out.push(Effect::Resolved { write, outcome });
        }
        out.push(Effect::Changed(place));
    }

    /// Handles an error: another attempt follows, or the write is given up.
    fn not_taken(&mut self, now: Now, id: EntryId, error: RequestError, out: &mut Vec<Effect>) {
        if error.may_have_happened() {
            self.delivery.doubt(id);
        }
        if matches!(error, RequestError::Unavailable { .. } | RequestError::WrongRegion { .. }) {
            self.stall(id);
        }
        let is_replaced =
            matches!(&error, RequestError::KeyspaceGone { id } if self.keyspace(*id).is_none());
        let may_pass = is_passing(&error) || (is_gapped(&error) && !self.holds_up_renewal(now, id));
        if may_pass && !is_replaced {
            let at_least = if matches!(error, RequestError::KeyspaceGone { .. }) {
                LOOK_UP_PAUSE
            } else {
                Duration::from_millis(error.retry_after_ms().unwrap_or(0).into())
            };
            return self.delivery.pause(now.instant, id, at_least);
        }
        self.refused(id, error, out);
    }

    /// Lets the writes to other collections pass those to the collection of `id`.
    fn stall(&mut self, id: EntryId) {
        let Some(failed) = self.outbox.entry(id).filter(|_| self.delivery.stall(id)) else {
            return;
        };
        for (id, entry) in self.outbox.iter() {
            if entry.place.collection == failed.place.collection
                && entry.place.keyspace == failed.place.keyspace
            {
                self.delivery.stall(id);
            }
        }
    }

    /// Keeps a write until there is room for it. It does not hold up the delete of its key, unless
    /// it may be stored: a delete can remove only what a node has acknowledged.
    fn over_quota(&mut self, now: Now, id: EntryId) {
        self.delivery.waive_winning(id);
        let is_unstored = !self.delivery.may_have_happened(id);
        self.outbox.set_unstored(id, is_unstored);
        self.journal.note(Record::Entry(id));
        if let Some(later) = self.outbox.replacement_of(id).filter(|_| is_unstored) {
            self.close(id);
            self.delivery.forget(id);
            let left = self.outbox.absorb(id, later);
            self.journal.note(Record::Entry(later));
            self.note_heir(&left);
        } else if !self.minter.may_bind(now.wall)
            && self.outbox.entry(id).is_some_and(Entry::is_bound)
        {
            // A bound entry would end with its session, and no new session begins before that.
            self.crowded_out(now.instant, id);
        } else {
            self.delivery.pause(now.instant, id, QUOTA_PAUSE);
        }
    }

    /// Returns whether writes wait for the next session, and no earlier write can close the gaps
    /// before this one. Other writers of a shared key can cause such gaps, which must not stop the
    /// writes to all keys.
    fn holds_up_renewal(&self, now: Now, id: EntryId) -> bool {
        let is_first = |entry: &Entry| self.outbox.bound_at(&entry.place).first() == Some(&id);
        self.needs_session(now) && self.outbox.entry(id).is_some_and(is_first)
    }

    /// Gives up a write that nodes will never accept. It is `Uncertain` if an earlier attempt may
    /// have been stored.
    pub(super) fn refused(&mut self, id: EntryId, error: RequestError, out: &mut Vec<Effect>) {
        let refused = self.close(id) == Verdict::Refused;
        self.give_up(id, if refused { Failure::Refused(error) } else { Failure::Uncertain }, out);
    }

    /// Tells the session that a node has refused an entry. Returns the verdict that may be
    /// reported.
    pub(super) fn close(&mut self, id: EntryId) -> Verdict {
        let verdict =
            if self.delivery.may_have_happened(id) { Verdict::Unknown } else { Verdict::Refused };
        let Some(dot) = self.outbox.entry(id).and_then(Entry::dot) else { return verdict };
        self.journal.note(Record::Identity);
        self.minter.verdict(dot, verdict)
    }

    /// Sends the entries that are ready.
    pub(super) fn send(&mut self, out: &mut Vec<Effect>) {
        while let Some((request, id)) = self.delivery.next() {
            let Some(entry) = self.outbox.entry(id) else { continue };
            if entry.is_unstored {
                self.delivery.landed(request);
                self.outbox.set_unstored(id, false);
                self.journal.note(Record::Entry(id));
                self.journal.next.ready.push(id);
                continue;
            }
            let body = if let Some(bound) = entry.bound() {
                DataRequest::Write(bound.request_with_fallback(self.delivery.is_written_online(id)))
            } else if entry.is_unread() {
                DataRequest::Get(Get {
                    place: entry.place.clone(),
                    r: None,
                    min_ctx: None,
                    level: entry.level,
                })
            } else {
                let operate = crowded::request(entry, self.delivery.is_written_online(id));
                self.freeze(&operate.place);
                DataRequest::OperateOnCopy(operate)
            };
            out.push(Effect::Send { request, body });
        }
    }

    /// Handles the states of keys from a node.
    pub(super) fn told(
        &mut self,
        Told { collection, rows, horizon, cursor }: Told,
        out: &mut Vec<Effect>,
    ) {
        let mut place = collection.start();
        for Row { key, object, context: proof, .. } in rows {
            // An unreadable row is skipped. Otherwise it would end the subscription again and
            // again.
            let (Ok(context), Some(proof)) = (Object::context_in(&object), proof) else { continue };
            // A copy of this replica has used the same session. All writes up to the last one in
            // the loaded store may have been sent by both.
            if self.minter.is_doubled_in(&context) {
                self.lose_session(self.loaded, out);
                self.disconnected();
                out.push(Effect::Reconnect);
            }
            place.key = key;
            self.held.learn(&place, &object, &proof, horizon);
            if self.outbox.is_open(&place) {
                self.preview_unread(&place);
                out.push(Effect::Changed(place.clone()));
            }
        }
        if let Some(cursor) = cursor {
            self.held.move_on(&collection, cursor);
            self.journal.note(Record::Collection(collection));
        }
    }

    /// Handles the end of a first listing: `gone` are the held keys that the server no longer has.
    pub(super) fn caught_up(
        &mut self,
        collection: Collection,
        cursor: Bytes,
        gone: SortedSet<Bytes>,
        out: &mut Vec<Effect>,
    ) {
        for key in gone {
            let place = Place { key, ..collection.start() };
            self.held.pages.set(&place, None);
            out.push(Effect::Changed(place));
        }
        let Some(progress) = self.held.collections.get_mut(&collection) else { return };
        progress.cursor = Some(cursor);
        progress.is_forbidden = false;
        progress.again_at = None;
        self.journal.note(Record::Collection(collection.clone()));
        if progress.listed != progress.range {
            progress.listed = progress.range.clone();
            out.push(Effect::CollectionChanged(collection));
        }
    }

    pub(super) fn forbidden(&mut self, collection: &Collection, out: &mut Vec<Effect>) {
        self.empty(collection, out);
        if let Some(progress) = self.held.collections.get_mut(collection) {
            progress.is_forbidden = true;
        }
    }

    /// Deletes the rows and the cursor of a collection that stays held.
    pub(super) fn empty(&mut self, collection: &Collection, out: &mut Vec<Effect>) {
        if self.listed(collection).is_some() || self.held.pages.of(collection).next().is_some() {
            let range = self.range(collection);
            self.release(collection, out);
            self.held
                .collections
                .insert(collection.clone(), Progress { range, ..Progress::default() });
        }
    }

    /// Sets the range of a collection. A narrower one keeps its subscription. Any other is listed
    /// again, because the cursor has passed the changes of its new keys.
    pub(super) fn hold(&mut self, collection: Collection, range: KeyRange, out: &mut Vec<Effect>) {
        let known = self.held.collections.remove(&collection);
        let mut progress = known.filter(|progress| !progress.is_forbidden).unwrap_or_default();
        if progress.range != range {
            self.held.pages.trim(&collection, &range);
            self.journal.note(Record::Collection(collection.clone()));
            out.push(Effect::CollectionChanged(collection.clone()));
        }
        if progress.range.overlap(&range) != range {
            progress.cursor = None;
            progress.again_at = None;
            if self.delivery.is_connected() {
                out.push(Effect::Watch { collection: collection.clone(), cursor: None });
            }
        }
        progress.listed = progress.listed.overlap(&range);
        progress.range = range;
        self.held.collections.insert(collection, progress);
    }

    pub(super) fn release(&mut self, collection: &Collection, out: &mut Vec<Effect>) {
        self.held.release(collection);
        self.journal.note(Record::Collection(collection.clone()));
        out.push(Effect::CollectionChanged(collection.clone()));
        if self.delivery.is_connected() {
            out.push(Effect::Unwatch(collection.clone()));
        }
    }

    /// Subscribes again to collections whose subscription ended a while ago.
    pub(super) fn watch_again(&mut self, now: Instant, out: &mut Vec<Effect>) {
        for (collection, progress) in self.held.collections.iter_mut() {
            if progress.again_at.is_some_and(|at| at <= now) {
                progress.again_at = None;
                out.push(Effect::Watch {
                    collection: collection.clone(),
                    cursor: progress.cursor.clone(),
                });
            }
        }
    }
}

/// Returns whether the same write may be accepted later. A full disk can get space again, and an
/// offline write can be sent nowhere else. A node may not have heard of a new keyspace yet. The
/// host leaves a wrong region.
fn is_passing(error: &RequestError) -> bool {
    let is_unheard_of = matches!(error, RequestError::KeyspaceGone { .. });
    error.is_retryable()
        || is_unheard_of
        || matches!(error, RequestError::DiskFull | RequestError::WrongRegion { .. })
}

/// Returns whether a write was refused for gaps, which usually close when earlier writes arrive.
fn is_gapped(error: &RequestError) -> bool {
    matches!(error, RequestError::Limit { limit, .. } if limit == "ranges" || limit == "removals")
}

/// Pause after `KeyspaceGone`. Meanwhile `tab` looks the name up again, and the result decides.
/// Guess.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(1);
/// Pause after a storage quota has refused a write. Nodes take about this long to notice freed
/// space.
const QUOTA_PAUSE: Duration = Duration::from_secs(5);
