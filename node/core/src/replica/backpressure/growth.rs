//! Counts by how much each tenant has grown the memtables, and refuses the tenants that have filled them. Small
//! writes count only while the memtables are full. The same holds for the flush debt that a tenant has caused.
//!
//! A coordinator checks a write when it arrives, by its length. But the write may be applied much later, and can take
//! sixty times its length in memory. A conditional write stores its key's whole state, even if it is refused.
//! Source: docs/design/storage.md#memtables. Units: bytes of memory.

use std::collections::BTreeMap;

use shoal_protocol::conditional::VoteRequest;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::peer::{ApplyCause, Refusal, ReplicaRequest};

/// The growth since the last memtable was flushed.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    flushed_through: Lsn,
    /// `None` stands for repair and handoff.
    sums: BTreeMap<Option<Tenant>, Grown>,
}

/// What requests have added to the memtables.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Grown {
    pub(crate) bytes: usize,
    pub(crate) flush_debt: u64,
}

impl Growth {
    pub(crate) fn add(&mut self, flushed_through: Lsn, tenant: Option<Tenant>, grown: Grown) {
        if std::mem::replace(&mut self.flushed_through, flushed_through) != flushed_through {
            self.sums.clear();
        }
        let sum = self.sums.entry(tenant).or_default();
        sum.bytes += grown.bytes;
        sum.flush_debt += grown.flush_debt;
    }

    /// Checks that a request may be served while the memtables have this pressure.
    pub(crate) fn check(
        &self,
        pressure: f32,
        is_flush_behind: bool,
        tenant: Option<Tenant>,
        request: &ReplicaRequest,
    ) -> Result<(), Refusal> {
        let is_validated = match request {
            ReplicaRequest::Validate { .. }
            | ReplicaRequest::Mint { .. }
            | ReplicaRequest::Bind { .. }
            | ReplicaRequest::Vote { request: VoteRequest::Prepare { .. }, .. } => false,
            ReplicaRequest::Apply { cause: ApplyCause::Unused, .. }
            | ReplicaRequest::Get { .. }
            | ReplicaRequest::Scan(_)
            | ReplicaRequest::ChangedKeys(_)
            | ReplicaRequest::Lookup(_)
            | ReplicaRequest::Held { .. }
            | ReplicaRequest::Watch(_)
            | ReplicaRequest::Propose(_)
            | ReplicaRequest::Vote { request: VoteRequest::Read { .. }, .. } => return Ok(()),
            ReplicaRequest::Apply { .. }
            | ReplicaRequest::StoreHint { .. }
            | ReplicaRequest::Vote { request: VoteRequest::Accept { .. }, .. } => true,
        };
        let sum = || self.sums.get(&tenant).copied().unwrap_or_default();
        let pressure_max = if is_validated { FULL_FOR_VALIDATED } else { FULL_FOR_LARGE };
        let fills_memory = pressure >= pressure_max && sum().bytes >= LARGE_BYTES;
        let delays_flush = is_flush_behind && !is_validated && sum().flush_debt >= LARGE_FLUSH_DEBT;
        if fills_memory || delays_flush {
            return Err(Refusal::Request(RequestError::Overloaded {
                resource: Resource::Writes,
                retry_after_ms: RETRY_AFTER_MS,
            }));
        }
        Ok(())
    }
}

/// Pressure above the one at which coordinators refuse large writers, and well below the one that stops all writers.
const FULL_FOR_LARGE: f32 = 1.25;
/// The same for deltas that another replica has validated. It is higher, because a refused one must be repaired.
const FULL_FOR_VALIDATED: f32 = 1.6;
/// Growth from which a tenant is a large writer: one object of the largest size.
const LARGE_BYTES: usize = 4 << 20;
/// Flush debt from which a tenant waits for a flush that is behind: four objects of the largest size.
const LARGE_FLUSH_DEBT: u64 = 16 << 20;
/// Guess: a piece of a memtable is flushed in this time.
const RETRY_AFTER_MS: u32 = 200;
