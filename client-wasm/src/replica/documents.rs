//! Writes of documents, which read their key from a quorum before they are bound.
//!
//! The replica's copy can be outdated, even while it seems to be connected. Only a read tells which
//! document the key holds, when that ends, and what else the write must replace. So an entry *needs
//! a read* from the start, and again if a node refuses it for content that has arrived since.
//!
//! The write keeps its timestamp. In the fields that it changes, it also replaces what is older
//! (docs/design/fields.md#offline-writes). So a stock of 50 replaces the sales from before, and an
//! edit from last week does not undo one from today. If the replica has no copy of the key, a write
//! that was made during this connection replaces all that the read shows.
//!
//! A patch that has outlasted its connection is *unchecked*: it waits for another read, because its
//! document may have been deleted since the first one.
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
use shoal_protocol::object::{Conflict, Object, Operation, Path, merge};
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
        let writes_fields = view.is_document || operation.writes_base();
        if writes_fields {
            if view.is_known && conflict.is_lww() {
                changes = view.shown.changes(operation, wall);
            } else if view.is_known && self.delivery.is_connected() {
                // Unseen values stay as siblings. But edits from before the write must not apply.
                changes = view.shown.changes(operation, wall);
                changes.retain(|path| operation.writes_base_at(path));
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

        // The other changes of fields skip the read if the page holds the key, and it is no
        // document.
        let is_plain_map = conflict != Conflict::DeleteWins
            && view.is_known
            && view.shown.marker_dots().is_empty();
        let is_due = view.is_document && *operation != Operation::Delete
            || !changes.is_empty()
            || operation.changes_fields() && !is_plain_map;
        let reads = (view.is_document || is_due).then_some(Reads { is_due, count: 0 });
        ReadPlan { reads, changes }
    }

    /// Bases an entry on the response to its read, after which it can be bound.
    pub(super) fn on_read(&mut self, now: Now, id: EntryId, got: &Got, out: &mut Vec<Effect>) {
        let Some(entry) = self.outbox.entry(id) else { return };
        let Some((reads, info)) = entry.reads.zip(self.keyspace(entry.place.keyspace)) else {
            return self.refused(id, RequestError::KeyspaceGone { id: entry.place.keyspace }, out);
        };
        let Ok(found) = Object::decode_shared(&got.object) else {
            return self.delivery.pause(now.instant, id, Duration::ZERO);
        };

        let mut entry =
            Entry { reads: Some(Reads { is_due: false, count: reads.count + 1 }), ..entry.clone() };
        let read = FinishedRead {
            found: &found,
            got,
            conflict: info.spec.conflict(),
            wall: now.wall,
            session: self.minter.grant().map_or(PREVIEW, |grant| grant.actor),
            own: &self.minter.own_dots(found.context()),
            is_online: self.delivery.is_written_online(id),
        };
        if let Err(error) = read.apply_to(&mut entry) {
            return self.refused(id, error, out);
        }

        out.push(Effect::Changed(entry.place.clone()));
        self.delivery.withdraw(id);
        self.outbox.rebase(id, entry);
    }

    /// Returns whether an entry needs a document, and a read has shown that.
    pub(super) fn has_checked_document(&self, id: EntryId) -> bool {
        self.outbox.entry(id).is_some_and(|entry| {
            let info = self.keyspace(entry.place.keyspace);
            entry.has_read()
                && info.is_some_and(|info| entry.operation.needs_document(info.spec.conflict()))
        })
    }

    /// Handles the response to the read of an unchecked entry.
    pub(super) fn recheck_document(
        &mut self,
        now: Now,
        id: EntryId,
        got: &Got,
        out: &mut Vec<Effect>,
    ) {
        if self.has_lost_document(now, id, got) {
            self.refused(id, RequestError::NoDocument, out);
        } else {
            self.release_unchecked(id);
        }
    }

    /// Lets an unchecked entry be bound and sent.
    pub(super) fn release_unchecked(&mut self, id: EntryId) {
        self.delivery.withdraw(id);
        self.outbox.checked(id);
        let Some(entry) = self.outbox.entry(id) else { return };
        if entry.is_bound() || self.outbox.first_sessionless(&entry.place) == Some(id) {
            self.delivery.mark_ready(id);
        }
    }

    /// Returns whether a later read shows that this document is gone, and lacks the entry's write.
    fn has_lost_document(&self, now: Now, id: EntryId, got: &Got) -> bool {
        let Some(entry) = self.outbox.entry(id) else { return false };
        let Ok(found) = Object::decode_shared(&got.object) else { return false };
        let is_stored = entry.dot().is_some_and(|dot| found.context().covers(dot));
        let present = merge(&found, &entry.acked.object);
        !is_stored
            && is_current(&present, entry, got)
            && is_for_other_document(entry, &present, now.wall)
    }

    /// Returns whether an entry whose read has failed with `error` goes on without it.
    pub(super) fn can_skip_read(&self, id: EntryId, error: &RequestError) -> bool {
        // The right `insert` creates keys that its holder cannot read. Without that right, the
        // write is forbidden, too.
        if matches!(error, RequestError::Forbidden { .. }) {
            return true;
        }

        // A weak or sloppy keyspace takes writes without a read quorum. Only an entry that cannot
        // know what it replaces has to wait for one.
        let Some(entry) = self.outbox.entry(id) else { return false };
        let is_relaxed = self
            .keyspace(entry.place.keyspace)
            .is_some_and(|info| info.spec.is_relaxed_write(None, None));
        let knows_key = entry.changes.is_empty()
            || self.delivery.is_written_online(id) && self.held.knows(&entry.place);
        is_relaxed && knows_key && matches!(error, RequestError::Unavailable { .. })
    }

    /// Lets an entry go on without its read.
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
        let conflict = self.keyspace(place.keyspace).map(|info| info.spec.conflict());
        if let Some((state, conflict)) = self.held.seen(place).zip(conflict) {
            self.outbox.preview_reads(place, &state.object, conflict);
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
    conflict: Conflict,
    wall: WallTime,
    /// The actor under which the entry will be bound.
    session: Actor,
    /// The dots of `found` that this replica has minted.
    own: &'a Context,
    /// Whether the entry was written during this connection.
    is_online: bool,
}

impl FinishedRead<'_> {
    /// Checks the entry against the read, and sets its timestamp and what it replaces.
    fn apply_to(&self, entry: &mut Entry) -> Result<(), RequestError> {
        let Self { found, got, conflict, wall, session, own, is_online } = *self;
        entry.seen.proofs.add(found.context(), &got.context);

        let present = merge(found, &entry.acked.object);
        let is_current = is_current(&present, entry, got);
        if is_current {
            self.check(entry, &present)?;
        }
        let shown = merge(&entry.seen.object, &entry.acked.object);
        self.adapt(entry, &shown, if is_current { &present } else { &shown });

        // A new document replaces all that the deleted one has left. A second read follows a
        // refusal for unseen content, and only numbers and arrays must not replace that.
        let is_second_read = entry.reads.is_some_and(|reads| reads.count > 1);
        let replaces_all = is_current
            && present.is_created_anew_by(&entry.operation, conflict, wall)
            || is_online
                && (entry.changes_all() || is_second_read && !entry.operation.writes_base());
        if replaces_all {
            self.date_after_found(entry);
            let seen = Seen::by(&entry.operation, entry.hlc, found, &entry.seen.proofs)?;
            entry.seen.object = seen.object;
        } else if let Some(last) = last_date_of(own, found)
            && !last.is_implausible(wall)
        {
            // The session's writes came before this one, even if the clock has gone back since.
            entry.hlc = entry.hlc.max(last.next(last.wall()));
        }

        let write = entry.offline_write(session, conflict);
        entry.overtaken = write.overtaken(found, got.horizon, wall)?;
        // Only now, because the edits that have followed the write must still apply to it.
        self.date_after_found(entry);
        Ok(())
    }

    /// Checks that the `present` state of the key can take the entry.
    fn check(&self, entry: &Entry, present: &Object) -> Result<(), RequestError> {
        let shown = merge(&entry.seen.object, &entry.acked.object);
        let seen = shown.context_with_birth();
        let has_copy = !entry.changes_all() && !seen.is_empty();
        present.check_write(
            &entry.operation,
            self.conflict,
            has_copy.then_some(&seen),
            self.wall,
        )?;

        // Without a copy, only the timestamp tells that an offline patch was for an earlier
        // document.
        let is_for_earlier_document = !has_copy
            && !self.is_online
            && entry.operation.needs_document(self.conflict)
            && shown.marker_dots().is_empty()
            && present.is_born_after(entry.hlc);
        if is_for_earlier_document { Err(RequestError::NoDocument) } else { Ok(()) }
    }

    /// Gives the operation what it takes from its `document`, which the device may not have held,
    /// or has `shown` with another lifetime.
    fn adapt(&self, entry: &mut Entry, shown: &Object, document: &Object) {
        self.found.keep_atomic_in(&mut entry.operation);
        document.set_birth_in(&mut entry.operation, self.wall);
        if entry.changes_all() && !entry.operation.is_whole_write() {
            document.keep_lifetimes_in(&mut entry.operation, self.conflict, self.wall);
        } else {
            let kept = |path: &[String]| shown.expiry_at(path, self.conflict, WallTime(0));
            document.renew_lifetimes_in(&mut entry.operation, &kept, self.conflict, self.wall);
        }
        document.set_lifetime_in(&mut entry.operation, self.conflict, entry.hlc.wall());
        for path in entry.operation.marked_fields() {
            if !entry.changes.iter().any(|changed| changed == path) {
                entry.changes.push(path.to_vec());
            }
        }
    }

    /// Lets a write of this connection win over the values that were found.
    fn date_after_found(&self, entry: &mut Entry) {
        let latest = self.found.hlc_before(&entry.operation);
        if self.is_online && latest >= entry.hlc {
            entry.hlc = entry.hlc.max(latest.next_write(self.wall));
        }
    }
}

/// Returns whether the `present` state of a key tells what has become of the document that the
/// entry's writer saw. A read can lack sloppy writes, and those of another region.
fn is_current(present: &Object, entry: &Entry, got: &Got) -> bool {
    present.context().covers_all_after(&entry.seen.object.marker_dots(), got.horizon)
}

/// Returns whether the document that a patch has read under `delete_wins` is not the `present` one.
fn is_for_other_document(entry: &Entry, present: &Object, wall: WallTime) -> bool {
    let shown = merge(&entry.seen.object, &entry.acked.object);
    let is_other = if shown.marker_dots().is_empty() {
        present.is_born_after(entry.hlc)
    } else {
        !present.is_document_of(&shown.context_with_birth())
    };
    is_other || present.is_absent(Conflict::DeleteWins, wall)
}

/// Returns the latest date of what was written to `object` under the dots `own`.
fn last_date_of(own: &Context, object: &Object) -> Option<Hlc> {
    let last = object.as_read_by(&own.after(object.context().floor())).hlc_max();
    // Tombstone GC sums the counter cells of ended actors. Such a sum is in the result for any
    // context, but its timestamp is that of another writer.
    (last > object.as_read_by(&Context::default()).hlc_max()).then_some(last)
}

/// Most reads for one entry. Each further one needs a change between the last read and the write.
const READS_MAX: u8 = 4;
