//! The last step of a local write: a node has responded.
//!
//! | response | what happens to the entry |
//! |---|---|
//! | acknowledged | It leaves the outbox, and its delta joins the held rows. |
//! | an error that may pass | It is sent again after a pause, without a limit on the attempts. |
//! | an error that another form avoids | See `documents` and `crowded`. |
//! | a copy of the store may have sent it | It is given up as `Uncertain` (`copies`). |
//! | any other error | It is given up, and kept for the application. |

use std::time::Duration;

use shoal_client::session::Verdict;
use shoal_protocol::client::{ClientResponse, Written};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::RequestId;
use shoal_protocol::object::Object;
use shoal_protocol::time::Now;

use super::journal::Record;
use super::outbox::{Dequeued, Entry, Stage};
use super::{Effect, EntryId, Failure, Outcome, Replica};

impl Replica {
    /// Handles the response to a write, or to the read before it.
    pub(super) fn on_response(
        &mut self,
        now: Now,
        request: RequestId,
        response: Result<ClientResponse, RequestError>,
        out: &mut Vec<Effect>,
    ) {
        let Some(id) = self.delivery.complete(request) else { return };

        match response {
            Ok(ClientResponse::Written(written)) => self.acked(id, &written, out),
            Ok(ClientResponse::Got(got)) if self.outbox.is_unchecked(id) => {
                self.recheck_document(now, id, &got, out)
            }
            Ok(ClientResponse::Got(got)) if self.is_reading_to_freeze(id) => {
                self.freeze_after_read(now.wall, id, Some(got), out)
            }
            Ok(ClientResponse::Got(got)) if self.delivery.is_reading(id) => {
                self.on_read(now, id, &got, out)
            }
            // The response does not fit the request, so the outcome is unknown.
            Ok(_) => {
                self.delivery.doubt(id);
                self.delivery.pause(now.instant, id, Duration::ZERO);
            }
            Err(error) => self.on_error(now, id, error, out),
        }
    }

    /// Moves an acknowledged write from the outbox into the held rows.
    fn acked(&mut self, id: EntryId, written: &Written, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let place = entry.place.clone();
        let is_bound = entry.is_bound();

        // A bound entry has its delta. For one without a session, the node has made it.
        let mut delta = &written.delta;
        if let Some(bound) = entry.bound() {
            self.minter.verdict(bound.dot, Verdict::Applied);
            delta = &bound.delta;
        }
        let Ok(delta) = Object::decode_shared(delta) else {
            return self.give_up(id, Failure::Uncertain, out);
        };
        self.held.merge(&place, &delta, &written.context, None);
        if !is_bound {
            self.refuse_partial_resets(id, &place, &delta, out);
        }

        // Later reads demand this write, in case they go to a region that lacks it. They cannot
        // demand one that fallback nodes hold, because the primaries may not have it yet.
        if written.fallbacks == 0
            && self.keyspace(place.keyspace).is_some_and(|info| info.area.is_some())
        {
            self.held.set_written(&place, Some(&written.context));
        }

        self.journal.note(Record::Entry(id));
        self.journal.note(Record::Identity);
        self.delivery.forget(id);
        let dequeued = self.outbox.acked(id, &delta, &written.context);
        if !is_bound {
            // The overlay still has the entry's preview, which would show beside the node's delta.
            self.outbox.refresh(&place);
        }
        self.advance_queue(&dequeued);
        self.end_spent_family();

        for write in dequeued.writes {
            let outcome = if is_bound { Outcome::Acked } else { Outcome::AckedAtLeastOnce };
            out.push(Effect::Resolved { write, outcome });
        }
        out.push(Effect::Changed(place));
    }

    /// Stores the entries that changed because another one left the queue of their key. If the next
    /// is sessionless and now the first, it is sent after that commit.
    fn advance_queue(&mut self, dequeued: &Dequeued) {
        for changed in &dequeued.changed {
            self.journal.note(Record::Entry(*changed));
        }
        let Some(next) = dequeued.next_unbound else { return };
        self.journal.note(Record::Entry(next));
        if let Some(entry) = self.outbox.entry(next)
            && self.outbox.first_sessionless(&entry.place) == Some(next)
        {
            self.journal.next.ready.push(next);
        }
    }

    /// Handles the errors that have a remedy of their own, and passes on all others.
    fn on_error(&mut self, now: Now, id: EntryId, error: RequestError, out: &mut Vec<Effect>) {
        if matches!(error, RequestError::SessionExpired | RequestError::ForeignSession) {
            return self.on_session_error(now, id, out);
        }
        if matches!(error, RequestError::WrittenByCopy) {
            return self.give_up_to_copy(id, out);
        }
        if self.outbox.is_unchecked(id) && self.may_succeed_without_read(id, &error) {
            return self.release_unchecked(id);
        }
        if self.is_reading_to_freeze(id) && self.may_succeed_without_read(id, &error) {
            return self.freeze_after_read(now.wall, id, None, out);
        }
        if self.delivery.is_reading(id) && self.can_skip_read(id, &error) {
            return self.skip_read(id);
        }
        if self.read_again(now, id, &error) {
            return;
        }
        // A quota on the rate or on connections passes by itself. One on storage does not.
        if matches!(error, RequestError::QuotaExceeded { .. }) && !error.is_retryable() {
            return self.over_quota(now, id);
        }
        if self.stays_in_session(id)
            && matches!(&error, RequestError::Limit { limit, .. } if limit == "actors")
        {
            return self.over_session_limit(now, id, out);
        }
        if matches!(error, RequestError::Crowded) && self.may_have_left_session(id) {
            return self.give_up_to_copy(id, out);
        }
        if self.fall_back(now.instant, id, &error) {
            return;
        }
        self.retry_or_give_up(now, id, error, out);
    }

    /// Returns whether the write of an entry may succeed although its read has failed with `error`,
    /// while waiting for the read would not help.
    pub(super) fn may_succeed_without_read(&self, id: EntryId, error: &RequestError) -> bool {
        // A keyspace with weak or sloppy writes has asked for availability.
        let is_relaxed = self
            .outbox
            .entry(id)
            .and_then(|entry| self.keyspace(entry.place.keyspace))
            .is_some_and(|info| info.spec.is_relaxed_write(None, None));
        let lacks_quorum = matches!(error, RequestError::Unavailable { .. });
        !is_transient(error) || (is_relaxed && lacks_quorum)
    }

    /// Handles a request that was refused for its session.
    fn on_session_error(&mut self, now: Now, id: EntryId, out: &mut Vec<Effect>) {
        let past = self.outbox.entry(id).and_then(|entry| self.past_session_of(entry));
        if let Some(past) = past.filter(|_| !self.delivery.is_reading(id)) {
            self.lose_entries_of(past, out);
            return self.outbox.connected();
        }

        // The pause is for a sessionless entry, which outlives the session and is sent again.
        self.delivery.pause(now.instant, id, Duration::ZERO);
        self.lose_session(out);
        self.reconnect(out);
    }

    /// Schedules another attempt if the error may pass, and otherwise gives the write up.
    fn retry_or_give_up(
        &mut self,
        now: Now,
        id: EntryId,
        error: RequestError,
        out: &mut Vec<Effect>,
    ) {
        if error.may_have_happened() {
            self.delivery.doubt(id);
        }
        if matches!(error, RequestError::Unavailable { .. } | RequestError::WrongRegion { .. }) {
            self.stall_collection(id);
        }

        // The replica forgets a keyspace when another one has taken its name. It cannot come back.
        let is_replaced =
            matches!(&error, RequestError::KeyspaceGone { id } if self.keyspace(*id).is_none());
        let may_pass =
            is_transient(&error) || (is_about_gaps(&error) && !self.holds_up_renewal(now, id));
        if !may_pass || is_replaced {
            return self.refused(id, error, out);
        }

        let at_least = if matches!(error, RequestError::KeyspaceGone { .. }) {
            LOOK_UP_PAUSE
        } else {
            Duration::from_millis(error.retry_after_ms().unwrap_or(0).into())
        };
        self.delivery.pause(now.instant, id, at_least);
    }

    /// Lets the writes to other collections go before those to the collection of `id`, whose
    /// replicas are unavailable.
    fn stall_collection(&mut self, id: EntryId) {
        let Some(failed) = self.outbox.entry(id) else { return };
        // The whole outbox is searched only once for each entry, not after each of its attempts.
        let is_new = self.delivery.stall(id);
        if !is_new {
            return;
        }

        for (id, entry) in self.outbox.iter() {
            if entry.place.collection == failed.place.collection
                && entry.place.keyspace == failed.place.keyspace
            {
                self.delivery.stall(id);
            }
        }
    }

    /// Returns whether an entry that was refused for gaps in the key's context (earlier writes that
    /// the node lacks) would keep the session from being renewed. That is so if no earlier write of
    /// this replica is left that could close them. Other writers of a shared key can cause such
    /// gaps, which must not stop the writes to all keys.
    fn holds_up_renewal(&self, now: Now, id: EntryId) -> bool {
        if !self.needs_session(now) {
            return false;
        }
        let Some(entry) = self.outbox.entry(id) else { return false };
        self.outbox.bound_at(&entry.place).first() == Some(&id)
    }

    /// Keeps a write that a storage quota has refused, until there is room for it.
    fn over_quota(&mut self, now: Now, id: EntryId) {
        // The wait can be long, and the write must not then win over newer ones.
        self.delivery.treat_as_offline(id);
        let is_unstored = !self.delivery.may_have_happened(id);
        self.outbox.set_unstored(id, is_unstored);
        self.journal.note(Record::Entry(id));

        // A later delete of the key may be what makes room, so it must not wait behind this entry.
        // The entry is dropped in its favour, unless a node may have stored it: a delete can remove
        // only what a node has acknowledged.
        if is_unstored && let Some(later) = self.outbox.replacement_of(id) {
            self.close(id);
            self.end_additions(id);
            self.delivery.forget(id);
            let dequeued = self.outbox.absorb(id, later);
            self.journal.note(Record::Entry(later));
            return self.advance_queue(&dequeued);
        }

        // The session is due for renewal, which a bound entry would block. So the entry goes on
        // without the session, as at a crowded key. An addition waits for the next session, in
        // which a copy of the store can recognize it.
        if !self.minter.may_bind(now.wall)
            && let Some(entry) = self.outbox.entry(id).filter(|entry| entry.is_bound())
        {
            if is_unstored && !entry.operation.additions().is_empty() {
                let place = entry.place.clone();
                self.delivery.forget(id);
                self.outbox.unbind(id, Stage::Waiting);
                return self.outbox.refresh(&place);
            }
            return self.crowded_out(now.instant, id);
        }
        self.delivery.pause(now.instant, id, QUOTA_PAUSE);
    }

    /// Gives up a write that nodes will never accept. It is `Uncertain` if an earlier attempt may
    /// have been stored.
    pub(super) fn refused(&mut self, id: EntryId, error: RequestError, out: &mut Vec<Effect>) {
        let failure = match self.close(id) {
            Verdict::Refused => Failure::Refused(error),
            Verdict::Applied | Verdict::Unknown => Failure::Uncertain,
        };
        self.give_up(id, failure, out);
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

    /// Lets the session add no more to the counters of an entry that leaves without an ack. A copy
    /// of the store may yet deliver its bytes, or may have delivered its addition.
    fn end_additions(&mut self, id: EntryId) {
        if let Some((session, entry)) = self.minter.session.as_mut().zip(self.outbox.entry(id)) {
            session.end_additions(&entry.place, &entry.operation);
        }
    }

    /// Gives a write up: the page no longer shows it, and the outbox keeps it for the application.
    pub(super) fn give_up(&mut self, id: EntryId, failure: Failure, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        out.push(Effect::Changed(entry.place.clone()));
        self.end_additions(id);
        self.delivery.forget(id);
        self.journal.note(Record::Entry(id));
        let dequeued = self.outbox.fail(id, failure.clone());

        // Report it only when it is durable. After a crash before that, the write would be open
        // again.
        for write in &dequeued.writes {
            self.journal.next.outcomes.push((*write, Outcome::GivenUp(failure.clone())));
        }
        self.advance_queue(&dequeued);
    }
}

/// Returns whether the same write may be accepted later. This includes errors that other clients
/// pass to their callers, because the caller of an offline write may be gone. A full disk can get
/// space again, a node may not have heard of a new keyspace yet, and the host leaves a wrong
/// region.
fn is_transient(error: &RequestError) -> bool {
    error.is_retryable()
        || matches!(
            error,
            RequestError::KeyspaceGone { .. }
                | RequestError::DiskFull
                | RequestError::WrongRegion { .. }
        )
}

/// Returns whether a write was refused because the key's context would have too many gaps. Writes
/// that arrive out of order leave gaps, which close when the earlier ones arrive.
fn is_about_gaps(error: &RequestError) -> bool {
    matches!(error, RequestError::Limit { limit, .. } if limit == "ranges" || limit == "removals")
}

/// Pause after `KeyspaceGone`. Meanwhile `tab` looks the name up again, and the result decides.
/// Guess: a shorter pause repeats the write before that result, and a longer one delays the first
/// writes to a new keyspace.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(1);
/// Pause after a storage quota has refused a write. Nodes take about this long to notice freed
/// space.
const QUOTA_PAUSE: Duration = Duration::from_secs(5);
