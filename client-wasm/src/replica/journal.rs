//! The journal: the changes that are not durable yet, and the effects that must wait until they
//! are.
//!
//! There is one commit at a time. Later changes go into the next one, which writes the state that
//! each changed record has then. So a burst of changes needs few commits. A crash leaves the state
//! after one of them, in which rows, outbox and session fit together.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::codec;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::Instant;

use super::held::Collection;
use super::outbox::EntryId;
use super::{Blob, Outcome, StoreError, WriteId};

/// A table of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Pages of rows, by their start.
    State,
    /// Entries, by id.
    Outbox,
    /// The format, the session, keyspaces and collections.
    Meta,
}

/// One record of the store.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(PartialEq, Eq))]
pub struct StoredRecord {
    pub table: Table,
    pub key: Bytes,
    /// The value. In a commit, `None` deletes the record.
    pub value: Option<Blob>,
}

/// Names a record of the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Record {
    /// The version of the store's format.
    Format,
    /// The session (`StoredIdentity`).
    Identity,
    Keyspace(KeyspaceId),
    Collection(Collection),
    Page(Place),
    Entry(EntryId),
}

impl Record {
    pub(super) fn key(&self) -> (Table, Bytes) {
        match self {
            Self::Page(place) => (Table::State, codec::encode(place).freeze()),
            Self::Entry(id) => (Table::Outbox, Bytes::copy_from_slice(&id.0.to_be_bytes())),
            Self::Format | Self::Identity | Self::Keyspace(_) | Self::Collection(_) => {
                (Table::Meta, codec::encode(self).freeze())
            }
        }
    }

    pub(super) fn of(table: Table, key: &[u8]) -> Result<Self, StoreError> {
        let damaged = StoreError::Damaged { table };
        match table {
            Table::State => codec::decode(key).map(Self::Page).map_err(|_| damaged),
            Table::Outbox => {
                let id = key.try_into().map_err(|_| damaged)?;
                Ok(Self::Entry(EntryId(u64::from_be_bytes(id))))
            }
            Table::Meta => codec::decode(key).map_err(|_| damaged),
        }
    }
}

/// The changes of one commit, and the effects that wait until they are durable.
#[derive(Clone, Debug, Default)]
pub(super) struct Batch {
    pub(super) records: SortedSet<Record>,
    /// Outcomes to report then: that a write is durable, or was given up.
    pub(super) outcomes: Vec<(WriteId, Outcome)>,
    /// Bound entries that may be sent then.
    pub(super) bound: Vec<(EntryId, Dot)>,
    /// Entries that may be sent then: sessionless ones, and those that were over a quota.
    pub(super) ready: Vec<EntryId>,
}

#[derive(Debug, Default)]
pub(super) struct Journal {
    /// Collects the changes for the next commit.
    pub(super) next: Batch,
    /// The commit that is running.
    current: Option<Batch>,
    /// The end of the pause after a failed commit.
    not_before: Option<Instant>,
}

impl Journal {
    /// Notes that a record has changed.
    pub(super) fn note(&mut self, record: Record) {
        self.next.records.insert(record);
    }

    /// Begins a commit if there are changes and no commit is running. Returns the records to write.
    pub(super) fn begin(&mut self, now: Instant) -> Option<SortedSet<Record>> {
        let is_empty = self.next.records.is_empty() && self.next.outcomes.is_empty();
        if self.current.is_some() || is_empty || self.not_before.is_some_and(|at| now < at) {
            return None;
        }
        self.not_before = None;
        let begun = std::mem::take(&mut self.next);
        Some(self.current.insert(begun).records.clone())
    }

    /// Ends a successful commit. Returns the effects that have waited for it.
    pub(super) fn committed(&mut self) -> Batch {
        self.current.take().unwrap_or_default()
    }

    /// Ends a failed commit, which changed nothing. All its changes go into the next one, after a
    /// pause.
    pub(super) fn failed(&mut self, now: Instant) {
        if let Some(failed) = self.current.take() {
            let later = std::mem::replace(&mut self.next, failed);
            self.next.records.extend(later.records);
            self.next.outcomes.extend(later.outcomes);
            self.next.bound.extend(later.bound);
            self.next.ready.extend(later.ready);
            self.not_before = Some(now + COMMIT_PAUSE);
        }
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.not_before
    }
}

/// Pause after a failed commit. The usual reason is full storage. Guess: a shorter pause repeats a
/// large commit in vain, and a longer one holds up all writes after space was freed.
const COMMIT_PAUSE: Duration = Duration::from_secs(1);
