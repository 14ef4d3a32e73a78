//! Limits the watches of one event loop.
//!
//! Shape: a loop counts only the requests that wait in it, so a watch holds no capacity between two requests. A new watch is
//! therefore refused at a limit that leaves headroom for those that continue, also from another node. The first few watches of
//! each tenant may use a reserve instead, so that no client locks the others out.
//! Source: docs/design/requests.md#watches.

use std::collections::BTreeMap;

use shoal_protocol::error::RequestError;
use shoal_protocol::id::{PARTITIONS_COUNT, Tenant};
use shoal_protocol::watch::Watch;

use super::{RESERVE_PART, is_small};

/// The capacity that a watch asks for.
#[derive(Clone, Copy, Debug)]
pub struct WatchDemand {
    /// The requests that it keeps in flight.
    pub count: usize,
    /// Whether it has no position yet.
    pub is_new: bool,
}

impl WatchDemand {
    /// Returns the demand of a request. The first partition asks for all of its keyspace, which is thus refused as a whole.
    pub(crate) fn of(watch: &Watch) -> Self {
        match (&watch.cursor, watch.partition) {
            (None, None) => Self { count: 1, is_new: true },
            (None, Some(0)) => Self { count: PARTITIONS_COUNT.into(), is_new: true },
            _ => Self { count: 1, is_new: false },
        }
    }

    /// Checks that the watch fits into a loop beside `taken_count` requests of others.
    ///
    /// # Errors
    /// The limit `watches`.
    pub fn check(self, taken_count: usize) -> Result<(), RequestError> {
        let (actual, max) = ((taken_count + self.count) as u64, self.count_max() as u64);
        if actual <= max { Ok(()) } else { Err(RequestError::Limit { limit: "watches".into(), actual, max }) }
    }

    const fn count_max(self) -> usize {
        if self.is_new { WATCHES_MAX } else { 2 * WATCHES_MAX }
    }
}

/// The requests of watches in one event loop.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WatchCounts {
    /// The count of each tenant that has any.
    tenants: BTreeMap<Tenant, usize>,
    total: usize,
    /// The requests that are among the first few of their tenant.
    reserve_count: usize,
}

impl WatchCounts {
    pub(crate) const fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn check(&self, tenant: Tenant, demand: WatchDemand) -> Result<(), RequestError> {
        let own = self.tenants.get(&tenant).copied().unwrap_or(0);
        let has_reserve = self.reserve_count + demand.count <= demand.count_max() / RESERVE_PART;
        if has_reserve && is_small(WATCHES_MAX, own + demand.count) { Ok(()) } else { demand.check(self.total) }
    }

    pub(crate) fn add(&mut self, tenant: Tenant) {
        let own = self.tenants.entry(tenant).or_default();
        *own += 1;
        self.total += 1;
        self.reserve_count += usize::from(is_small(WATCHES_MAX, *own));
    }

    pub(crate) fn remove(&mut self, tenant: Tenant) {
        let Some(own) = self.tenants.remove(&tenant) else { return };
        self.total -= 1;
        self.reserve_count -= usize::from(is_small(WATCHES_MAX, own));
        self.tenants.extend((own > 1).then(|| (tenant, own - 1)));
    }
}

/// Requests of watches at which an event loop refuses new watches. A replica has capacity for ten times as many.
pub(crate) const WATCHES_MAX: usize = 2_000;
