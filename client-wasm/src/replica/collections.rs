//! The collections that the replica holds offline, and the rows that subscriptions bring for them.
//!
//! A subscription first sends all keys of a range (the *listing*), and then their changes. Its
//! *cursor* is stored with the rows, so the next connection continues there. `held` keeps the rows,
//! and `crate::tab` sends the requests.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::Row;
use shoal_protocol::object::Object;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::Instant;

use super::held::Progress;
use super::journal::Record;
use super::{Collection, Effect, KeyRange, Replica, ServerRows};

impl Replica {
    /// Sets the range of a collection. A narrower one keeps its subscription. Any other is listed
    /// again, because the cursor has passed the changes of its new keys.
    pub(super) fn hold(&mut self, collection: Collection, range: KeyRange, out: &mut Vec<Effect>) {
        let known = self.held.collections.remove(&collection);
        let mut progress = known.filter(|progress| !progress.is_forbidden).unwrap_or_default();
        // Drop the rows that are outside of the new range.
        if progress.range != range {
            self.held.pages.trim(&collection, &range);
            self.journal.note(Record::Collection(collection.clone()));
            out.push(Effect::CollectionChanged(collection.clone()));
        }
        // The new range has keys that the old one lacked, so the listing begins again.
        if progress.range.overlap(&range) != range {
            progress.cursor = None;
            progress.again_at = None;
            if self.delivery.is_connected() {
                out.push(Effect::Watch { collection: collection.clone(), cursor: None });
            }
        }
        progress.listed = progress.listed.overlap(&range);
        progress.range = range;
        self.held.collections.insert(collection, progress);
    }

    /// Stops holding a collection, and deletes its rows.
    pub(super) fn release(&mut self, collection: &Collection, out: &mut Vec<Effect>) {
        self.held.release(collection);
        self.journal.note(Record::Collection(collection.clone()));
        out.push(Effect::CollectionChanged(collection.clone()));
        if self.delivery.is_connected() {
            out.push(Effect::Unwatch(collection.clone()));
        }
    }

    /// Handles the states of keys from a node.
    pub(super) fn on_rows(&mut self, received: ServerRows, out: &mut Vec<Effect>) {
        let ServerRows { collection, rows, horizon, cursor } = received;
        let mut place = collection.start();
        for Row { key, object, context: proof, .. } in rows {
            // An unreadable row is skipped. Otherwise it would end the subscription again and
            // again.
            let (Ok(context), Some(proof)) = (Object::context_in(&object), proof) else { continue };

            // A copy of this replica has used the same session. All writes up to the last one in
            // the loaded store may have been sent by both.
            if self.minter.is_used_by_copy(&context) {
                self.lose_session(self.loaded, out);
                self.reconnect(out);
            }

            place.key = key;
            self.held.learn(&place, &object, &proof, horizon);
            // Other keys are reported with their page. This one shows the row merged with local
            // writes.
            if self.outbox.is_open(&place) {
                self.preview_reads(&place);
                out.push(Effect::Changed(place.clone()));
            }
        }
        if let Some(cursor) = cursor {
            self.held.move_on(&collection, cursor);
            self.journal.note(Record::Collection(collection));
        }
    }

    /// Handles the end of a listing: `gone` are the held keys that the server no longer has.
    pub(super) fn caught_up(
        &mut self,
        collection: Collection,
        cursor: Bytes,
        gone: SortedSet<Bytes>,
        out: &mut Vec<Effect>,
    ) {
        for key in gone {
            let place = Place { key, ..collection.start() };
            self.held.pages.set(&place, None);
            out.push(Effect::Changed(place));
        }
        let Some(progress) = self.held.collections.get_mut(&collection) else { return };
        progress.cursor = Some(cursor);
        progress.is_forbidden = false;
        progress.again_at = None;
        self.journal.note(Record::Collection(collection.clone()));
        if progress.listed != progress.range {
            progress.listed = progress.range.clone();
            out.push(Effect::CollectionChanged(collection));
        }
    }

    /// Deletes the rows of a collection that the user may no longer read.
    pub(super) fn forbidden(&mut self, collection: &Collection, out: &mut Vec<Effect>) {
        self.empty(collection, out);
        if let Some(progress) = self.held.collections.get_mut(collection) {
            progress.is_forbidden = true;
        }
    }

    /// Deletes the rows and the cursor of a collection that stays held.
    pub(super) fn empty(&mut self, collection: &Collection, out: &mut Vec<Effect>) {
        if self.listed(collection).is_some() || self.held.pages.of(collection).next().is_some() {
            let range = self.range(collection);
            self.release(collection, out);
            self.held
                .collections
                .insert(collection.clone(), Progress { range, ..Progress::default() });
        }
    }

    /// Subscribes again to collections whose subscription ended a while ago.
    pub(super) fn watch_again(&mut self, now: Instant, out: &mut Vec<Effect>) {
        for (collection, progress) in self.held.collections.iter_mut() {
            if progress.again_at.is_some_and(|at| at <= now) {
                progress.again_at = None;
                out.push(Effect::Watch {
                    collection: collection.clone(),
                    cursor: progress.cursor.clone(),
                });
            }
        }
    }
}
