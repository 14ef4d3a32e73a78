//! Copies of the store: a browser's profile is restored from a backup, or cloned.
//!
//! New writes of a copy are safe, because each page binds them under a new session (`minting`). But
//! a copy also has the entries that were open when it was made, and each of the two may send them.
//!
//! All sessions that can bind such an entry, in whichever copy, are of one *family*. So an entry
//! that has had to wait, as for a connection or a quota, is sent with a `CopyCheck`, which lists
//! the dots that this store has minted. If its key has other dots of the family, nodes refuse the
//! entry, and it is given up as `Uncertain`. A bound entry that the other copy has merely delivered
//! leaves no such dot, and counts once.
//!
//! A write without a session would leave no dot of the family either. So an addition that is
//! *late*, because it has waited through a reload or an outage, stays in its session even if its
//! key is `crowded`. Any other may leave its session, and its entry says so. A later page cannot
//! tell whether that has happened, and gives such an addition up if its key is crowded.
//!
//! A key keeps a trace of each checked write, so that also holds for a copy that is restored after
//! months. An addition is given up if its key may have forgotten the write of a copy.
//!
//! Source: docs/design/browser.md#older-copies-of-the-store.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::CopyCheck;
use shoal_protocol::object::Object;
use shoal_protocol::time::Now;

use super::journal::Record;
use super::outbox::Entry;
use super::{Effect, EntryId, Failure, Replica};

impl Replica {
    /// Returns the check for an entry that another copy of the store may have sent.
    pub(super) fn copy_check(&self, id: EntryId, entry: &Entry) -> Option<Box<CopyCheck>> {
        // The usual entry is stored before a copy of it could be opened.
        let is_loaded = self.outbox.is_loaded(id);
        let has_waited = is_loaded || self.outbox.is_late(id) || !self.delivery.is_prompt(id);
        if !has_waited && entry.may_leave_session {
            return None;
        }

        // This page may be a copy itself. What its original has written says nothing of the entries
        // that were made here. Only a copy of this page has them, and its dots follow their time.
        let after = if is_loaded { 0 } else { self.outbox.own_entries_since() };
        Some(Box::new(CopyCheck {
            minted: self.minter.minted_in_family(),
            after,
            added_at: (!entry.operation.additions().is_empty()).then(|| entry.hlc.wall()),
            may_lack_trace: self.may_have_left_session(id),
        }))
    }

    /// Handles a write that has waited in the host's store; see `Input::Waited`.
    pub(super) fn on_waited(&mut self, is_inherited: bool) {
        if is_inherited || self.outbox.is_inbox_late {
            self.keep_in_session();
        }
        self.outbox.treat_as_loaded(is_inherited);
        self.minter.expects_inherited = is_inherited;
        if is_inherited {
            self.minter.keep_family();
        }
        self.journal.note(Record::Identity);
    }

    /// Prepares for the write of an earlier page; see `Input::Inherited`.
    pub(super) fn on_inherited(&mut self) {
        self.keep_in_session();
        self.outbox.is_next_inherited = true;
    }

    /// Gives up the additions to a key whose `row` has a write of a copy. Nodes would refuse them,
    /// and until then the page would show them twice.
    pub(super) fn give_up_copied_additions(
        &mut self,
        place: &Place,
        row: &Bytes,
        out: &mut Vec<Effect>,
    ) {
        let mut found = None;
        for id in self.outbox.later_at(EntryId::default(), place) {
            let check = self.late_addition(id).and_then(|entry| self.copy_check(id, entry));
            let Some(check) = check else { continue };
            let found = found.get_or_insert_with(|| Object::decode_shared(row).unwrap_or_default());
            if check.finds_copy_in(found) {
                self.give_up_to_copy(id, out);
            }
        }
    }

    /// Gives up an entry that a copy of the store may have sent.
    pub(super) fn give_up_to_copy(&mut self, id: EntryId, out: &mut Vec<Effect>) {
        self.close(id);
        self.give_up(id, Failure::Uncertain, out);
        self.minter.has_met_copy = true;
        self.end_spent_family();
    }

    /// Begins a new family if the present one is spent, and no entry needs it any more.
    pub(super) fn end_spent_family(&mut self) {
        if self.outbox.open_count() == 0 {
            self.minter.end_spent_family();
        }
    }

    /// Returns `Entry::may_leave_session` for a write that is made now. One that an earlier page
    /// has left in the host's store may have been sent in any form.
    pub(super) fn may_leave_session(&self) -> bool {
        !self.outbox.is_next_late() || self.outbox.is_next_inherited
    }

    /// Stores that the prompt entries stay in their session. Call it before they become late.
    pub(super) fn keep_in_session(&mut self) {
        for id in self.outbox.keep_in_session() {
            self.journal.note(Record::Entry(id));
        }
    }

    /// Returns whether an entry is a late addition, which a crowded key must take in its session.
    ///
    /// One that may have been sent is exempt. Otherwise each page that closes before its response
    /// would add a session to the key.
    pub(super) fn stays_in_session(&self, id: EntryId) -> bool {
        !self.delivery.is_in_doubt(id)
            && self.late_addition(id).is_some_and(|entry| !entry.may_leave_session)
    }

    /// Returns whether an entry is an addition that a copy of the store may have sent to a crowded
    /// key without its session.
    pub(super) fn may_have_left_session(&self, id: EntryId) -> bool {
        self.late_addition(id).is_some_and(|entry| entry.may_leave_session)
    }

    fn late_addition(&self, id: EntryId) -> Option<&Entry> {
        let entry = self.outbox.entry(id)?;
        (self.outbox.is_late(id) && !entry.operation.additions().is_empty()).then_some(entry)
    }

    /// Handles a late addition whose key has no room even for such a session. Only the page that
    /// has made it may send it without one, because all others may be copies.
    pub(super) fn over_session_limit(&mut self, now: Now, id: EntryId, out: &mut Vec<Effect>) {
        if self.outbox.is_loaded(id) {
            self.give_up_to_copy(id, out);
        } else {
            self.crowded_out(now.instant, id);
        }
    }
}
