//! Copies of the store: a browser's profile is restored from a backup, or cloned.
//!
//! New writes of a copy are safe, because each page binds them under a new session (`minting`). But
//! a copy also has the entries that were open when it was made, and the original may have gone on
//! with them. An entry that it has bound anew would count twice. One that it has taken back would
//! bring a counter's total that is no longer true.
//!
//! So an entry that was *loaded* from the store is sent only after a read of its key. A store with
//! open entries gets its next session from the same family, so whatever the original has written
//! since is under a related actor. If the key shows such a write, its loaded entries are given up
//! as `Uncertain`. A bound entry that the original has merely delivered shows none, and is
//! repeated.
//!
//! A write without a session would leave no such trace. So an addition that is *late*, because it
//! has waited through a reload or an outage, stays in its session even if its key is `crowded`.
//!
//! A patch that has outlasted its connection waits for the same read, because its document may have
//! been deleted since it was checked (`documents`).
//!
//! Limit: an entry that was not bound counts twice if the read cannot show the original's write.
//! That write is then not acknowledged yet, or was purged. Or the copy was made just before a
//! connected page sent it without a session, or while the page waited for its first welcome.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::Got;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Object;
use shoal_protocol::time::Now;

use super::outbox::Entry;
use super::{Effect, EntryId, Failure, Replica};

impl Replica {
    /// Handles the response to the read of an unchecked entry.
    pub(super) fn check_for_copy(
        &mut self,
        now: Now,
        id: EntryId,
        got: &Got,
        out: &mut Vec<Effect>,
    ) {
        let Some(place) = self.outbox.entry(id).map(|entry| entry.place.clone()) else { return };
        let Ok(context) = Object::context_in(&got.object) else {
            return self.delivery.pause(now.instant, id, Duration::ZERO);
        };
        let has_writes_of_copy = self.minter.has_writes_of_copy(&context);
        for open in self.outbox.unchecked_at(&place) {
            if has_writes_of_copy && self.outbox.is_loaded(open) {
                self.give_up(open, Failure::Uncertain, out);
            } else if self.has_checked_document(open) && self.has_lost_document(now, open, got) {
                self.refused(open, RequestError::NoDocument, out);
            }
        }

        // The write of a document needs a read of its own, for which this one serves.
        let needs_read =
            self.outbox.is_unchecked(id) && self.outbox.entry(id).is_some_and(Entry::needs_read);
        self.release_loaded(&place);
        if needs_read {
            self.on_read(now, id, got, out);
        }
    }

    /// Lets a loaded entry go on without its read, if that has failed where the write may succeed.
    /// Returns whether it did.
    pub(super) fn skip_check(&mut self, id: EntryId, error: &RequestError) -> bool {
        let Some(place) = self.outbox.entry(id).map(|entry| entry.place.clone()) else {
            return false;
        };
        let is_skipped = self.may_succeed_without_read(id, error);
        if is_skipped {
            self.release_loaded(&place);
        }
        is_skipped
    }

    /// Returns whether an entry is a late addition, which a crowded key must take in its session.
    ///
    /// One that may have been sent is exempt. Otherwise each page that closes before its response
    /// would add a session to the key.
    pub(super) fn stays_in_session(&self, id: EntryId) -> bool {
        self.outbox.is_late(id)
            && !self.delivery.is_in_doubt(id)
            && self.outbox.entry(id).is_some_and(|entry| !entry.operation.additions().is_empty())
    }

    /// Handles a late addition whose key has no room even for such a session. Only the page that
    /// has made it may send it without one, because all others may be copies.
    pub(super) fn over_session_limit(&mut self, now: Now, id: EntryId, out: &mut Vec<Effect>) {
        if self.outbox.is_loaded(id) {
            self.close(id);
            self.give_up(id, Failure::Uncertain, out);
        } else {
            self.crowded_out(now.instant, id);
        }
    }

    /// Lets the loaded entries of a key be bound and sent.
    fn release_loaded(&mut self, place: &Place) {
        for id in self.outbox.unchecked_at(place) {
            self.delivery.withdraw(id);
            self.outbox.checked(id);
            let is_first = self.outbox.first_sessionless(place) == Some(id);
            if is_first || self.outbox.entry(id).is_some_and(|entry| entry.is_bound()) {
                self.delivery.mark_ready(id);
            }
        }
    }
}
