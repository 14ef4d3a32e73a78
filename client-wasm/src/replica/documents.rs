//! Writes of documents: they read their key from a node if the replica's own state does not suffice.
//!
//! Shape: such an entry is *unread* while it waits for that read: from the start if the replica does not hold the key, or
//! after a node has refused it for content that its writer had not seen. Then it is bound to the result of the read.
//! Invariants: an entry that may have been stored is never bound again. No entry is bound behind the write of a
//! document, so binding that one again keeps the order.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::client::Got;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Object;
use shoal_protocol::time::Now;

use super::journal::Record;
use super::outbox::Stage;
use super::seen::{Proofs, Seen};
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
    /// Handles a refusal that a read can cure, if the entry writes a document. Returns whether it did.
    pub(super) fn read_again(&mut self, now: Now, id: EntryId, error: &RequestError) -> bool {
        let Some(entry) = self.outbox.entry(id) else { return false };
        let Some(reads) = entry.reads else { return false };
        let is_superseded = matches!(error, RequestError::Superseded { .. });
        if !is_superseded && !matches!(error, RequestError::WrongType { .. } | RequestError::CounterChanged) {
            return false;
        }

        // Without `must_win` a node takes the same bytes, so their additions still count once.
        let may_repeat = is_superseded && self.delivery.waive_winning(id);
        if reads.count == READS_MAX || self.delivery.may_have_happened(id) {
            if may_repeat {
                self.delivery.pause(now.instant, id, Duration::ZERO);
            }
            return may_repeat;
        }

        let seen = entry.seen.clone();
        self.close(id);
        self.delivery.withdraw(id);
        self.outbox.unbind(id, Stage::Waiting);
        self.outbox.base_on(id, seen, Reads { is_due: true, ..reads });
        self.journal.note(Record::Entry(id));
        true
    }

    /// Bases an unread entry on the response to its read.
    pub(super) fn on_read(&mut self, now: Now, id: EntryId, got: &Got, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let Some((reads, info)) = entry.reads.zip(self.keyspace(entry.place.keyspace)) else {
            return self.refused(id, RequestError::KeyspaceGone { id: entry.place.keyspace }, out);
        };
        let Ok(mut object) = Object::decode_shared(&got.object) else {
            return self.delivery.pause(now.instant, id, Duration::ZERO);
        };

        let mut proofs = Proofs::default();
        proofs.add(object.context(), &got.context);
        let seen = Seen::by(&entry.operation, entry.hlc, &object, &proofs)
            .map_err(|error| RequestError::BadRequest { reason: error.to_string() });
        object.merge_into(&entry.acked.object);
        match object.check_target(&entry.operation, info.spec.conflict, now.wall).and(seen) {
            Ok(seen) => {
                out.push(Effect::Changed(entry.place.clone()));
                self.delivery.withdraw(id);
                self.outbox.base_on(id, seen, Reads { is_due: false, count: reads.count + 1 });
            }
            Err(error) => self.refused(id, error, out),
        }
    }

    /// Lets the unread entries of `place` replace its newest state in views, as they will after their reads.
    pub(super) fn preview_unread(&mut self, place: &Place) {
        if let Some(state) = self.held.seen(place) {
            self.outbox.base_unread_on(place, &state);
        }
    }
}

/// Most reads for one entry. Each further one needs a change between the last read and the write.
const READS_MAX: u8 = 4;
