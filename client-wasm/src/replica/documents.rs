//! Writes of documents: they read their key from a node if the replica's own state does not
//! suffice.
//!
//! Shape: such an entry is *unread* while it waits for that read: from the start if the replica
//! does not hold the key or is offline, or after a node has refused it for content that its writer
//! had not seen. A write of this connection then replaces all that the read shows. Any other is an
//! offline write, which keeps its date and replaces only what is older
//! (docs/design/fields.md#offline-writes).
//! Invariants: an entry that may have been stored is never bound again. No entry is bound behind
//! the write of a document, so binding that one again keeps the order.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Context;
use shoal_protocol::client::Got;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{BindError, Object, Path};
use shoal_protocol::time::{Hlc, Now};

use super::journal::Record;
use super::outbox::{Entry, PREVIEW, Stage};
use super::seen::Seen;
use super::{Effect, EntryId, Replica};

/// The reads of an entry that writes a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reads {
    /// Whether the entry waits for one.
    pub(super) is_due: bool,
    /// Number of those that are done.
    pub(super) count: u8,
}

impl Replica {
    /// Handles a refusal that a read can cure, if the entry writes a document. Returns whether it
    /// did.
    pub(super) fn read_again(&mut self, now: Now, id: EntryId, error: &RequestError) -> bool {
        let Some(entry) = self.outbox.entry(id) else { return false };
        // An addition to a field must reset the earlier ones of its session that have expired.
        let revives =
            matches!(error, RequestError::CounterChanged) && entry.operation.counter_by().is_some();
        let Some(reads) = entry.reads.or(revives.then_some(Reads { is_due: true, count: 0 }))
        else {
            return false;
        };
        let is_superseded = matches!(error, RequestError::Superseded { .. });
        if !is_superseded
            && !matches!(error, RequestError::WrongType { .. } | RequestError::CounterChanged)
        {
            return false;
        }

        if reads.count == READS_MAX || self.delivery.may_have_happened(id) {
            // Without `must_win` a node takes the same bytes, so their additions still count once.
            let may_repeat = is_superseded && self.delivery.waive_winning(id);
            if may_repeat {
                self.delivery.pause(now.instant, id, Duration::ZERO);
            }
            return may_repeat;
        }

        self.close(id);
        self.delivery.withdraw(id);
        self.outbox.unbind(id, Stage::Waiting);
        if let Some(entry) = self.outbox.entry(id) {
            self.outbox.rebase(
                id,
                Entry { reads: Some(Reads { is_due: true, ..reads }), ..entry.clone() },
            );
        }
        self.journal.note(Record::Entry(id));
        true
    }

    /// Bases an unread entry on the response to its read.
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
        let mut rebase = || -> Result<(), BindError> {
            entry.seen.proofs.add(found.context(), &got.context);
            if is_online {
                entry.hlc = entry.hlc.max(found.hlc_before(&entry.operation).next_write(now.wall));
                entry.seen.object =
                    Seen::by(&entry.operation, entry.hlc, &found, &entry.seen.proofs)?.object;
            } else if let Some(last) =
                last_date_of(session, &found).filter(|last| !last.is_implausible(now.wall))
            {
                // The session's writes came before this one, even if the clock has gone back since.
                entry.hlc = entry.hlc.max(last.next(last.wall()));
            }
            entry.overtaken =
                entry.offline_write(session).overtaken(&found, got.horizon, now.wall)?;
            Ok(())
        };
        let mut verdict =
            rebase().map_err(|error| RequestError::BadRequest { reason: error.to_string() });

        // An offline patch of a document that its device showed is concurrent with a delete, and is
        // no error.
        if is_online || entry.changes.first().is_some_and(Path::is_empty) {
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

    /// Lets the unread entries of `place` replace its older content in views, as they will after
    /// their reads.
    pub(super) fn preview_unread(&mut self, place: &Place) {
        if let Some(state) = self.held.seen(place) {
            self.outbox.base_unread_on(place, &state.object);
        }
    }
}

/// Returns the latest date of what `session` has written to `object`.
fn last_date_of(session: Actor, object: &Object) -> Option<Hlc> {
    let own = object.context().of_actors(std::iter::once(session)).after(object.context().floor());
    let last = object.as_read_by(&own).hlc_max();
    // Every reader gets the sums of tombstone GC, whose dates are those of other writers.
    (last > object.as_read_by(&Context::default()).hlc_max()).then_some(last)
}

/// Most reads for one entry. Each further one needs a change between the last read and the write.
const READS_MAX: u8 = 4;
