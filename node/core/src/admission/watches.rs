//! Limits the watches of a node.
//!
//! A watch is a series of long polls, and a node counts only the requests that wait in it. Between
//! two requests, a watch holds no capacity, and a new one could take its place. So new watches are
//! refused at half the limit of those that continue. The first few watches of each tenant may use a
//! reserve instead, so that no client locks the others out.
//!
//! An attacker can create many users, and one watch of a subtree exceeds that reserve. So two more
//! rules hold. One user gets only a part of the limit. And against any credential, the users of all
//! others count for at most half of the limit, however many watches they have.
//!
//! Source: docs/design/requests.md#watches.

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

    fn count_max(self, account: &Account) -> usize {
        if self.is_new { watches_max(account) } else { 2 * watches_max(account) }
    }
}

/// The requests of watches in one node.
#[derive(Debug, Default)]
pub struct WatchCounts {
    shares: Shares,

    /// The requests of users that are among the first few of their tenant.
    reserve_count: usize,
}

impl WatchCounts {
    pub(crate) const fn total(&self) -> usize {
        self.shares.total()
    }

    /// Checks that a watch fits beside those that are counted.
    ///
    /// # Errors
    /// The limit `watches`.
    pub fn check(&self, account: &Account, demand: WatchDemand) -> Result<(), RequestError> {
        let tenant = account.tenant();
        let Held { credential, subject } = self.shares.of(tenant);
        let count_max = demand.count_max(account);
        if is_user(tenant) {
            check_limit(subject + demand.count, (count_max / USER_PART).max(USER_COUNT_MIN))?;
        }

        let uncounted = self.shares.excess_of_other_users(watches_max(account), tenant);
        check_limit(self.total() - uncounted + demand.count, count_max).or_else(|error| {
            // The subjects of one credential can use up the reserve, so other credentials do not
            // depend on it.
            let has_reserve = self.reserve_count < count_max / RESERVE_PART;
            let own = if has_reserve { subject } else { credential };
            if own + demand.count <= FEW_COUNT { Ok(()) } else { Err(error) }
        })
    }

    /// Counts requests of a tenant.
    pub fn add(&mut self, tenant: Tenant, count: usize) {
        self.reserve_count -= self.reserved_by(tenant);
        self.shares.add(tenant, count);
        self.reserve_count += self.reserved_by(tenant);
    }

    /// Gives back requests that were added for this tenant.
    pub fn remove(&mut self, tenant: Tenant, count: usize) {
        self.reserve_count -= self.reserved_by(tenant);
        self.shares.remove(tenant, count);
        self.reserve_count += self.reserved_by(tenant);
    }

    fn reserved_by(&self, tenant: Tenant) -> usize {
        if is_user(tenant) { self.shares.of(tenant).subject.min(FEW_COUNT) } else { 0 }
    }
}

const fn is_user(tenant: Tenant) -> bool {
    tenant.subject != 0
}

fn check_limit(actual: usize, max: usize) -> Result<(), RequestError> {
    if actual <= max {
        return Ok(());
    }
    Err(RequestError::Limit { limit: "watches".into(), actual: actual as u64, max: max as u64 })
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
/// One user gets the limit divided by this. By default, that is 25 subtrees. With less, large pages
/// would fail; with more, fewer accounts could take the watches of the other users of their issuer.
const USER_PART: usize = 8;
/// The least that a user gets on a small node: four subtrees.
const USER_COUNT_MIN: usize = 4 * PARTITIONS_COUNT as usize;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Budget;

    #[test]
    fn neither_one_user_nor_a_crowd_takes_the_subtrees_that_other_credentials_need() {
        let budget = Budget::new(50_000 * WATCH_BYTES);
        let mut counts = WatchCounts::default();
        // Returns how many more subtrees a tenant gets.
        let mut take_all = |tenant: Tenant, is_new| {
            let demand = WatchDemand { count: PARTITIONS_COUNT.into(), is_new };
            let mut taken_count = 0;
            while counts.check(&budget.account(tenant), demand).is_ok() {
                counts.add(tenant, demand.count);
                taken_count += 1;
            }
            taken_count
        };

        let user = |number: u32| Tenant::named("issuer", Some(&number.to_string()));
        assert_eq!([take_all(user(0), true), take_all(user(0), false)], [24, 24]);
        assert_eq!(take_all(user(1), true), 24);
        for number in 2..20 {
            take_all(user(number), false);
        }
        assert_eq!(take_all(user(20), true), 0);
        assert_eq!(take_all(Tenant::named("other issuer", Some("ada")), true), 24);
        assert_eq!(take_all(Tenant::named("service", None), true), 97);
    }
}
