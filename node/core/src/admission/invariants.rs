//! Checks memory accounting: the counters of a budget equal the sums of the reservations and
//! requests that exist.
//!
//! Shape: a budget does not know its reservations, so their owners list them in an `Audit`. A
//! reservation that was leaked is in no list, and shows as a difference. So all balances of a node
//! at rest must be zero.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;

use shoal_protocol::id::Tenant;
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use super::{Account, Budget, Reservation, credential_max, lock};

/// The reservations and requests that a walk through a node has found.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    accounts: BTreeMap<Tenant, AuditedAccount>,
    /// The tenant of each reservation that has an overdraft.
    overdrafts: Vec<Tenant>,
}

#[derive(Debug, Default)]
struct AuditedAccount {
    bytes: usize,
    requests_count: usize,
}

impl Audit {
    pub(crate) fn add_reservation(&mut self, reservation: &Reservation) {
        self.of(&reservation.account).bytes += reservation.bytes;
        if reservation.overdraft_bytes > 0 {
            self.overdrafts.push(reservation.account.tenant());
        }
    }

    pub(crate) fn add_request(&mut self, account: &Account) {
        self.of(account).requests_count += 1;
    }

    fn of(&mut self, account: &Account) -> &mut AuditedAccount {
        self.accounts.entry(account.tenant()).or_default()
    }
}

impl Budget {
    /// Checks all counters against a complete audit. No other thread may use the budget meanwhile.
    pub(crate) fn check_invariants(&self, mut audit: Audit) -> Result<(), Violation> {
        let mut bytes = 0;
        let mut within = 0;
        let mut sums = BTreeMap::<u64, AuditedAccount>::new();
        let accounts = lock(&self.0.accounts);
        for account in accounts.values().filter_map(Weak::upgrade).map(Account) {
            let found = audit.of(&account);
            ensure_count("bytes of an account", account.held(), found.bytes)?;
            ensure_count("requests of an account", account.requests_count(), found.requests_count)?;
            bytes += found.bytes;
            let sum = sums.entry(account.tenant().credential).or_default();
            sum.bytes += found.bytes.min(self.0.bytes_max);
            sum.requests_count += found.requests_count;
        }
        for (id, credential) in &*lock(&self.0.credentials) {
            let sum = sums.remove(id).unwrap_or_default();
            ensure_count("bytes of a credential", credential.held.load(Relaxed), sum.bytes)?;
            ensure_count(
                "requests of a credential",
                credential.requests_count.load(Relaxed),
                sum.requests_count,
            )?;
            within += sum.bytes.min(credential_max(self.0.bytes_max));
        }
        ensure_count("bytes of the budget", self.held(), bytes)?;
        ensure_count("excess of the budget", self.0.excess.load(Relaxed), bytes - within)?;

        audit.overdrafts.sort_unstable();
        let overdrawn = lock(&self.0.overdrawn);
        ensure("an overdrawn account has one overdraft", overdrawn.iter().eq(&audit.overdrafts))
    }
}

#[cfg(test)]
mod tests {
    use std::mem::ManuallyDrop;

    use super::*;

    fn broken(corrupt: fn(&Account)) -> &'static str {
        let budget = Budget::new(100);
        let mut large = budget.account("a").reserve(100).unwrap();
        assert!(large.overdraw_to(150));
        let check = || {
            let mut audit = Audit::default();
            audit.add_reservation(&large);
            budget.check_invariants(audit)
        };
        assert_eq!(check(), Ok(()));

        let other = budget.account("b");
        corrupt(&other);
        check().unwrap_err().invariant
    }

    #[test]
    fn leaks_and_wrong_counters_are_reported() {
        assert_eq!(
            broken(|account| _ = ManuallyDrop::new(account.reserve(1))),
            "bytes of an account"
        );
        assert_eq!(broken(|account| account.began()), "requests of an account");
        assert_eq!(
            broken(|account| account.0.budget.held.store(0, Relaxed)),
            "bytes of the budget"
        );
        assert_eq!(
            broken(|account| account.0.budget.excess.store(0, Relaxed)),
            "excess of the budget"
        );
        assert_eq!(
            broken(|account| _ = account.begin_overdraft()),
            "an overdrawn account has one overdraft"
        );
    }
}
