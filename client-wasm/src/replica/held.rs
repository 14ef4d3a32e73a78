//! The part of the server's state that this replica holds: collections, their rows, and how complete each
//! collection is.
//!
//! Shape: a row is the merge of all states and acknowledged deltas of one key that reached this replica. A row
//! that comes only from the replica's own writes lacks what others wrote. It is not *told*, and is not shown
//! until the collection is complete. Objects that the application read one by one, from collections that are
//! not held, are kept apart: they only serve later writes that replace them.
//! Invariant: a key is reported as absent only if its collection is complete, or if a node has sent the key's
//! empty state.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::Object;
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::{Day, Instant};

use super::Told;
use super::seen::Seen;

/// The id of a collection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Collection {
    pub keyspace: KeyspaceId,
    pub name: Bytes,
}

impl Collection {
    /// Returns the collection of `place`.
    #[must_use]
    pub fn of(place: &Place) -> Self {
        Self { keyspace: place.keyspace, name: place.collection.clone() }
    }

    fn has(&self, place: &Place) -> bool {
        place.keyspace == self.keyspace && place.collection == self.name
    }

    fn start(&self) -> Place {
        Place { keyspace: self.keyspace, collection: self.name.clone(), key: Bytes::new() }
    }
}

/// How complete a collection is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// Where the subscription continues.
    pub(super) cursor: Option<Bytes>,
    /// Whether the subscription has sent the whole collection at least once.
    pub(super) is_complete: bool,
    /// Whether the node has forbidden the subscription on this connection.
    #[serde(skip)]
    pub(super) is_forbidden: bool,
    /// When to subscribe again, after the subscription ended.
    #[serde(skip)]
    pub(super) again_at: Option<Instant>,
}

/// The server's state of one key, as far as it reached this replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) seen: Seen,
    /// Whether a node has sent the key's state.
    pub(super) is_told: bool,
}

#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) collections: SortedMap<Collection, Progress>,
    pub(super) rows: SortedMap<Place, Row>,
    /// Objects of collections that are not held, the oldest first.
    fetched: Vec<(Place, Seen)>,
}

impl Held {
    /// Returns the server's state at `place`: `None` if this replica does not know it, `Some(None)` if the key
    /// is absent.
    pub(super) fn told(&self, place: &Place) -> Option<Option<&Row>> {
        let progress = self.collections.get(&Collection::of(place))?;
        let row = self.rows.get(place);
        (progress.is_complete || row.is_some_and(|row| row.is_told)).then_some(row)
    }

    /// Returns all that this replica has of `place`, whether it may be shown or not.
    pub(super) fn seen(&self, place: &Place) -> Option<&Seen> {
        let fetched = || self.fetched.iter().find(|(known, _)| known == place).map(|(_, seen)| seen);
        self.rows.get(place).map(|row| &row.seen).or_else(fetched)
    }

    /// Returns the rows of a collection, in key order.
    pub(super) fn rows_of<'a>(&'a self, collection: &'a Collection) -> impl Iterator<Item = (&'a Place, &'a Row)> {
        self.rows.starting_at(&collection.start()).take_while(|(place, _)| collection.has(place))
    }

    /// Merges the state of a key that a node sent. Returns whether its collection is held.
    pub(super) fn learn(&mut self, Told { place, object, context, horizon, .. }: &Told) -> bool {
        if self.seen(place).is_none() && !self.collections.contains_key(&Collection::of(place)) {
            if self.fetched.len() >= FETCHED_MAX {
                self.fetched.remove(0);
            }
            self.fetched.push((place.clone(), Seen::default()));
        }
        let is_held = self.merge(place, object, context, *horizon);
        if let Some(row) = self.rows.get_mut(place) {
            row.is_told = true;
        }
        is_held
    }

    /// Merges newer server state into the state that is already here. Returns whether the collection is held.
    pub(super) fn join(&mut self, place: &Place, state: &Object, proof: &EncodedContext) -> bool {
        self.merge(place, state, proof, Day::NONE)
    }

    fn merge(&mut self, place: &Place, state: &Object, proof: &EncodedContext, horizon: Day) -> bool {
        let is_held = self.collections.contains_key(&Collection::of(place));
        let seen = if is_held {
            Some(&mut self.rows.or_default(place).seen)
        } else {
            self.fetched.iter_mut().find(|(known, _)| known == place).map(|(_, seen)| seen)
        };
        if let Some(seen) = seen {
            seen.object.drop_purged(state, horizon);
            seen.object.merge_into(state);
            seen.proofs.add(state.context(), proof);
        }
        is_held
    }

    /// Drops a collection. Returns the places of its rows.
    pub(super) fn release(&mut self, collection: &Collection) -> Vec<Place> {
        self.collections.remove(collection);
        let places: Vec<Place> = self.rows_of(collection).map(|(place, _)| place.clone()).collect();
        places.iter().for_each(|place| {
            self.rows.remove(place);
        });
        places
    }

    /// Drops some keys of a collection. Returns the places of the dropped rows.
    pub(super) fn forget(&mut self, collection: &Collection, keys: SortedSet<Bytes>) -> Vec<Place> {
        let places = keys.into_iter().map(|key| Place { key, ..collection.start() });
        places.filter(|place| self.rows.remove(place).is_some()).collect()
    }

    /// Notes how far a subscription has come.
    pub(super) fn move_on(&mut self, collection: &Collection, cursor: Bytes) {
        if let Some(progress) = self.collections.get_mut(collection) {
            progress.cursor = Some(cursor);
        }
    }

    /// Marks a collection as complete. Returns whether the collection is held.
    pub(super) fn caught_up(&mut self, collection: &Collection, cursor: Bytes) -> bool {
        let Some(progress) = self.collections.get_mut(collection) else { return false };
        *progress = Progress { cursor: Some(cursor), is_complete: true, is_forbidden: false, again_at: None };
        true
    }

    /// Schedules another subscription after one has ended.
    pub(super) fn ended(&mut self, collection: &Collection, now: Instant) {
        if let Some(progress) = self.collections.get_mut(collection) {
            progress.again_at = Some(now + WATCH_PAUSE);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.collections.values().filter_map(|progress| progress.again_at).min()
    }

    pub(super) fn is_complete(&self, collection: &Collection) -> bool {
        self.collections.get(collection).is_some_and(|progress| progress.is_complete)
    }

    /// Forgets what holds for one connection only.
    pub(super) fn disconnected(&mut self) {
        for (_, progress) in self.collections.iter_mut() {
            (progress.is_forbidden, progress.again_at) = (false, None);
        }
    }
}

/// Most objects kept from collections that are not held: as many as a large page reads.
const FETCHED_MAX: usize = 1_000;
/// Pause before another subscription. Guess.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
