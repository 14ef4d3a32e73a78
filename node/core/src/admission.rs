//! Admission control: limits the memory that a node uses for its clients, and the share of each
//! client.
//!
//! Work is charged to a *tenant*, which has two levels. The *credential* is a token, a signing key
//! or a login provider. The *subject* is one user of it; a plain token has none.
//!
//! A `Budget` counts the bytes that are held for all clients: requests, responses of replicas, and
//! responses that clients have not read yet. Each tenant has an `Account` in it. A `Reservation`
//! counts the bytes of one request or connection.
//!
//! The parts:
//!
//! - `shares`: the rule by which tenants divide memory and other pools.
//! - `fair_queue`: the order in which waiting work is served. `cpu` applies it to the time of the
//!   event loop, and `link_queue` to the connections between nodes.
//! - `buckets`: rate limits.
//! - `usage`: what each credential uses, and its quotas. `watches`: the limit on watches.
//!
//! # Invariants
//!
//! - Everything that is kept for a client carries a `Reservation`, which returns its bytes when it
//!   is dropped. So no path, not even that of an error, can leak them.
//! - The counters equal the sums of the existing reservations (checked by `invariants`).
//!
//! Units: bytes. Source: docs/design/admission.md.

mod buckets;
mod cpu;
mod fair_queue;
mod invariants;
mod link_queue;
mod shares;
mod usage;
pub(crate) mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use shoal_protocol::id::Tenant;

pub use self::buckets::LeakyBuckets;
pub(crate) use self::buckets::{LeakyBucket, TenantBuckets};
pub(crate) use self::cpu::{Backlog, CpuQueue, QUANTUM_BYTES, Quantum};
pub use self::fair_queue::FairQueue;
pub(crate) use self::fair_queue::HEADS_MAX;
pub(crate) use self::invariants::Audit;
pub use self::link_queue::LinkQueue;
pub use self::shares::{Held, Shares, is_small};
use self::shares::{RESERVE_PART, SMALL_PART, credential_max};
pub(crate) use self::usage::CountedPoll;
pub use self::usage::{CountedConnection, CredentialUsage, Meter, Totals, Used};
use self::usage::{CredentialAccount, OpenCounts};
pub use self::watches::{WatchCounts, WatchDemand};

/// The memory limit for all clients. Clones share their counters.
#[derive(Clone, Debug)]
pub struct Budget(Arc<BudgetCounters>);

#[derive(Debug)]
struct BudgetCounters {
    bytes_max: usize,
    held: AtomicUsize,
    /// The bytes by which tenants and credentials are above their limits. Responses to writes are
    /// never refused, so that can happen.
    excess: AtomicUsize,

    /// The accounts in which one reservation exceeds the capacity; see `Reservation::overdraw_to`.
    overdrawn: Mutex<BTreeSet<Tenant>>,
    accounts: Mutex<BTreeMap<Tenant, Weak<Balance>>>,
    credentials: Mutex<BTreeMap<u64, Arc<CredentialAccount>>>,
}

/// The memory and requests of one tenant. Clones share their counters.
#[derive(Clone, Debug)]
pub struct Account(Arc<Balance>);

#[derive(Debug)]
struct Balance {
    tenant: Tenant,
    credential: Arc<CredentialAccount>,
    budget: Arc<BudgetCounters>,
    held: AtomicUsize,
    requests_count: AtomicUsize,
    open: OpenCounts,
}

/// Bytes counted for one account until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    bytes: usize,
    /// The bytes up to which this reservation may grow without free capacity; 0 unless it has its
    /// account's overdraft.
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

impl Budget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(BudgetCounters {
            bytes_max,
            held: AtomicUsize::default(),
            excess: AtomicUsize::default(),

            overdrawn: Mutex::default(),
            accounts: Mutex::default(),
            credentials: Mutex::default(),
        }))
    }

    /// Returns the account of a tenant.
    #[must_use]
    pub fn account(&self, tenant: impl Into<Tenant>) -> Account {
        let tenant = tenant.into();
        let mut accounts = lock(&self.0.accounts);
        if let Some(balance) = accounts.get(&tenant).and_then(Weak::upgrade) {
            return Account(balance);
        }

        // Remove the accounts that are no longer used, but only when the table has doubled, so that
        // the search is rare.
        if accounts.len() >= ACCOUNTS_COUNT_MIN && accounts.len().is_power_of_two() {
            accounts.retain(|_, balance| balance.strong_count() > 0);
            lock(&self.0.credentials).retain(|_, credential| credential.is_needed());
        }
        let balance = Arc::new(Balance {
            tenant,
            credential: self.credential(tenant),
            budget: Arc::clone(&self.0),
            held: AtomicUsize::new(0),
            requests_count: AtomicUsize::new(0),
            open: OpenCounts::default(),
        });
        accounts.insert(tenant, Arc::downgrade(&balance));
        Account(balance)
    }

    /// Returns the number of bytes in use.
    #[must_use]
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    /// Returns the approximate limit for the objects in one response. It is low enough that a
    /// client that holds little always has capacity for one response.
    #[must_use]
    pub fn response_bytes_max(&self) -> usize {
        (self.0.bytes_max / (2 * RESERVE_PART * SMALL_PART))
            .clamp(RESPONSE_BYTES_MIN, RESPONSE_BYTES_MAX)
    }

    /// Returns the bytes to reserve for one response and for the rows of replicas from which it is
    /// merged. A client that holds little has capacity for them beside its requests.
    #[must_use]
    pub fn merged_response_bytes(&self) -> usize {
        self.response_bytes_max() / 4 * 7
    }
}

impl Account {
    /// Returns the tenant, with the weight that its credential has now.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant { weight: self.0.credential.weight.load(Relaxed), ..self.0.tenant }
    }

    /// Returns the bytes held for this tenant and for its credential.
    pub(crate) fn memory(&self) -> Held {
        Held { subject: self.held(), credential: self.0.credential.held.load(Relaxed) }
    }

    /// Returns the pending requests of this tenant and of its credential.
    pub(crate) fn requests(&self) -> Held {
        Held {
            subject: self.requests_count(),
            credential: self.0.credential.requests_count.load(Relaxed),
        }
    }

    /// Returns the number of bytes held for this tenant.
    #[must_use]
    pub fn held(&self) -> usize {
        self.0.held.load(Relaxed)
    }

    /// Returns the number of pending requests, without watches.
    #[must_use]
    pub fn requests_count(&self) -> usize {
        self.0.requests_count.load(Relaxed)
    }

    /// Returns whether this tenant may hold `more` bytes.
    #[must_use]
    pub fn has_capacity(&self, more: usize) -> bool {
        let BudgetCounters { bytes_max, held, excess, .. } = &*self.0.budget;
        // The excess of one tenant must not take the reserve of the others.
        let own = self.memory();
        let taken = held
            .load(Relaxed)
            .saturating_sub(excess.load(Relaxed))
            .max(own.subject)
            .max(own.credential);
        own.admits(*bytes_max, taken, more)
    }

    /// Returns whether this tenant may reserve `merged_response_bytes`.
    #[must_use]
    pub fn has_capacity_for_response(&self) -> bool {
        self.has_capacity(Budget(Arc::clone(&self.0.budget)).merged_response_bytes())
    }

    /// Returns whether this tenant holds so much more than the limit that its unread responses must
    /// be dropped.
    #[must_use]
    pub fn is_far_above_limit(&self) -> bool {
        let bytes_max = self.0.budget.bytes_max;
        let own = self.memory();
        let far_above = bytes_max.saturating_add(EXCESS_BYTES_MIN.max(bytes_max / 2));
        own.subject > far_above
            || (own.credential / 2 > far_above && !is_small(bytes_max, own.subject))
    }

    /// Returns the account for this tenant's reports. It is another subject of the same credential,
    /// so that monitoring goes on while the tenant's data fills its share.
    #[must_use]
    pub fn for_reports(&self) -> Self {
        Budget(Arc::clone(&self.0.budget))
            .account(Tenant { subject: !self.0.tenant.subject, ..self.tenant() })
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
        self.0.credential.requests_count.fetch_add(1, Relaxed);
    }

    /// Ends the count of a request.
    pub(crate) fn ended(&self) {
        self.0.requests_count.fetch_sub(1, Relaxed);
        self.0.credential.requests_count.fetch_sub(1, Relaxed);
    }

    /// Notes an overdraft of this account, unless it has one already or too many others have one.
    fn begin_overdraft(&self) -> bool {
        let mut overdrawn = self.overdrawn();
        let count_max = (self.0.budget.bytes_max / 2 / OVERDRAFT_BYTES).max(OVERDRAFTS_COUNT_MIN);
        // One more is allowed if another credential has taken all.
        let has_all = |first: &Tenant| {
            first.credential != self.0.tenant.credential
                && overdrawn.iter().all(|one| one.credential == first.credential)
        };
        (overdrawn.len() < count_max || overdrawn.first().is_some_and(has_all))
            && overdrawn.insert(self.0.tenant)
    }

    fn overdrawn(&self) -> MutexGuard<'_, BTreeSet<Tenant>> {
        lock(&self.0.budget.overdrawn)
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

    /// Grows the reservation to at least `bytes`. Returns false, without a change, if there is no
    /// capacity.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(self.bytes);
        let has_capacity = more == 0 || self.account.has_capacity(more);
        if has_capacity && more > 0 {
            self.set(bytes);
        }
        has_capacity
    }

    /// Like `grow_to`, but one reservation of each account at a time may exceed the free capacity
    /// by `OVERDRAFT_BYTES`. This is for the page or the text of a response that was admitted:
    /// without it, a client that holds little could never read some objects.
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

    /// Sets the reservation to exactly `bytes`, even if there is no capacity. This is for memory
    /// that is already in use or must not be refused, such as the response to a write that was
    /// made.
    pub fn set(&mut self, bytes: usize) {
        let Balance { held: own, credential, budget, .. } = &*self.account.0;
        // The additions wrap around, so they also subtract.
        let more = bytes.wrapping_sub(self.bytes);
        if more == 0 {
            return;
        }

        // Add the change to the tenant, then to its credential. Each level passes on only the part
        // that is within its limit. What is left over is the excess, which `has_capacity` does not
        // hold against other tenants.
        let add = |counter: &AtomicUsize, more: usize, max: usize| {
            let before = counter.fetch_add(more, Relaxed);
            before.wrapping_add(more).min(max).wrapping_sub(before.min(max))
        };
        let within_tenant = add(own, more, budget.bytes_max);
        let within = add(&credential.held, within_tenant, credential_max(budget.bytes_max));
        budget.held.fetch_add(more, Relaxed);
        if within != more {
            budget.excess.fetch_add(more.wrapping_sub(within), Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
        if self.overdraft_bytes > 0 {
            self.account.overdrawn().remove(&self.account.tenant());
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The least time for which a request to another node counts against its tenant without a response.
/// Otherwise a client with short deadlines would free its share while the work goes on. Guess: a
/// slow link or disk carries a share in this time. With less, such a client could exceed its share;
/// with more, lost requests would block the share longer.
pub(crate) const RESPONSE_WITHIN: Duration = Duration::from_secs(1);
/// Time between two searches of a coordinator's waiting requests. Searching ten thousand takes far
/// less.
pub(crate) const SWEEP_EVERY: Duration = Duration::from_millis(10);
/// The memory of an open request between nodes that has the longest names and no content.
pub(crate) const PEER_REQUEST_BYTES: usize = 4 << 10;
/// Requests and responses up to this size never wait for larger ones. Guess: more than most objects
/// have. With less, more reads would need a round trip to ask for the size first; with more, each
/// read would reserve more of a link, so fewer could be in flight.
pub(crate) const MEDIUM_BYTES: u32 = 32 << 10;
/// An excess that is allowed however small the limit is: two of the largest responses.
const EXCESS_BYTES_MIN: usize = 32 << 20;
/// The JSON of the largest response: a control character takes six bytes there.
const OVERDRAFT_BYTES: usize = 6 * RESPONSE_BYTES_MAX;
/// Overdrafts that can exist however small the limit is, so that one client cannot take all.
const OVERDRAFTS_COUNT_MIN: usize = 2;
/// Ended accounts are removed only above this number.
const ACCOUNTS_COUNT_MIN: usize = 1_024;
/// The bounds of `Budget::response_bytes_max`. Both are estimates: smaller responses make a scan
/// take more round trips, and larger ones let fewer clients read at a time.
const RESPONSE_BYTES_MIN: usize = 64 << 10;
const RESPONSE_BYTES_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_can_use_the_whole_budget_without_locking_out_others() {
        let budget = Budget::new(3_200);
        let hog = budget.account("hog");
        let other = budget.account("other");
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
        let hog = budget.account("hog");
        let other = budget.account("other");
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
        let mut first = budget.account("a").reservation();
        let mut again = budget.account("a").reservation();
        let mut second = budget.account("b").reservation();
        let mut third = budget.account("c").reservation();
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
        assert!(
            reservation.grow_to(600) && reservation.grow_to(500) && !reservation.grow_to(1_001)
        );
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
            let _ = budget.account(Tenant::of(number as u64));
        }
        assert!(budget.0.accounts.lock().unwrap().len() <= 2 * ACCOUNTS_COUNT_MIN);
        assert!(lock(&budget.0.credentials).len() <= 2 * ACCOUNTS_COUNT_MIN);
        assert!(Arc::ptr_eq(&kept.0, &budget.account("kept").0));
    }

    #[test]
    fn a_thousand_subjects_of_one_credential_leave_the_reserve_and_an_overdraft_to_another() {
        let budget = Budget::new(3_200);
        let user = |subject| budget.account(Tenant { subject, ..Tenant::of(1) });
        let mut crowd: Vec<Reservation> =
            (0..1_000).filter_map(|subject| user(subject).reserve(100)).collect();
        assert_eq!(budget.held(), 3_600);
        assert_eq!(
            crowd.iter_mut().filter_map(|one| one.overdraw_to(200).then_some(())).count(),
            OVERDRAFTS_COUNT_MIN
        );

        // Responses to writes are counted even without capacity.
        for reservation in &mut crowd {
            reservation.set(1_000);
        }
        assert!(!user(1_000).has_capacity(1));
        assert!(budget.account("other").reserve(100).unwrap().overdraw_to(2_000));
    }
}
