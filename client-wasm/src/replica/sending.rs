//! The way from the outbox to a node: an entry is bound, committed, and then sent.
//!
//! The entries of one key are bound in the order in which they were written, and each has seen
//! those before it. Several of them can be in flight at once. But an entry is not bound while an
//! earlier one of its key may still have to be bound anew, or to be taken out of a counter's total.

use shoal_client::session::BindError;
use shoal_protocol::address::Place;
use shoal_protocol::client::{CopyCheck, DataRequest, Get, Write};
use shoal_protocol::error::RequestError;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::{Instant, Now};

use super::journal::Record;
use super::outbox::{Entry, delta};
use super::seen::Seen;
use super::{Effect, EntryId, Failure, Replica, crowded};

/// The state of one key during one call of `bind_waiting`.
#[derive(Default)]
struct PlaceState {
    /// The joint effect of the earlier entries; computed when the first entry is bound.
    seen: Option<Seen>,
    /// Whether a bound counter operation has no verdict (applied, refused or unknown) yet.
    is_counting: bool,
    /// Whether this entry and all later ones must wait.
    is_blocked: bool,
}

impl Replica {
    /// Binds every waiting operation that may be sent, in the order in which they were written.
    pub(super) fn bind_waiting(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.delivery.is_connected() || !self.outbox.is_waiting() {
            return;
        }

        let mut states = SortedMap::new();
        while self.keeps_binding(now) {
            let Some(id) = self.outbox.next_due() else { break };
            self.try_bind(now, id, &mut states, out);
        }

        // Store the session's new state. In what the page sees, deltas now replace previews.
        for (place, state) in states.into_iter() {
            if state.seen.is_some() {
                self.journal.note(Record::Identity);
                self.outbox.refresh(&place);
            }
        }
        self.renew_session(now, out);
    }

    /// Binds one entry, unless it must wait.
    fn try_bind(
        &mut self,
        now: Now,
        id: EntryId,
        states: &mut SortedMap<Place, PlaceState>,
        out: &mut Vec<Effect>,
    ) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let Some(spec) = self.keyspace(entry.place.keyspace).map(|info| info.spec) else { return };

        // On the first entry of a key, look at those that are still open before it.
        let is_first = !states.contains_key(&entry.place);
        let state = states.or_default(&entry.place);
        if is_first {
            state.is_counting =
                self.outbox.has_before(id, |earlier| earlier.operation.binds_counters());
            // The entry could not remove the write of a past session before a node has proved it.
            state.is_blocked = self.outbox.has_before(id, |earlier| {
                earlier.reads.is_some() || self.past_session_of(earlier).is_some()
            });
        }

        // The entry waits behind the write of a document, and behind a write without a session. A
        // counter operation also waits behind another one. It is due again when that one leaves.
        let binds_counters = entry.operation.binds_counters();
        state.is_blocked |= binds_counters && state.is_counting
            || self.outbox.first_sessionless(&entry.place).is_some();
        if state.is_blocked {
            return;
        }
        if entry.needs_read() || self.outbox.is_unchecked(id) {
            self.delivery.begin_read(id);
            state.is_blocked = true;
            return;
        }

        let seen = state.seen.get_or_insert_with(|| self.outbox.before(id));
        seen.merge(&entry.acked);
        match self.minter.bind(now.wall, &spec, entry, seen) {
            Ok(bound) => {
                // The next entry of the key has seen this one.
                state.is_counting |= binds_counters;
                state.is_blocked = entry.reads.is_some();
                seen.proofs.join(&entry.seen.proofs);
                seen.object.merge_into(&delta(&bound));

                // `committed` releases the entry once its bytes are durable.
                self.journal.next.bound.push((id, bound.dot));
                self.journal.note(Record::Entry(id));
                self.outbox.bound(id, bound);
            }
            Err(BindError::EarlierOpen | BindError::SessionOver) => state.is_blocked = true,
            Err(BindError::Refused(error)) => self.give_up(id, Failure::Refused(error), out),
            Err(error) => {
                let refused = RequestError::BadRequest { reason: error.to_string() };
                self.give_up(id, Failure::Refused(refused), out);
            }
        }
    }

    /// Asks the host to store the changed records, unless a commit is running.
    pub(super) fn commit(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if let Some(records) = self.journal.begin(now) {
            let records = records.iter().map(|record| self.stored(record)).collect();
            out.push(Effect::Commit(records));
        }
    }

    /// Reports the outcomes and releases the entries that have waited for this commit.
    pub(super) fn committed(&mut self, out: &mut Vec<Effect>) {
        let batch = self.journal.committed();
        for (write, outcome) in batch.outcomes {
            out.push(Effect::Resolved { write, outcome });
        }

        // Leave out the entries that were given up or unbound during the commit.
        let mut bound = batch.bound;
        bound.retain(|(id, dot)| self.outbox.entry(*id).and_then(Entry::dot) == Some(*dot));
        for (id, _) in bound {
            self.delivery.mark_ready(id);
        }

        for id in batch.ready {
            // If the entry was bound anew during the commit, its bytes are not durable yet.
            let is_durable = self.journal.next.bound.iter().all(|(bound, _)| *bound != id);
            if is_durable && self.outbox.entry(id).is_some_and(Entry::is_sendable) {
                self.delivery.mark_ready(id);
            }
        }
    }

    /// Sends the entries that are ready.
    pub(super) fn send(&mut self, out: &mut Vec<Effect>) {
        while let Some((request, id)) = self.delivery.next() {
            let Some(entry) = self.outbox.entry(id) else { continue };

            // The write of a document may wait for a read of its key, and so may one without a
            // session. That read can become needless between two of its attempts.
            let is_read = self.outbox.is_unchecked(id)
                || (entry.needs_read() && !entry.is_bound())
                || self.lacks_state_to_freeze(id, entry);
            self.delivery.note_reading(id, is_read);
            if is_read {
                let get =
                    Get { place: entry.place.clone(), r: None, min_ctx: None, level: entry.level };
                out.push(Effect::Send { request, body: DataRequest::Get(get), session: None });
                continue;
            }

            if self.would_count_twice(id, entry) {
                self.give_up(id, Failure::Uncertain, out);
                continue;
            }

            // The store says that no node has this entry, because a quota has refused it. That must
            // be taken back durably before the next attempt, which may succeed.
            if entry.is_unstored {
                self.delivery.complete(request);
                self.outbox.set_unstored(id, false);
                self.journal.note(Record::Entry(id));
                self.journal.next.ready.push(id);
                continue;
            }

            // A write that was made just now must win under last-write-wins. One that was made
            // offline competes with its own timestamp.
            let is_written_online = self.delivery.is_written_online(id);
            let session = self.past_session_of(entry);
            let body = if let Some(bound) = entry.bound() {
                let can_fall_back = !self.stays_in_session(id);
                let must_win = is_written_online;
                let copy_check = self.copy_check(id, entry);
                // A check that left out a session would take it for that of a copy.
                if copy_check.as_ref().is_some_and(|it| it.minted.len() > CopyCheck::SESSIONS_MAX) {
                    self.give_up_to_copy(id, out);
                    continue;
                }
                DataRequest::Write(Write { can_fall_back, must_win, copy_check, ..bound.request() })
            } else {
                let operate = crowded::request(entry, is_written_online);
                self.freeze(&operate.place);
                DataRequest::OperateOnCopy(operate)
            };
            out.push(Effect::Send { request, body, session });
        }
    }
}
