//! The messages that wait for one stream of a link between nodes.
//!
//! Shape: a `FairQueue` that charges each message with its encoded bytes. Both ends of a link have
//! one for each stream, so a response is charged when its size is known. Source:
//! docs/design/admission.md#links. Units: bytes.

use shoal_protocol::id::Tenant;

use super::FairQueue;

/// Messages in fair order. Those of one tenant keep their order; `None` is the node's own work.
#[derive(Debug)]
pub struct LinkQueue<T> {
    messages: FairQueue<(T, usize)>,
}

impl<T> LinkQueue<T> {
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns whether a tenant may add a message to a queue that is limited to `bytes_max`.
    /// Tenants with few waiting bytes have a reserve beyond that.
    #[must_use]
    pub fn admits(&self, bytes_max: usize, tenant: Option<Tenant>) -> bool {
        self.is_empty()
            || self.messages.held(tenant.into()).admits(bytes_max, self.messages.size(), 1)
    }

    pub fn push(&mut self, tenant: Option<Tenant>, message: T, bytes: usize) {
        self.messages.push_sized(tenant.into(), (message, bytes), bytes);
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.messages.iter().map(|(_, (message, _))| message)
    }

    /// Removes the next message, and charges its tenant.
    pub fn pop(&mut self) -> Option<T> {
        let (tenant, (message, bytes)) = self.messages.pop()?;
        self.messages.charge(tenant, bytes as u64);
        Some(message)
    }
}

impl<T> Default for LinkQueue<T> {
    fn default() -> Self {
        Self { messages: FairQueue::new() }
    }
}
