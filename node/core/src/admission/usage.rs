//! What each credential uses of a node, and the quotas that limit it.
//!
//! Shape: the accounts of all subjects of a credential share one `CredentialAccount`, across the
//! threads. Work that has a tenant but no account, such as that of a replica, reports through a
//! `Meter`.
//! Source: docs/operations/tenants.md.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use shoal_protocol::access::{BUILT_IN_TENANTS, TenantLimits};
use shoal_protocol::client::{ClientRequest, KeyspaceRequest};
use shoal_protocol::error::{Quota, RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;

use super::{Account, Budget, SMALL_PART, TenantBuckets, is_small, lock};

/// The counters and limits that the subjects of a credential share.
#[derive(Debug, Default)]
pub(super) struct CredentialAccount {
    registration: Mutex<Option<Registration>>,
    /// Copies from the registration, so that a request needs no lock.
    pub(super) weight: AtomicU16,
    has_rate: AtomicBool,
    /// The bytes of its accounts, each up to the limit of the budget.
    pub(super) held: AtomicUsize,
    pub(super) requests_count: AtomicUsize,
    open: OpenCounts,
    polls_count: AtomicUsize,
    totals: Totals<AtomicU64>,
}

/// What the cluster metadata says about a credential.
#[derive(Debug)]
struct Registration {
    name: String,
    limits: TenantLimits,
    operations: TenantBuckets,
}

/// The watches and connections of a tenant or a credential, by `Quota::index`.
pub(super) type OpenCounts = [AtomicUsize; Quota::NAMES.len()];

/// A connection that counts for its account until this value is dropped.
#[derive(Debug)]
pub struct CountedConnection(Account);

/// A shared poll that counts for its credential until this value is dropped.
#[derive(Debug)]
pub(crate) struct CountedPoll(Arc<CredentialAccount>);

/// What a credential uses of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialUsage {
    pub name: String,
    pub limits: TenantLimits,
    pub memory_bytes: usize,
    pub watches_count: usize,
    pub connections_count: usize,
    pub totals: Totals<u64>,
}

/// Counts since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals<N> {
    /// By `Used`.
    pub used: [N; 3],
    /// Work that waited in a queue, by `Resource`.
    pub delayed: [N; Resource::ALL.len()],
    /// Refusals, by `Resource`.
    pub overloaded: [N; Resource::ALL.len()],
    /// Refusals, by `Quota::index`.
    pub quota_exceeded: [N; Quota::NAMES.len()],
}

/// A kind of use that is summed over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Used {
    Operations,
    CpuNanos,
    WrittenBytes,
}

/// Reports the use of tenants to a node's metrics, without a lock. The default reports nowhere.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    budget: Option<Budget>,
    /// Only operators can add credentials, so entries are never removed.
    known: BTreeMap<u64, Arc<CredentialAccount>>,
    last: Option<(u64, Arc<CredentialAccount>)>,
}

impl CredentialAccount {
    pub(super) fn is_needed(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || lock(&self.registration).is_some()
    }

    fn register(&self, name: String, limits: TenantLimits) {
        let mut registration = lock(&self.registration);
        let kept = registration.take().filter(|old| old.limits.rate == limits.rate);
        let operations =
            kept.map_or(TenantBuckets::new(Duration::from_secs(1)), |old| old.operations);
        *registration = Some(Registration { name, limits, operations });
        self.weight.store(limits.weight, Relaxed);
        self.has_rate.store(limits.rate.is_some(), Relaxed);
    }

    fn usage(&self) -> Option<CredentialUsage> {
        let (name, limits) =
            lock(&self.registration).as_ref().map(|known| (known.name.clone(), known.limits))?;
        let read = |counter: &AtomicU64| counter.load(Relaxed);
        let totals = Totals {
            used: self.totals.used.each_ref().map(read),
            delayed: self.totals.delayed.each_ref().map(read),
            overloaded: self.totals.overloaded.each_ref().map(read),
            quota_exceeded: self.totals.quota_exceeded.each_ref().map(read),
        };
        let watches_count = self.open[Quota::Watches.index()].load(Relaxed);
        let connections_count = self.open[Quota::Connections.index()].load(Relaxed);
        let memory_bytes = self.held.load(Relaxed);
        Some(CredentialUsage {
            name,
            limits,
            memory_bytes,
            watches_count,
            connections_count,
            totals,
        })
    }
}

impl Budget {
    /// Sets the limits of all valid credentials, by name. They apply to open connections at once.
    pub(crate) fn set_limits(&self, named: BTreeMap<String, TenantLimits>) {
        let built_in = BUILT_IN_TENANTS
            .map(|(tenant, name)| (tenant, (name.to_owned(), TenantLimits::default())));
        let valid: BTreeMap<Tenant, _> = named
            .into_iter()
            .map(|(name, limits)| (Tenant::named(&name, None), (name, limits)))
            .chain(built_in)
            .collect();

        for (id, credential) in &*lock(&self.0.credentials) {
            if !valid.contains_key(&Tenant::of(*id)) {
                *lock(&credential.registration) = None;
            }
        }
        for (tenant, (name, limits)) in valid {
            self.credential(tenant).register(name, limits);
        }
    }

    /// Returns the use of each valid credential and of the built-in tenants, in the order of their
    /// names.
    pub(crate) fn usage(&self) -> Vec<CredentialUsage> {
        let mut all: Vec<_> = lock(&self.0.credentials)
            .values()
            .filter_map(|credential| credential.usage())
            .collect();
        all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        all
    }

    #[must_use]
    pub fn meter(&self) -> Meter {
        Meter { budget: Some(self.clone()), ..Meter::default() }
    }

    pub(super) fn credential(&self, tenant: Tenant) -> Arc<CredentialAccount> {
        let new = || {
            Arc::new(CredentialAccount {
                weight: tenant.weight.into(),
                ..CredentialAccount::default()
            })
        };
        Arc::clone(lock(&self.0.credentials).entry(tenant.credential).or_insert_with(new))
    }
}

impl Account {
    /// Counts the operations of a request, if the credential's rate allows them.
    pub(crate) fn admit_request(
        &self,
        now: Instant,
        request: &ClientRequest,
    ) -> Result<(), RequestError> {
        if let ClientRequest::Batch(items) = request {
            self.admit_operations(now, u32::try_from(items.len().max(1)).unwrap_or(u32::MAX))
        } else if let ClientRequest::Transaction(transaction) = request {
            self.admit_operations(
                now,
                u32::try_from(transaction.actions.len().max(1)).unwrap_or(u32::MAX),
            )
        } else if let ClientRequest::Turn(turn) = request {
            self.admit_operations(now, u32::try_from(turn.places.len().max(1)).unwrap_or(u32::MAX))
        } else if matches!(request, ClientRequest::Keyspace(KeyspaceRequest::Show { .. })) {
            // An operation over HTTP can begin with this request, which is served from memory.
            Ok(())
        } else {
            self.admit_operations(now, 1)
        }
    }

    /// Counts operations, if the credential's rate allows them. Those of one second can arrive at
    /// once.
    ///
    /// # Errors
    /// `quota_exceeded`, with the time to wait.
    pub fn admit_operations(&self, now: Instant, count: u32) -> Result<(), RequestError> {
        let credential = &self.0.credential;
        if credential.has_rate.load(Relaxed)
            && let Some(Registration { name, limits, operations }) =
                &mut *lock(&credential.registration)
            && let Some(rate) = limits.rate
            && let Err(full) =
                operations.add(now, self.0.tenant, Duration::from_secs(count.into()) / rate.max(1))
        {
            let quota = Quota::Rate { retry_after_ms: full.retry_after_ms().unwrap_or(0) };
            return Err(RequestError::QuotaExceeded {
                quota,
                scope: name.clone(),
                limit: rate.into(),
            });
        }
        credential.totals.used[Used::Operations as usize].fetch_add(count.into(), Relaxed);
        Ok(())
    }

    /// Counts further operations of a request that was admitted as one.
    pub(crate) fn admit_further(&self, now: Instant, count: u32) -> Result<(), RequestError> {
        let mut result = self.admit_operations(now, count);
        // A retry is admitted as one operation again, which alone can fill the bucket for up to a
        // second. Without the longer delay, its further operations could be refused every time.
        if let Err(RequestError::QuotaExceeded { quota: Quota::Rate { retry_after_ms }, .. }) =
            &mut result
        {
            *retry_after_ms = retry_after_ms.saturating_add(1_000);
        }
        result
    }

    /// Counts a connection.
    ///
    /// # Errors
    /// `quota_exceeded`.
    pub fn count_connection(&self) -> Result<CountedConnection, RequestError> {
        // Counting first keeps two threads from both taking the last place.
        self.change_open(Quota::Connections, 1);
        let counted = CountedConnection(self.clone());
        self.check_open(Quota::Connections, 0, |limits| limits.connections)
            .map_err(|error| self.refuse(error))?;
        Ok(counted)
    }

    /// Checks that the credential's quota allows `more` watches at this node.
    pub(crate) fn check_watches(&self, more: usize) -> Result<(), RequestError> {
        self.check_open(Quota::Watches, more, |limits| limits.watches)
    }

    /// Counts a shared poll, unless the credential has as many as it may have watches, and it
    /// replaces none of them.
    pub(crate) fn count_poll(&self, is_replacement: bool) -> Option<CountedPoll> {
        let credential = &self.0.credential;
        let count = credential.polls_count.fetch_add(1, Relaxed);
        let counted = CountedPoll(Arc::clone(credential));
        let limit = lock(&credential.registration).as_ref().and_then(|known| known.limits.watches);
        (is_replacement || limit.is_none_or(|limit| count < limit as usize)).then_some(counted)
    }

    pub(crate) fn watch_began(&self) {
        self.change_open(Quota::Watches, 1);
    }

    pub(crate) fn watch_ended(&self) {
        self.change_open(Quota::Watches, -1);
    }

    /// Counts an error that the client gets, if it is `overloaded` or `quota_exceeded`, and returns
    /// it.
    pub fn refuse(&self, error: RequestError) -> RequestError {
        let totals = &self.0.credential.totals;
        if let RequestError::Overloaded { resource, .. } = error {
            totals.overloaded[resource as usize].fetch_add(1, Relaxed);
        } else if let RequestError::QuotaExceeded { quota, .. } = error {
            totals.quota_exceeded[quota.index()].fetch_add(1, Relaxed);
        }
        error
    }

    fn change_open(&self, quota: Quota, by: isize) {
        for open in [&self.0.open, &self.0.credential.open] {
            open[quota.index()].fetch_add(by.cast_unsigned(), Relaxed);
        }
    }

    /// Checks a count against its quota. The last eighth is for subjects that hold little, so that
    /// one user of a signing key cannot lock out the others.
    fn check_open(
        &self,
        quota: Quota,
        more: usize,
        of: fn(&TenantLimits) -> Option<u32>,
    ) -> Result<(), RequestError> {
        let Some(Registration { name, limits, .. }) = &*lock(&self.0.credential.registration)
        else {
            return Ok(());
        };
        let Some(limit) = of(limits).map(|limit| limit as usize) else { return Ok(()) };

        let own = self.0.open[quota.index()].load(Relaxed) + more;
        let all = self.0.credential.open[quota.index()].load(Relaxed) + more;
        let has_reserve = self.0.tenant.subject == 0 || own == 1 || is_small(limit, own);
        let allowed = if has_reserve { limit } else { limit - limit / SMALL_PART };
        if all <= allowed {
            return Ok(());
        }
        Err(RequestError::QuotaExceeded { quota, scope: name.clone(), limit: limit as u64 })
    }
}

impl CountedConnection {
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        self.0.tenant()
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.change_open(Quota::Connections, -1);
    }
}

impl Drop for CountedPoll {
    fn drop(&mut self) {
        self.0.polls_count.fetch_sub(1, Relaxed);
    }
}

impl Meter {
    #[inline]
    pub fn add(&mut self, tenant: Tenant, used: Used, amount: u64) {
        if let Some(totals) = self.totals(tenant) {
            totals.used[used as usize].fetch_add(amount, Relaxed);
        }
    }

    /// Counts one piece of work that has to wait for a resource.
    pub fn delayed(&mut self, tenant: Tenant, resource: Resource) {
        if let Some(totals) = self.totals(tenant) {
            totals.delayed[resource as usize].fetch_add(1, Relaxed);
        }
    }

    #[inline]
    fn totals(&mut self, tenant: Tenant) -> Option<&Totals<AtomicU64>> {
        if self.last.as_ref().is_none_or(|(last, _)| *last != tenant.credential) {
            let budget = self.budget.as_ref()?;
            let known =
                self.known.entry(tenant.credential).or_insert_with(|| budget.credential(tenant));
            self.last = Some((tenant.credential, Arc::clone(known)));
        }
        self.last.as_ref().map(|(_, credential)| &credential.totals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(limits: TenantLimits) -> Budget {
        let budget = Budget::new(1_000);
        budget.set_limits([("app".into(), limits)].into());
        budget
    }

    #[test]
    fn a_batch_of_any_size_passes_and_is_waited_for_unless_the_rate_changes() {
        let limits = TenantLimits { rate: Some(10), ..TenantLimits::default() };
        let budget = limited(limits);
        let app = budget.account("app");
        assert_eq!(app.admit_operations(Instant(0), 30), Ok(()));

        budget.set_limits([("app".into(), TenantLimits { weight: 7, ..limits })].into());
        let quota = Quota::Rate { retry_after_ms: 2_001 };
        assert_eq!(
            app.admit_operations(Instant(0), 1),
            Err(RequestError::QuotaExceeded { quota, scope: "app".into(), limit: 10 })
        );
        assert_eq!(app.tenant().weight, 7);
        assert_eq!(app.admit_operations(Instant(2_001_000), 30), Ok(()));

        budget.set_limits([("app".into(), TenantLimits { rate: Some(20), ..limits })].into());
        assert_eq!(app.admit_operations(Instant(2_001_000), 1), Ok(()));
    }

    #[test]
    fn a_request_whose_further_operations_were_refused_passes_after_its_wait() {
        let budget = limited(TenantLimits { rate: Some(10), ..TenantLimits::default() });
        let app = budget.account("app");
        let attempt =
            |now: Instant| app.admit_operations(now, 1).and_then(|()| app.admit_further(now, 30));
        assert_eq!(app.admit_operations(Instant(0), 10), Ok(()));

        let quota = Quota::Rate { retry_after_ms: 1_101 };
        assert_eq!(
            attempt(Instant(0)),
            Err(RequestError::QuotaExceeded { quota, scope: "app".into(), limit: 10 })
        );
        assert_eq!(attempt(Instant(1_101_000)), Ok(()));
        assert!(app.admit_operations(Instant(3_000_000), 1).is_err());
    }

    #[test]
    fn a_quota_holds_for_all_subjects_together_and_one_of_them_cannot_take_it_all() {
        let budget = limited(TenantLimits { connections: Some(16), ..TenantLimits::default() });
        let connect = |subject| {
            budget.account(Tenant { subject, ..Tenant::from("app") }).count_connection().ok()
        };
        let hog: Vec<_> = (0..100).filter_map(|_| connect(1)).collect();
        let others: Vec<_> = (2..100).filter_map(connect).collect();
        assert_eq!((hog.len(), others.len()), (14, 2));

        drop(hog);
        assert!(connect(1).is_some());
    }

    #[test]
    fn use_is_reported_for_valid_credentials_and_never_for_subjects() {
        let budget = limited(TenantLimits::default());
        for credential in ["app", "unknown", "app"] {
            budget.meter().add(Tenant::named(credential, Some("ada")), Used::WrittenBytes, 5);
        }
        let written = || {
            budget
                .usage()
                .iter()
                .map(|one| one.totals.used[Used::WrittenBytes as usize])
                .collect::<Vec<_>>()
        };
        assert_eq!(written(), [0, 0, 10]);

        budget.set_limits(BTreeMap::new());
        assert_eq!(written(), [0, 0]);
    }
}
