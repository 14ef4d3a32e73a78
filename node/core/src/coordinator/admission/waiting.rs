//! Scans that wait for memory. The credential that holds least comes first, and of it the subject
//! that holds least.
//!
//! Invariants: scans of one client start in the order in which they came, which is that of their
//! ids. A scan that has ended does not stay here.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;

use crate::admission::{Account, SWEEP_EVERY};
use crate::coordinator::OpId;

/// The waiting scans, by tenant.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    queues: BTreeMap<Tenant, (Account, BTreeSet<OpId>)>,
    /// When to check again whether there is memory; `None` if no scan waits.
    check_at: Option<Instant>,
}

impl Waiting {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(crate) fn push(&mut self, now: Instant, account: &Account, op: OpId) {
        let queue = self
            .queues
            .entry(account.tenant())
            .or_insert_with(|| (account.clone(), BTreeSet::new()));
        queue.1.insert(op);
        self.check_at.get_or_insert(now + SWEEP_EVERY);
    }

    /// Returns the scan that starts next.
    pub(crate) fn first(&self) -> Option<OpId> {
        let least = self.queues.values().min_by_key(|(account, _)| account.memory())?;
        least.1.first().copied()
    }

    /// Removes a scan of `account`, if it waits.
    pub(crate) fn remove(&mut self, account: &Account, op: OpId) {
        if let Some((_, queue)) = self.queues.get_mut(&account.tenant())
            && queue.remove(&op)
            && queue.is_empty()
        {
            self.queues.remove(&account.tenant());
        }
    }

    /// Returns when to check again whether there is memory. A timer is needed because clients free
    /// memory by reading their responses, and the coordinator is not told.
    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.check_at
    }

    /// Sets when to check again whether there is memory, if a scan still waits. `next_deadline`
    /// says why that needs a timer.
    pub(crate) fn schedule_check(&mut self, now: Instant) {
        self.check_at = (!self.is_empty()).then_some(now + SWEEP_EVERY);
    }
}
