//! A leaky bucket for each tenant, which limits the rate of one kind of work.
//!
//! Units: work counts as the time that the bucket needs to leak it.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;

#[derive(Debug)]
pub(crate) struct LeakyBuckets {
    /// The work that a bucket holds. The last piece of work may exceed it.
    burst: Duration,
    /// When each bucket is empty again. Requests of nodes that name no tenant share one.
    empty_at: BTreeMap<Option<Tenant>, Instant>,
}

impl LeakyBuckets {
    pub(crate) const fn new(burst: Duration) -> Self {
        Self { burst, empty_at: BTreeMap::new() }
    }

    /// Checks that a tenant's bucket has capacity.
    ///
    /// # Errors
    /// `overloaded`, with the time until it has.
    pub(crate) fn check(&self, now: Instant, of: Option<Tenant>) -> Result<(), RequestError> {
        let Some(empty_at) = self.empty_at.get(&of).filter(|at| **at > now + self.burst) else { return Ok(()) };
        let retry_after_ms = u32::try_from(empty_at.since(now + self.burst).as_millis()).unwrap_or(u32::MAX);
        Err(RequestError::Overloaded { resource: Resource::Cpu, retry_after_ms })
    }

    /// Adds work to a tenant's bucket.
    ///
    /// # Errors
    /// As for `check`. The work is not counted then.
    pub(crate) fn add(&mut self, now: Instant, of: Option<Tenant>, work: Duration) -> Result<(), RequestError> {
        self.check(now, of)?;
        if !self.empty_at.contains_key(&of) {
            self.empty_at.retain(|_, at| *at > now);
        }
        let empty_at = self.empty_at.entry(of).or_insert(now);
        *empty_at = now.max(*empty_at) + work;
        Ok(())
    }
}
