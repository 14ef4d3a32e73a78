//! A semaphore at which clients are served in fair order. It limits the work for HTTP requests, and
//! their queued commands.
//!
//! Shape: a free slot goes to the next *client* that waits, not to the next request. So a client
//! that asks for little waits for one job of each other client at most, however much the others ask
//! for.
//! If jobs can be long, there is a *spare* slot for a client that has none, so that it need not
//! wait at all. A second one is for a client whose whole credential has none.
//! Unauthenticated clients count as the subjects of one credential.
//! Invariants: no slot is free while a request waits that may take it. The requests of one client
//! get their slots in the order in which they came.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shoal_core::admission::{FairQueue, Shares};
use shoal_protocol::id::Tenant;
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking, yield_now};
use tokio::time::Instant;

use super::connection_limit::ClientKey;

/// A number of slots. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct FairSlots(Arc<Mutex<SlotQueues>>);

#[derive(Debug)]
struct SlotQueues {
    pool: SlotPool,
    /// A request gets its slot through the channel.
    waiting: FairQueue<oneshot::Sender<FairSlot>>,
}

#[derive(Debug)]
struct SlotPool {
    /// The slots without the spare ones.
    count: usize,
    has_spare: bool,
    taken: Shares,
}

/// One slot. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct FairSlot(FairSlots, Tenant);

impl FairSlots {
    pub(crate) fn new(count: usize) -> Self {
        let pool = SlotPool { count, has_spare: false, taken: Shares::default() };
        Self(Arc::new(Mutex::new(SlotQueues { pool, waiting: FairQueue::new() })))
    }

    /// Creates `count` slots and the two spare ones.
    pub(crate) fn with_spare(count: usize) -> Self {
        let slots = Self::new(count);
        slots.queues().pool.has_spare = true;
        slots
    }

    /// Takes a slot when it is the client's turn.
    pub(crate) async fn take(&self, client: ClientKey) -> FairSlot {
        // The fair queue knows only tenants, so each unauthenticated client becomes a subject of
        // one special credential.
        let address = |subject| Tenant { subject, ..Tenant::BACKGROUND };
        let tenant = match client {
            ClientKey::Tenant(tenant) => tenant,
            ClientKey::Unauthenticated(Some(IpAddr::V4(ip)), _) => address(ip.to_bits().into()),
            ClientKey::Unauthenticated(Some(IpAddr::V6(ip)), _) => {
                address((ip.to_bits() >> 64) as u64)
            }
            ClientKey::Unauthenticated(None, number) => address(!number),
        };
        let slot = {
            let mut queues = self.queues();
            if queues.pool.admits(tenant) {
                queues.pool.taken.add(tenant, 1);
                return FairSlot(self.clone(), tenant);
            }
            let (request, slot) = oneshot::channel();
            queues.waiting.push(tenant, request);
            slot
        };
        slot.await.expect("a request that still waits leaves its queue only with a slot")
    }

    fn queues(&self) -> MutexGuard<'_, SlotQueues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotPool {
    fn admits(&self, tenant: Tenant) -> bool {
        let Some(excess) = self.taken.total().checked_sub(self.count) else { return true };

        // All regular slots are taken. The first spare one is for a subject without a slot, and the
        // second for a credential without one.
        let own = self.taken.of(tenant);
        self.has_spare && excess < usize::from(own.subject == 0) + usize::from(own.credential == 0)
    }
}

impl FairSlot {
    /// Performs `work` on this thread. If that took a while, the slot stays taken until the other
    /// tasks have run.
    pub(crate) async fn run_here<T>(self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = work();
        if began.elapsed() >= NOTICEABLE {
            yield_now().await;
        }
        done
    }

    /// Performs `work` on another thread. The slot stays taken until the work ends, even if its
    /// client has left.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        spawn_blocking(move || {
            let _slot = self;
            work()
        })
        .await
    }
}

impl Drop for FairSlot {
    fn drop(&mut self) {
        let mut queues = self.0.queues();
        let SlotQueues { pool, waiting } = &mut *queues;
        pool.taken.remove(self.1, 1);
        // A job is charged at both ends, so that one that has not waited counts, too.
        if !waiting.is_empty() {
            waiting.charge(self.1, 1);
        }
        let mut requests = Vec::new();
        while let Some((tenant, request)) = waiting.pop_where(|tenant, _| pool.admits(tenant)) {
            waiting.charge(tenant, 1);
            // A request is closed if its client has disconnected.
            if !request.is_closed() {
                pool.taken.add(tenant, 1);
                requests.push((tenant, request));
            }
        }
        // Send without the lock: if a receiver has just gone, the send drops the slot, and that
        // calls this function again.
        drop(queues);
        for (tenant, request) in requests {
            let _ = request.send(Self(self.0.clone(), tenant));
        }
    }
}

/// Work that takes this long delays other requests more than a pass through all waiting tasks does.
/// Guess. A shorter time yields more often than is useful; a longer one lets a series of small jobs
/// hold the thread.
const NOTICEABLE: Duration = Duration::from_micros(100);

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn client(name: &str) -> ClientKey {
        ClientKey::Tenant(Tenant::of(name.as_bytes()[0].into()))
    }

    #[test]
    fn a_client_that_requests_little_waits_for_one_job_of_another_client() {
        for name in ["a", "z"] {
            let slots = FairSlots::new(2);
            let take = |name| Box::pin(slots.take(client(name)));
            let first = take("hog").now_or_never().unwrap();
            let second = take("hog").now_or_never().unwrap();
            let mut third = take("hog");
            let mut fourth = take("hog");
            let mut little = take(name);
            assert!(
                [&mut third, &mut fourth, &mut little]
                    .into_iter()
                    .all(|slot| slot.now_or_never().is_none())
            );
            drop(first);
            let little = little.now_or_never().expect("this client is next");
            assert!((&mut third).now_or_never().is_none());
            drop(little);
            let third = third.now_or_never().expect("no other client waits");
            assert!((&mut fourth).now_or_never().is_none());
            drop((second, third));
            assert!(fourth.now_or_never().is_some());
        }
    }

    #[test]
    fn the_spare_slot_is_only_for_a_client_that_has_none() {
        let slots = FairSlots::with_spare(2);
        let take = |name| Box::pin(slots.take(client(name)));
        let first = take("hog").now_or_never().unwrap();
        let _second = take("hog").now_or_never().unwrap();
        let mut third = take("hog");
        assert!((&mut third).now_or_never().is_none());

        drop(take("little").now_or_never().expect("it takes the spare slot"));
        assert!((&mut third).now_or_never().is_none());
        drop(first);
        assert!(third.now_or_never().is_some());
    }

    #[test]
    fn the_subjects_of_one_credential_leave_a_spare_slot_to_another() {
        let slots = FairSlots::with_spare(1);
        let taken = [(1, 1), (1, 2), (1, 3), (2, 0)].map(|(credential, subject)| {
            slots
                .take(ClientKey::Tenant(Tenant { subject, ..Tenant::of(credential) }))
                .now_or_never()
        });
        assert_eq!(taken.each_ref().map(Option::is_some), [true, true, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn noticeable_work_on_this_thread_keeps_its_slot_until_other_tasks_have_run() {
        let slots = FairSlots::new(1);
        assert_eq!(slots.take(client("a")).await.run_here(|| 1).now_or_never(), Some(1));

        let work = || tokio::time::advance(NOTICEABLE).now_or_never();
        let mut running = Box::pin(slots.take(client("a")).await.run_here(work));
        assert!((&mut running).now_or_never().is_none());
        assert!(slots.take(client("a")).now_or_never().is_none());
        running.await;
        assert!(slots.take(client("a")).now_or_never().is_some());
    }

    #[test]
    fn a_request_that_ends_early_passes_its_slot_on() {
        let slots = FairSlots::new(1);
        let take = |name| Box::pin(slots.take(client(name)));
        let only = take("a").now_or_never().unwrap();
        let mut gone = take("b");
        let mut late = take("c");
        let mut last = take("d");
        assert!(
            [&mut gone, &mut late, &mut last].into_iter().all(|slot| slot.now_or_never().is_none())
        );
        drop(gone);
        drop(only);
        // This request was given the slot, but has not taken it.
        drop(late);
        drop(last.now_or_never().expect("both others have ended"));
        assert!(take("a").now_or_never().is_some());
    }

    #[test]
    fn credentials_alternate_and_so_do_the_subjects_of_each() {
        let slots = FairSlots::new(1);
        let take = |(credential, subject)| {
            Box::pin(slots.take(ClientKey::Tenant(Tenant { subject, ..Tenant::of(credential) })))
        };
        let first = take((2, 0)).now_or_never().unwrap();
        let mut waiting = [(1, 1), (1, 1), (1, 2), (2, 0), (2, 0)].map(take);
        assert!(waiting.iter_mut().all(|slot| slot.now_or_never().is_none()));
        drop(first);
        for next in [0, 3, 2, 4, 1] {
            assert!((&mut waiting[next]).now_or_never().is_some(), "{next}");
        }
    }
}
