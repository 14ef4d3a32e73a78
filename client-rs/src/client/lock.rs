//! Locks: a key of a consistent keyspace that one holder has under a lease, which the client renews in the background.
//!
//! Source: docs/consistent.md#locks; Kleppmann (2016), "How to do distributed locking", for fencing tokens.
//! Invariant: the holder counts its lease from before it asked for it, so the lease ends here before it ends at any node. The
//! clocks need not agree, but must run equally fast within a hundredth.

use std::time::Duration;

use futures_util::StreamExt;
use serde::Serialize;
use shoal_protocol::conditional::{Change, Unmet, Version};
use shoal_protocol::object::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::watch::is_passing;
use super::{Versioned, WatchFrom};
use crate::error::Error;
use crate::value;

/// A lock, with the settings of its leases. To elect one of several processes, let each `acquire` it with its address as `holder`.
#[derive(Clone, Debug)]
pub struct Lock {
    key: Versioned,
    holder: Value,
    length: Duration,
}

/// A lock that this client has acquired. Dropping it releases the lock in the background.
///
/// A process can stand still between a check of its lease and its next write. So pass `fence` with everything that the lock
/// protects, for example with `Versioned::fenced`.
#[derive(Debug)]
pub struct Lease {
    key: Versioned,
    fence: Version,
    /// The end of the lease, as far as this client can be sure.
    until: watch::Receiver<Instant>,
    /// `None` once the lease was released.
    renewal: Option<JoinHandle<()>>,
}

impl Lock {
    pub(super) fn new(key: Versioned) -> Self {
        Self { key, holder: Value::json("null"), length: LENGTH_DEFAULT }
    }

    /// Sets the length of the lease: 0.1 s to 24 h, by default 10 s. If the holder dies, the lock is free after this time.
    #[must_use]
    pub fn hold_for(self, length: Duration) -> Self {
        Self { length, ..self }
    }

    /// Sets the value that readers of the key see while the lock is held.
    ///
    /// # Errors
    /// `value` if it cannot be encoded as JSON.
    pub fn holder<T: Serialize + ?Sized>(self, holder: &T) -> Result<Self, Error> {
        Ok(Self { holder: value::json(holder)?, ..self })
    }

    /// Acquires the lock if it is free.
    ///
    /// # Errors
    /// `held`, or `exists` if the key has a value without a lease. After `unknown` the lock may stay taken for one lease.
    pub async fn try_acquire(&self) -> Result<Lease, Error> {
        let lease_ms = u32::try_from(self.length.as_millis()).unwrap_or(u32::MAX);
        let length = Duration::from_millis(lease_ms.into());
        let mut requested_at = Instant::now();
        let fence = self.key.apply(Change::Acquire { value: self.holder.clone(), lease_ms }).await?.version;

        // A slow response has used up much of the lease.
        if requested_at.elapsed() > length / 2 {
            requested_at = Instant::now();
            self.key.apply(Change::Renew { fence }).await?;
        }

        let (sender, until) = watch::channel(requested_at + length);
        let renewal = tokio::spawn(renew(self.key.clone(), fence, length, sender));
        Ok(Lease { key: self.key.clone(), fence, until, renewal: Some(renewal) })
    }

    /// Waits until the lock is free, and acquires it. It also waits while the cluster is unavailable; limit that with a timeout.
    /// Those that wait get the lock in no particular order.
    ///
    /// # Errors
    /// `exists` if the key has a value without a lease, or an error that no retry solves.
    pub async fn acquire(&self) -> Result<Lease, Error> {
        loop {
            match self.try_acquire().await {
                Err(Error::Unmet(Unmet::Held { .. } | Unmet::NotHeld)) => self.until_free().await?,
                Err(error) if may_pass(&error) => sleep(AGAIN_AFTER).await,
                acquired => return acquired,
            }
        }
    }

    /// Waits until a read finds no lease. A watch reports a release at once, and reads end a lease that is not renewed.
    async fn until_free(&self) -> Result<(), Error> {
        let mut changes = self.key.key().watch(WatchFrom::Now).await.ok();
        loop {
            let lease = match self.key.read().await {
                Ok(current) => current.lease(),
                Err(error) if may_pass(&error) => None,
                Err(error) => return Err(error),
            };
            let Some(lease) = lease else { return Ok(()) };

            let pause = Duration::from_millis((lease.lease_ms / 10).into()).min(LOOK_EVERY_MAX);
            match &mut changes {
                Some(stream) => {
                    if let Ok(None) = timeout(pause, stream.next()).await {
                        changes = None;
                    }
                }
                None => sleep(pause).await,
            }
        }
    }
}

impl Lease {
    /// Returns the fencing token. It is greater than that of every earlier holder of this lock.
    #[must_use]
    pub const fn fence(&self) -> Version {
        self.fence
    }

    /// Returns whether this client can still be sure that it holds the lock.
    #[must_use]
    pub fn is_held(&self) -> bool {
        Instant::now() < *self.until.borrow()
    }

    /// Waits until this client cannot be sure any more that it holds the lock. The holder must then stop working.
    pub async fn lost(&self) {
        let mut until = self.until.clone();
        loop {
            let end = *until.borrow_and_update();
            if end <= Instant::now() {
                return;
            }
            if let Ok(Err(_)) = timeout_at(end, until.changed()).await {
                return sleep_until(end).await;
            }
        }
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// `not_held` if the lease had ended. After other errors the lock is free when the lease ends.
    pub async fn release(mut self) -> Result<(), Error> {
        self.renewal.take().iter().for_each(JoinHandle::abort);
        self.key.apply(Change::Release { fence: self.fence }).await.map(drop)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(renewal) = self.renewal.take() else { return };
        renewal.abort();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let (key, fence) = (self.key.clone(), self.fence);
            runtime.spawn(async move { key.apply(Change::Release { fence }).await });
        }
    }
}

/// Renews a lease whenever a third of it has passed, until it is lost.
async fn renew(key: Versioned, fence: Version, length: Duration, until: watch::Sender<Instant>) {
    loop {
        let end = *until.borrow();
        sleep_until(end - length * 2 / 3).await;
        let requested_at = Instant::now();
        if requested_at >= end {
            return;
        }

        let renewed = timeout_at(end, key.apply(Change::Renew { fence })).await;
        match renewed {
            Ok(Ok(_)) if Instant::now() < end => until.send_modify(|until| *until = requested_at + length),
            Ok(Err(error)) if may_pass(&error) => sleep(AGAIN_AFTER).await,
            Ok(_) | Err(_) => return until.send_modify(|until| *until = requested_at),
        }
    }
}

fn may_pass(error: &Error) -> bool {
    is_passing(error) || matches!(error, Error::Unknown { .. })
}

/// Guess: longer than the usual pauses of processes and networks.
const LENGTH_DEFAULT: Duration = Duration::from_secs(10);
/// Pause after an error that may pass.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Longest pause between two reads of a lock that is held.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(1);
