//! Reads: they show the server's state, as far as it is held here, merged with the effects of the
//! open writes.

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::causality::{Context, EncodedContext};
use shoal_protocol::client::{KeyspaceInfo, SessionClaim, SessionGrant};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Object, Operation};
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::WallTime;

use super::seen::Seen;
use super::{Blob, Collection, EntryId, Failure, Keep, KeyRange, Replica, WriteId};

/// This replica does not know the key: it is not held, or its range has not arrived completely. Ask
/// a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not available offline")]
pub struct NotAvailableOffline;

/// The state of one key, as this replica shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The state. `Object::view` returns its content.
    pub object: Object,
    /// The context for a write that is based on this reading (`Basis::Reading`).
    pub context: Context,
    /// Whether some write in it is not acknowledged yet.
    pub is_pending: bool,
    /// The last local writes in it that are not acknowledged yet.
    pub last_writes: Vec<WriteId>,
}

/// An operation that was given up, with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GivenUp {
    /// Id for `Input::Discard` and `Input::Retry`.
    pub entry: EntryId,
    pub keyspace: KeyspaceName,
    /// The place of the write.
    pub place: Place,
    /// The operation, with its value.
    pub operation: Operation,
    pub failure: Failure,
}

impl Replica {
    /// Reads one key.
    ///
    /// # Errors
    /// `NotAvailableOffline`.
    pub fn read(&self, place: &Place) -> Result<Reading, NotAvailableOffline> {
        self.held.knows(place).then(|| self.fetched(place)).ok_or(NotAvailableOffline)
    }

    /// Reads a key of a held collection if it has open writes. All other keys show what their page
    /// has.
    #[must_use]
    pub fn read_pending(&self, place: &Place) -> Option<Reading> {
        (self.outbox.is_open(place) && self.held.holds(place)).then(|| self.fetched(place))
    }

    /// Returns the places of a collection that have open writes.
    pub fn pending_in<'a>(&'a self, collection: &'a Collection) -> impl Iterator<Item = &'a Place> {
        self.outbox.places().filter(|place| collection.has(place))
    }

    /// Returns the pages of a collection with their starts, in order.
    pub fn pages<'a>(
        &'a self,
        collection: &'a Collection,
    ) -> impl Iterator<Item = (&'a Place, &'a Blob)> {
        self.held.pages.of(collection)
    }

    /// Returns the page with this start.
    #[must_use]
    pub fn page(&self, start: &Place) -> Option<&Blob> {
        self.held.pages.by_start.get(start)
    }

    /// Returns the range of a collection that is held; an empty one if there is none.
    #[must_use]
    pub fn range(&self, collection: &Collection) -> KeyRange {
        self.held
            .collections
            .get(collection)
            .map(|progress| progress.range.clone())
            .unwrap_or_default()
    }

    /// Returns what the pages want of a collection.
    #[must_use]
    pub fn keep(&self, collection: &Collection) -> Keep {
        self.held
            .collections
            .get(collection)
            .map(|progress| progress.keep.clone())
            .unwrap_or_default()
    }

    /// Returns how many of the last rows of a collection were wanted, and have arrived.
    #[must_use]
    pub fn arrived_count(&self, collection: &Collection) -> u32 {
        self.held.collections.get(collection).map_or(0, |progress| progress.arrived_count)
    }

    /// Returns the part of the held range that has arrived whole, unless it is empty.
    #[must_use]
    pub fn listed(&self, collection: &Collection) -> Option<&KeyRange> {
        self.held
            .collections
            .get(collection)
            .map(|progress| &progress.listed)
            .filter(|listed| !listed.is_empty())
    }

    /// Returns the keys in a range that a node has sent, or has acknowledged a write to.
    #[must_use]
    pub fn held_keys(&self, collection: &Collection, range: &KeyRange) -> SortedSet<Bytes> {
        self.held.held_keys(collection, range)
    }

    /// Returns the held keys of a collection with counters that the session has added to, or with
    /// writes that a region may lack. If a listing lacks such a key, it must be read by itself.
    #[must_use]
    pub fn own_keys(&self, collection: &Collection) -> SortedSet<Bytes> {
        let mut keys = SortedSet::new();
        if let Some(session) = &self.minter.session {
            for place in session
                .counter_places()
                .filter(|place| collection.has(place) && self.held.holds(place))
            {
                keys.insert(place.key.clone());
            }
        }
        for (place, _) in self
            .held
            .written
            .iter()
            .filter(|(place, _)| collection.has(place) && self.held.holds(place))
        {
            keys.insert(place.key.clone());
        }
        keys
    }

    /// Returns whether a held key shows content that the node's region may not have yet.
    pub(crate) fn may_be_missing_in_region(&self, place: &Place, wall: WallTime) -> bool {
        self.keyspace(place.keyspace).is_some_and(|info| {
            info.area.as_ref().is_some_and(|area| area.regions.len() > 1)
                && info.spec.ttl_max_s().is_none()
                && !info.spec.kind.has_versions()
                && self
                    .held
                    .seen(place)
                    .is_some_and(|seen| !seen.object.is_absent(info.spec.conflict(), wall))
        })
    }

    /// Returns the context of the latest write to a place, if a region may lack it.
    pub(crate) fn own_write(&self, place: &Place) -> Option<EncodedContext> {
        self.held
            .written
            .iter()
            .find(|(known, _)| known == place)
            .map(|(_, context)| context.clone())
    }

    /// Stops demanding that reads of a key show this replica's latest write to it.
    pub(crate) fn forget_own_write(&mut self, place: &Place) {
        self.held.set_written(place, None);
    }

    /// Returns the keyspaces that were looked up.
    pub fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceInfo> {
        self.keyspaces.iter()
    }

    pub(super) fn keyspace(&self, id: KeyspaceId) -> Option<&KeyspaceInfo> {
        self.keyspaces.iter().find(|known| known.id == id)
    }

    /// Returns the collections that are held.
    pub fn collections(&self) -> impl Iterator<Item = &Collection> {
        self.held.collections.keys()
    }

    /// Returns the number of writes that no node has acknowledged yet, without those that were
    /// given up.
    #[must_use]
    pub fn pending_count(&self) -> usize {
        self.outbox.open_count()
    }

    /// Returns the length of `given_up`.
    #[must_use]
    pub fn given_up_count(&self) -> usize {
        self.outbox.failed_count()
    }

    /// Returns the writes that were given up and not discarded yet.
    #[must_use]
    pub fn given_up(&self) -> Vec<GivenUp> {
        let given_up = self.outbox.failed().filter_map(|(id, entry)| {
            let place = entry.place.clone();
            let operation = entry.operation.clone();
            Some(GivenUp {
                entry: id,
                keyspace: entry.keyspace.clone(),
                place,
                operation,
                failure: entry.failure()?.clone(),
            })
        });
        given_up.collect()
    }

    /// Returns the state of a key that a node has just sent, whether its collection is held or not.
    #[must_use]
    pub fn fetched(&self, place: &Place) -> Reading {
        let held = self.server_state(place);
        Reading {
            context: held.as_ref().map(|seen| seen.object.context().clone()).unwrap_or_default(),
            object: self.shown(place, held),
            is_pending: self.outbox.is_open(place),
            last_writes: self.outbox.last_writes(place),
        }
    }

    /// Returns the session to present to a node, and what for. An expired session is still in use
    /// while its bound writes are not acknowledged.
    #[must_use]
    pub fn session(&self, wall: WallTime) -> (Option<SessionGrant>, SessionClaim) {
        match self.minter.grant() {
            Some(grant) if self.minter.may_bind(wall) || self.has_bound_entries() => {
                (Some(grant), SessionClaim::InUse)
            }
            Some(_) | None => self.minter.claim_next(wall, self.outbox.open_count() > 0),
        }
    }

    /// Merges the open writes of `place` into its server state.
    pub(super) fn shown(&self, place: &Place, held: Option<Seen>) -> Object {
        let mut object = held.unwrap_or_default().object;
        if let Some(overlay) = self.outbox.overlay(place) {
            object.merge_into(overlay);
        }
        object
    }
}
