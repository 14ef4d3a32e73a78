//! The rule by which tenants share a *pool*: bytes or places that cannot be taken back once they
//! are granted.
//!
//! With a pool of 256 MiB, one busy tenant may use all of it. Another 64 MiB is a *reserve* for
//! tenants that hold 8 MiB or less, so their small requests still succeed. One credential with many
//! subjects could fill that, too. So half of the reserve is kept for credentials whose subjects
//! together hold 8 MiB or less.
//!
//! Source: docs/design/admission.md. Units: those of the pool.

use shoal_protocol::id::Tenant;
use shoal_storage::table::Table;

/// What a tenant holds of a pool. In the derived order, the tenant that should be served first is
/// the smallest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Held {
    /// By all subjects of its credential.
    pub credential: usize,
    /// By the tenant itself.
    pub subject: usize,
}

impl Held {
    /// Whether the tenant has reached a limit that each tenant has for itself. All subjects of a
    /// credential together have twice that limit, so that one of them cannot stop the others.
    #[must_use]
    pub const fn has_reached(self, max: usize) -> bool {
        self.subject >= max || self.credential / 2 >= max
    }

    /// Whether the tenant may take `more`, when `taken` is in use in total.
    ///
    /// An empty pool admits any size, so that a limit below the size of one request delays the
    /// request but never blocks it.
    #[must_use]
    pub const fn admits(self, pool_max: usize, taken: usize, more: usize) -> bool {
        let after = taken.saturating_add(more);
        if after <= pool_max || taken == 0 {
            return true;
        }

        // The first half of the reserve is for small tenants, and all of it for small credentials.
        let with_reserve = pool_max.saturating_add(pool_max / RESERVE_PART);
        (is_small(pool_max, self.subject.saturating_add(more)) && after <= credential_max(pool_max))
            || (is_small(pool_max, self.credential.saturating_add(more)) && after <= with_reserve)
    }
}

impl std::iter::Sum for Held {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let add = |sum: Self, part: Self| Self {
            credential: sum.credential + part.credential,
            subject: sum.subject + part.subject,
        };
        parts.fold(Self::default(), add)
    }
}

/// What each tenant holds of one pool. A tenant that holds nothing has no entry.
#[derive(Debug, Default, PartialEq)]
pub struct Shares {
    total: usize,
    tenants: Table<Tenant, usize>,
    /// The sum over the subjects of each credential. A token is not in it, so it needs only one
    /// lookup.
    subjects: Table<u64, usize>,
    /// The sum over all subjects.
    subjects_total: usize,
}

impl Shares {
    #[must_use]
    pub const fn total(&self) -> usize {
        self.total
    }

    #[must_use]
    pub fn of(&self, tenant: impl Into<Tenant>) -> Held {
        let tenant = tenant.into();
        let held = |tenant| self.tenants.get(&tenant).copied().unwrap_or(0);
        let subjects = self.subjects.get(&tenant.credential).copied().unwrap_or(0);
        Held { credential: held(Tenant::of(tenant.credential)) + subjects, subject: held(tenant) }
    }

    /// Whether a tenant may take `more` of a pool of size `pool_max`.
    #[must_use]
    pub fn admits(&self, pool_max: usize, tenant: impl Into<Tenant>, more: usize) -> bool {
        self.total.saturating_add(more) <= pool_max
            || self.of(tenant).admits(pool_max, self.total, more)
    }

    /// Returns what the subjects of other credentials hold beyond half of a pool. An attacker can
    /// create many users, so a pool that is held for long does not count this against the tenant.
    #[must_use]
    pub fn excess_of_other_users(&self, pool_max: usize, tenant: impl Into<Tenant>) -> usize {
        let own = self.subjects.get(&tenant.into().credential).copied().unwrap_or(0);
        (self.subjects_total - own).saturating_sub(pool_max / 2)
    }

    pub fn add(&mut self, tenant: impl Into<Tenant>, amount: usize) {
        self.change(tenant.into(), |held| held + amount);
    }

    /// Gives back an amount that was added for this tenant.
    pub fn remove(&mut self, tenant: impl Into<Tenant>, amount: usize) {
        self.change(tenant.into(), |held| held - amount);
    }

    fn change(&mut self, tenant: Tenant, change: impl Fn(usize) -> usize) {
        self.tenants.change_count(tenant, &change);
        if tenant.subject != 0 {
            self.subjects.change_count(tenant.credential, &change);
            self.subjects_total = change(self.subjects_total);
        }
        self.total = change(self.total);
    }
}

/// Whether a holder with `own` of a pool may use its reserve.
#[must_use]
pub const fn is_small(pool_max: usize, own: usize) -> bool {
    own <= pool_max / RESERVE_PART / SMALL_PART
}

/// Returns the most that the subjects of one credential can take together.
pub(super) const fn credential_max(pool_max: usize) -> usize {
    pool_max.saturating_add(pool_max / RESERVE_PART / 2)
}

/// The reserve for small holders is the pool divided by this.
pub(super) const RESERVE_PART: usize = 4;
/// A holder counts as small up to the reserve divided by this, so that four small holders fit into
/// each half.
pub(super) const SMALL_PART: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_cannot_lock_out_its_fellows_and_a_crowd_cannot_lock_out_other_credentials() {
        let mut shares = Shares::default();
        let mut take = |credential, subject, amount| {
            let tenant = Tenant { subject, ..Tenant::of(credential) };
            shares.admits(3_200, tenant, amount).then(|| shares.add(tenant, amount)).is_some()
        };
        assert!(take(1, 1, 3_200) && !take(1, 1, 1));
        assert_eq!((2..1_000).filter(|subject| take(1, *subject, 100)).count(), 4);
        assert_eq!((1..1_000).filter(|subject| take(2, *subject, 100)).count(), 1);
        assert!(take(3, 0, 100) && !take(3, 0, 1));

        shares.remove(Tenant { subject: 1, ..Tenant::of(2) }, 100);
        assert_eq!((shares.total(), shares.tenants.len(), shares.subjects.len()), (3_700, 6, 1));
    }
}
