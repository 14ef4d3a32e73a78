//! Recognizes repeated packets by their numbers.
//!
//! Source: RFC 9000 §12.3; `Dedup` of quinn-proto 0.11.19.
//! Invariant: quinn takes each packet that is new here for a new one, too.

/// The latest packet numbers of one connection.
#[derive(Debug, Default)]
pub(super) struct PacketNumbers {
    highest: u64,
    /// Bit `n` is set if the packet `highest - n` has arrived.
    arrived: u128,
}

impl PacketNumbers {
    /// Notes a packet. Returns false if it has arrived before, or is too old to tell.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        let shifted = |bits: u128, by: u64| {
            u32::try_from(by).ok().and_then(|by| bits.checked_shl(by)).unwrap_or(0)
        };
        self.arrived = shifted(self.arrived, number.saturating_sub(self.highest));
        self.highest = self.highest.max(number);

        let bit = shifted(1, self.highest - number);
        let is_new = bit & !self.arrived != 0;
        self.arrived |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_new_once_unless_it_is_very_late() {
        let mut numbers = PacketNumbers::default();
        assert_eq!(
            [0, 0, 5, 3, 3, 5, 0].map(|number| numbers.insert(number)),
            [true, false, true, true, false, false, false]
        );
        assert_eq!(
            [131, 4, 4, 2, 5].map(|number| numbers.insert(number)),
            [true, true, false, false, false]
        );
        assert_eq!(
            [1 << 40, 130, (1 << 40) - 1].map(|number| numbers.insert(number)),
            [true, false, true]
        );
    }
}
