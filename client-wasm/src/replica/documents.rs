//! Writes of documents, which read their key from a node if the replica's own state is not enough.
//!
//! A write removes only what its writer has seen. But a put of a document is also meant to replace
//! older fields that this device never saw. So an entry *needs a read* before it is bound:
//! - from the start, if the replica does not hold the key or is offline;
//! - after a node has refused it because of content that its writer had not seen.
//!
//! If the write was made during this connection, it then replaces all that the read shows. Any
//! other is an *offline write*. That keeps its timestamp and replaces only what is older, so an
//! edit from last week does not undo one from today (docs/design/fields.md#offline-writes).
//!
//! Invariants:
//! - An entry that may have been stored is never bound again, because it would count twice.
//! - No entry is bound behind the write of a document, so binding that one again keeps the order.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Context;
use shoal_protocol::client::Got;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{BindError, Conflict, Object, Operation, Path};
use shoal_protocol::time::{Hlc, Now, WallTime};

use super::journal::Record;
use super::outbox::{Entry, PREVIEW, Stage};
use super::seen::Seen;
use super::writing::WriterView;
use super::{Effect, EntryId, Replica};

/// The reads of an entry that writes a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reads {
    /// Whether the entry waits for a read.
    pub(super) is_due: bool,
    /// The number of reads that are done.
    pub(super) count: u8,
}

/// How a new entry deals with content that its writer has not seen.
pub(super) struct ReadPlan {
    /// As in `Entry`.
    pub(super) reads: Option<Reads>,
    /// As in `Entry`.
    pub(super) changes: Vec<Path>,
}

impl Replica {
    /// Decides whether a new write reads its key first, and in which fields it replaces older
    /// content. May clear `view.shown`.
    pub(super) fn plan_read(
        &self,
        operation: &Operation,
        conflict: Conflict,
        view: &mut WriterView,
        wall: WallTime,
    ) -> ReadPlan {
        let mut changes = Vec::new();
        if view.is_document || operation.writes_base() {
            if view.is_known && conflict.is_lww() {
                changes = view.shown.changes(operation, wall);
            } else if !view.is_known && view.reading.is_none() {
                // There is nothing to compare with, so all counts as changed: the empty path is the
                // whole object. A state that was fetched once may be outdated, and must not refuse
                // a write that reads first.
                changes = vec![Path::new()];
                view.shown = Object::default();
            }
            for path in operation.marked_fields() {
                changes.push(path.to_vec());
            }
        }

        // A held key of a connected replica is taken to be current. If it is not, the node refuses
        // the write, and `read_again` follows.
        let is_due = !changes.is_empty() && (!view.is_known || !self.delivery.is_connected());
        let reads = (view.is_document || is_due).then_some(Reads { is_due, count: 0 });
        ReadPlan { reads, changes }
    }

    /// Bases an entry on the response to its read, after which it can be bound.
    pub(super) fn on_read(&mut self, now: Now, id: EntryId, got: &Got, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let Some((reads, info)) = entry.reads.zip(self.keyspace(entry.place.keyspace)) else {
            return self.refused(id, RequestError::KeyspaceGone { id: entry.place.keyspace }, out);
        };
        let Ok(mut found) = Object::decode_shared(&got.object) else {
            return self.delivery.pause(now.instant, id, Duration::ZERO);
        };

        let mut entry =
            Entry { reads: Some(Reads { is_due: false, count: reads.count + 1 }), ..entry.clone() };
        // The device may not have held the key when the write was made.
        found.keep_atomic_in(&mut entry.operation);
        let is_online = self.delivery.is_written_online(id);
        let session = self.minter.grant().map_or(PREVIEW, |grant| grant.actor);
        let read = FinishedRead { found: &found, got, session, is_online };
        let mut verdict = read
            .apply_to(&mut entry, now.wall)
            .map_err(|error| RequestError::BadRequest { reason: error.to_string() });

        // Check that there is a document to patch. This is skipped for an offline patch of a
        // document that its device showed: that is concurrent with the delete, and no error.
        let was_key_unknown = entry.changes.first().is_some_and(Path::is_empty);
        if is_online || was_key_unknown {
            found.merge_into(&entry.acked.object);
            verdict =
                found.check_target(&entry.operation, info.spec.conflict(), now.wall).and(verdict);
        }
        if let Err(error) = verdict {
            return self.refused(id, error, out);
        }

        out.push(Effect::Changed(entry.place.clone()));
        self.delivery.withdraw(id);
        self.outbox.rebase(id, entry);
    }

    /// Lets an entry go on without its read, which was forbidden. The right `insert` creates keys
    /// that its holder cannot read. Without that right, the write is forbidden, too.
    pub(super) fn skip_read(&mut self, id: EntryId) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let entry =
            Entry { reads: Some(Reads { is_due: false, count: READS_MAX }), ..entry.clone() };
        self.delivery.withdraw(id);
        self.outbox.rebase(id, entry);
    }

    /// Handles a refusal that a read can cure. Returns false for any other.
    pub(super) fn read_again(&mut self, now: Now, id: EntryId, error: &RequestError) -> bool {
        let Some(entry) = self.outbox.entry(id) else { return false };

        // Besides writes of documents, an addition to a field may need a read: it must reset the
        // earlier additions of its session that have expired.
        let must_reset_expired =
            matches!(error, RequestError::CounterChanged) && entry.operation.counter_by().is_some();
        let reads = match entry.reads {
            Some(reads) => reads,
            None if must_reset_expired => Reads { is_due: true, count: 0 },
            None => return false,
        };

        // These errors mean that the key has content which the writer had not seen.
        let is_superseded = matches!(error, RequestError::Superseded { .. });
        if !is_superseded
            && !matches!(error, RequestError::WrongType { .. } | RequestError::CounterChanged)
        {
            return false;
        }

        // The entry cannot be bound anew. But if it only lost against a later timestamp, a node
        // takes the same bytes without `must_win`, and their additions still count once.
        if reads.count == READS_MAX || self.delivery.may_have_happened(id) {
            let may_repeat = is_superseded && self.delivery.treat_as_offline(id);
            if may_repeat {
                self.delivery.pause(now.instant, id, Duration::ZERO);
            }
            return may_repeat;
        }

        // No node has the entry, so it can go back to `Waiting`.
        self.close(id);
        self.delivery.withdraw(id);
        self.outbox.unbind(id, Stage::Waiting);
        if let Some(entry) = self.outbox.entry(id) {
            let reads = Some(Reads { is_due: true, ..reads });
            self.outbox.rebase(id, Entry { reads, ..entry.clone() });
        }
        self.journal.note(Record::Entry(id));
        true
    }

    /// Lets the entries of `place` that need a read hide the older content of its held row, as they
    /// will after that read.
    pub(super) fn preview_reads(&mut self, place: &Place) {
        if let Some(state) = self.held.seen(place) {
            self.outbox.preview_reads(place, &state.object);
        }
    }
}

/// Checks that a write to fields has a document to change, if the replica can tell.
pub(super) fn check_document(
    operation: &Operation,
    conflict: Conflict,
    view: &WriterView,
    wall: WallTime,
) -> Result<(), RequestError> {
    if view.is_known
        && (matches!(operation, Operation::Patch(_)) || operation.needs_document(conflict))
    {
        view.shown.check_target(operation, conflict, wall)?;
    }
    Ok(())
}

/// The result of an entry's read.
struct FinishedRead<'a> {
    /// The decoded object of `got`.
    found: &'a Object,
    got: &'a Got,
    /// The actor under which the entry will be bound.
    session: Actor,
    /// Whether the entry was written during this connection.
    is_online: bool,
}

impl FinishedRead<'_> {
    /// Sets the timestamp of the entry, and what it replaces.
    fn apply_to(&self, entry: &mut Entry, wall: WallTime) -> Result<(), BindError> {
        let Self { found, got, session, is_online } = *self;
        entry.seen.proofs.add(found.context(), &got.context);

        if is_online {
            // The write behaves as if it had been made after the read.
            entry.hlc = entry.hlc.max(found.hlc_before(&entry.operation).next_write(wall));
            entry.seen.object =
                Seen::by(&entry.operation, entry.hlc, found, &entry.seen.proofs)?.object;
        } else if let Some(last) = last_date_of(session, found)
            && !last.is_implausible(wall)
        {
            // The session's writes came before this one, even if the clock has gone back since.
            entry.hlc = entry.hlc.max(last.next(last.wall()));
        }

        entry.overtaken = entry.offline_write(session).overtaken(found, got.horizon, wall)?;
        Ok(())
    }
}

/// Returns the latest date of what `session` has written to `object`.
fn last_date_of(session: Actor, object: &Object) -> Option<Hlc> {
    let own = object.context().of_actors(std::iter::once(session)).after(object.context().floor());
    let last = object.as_read_by(&own).hlc_max();
    // Tombstone GC sums the counter cells of ended actors. Such a sum is in the result for any
    // context, but its timestamp is that of another writer.
    (last > object.as_read_by(&Context::default()).hlc_max()).then_some(last)
}

/// Most reads for one entry. Each further one needs a change between the last read and the write.
const READS_MAX: u8 = 4;
