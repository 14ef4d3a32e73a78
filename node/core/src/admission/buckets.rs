//! Rate limits: a leaky bucket, a bucket for each key, and buckets in the two levels of tenants.
//!
//! Shape: work is allowed while its bucket is not overfull, and may overfill it. So work of any
//! size passes in the end, and can be counted after it was done.
//! Invariant: in any span of time, no more passes than the rate allows, plus the burst, plus the
//! last piece of work.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;

use super::{RESERVE_PART, SMALL_PART};

/// One rate limit, in any unit.
#[derive(Debug)]
pub(crate) struct LeakyBucket {
    per_s: u64,
    burst: u64,
    /// The free capacity at `leaked_at`, in millionths of a unit.
    free: i128,
    leaked_at: Instant,
}

impl LeakyBucket {
    pub(crate) fn new(per_s: u64, burst: u64) -> Self {
        Self { per_s: per_s.max(1), burst, free: millionths(burst), leaked_at: Instant(0) }
    }

    pub(crate) const fn per_s(&self) -> u64 {
        self.per_s
    }

    /// Changes the limit. What is overfull leaks at the new rate.
    pub(crate) fn set_rate(&mut self, now: Instant, per_s: u64, burst: u64) {
        self.leak(now);
        self.per_s = per_s.max(1);
        self.burst = burst;
    }

    /// Returns the time until work is allowed.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        let free = self.free_at(now);
        let wait_us = if free < 0 { -free / i128::from(self.per_s) + 1 } else { 0 };
        Duration::from_micros(u64::try_from(wait_us).unwrap_or(u64::MAX / 2))
    }

    pub(crate) fn leak(&mut self, now: Instant) {
        // The threads of a node read the clock at different moments.
        self.free = self.free_at(now);
        self.leaked_at = self.leaked_at.max(now);
    }

    /// Counts work as of the last `leak`.
    pub(crate) fn add(&mut self, amount: u64) {
        self.free -= millionths(amount);
    }

    fn free_at(&self, now: Instant) -> i128 {
        let leaked =
            i128::from(now.0.saturating_sub(self.leaked_at.0)).saturating_mul(self.per_s.into());
        self.free.saturating_add(leaked).min(millionths(self.burst))
    }
}

/// A bucket for each key. Work counts as the time that the bucket needs to leak it. Empty buckets
/// are removed.
#[derive(Debug)]
pub struct LeakyBuckets<K> {
    burst: Duration,
    buckets: BTreeMap<K, LeakyBucket>,
    /// The buckets that the last sweep has left.
    kept_count: usize,
}

impl<K: Ord + Clone> LeakyBuckets<K> {
    #[must_use]
    pub const fn new(burst: Duration) -> Self {
        Self { burst, buckets: BTreeMap::new(), kept_count: 0 }
    }

    /// Adds work to the bucket of a key.
    ///
    /// # Errors
    /// `overloaded`, with the time until the bucket has capacity. The work is not counted then.
    pub fn add(&mut self, now: Instant, of: K, work: Duration) -> Result<(), RequestError> {
        self.check(now, of.clone())?;
        self.count(now, of, work);
        Ok(())
    }

    pub(crate) fn check(&self, now: Instant, of: K) -> Result<(), RequestError> {
        let wait = self.buckets.get(&of).map_or(Duration::ZERO, |bucket| bucket.wait(now));
        let retry_after_ms = u32::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX);
        if wait.is_zero() {
            Ok(())
        } else {
            Err(RequestError::Overloaded { resource: Resource::Cpu, retry_after_ms })
        }
    }

    fn count(&mut self, now: Instant, of: K, work: Duration) {
        // Remove the empty buckets whenever their number has doubled.
        if self.buckets.len() > 2 * self.kept_count + 1 {
            self.buckets.retain(|_, bucket| bucket.free_at(now) < millionths(bucket.burst));
            self.kept_count = self.buckets.len();
        }

        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let new = || LeakyBucket::new(nanos(Duration::from_secs(1)), nanos(self.burst));
        let bucket = self.buckets.entry(of).or_insert_with(new);
        bucket.leak(now);
        bucket.add(nanos(work));
    }
}

/// Rate limits for tenants: one bucket for each credential.
///
/// One busy subject could keep that bucket full, and lock the others out. So while it is full, each
/// subject may still use a small part of a reserve. That work is also added to the credential's
/// bucket, so the rate holds for all subjects together.
#[derive(Debug)]
pub(crate) struct TenantBuckets {
    credentials: LeakyBuckets<u64>,
    reserves: LeakyBuckets<u64>,
    subjects: LeakyBuckets<Tenant>,
}

impl TenantBuckets {
    pub(crate) const fn new(burst: Duration) -> Self {
        Self {
            credentials: LeakyBuckets::new(burst),
            reserves: LeakyBuckets::new(burst),
            subjects: LeakyBuckets::new(burst),
        }
    }

    /// Like `LeakyBuckets::add`.
    pub(crate) fn add(
        &mut self,
        now: Instant,
        tenant: Tenant,
        work: Duration,
    ) -> Result<(), RequestError> {
        if let Err(full) = self.credentials.check(now, tenant.credential) {
            // The reserve has a quarter of the rate, and one subject an eighth of that. Multiplying
            // the work has the same effect as dividing the rate.
            let of_reserve = work * RESERVE_PART as u32;
            if tenant.subject == 0 || of_reserve > self.reserves.burst {
                return Err(full);
            }
            let reserved = self.reserves.check(now, tenant.credential);
            let reserved = reserved
                .and_then(|()| self.subjects.add(now, tenant, of_reserve * SMALL_PART as u32));
            reserved
                .map_err(|other| std::cmp::min_by_key(full, other, RequestError::retry_after_ms))?;
            self.reserves.count(now, tenant.credential, of_reserve);
        }
        self.credentials.count(now, tenant.credential, work);
        Ok(())
    }
}

fn millionths(amount: u64) -> i128 {
    i128::from(amount) * 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_buckets_of_idle_keys_are_removed() {
        let mut buckets = LeakyBuckets::new(SECOND);
        assert!((0..1_000).all(|key| buckets.add(Instant(key * 100_000), key, SECOND).is_ok()));
        assert!(buckets.buckets.len() <= 22, "{}", buckets.buckets.len());
    }

    #[test]
    fn a_thousand_subjects_have_the_rate_of_one_credential() {
        let mut buckets = TenantBuckets::new(SECOND);
        let user = |ms: u64| Tenant { subject: 1 + ms % 1_000, ..Tenant::of(1) };
        let count = (0..10_000)
            .filter(|ms| buckets.add(Instant(ms * 1_000), user(*ms), SECOND / 100).is_ok())
            .count();
        assert!((1_090..=1_130).contains(&count), "{count}");
    }

    #[test]
    fn the_batches_of_one_subject_do_not_stop_another() {
        let mut buckets = TenantBuckets::new(SECOND);
        let tenant_of = |subject| Tenant { subject, ..Tenant::of(1) };
        let hog = tenant_of(1);
        let other = tenant_of(2);
        for now in (0..60).map(|second| Instant(second * 1_000_000)) {
            for work in [10 * SECOND, SECOND / 100] {
                while buckets.add(now, hog, work).is_ok() {}
            }
            assert_eq!(buckets.add(now, other, SECOND / 100), Ok(()));
        }
    }
}
