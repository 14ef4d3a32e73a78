//! Limits how many objects are on their way to a peer, so that deliveries do not slow it down.
//!
//! Shape: a window of objects. After each window of responses, the delay of the last one is judged:
//! if it is more than twice the shortest delay of late, the window is halved; otherwise it grows by
//! one. So deliveries give way to clients, whose requests wait in the same queues.
//! Source: LEDBAT (RFC 6817). LEDBAT allows a fixed addition to the shortest delay. Here it is a
//! multiple, because syncs vary more than network routes.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    window: usize,
    /// Responses since the window was last judged.
    responses_count: usize,
    /// The shortest delay in the current span of responses, and in the one before.
    shortest_delays: [Duration; 2],
    /// Responses in the current span.
    span_count: usize,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            window: WINDOW_BEGIN,
            responses_count: 0,
            shortest_delays: [Duration::MAX; 2],
            span_count: 0,
        }
    }
}

impl Pace {
    /// Returns how many objects may be unconfirmed at a time.
    pub(crate) const fn window(&self) -> usize {
        self.window
    }

    /// Handles the acknowledgement of an object that was sent `delay` ago.
    pub(crate) fn on_response(&mut self, delay: Duration) {
        // Track the shortest recent delay: that of a peer whose queues are empty.
        self.span_count += 1;
        if self.span_count > SPAN_RESPONSES {
            self.shortest_delays = [Duration::MAX, self.shortest_delays[0]];
            self.span_count = 1;
        }
        self.shortest_delays[0] = self.shortest_delays[0].min(delay);

        // A change of the window shows only after a whole window of responses.
        self.responses_count += 1;
        if self.responses_count < self.window {
            return;
        }
        self.responses_count = 0;

        let base_delay = self.shortest_delays[0].min(self.shortest_delays[1]);
        if delay > base_delay.max(DELAY_MIN) * 2 {
            self.window = (self.window / 2).max(1);
        } else {
            // A distant peer needs a larger window for the same throughput.
            let windows_count = 1 + base_delay.div_duration_f32(TRIP_PER_WINDOW) as usize;
            self.window = (self.window + 1).min(WINDOW_MAX * windows_count.min(WINDOWS_MAX));
        }
    }
}

/// The window of a peer that has not responded yet.
const WINDOW_BEGIN: usize = 8;
/// The largest window of a near peer: enough for it to sync many objects together.
const WINDOW_MAX: usize = 64;
/// Each such time in the shortest delay allows another `WINDOW_MAX`. The replicas of a consistent
/// keyspace can be far apart.
const TRIP_PER_WINDOW: Duration = Duration::from_millis(50);
/// The largest multiple of `WINDOW_MAX`. It lets a whole page be in flight.
const WINDOWS_MAX: usize = 4;
/// Responses in a span. The shortest delay is dropped after one or two spans, because a disk may
/// become slower for good.
const SPAN_RESPONSES: usize = 2_000;
/// Shorter delays count as this long: they consist of a round trip and an iteration of the event
/// loop. Guess: with a smaller value, mere jitter on a fast link would halve the window; with a
/// larger one, longer queues would go unnoticed.
const DELAY_MIN: Duration = Duration::from_micros(500);

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds `count` responses of a peer that takes `each` for every object, one after the other,
    /// and `load` for the requests of clients.
    fn run(pace: &mut Pace, each: Duration, load: Duration, count: usize) {
        for _ in 0..count {
            pace.on_response(load + each * u32::try_from(pace.window()).unwrap());
        }
    }

    #[test]
    fn the_window_shrinks_while_clients_slow_the_peer_down_and_grows_again_afterwards() {
        let ms = Duration::from_millis(1);
        let quick = Duration::from_micros(1);
        let mut pace = Pace::default();
        run(&mut pace, quick, 2 * ms, 4_000);
        assert_eq!(pace.window(), WINDOW_MAX);
        // Clients load the peer, so every response takes longer.
        run(&mut pace, quick, 20 * ms, 200);
        assert_eq!(pace.window(), 1);
        run(&mut pace, quick, 2 * ms, 4_000);
        assert_eq!(pace.window(), WINDOW_MAX);
        // A peer that is busy with a few objects gets a small window.
        run(&mut pace, ms, ms, 4_000);
        assert!((1..=8).contains(&pace.window()), "{}", pace.window());
    }

    #[test]
    fn a_far_peer_gets_a_larger_window() {
        let mut pace = Pace::default();
        run(&mut pace, Duration::ZERO, Duration::from_millis(220), 40_000);
        assert_eq!(pace.window(), WINDOWS_MAX * WINDOW_MAX);
    }

    #[test]
    fn a_peer_that_became_slower_for_good_gets_a_large_window_again() {
        let mut pace = Pace::default();
        run(&mut pace, Duration::ZERO, Duration::from_millis(1), 100);
        run(&mut pace, Duration::ZERO, Duration::from_millis(10), 3 * SPAN_RESPONSES);
        assert_eq!(pace.window(), WINDOW_MAX);
    }
}
