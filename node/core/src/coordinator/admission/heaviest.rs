//! Finds the client that pays for the time of an input.
//!
//! Why: one input can continue the operations of several clients, but the host measures only the whole input.
//! Source: docs/decisions/0043.

use std::time::Duration;

use shoal_protocol::id::Tenant;

use crate::coordinator::{Coordinator, OpId, PeerResponse};

/// The bytes and the client of the largest request or response of an input. Of equal ones, the last counts.
#[derive(Debug, Default)]
pub(crate) struct HeaviestWork(Option<(usize, Tenant)>);

impl HeaviestWork {
    pub(crate) fn note(&mut self, tenant: Tenant, bytes: usize) {
        if self.0.is_none_or(|(most, _)| bytes >= most) {
            self.0 = Some((bytes, tenant));
        }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Takes the time that the event loop has spent on the last input. Returns the bytes and the client of the largest
    /// request or response of that input.
    pub fn took(&mut self, time: Duration) -> Option<(usize, Tenant)> {
        self.backlog.took(time);
        self.heaviest.0.take()
    }

    /// Counts the objects in the response of a replica as work for the client of the operation `id`.
    pub(crate) fn weigh_response(&mut self, id: OpId, response: &PeerResponse) {
        if let Some(entry) = self.ops.get(&id)
            && let bytes @ 1.. = entry.op.work_bytes(response)
        {
            self.heaviest.note(entry.reservation.account().tenant(), bytes);
        }
    }
}
