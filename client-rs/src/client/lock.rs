//! Locks: a key of a consistent keyspace that one holder has under a lease, which the client renews
//! in the background.
//!
//! Source: docs/guides/consistent.md#locks; Kleppmann (2016), "How to do distributed locking", for
//! fencing tokens.
//! Invariant: the holder counts its lease from before it asked for it, so the lease ends here
//! before it ends at any node. The clocks need not agree, but must run equally fast within a
//! hundredth.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use serde::Serialize;
use shoal_protocol::conditional::{Change, Unmet, Version};
use shoal_protocol::object::Value;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::Instrument;

use super::{Versioned, WatchFrom};
use crate::error::Error;
use crate::value;

/// A lock, with the settings of its leases. To elect one of several processes, let each `acquire`
/// it with its address as `holder`.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let shop = client.keyspace("core").await?.collection("shop")?;
/// let lock = shop.lock("report")?;
/// let lease = lock.acquire().await?;
/// assert_eq!(lock.try_acquire().await.unwrap_err().code(), "held");
/// lease.release().await?;
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Lock {
    key: Versioned,
    holder: Value,
    length: Duration,
}

/// A lock that this client has acquired. Dropping it releases the lock in the background, as long
/// as the runtime runs. So call `release` before the program ends.
///
/// A process can be paused between a check of its lease and its next write. So pass `fence` with
/// everything that the lock protects, for example with [`Versioned::fenced`].
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let shop = client.keyspace("core").await?.collection("shop")?;
/// let lease = shop.lock("report")?.acquire().await?;
/// shop.versioned("today")?.fenced(lease.fence()).put("all is well").await?;
/// lease.release().await?;
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Lease {
    key: Versioned,
    fence: Version,
    /// The end of the lease, as far as this client can be sure.
    until: watch::Receiver<Instant>,
    renewal: Option<JoinHandle<()>>,
    is_released: bool,
}

impl Lock {
    pub(super) fn new(key: Versioned) -> Self {
        Self { key, holder: Value::json("null"), length: LENGTH_DEFAULT }
    }

    /// Sets the length of the lease: 0.1 s to 24 h, by default 10 s. If the holder dies, the lock
    /// is free after this time.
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

    /// Acquires the lock if it is free. If the future is dropped, a lock that its request still
    /// gets is released.
    ///
    /// # Errors
    /// `held`, or `exists` if the key has a value without a lease. After `unknown` the lock may
    /// stay taken for one lease.
    pub async fn try_acquire(&self) -> Result<Lease, Error> {
        detached(self.clone().request()).await
    }

    async fn request(self) -> Result<Lease, Error> {
        let lease_ms = u32::try_from(self.length.as_millis()).unwrap_or(u32::MAX);
        let length = Duration::from_millis(lease_ms.into());
        // The lease counts from before the request, because a node may start it at any later
        // moment.
        let mut requested_at = Instant::now();
        let acquire = Change::Acquire { value: self.holder.clone(), lease_ms };
        let (key, done) = self.key.apply_and_pin(acquire).await?;
        let fence = done.version;
        let (sender, until) = watch::channel(requested_at + length);
        let mut lease = Lease { key: key.clone(), fence, until, renewal: None, is_released: false };

        // A slow response has used up much of the lease.
        if requested_at.elapsed() > length / 2 {
            requested_at = Instant::now();
            key.deadline(length.min(RENEWAL_TIMEOUT_MAX)).apply(Change::Renew { fence }).await?;
            sender.send_replace(requested_at + length);
        }

        lease.renewal = Some(tokio::spawn(renew(key, fence, length, sender)));
        Ok(lease)
    }

    /// Waits until the lock is free, and acquires it. It also waits while the cluster is
    /// unavailable; limit that with a timeout. Those that wait get the lock in no particular order.
    /// The future can be dropped like that of `try_acquire`.
    ///
    /// # Errors
    /// `exists` if the key has a value without a lease, or an error that no retry solves.
    pub async fn acquire(&self) -> Result<Lease, Error> {
        self.acquire_until(pending()).await
    }

    /// Does the same as [`acquire`](Self::acquire), but stops waiting when `stop` completes. A
    /// request that is in flight is finished first, and can still get the lock. So a program that
    /// is about to end can release it.
    ///
    /// # Errors
    /// As for [`acquire`](Self::acquire). After `stop`, the error of the last attempt, such as
    /// `held`.
    pub async fn acquire_until(&self, stop: impl Future<Output = ()>) -> Result<Lease, Error> {
        let mut stop = pin!(stop);
        loop {
            let (error, is_held) = match self.try_acquire().await {
                Err(error @ Error::Unmet(Unmet::Held { .. } | Unmet::NotHeld)) => (error, true),
                Err(error) if may_pass(&error) => (error, false),
                acquired => return acquired,
            };
            tokio::select! {
                biased;
                () = &mut stop => return Err(error),
                freed = self.until_free(), if is_held => freed?,
                () = sleep(AGAIN_AFTER), if !is_held => {}
            }
        }
    }

    /// Waits until a read finds no lease. A watch reports a release at once, and reads cover a
    /// watch that fails.
    async fn until_free(&self) -> Result<(), Error> {
        let mut changes = self.key.key().watch(WatchFrom::Now).await.ok();
        loop {
            let lease = match self.key.read().await {
                Ok(current) => current.lease(),
                Err(error) if may_pass(&error) => None,
                Err(error) => return Err(error),
            };
            let Some(lease) = lease else { return Ok(()) };

            let pause = Duration::from_millis((lease.lease_ms / 10).into()).min(POLL_EVERY_MAX);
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

    /// Returns how long the lock is certainly held without a further renewal; zero once it is lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.until.borrow().saturating_duration_since(Instant::now())
    }

    /// Waits until this client cannot be sure any more that it holds the lock. The holder must then
    /// stop working.
    pub async fn lost(&self) {
        self.ending_within(Duration::ZERO).await;
    }

    /// Waits until at most `margin` remains, for work that needs this time to stop. Choose less
    /// than half of the lease's length, because renewals begin when three quarters remain.
    pub async fn ending_within(&self, margin: Duration) {
        let mut until = self.until.clone();
        loop {
            let end = until.borrow_and_update().checked_sub(margin);
            let Some(end) = end.filter(|end| *end > Instant::now()) else { return };
            if let Ok(Err(_)) = timeout_at(end, until.changed()).await {
                return sleep_until(end).await;
            }
        }
    }

    /// Releases the lock, also if the future is dropped.
    ///
    /// # Errors
    /// `not_held` if the lease had ended. After other errors the lock is free when the lease ends.
    pub async fn release(mut self) -> Result<(), Error> {
        if let Some(task) = self.renewal.take() {
            task.abort();
        }
        self.is_released = true;
        detached(release(self.key.clone(), self.fence)).await
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(task) = &self.renewal {
            task.abort();
        }
        if !self.is_released
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(release(self.key.clone(), self.fence));
        }
    }
}

async fn release(key: Versioned, fence: Version) -> Result<(), Error> {
    key.apply(Change::Release { fence }).await.map(drop)
}

/// Runs a request to its end even if the caller stops waiting. Its result is dropped then.
async fn detached<T: Send + 'static>(
    request: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    tokio::spawn(request.in_current_span())
        .await
        .unwrap_or_else(|error| Err(Error::unknown(None, &error.to_string())))
}

/// Renews a lease whenever a quarter of it has passed, until it is lost. The client's deadline does
/// not apply.
async fn renew(key: Versioned, fence: Version, length: Duration, until: watch::Sender<Instant>) {
    loop {
        let end = *until.borrow();
        sleep_until(end - length * 3 / 4).await;
        let requested_at = Instant::now();
        if requested_at >= end {
            return;
        }

        let key = key.deadline((end - requested_at).min(RENEWAL_TIMEOUT_MAX));
        let renewed = timeout_at(end, key.apply(Change::Renew { fence })).await;
        match renewed {
            Ok(Ok(_)) if Instant::now() < end => {
                until.send_modify(|until| *until = requested_at + length)
            }
            Ok(Err(error)) if may_pass(&error) => sleep(AGAIN_AFTER.min(length / 20)).await,
            // The lease is lost, or the response came too late. Move its end into the past.
            Ok(_) | Err(_) => return until.send_modify(|until| *until = requested_at),
        }
    }
}

fn may_pass(error: &Error) -> bool {
    error.is_retryable() || matches!(error, Error::Unknown { .. })
}

/// Guess: longer than the usual pauses of processes and networks. A shorter lease is lost in such a
/// pause, and a longer one blocks others for longer after its holder has died.
const LENGTH_DEFAULT: Duration = Duration::from_secs(10);
/// Time after which a renewal of a long lease begins again. Guess: far longer than the slowest
/// useful round. Less could cut off renewals that would succeed, and more leaves fewer tries within
/// the lease.
const RENEWAL_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Pause after an error that may pass.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Longest pause between two reads of a lock that is held.
const POLL_EVERY_MAX: Duration = Duration::from_secs(1);
