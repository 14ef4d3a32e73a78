//! Limits the watches of a node.
//!
//! A watch is a series of long polls, and a node counts only the requests that wait in it. Between
//! two requests, a watch holds no capacity, and a new one could take its place. So new watches are
//! refused at half the limit of those that continue. The first few watches of each tenant may use a
//! reserve instead, so that no client locks the others out.
//!
//! Source: docs/design/requests.md#watches.

use std::sync::atomic::Ordering::Relaxed;

use shoal_protocol::error::RequestError;
use shoal_protocol::id::{PARTITIONS_COUNT, Tenant};
use shoal_protocol::watch::Watch;

use super::{Account, Held, RESERVE_PART, Shares};

/// The capacity that a watch asks for.
#[derive(Clone, Copy, Debug)]
pub struct WatchDemand {
    /// The requests that it keeps in flight.
    pub count: usize,
    /// Whether it has no position yet.
    pub is_new: bool,
}

impl WatchDemand {
    /// Returns the demand of a request. A watch of a whole keyspace has one request for each
    /// partition. The first one asks for the capacity of all, so that the watch is refused as a
    /// whole.
    pub(crate) fn of(watch: &Watch) -> Self {
        match (&watch.cursor, watch.partition) {
            (None, None) => Self { count: 1, is_new: true },
            (None, Some(0)) => Self { count: PARTITIONS_COUNT.into(), is_new: true },
            _ => Self { count: 1, is_new: false },
        }
    }

    /// Checks that the watch fits into the node of `account` beside `taken_count` requests of
    /// others.
    ///
    /// # Errors
    /// The limit `watches`.
    pub fn check(self, account: &Account, taken_count: usize) -> Result<(), RequestError> {
        let actual = (taken_count + self.count) as u64;
        let max = self.count_max(account) as u64;
        if actual <= max {
            Ok(())
        } else {
            Err(RequestError::Limit { limit: "watches".into(), actual, max })
        }
    }

    fn count_max(self, account: &Account) -> usize {
        if self.is_new { watches_max(account) } else { 2 * watches_max(account) }
    }
}

/// The requests of watches in one node.
#[derive(Debug, Default)]
pub(crate) struct WatchCounts {
    shares: Shares,
    /// The requests that are among the first few of their tenant.
    reserve_count: usize,
}

impl WatchCounts {
    pub(crate) const fn total(&self) -> usize {
        self.shares.total()
    }

    pub(crate) fn check(&self, account: &Account, demand: WatchDemand) -> Result<(), RequestError> {
        demand.check(account, account.0.budget.watches_count.load(Relaxed)).or_else(|error| {
            // The subjects of one credential can use up the reserve, so other credentials do not
            // depend on it.
            let Held { credential, subject } = self.shares.of(account.tenant());
            let has_reserve = self.reserve_count < demand.count_max(account) / RESERVE_PART;
            let own = if has_reserve { subject } else { credential };
            if own + demand.count <= FEW_COUNT { Ok(()) } else { Err(error) }
        })
    }

    pub(crate) fn add(&mut self, tenant: Tenant) {
        self.shares.add(tenant, 1);
        self.reserve_count += usize::from(self.is_few(tenant));
    }

    pub(crate) fn remove(&mut self, tenant: Tenant) {
        self.reserve_count -= usize::from(self.is_few(tenant));
        self.shares.remove(tenant, 1);
    }

    fn is_few(&self, tenant: Tenant) -> bool {
        tenant.subject != 0 && self.shares.of(tenant).subject <= FEW_COUNT
    }
}

/// Returns the number of requests at which a node refuses new watches.
fn watches_max(account: &Account) -> usize {
    (account.0.budget.bytes_max / WATCH_BYTES).max(PARTITIONS_COUNT.into())
}

/// Memory for clients that a node needs for each watch. That covers a request with a shared poll of
/// its own.
pub(crate) const WATCH_BYTES: usize = 5 << 10;
/// The watches of a tenant that may use the reserve. Guess: those of a large web page. With fewer,
/// such a page would work only in part on a full node; with more, fewer tenants would fit into the
/// reserve.
const FEW_COUNT: usize = 64;
