//! Loads a replica from the records of its store, and writes these records.
//!
//! Shape: every value but a page is MessagePack, and `Record::Format` has the version of all
//! values. A store of an earlier release is read as it is, and its first commit raises the version,
//! so that the earlier client refuses it from then on. A store with any other version is not
//! changed. The values contain the session's proof, so the store must be as private as the
//! browser's profile.

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::codec;
use shoal_protocol::object::Object;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Hlc;

use super::delivery::Delivery;
use super::held::Held;
use super::journal::{Journal, Record};
use super::minting::{Minter, StoredIdentity};
use super::outbox::{Entry, Outbox};
use super::pages::blob;
use super::{Blob, Failure, Outcome, Replica, StoredRecord, Table};

/// Why a store cannot be loaded. Nothing was written to it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A newer version has written the store. Use that version, or begin with an empty store.
    #[error("a newer version of this page has changed the store (format {found}): reload")]
    Newer { found: u16 },
    /// A development build from before the first release has written the store. Only that build can
    /// send the writes that wait in it.
    #[error(
        "an older version of this page wrote the store (format {found}): let it send its writes, then call logout() and reload"
    )]
    Older { found: u16 },
    /// A record cannot be decoded. Begin with an empty store. Writes that were not sent yet may be
    /// lost.
    #[error("a record of {table:?} is damaged")]
    Damaged {
        /// The table of the record.
        table: Table,
    },
}

impl Replica {
    /// Loads a replica from all records of its store, in any order; a new store has none. `seed` is
    /// random.
    ///
    /// # Errors
    /// See `StoreError`.
    pub fn load(records: Vec<StoredRecord>, seed: u64) -> Result<Self, StoreError> {
        let mut keyspaces = Vec::new();
        let mut held = Held::default();
        let mut entries = SortedMap::new();
        let mut identity = StoredIdentity::default();

        let format = check_format(&records)?;
        for StoredRecord { table, key, value } in records {
            let value = value.ok_or(StoreError::Damaged { table })?;
            match Record::of(table, &key)? {
                Record::Format => {}
                Record::Identity => identity = read(table, &value)?,
                Record::Keyspace(_) => keyspaces.push(read(table, &value)?),
                Record::Collection(collection) => {
                    drop(held.collections.insert(collection, read(table, &value)?))
                }
                Record::Page(start) => drop(held.pages.by_start.insert(start, value)),
                Record::Entry(id) => drop(entries.insert(id, entry(table, &value)?)),
            }
        }

        let outbox = Outbox::load(entries, identity.last_entry);
        let minter = Minter::load(identity, seed, outbox.open_count() > 0);
        let delivery = resume_delivery(&outbox, seed);

        // The tab that led before may have closed before it reported these failures.
        let mut journal = Journal::default();
        for (_, entry) in outbox.failed() {
            let Some(failure) = entry.failure() else { continue };
            for write in &entry.writes {
                journal.next.outcomes.push((*write, Outcome::GivenUp(failure.clone())));
            }
        }

        let clock = Hlc::default();
        let mut replica = Self { keyspaces, held, outbox, minter, delivery, journal, clock };
        if format != Some(FORMAT) {
            replica.journal.note(Record::Format);
        }

        // The held rows may have these additions already, and their previews would show them twice.
        let uncertain: Vec<_> = replica
            .outbox
            .iter()
            .filter_map(|(id, entry)| replica.would_count_twice(id, entry).then_some(id))
            .collect();
        for id in uncertain {
            replica.give_up(id, Failure::Uncertain, &mut Vec::new());
        }
        Ok(replica)
    }

    /// Returns a record with its current value.
    pub(super) fn stored(&self, record: &Record) -> StoredRecord {
        let value = match record {
            Record::Format => Some(written(&FORMAT)),
            Record::Identity => Some(written(&self.minter.stored(self.outbox.last()))),
            Record::Keyspace(id) => self.keyspace(*id).map(written),
            Record::Collection(collection) => self.held.collections.get(collection).map(written),
            Record::Page(start) => self.held.pages.by_start.get(start).cloned(),
            Record::Entry(id) => self.outbox.entry(*id).map(written),
        };
        let (table, key) = record.key();
        StoredRecord { table, key, value }
    }
}

/// Checks that this version can read the records. Returns their format; a new store has none.
fn check_format(records: &[StoredRecord]) -> Result<Option<u16>, StoreError> {
    let (table, key) = Record::Format.key();
    let stored = records.iter().find(|record| record.table == table && record.key == key);
    let Some(value) = stored.and_then(|record| record.value.as_ref()) else { return Ok(None) };
    match read(table, value)? {
        found @ FORMAT_OLDEST..=FORMAT => Ok(Some(found)),
        found @ ..FORMAT_OLDEST => Err(StoreError::Older { found }),
        found => Err(StoreError::Newer { found }),
    }
}

/// Returns the state of delivery for a loaded outbox. The last page may have sent any sendable
/// entry, so these begin ready and in doubt.
fn resume_delivery(outbox: &Outbox, seed: u64) -> Delivery {
    let sent = outbox.iter().filter(|(_, entry)| entry.is_sendable());
    let mut delivery = Delivery::new(seed, sent.map(|(id, _)| id).collect());
    for (id, entry) in outbox.iter() {
        // Nodes have refused all its attempts, so it is not in doubt.
        if entry.is_unstored && delivery.may_have_happened(id) {
            delivery.forget(id);
            delivery.mark_ready(id);
        }
        // Sessionless entries of a key are sent one after the other.
        if entry.is_sessionless() && outbox.first_sessionless(&entry.place) != Some(id) {
            delivery.withdraw(id);
        }
    }
    delivery
}

fn written<T: Serialize>(value: &T) -> Blob {
    blob(&codec::encode(value))
}

fn read<T: DeserializeOwned>(table: Table, value: &Blob) -> Result<T, StoreError> {
    let bytes = value.to_vec();
    codec::decode(&bytes).map_err(|_| StoreError::Damaged { table })
}

fn entry(table: Table, value: &Blob) -> Result<Entry, StoreError> {
    let entry: Entry = read(table, value)?;
    if let Some(bound) = entry.bound() {
        Object::decode(&bound.delta).map_err(|_| StoreError::Damaged { table })?;
    }
    Ok(entry)
}

/// Version of all values.
const FORMAT: u16 = 11;
/// The format of release 0.3.0. Every later release opens it (docs/formats/evolution.md#files).
const FORMAT_OLDEST: u16 = 10;
