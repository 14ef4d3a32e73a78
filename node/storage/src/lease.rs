//! Leased counters: numbers that are never used twice, however often the process is killed.
//!
//! Shape: dots and lsns each come from a counter. The end of its lease is on disk, and a restarted process
//! continues from there. So a crash skips numbers and repeats none.
//! Units: blocks of 65,536 dots (docs/design/data-model.md#actors) and 1,048,576 lsns (guess: one write per
//! million).
//! Invariants: a dot is minted only below the durable end and below the confirmed end. An lsn may be assigned
//! above the durable end, but then it counts as synced only once its lease is durable.

use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, Lsn};
use shoal_protocol::member::StoreLease;

use crate::Store;
use crate::invariants::{Violation, ensure};

/// The durable leases: the incarnation that mints, and the ends of both counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLeases {
    /// The store incarnation of the dots.
    pub incarnation: Actor,
    /// Only dots below this may have been minted.
    pub dots_end: u64,
    /// Only lsns below this may have been synced.
    pub lsns_end: u64,
}

/// The counters and their leases.
#[derive(Clone, Debug)]
pub(crate) struct LeaseBook {
    durable: StoreLeases,
    requested: StoreLeases,
    /// The lease that a majority confirmed: no other process mints as this incarnation below its end.
    confirmed: Option<StoreLease>,
    dot_next: u64,
    lsn_next: u64,
}

impl LeaseBook {
    /// Continues above all numbers that may have been used: the leases' ends, and `last`, the last lsn in the
    /// WAL.
    pub(crate) fn new(durable: StoreLeases, last: Lsn) -> Self {
        let dot_next = durable.dots_end.max(1);
        let lsn_next = durable.lsns_end.max(last.0 + 1);
        Self { durable, requested: durable, confirmed: None, dot_next, lsn_next }
    }

    pub(crate) fn durable(&self) -> StoreLeases {
        self.durable
    }

    /// Returns the last of the next `count` dots. `None` if its lease is not durable or not confirmed, or while the incarnation
    /// changes.
    pub(crate) fn peek_dot(&self, count: u64) -> Option<u64> {
        let confirmed = self.confirmed.filter(|store| store.incarnation == self.durable.incarnation)?;
        let end = self.durable.dots_end.min(confirmed.lease_end);
        let last = self.dot_next + count - 1;
        (self.requested.incarnation == self.durable.incarnation && last < end).then_some(last)
    }

    /// Uses up the next dot.
    pub(crate) fn dot(&mut self) -> Option<u64> {
        self.peek_dot(1).inspect(|_| self.dot_next += 1)
    }

    pub(crate) fn lsn(&mut self) -> Lsn {
        self.lsn_next += 1;
        Lsn(self.lsn_next - 1)
    }

    /// Returns the last lsn in use. In a store just opened, this is the last one that may have been used.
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
        let dots = wanted(self.dot_next, self.requested.dots_end, DOTS_BLOCK);
        let lsns = wanted(self.lsn_next, self.requested.lsns_end, LSNS_BLOCK);
        if dots.is_none() && lsns.is_none() {
            return None;
        }
        self.requested.dots_end = dots.unwrap_or(self.requested.dots_end);
        self.requested.lsns_end = lsns.unwrap_or(self.requested.lsns_end);
        Some(self.requested)
    }

    pub(crate) fn leased(&mut self, leases: StoreLeases) {
        self.durable = leases;
    }

    /// Returns whether this process requested the durable lease. Otherwise an earlier process did.
    pub(crate) fn is_own(&self) -> bool {
        self.durable.dots_end > self.dot_next
    }

    pub(crate) fn confirmed(&mut self, store: StoreLease) {
        self.confirmed = Some(store);
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        ensure("minted dots are durably leased", self.dot_next <= self.durable.dots_end.max(1))?;
        let is_behind =
            self.requested.dots_end < self.durable.dots_end || self.requested.lsns_end < self.durable.lsns_end;
        ensure("leases never shrink", !is_behind)
    }
}

impl Store {
    /// Returns the first dot that this store has not used.
    #[must_use]
    pub fn next_dot(&self) -> Dot {
        Dot { actor: self.leases.durable().incarnation, n: self.leases.dot_next }
    }

    /// Returns the lease that other nodes must confirm before dots are minted under it. It must be durable
    /// and requested by this process.
    #[must_use]
    pub fn lease_to_confirm(&self) -> Option<StoreLease> {
        let StoreLeases { incarnation, dots_end, .. } = self.leases.durable();
        self.leases.is_own().then_some(StoreLease { incarnation, lease_end: dots_end })
    }

    /// Notes that a majority of the layout's members confirmed this lease: no other process mints dots as this
    /// store below its end (docs/design/data-model.md#actors).
    pub fn confirm_lease(&mut self, store: StoreLease) {
        self.leases.confirmed(store);
    }
}

fn wanted(next: u64, end: u64, block: u64) -> Option<u64> {
    (end < next + block / 2).then(|| next.max(end) + block)
}

pub const DOTS_BLOCK: u64 = 65_536;
const LSNS_BLOCK: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::tests::broken;

    /// Makes the lease durable and confirmed.
    fn grant(book: &mut LeaseBook, requested: StoreLeases) {
        book.leased(requested);
        book.confirmed(StoreLease { incarnation: requested.incarnation, lease_end: requested.dots_end });
    }

    #[test]
    fn dots_are_minted_only_below_the_end_confirmed_for_this_incarnation() {
        let mut book = fresh();
        assert!(!book.is_own());
        let requested = book.wanted().expect("a first lease");
        book.leased(requested);
        assert!(book.is_own());
        assert_eq!(book.dot(), None);
        book.confirmed(StoreLease { incarnation: Actor(2), lease_end: requested.dots_end });
        assert_eq!(book.dot(), None);
        book.confirmed(StoreLease { incarnation: Actor(1), lease_end: 3 });
        assert_eq!((book.dot(), book.dot(), book.dot()), (Some(1), Some(2), None));
        let again = LeaseBook::new(book.durable(), Lsn(7));
        assert!(!again.is_own(), "the lease on disk belongs to the earlier process");
    }

    fn fresh() -> LeaseBook {
        LeaseBook::new(StoreLeases { incarnation: Actor(1), dots_end: 0, lsns_end: 0 }, Lsn(0))
    }

    #[test]
    fn no_dot_is_minted_before_its_lease_is_durable_or_twice_after_a_restart() {
        let mut book = fresh();
        assert_eq!(book.dot(), None);
        let requested = book.wanted().expect("a first lease");
        assert_eq!((book.dot(), book.wanted()), (None, None));
        grant(&mut book, requested);
        assert_eq!((book.dot(), book.dot()), (Some(1), Some(2)));
        let mut again = LeaseBook::new(book.durable(), Lsn(7));
        let requested = again.wanted().expect("the next lease");
        grant(&mut again, requested);
        assert_eq!(again.dot(), Some(requested.dots_end - DOTS_BLOCK));
    }

    #[test]
    fn minting_stops_at_the_end_of_the_lease() {
        let mut book = fresh();
        let requested = book.wanted().expect("a first lease");
        grant(&mut book, requested);
        assert_eq!(std::iter::from_fn(|| book.dot()).last(), Some(requested.dots_end - 1));
        assert!(book.wanted().is_some());
    }

    #[test]
    fn a_new_incarnation_mints_only_after_it_is_durable() {
        let mut book = fresh();
        let requested = book.wanted().expect("a first lease");
        grant(&mut book, requested);
        let requested = book.change_incarnation(Actor(2));
        assert_eq!(book.dot(), None);
        grant(&mut book, requested);
        assert_eq!((book.durable().incarnation, book.dot()), (Actor(2), Some(1)));
    }

    #[test]
    fn corrupt_leases_are_reported() {
        assert_eq!(broken(|store| store.leases.dot_next += 1), "minted dots are durably leased");
        assert_eq!(broken(|store| store.leases.durable.lsns_end = u64::MAX), "leases never shrink");
    }
}
