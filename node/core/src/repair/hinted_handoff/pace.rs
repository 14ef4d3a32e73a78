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
    least: [Duration; 2],
    span_count: usize,
}

impl Default for Pace {
    fn default() -> Self {
        Self { window: WINDOW_BEGIN, responses_count: 0, least: [Duration::MAX; 2], span_count: 0 }
    }
}

impl Pace {
    /// Returns how many objects may be unconfirmed at a time.
    pub(crate) const fn window(&self) -> usize {
        self.window
    }

    /// Handles the confirmation of an object that was sent `after` ago.
    pub(crate) fn on_response(&mut self, after: Duration) {
        self.span_count += 1;
        if self.span_count > SPAN {
            self.least = [Duration::MAX, self.least[0]];
            self.span_count = 1;
        }
        self.least[0] = self.least[0].min(after);
        self.responses_count += 1;
        if self.responses_count < self.window {
            return;
        }
        let least = self.least[0].min(self.least[1]);
        let is_slow = after > least.max(DELAY_MIN) * 2;
        let window_max =
            WINDOW_MAX * (1 + least.div_duration_f32(TRIP_PER_WINDOW) as usize).min(WINDOWS_MAX);
        self.window =
            if is_slow { (self.window / 2).max(1) } else { (self.window + 1).min(window_max) };
        self.responses_count = 0;
    }
}

/// The window of a peer that has not responded yet.
const WINDOW_BEGIN: usize = 8;
/// Enough for the receiver to sync many objects together.
const WINDOW_MAX: usize = 64;
/// Each such time in the shortest delay allows another `WINDOW_MAX`. The replicas of a consistent
/// keyspace can be far apart.
const TRIP_PER_WINDOW: Duration = Duration::from_millis(50);
/// So many windows hold a whole page.
const WINDOWS_MAX: usize = 4;
/// Responses in a span. The shortest delay is dropped after one or two spans, because a disk may
/// become slower for good.
const SPAN: usize = 2_000;
/// Shorter delays count as this long: they consist of a round trip and an iteration of the event
/// loop. Guess.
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
        run(&mut pace, Duration::ZERO, Duration::from_millis(10), 3 * SPAN);
        assert_eq!(pace.window(), WINDOW_MAX);
    }
}
