//! The part of the server's state that this replica holds: collections, their rows, and how
//! complete each collection is.
//!
//! Shape: a row is the merge of all states and acknowledged deltas of one key that reached this
//! replica. A row that comes only from the replica's own writes lacks what others wrote. It counts
//! as the key's state only when a *listing* (a subscription's first pass over all keys) has covered
//! it. Rows stay encoded (`pages`) until a write or a merge needs them. Objects that the
//! application read one by one, from collections that are not held, are kept apart: they only serve
//! later writes that replace them.
//! Invariant: a key is reported as absent only if a listing has covered it, or if a node has sent
//! the key's empty state.

use std::cell::RefCell;

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::codec;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::Object;
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::{Day, Instant};

use super::pages::Pages;
use super::progress::{KeyRange, Progress};
use super::seen::{Proofs, Seen};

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

    pub(super) fn has(&self, place: &Place) -> bool {
        place.keyspace == self.keyspace && place.collection == self.name
    }

    pub(crate) fn start(&self) -> Place {
        Place { keyspace: self.keyspace, collection: self.name.clone(), key: Bytes::new() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) collections: SortedMap<Collection, Progress>,
    pub(super) pages: Pages,
    /// Objects of keys that are not held, the oldest first.
    fetched: Vec<(Place, Seen)>,
    /// The contexts of the latest acknowledged writes to keyspaces with regions, the oldest first.
    /// Another region may lack them.
    pub(super) written: Vec<(Place, EncodedContext)>,
    /// The last object that was decoded, with its bytes. One write needs its row several times.
    decoded: RefCell<(Bytes, Object)>,
}

impl Held {
    /// Returns whether `place` lies in the range of a held collection.
    pub(super) fn holds(&self, place: &Place) -> bool {
        self.collections
            .get(&Collection::of(place))
            .is_some_and(|progress| progress.range.contains(&place.key))
    }

    fn is_listed(&self, place: &Place) -> bool {
        self.collections
            .get(&Collection::of(place))
            .is_some_and(|progress| progress.listed.contains(&place.key))
    }

    /// Returns whether this replica knows the server's state at `place`, which may be that the key
    /// is absent.
    pub(super) fn knows(&self, place: &Place) -> bool {
        self.is_listed(place) || self.is_from_node(place) == Some(true)
    }

    /// Returns whether a node has sent the state of a key; `None` if it has no row.
    pub(super) fn is_from_node(&self, place: &Place) -> Option<bool> {
        self.pages.get(place).map(|(_, proofs)| proofs.last() != Some(&OWN_WRITES_ONLY))
    }

    /// Returns the keys in a range that a node has sent, or has acknowledged a write to.
    pub(super) fn held_keys(&self, collection: &Collection, range: &KeyRange) -> SortedSet<Bytes> {
        let mut keys = SortedSet::new();
        self.pages.each_row_descending(collection, range, |[key, ..]| {
            keys.insert(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        });
        keys
    }

    /// Returns all that this replica has of `place`, whether it may be shown or not.
    pub(super) fn seen(&self, place: &Place) -> Option<Seen> {
        let fetched =
            || self.fetched.iter().find(|(known, _)| known == place).map(|(_, seen)| seen.clone());
        // The key may have been deleted between that read and a listing.
        self.row(place).or_else(|| if self.is_listed(place) { None } else { fetched() })
    }

    /// Decodes a row. An unreadable one counts as absent, so the next state of its key replaces it.
    fn row(&self, place: &Place) -> Option<Seen> {
        let (object, proofs) = self.pages.get(place)?;
        let mut decoded = self.decoded.borrow_mut();
        if decoded.0 != object {
            decoded.1 = Object::decode_shared(&object).ok()?;
            decoded.0 = object;
        }
        let mut seen = Seen { object: decoded.1.clone(), proofs: Proofs::default() };
        match proofs.split_last()? {
            (&VERBATIM, sealed) => {
                seen.proofs
                    .add(seen.object.context(), &EncodedContext(Bytes::copy_from_slice(sealed)));
            }
            (_, proofs) => seen.proofs = codec::decode(proofs).ok()?,
        }
        Some(seen)
    }

    /// Merges the state of a key that a node sent. It is not decoded if there is nothing to merge
    /// it with.
    pub(super) fn learn(
        &mut self,
        place: &Place,
        object: &Bytes,
        proof: &EncodedContext,
        horizon: Day,
    ) {
        let is_held = self.holds(place);
        // The common case of a listing: the key is new here, or unchanged.
        if is_held && self.pages.get(place).is_none_or(|(known, _)| known == object) {
            return self.store(place, object, &proof.0, VERBATIM);
        }
        let Ok(object) = Object::decode_shared(object) else { return };
        // A single read of a key that is not held. It is kept for a write that replaces it.
        if !is_held && self.seen(place).is_none() {
            if self.fetched.len() >= FETCHED_MAX {
                self.fetched.remove(0);
            }
            self.fetched.push((place.clone(), Seen::default()));
        }
        self.merge(place, &object, proof, Some(horizon));
    }

    /// Merges newer server state into the state that is already here. A whole state has a
    /// `horizon`, a delta has none.
    pub(super) fn merge(
        &mut self,
        place: &Place,
        state: &Object,
        proof: &EncodedContext,
        horizon: Option<Day>,
    ) {
        let merge = |seen: &mut Seen| {
            seen.object.drop_purged(state, horizon.unwrap_or(Day::NONE));
            seen.object.merge_into(state);
            seen.proofs.add(state.context(), proof);
        };
        if self.holds(place) {
            let mut seen = self.row(place).unwrap_or_default();
            merge(&mut seen);
            let kind = if horizon.is_some() || self.is_from_node(place) == Some(true) {
                MERGED
            } else {
                OWN_WRITES_ONLY
            };
            self.store(place, &seen.object.encode(), &codec::encode(&seen.proofs), kind);
        } else if let Some((_, seen)) = self.fetched.iter_mut().find(|(known, _)| known == place) {
            merge(seen);
        }
    }

    fn store(&mut self, place: &Place, object: &[u8], proofs: &[u8], kind: u8) {
        let mut tagged = Vec::with_capacity(proofs.len() + 1);
        tagged.extend_from_slice(proofs);
        tagged.push(kind);
        self.pages.set(place, Some([&place.key, object, &tagged]));
    }

    /// Replaces the context of the latest write to a place.
    pub(super) fn set_written(&mut self, place: &Place, context: Option<&EncodedContext>) {
        let known = self.written.iter().position(|(known, _)| known == place);
        // Remove the previous context of this key, or else the oldest one if the list is full.
        if known.is_some() || self.written.len() > WRITTEN_MAX {
            self.written.remove(known.unwrap_or(0));
        }
        if let Some(context) = context {
            self.written.push((place.clone(), context.clone()));
        }
    }

    /// Drops a collection.
    pub(super) fn release(&mut self, collection: &Collection) {
        self.collections.remove(collection);
        self.pages.trim(collection, &KeyRange::default());
    }

    /// Notes how far a subscription has come.
    pub(super) fn move_on(&mut self, collection: &Collection, cursor: Bytes) {
        if let Some(progress) = self.collections.get_mut(collection) {
            progress.cursor = Some(cursor);
        }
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

    /// Forgets what holds for one connection only.
    pub(super) fn disconnected(&mut self) {
        for (_, progress) in self.collections.iter_mut() {
            progress.is_forbidden = false;
            progress.again_at = None;
        }
    }
}

/// The last byte of a row tells its kind. This one has only this replica's own writes, and
/// `Proofs`.
const OWN_WRITES_ONLY: u8 = 0;
/// The row includes a state from a node, and has `Proofs`.
const MERGED: u8 = 1;
/// The row is one state from a node, and has the sealed context of that state.
const VERBATIM: u8 = 2;

/// Most objects kept from collections that are not held: as many as a large page reads.
const FETCHED_MAX: usize = 1_000;
/// Keys whose latest write is remembered. Guess: with more, a listing can be followed by more
/// single reads. With fewer, a read in another region can miss more of this replica's writes.
const WRITTEN_MAX: usize = 256;
/// Pause before another subscription. Guess: a shorter one adds load to a node that is failing, and
/// a longer one leaves the page out of date.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
