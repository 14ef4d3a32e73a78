//! Admission control: limits the memory that a node uses for its clients, and the share of each client.
//!
//! Shape: a `Budget` counts the bytes held for all clients: requests, responses of replicas, and responses that
//! clients have not read yet. Each principal has an `Account` in it. A `Reservation` counts the bytes of one request
//! or connection. It travels with the data and releases the bytes when it is dropped, also after an error.
//! All pools that clients share use the rule `admits`: a single client can use the whole pool, and a further
//! quarter is reserved for clients that hold little, so that no client is locked out. Units: bytes.
//! `throttle` shares the time of the event loop, and `watches` limits its watches.
//! Invariant: the counters equal the sums of the existing reservations.

mod buckets;
mod invariants;
mod throttle;
pub(crate) mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use shoal_protocol::id::PrincipalId;

pub(crate) use self::buckets::LeakyBuckets;
pub(crate) use self::invariants::Audit;
pub(crate) use self::throttle::{InputTime, LONG_INPUT, Throttles};
pub use self::watches::WatchDemand;

/// The memory limit for all clients. Clones share their counters.
#[derive(Clone, Debug)]
pub struct Budget(Arc<BudgetCounters>);

#[derive(Debug)]
struct BudgetCounters {
    bytes_max: usize,
    held: AtomicUsize,
    /// The bytes by which accounts are above the whole limit. Responses to writes are never refused, so that can
    /// happen.
    excess: AtomicUsize,
    /// The accounts in which one reservation has an overdraft.
    overdrawn: Mutex<BTreeSet<PrincipalId>>,
    accounts: Mutex<BTreeMap<Arc<str>, Weak<Balance>>>,
}

/// The memory and requests of one principal. Clones share their counters.
#[derive(Clone, Debug)]
pub struct Account(Arc<Balance>);

#[derive(Debug)]
struct Balance {
    name: Arc<str>,
    id: PrincipalId,
    budget: Arc<BudgetCounters>,
    held: AtomicUsize,
    requests_count: AtomicUsize,
}

/// Bytes counted for one account until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    bytes: usize,
    /// The bytes up to which this reservation may grow without free capacity; 0 unless it has its account's overdraft.
    overdraft_bytes: usize,
}

/// A request that counts for its account until this value is dropped.
#[derive(Debug)]
pub(crate) struct CountedRequest(Account);

impl CountedRequest {
    pub(crate) fn new(account: &Account) -> Self {
        account.began();
        Self(account.clone())
    }
}

impl Drop for CountedRequest {
    fn drop(&mut self) {
        self.0.ended();
    }
}

/// Whether a holder with `own` bytes of a pool may take `more`, when `taken` bytes are in use in total.
///
/// An empty pool admits any size, so that a limit below the size of one request delays the request but never
/// blocks it.
#[must_use]
pub const fn admits(pool_max: usize, taken: usize, own: usize, more: usize) -> bool {
    let reserve = pool_max / RESERVE_PART;
    let is_small = is_small(pool_max, own.saturating_add(more));
    let after = taken.saturating_add(more);
    after <= pool_max || (is_small && after <= pool_max.saturating_add(reserve)) || taken == 0
}

/// Whether a holder with `own` bytes of a pool may use its reserve.
#[must_use]
pub const fn is_small(pool_max: usize, own: usize) -> bool {
    own <= pool_max / RESERVE_PART / SMALL_PART
}

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        let (held, excess, overdrawn, accounts) = Default::default();
        Self(Arc::new(BudgetCounters { bytes_max, held, excess, overdrawn, accounts }))
    }

    /// Returns the account of a principal by name.
    #[must_use]
    pub fn account(&self, name: &str) -> Account {
        let mut accounts = self.0.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(balance) = accounts.get(name).and_then(Weak::upgrade) {
            return Account(balance);
        }
        if accounts.len() >= ACCOUNTS_COUNT_MIN && accounts.len().is_power_of_two() {
            accounts.retain(|_, balance| balance.strong_count() > 0);
        }
        let hash = blake3::hash(name.as_bytes());
        let name: Arc<str> = name.into();
        let balance = Arc::new(Balance {
            name: Arc::clone(&name),
            id: PrincipalId(u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))),
            budget: Arc::clone(&self.0),
            held: AtomicUsize::new(0),
            requests_count: AtomicUsize::new(0),
        });
        accounts.insert(name, Arc::downgrade(&balance));
        Account(balance)
    }

    /// Returns the number of bytes in use.
    #[must_use]
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    /// Returns the approximate limit for the objects in one response. It is low enough that a client that holds
    /// little always has capacity for one response.
    #[must_use]
    pub fn response_bytes_max(&self) -> usize {
        (self.0.bytes_max / (2 * RESERVE_PART * SMALL_PART)).clamp(RESPONSE_BYTES_MIN, RESPONSE_BYTES_MAX)
    }

    /// Returns the bytes to reserve for one response and for the rows of replicas from which it is merged. A client
    /// that holds little has capacity for them beside its requests.
    #[must_use]
    pub fn merged_response_bytes(&self) -> usize {
        self.response_bytes_max() / 4 * 7
    }
}

impl Account {
    /// Returns the principal's name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    /// Returns the id by which other nodes know the principal.
    #[must_use]
    pub fn id(&self) -> PrincipalId {
        self.0.id
    }

    /// Returns the number of bytes held for this principal.
    #[must_use]
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    /// Returns the number of pending requests, without watches.
    #[must_use]
    pub fn requests_count(&self) -> usize {
        self.0.requests_count.load(Relaxed)
    }

    /// Returns whether this principal may hold `more` bytes.
    #[must_use]
    pub fn has_capacity(&self, more: usize) -> bool {
        let BudgetCounters { bytes_max, held, excess, .. } = &*self.0.budget;
        // The excess of one principal must not take the reserve of the others.
        let own = self.held();
        let taken = held.load(Relaxed).saturating_sub(excess.load(Relaxed)).max(own);
        admits(*bytes_max, taken, own, more)
    }

    /// Returns whether this principal may reserve `merged_response_bytes`.
    #[must_use]
    pub fn has_capacity_for_response(&self) -> bool {
        self.has_capacity(Budget(Arc::clone(&self.0.budget)).merged_response_bytes())
    }

    /// Returns whether this principal holds so much more than the limit that its unread responses must be dropped.
    #[must_use]
    pub fn is_far_above_limit(&self) -> bool {
        let bytes_max = self.0.budget.bytes_max;
        self.held().saturating_sub(bytes_max) > EXCESS_BYTES_MIN.max(bytes_max / 2)
    }

    /// Creates an empty reservation.
    #[must_use]
    pub fn reservation(&self) -> Reservation {
        Reservation { account: self.clone(), bytes: 0, overdraft_bytes: 0 }
    }

    /// Holds `bytes`, or returns `None` if there is no capacity.
    #[must_use]
    pub fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let mut reservation = self.reservation();
        reservation.grow_to(bytes).then_some(reservation)
    }

    /// Counts a new request.
    pub(crate) fn began(&self) {
        self.0.requests_count.fetch_add(1, Relaxed);
    }

    /// Ends the count of a request.
    pub(crate) fn ended(&self) {
        self.0.requests_count.fetch_sub(1, Relaxed);
    }

    /// Notes an overdraft of this account, unless it has one already or too many others have one.
    fn begin_overdraft(&self) -> bool {
        let mut overdrawn = self.overdrawn();
        let count_max = (self.0.budget.bytes_max / 2 / OVERDRAFT_BYTES).max(OVERDRAFTS_COUNT_MIN);
        overdrawn.len() < count_max && overdrawn.insert(self.id())
    }

    fn overdrawn(&self) -> MutexGuard<'_, BTreeSet<PrincipalId>> {
        self.0.budget.overdrawn.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Returns the number of bytes held.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the account that the bytes count for.
    #[must_use]
    pub const fn account(&self) -> &Account {
        &self.account
    }

    /// Grows the reservation to at least `bytes`. Returns false, without a change, if there is no capacity.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let has_capacity = more == 0 || self.account.has_capacity(more);
        if has_capacity && more > 0 {
            self.set(bytes);
        }
        has_capacity
    }

    /// Like `grow_to`, but one reservation of each account at a time may exceed the free capacity by `OVERDRAFT_BYTES`.
    /// This is for the page or the text of a response that was admitted: without it, a client that holds little could
    /// never read some objects.
    #[must_use]
    pub fn overdraw_to(&mut self, bytes: usize) -> bool {
        if self.grow_to(bytes) {
            return true;
        }
        if self.overdraft_bytes == 0 && self.account.begin_overdraft() {
            self.overdraft_bytes = self.bytes + OVERDRAFT_BYTES;
        }
        let is_allowed = bytes <= self.overdraft_bytes;
        if is_allowed {
            self.set(bytes);
        }
        is_allowed
    }

    /// Sets the reservation to exactly `bytes`, even if there is no capacity.
    pub fn set(&mut self, bytes: usize) {
        let Balance { held: own, budget, .. } = &*self.account.0;
        // The additions wrap around, so they also subtract.
        let more = bytes.wrapping_sub(self.bytes);
        let before = own.fetch_add(more, Relaxed);
        budget.held.fetch_add(more, Relaxed);
        let [was_above, is_above] = [before, before.wrapping_add(more)].map(|own| own.saturating_sub(budget.bytes_max));
        if was_above != is_above {
            budget.excess.fetch_add(is_above.wrapping_sub(was_above), Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
        if self.overdraft_bytes > 0 {
            self.account.overdrawn().remove(&self.account.id());
        }
    }
}

/// The reserve for small holders is the pool divided by this.
const RESERVE_PART: usize = 4;
/// A holder counts as small up to the reserve divided by this, so that eight small holders always fit.
const SMALL_PART: usize = 8;
/// An excess that is allowed however small the limit is: two of the largest responses.
const EXCESS_BYTES_MIN: usize = 32 << 20;
/// The JSON of the largest response: a control character takes six bytes there.
const OVERDRAFT_BYTES: usize = 6 * RESPONSE_BYTES_MAX;
/// Overdrafts that can exist however small the limit is, so that one client cannot take all.
const OVERDRAFTS_COUNT_MIN: usize = 2;
/// Ended accounts are removed only above this number.
const ACCOUNTS_COUNT_MIN: usize = 1_024;
/// Limits for one response on nodes with little and with enough memory; estimates.
const RESPONSE_BYTES_MIN: usize = 64 << 10;
const RESPONSE_BYTES_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_can_use_the_whole_budget_without_locking_out_others() {
        let budget = Budget::new(3_200);
        let [hog, other] = ["hog", "other"].map(|name| budget.account(name));
        let all = hog.reserve(3_200).unwrap();
        assert!(hog.reserve(1).is_none());
        let small = other.reserve(100).unwrap();
        assert!(other.reserve(1).is_none(), "a client that holds more waits like the first one");
        assert!(budget.account("third").reserve(100).is_some());
        drop(all);
        assert_eq!((budget.held(), hog.held()), (100, 0));
        assert!(other.reserve(3_000).is_some());
        drop(small);
        assert_eq!(budget.held(), 0);
        assert!(hog.reserve(1_000_000).is_some(), "a limit delays and does not forbid");
    }

    #[test]
    fn a_client_above_the_limit_leaves_the_reserve_to_others() {
        let budget = Budget::new(3_200);
        let [hog, other] = ["hog", "other"].map(|name| budget.account(name));
        let mut responses = hog.reservation();
        responses.set(10_000);
        assert!(!hog.has_capacity(0) && other.has_capacity(100) && !other.has_capacity(101));
        responses.set(3_000);
        assert!(other.has_capacity(200) && !other.has_capacity(201));
    }

    #[test]
    fn a_few_clients_can_each_overdraw_one_reservation() {
        let budget = Budget::new(1_000);
        let _all = budget.account("hog").reserve(1_000).unwrap();
        let [mut first, mut again, mut second, mut third] =
            ["a", "a", "b", "c"].map(|name| budget.account(name).reservation());
        assert!(first.overdraw_to(2_000) && first.overdraw_to(OVERDRAFT_BYTES));
        assert!(!first.overdraw_to(OVERDRAFT_BYTES + 1) && !again.overdraw_to(2_000));
        assert!(second.overdraw_to(2_000) && !third.overdraw_to(2_000));
        drop(first);
        assert!(again.overdraw_to(2_000));
    }

    #[test]
    fn a_reservation_grows_within_the_budget_and_keeps_its_account_alive() {
        let budget = Budget::new(1_000);
        let mut reservation = budget.account("a").reservation();
        assert!(reservation.grow_to(600) && reservation.grow_to(500) && !reservation.grow_to(1_001));
        assert_eq!((reservation.bytes(), budget.account("a").held()), (600, 600));
        reservation.set(2_000);
        assert_eq!(budget.held(), 2_000);
        drop(reservation);
        assert_eq!((budget.held(), budget.account("a").held()), (0, 0));
    }

    #[test]
    fn accounts_without_holds_are_removed() {
        let budget = Budget::new(1);
        let kept = budget.account("kept");
        for number in 0..10 * ACCOUNTS_COUNT_MIN {
            let _ = budget.account(&number.to_string());
        }
        assert!(budget.0.accounts.lock().unwrap().len() <= 2 * ACCOUNTS_COUNT_MIN);
        assert!(Arc::ptr_eq(&kept.0, &budget.account("kept").0));
    }
}
