//! The last change in each feed that may have an *intent*: a write that a transaction has prepared
//! and not yet resolved. A backup ends when no intent follows the positions that it has reached.
//!
//! Shape: one lsn for each partition of a keyspace, in memory. Objects that the store has not
//! decoded count as intents: ingested ones, and all from before it was opened.
//! Source: docs/design/transactions.md#backups.

use std::collections::BTreeMap;

use shoal_protocol::id::{KeyspaceId, Lsn, Partition};

use crate::Store;
use crate::key::RowKey;

#[derive(Debug, Default)]
pub(crate) struct IntentWatermarks {
    opened_at: Lsn,
    last: BTreeMap<(KeyspaceId, Partition), Lsn>,
}

impl IntentWatermarks {
    pub(crate) const fn new(opened_at: Lsn) -> Self {
        Self { opened_at, last: BTreeMap::new() }
    }

    pub(crate) fn raise(&mut self, key: &RowKey, lsn: Lsn) {
        self.last.insert((key.keyspace(), key.partition()), lsn);
    }
}

impl Store {
    /// Returns an lsn after which no change of a keyspace in this partition has an intent, synced
    /// or not.
    #[must_use]
    pub fn intent_watermark(&self, keyspace: KeyspaceId, partition: Partition) -> Lsn {
        self.intents.last.get(&(keyspace, partition)).copied().unwrap_or(self.intents.opened_at)
    }
}
