//! Hierarchical start-time fair queuing: orders the work that waits for one resource.
//!
//! The tenant that has been charged least for its weight is served next. There are two levels:
//! credentials share the resource by weight, and the subjects of a credential share its part
//! equally.
//!
//! On each level, a *flow* is the queue of one credential or subject. Its *tag* is the cost charged
//! to it, divided by its weight. The waiting flow with the lowest tag is served, and the level's
//! *virtual time* moves to that tag. A new flow begins at the virtual time, so being idle earns no
//! credit. A flow whose tag is ahead of the virtual time is in *debt*.
//!
//! The order does not depend on the cost of the waiting items. So an item can be charged after it
//! has run, with its measured cost.
//!
//! Source: Goyal, Vin and Cheng, "Start-time Fair Queuing" (1996);
//! docs/design/admission.md#the-fair-queue.
//!
//! Invariants: the items of one tenant leave in order. A flow without items is kept only while it
//! is in debt.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use shoal_protocol::id::Tenant;
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use super::Held;

/// Items that wait for a resource, in fair order. The owner decides when the resource has capacity,
/// and limits the size.
#[derive(Debug)]
pub struct FairQueue<T> {
    credentials: Level<Level<VecDeque<Item<T>>>>,
    len: usize,
    size: usize,
}

#[derive(Debug)]
struct Item<T> {
    tenant: Tenant,
    size: usize,
    value: T,
}

/// The credentials of a queue, or the subjects of a credential.
#[derive(Debug, Default)]
struct Level<C> {
    virtual_time: u128,
    flows: BTreeMap<u64, TaggedFlow<C>>,
    /// The tags and ids of the flows with items, and of those without.
    waiting: BTreeSet<(u128, u64)>,
    idle: BTreeSet<(u128, u64)>,
}

#[derive(Debug, Default)]
struct TaggedFlow<C> {
    tag: u128,
    /// The size of all its items; 0 if it has none.
    size: usize,
    was_charged: bool,
    content: C,
}

impl<T> FairQueue<T> {
    #[must_use]
    pub const fn new() -> Self {
        let credentials = Level {
            virtual_time: 0,
            flows: BTreeMap::new(),
            waiting: BTreeSet::new(),
            idle: BTreeSet::new(),
        };
        Self { credentials, len: 0, size: 0 }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns the sum of the sizes of all items.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Returns the sum of the sizes of a tenant's items.
    #[must_use]
    pub fn size_of(&self, tenant: Tenant) -> usize {
        self.flow(tenant).map_or(0, |flow| flow.size)
    }

    /// Like `size_of`, for the tenant and for its credential.
    pub(crate) fn held(&self, tenant: Tenant) -> Held {
        let credential = self.credentials.flows.get(&tenant.credential).map_or(0, |flow| flow.size);
        Held { credential, subject: self.size_of(tenant) }
    }

    /// Returns the items of a tenant, in order.
    pub fn items_of(&self, tenant: Tenant) -> impl Iterator<Item = &T> {
        self.flow(tenant).into_iter().flat_map(|flow| &flow.content).map(|item| &item.value)
    }

    /// Returns the cost by which a tenant, or its credential, is ahead of a new one.
    #[must_use]
    pub fn debt(&self, tenant: Tenant) -> u64 {
        let Some(credential) = self.credentials.flows.get(&tenant.credential) else { return 0 };
        let shared = credential.tag.saturating_sub(self.credentials.virtual_time)
            * u128::from(tenant.weight);
        let own = self
            .flow(tenant)
            .map_or(0, |flow| flow.tag.saturating_sub(credential.content.virtual_time));
        u64::try_from(shared.max(own) >> u16::BITS).unwrap_or(u64::MAX)
    }

    /// Appends an item of size 1.
    pub fn push(&mut self, tenant: Tenant, value: T) {
        self.push_sized(tenant, value, 1);
    }

    /// Appends an item that holds `size` units of memory, at least 1. The size has no effect on the
    /// order.
    pub fn push_sized(&mut self, tenant: Tenant, value: T, size: usize) {
        let size = size.max(1);
        self.len += 1;
        self.size += size;
        self.credentials.update(tenant.credential, |credential| {
            credential.size += size;
            credential.content.update(tenant.subject, |subject| {
                subject.size += size;
                subject.content.push_back(Item { tenant, size, value });
            });
        });
    }

    /// Returns the item that `pop` would remove.
    #[must_use]
    pub fn peek(&self) -> Option<(Tenant, &T)> {
        self.heads().next().map(|item| (item.tenant, &item.value))
    }

    /// Removes the next item. Its tenant stays first until it is charged.
    pub fn pop(&mut self) -> Option<(Tenant, T)> {
        self.pop_where(|_, _| true)
    }

    /// Like `pop`, but skips the tenants whose first item `is_ready` rejects. They earn no credit
    /// meanwhile. Looks at the first few subjects of each credential only.
    pub fn pop_where(
        &mut self,
        mut is_ready: impl FnMut(Tenant, &T) -> bool,
    ) -> Option<(Tenant, T)> {
        let tenant = self.heads().find(|item| is_ready(item.tenant, &item.value))?.tenant;
        self.credentials.advance_to(tenant.credential)?.advance_to(tenant.subject)?;
        self.take(tenant, VecDeque::pop_front)
    }

    /// Charges a tenant for work, whether that has waited here or not. All costs of a queue must
    /// have the same unit.
    ///
    /// While nothing waits, only the last charge remains as debt.
    pub fn charge(&mut self, tenant: Tenant, cost: u64) {
        // Tags have 16 fractional bits, so that dividing by a weight loses little.
        let cost = u128::from(cost.max(1)) << u16::BITS;
        let weighted_cost = cost / u128::from(tenant.weight.max(1));
        self.credentials.charge(tenant.credential, weighted_cost, |credential| {
            let subjects = &mut credential.content;
            let was_charged = subjects.charge(tenant.subject, cost, |subject| {
                std::mem::replace(&mut subject.was_charged, true)
            });

            // Subjects cost nothing to create. If new ones did not move the virtual time, a stream
            // of them would starve the others, and no debt would ever end.
            if !was_charged {
                subjects.virtual_time += cost / (2 * (subjects.waiting.len() as u128 + 1));
            }
            subjects.forget_settled();
        });
        self.credentials.forget_settled();
    }

    /// Removes the first item of a tenant that `is_it` selects. Takes time in proportion to that
    /// tenant's items.
    pub fn remove(&mut self, tenant: Tenant, mut is_it: impl FnMut(&T) -> bool) -> Option<T> {
        let index = self.flow(tenant)?.content.iter().position(|item| is_it(&item.value))?;
        self.discard(tenant, |items| items.remove(index)).map(|(_, value)| value)
    }

    /// Removes all items that `is_taken` selects, those of each tenant in order. Looks at every
    /// item.
    pub fn extract_if(&mut self, mut is_taken: impl FnMut(Tenant, &T) -> bool) -> Vec<(Tenant, T)> {
        let mut tenants = Vec::new();
        let subjects = self
            .credentials
            .flows
            .values_mut()
            .flat_map(|credential| credential.content.flows.values_mut());
        for TaggedFlow { content: items, .. } in subjects {
            // Move the selected items to the front of their flow. They are removed from there
            // afterwards, by the function that also keeps the sizes and the order right.
            let Some(first) = items.iter().position(|item| is_taken(item.tenant, &item.value))
            else {
                continue;
            };
            let (mut taken, kept): (VecDeque<_>, VecDeque<_>) =
                items.drain(first + 1..).partition(|item| is_taken(item.tenant, &item.value));
            if let Some(item) = items.pop_back() {
                taken.push_front(item);
            }
            tenants.extend(taken.iter().map(|item| item.tenant));
            taken.extend(items.drain(..).chain(kept));
            *items = taken;
        }
        tenants.into_iter().filter_map(|tenant| self.discard(tenant, VecDeque::pop_front)).collect()
    }

    /// Removes items until the size is at most `size_max`: each time the newest of the largest
    /// subject of the credential that is largest for its weight. Looks at the subjects of a
    /// credential once.
    pub fn shed(&mut self, size_max: usize) -> Vec<(Tenant, T)> {
        let mut shed = Vec::new();
        let mut by_size = BTreeMap::new();
        while self.size > size_max
            && let Some(item) = self.shed_one(&mut by_size)
        {
            shed.push(item);
        }
        shed
    }

    /// Removes one item. `by_size` caches the subjects of each credential, the largest first.
    fn shed_one(
        &mut self,
        by_size: &mut BTreeMap<u64, BinaryHeap<(usize, Tenant)>>,
    ) -> Option<(Tenant, T)> {
        let (id, credential) = self.credentials.flows.iter().max_by_key(|(_, credential)| {
            let weight = credential.content.in_order().next()?.back()?.tenant.weight;
            Some(((credential.size as u128) << u16::BITS) / u128::from(weight.max(1)))
        })?;
        let sizes = credential
            .content
            .flows
            .values()
            .filter_map(|flow| Some((flow.size, flow.content.back()?.tenant)));
        let subjects = by_size.entry(*id).or_insert_with(|| sizes.collect());
        let (_, tenant) = subjects.pop()?;
        let item = self.discard(tenant, VecDeque::pop_back);
        subjects.push((self.size_of(tenant), tenant));
        item
    }

    /// Returns all items, tenant by tenant.
    pub fn iter(&self) -> impl Iterator<Item = (Tenant, &T)> {
        self.credentials
            .in_order()
            .flat_map(Level::in_order)
            .flatten()
            .map(|item| (item.tenant, &item.value))
    }

    /// Checks that the counts and the order agree with the items.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        let size = self.credentials.checked_size(|subjects| {
            subjects.checked_size(|items| Ok(items.iter().map(|item| item.size).sum()))
        })?;
        ensure_count("size of a fair queue", self.size, size)?;
        ensure_count("items of a fair queue", self.len, self.iter().count())
    }

    fn flow(&self, tenant: Tenant) -> Option<&TaggedFlow<VecDeque<Item<T>>>> {
        self.credentials.flows.get(&tenant.credential)?.content.flows.get(&tenant.subject)
    }

    /// Returns the first item of each flow, in the order in which they would be served.
    fn heads(&self) -> impl Iterator<Item = &Item<T>> {
        let subjects =
            self.credentials.in_order().flat_map(|subjects| subjects.in_order().take(HEADS_MAX));
        subjects.filter_map(VecDeque::front)
    }

    fn take(
        &mut self,
        tenant: Tenant,
        pick: impl FnOnce(&mut VecDeque<Item<T>>) -> Option<Item<T>>,
    ) -> Option<(Tenant, T)> {
        let item = self.credentials.update(tenant.credential, |credential| {
            credential.content.forget_settled();
            let item = credential.content.update(tenant.subject, |subject| {
                pick(&mut subject.content).inspect(|item| subject.size -= item.size)
            });
            item.inspect(|item| credential.size -= item.size)
        })?;
        self.len -= 1;
        self.size -= item.size;
        Some((item.tenant, item.value))
    }

    /// Takes an item for which no charge will follow.
    fn discard(
        &mut self,
        tenant: Tenant,
        pick: impl FnOnce(&mut VecDeque<Item<T>>) -> Option<Item<T>>,
    ) -> Option<(Tenant, T)> {
        let taken = self.take(tenant, pick);
        self.credentials.forget_settled();
        taken
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: Default> Level<C> {
    fn in_order(&self) -> impl Iterator<Item = &C> {
        self.waiting.iter().map(|(_, id)| &self.flows[id].content)
    }

    /// Changes a flow, which is created if necessary, and moves it to its new place in the order.
    fn update<R>(&mut self, id: u64, change: impl FnOnce(&mut TaggedFlow<C>) -> R) -> R {
        let flow = self.flows.entry(id).or_default();
        let tag = flow.tag;
        let was_waiting = flow.size > 0;
        if !was_waiting {
            self.idle.remove(&(tag, id));
            flow.tag = tag.max(self.virtual_time);
        }
        let result = change(flow);

        if was_waiting && flow.size > 0 && flow.tag == tag {
            return result;
        }
        self.waiting.remove(&(tag, id));
        let order = if flow.size > 0 { &mut self.waiting } else { &mut self.idle };
        order.insert((flow.tag, id));
        result
    }

    /// Moves the virtual time to the tag of the flow that is being served.
    fn advance_to(&mut self, id: u64) -> Option<&mut C> {
        let flow = self.flows.get_mut(&id)?;
        self.virtual_time = self.virtual_time.max(flow.tag);
        Some(&mut flow.content)
    }

    fn charge<R>(
        &mut self,
        id: u64,
        cost: u128,
        change: impl FnOnce(&mut TaggedFlow<C>) -> R,
    ) -> R {
        // While nothing waits, the flow has delayed no other, so its earlier debt ends.
        if self.waiting.is_empty() {
            self.advance_to(id);
        }
        let virtual_time = self.virtual_time;
        self.update(id, |flow| {
            flow.tag = flow.tag.max(virtual_time) + cost;
            change(flow)
        })
    }

    /// Drops the idle flows that have no debt.
    fn forget_settled(&mut self) {
        while let Some(&(_, id)) = self.idle.first().filter(|(tag, _)| *tag <= self.virtual_time) {
            self.idle.pop_first();
            self.flows.remove(&id);
        }
    }

    fn checked_size(
        &self,
        size_of: impl Fn(&C) -> Result<usize, Violation>,
    ) -> Result<usize, Violation> {
        ensure_count(
            "flows of a fair queue",
            self.flows.len(),
            self.waiting.len() + self.idle.len(),
        )?;
        for (id, flow) in &self.flows {
            ensure_count("size of a flow", flow.size, size_of(&flow.content)?)?;
            let order = if flow.size > 0 { &self.waiting } else { &self.idle };
            ensure("each flow is ordered by its tag", order.contains(&(flow.tag, *id)))?;
        }
        Ok(self.flows.values().map(|flow| flow.size).sum())
    }
}

/// Most subjects of a credential that one search looks at. The time of the search may be charged to
/// another tenant, so it must be bounded.
pub(crate) const HEADS_MAX: usize = 16;
