//! Crowded keys: writes that a node refuses because their key has no capacity for this session are
//! sent without it.
//!
//! A key records each session that has written to it, so that it recognizes repeated writes. A key
//! with too many of them is *crowded*, and refuses new ones. The operation is then sent as it is,
//! and a node makes the delta under its own actor. A repetition of that is a new write. So an
//! addition that may be stored is given up as `Uncertain`, and is neither sent in this form nor
//! repeated in it. A late addition does not fall back, for the sake of `copies`.
//!
//! The bound entries of a key become *sessionless* together, once all of them were refused. If a
//! node takes one of them instead, the session is in the key, and the others are sent again as they
//! are. Sessionless entries go out one after the other. Each response has the delta that the node
//! has made, so the next entry can remove it.
//!
//! Invariant: an entry is sent without its session only after that stage is durable. Otherwise the
//! next page would send the bound form, and report that the write counted once.
//! Source: docs/design/data-model.md#crowded-keys.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::{Fallback, Got, OfflineTerms, OperateOnCopy};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Object, SessionlessAddition};
use shoal_protocol::time::{Instant, WallTime};

use super::journal::Record;
use super::outbox::{Entry, PREVIEW, Stage};
use super::seen::Seen;
use super::{Effect, EntryId, Replica, ServerRows};

impl Replica {
    /// Handles a refusal after which a bound entry is sent in another form. Returns whether it did.
    pub(super) fn fall_back(&mut self, now: Instant, id: EntryId, refusal: &RequestError) -> bool {
        let Some(entry) = self.outbox.entry(id).filter(|entry| entry.is_bound()) else {
            return false;
        };
        match Fallback::after(refusal, &entry.operation, self.delivery.may_have_happened(id)) {
            // The second case is a write that must win, but has lost against a later timestamp.
            // Without the session, a node gives it a timestamp that wins.
            Some(Fallback::WithoutSession | Fallback::DateAfter(_)) => self.crowded_out(now, id),
            // Its additions may be stored already, so only the same bytes may be sent again.
            Some(Fallback::KeepDate) if self.delivery.treat_as_offline(id) => {
                self.delivery.pause(now, id, Duration::ZERO)
            }
            Some(Fallback::KeepDate) | None => return false,
        }
        true
    }

    /// Handles the refusal of a bound entry by a crowded key.
    pub(super) fn crowded_out(&mut self, now: Instant, id: EntryId) {
        let Some(place) = self.outbox.entry(id).map(|entry| entry.place.clone()) else { return };
        self.delivery.crowd_out(id);
        self.delivery.pause(now, id, Duration::ZERO);
        // Wait for the other bound entries of the key. One of them may still get the session in.
        let bound = self.outbox.bound_at(&place);
        if !bound.iter().all(|id| self.delivery.is_crowded_out(*id)) {
            return;
        }

        for id in bound {
            self.close(id);
            self.delivery.withdraw(id);
            self.outbox.unbind(id, Stage::Sessionless);
            self.journal.note(Record::Entry(id));
        }
        self.outbox.refresh(&place);
        self.journal.next.ready.extend(self.outbox.first_sessionless(&place));
    }

    /// Returns whether an entry is an addition without a session that may be stored. No node could
    /// tell its repetition from a new one.
    pub(super) fn would_count_twice(&self, id: EntryId, entry: &Entry) -> bool {
        entry.is_sessionless()
            && self.delivery.is_in_doubt(id)
            && !entry.operation.additions().is_empty()
    }

    /// Refuses the entries behind the sessionless entry `id` that would reset its addition, but
    /// must leave an earlier one in the total of the node's `delta`.
    ///
    /// A reset can only take a total from its beginning. If it took just the amounts that its
    /// writer has seen, a concurrent reset would take the same part, and the rest would stay.
    pub(super) fn refuse_partial_resets(
        &mut self,
        id: EntryId,
        place: &Place,
        delta: &Object,
        out: &mut Vec<Effect>,
    ) {
        for later in self.outbox.later_at(id, place) {
            let Some((added, entry)) = self.outbox.entry(id).zip(self.outbox.entry(later)) else {
                continue;
            };
            // Such an entry takes the whole total, because it replaces all that its read shows.
            let replaces_all = entry.changes_all() && self.delivery.is_written_online(later);
            if !replaces_all
                && delta.resets_more_than(&entry.operation, 0)
                && delta.has_unseen_additions(&added.operation, &entry.seen.object)
            {
                self.refused(later, RequestError::CounterChanged, out);
            }
        }
    }

    /// Returns the server's state of `place` that views show.
    pub(super) fn server_state(&self, place: &Place) -> Option<Seen> {
        self.outbox.frozen(place).cloned().or_else(|| self.held.seen(place))
    }

    /// Keeps the server's state of `place` in the views as it is, until its first entry has a
    /// response. A subscription may bring the effect of that entry earlier, under an actor that
    /// this replica cannot recognize. The write would then show twice: there, and as its preview.
    pub(super) fn freeze(&mut self, place: &Place) {
        self.outbox.freeze(place, &self.held.seen(place).unwrap_or_default());
    }

    /// Returns whether an entry must read its key first, because there is no state to `freeze`.
    pub(super) fn lacks_state_to_freeze(&self, id: EntryId, entry: &Entry) -> bool {
        entry.is_sessionless()
            && !self.would_count_twice(id, entry)
            && !self.held.knows(&entry.place)
            && self.outbox.frozen(&entry.place).is_none()
    }

    /// Returns whether the request of an entry is that read.
    pub(super) fn is_reading_to_freeze(&self, id: EntryId) -> bool {
        self.delivery.is_reading(id) && self.outbox.entry(id).is_some_and(Entry::is_sessionless)
    }

    /// Lets such an entry go on after its read, or without one if `got` is `None`.
    pub(super) fn freeze_after_read(
        &mut self,
        wall: WallTime,
        id: EntryId,
        got: Option<Got>,
        out: &mut Vec<Effect>,
    ) {
        let Some(place) = self.outbox.entry(id).map(|entry| entry.place.clone()) else { return };
        if let Some(Got { object, context, horizon, .. }) = got {
            self.on_rows(wall, ServerRows::one(&place, object, context, horizon), out);
        }
        self.freeze(&place);
        self.delivery.withdraw(id);
        self.delivery.mark_ready(id);
    }
}

/// Returns the request for a sessionless entry that is the first of its place.
pub(super) fn request(entry: &Entry, is_written_online: bool) -> OperateOnCopy {
    // A read of a busy key is outdated at once, so the node reads instead, if the write replaces
    // all that it finds. Any other has learned from its read what it replaces.
    let has_read = entry.has_read();
    let is_offline = has_read && !entry.changes_all()
        || !is_written_online && (entry.reads.is_some() || entry.operation.value().is_some());
    let observes = !has_read && (entry.operation.observes() || entry.operation.is_blind_put());

    // Tell the node what the writer had seen, if the operation's effect depends on that.
    let mut seen = Seen::default();
    if observes || is_offline {
        seen.merge(&entry.acked);
        seen.merge(&entry.seen);
        seen.drop_unproven(PREVIEW);
        entry.forget_lifetimes(&mut seen.object);
    }

    // An offline write keeps its timestamp, and says itself what it removes. So does a reset,
    // because a context cannot tell which part of a node's total its writer has seen.
    let is_reset = seen.object.resets_more_than(&entry.operation, 0);
    let offline = (is_offline || is_reset).then(|| {
        let removal = entry.preview_on(&seen.object).unwrap_or_default().removal(PREVIEW).encode();
        Box::new(OfflineTerms { date: entry.hlc, removal })
    });
    let addition = if entry.may_leave_session {
        SessionlessAddition::Prompt
    } else {
        SessionlessAddition::Late
    };
    OperateOnCopy {
        place: entry.place.clone(),
        operation: entry.operation.clone(),
        seen: observes.then(|| seen.object.context().encode().into()),
        contexts: seen.proofs.sealed(),
        offline,
        level: entry.level,
        addition: (!entry.operation.additions().is_empty()).then_some(addition),
    }
}
