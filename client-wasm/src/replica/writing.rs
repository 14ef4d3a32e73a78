//! Local writes: they enter the outbox at once, and are bound when a session can send them.

use shoal_client::session::BindError;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Context;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{self, Limits, Object, Operation, Path, validate};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::{Instant, Now};

use super::documents::Reads;
use super::journal::Record;
use super::outbox::{Entry, Left, Stage, delta};
use super::seen::Seen;
use super::{Basis, Effect, EntryId, Failure, LocalWrite, Outcome, Replica, WriteError, WriteId};

impl Replica {
    /// Takes a write, or refuses it. If it is taken, the entry `retried` is discarded.
    pub(super) fn write(
        &mut self,
        now: Now,
        write: LocalWrite,
        retried: Option<EntryId>,
        out: &mut Vec<Effect>,
    ) {
        let id = write.id;
        let place = write.place.clone();
        // A tab shows the replica's state a moment later. What has arrived in between must not make
        // a document's write fail.
        let again = matches!(write.basis, Basis::Document(Some(_)))
            .then(|| LocalWrite { basis: Basis::Document(None), ..write.clone() });
        let is_retry = retried.is_some();
        match self
            .take(now, write, is_retry)
            .or_else(|error| self.take(now, again.ok_or(error)?, is_retry))
        {
            Ok(entry) => {
                self.delivery.written(entry);
                self.journal.note(Record::Entry(entry));
                self.journal.next.outcomes.push((id, Outcome::Durable));
                out.push(Effect::Changed(place));
                if let Some(retried) = retried {
                    self.discard(retried);
                }
            }
            Err(error) => {
                out.push(Effect::Resolved { write: id, outcome: Outcome::NotTaken(error) })
            }
        }
    }

    pub(super) fn retry(&mut self, now: Now, failed: EntryId, id: WriteId, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(failed).filter(|entry| entry.failure().is_some())
        else {
            let outcome = Outcome::NotTaken(WriteError::Unmet(RequestError::NoDocument));
            return out.push(Effect::Resolved { write: id, outcome });
        };
        let mut place = entry.place.clone();
        place.keyspace = self
            .keyspaces()
            .find(|info| info.name == entry.keyspace)
            .map_or(place.keyspace, |info| info.id);
        let basis = if entry.reads.is_some() { Basis::Document(None) } else { Basis::Now };
        let write =
            LocalWrite { id, place, operation: entry.operation.clone(), basis, level: entry.level };
        self.write(now, write, Some(failed), out);
    }

    /// Checks a write and adds it to the outbox.
    fn take(&mut self, now: Now, write: LocalWrite, is_retry: bool) -> Result<EntryId, WriteError> {
        let LocalWrite { id, place, mut operation, basis, level } = write;
        let unknown = WriteError::UnknownKeyspace { keyspace: place.keyspace };
        let info = self.keyspace(place.keyspace).ok_or(unknown)?;
        let keyspace = info.name.clone();
        let spec = info.spec;
        spec.prepare(&mut operation, now.wall)
            .map_err(|error| WriteError::Invalid { reason: error.to_string() })?;
        self.clock = self.clock.next_write(now.wall);

        let is_told = self.held.knows(&place);
        let held = self.server_state(&place);
        let (reading, is_document) = match basis {
            Basis::Now => (None, false),
            Basis::Reading(context) => (Some(context), false),
            Basis::Document(context) => (context.filter(|_| is_told), true),
        };
        let mut shown = self.shown(&place, held.clone());
        let hlc = self.clock.max(shown.hlc_max().next_write(now.wall));
        shown.keep_atomic_in(&mut operation);

        let mut changes = Vec::new();
        if is_document || operation.writes_base() {
            if is_told && spec.conflict().is_lww() {
                changes = shown.changes(&operation, now.wall);
            } else if !is_told && reading.is_none() {
                // A state that was fetched once may be outdated, and must not refuse a write that
                // reads first.
                changes = vec![Path::new()];
                shown = Object::default();
            }
            for path in operation.marked_fields() {
                changes.push(path.to_vec());
            }
        }
        let is_due = !changes.is_empty() && (!is_told || !self.delivery.is_connected());
        let reads = (is_document || is_due).then_some(Reads { is_due, count: 0 });
        if is_told
            && (matches!(operation, Operation::Patch(_))
                || operation.needs_document(spec.conflict()))
        {
            shown.check_target(&operation, spec.conflict(), now.wall).map_err(WriteError::Unmet)?;
        }

        let mut base = Seen::default();
        if let Some(held) = held.filter(|_| is_told || reading.is_some()) {
            base = held;
            if let Some(context) = reading {
                let own = self.minter.grant().map(|grant| grant.actor);
                let context = with_all_of(context, base.object.context(), own);
                if base.object.resets_unseen(&operation, &context) {
                    return Err(WriteError::Unmet(RequestError::CounterChanged));
                }
                base.object = base.object.as_read_by(&context);
            }
        }
        let seen = Seen::by(&operation, hlc, &base.object, &base.proofs).map_err(invalid)?;
        let entry = Entry {
            place,
            operation,
            hlc,
            seen,
            acked: Seen::default(),
            stage: Stage::Waiting,
            reads,
            changes,
            overtaken: Object::default(),
            writes: vec![id],
            keyspace,
            is_unstored: false,
            level,
        };
        let preview = self.outbox.preview(&entry).map_err(invalid)?;
        // If the key has no capacity for this session, the write falls back.
        let limits = Limits { session_actors_max: usize::MAX, ..Limits::default() };
        validate(&shown, &preview, &limits, now.wall).map_err(WriteError::Refused)?;
        self.outbox.push(entry, is_retry)
    }

    /// Binds every waiting operation that may be sent, in the order in which they were written.
    pub(super) fn bind_waiting(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.delivery.is_connected() || !self.outbox.is_waiting() {
            return;
        }

        let mut states: SortedMap<Place, PlaceState> = SortedMap::new();
        // A stalled write, as one at `each` after a failover, delays the next session. Other keys
        // go on in this one.
        while self.minter.may_bind(now.wall)
            || self.delivery.has_stalled() && self.minter.is_live(now.wall)
        {
            let Some(id) = self.outbox.next_due() else { break };
            let Some(entry) = self.outbox.entry(id) else { continue };
            let Some(spec) = self.keyspace(entry.place.keyspace).map(|info| info.spec) else {
                continue;
            };

            let counts = entry.operation.binds_counters();
            let is_first = !states.contains_key(&entry.place);
            let state = states.or_default(&entry.place);
            state.is_counting |= is_first
                && self.outbox.has_before(id, |earlier| earlier.operation.binds_counters());
            state.is_blocked |=
                is_first && self.outbox.has_before(id, |earlier| earlier.reads.is_some());
            state.is_blocked |= counts && state.is_counting
                || self.outbox.first_sessionless(&entry.place).is_some();
            if !state.is_blocked && entry.is_unread() {
                self.delivery.read(id);
                state.is_blocked = true;
            }
            if state.is_blocked {
                continue;
            }

            let seen = state.seen.get_or_insert_with(|| self.outbox.before(id));
            seen.merge(&entry.acked);
            match self.minter.bind(now.wall, &spec, entry, seen) {
                Ok(bound) => {
                    state.is_counting |= counts;
                    state.is_blocked = entry.reads.is_some();
                    seen.proofs.join(&entry.seen.proofs);
                    seen.object.merge_into(&delta(&bound));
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

        for (place, _) in states.into_iter().filter(|(_, state)| state.seen.is_some()) {
            self.journal.note(Record::Identity);
            self.outbox.refresh(&place);
        }
        self.renew(now, out);
    }

    /// Requests a new session when the old one can bind nothing more and all its bound writes are
    /// acknowledged.
    fn renew(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.needs_session(now) && !self.outbox.iter().any(|(_, entry)| entry.is_bound()) {
            self.disconnected();
            out.push(Effect::Reconnect);
        }
    }

    /// Returns whether writes wait that the session cannot bind any more.
    pub(super) fn needs_session(&self, now: Now) -> bool {
        !self.minter.may_bind(now.wall) && self.outbox.is_waiting()
    }

    /// Gives a write up: no view shows it any more, and the outbox keeps it for the application.
    pub(super) fn give_up(&mut self, id: EntryId, failure: Failure, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        out.push(Effect::Changed(entry.place.clone()));
        self.delivery.forget(id);
        self.journal.note(Record::Entry(id));
        let left = self.outbox.fail(id, failure.clone());
        // Report it only when it is durable. After a crash before that, the write would be open
        // again.
        let told = left.writes.iter().map(|write| (*write, Outcome::GivenUp(failure.clone())));
        self.journal.next.outcomes.extend(told);
        self.note_heir(&left);
    }

    /// Stores the entry that changed because another one left the queue. If it is sessionless and
    /// now the first, it is sent after that.
    pub(super) fn note_heir(&mut self, left: &Left) {
        let Some(heir) = left.heir else { return };
        self.journal.note(Record::Entry(heir));
        let first =
            self.outbox.entry(heir).and_then(|entry| self.outbox.first_sessionless(&entry.place));
        self.journal.next.ready.extend(first.filter(|first| *first == heir));
    }

    pub(super) fn discard(&mut self, id: EntryId) {
        if self.outbox.entry(id).and_then(Entry::failure).is_some() {
            self.outbox.discard(id);
            self.journal.note(Record::Entry(id));
        }
    }

    pub(super) fn commit(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if let Some(records) = self.journal.begin(now) {
            let records = records.iter().map(|record| self.stored(record)).collect();
            out.push(Effect::Commit(records));
        }
    }

    pub(super) fn committed(&mut self, out: &mut Vec<Effect>) {
        let promises = self.journal.committed();
        out.extend(
            promises
                .outcomes
                .into_iter()
                .map(|(write, outcome)| Effect::Resolved { write, outcome }),
        );
        // Some of them may have been given up or unbound since.
        let mut bound = promises.bound;
        bound.retain(|(id, dot)| self.outbox.entry(*id).and_then(Entry::dot) == Some(*dot));
        out.extend(self.minter.witness(&bound).map(Effect::Keep));
        for (id, _) in bound {
            self.delivery.may_go(id);
        }
        for id in promises.ready {
            let is_durable = self.journal.next.bound.iter().all(|(bound, _)| *bound != id);
            if is_durable
                && self
                    .outbox
                    .entry(id)
                    .is_some_and(|entry| entry.is_sessionless() || entry.is_bound())
            {
                self.delivery.may_go(id);
            }
        }
    }
}

/// State of one place while its entries are bound.
#[derive(Default)]
struct PlaceState {
    /// The joint effect of the earlier entries; computed when the first entry is bound.
    seen: Option<Seen>,
    /// Whether a bound counter operation has no verdict yet.
    is_counting: bool,
    /// Whether this entry and all later ones must wait.
    is_blocked: bool,
}

fn invalid(error: object::BindError) -> WriteError {
    WriteError::Invalid { reason: error.to_string() }
}

/// Adds to `context` all events of `actor` in `whole`.
fn with_all_of(mut context: Context, whole: &Context, actor: Option<Actor>) -> Context {
    for (of, lo, hi) in whole.ranges().filter(|(of, _, _)| Some(*of) == actor) {
        context.insert_range(of, lo, hi);
    }
    context
}
