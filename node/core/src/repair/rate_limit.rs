//! A rate limit, in bytes and in objects per second. Repair has one, and handoff has one.
//!
//! Shape: two leaky buckets, each with a burst of one second. What was moved is added afterwards,
//! because its size is not known earlier.

use shoal_protocol::time::Instant;

use crate::admission::LeakyBucket;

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
    bytes: LeakyBucket,
    objects: LeakyBucket,
}

impl RateLimit {
    pub(super) fn new(bytes_per_s: u64, objects_per_s: u64) -> Self {
        let bytes = LeakyBucket::new(bytes_per_s, bytes_per_s);
        let objects = LeakyBucket::new(objects_per_s, objects_per_s);
        Self { bytes, objects }
    }

    pub(super) const fn rate(&self) -> Moved {
        Moved { bytes: self.bytes.per_s(), objects: self.objects.per_s() }
    }

    pub(super) fn set_rate(&mut self, now: Instant, rate: Moved) {
        self.bytes.set_rate(now, rate.bytes, rate.bytes);
        self.objects.set_rate(now, rate.objects, rate.objects);
    }

    /// Returns when something may be requested; `now` if that is possible at once.
    pub(super) fn ready_at(&mut self, now: Instant) -> Instant {
        self.bytes.leak(now);
        self.objects.leak(now);
        now + self.bytes.wait(now).max(self.objects.wait(now))
    }

    pub(super) fn spend(&mut self, moved: Moved) {
        self.bytes.add(moved.bytes);
        self.objects.add(moved.objects);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
