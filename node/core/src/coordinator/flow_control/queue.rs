//! The replica requests that wait for capacity in a window, in the order in which they are due.
//!
//! Invariant: only `drop_expired` looks at all requests. One client can make tens of thousands of them wait.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::{RequestId, Tenant};
use shoal_protocol::time::Instant;

use super::{OutgoingRequest, delta_bytes};

#[derive(Debug)]
pub(super) struct RequestQueue<T> {
    /// Each request, with the number at which it is due.
    requests: BTreeMap<RequestId, (u64, OutgoingRequest<T>)>,
    /// The order of the requests of each client that has any.
    orders: BTreeMap<Option<Tenant>, BTreeSet<(u64, RequestId)>>,
    delta_bytes: usize,
}

impl<T> RequestQueue<T> {
    pub(super) const fn new() -> Self {
        Self { requests: BTreeMap::new(), orders: BTreeMap::new(), delta_bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn contains(&self, request_id: RequestId) -> bool {
        self.requests.contains_key(&request_id)
    }

    pub(super) fn has_client(&self, tenant: Option<Tenant>) -> bool {
        self.orders.contains_key(&tenant)
    }

    /// Returns the bytes of all deltas and operations in the requests.
    pub(super) const fn delta_bytes(&self) -> usize {
        self.delta_bytes
    }

    pub(super) fn push(&mut self, due: u64, request: OutgoingRequest<T>) {
        self.delta_bytes += delta_bytes(&request.request);
        self.orders.entry(request.tenant).or_default().insert((due, request.request_id));
        self.requests.insert(request.request_id, (due, request));
    }

    /// Looks at the first request of each client, and returns the selected one that is due first.
    pub(super) fn first_among(&self, is_selected: impl Fn(&OutgoingRequest<T>) -> bool) -> Option<&OutgoingRequest<T>> {
        let firsts = self.orders.values().filter_map(|order| self.requests.get(&order.first()?.1));
        firsts
            .filter(|(_, request)| is_selected(request))
            .min_by_key(|(due, request)| (*due, request.request_id))
            .map(|(_, request)| request)
    }

    pub(super) fn remove(&mut self, id: RequestId) -> Option<OutgoingRequest<T>> {
        let (due, request) = self.requests.remove(&id)?;
        self.delta_bytes -= delta_bytes(&request.request);
        if let Some(order) = self.orders.get_mut(&request.tenant)
            && order.remove(&(due, id))
            && order.is_empty()
        {
            self.orders.remove(&request.tenant);
        }
        Some(request)
    }

    pub(super) fn drop_expired(&mut self, now: Instant) {
        let expired: Vec<_> = self
            .requests
            .values()
            .filter(|(_, request)| request.deadline < now)
            .map(|(_, request)| request.request_id)
            .collect();
        expired.into_iter().for_each(|id| _ = self.remove(id));
    }
}
