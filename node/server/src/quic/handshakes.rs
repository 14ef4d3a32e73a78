//! Lets the addresses that open QUIC connections be served round robin at the handshake, which
//! costs the node far more than the client.
//!
//! Invariant: the attempts of one address cannot take all places of the queue, so QUIC's own queue
//! stays short.

use std::net::IpAddr;

use shoal_core::admission::Budget;

use crate::limits::connection_limit::{ClientKey, network};
use crate::limits::slots::{FairSlot, FairSlots};

/// The attempts that wait for their handshake.
pub(crate) struct HandshakeQueue {
    /// Each attempt takes 1.
    places: Budget,
    slot: FairSlots,
}

impl HandshakeQueue {
    pub(crate) fn new() -> Self {
        Self { places: Budget::new(WAITING_COUNT_MAX), slot: FairSlots::new(1) }
    }

    /// Returns whether so many attempts wait that their addresses may be forged.
    pub(crate) fn is_long(&self) -> bool {
        self.places.held() >= WAITING_COUNT_MAX / 4
    }

    /// Returns a future that waits for the quantum of an attempt; `None` if its address has no
    /// capacity in the queue.
    pub(crate) fn enter(&self, address: IpAddr) -> Option<impl Future<Output = FairSlot> + use<>> {
        let network = network(address);
        let place = self.places.account(network.to_string().as_str()).reserve(1)?;
        let slot = self.slot.clone();
        Some(async move {
            let _place = place;
            slot.take(ClientKey::Unauthenticated(Some(network), 0)).await
        })
    }
}

/// Most attempts that wait, without the reserve for addresses that have few. Guess: far more than
/// 50 nodes that start at once need.
pub(crate) const WAITING_COUNT_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_flood_of_handshakes_delays_another_address_by_one_of_them() {
        let queue = HandshakeQueue::new();
        let hog = IpAddr::from([10, 0, 0, 1]);
        let other = IpAddr::from([10, 0, 0, 2]);
        let running = queue.enter(hog).unwrap().now_or_never().unwrap();
        let mut flood: Vec<_> = std::iter::from_fn(|| queue.enter(hog).map(Box::pin)).collect();
        assert!(flood.iter_mut().all(|slot| slot.now_or_never().is_none()));
        assert!(flood.len() == WAITING_COUNT_MAX && queue.is_long());

        let mut slot = Box::pin(queue.enter(other).expect("it has a place in the reserve"));
        assert!((&mut slot).now_or_never().is_none());
        drop(running);
        assert!(slot.now_or_never().is_some());
    }
}
