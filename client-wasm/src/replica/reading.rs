//! Reads: they show the server's state, as far as it is held here, merged with the effects of the open writes.

use std::borrow::Cow;

use bytes::Bytes;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::causality::Context;
use shoal_protocol::client::{KeyspaceInfo, SessionGrant};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Object, Operation, merge};
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::WallTime;

use super::{Collection, EntryId, Failure, Replica, WriteId};

/// This replica does not know the key: its collection is not held, or has not arrived completely. Ask a node.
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
        self.held.told(place).ok_or(NotAvailableOffline)?;
        Ok(self.fetched(place))
    }

    /// Returns the keys of a collection that have content, in order.
    ///
    /// # Errors
    /// `NotAvailableOffline` if the collection has never been complete here.
    pub fn keys(&self, collection: &Collection) -> Result<Vec<Bytes>, NotAvailableOffline> {
        if !self.held.is_complete(collection) {
            return Err(NotAvailableOffline);
        }
        let held = self.held.rows_of(collection).map(|(place, _)| place);
        let open = self.outbox.places().filter(|place| Collection::of(place) == *collection);
        let shown = held.chain(open).filter(|place| !self.shown(place).is_vacant());
        let keys: SortedSet<Bytes> = shown.map(|place| place.key.clone()).collect();
        Ok(keys.into_iter().collect())
    }

    /// Returns the keys of a collection whose state a node has sent.
    #[must_use]
    pub fn told_keys(&self, collection: &Collection) -> SortedSet<Bytes> {
        let told = self.held.rows_of(collection).filter(|(_, row)| row.is_told);
        told.map(|(place, _)| place.key.clone()).collect()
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

    /// Returns the number of writes that no node has acknowledged yet, without those that were given up.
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
        Reading {
            object: self.shown(place).into_owned(),
            context: self.server_state(place).map(|seen| seen.object.context().clone()).unwrap_or_default(),
            is_pending: self.outbox.is_open(place),
            last_writes: self.outbox.last_writes(place),
        }
    }

    /// Returns the session to present to a node; `None` to get a new one. An expired session is still presented
    /// while its bound writes are not acknowledged.
    #[must_use]
    pub fn session(&self, wall: WallTime) -> Option<SessionGrant> {
        let is_needed = self.minter.may_bind(wall) || self.outbox.iter().any(|(_, entry)| entry.is_bound());
        self.minter.grant().filter(|_| is_needed)
    }

    /// Returns the merged state of `place`, also if `read` must not show it yet.
    pub(super) fn shown(&self, place: &Place) -> Cow<'_, Object> {
        match (self.server_state(place), self.outbox.overlay(place)) {
            (Some(seen), Some(overlay)) => Cow::Owned(merge(&seen.object, overlay)),
            (Some(seen), None) => Cow::Borrowed(&seen.object),
            (None, Some(overlay)) => Cow::Borrowed(overlay),
            (None, None) => Cow::default(),
        }
    }
}
