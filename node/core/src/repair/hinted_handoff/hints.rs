//! Accounting for hinted handoff: how many bytes this node keeps for each target. The hints
//! themselves are rows in the store (`storage::hint`).
//!
//! Units: bytes as they arrived, including names. Later deltas for the same key are merged, so the
//! rows can take less.
//! Invariant: a hint counts from its admission until it was delivered and deleted, so the limits
//! hold for each target and in total. Beyond them, tenants with few hints have a reserve
//! (`crate::admission::Shares`).

use std::collections::BTreeMap;

use shoal_protocol::id::{NodeId, Partition, Tenant};
use shoal_protocol::object::Digest;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::effect::HandoffLimits;
use crate::admission::{Held, Shares};

#[derive(Debug)]
pub(crate) struct Hints {
    held: SortedMap<(NodeId, Partition), HeldHints>,
    bytes_by_target: BTreeMap<NodeId, u64>,
    bytes: u64,
    /// The bytes that each tenant has brought since a target last had no hints.
    shares: SortedMap<NodeId, Shares>,
    /// An upper bound of each key's hint size, in bounded memory. Keys are hashed into slots, and a
    /// slot sums the deltas of all its keys since this node last had no hints. The hash is keyed,
    /// so that a client cannot aim at the slot of another client's key.
    slots: BTreeMap<u128, usize>,
    limits: HandoffLimits,
}

/// The hints for one target and partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldHints {
    count: u64,
    bytes: u64,
    oldest: Instant,
    /// Since when they wait for delivery. A failed delivery puts them behind the others.
    queued_at: Instant,
}

impl Hints {
    pub(crate) fn new(limits: HandoffLimits) -> Self {
        Self {
            held: SortedMap::new(),
            bytes_by_target: BTreeMap::new(),
            bytes: 0,
            shares: SortedMap::new(),
            slots: BTreeMap::new(),
            limits,
        }
    }

    /// Counts one more hint of `bytes` for `to`, if the limits allow it. Returns whether they do.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        to: (NodeId, Partition),
        tenant: Option<Tenant>,
        bytes: usize,
    ) -> bool {
        let (target, _) = to;
        let fits =
            self.fits_target_limit(target, tenant, bytes) && self.fits_total_limit(tenant, bytes);
        if fits {
            self.count(to, HeldHints::one(now, bytes));
            self.shares.or_default(&target).add(tenant, bytes);
        }
        fits
    }

    fn fits_target_limit(&self, target: NodeId, tenant: Option<Tenant>, bytes: usize) -> bool {
        let used = self.bytes_by_target.get(&target).copied().unwrap_or(0);
        let of_tenant = self.shares.get(&target).map(|shares| shares.of(tenant));
        let limit = self.limits.hint_bytes_per_target_max;
        has_capacity(limit, used, of_tenant.unwrap_or_default(), bytes)
    }

    fn fits_total_limit(&self, tenant: Option<Tenant>, bytes: usize) -> bool {
        let of_tenant = self.shares.values().map(|shares| shares.of(tenant)).sum();
        has_capacity(self.limits.hint_bytes_max, self.bytes, of_tenant, bytes)
    }

    /// Notes the bytes of a delta that was admitted for a key.
    pub(crate) fn note_bytes(&mut self, key: Digest, bytes: usize) {
        *self.slots.entry(key.0 % SLOTS_COUNT).or_default() += bytes;
    }

    /// Returns an upper bound of what this process has added to the hints for a key, without
    /// reading them.
    pub(crate) fn bytes_at_most(&self, key: Digest) -> usize {
        self.slots.get(&(key.0 % SLOTS_COUNT)).copied().unwrap_or(0)
    }

    /// Counts a hint that was stored before this process started.
    pub(crate) fn found(&mut self, now: Instant, to: (NodeId, Partition), bytes: usize) {
        self.count(to, HeldHints::one(now, bytes));
    }

    /// Returns the hint partition whose hints for `target` have waited longest for delivery, and
    /// since when.
    pub(crate) fn longest_waiting(&self, target: NodeId) -> Option<(Instant, Partition)> {
        let of_target = self.held.iter().filter(|((of, _), _)| *of == target);
        of_target.map(|((_, partition), held)| (held.queued_at, *partition)).min()
    }

    pub(crate) fn is_waiting(&self, to: (NodeId, Partition)) -> bool {
        self.held.get(&to).is_some()
    }

    /// Removes and returns the count of the hints whose delivery begins. Their bytes still count
    /// towards the limits.
    pub(crate) fn take(&mut self, to: (NodeId, Partition)) -> Option<HeldHints> {
        self.held.remove(&to)
    }

    /// Queues the hints of a failed job again, behind those of the target's other partitions.
    pub(crate) fn put_back(&mut self, now: Instant, to: (NodeId, Partition), held: HeldHints) {
        self.uncount(to.0, held);
        self.count(to, HeldHints { queued_at: now, ..held });
    }

    /// Releases the bytes of hints that were delivered and deleted.
    pub(crate) fn release(&mut self, target: NodeId, held: HeldHints) {
        self.uncount(target, held);
        self.shares.retain(|target, _| self.bytes_by_target.contains_key(target));
        if self.bytes == 0 {
            self.slots.clear();
        }
    }

    /// Drops all counts, because the store is searched for hints again.
    pub(crate) fn forget_all(&mut self) {
        for ((target, _), held) in std::mem::take(&mut self.held) {
            self.uncount(target, held);
        }
    }

    /// Returns the nodes that this node keeps hints for.
    pub(crate) fn targets(&self) -> Vec<NodeId> {
        let mut targets: Vec<NodeId> = self.held.keys().map(|(target, _)| *target).collect();
        targets.dedup();
        targets
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns how many hints wait, without those being delivered, and since when the oldest one
    /// does.
    pub(crate) fn pending(&self) -> (u64, Option<Instant>) {
        (
            self.held.values().map(|held| held.count).sum(),
            self.held.values().map(|held| held.oldest).min(),
        )
    }

    /// Returns the hints that wait, without those being delivered, with their targets.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (NodeId, &HeldHints)> {
        self.held.iter().map(|((target, _), held)| (*target, held))
    }

    fn count(&mut self, to: (NodeId, Partition), more: HeldHints) {
        let held = self.held.or_insert_with(to, || HeldHints { count: 0, bytes: 0, ..more });
        held.count += more.count;
        held.bytes += more.bytes;
        held.oldest = held.oldest.min(more.oldest);
        *self.bytes_by_target.entry(to.0).or_default() += more.bytes;
        self.bytes += more.bytes;
    }

    fn uncount(&mut self, target: NodeId, held: HeldHints) {
        self.bytes = self.bytes.saturating_sub(held.bytes);
        if let Some(bytes) = self.bytes_by_target.get_mut(&target) {
            *bytes = bytes.saturating_sub(held.bytes);
        }
        self.bytes_by_target.retain(|_, bytes| *bytes > 0);
    }
}

impl HeldHints {
    const fn one(now: Instant, bytes: usize) -> Self {
        Self { count: 1, bytes: bytes as u64, oldest: now, queued_at: now }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn oldest(&self) -> Instant {
        self.oldest
    }
}

/// Returns whether a tenant may add `bytes` under a limit of which all tenants have `used` a part.
fn has_capacity(limit: usize, used: u64, of_tenant: Held, bytes: usize) -> bool {
    bytes <= limit && of_tenant.admits(limit, usize::try_from(used).unwrap_or(usize::MAX), bytes)
}

/// The number of slots for size estimates. With a full store of hints, a slot sums up to about half
/// the size limit of one object. Fewer slots would refuse keys whose hints are small.
const SLOTS_COUNT: u128 = 1 << 16;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    #[test]
    fn hints_are_limited_per_target_and_in_total_and_delivered_ones_free_their_space() {
        let limits = HandoffLimits {
            hint_bytes_per_target_max: 100,
            hint_bytes_max: 150,
            ..HandoffLimits::default()
        };
        let mut hints = Hints::new(limits);
        let at = |target| {
            (NodeId(target), Partition { class: ReplicationClass::new(0x83, 0, 0), index: 1 })
        };
        let now = Instant(1);
        assert!(
            hints.admit(now, at(1), None, 60)
                && !hints.admit(now, at(1), None, 60)
                && hints.admit(now, at(1), None, 40)
        );
        assert!(
            !hints.admit(now, at(2), None, 60) && hints.admit(now, at(2), None, 50),
            "in total"
        );
        let held = hints.take(at(1)).unwrap();
        assert!(!hints.admit(now, at(1), None, 10), "it is still here");
        hints.put_back(now, at(1), held);
        assert_eq!((hints.bytes(), hints.pending().0), (150, 3));
        let held = hints.take(at(1)).unwrap();
        hints.release(NodeId(1), held);
        assert!(hints.admit(now, at(1), None, 100) && hints.bytes() == 150);
    }

    #[test]
    fn a_principal_that_has_filled_the_hints_leaves_a_reserve_to_others() {
        let mut hints = Hints::new(HandoffLimits {
            hint_bytes_per_target_max: 3_200,
            ..HandoffLimits::default()
        });
        let to = (NodeId(1), Partition { class: ReplicationClass::new(0x83, 0, 0), index: 1 });
        let mut admit =
            |tenant, bytes| hints.admit(Instant(1), to, Some(Tenant::of(tenant)), bytes);
        assert!(admit(1, 3_200) && !admit(1, 1));
        assert!(admit(2, 100) && !admit(2, 1) && admit(3, 100));
    }
}
