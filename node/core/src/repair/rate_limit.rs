//! A rate limit, in bytes and in objects per second. Repair has one, and handoff has one.
//!
//! Shape: two levels, which rise with time, up to the amount of one second. What was moved is subtracted
//! afterwards, because its size is not known earlier. While a level is below zero, nothing more may be requested.
//! Units: bytes, objects, µs.
//! Invariant: in any time span, no more is moved than the rates allow for it, plus the amount of one second, plus the
//! responses that were in flight when a level fell below zero.

use std::time::Duration;

use shoal_protocol::time::Instant;

/// An amount of data that was sent or received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// Bytes of objects, keys and hashes.
    pub bytes: u64,
    pub objects: u64,
}

impl Moved {
    pub(super) fn add(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.objects += other.objects;
    }
}

#[derive(Debug)]
pub(super) struct RateLimit {
    /// Bytes and objects per second.
    rates: [u64; 2],
    /// How much may be moved now, in millionths of a byte and of an object.
    levels: [i128; 2],
    filled_at: Instant,
}

impl RateLimit {
    pub(super) fn new(bytes_per_s: u64, objects_per_s: u64) -> Self {
        let rates = [bytes_per_s.max(1), objects_per_s.max(1)];
        Self { rates, levels: rates.map(full), filled_at: Instant(0) }
    }

    pub(super) const fn rate(&self) -> Moved {
        Moved { bytes: self.rates[0], objects: self.rates[1] }
    }

    /// Changes the rates. A level below zero rises at the new rate.
    pub(super) fn set_rate(&mut self, now: Instant, rate: Moved) {
        self.ready_at(now);
        self.rates = [rate.bytes.max(1), rate.objects.max(1)];
    }

    /// Returns when something may be requested; `now` if that is possible at once.
    pub(super) fn ready_at(&mut self, now: Instant) -> Instant {
        let passed = i128::try_from(now.since(self.filled_at).as_micros()).unwrap_or(i128::MAX / (1 << 64));
        self.filled_at = now;
        let mut wait_us = 0;
        for (level, rate) in self.levels.iter_mut().zip(self.rates) {
            *level = (*level + passed * i128::from(rate)).min(full(rate));
            if *level < 0 {
                wait_us = wait_us.max(-*level / i128::from(rate) + 1);
            }
        }
        now + Duration::from_micros(u64::try_from(wait_us).unwrap_or(u64::MAX / 2))
    }

    pub(super) fn spend(&mut self, moved: Moved) {
        for (level, spent) in self.levels.iter_mut().zip([moved.bytes, moved.objects]) {
            *level -= i128::from(spent) * MILLION;
        }
    }
}

fn full(rate: u64) -> i128 {
    i128::from(rate) * MILLION
}

const MILLION: i128 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_moved_than_the_rate_allows_and_no_wait_is_longer_than_needed() {
        let mut budget = RateLimit::new(1_000, u64::MAX);
        let mut now = Instant(5_000_000);
        let mut taken = 0;
        while now < Instant(15_000_000) {
            let ready_at = budget.ready_at(now);
            if ready_at == now {
                budget.spend(Moved { bytes: 300, objects: 1 });
                taken += 300;
            } else {
                assert!(budget.ready_at(Instant(ready_at.0 - 2)) > Instant(ready_at.0 - 2));
                now = ready_at;
            }
        }
        assert!((10_000..=11_600).contains(&taken), "{taken} bytes in ten seconds");
    }

    #[test]
    fn a_spent_budget_refills_with_time_up_to_the_amount_of_one_second() {
        let mut budget = RateLimit::new(1_000, 10);
        let now = Instant(50_000_000);
        assert_eq!(budget.ready_at(now), now);
        budget.spend(Moved { bytes: 3_000, objects: 1 });
        let ready = budget.ready_at(now);
        assert_eq!(ready.since(now), Duration::from_micros(2_000_001));
        assert_eq!(budget.ready_at(ready), ready);
        budget.spend(Moved { bytes: 0, objects: 30 });
        assert!(budget.ready_at(ready) > ready + Duration::from_millis(1_900));
        let later = ready + Duration::from_secs(1_000);
        assert_eq!(budget.ready_at(later), later);
        budget.spend(Moved { bytes: 1_001, objects: 0 });
        assert!(budget.ready_at(later) > later);
    }
}
