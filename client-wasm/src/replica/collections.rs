//! The collections that the replica holds offline, and the rows that subscriptions bring for them.
//!
//! A subscription sends the keys of a range page by page (the *listing*), and then their changes.
//! Its progress is stored with the rows, so the next connection continues there. `held` keeps the
//! rows, and `crate::tab` sends the requests.
//!
//! Pages can also ask for the last rows of a collection, by their number. The held range then
//! moves: it narrows when rows are added, and widens when some are deleted or more are wanted.

use std::ops::ControlFlow;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::Row;
use shoal_protocol::object::Object;
use shoal_protocol::time::{Instant, WallTime};

use super::journal::Record;
use super::progress::Progress;
use super::{Collection, Effect, Gap, Keep, KeyRange, ListedRange, Replica, ServerRows};

/// The last rows of a collection that have arrived, up to as many as are wanted.
struct LastRows {
    count: u32,
    oldest_key: Bytes,
}

impl Replica {
    /// Sets the keys to hold. Only those that are added are listed.
    pub(super) fn hold(
        &mut self,
        wall: WallTime,
        collection: Collection,
        keep: Keep,
        out: &mut Vec<Effect>,
    ) {
        let known = self.held.collections.remove(&collection);
        let mut progress = known.filter(|progress| !progress.is_forbidden).unwrap_or_default();
        let range_before = progress.range.clone();
        if progress.keep != keep {
            progress.arrived_count = progress.arrived_count.min(keep.last_count);
            // Growing upwards from another range would list all keys in between.
            if keep.range.is_empty() && progress.followed.to != keep.range.to {
                progress.followed = KeyRange::default();
            }
            progress.keep = keep;
            self.journal.note(Record::Collection(collection.clone()));
            out.push(Effect::CollectionChanged(collection.clone()));
        }
        self.held.collections.insert(collection.clone(), progress);
        self.fit_range(wall, &collection, out);

        // An open watch would pass the changes of the added keys, so a new request replaces it.
        let Some(progress) = self.held.collections.get_mut(&collection) else { return };
        if range_before.overlap(&progress.range) != progress.range {
            // Without any rows, there is nothing to catch up on.
            progress.cursor.take_if(|_| progress.followed.is_empty());
            progress.again_at = None;
            if self.delivery.is_connected() {
                out.push(Effect::Watch { collection, cursor: progress.cursor.clone() });
            }
        }
    }

    /// Sets the held range to what the pages want, and drops the rows outside of it.
    fn fit_range(&mut self, wall: WallTime, collection: &Collection, out: &mut Vec<Effect>) {
        self.held.pages.publish_draft();
        let Some(progress) = self.held.collections.get(collection) else { return };
        let Keep { mut range, last_count } = progress.keep.clone();
        let mut arrived_count = progress.arrived_count;

        if last_count > 0 {
            let LastRows { count, oldest_key } = self.last_rows(wall, collection, progress);
            // While rows are missing, they can lie anywhere below.
            range.from =
                if count == last_count { oldest_key.min(range.from) } else { Bytes::new() };
            if count == last_count || progress.followed == KeyRange::all() {
                arrived_count = last_count;
            }
        }

        let Some(progress) = self.held.collections.get_mut(collection) else { return };
        if progress.range != range || progress.arrived_count != arrived_count {
            self.held.pages.trim(collection, &range);
            progress.set_range(range);
            progress.arrived_count = arrived_count;
            self.journal.note(Record::Collection(collection.clone()));
            out.push(Effect::CollectionChanged(collection.clone()));
        }
    }

    /// Counts the rows at the end of a collection that show something.
    fn last_rows(&self, wall: WallTime, collection: &Collection, progress: &Progress) -> LastRows {
        let mut last = LastRows { count: 0, oldest_key: Bytes::new() };
        let Some(info) = self.keyspace(collection.keyspace) else { return last };
        if progress.followed.to != progress.keep.range.to {
            return last;
        }

        self.held.pages.each_row_descending(collection, &progress.followed, |[key, object, _]| {
            if Object::decode(object)
                .is_ok_and(|object| !object.is_absent(info.spec.conflict(), wall))
            {
                last = LastRows { count: last.count + 1, oldest_key: Bytes::copy_from_slice(key) };
            }
            if last.count == progress.keep.last_count {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        last
    }

    /// Returns the keys of a collection that must be listed next, if any.
    #[must_use]
    pub fn gap(&self, wall: WallTime, collection: &Collection) -> Option<Gap> {
        let progress = self.held.collections.get(collection)?;
        let (range, descends) = progress.gap()?;

        // Below the range that the pages have named, only the missing last rows are wanted.
        let Keep { range: named, last_count } = &progress.keep;
        let is_beyond_named = *last_count > 0 && descends && range.to <= named.from;
        let rows_max = if is_beyond_named {
            (last_count - self.last_rows(self.time(wall), collection, progress).count).max(1)
        } else {
            u32::MAX
        };
        Some(Gap { range, descends, rows_max })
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
    pub(super) fn on_rows(&mut self, wall: WallTime, received: ServerRows, out: &mut Vec<Effect>) {
        let ServerRows { collection, rows, horizon, cursor } = received;
        let mut place = collection.start();
        for Row { key, object, context: proof, .. } in rows {
            // An unreadable row is skipped. Otherwise it would end the subscription again and
            // again.
            let (Ok(_), Some(proof)) = (Object::context_in(&object), proof) else { continue };

            place.key = key;
            self.held.learn(&place, &object, &proof, horizon);
            // Other keys are reported with their page. This one shows the row merged with local
            // writes.
            if self.outbox.is_open(&place) {
                self.give_up_copied_additions(&place, &object, out);
                self.preview_reads(&place);
                out.push(Effect::Changed(place.clone()));
            }
        }
        if let Some(cursor) = cursor {
            self.held.move_on(&collection, cursor);
            self.journal.note(Record::Collection(collection.clone()));
            self.fit_range(wall, &collection, out);
        }
    }

    /// Handles the end of a page of a listing.
    pub(super) fn on_listed(&mut self, wall: WallTime, listed: ListedRange, out: &mut Vec<Effect>) {
        let ListedRange { collection, range, gone } = listed;
        for key in gone {
            let place = Place { key, ..collection.start() };
            self.held.pages.set(&place, None);
            out.push(Effect::Changed(place));
        }

        let Some(progress) = self.held.collections.get_mut(&collection) else { return };
        let listed_before = progress.listed.clone();
        progress.note_listed(&range);
        progress.is_forbidden = false;
        progress.again_at = None;
        self.journal.note(Record::Collection(collection.clone()));
        if progress.listed != listed_before {
            out.push(Effect::CollectionChanged(collection.clone()));
        }
        self.fit_range(wall, &collection, out);
    }

    /// Forgets the cursor of a collection, so that all its keys are listed again.
    pub(super) fn restart(&mut self, collection: Collection) {
        if let Some(progress) = self.held.collections.get_mut(&collection) {
            progress.cursor = None;
            progress.followed = KeyRange::default();
            self.journal.note(Record::Collection(collection));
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
            let keep = self.keep(collection);
            let range = if keep.last_count > 0 { KeyRange::all() } else { keep.range.clone() };
            self.release(collection, out);
            let progress = Progress { keep, range, ..Progress::default() };
            self.held.collections.insert(collection.clone(), progress);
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
