//! Measures how long this process has known the version of each key with a lease.
//!
//! A lease stores no time, because clocks differ. A renewal gives the key a new version. So if a
//! proposer has known one version for the length of the lease, on its own monotonic clock, the
//! lease has ended.
//!
//! The ages are in a `FairCache`. The first tenant that asks for a version owns the entry that all
//! use. Each further tenant gets a copy in its own share. Otherwise the owner could keep a lock
//! alive for ever, by pushing its entry out of the cache.
//!
//! Source: docs/design/conditional-writes.md#leases.
//! Invariant: a lost entry only makes a lease last longer.

use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::conditional::Version;
use shoal_protocol::id::{KeyspaceId, Tenant};
use shoal_protocol::object::Versioned;
use shoal_protocol::time::Instant;
use shoal_storage::invariants::Violation;

use super::fair_cache::{ENTRY_BYTES, FairCache};
use crate::rules::Rule;

/// The ages by the hash of their key. A copy also names its tenant.
#[derive(Debug)]
pub(super) struct LeaseAges(FairCache<(KeyspaceId, u64, Option<Tenant>), KnownLease>);

#[derive(Clone, Copy, Debug)]
struct KnownLease {
    version: Version,
    since: Instant,
    owner: Tenant,
}

impl LeaseAges {
    pub(super) fn new() -> Self {
        Self(FairCache::new(BYTES_MAX))
    }

    /// Returns whether the state has a lease that was not renewed for its length. Notes the version
    /// for each requester that does not know it yet.
    pub(super) fn has_ended(
        &mut self,
        now: Instant,
        place: &Place,
        state: &Versioned,
        requesters: impl Iterator<Item = Tenant> + Clone,
    ) -> bool {
        let Some(lease) = state.ledger.lease else { return false };
        let version = state.ledger.version;
        let hash = place.row_hash();
        let key = |copy_of| (place.keyspace, hash, copy_of);
        let known = |ages: &Self, copy_of| {
            let entry = ages.0.get(&key(copy_of)).copied();
            entry.filter(|entry| entry.version == version || Rule::RenewalsResetAges.is_broken())
        };

        // Use the earliest time at which the shared entry or a requester's copy has seen this
        // version.
        let entries =
            requesters.clone().map(Some).chain([None]).filter_map(|copy_of| known(self, copy_of));
        let since = entries.map(|entry| entry.since).min().unwrap_or(now);
        for owner in requesters {
            let copy_of = match known(self, None) {
                None => None,
                Some(shared) if shared.owner != owner && known(self, Some(owner)).is_none() => {
                    Some(owner)
                }
                Some(_) => continue,
            };
            self.0.insert(owner, key(copy_of), KnownLease { version, since, owner }, ENTRY_BYTES);
        }
        now.since(since) >= ending_age(lease.lease_ms)
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        self.0.check_invariants()
    }
}

/// Returns the age of a version at which its lease has ended. The holder counts from before it
/// asked for this version, so its lease ends first, even if its clock is a hundredth slower.
pub(super) fn ending_age(lease_ms: u32) -> Duration {
    Duration::from_micros(u64::from(lease_ms) * 1_010 + 1)
}

/// Memory for 32,000 ages.
const BYTES_MAX: usize = 8 << 20;

#[cfg(test)]
mod tests {
    use shoal_protocol::object::LeaseTerms;

    use super::*;

    #[test]
    fn a_reader_cannot_make_another_principal_forget_the_age_of_a_lease() {
        let mut state = Versioned::default();
        state.ledger.lease = Some(LeaseTerms { fence: Version(1), lease_ms: 1_000 });
        let mut ages = LeaseAges::new();
        let mut has_ended = |ms: u64, key: usize, tenant| {
            let place = Place {
                keyspace: KeyspaceId(1),
                collection: "c".into(),
                key: key.to_string().into(),
            };
            ages.has_ended(Instant(1_000 * ms), &place, &state, [Tenant::of(tenant)].into_iter())
        };
        let reader = 1;
        let contender = 2;
        assert!(!has_ended(0, 0, reader) && !has_ended(500, 0, contender));

        for key in 1..=BYTES_MAX / ENTRY_BYTES {
            _ = has_ended(600, key, reader);
        }
        assert!(!has_ended(900, 0, reader) && !has_ended(1_000, 0, contender));
        assert!(has_ended(1_100, 0, contender));
    }
}
