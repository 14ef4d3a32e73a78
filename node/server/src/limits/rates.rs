//! Rate limiting: limits how many operations each principal can send to this node.
//!
//! Shape: there is a leaky bucket (GCRA) for each principal's name, so a new token of the same name continues
//! with the old bucket. Each item of a batch counts as an operation, and so do a hello, a new session and a request
//! for the metrics or for `/v1/collections`. Operators have no limit, because they must be able to repair a cluster
//! under load. The audit log names a principal that is refused, once a minute.
//! Units: operations, milliseconds.
//! Invariants: a request is refused before any work is done for it. Buckets of idle principals are removed.

use std::cell::Cell;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use governor::clock::Clock;
use governor::middleware::NoOpMiddleware;
use governor::state::keyed::HashMapStateStore;
use governor::{Quota, RateLimiter};
use shoal_core::node::Principal;
use shoal_protocol::client::{ClientRequest, KeyspaceRequest};
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Instant;
use tracing::warn;

/// Limits the operations of each token, or of each user of a backend, on one node. Operators have no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimits {
    /// Operations per second on average. Further ones fail with `rate_limited`.
    pub operations_per_s: usize,
    /// Most operations at once, if this is more than the operations of a second.
    pub burst: usize,
}

impl Default for RateLimits {
    /// More than a node can do, so by default no client is throttled. A whole batch can arrive at once, whatever
    /// the rate.
    fn default() -> Self {
        Self { operations_per_s: 1_000_000, burst: 1_000 }
    }
}

/// The buckets of all principals.
#[derive(Debug)]
pub(crate) struct Rates {
    buckets: Mutex<Buckets>,
    /// Most operations that a full bucket allows at once.
    burst: u32,
}

#[derive(Debug)]
struct Buckets {
    limiter: Limiter<String, HashMapStateStore<String>>,
    /// Limits the lines in the log.
    lines: Limiter<String, HashMapStateStore<String>>,
    /// When there are this many buckets, those of idle principals are removed.
    sweep_at: usize,
}

impl Rates {
    pub(crate) fn new(limits: RateLimits) -> Self {
        let per_s = count(limits.operations_per_s);
        let burst = per_s.max(count(limits.burst));
        let quota = Quota::per_second(per_s).allow_burst(burst);
        let limiter = RateLimiter::hashmap_with_clock(quota, ManualClock::default());
        let lines = RateLimiter::hashmap_with_clock(Quota::per_minute(NonZeroU32::MIN), ManualClock::default());
        Self { buckets: Mutex::new(Buckets { limiter, lines, sweep_at: BUCKETS_COUNT_MIN }), burst: burst.get() }
    }

    /// Counts a client's request, if the limit allows it now.
    ///
    /// # Errors
    /// `RateLimited` if the client must wait; `Limit` if the batch has more items than can ever arrive at
    /// once.
    pub(crate) fn admit(
        &self,
        now: Instant,
        principal: &Principal,
        request: &ClientRequest,
    ) -> Result<(), RequestError> {
        operations(request).map_or(Ok(()), |count| self.take(now, principal, count))
    }

    /// Counts an action that is not a client request, such as a hello.
    ///
    /// # Errors
    /// `RateLimited` if the client must wait.
    pub(crate) fn admit_one(&self, now: Instant, principal: &Principal) -> Result<(), RequestError> {
        self.take(now, principal, NonZeroU32::MIN)
    }

    fn take(&self, now: Instant, principal: &Principal, count: NonZeroU32) -> Result<(), RequestError> {
        let Some(credential) = principal.credential else { return Ok(()) };
        let Buckets { limiter, lines, sweep_at } = &mut *self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        limiter.clock().set(now);
        lines.clock().set(now);
        if limiter.len() >= *sweep_at {
            limiter.retain_recent();
            lines.retain_recent();
            *sweep_at = (2 * limiter.len()).max(BUCKETS_COUNT_MIN);
        }
        let actual = count.get().into();
        let max = self.burst.into();
        let too_large = |_| RequestError::Limit { limit: "batch".into(), actual, max };
        limiter.check_key_n(&principal.name, count).map_err(too_large)?.map_err(|not_until| {
            if lines.check_key(&principal.name).is_ok() {
                warn!(target: "audit", by = principal.name, %credential, "rate limited");
            }
            let wait = not_until.wait_time_from(limiter.clock().now());
            let retry_after_ms = u32::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX).max(1);
            RequestError::RateLimited { retry_after_ms }
        })
    }
}

/// Returns how many operations a request counts as; `None` if it does not count.
fn operations(request: &ClientRequest) -> Option<NonZeroU32> {
    if let ClientRequest::Batch(items) = request {
        Some(count(items.len()))
    } else if matches!(request, ClientRequest::Keyspace(KeyspaceRequest::Show { .. })) {
        // Each operation over HTTP begins with this request, which is served from memory.
        None
    } else {
        Some(NonZeroU32::MIN)
    }
}

fn count(count: usize) -> NonZeroU32 {
    u32::try_from(count).map_or(NonZeroU32::MAX, |count| NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN))
}

/// A rate limiter that uses the event loop's time.
pub(crate) type Limiter<K, S> = RateLimiter<K, S, ManualClock, NoOpMiddleware<Duration>>;

/// A clock that shows the time which the event loop has read last.
#[derive(Debug, Default)]
pub(crate) struct ManualClock(Cell<Duration>);

impl ManualClock {
    pub(crate) fn set(&self, now: Instant) {
        self.0.set(now.since(Instant(0)));
    }
}

impl Clock for ManualClock {
    type Instant = Duration;

    fn now(&self) -> Duration {
        self.0.get()
    }
}

/// With fewer buckets than this, none are removed. They take some hundred kilobytes.
const BUCKETS_COUNT_MIN: usize = 1_024;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::access::Rights;
    use shoal_protocol::address::Place;
    use shoal_protocol::client::{BatchItem, ClusterRequest, Get};
    use shoal_protocol::id::{CredentialId, KeyspaceId};

    use super::*;

    fn named(name: &str) -> Principal {
        let credential = Some(CredentialId(1));
        Principal { name: name.into(), rights: Rights::ALL, credential, ..Principal::operator() }
    }

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000)
    }

    #[test]
    fn each_name_has_its_own_bucket_and_is_told_when_it_has_capacity_again() {
        let rates = Rates::new(RateLimits { operations_per_s: 10, burst: 20 });
        let [ada, bob] = ["user ada", "user bob"].map(named);
        for _ in 0..20 {
            assert_eq!(rates.admit(at(5), &ada, &ClientRequest::Cluster(ClusterRequest::Status)), Ok(()));
        }
        let refused = RequestError::RateLimited { retry_after_ms: 100 };
        assert_eq!(rates.admit(at(5), &ada, &ClientRequest::Cluster(ClusterRequest::Status)), Err(refused));
        assert_eq!(rates.admit(at(5), &bob, &ClientRequest::Cluster(ClusterRequest::Status)), Ok(()));
        assert_eq!(rates.admit(at(5), &Principal::operator(), &ClientRequest::Cluster(ClusterRequest::Status)), Ok(()));
        assert!(rates.admit_one(at(5), &ada).is_err() && rates.admit_one(at(5), &bob).is_ok());
        assert_eq!(rates.admit(at(105), &ada, &ClientRequest::Cluster(ClusterRequest::Status)), Ok(()));
        assert!(rates.admit(at(105), &ada, &ClientRequest::Cluster(ClusterRequest::Status)).is_err());
    }

    #[test]
    fn a_batch_counts_as_its_items_and_one_that_never_fits_is_told_so() {
        let rates = Rates::new(RateLimits { operations_per_s: 10, burst: 20 });
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
        let item = BatchItem::Get(Get { place, r: None, min_ctx: None });
        let batch = |count| ClientRequest::Batch(vec![item.clone(); count]);
        let ada = named("user ada");
        assert_eq!(rates.admit(at(0), &ada, &batch(15)), Ok(()));
        assert_eq!(rates.admit(at(0), &ada, &batch(15)), Err(RequestError::RateLimited { retry_after_ms: 1_000 }));
        let never = RequestError::Limit { limit: "batch".into(), actual: 21, max: 20 };
        assert_eq!(rates.admit(at(60_000), &ada, &batch(21)), Err(never));
    }

    #[test]
    fn the_log_names_each_limited_principal_once_a_minute() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish();
        let rates = Rates::new(RateLimits { operations_per_s: 10, burst: 10 });
        // With a single subscriber in the process, another test's thread could disable the event for all threads.
        let _second = tracing::Dispatch::new(tracing_subscriber::fmt().with_env_filter("off").finish());
        tracing::subscriber::with_default(log, || {
            for (name, pause_ms) in [("user ada", 10), ("user bob", 50), ("user eve", 100)] {
                let principal = named(name);
                (0..90_000).step_by(pause_ms).for_each(|ms| drop(rates.admit_one(at(ms), &principal)));
            }
        });
        let lines = std::fs::read_to_string(file).unwrap();
        assert_eq!(["ada", "bob", "eve"].map(|name| lines.matches(name).count()), [2, 2, 0], "{lines}");
    }

    #[test]
    fn names_that_have_been_quiet_are_forgotten() {
        let rates = Rates::new(RateLimits { operations_per_s: 10, burst: 10 });
        for number in 0..10 * BUCKETS_COUNT_MIN as u64 {
            assert_eq!(
                rates.admit(
                    at(10 * number),
                    &named(&number.to_string()),
                    &ClientRequest::Cluster(ClusterRequest::Status)
                ),
                Ok(())
            );
        }
        let count = rates.buckets.lock().unwrap().limiter.len();
        assert!(count <= BUCKETS_COUNT_MIN, "{count}");
    }
}
