//! Slow members: those that respond to probes, but often late. Failure detection calls them alive.
//!
//! Shape: one bit for each of a member's last eight acks. Invariant: a probe without an ack does
//! not count, so a member is not slow after a crash or a split.

use std::time::Duration;

use shoal_protocol::time::Instant;

/// The recent acks of one member.
#[derive(Debug, Default)]
pub(crate) struct Lateness {
    /// The sequence number and time of the last ping. Its ack counts even after the probe has
    /// failed.
    ping: Option<(u32, Instant)>,
    late_bits: u8,
    pub(crate) is_slow: bool,
}

impl Lateness {
    pub(crate) const fn pinged(&mut self, now: Instant, sequence: u32) {
        self.ping = Some((sequence, now));
    }

    /// Counts an ack. `shortest_trip` stands for the member's distance.
    pub(crate) fn acked(&mut self, now: Instant, sequence: u32, shortest_trip: Option<Duration>) {
        let Some((_, sent)) = self.ping.take_if(|(open, _)| *open == sequence) else { return };
        let is_late =
            now.since(sent) > shortest_trip.unwrap_or(TRIP_MAX).min(TRIP_MAX) + LATE_AFTER;
        self.late_bits = (self.late_bits << 1) | u8::from(is_late);
        // Two thresholds keep the verdict from flapping.
        self.is_slow = self.late_bits.count_ones() >= if self.is_slow { 2 } else { 4 };
    }
}

/// The delay beyond the round trip from which an ack is late. Guess: far more than an iteration of
/// a busy event loop. A smaller value would call busy members slow; a larger one would miss members
/// that delay every request.
const LATE_AFTER: Duration = Duration::from_millis(200);
/// The longest round trip that distance explains: about that between opposite sides of the earth.
const TRIP_MAX: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_slow_while_many_acks_are_late_but_not_for_one_pause_or_its_distance() {
        let is_slow = |shortest_ms, trips_ms: &[u64]| {
            let mut lateness = Lateness::default();
            for (sequence, ms) in (0..).zip(trips_ms) {
                lateness.pinged(Instant(0), sequence);
                let shortest = Some(Duration::from_millis(shortest_ms));
                lateness.acked(Instant(0) + Duration::from_millis(*ms), sequence, shortest);
            }
            lateness.is_slow
        };
        assert!(is_slow(1, &[900, 1, 400, 3_000, 1, 600, 1, 1, 1]));
        assert!(!is_slow(1, &[900, 900, 900, 900, 1, 1, 1, 1, 1, 1, 1]));
        assert!(!is_slow(1, &[1, 9_000, 1]) && !is_slow(280, &[300; 8]));
    }
}
