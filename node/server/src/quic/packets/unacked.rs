//! Counts the records that QUIC keeps of sent packets which a client has not acknowledged.
//!
//! quinn limits such packets by their bytes, and an acknowledgement has none that count. So a
//! client that never acknowledges can make it keep a thousand records for each small response.
//! Shape: the count restarts when the client acknowledges a packet that was sent since it last
//! began. quinn then drops all older records, as acknowledged or as lost.
//! Source: `PacketSpace::sent` of quinn-proto 0.11.19.
//! Invariant: quinn keeps about twice `PACKETS_COUNT_MAX` records at most. A client that only sends
//! keep-alives is never refused.

/// The count of one connection.
#[derive(Debug, Default)]
pub(super) struct Unacked {
    count: usize,
    /// The acknowledgements that were sent since the last other packet.
    tail_count: usize,
    /// The number of the next packet.
    next: u64,
    /// The first packet whose acknowledgement ends the count.
    awaited: u64,
}

impl Unacked {
    /// Counts a sent packet. `is_ack`: the packet has nothing but acknowledgements.
    pub(super) const fn sent(&mut self, number: u64, is_ack: bool) {
        self.next = number + 1;
        self.tail_count = if is_ack { self.tail_count + 1 } else { 0 };
        if self.tail_count > TAIL_COUNT_MAX {
            // quinn forgets an earlier packet for this one, and ignores the acknowledgement of a
            // forgotten packet.
            self.awaited = number;
        } else {
            self.count += 1;
        }
    }

    /// Counts a sent packet of the handshake. quinn drops these records when the handshake ends.
    pub(super) const fn sent_in_handshake(&mut self) {
        self.count += 1;
    }

    /// Notes the largest packet number in an acknowledgement of the client.
    pub(super) const fn acknowledged(&mut self, largest: u64) {
        if largest >= self.awaited {
            self.count = 0;
            self.tail_count = 0;
            self.awaited = self.next;
        }
    }

    pub(super) const fn is_within_limit(&self) -> bool {
        self.count <= PACKETS_COUNT_MAX
    }
}

/// quinn keeps this many acknowledgements in a row.
const TAIL_COUNT_MAX: usize = 1_000;
/// Three times the packets of the widest window. A record takes about 200 bytes.
const PACKETS_COUNT_MAX: usize = 8_192;

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 100,000 packets, of which each `ack_every`th is a response. `ack` returns the client's
    /// acknowledgement after a packet.
    fn stays_within_limit(ack_every: u64, ack: impl Fn(u64) -> Option<u64>) -> bool {
        let mut unacked = Unacked::default();
        (1..100_000).all(|number| {
            unacked.sent(number, number % ack_every != 0);
            if let Some(largest) = ack(number) {
                unacked.acknowledged(largest);
            }
            unacked.is_within_limit()
        })
    }

    #[test]
    fn a_client_that_acknowledges_late_or_has_nothing_to_acknowledge_goes_on() {
        assert!(stays_within_limit(1, |number| number.checked_sub(3_000)));
        assert!(stays_within_limit(50_000, |_| None));
    }

    #[test]
    fn a_client_that_acknowledges_nothing_or_only_old_or_forgotten_packets_is_refused() {
        assert!(!stays_within_limit(900, |_| None));
        assert!(!stays_within_limit(1, |number| Some(number / 100)));
        assert!(!stays_within_limit(2_000, |number| (number % 2_000 == 0).then(|| number - 1_500)));
    }
}
