//! Leases of lsns: no lsn is used twice, however often the process is killed.
//!
//! Shape: like a database sequence with a cache, the store reserves a block of numbers (a *lease*)
//! by writing its end to the disk. A restarted process continues from there. So a crash skips
//! numbers and repeats none. No other node takes part.
//! Units: lsns.
//! Invariant: an lsn may be assigned above the durable end, but it counts as synced only once its
//! lease is durable.

use shoal_protocol::id::{Actor, Lsn};

use crate::invariants::{Violation, ensure};

/// The durable incarnation of a store, and the end of its lsns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLeases {
    /// The id that the store keeps until it loses data.
    pub incarnation: Actor,
    /// Only lsns below this may have been synced.
    pub lsns_end: u64,
}

/// The counter and its lease.
#[derive(Clone, Debug)]
pub(crate) struct LeaseBook {
    durable: StoreLeases,
    requested: StoreLeases,
    lsn_next: u64,
}

impl LeaseBook {
    /// Continues above all numbers that may have been used: the lease's end, and `last`, the last
    /// lsn in the WAL.
    pub(crate) fn new(durable: StoreLeases, last: Lsn) -> Self {
        let lsn_next = durable.lsns_end.max(last.0 + 1);
        Self { durable, requested: durable, lsn_next }
    }

    pub(crate) fn durable(&self) -> StoreLeases {
        self.durable
    }

    pub(crate) fn lsn(&mut self) -> Lsn {
        self.lsn_next += 1;
        Lsn(self.lsn_next - 1)
    }

    /// Returns the last lsn in use. In a store just opened, this is the last one that may have been
    /// used.
    pub(crate) fn last_lsn(&self) -> Lsn {
        Lsn(self.lsn_next.saturating_sub(1))
    }

    /// Returns the highest lsn that may count as synced.
    pub(crate) fn lsn_limit(&self) -> Lsn {
        Lsn(self.durable.lsns_end.saturating_sub(1))
    }

    pub(crate) fn change_incarnation(&mut self, incarnation: Actor) -> StoreLeases {
        self.requested.incarnation = incarnation;
        self.requested
    }

    /// Returns the lease to write next, if less than half a block is left.
    pub(crate) fn wanted(&mut self) -> Option<StoreLeases> {
        if self.requested.lsns_end >= self.lsn_next + LSNS_BLOCK / 2 {
            return None;
        }
        self.requested.lsns_end = self.lsn_next.max(self.requested.lsns_end) + LSNS_BLOCK;
        Some(self.requested)
    }

    pub(crate) fn leased(&mut self, leases: StoreLeases) {
        self.durable = leases;
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        ensure("leases never shrink", self.requested.lsns_end >= self.durable.lsns_end)
    }
}

/// Lsns of one lease. Guess: one write of the meta file for each million changes. A larger block
/// only skips more numbers at a restart. With a much smaller one, acks could wait for the next
/// lease.
const LSNS_BLOCK: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use crate::invariants::tests::broken;

    #[test]
    fn corrupt_leases_are_reported() {
        assert_eq!(broken(|store| store.leases.durable.lsns_end = u64::MAX), "leases never shrink");
    }
}
