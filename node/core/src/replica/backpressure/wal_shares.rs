//! Shares of the write-ahead log's queue: bounds how long the writes of one tenant make those of others wait for the
//! disk.
//!
//! Shape: the WAL is written in order, so an ack waits for all earlier records. While several tenants write, each
//! one can have `SHARE_BYTES` of records that are not synced. Its further writes wait in its queue (`scheduler`).
//! Source: docs/design/storage.md#memtables. Units: bytes of memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::time::Instant;

/// The records that wait for the disk, by tenant.
#[derive(Debug, Default)]
pub(crate) struct WalShares {
    records: VecDeque<(Lsn, Tenant, usize)>,
    sums: BTreeMap<Tenant, usize>,
    last_writer: Option<Tenant>,
    shared_until: Option<Instant>,
}

impl WalShares {
    /// Notes a write of a tenant.
    pub(crate) fn wrote(&mut self, now: Instant, tenant: Tenant) {
        if self.last_writer.replace(tenant).is_some_and(|last| last != tenant) {
            self.shared_until = Some(now + SHARED_FOR);
        }
    }

    /// Counts `bytes` of records until `lsn` is synced.
    pub(crate) fn count(&mut self, tenant: Tenant, lsn: Lsn, bytes: usize) {
        self.records.push_back((lsn, tenant, bytes));
        *self.sums.entry(tenant).or_default() += bytes;
    }

    pub(crate) fn synced(&mut self, through: Lsn) {
        while let Some((_, tenant, bytes)) = self.records.pop_front_if(|(lsn, ..)| *lsn <= through) {
            if let Some(sum) = self.sums.remove(&tenant).filter(|sum| *sum > bytes) {
                self.sums.insert(tenant, sum - bytes);
            }
        }
    }

    /// Returns whether a tenant has used its share while others write, too.
    pub(crate) fn is_full_for(&self, now: Instant, tenant: Tenant) -> bool {
        self.shared_until.is_some_and(|until| now < until)
            && self.sums.get(&tenant).is_some_and(|sum| *sum >= SHARE_BYTES)
    }
}

/// Length of the WAL's queue from which records are counted. A shorter queue delays no one, and counting takes time.
pub(crate) const COUNTED_QUEUE_BYTES: usize = 256 << 10;
/// Unsynced records of one tenant. With syncs of 10 ms, this allows 400 MB a second.
const SHARE_BYTES: usize = 4 << 20;
/// How long a WAL counts as shared after writes of two tenants. Guess: the pause between a user's writes.
const SHARED_FOR: Duration = Duration::from_secs(60);
