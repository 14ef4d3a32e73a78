//! Dropped keyspaces: held collections continue in the *successor*, the next keyspace with the same
//! name.
//!
//! Rule: an operation for the old keyspace never reaches its successor, because its writer saw
//! other data (docs/design/data-model.md#keyspaces). Writes that had not arrived are given up, and
//! the application gets their values from the outbox.

use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::time::{Instant, WallTime};

use super::journal::Record;
use super::{Collection, Effect, EntryId, Replica};

impl Replica {
    /// Stores the settings of a keyspace. If its name belonged to another keyspace before, that one
    /// was dropped.
    pub(super) fn on_keyspace(
        &mut self,
        wall: WallTime,
        info: KeyspaceInfo,
        out: &mut Vec<Effect>,
    ) {
        let id = info.id;
        let before = self.keyspaces.iter().find(|known| known.name == info.name && known.id != id);
        let before = before.map(|known| known.id);
        if self.keyspace(id) != Some(&info) {
            self.journal.note(Record::Keyspace(id));
            self.keyspaces.retain(|known| known.id != id);
            self.keyspaces.push(info);
        }
        if let Some(before) = before {
            self.give_up_all(before, out);
            self.keyspaces.retain(|known| known.id != before);
            self.journal.note(Record::Keyspace(before));
            for collection in self.held_of(before) {
                let keep = self.keep(&collection);
                self.release(&collection, out);
                self.hold(wall, Collection { keyspace: id, ..collection }, keep, out);
            }
        }
    }

    /// Handles a dropped keyspace without a successor. Its held collections become empty, and wait
    /// for one.
    pub(super) fn dropped(&mut self, now: Instant, id: KeyspaceId, out: &mut Vec<Effect>) {
        self.give_up_all(id, out);
        for collection in self.held_of(id) {
            self.empty(&collection, out);
            self.held.ended(&collection, now);
        }
    }

    /// Gives up all writes to a keyspace, except those in flight: the node's response will decide
    /// about them.
    fn give_up_all(&mut self, keyspace: KeyspaceId, out: &mut Vec<Effect>) {
        let mut open: Vec<EntryId> = self.outbox.open().collect();
        open.retain(|id| {
            self.outbox.entry(*id).is_some_and(|entry| entry.place.keyspace == keyspace)
                && !self.delivery.is_in_flight(*id)
        });
        for id in open {
            self.refused(id, RequestError::KeyspaceGone { id: keyspace }, out);
        }
    }

    fn held_of(&self, keyspace: KeyspaceId) -> Vec<Collection> {
        self.collections().filter(|held| held.keyspace == keyspace).cloned().collect()
    }
}
