//! A cache of the accounts in which the memory and the requests of tenants are counted.
//!
//! Every request needs its tenant's `Account`. The `Budget` finds one only behind a lock, which the
//! I/O threads take, too. The cache keeps that lock off the path of a request.

use std::collections::BTreeMap;

use shoal_protocol::id::Tenant;

use crate::admission::{Account, Budget};

/// The accounts that the node has used lately.
#[derive(Debug, Default)]
pub(crate) struct Accounts(BTreeMap<Tenant, Account>);

impl Accounts {
    /// Returns the account of a tenant in `budget`.
    pub(crate) fn of(&mut self, budget: &Budget, tenant: Tenant) -> Account {
        if let Some(account) = self.0.get(&tenant) {
            return account.clone();
        }

        // A full cache starts again. No count is lost: an account lives on in its reservations.
        if self.0.len() >= ACCOUNTS_COUNT_MAX {
            self.0.clear();
        }
        let account = budget.account(tenant);
        self.0.insert(tenant, account.clone());
        account
    }
}

/// Most accounts that are kept. Guess: more than the tenants that are busy at the same time. With
/// fewer, more requests take the lock; with more, the accounts of idle tenants stay in memory.
const ACCOUNTS_COUNT_MAX: usize = 256;
