//! Admission control for requests that are being received: all requests of other nodes, and large
//! ones of clients.
//!
//! Shape: the requests of all other nodes share one limit in bytes, in which each tenant has a
//! share. A large request of a client is read only when the share of its tenant
//! (`shoal_core::admission`) has capacity for all of it, because many half-read requests would wait
//! for each other.
//! Source: docs/design/admission.md.
//! Invariant: a request is refused only while others are open. So a request above the limit is
//! delayed, but never impossible.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use shoal_core::admission::{Account, Held, Reservation, Shares};
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::CLIENT_FRAME_BYTES_MAX;
use shoal_protocol::id::Tenant;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::config::limits::LoadLimits;

/// Counts the bytes of other nodes' requests that have no response yet.
#[derive(Debug)]
pub(crate) struct Load {
    limits: LoadLimits,
    counted: Mutex<OpenRequests>,
}

#[derive(Debug, Default)]
struct OpenRequests {
    counts: Shares,
    bytes: Shares,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoteKind {
    /// A client, which sends requests.
    Client,
    /// Another node, which sends or responds to requests.
    Peer,
}

impl Load {
    pub(crate) fn new(limits: LoadLimits) -> Self {
        Self { limits, counted: Mutex::default() }
    }

    /// Counts a request, if there is capacity for it.
    pub(crate) fn admit(&self, tenant: Option<Tenant>, bytes: usize) -> bool {
        let mut open = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        let has_capacity = open.bytes.admits(self.limits.replica_request_bytes_max, tenant, bytes);
        if has_capacity {
            open.counts.add(tenant, 1);
            open.bytes.add(tenant, bytes);
        }
        has_capacity
    }

    /// Returns the number of a tenant's open requests from all nodes.
    pub(crate) fn count(&self, tenant: Option<Tenant>) -> Held {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner).counts.of(tenant)
    }

    /// Releases the bytes of a request that was served, or whose connection has ended.
    pub(crate) fn release(&self, tenant: Option<Tenant>, bytes: usize) {
        let mut open = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        open.counts.remove(tenant, 1);
        open.bytes.remove(tenant, bytes);
    }
}

/// Whether a request of this size must wait for capacity before it is read.
pub(crate) const fn is_large(bytes: u32) -> bool {
    bytes > LARGE_BYTES
}

/// Waits until the account has capacity for a large request, then reads it. Returns what was read,
/// and the reserved capacity. `read` must keep `received_bytes` current.
///
/// # Errors
/// `BadRequest` if the request was not complete in time, or has fallen behind the pace that this
/// needs.
pub(crate) async fn reserve_and_read<T>(
    account: &Account,
    bytes: u32,
    received_bytes: &AtomicUsize,
    read: impl Future<Output = T>,
) -> Result<(T, Reservation), RequestError> {
    // A request above the limit of frames is refused later, so it needs no more capacity than that.
    let bytes = bytes.min(CLIENT_FRAME_BYTES_MAX) as usize;
    let whole = async {
        let mut pause = RETRY_AFTER;
        let reservation = loop {
            match account.reserve(bytes) {
                Some(reservation) => break reservation,
                None => sleep(pause).await,
            }
            pause = (2 * pause).min(RETRY_AFTER_MAX);
        };

        // Each byte that arrives moves the deadline. So a sender that stalls loses its reservation
        // after a tenth of `WHOLE_WITHIN`, while a slow and steady one gets all of that time.
        let began = Instant::now();
        let mut read = pin!(read);
        let due = || {
            began + WHOLE_WITHIN.mul_f64(0.1 + received_bytes.load(Relaxed) as f64 / bytes as f64)
        };
        while Instant::now() < due() {
            if let Ok(whole) = timeout_at(due(), &mut read).await {
                return Some((whole, reservation));
            }
        }
        None
    };
    timeout(WHOLE_WITHIN, whole).await.ok().flatten().ok_or_else(too_slow)
}

pub(crate) fn too_slow() -> RequestError {
    RequestError::BadRequest {
        reason: format!(
            "the request arrives too slowly: it would take over {} s",
            WHOLE_WITHIN.as_secs()
        ),
    }
}

/// Requests of up to this many bytes are read without waiting for capacity. A client can begin one
/// on each of its connections and never finish it.
const LARGE_BYTES: u32 = 16 << 10;
/// Longest time from the first bytes of a large request to its last. Guess: the largest request, 16
/// MiB, takes this long at 1 Mbit/s. A request may lag behind an even pace by a tenth of this time.
/// A shorter time fails uploads on slow links; a longer one lets slow senders hold memory for
/// longer.
pub(crate) const WHOLE_WITHIN: Duration = Duration::from_secs(150);
/// Delay before a waiting request looks for capacity again, because nothing tells it when there is
/// some.
const RETRY_AFTER: Duration = Duration::from_millis(10);
/// The delay doubles up to this. With short delays, some thousand waiting requests kept a node
/// busy.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use shoal_core::admission::Budget;

    use super::*;

    #[test]
    fn requests_of_other_nodes_share_their_capacity_and_a_single_one_is_always_taken() {
        let load =
            Load::new(LoadLimits { replica_request_bytes_max: 320, ..LoadLimits::default() });
        let hog = Some(Tenant::of(1));
        let other = Some(Tenant::of(2));
        assert!(load.admit(hog, 321) && !load.admit(hog, 1));
        assert!(
            load.admit(other, 10) && !load.admit(other, 1),
            "a tenant that holds little has the reserve"
        );
        load.release(hog, 321);
        assert!(load.admit(hog, 300));
    }

    #[tokio::test(start_paused = true)]
    async fn large_requests_wait_for_capacity_in_their_own_share_and_must_arrive_in_time() {
        let budget = Budget::new(32 << 20);
        let hog = budget.account("hog");
        let other = budget.account("other");
        let slow = |account: Account| {
            tokio::spawn(async move {
                reserve_and_read(&account, u32::MAX, &NOTHING, std::future::pending::<()>())
                    .await
                    .map(|_| ())
            })
        };
        let both = [slow(hog.clone()), slow(hog.clone())];
        tokio::task::yield_now().await;
        let late = reserve_and_read(&hog, LARGE_BYTES + 1, &NOTHING, async { 1 });
        assert!(timeout(WHOLE_WITHIN / 20, late).await.is_err(), "the whole capacity is taken");
        assert_eq!(
            reserve_and_read(&other, LARGE_BYTES + 1, &NOTHING, async { 2 }).await.unwrap().0,
            2
        );
        for slow in both {
            assert_eq!(slow.await.unwrap().unwrap_err().code(), "bad_request");
        }
        assert_eq!(
            reserve_and_read(&hog, LARGE_BYTES + 1, &NOTHING, async { 3 }).await.unwrap().0,
            3
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_keeps_its_memory_only_while_it_keeps_pace() {
        let account = Budget::new(1 << 20).account("ada");
        for (piece_bytes, is_taken) in [(0, false), (100, false), (1_000, true)] {
            let received = AtomicUsize::new(0);
            let read = async {
                for _ in 0..100 {
                    tokio::time::advance(WHOLE_WITHIN / 110).await;
                    received.fetch_add(piece_bytes, Relaxed);
                }
            };
            assert_eq!(
                reserve_and_read(&account, 100_000, &received, read).await.is_ok(),
                is_taken
            );
        }
    }

    static NOTHING: AtomicUsize = AtomicUsize::new(0);
}
