//! The queue of incoming QUIC connections that wait for their handshake. A handshake costs the node
//! far more than the client, so addresses take turns.
//!
//! Invariant: the attempts of one address cannot fill the queue, so they cannot keep others out,
//! and QUIC's own queue stays short.

use std::net::IpAddr;

use shoal_core::admission::Budget;

use crate::limits::connection_limit::{ClientKey, network};
use crate::limits::slots::{FairSlot, FairSlots};

/// The attempts that wait for their handshake.
pub(crate) struct HandshakeQueue {
    /// The capacity of the queue, in attempts, which the addresses share.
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

    /// Returns a future that waits for the turn of an attempt; `None` if its address has no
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
/// 50 nodes that start at once need. A shorter queue drops more attempts of a burst; in a longer
/// one they wait until their senders have given up.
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
