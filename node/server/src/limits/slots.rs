//! A semaphore at which clients are served round robin. It limits the work for HTTP requests, and their queued
//! commands.
//!
//! Shape: a free slot goes to the next *client* that waits, not to the next request. So a client that asks for little
//! waits for one job of each other client at most, however much the others ask for.
//! If jobs can be long, there is a *spare* slot for a client that has none, so that it need not wait at all.
//! A second one is for a client whose whole credential has none.
//! The subjects of a credential have one place in the round, and take it in turn.
//! Invariants: no slot is free while a request waits that may take it. The requests of one client get their slots in the order in
//! which they came.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking, yield_now};
use tokio::time::Instant;

use super::connection_limit::ClientKey;

/// A number of slots. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct FairSlots(Arc<Mutex<SlotQueues>>);

#[derive(Debug)]
struct SlotQueues {
    /// The free slots, with the spare ones.
    free_count: usize,
    /// The spare slots for subjects. As many are kept for credentials.
    spare_count: usize,
    /// The number of slots of each client that has any.
    taken: BTreeMap<ClientKey, usize>,
    /// The waiting requests of each client. A request gets its slot through the channel.
    waiting: BTreeMap<ClientKey, VecDeque<oneshot::Sender<FairSlot>>>,
    /// The client that got the last slot, or the last possible subject of its credential.
    last: Option<ClientKey>,
    /// The subject of each credential that was served last after a wait.
    last_subjects: BTreeMap<u64, ClientKey>,
}

/// One slot. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct FairSlot(FairSlots, ClientKey);

impl FairSlots {
    pub(crate) fn new(count: usize) -> Self {
        let (taken, waiting, last_subjects) = Default::default();
        Self(Arc::new(Mutex::new(SlotQueues {
            free_count: count,
            spare_count: 0,
            taken,
            waiting,
            last_subjects,
            last: None,
        })))
    }

    /// Creates `count` slots and the two spare ones.
    pub(crate) fn with_spare(count: usize) -> Self {
        let slots = Self::new(count + 2);
        slots.queues().spare_count = 1;
        slots
    }

    /// Takes a slot when the round robin reaches the client.
    pub(crate) async fn take(&self, client: ClientKey) -> FairSlot {
        let slot = {
            let mut queues = self.queues();
            if queues.has_slot_for(&client) {
                queues.give(&client);
                return FairSlot(self.clone(), client);
            }
            let (request, slot) = oneshot::channel();
            queues.waiting.entry(client).or_default().push_back(request);
            slot
        };
        slot.await.expect("a request that still waits leaves its queue only with a slot")
    }

    fn queues(&self) -> MutexGuard<'_, SlotQueues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SlotQueues {
    fn has_slot_for(&self, client: &ClientKey) -> bool {
        let last = last_of(client);
        let has_fellow = self.taken.range(..=last.clone()).next_back().is_some_and(|(one, _)| last_of(one) == last);
        self.free_count > self.spare_count * (usize::from(has_fellow) + usize::from(self.taken.contains_key(client)))
    }

    /// Returns the first waiting client that may take a slot.
    fn first_ready(&self, mut from: Bound<ClientKey>) -> Option<ClientKey> {
        loop {
            let (client, _) = self.waiting.range((from, Bound::Unbounded)).next()?;
            if self.has_slot_for(client) {
                return Some(client.clone());
            }
            // None of its fellows may take the last slot either, and there can be thousands.
            from = Bound::Excluded(if self.free_count > self.spare_count { client.clone() } else { last_of(client) });
        }
    }

    fn give(&mut self, client: &ClientKey) {
        self.free_count -= 1;
        *self.taken.entry(client.clone()).or_default() += 1;
        self.last = Some(last_of(client));
    }

    fn take_back(&mut self, client: &ClientKey) {
        self.free_count += 1;
        if let Some((client, count @ 2..)) = self.taken.remove_entry(client) {
            self.taken.insert(client, count - 1);
        }
    }

    /// Gives a free slot to the request that is next, and returns that request.
    fn next(&mut self) -> Option<(ClientKey, oneshot::Sender<FairSlot>)> {
        while self.free_count > 0 {
            let behind = self.last.clone().map_or(Bound::Unbounded, Bound::Excluded);
            let mut client = self.first_ready(behind).or_else(|| self.first_ready(Bound::Unbounded))?;
            if let ClientKey::Tenant(tenant) = client {
                let behind =
                    self.last_subjects.get(&tenant.credential).map_or(Bound::Included(&client), Bound::Excluded);
                let mut fellows =
                    self.waiting.range((behind, Bound::Included(&last_of(&client)))).map(|(fellow, _)| fellow);
                client = fellows.find(|fellow| self.has_slot_for(fellow)).cloned().unwrap_or(client);
                self.last_subjects.insert(tenant.credential, client.clone());
            }

            let queue = self.waiting.get_mut(&client)?;
            // A request is closed if its client has disconnected.
            let request = std::iter::from_fn(|| queue.pop_front()).find(|request| !request.is_closed());
            if queue.is_empty() {
                self.waiting.remove(&client);
            }
            if let Some(request) = request {
                self.give(&client);
                return Some((client, request));
            }
        }
        None
    }
}

/// Returns the last key that shares the place of `client` in the round.
fn last_of(client: &ClientKey) -> ClientKey {
    match client {
        ClientKey::Tenant(tenant) => ClientKey::Tenant(*tenant.credential_range().end()),
        ClientKey::Unauthenticated(..) => client.clone(),
    }
}

impl FairSlot {
    /// Performs `work` on this thread. If that took a while, the slot stays taken until the other tasks have run.
    pub(crate) async fn run_here<T>(self, work: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let done = work();
        if began.elapsed() >= NOTICEABLE {
            yield_now().await;
        }
        done
    }

    /// Performs `work` on another thread. The slot stays taken until the work ends, even if its client has left.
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
        queues.take_back(&self.1);
        let requests: Vec<_> = std::iter::from_fn(|| queues.next()).collect();
        // A slot comes back at once if its request has just ended, and then needs the lock.
        drop(queues);
        for (client, request) in requests {
            let _ = request.send(Self(self.0.clone(), client));
        }
    }
}

/// Work that takes this long delays other requests more than a pass through all waiting tasks does. Guess.
const NOTICEABLE: Duration = Duration::from_micros(100);

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use shoal_protocol::id::Tenant;

    use super::*;

    fn client(name: &str) -> ClientKey {
        ClientKey::Tenant(Tenant::of(name.as_bytes()[0].into()))
    }

    #[test]
    fn a_client_that_requests_little_waits_for_one_job_of_another_client() {
        for name in ["a", "z"] {
            let slots = FairSlots::new(2);
            let take = |name| Box::pin(slots.take(client(name)));
            let [first, second] = [take("hog"), take("hog")].map(|slot| slot.now_or_never().unwrap());
            let [mut third, mut fourth, mut little] = ["hog", "hog", name].map(take);
            assert!([&mut third, &mut fourth, &mut little].into_iter().all(|slot| slot.now_or_never().is_none()));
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
        let [first, _second] = [take("hog"), take("hog")].map(|slot| slot.now_or_never().unwrap());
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
            slots.take(ClientKey::Tenant(Tenant { subject, ..Tenant::of(credential) })).now_or_never()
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
        let [mut gone, mut late, mut last] = ["b", "c", "d"].map(take);
        assert!([&mut gone, &mut late, &mut last].into_iter().all(|slot| slot.now_or_never().is_none()));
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
