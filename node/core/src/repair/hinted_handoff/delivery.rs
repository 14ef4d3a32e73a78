//! Hinted handoff: the delivery of one page of objects to other nodes.
//!
//! Invariant: a delivery is done only when every receiver has synced every object of the page.

use std::collections::VecDeque;

use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::effect::{DeliveryId, HandoffRow};

/// An object to be delivered.
#[derive(Clone, Debug)]
pub(crate) struct OutgoingRow {
    /// The node that receives the object.
    pub(crate) to: NodeId,
    /// The node for which the receiver is to keep the object as a hint; `None` if the receiver is
    /// to merge it into its own data.
    pub(crate) hint_for: Option<NodeId>,
    pub(crate) row: HandoffRow,
}

/// The state of a page's delivery.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    waiting: VecDeque<OutgoingRow>,
    /// Objects that were sent and are not acknowledged yet.
    in_flight: SortedMap<DeliveryId, SentRow>,
}

/// The size of an object in flight, and when it was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentRow {
    pub(crate) bytes: usize,
    pub(crate) at: Instant,
}

impl OutgoingRow {
    /// Returns the size in bytes, including the names.
    pub(crate) fn bytes(&self) -> usize {
        self.row.place.collection.len() + self.row.place.key.len() + self.row.delta.len()
    }
}

impl Delivery {
    pub(crate) fn new(outgoing: impl IntoIterator<Item = OutgoingRow>) -> Self {
        Self { waiting: outgoing.into_iter().collect(), in_flight: SortedMap::new() }
    }

    /// Creates the delivery of each hint to each of the receivers.
    pub(crate) fn of_hints(
        rows: Vec<HandoffRow>,
        receivers: &[NodeId],
        hint_for: Option<NodeId>,
    ) -> Self {
        let mut delivery = Self::default();
        for row in rows.into_iter().filter(can_be_sent) {
            for &to in receivers {
                delivery.waiting.push_back(OutgoingRow { to, hint_for, row: row.clone() });
            }
        }
        delivery
    }

    /// Returns the object to send next, if fewer than `window` are in flight.
    pub(crate) fn next(&self, window: usize) -> Option<&OutgoingRow> {
        self.waiting.front().filter(|_| self.in_flight.len() < window)
    }

    /// Takes the next object for sending under the name `id`.
    pub(crate) fn send(&mut self, now: Instant, id: DeliveryId) -> Option<OutgoingRow> {
        let outgoing = self.waiting.pop_front()?;
        self.in_flight.insert(id, SentRow { bytes: outgoing.bytes(), at: now });
        Some(outgoing)
    }

    /// Handles the response to an object. Returns `None` if it is not in flight.
    pub(crate) fn on_response(&mut self, id: DeliveryId) -> Option<SentRow> {
        self.in_flight.remove(&id)
    }

    pub(crate) fn is_in_flight(&self, id: DeliveryId) -> bool {
        self.in_flight.contains_key(&id)
    }

    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }
}

/// Returns whether a hint fits into a frame. A larger one would hold up all others for ever.
fn can_be_sent(row: &HandoffRow) -> bool {
    let fits = row.delta.len() <= PAGE_OBJECT_BYTES_MAX as usize;
    if !fits {
        tracing::error!(place = ?row.place, bytes = row.delta.len(), "dropped a hint that is too large to deliver");
    }
    fits
}
