//! The replica requests that wait for capacity in a window, in the order in which they are due.
//!
//! Invariant: only `drop_expired` looks at all requests. One client can make tens of thousands of them wait.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::{PrincipalId, RequestId};
use shoal_protocol::time::Instant;

use super::{Ask, delta_bytes};

#[derive(Debug)]
pub(super) struct AskQueue<T> {
    /// Each request, with the number at which it is due.
    asks: BTreeMap<RequestId, (u64, Ask<T>)>,
    /// The order of the requests of each client that has any.
    orders: BTreeMap<Option<PrincipalId>, BTreeSet<(u64, RequestId)>>,
    delta_bytes: usize,
}

impl<T> AskQueue<T> {
    pub(super) const fn new() -> Self {
        Self { asks: BTreeMap::new(), orders: BTreeMap::new(), delta_bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.asks.is_empty()
    }

    pub(super) fn contains(&self, ask: RequestId) -> bool {
        self.asks.contains_key(&ask)
    }

    pub(super) fn has_client(&self, principal: Option<PrincipalId>) -> bool {
        self.orders.contains_key(&principal)
    }

    /// Returns the bytes of all deltas and operations in the requests.
    pub(super) const fn delta_bytes(&self) -> usize {
        self.delta_bytes
    }

    pub(super) fn push(&mut self, due: u64, ask: Ask<T>) {
        self.delta_bytes += delta_bytes(&ask.request);
        self.orders.entry(ask.principal).or_default().insert((due, ask.ask));
        self.asks.insert(ask.ask, (due, ask));
    }

    /// Looks at the first request of each client, and returns the selected one that is due first.
    pub(super) fn first_among(&self, is_selected: impl Fn(&Ask<T>) -> bool) -> Option<&Ask<T>> {
        let firsts = self.orders.values().filter_map(|order| self.asks.get(&order.first()?.1));
        firsts.filter(|(_, ask)| is_selected(ask)).min_by_key(|(due, ask)| (*due, ask.ask)).map(|(_, ask)| ask)
    }

    pub(super) fn remove(&mut self, id: RequestId) -> Option<Ask<T>> {
        let (due, ask) = self.asks.remove(&id)?;
        self.delta_bytes -= delta_bytes(&ask.request);
        if let Some(order) = self.orders.get_mut(&ask.principal)
            && order.remove(&(due, id))
            && order.is_empty()
        {
            self.orders.remove(&ask.principal);
        }
        Some(ask)
    }

    pub(super) fn drop_expired(&mut self, now: Instant) {
        let expired: Vec<_> =
            self.asks.values().filter(|(_, ask)| ask.deadline < now).map(|(_, ask)| ask.ask).collect();
        expired.into_iter().for_each(|id| _ = self.remove(id));
    }
}
