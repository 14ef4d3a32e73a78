//! What each credential uses of a node, and the quotas that limit it.
//!
//! Shape: the accounts of all subjects of a credential share one `CredentialAccount`, across the event loops. Work that
//! has a tenant but no account, such as that of a replica, reports through a `Meter`.
//! Source: docs/tenants.md.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use shoal_protocol::access::TenantLimits;
use shoal_protocol::error::{Quota, RequestError, Resource};
use shoal_protocol::id::Tenant;

use super::{Account, Budget, lock};

/// The counters and limits that the subjects of a credential share.
#[derive(Debug, Default)]
pub(super) struct CredentialAccount {
    /// The name and the limits, if the cluster metadata has the credential.
    registered: Mutex<Option<(String, TenantLimits)>>,
    pub(super) weight: AtomicU16,
    /// The bytes of its accounts, each up to the limit of the budget.
    pub(super) held: AtomicUsize,
    pub(super) requests_count: AtomicUsize,
    watches_count: AtomicUsize,
    totals: Totals<AtomicU64>,
}

/// Counts since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals<N> {
    /// By `Used`.
    pub used: [N; 3],
    /// Work that waited in a queue, by `Resource`.
    pub delayed: [N; Resource::ALL.len()],
}

/// A kind of use that is summed over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Used {
    Requests,
    CpuNanos,
    WrittenBytes,
}

/// Reports the use of tenants to a node's metrics, without a lock. The default reports nowhere.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    budget: Option<Budget>,
    /// Bounded by the number of credentials that a cluster can register.
    known: BTreeMap<u64, Arc<CredentialAccount>>,
    last: Option<(u64, Arc<CredentialAccount>)>,
}

impl CredentialAccount {
    pub(super) fn is_needed(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || lock(&self.registered).is_some()
    }

    /// Checks a count against one of the quotas.
    fn check(&self, quota: Quota, count: usize, of: fn(&TenantLimits) -> Option<u32>) -> Result<(), RequestError> {
        if let Some((name, limits)) = &*lock(&self.registered)
            && let Some(limit) = of(limits).filter(|limit| count > *limit as usize)
        {
            return Err(RequestError::QuotaExceeded { quota, scope: name.clone(), limit: limit.into() });
        }
        Ok(())
    }
}

impl Budget {
    #[must_use]
    pub fn meter(&self) -> Meter {
        Meter { budget: Some(self.clone()), ..Meter::default() }
    }

    pub(super) fn credential(&self, tenant: Tenant) -> Arc<CredentialAccount> {
        let new = || Arc::new(CredentialAccount { weight: tenant.weight.into(), ..CredentialAccount::default() });
        Arc::clone(lock(&self.0.credentials).entry(tenant.credential).or_insert_with(new))
    }
}

impl Account {
    /// Checks that the credential's quota allows `more` watches at this node.
    pub(crate) fn check_watches(&self, more: usize) -> Result<(), RequestError> {
        let credential = &self.0.credential;
        credential.check(Quota::Watches, credential.watches_count.load(Relaxed) + more, |limits| limits.watches)
    }

    pub(crate) fn watch_began(&self) {
        self.0.credential.watches_count.fetch_add(1, Relaxed);
        self.0.budget.watches_count.fetch_add(1, Relaxed);
    }

    pub(crate) fn watch_ended(&self) {
        self.0.credential.watches_count.fetch_sub(1, Relaxed);
        self.0.budget.watches_count.fetch_sub(1, Relaxed);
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
            let known = self.known.entry(tenant.credential).or_insert_with(|| budget.credential(tenant));
            self.last = Some((tenant.credential, Arc::clone(known)));
        }
        self.last.as_ref().map(|(_, credential)| &credential.totals)
    }
}
