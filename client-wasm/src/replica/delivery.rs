//! Delivery: which outbox entries are ready, in flight, or waiting for another attempt.
//!
//! ```text
//!         mark_ready          next                 complete
//! (idle) -----------> ready --------> in flight -------------> (idle)
//!                      ^ ^               |                        | pause
//!                      | +- disconnected +                        v
//!                      +------------- tick, or disconnected --- paused
//! ```
//!
//! `withdraw` and `forget` make an entry idle from any state. None of this is stored.
//!
//! Invariant: an entry is *in doubt* as soon as an attempt may have been stored, and stays so until
//! it is acknowledged or given up. It is then never reported as refused, because a refusal speaks
//! only of the latest attempt.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use shoal_client::retry::backoff;
use shoal_protocol::id::RequestId;
use shoal_protocol::sorted::SortedSet;
use shoal_protocol::time::Instant;

use super::outbox::EntryId;

#[derive(Debug)]
pub(super) struct Delivery {
    is_connected: bool,
    ready: SortedSet<EntryId>,
    in_flight: Vec<(RequestId, EntryId)>,
    /// The entries whose last attempt has failed, including the paused ones.
    failures: Vec<Failures>,
    marks: Marks,
    stalled: Stalled,
    last_request: u64,
    /// Draws the length of pauses only.
    rng: ChaCha8Rng,
}

/// Facts about entries that are independent of their state.
#[derive(Debug, Default)]
struct Marks {
    /// An attempt may have been stored.
    in_doubt: SortedSet<EntryId>,
    /// The entry was written during this connection, so it must win under last-write-wins.
    online: SortedSet<EntryId>,
    /// The entry's request is a read, which puts nothing in doubt.
    reading: SortedSet<EntryId>,
    /// The last attempt was refused by a crowded key.
    crowded_out: SortedSet<EntryId>,
}

/// The entries of collections whose replicas were unavailable. They are sent last, and get at most
/// half of the requests in flight, so that they cannot hold up the writes to other collections.
#[derive(Debug, Default)]
struct Stalled {
    all: SortedSet<EntryId>,
    /// Those that are ready, and were moved here from `Delivery::ready`.
    ready: SortedSet<EntryId>,
}

/// Failed attempts to send one entry.
#[derive(Debug)]
struct Failures {
    id: EntryId,
    /// Number of failures in a row.
    count: u32,
    /// When the pause ends; `None` after its end.
    until: Option<Instant>,
}

impl Delivery {
    /// Starts with the entries `sent`, which an earlier run of the replica may have sent.
    pub(super) fn new(seed: u64, sent: SortedSet<EntryId>) -> Self {
        Self {
            is_connected: false,
            ready: sent.clone(),
            in_flight: Vec::new(),
            failures: Vec::new(),
            marks: Marks { in_doubt: sent, ..Marks::default() },
            stalled: Stalled::default(),
            last_request: 0,
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.is_connected
    }

    pub(super) fn connected(&mut self) {
        self.disconnected();
        self.is_connected = true;
    }

    /// Puts the requests in flight in doubt, because nodes may have received them. The next
    /// connection sends them and all paused entries again without delay.
    pub(super) fn disconnected(&mut self) {
        self.is_connected = false;
        self.marks.online = SortedSet::new();
        for (_, id) in std::mem::take(&mut self.in_flight) {
            self.doubt(id);
            self.ready.insert(id);
        }
        for failures in std::mem::take(&mut self.failures) {
            if failures.until.is_some() {
                self.ready.insert(failures.id);
            }
        }
    }

    /// Notes that an entry was written just now.
    pub(super) fn written(&mut self, id: EntryId) {
        if self.is_connected {
            self.marks.online.insert(id);
        }
    }

    pub(super) fn is_written_online(&self, id: EntryId) -> bool {
        self.marks.online.contains(&id)
    }

    /// Returns whether an entry was written during this connection, and has waited neither for a
    /// quota nor for its replicas.
    pub(super) fn is_prompt(&self, id: EntryId) -> bool {
        self.is_written_online(id) && !self.stalled.all.contains(&id)
    }

    /// Stops demanding that an entry wins under last-write-wins; its timestamp decides from now on.
    /// Returns whether that is a change.
    pub(super) fn treat_as_offline(&mut self, id: EntryId) -> bool {
        let was_online = self.is_written_online(id);
        self.marks.online.remove(&id);
        was_online
    }

    /// Begins to read the key of an entry, unless that has begun. It goes on until the entry is
    /// withdrawn.
    pub(super) fn begin_read(&mut self, id: EntryId) {
        if self.marks.reading.insert(id) {
            self.ready.insert(id);
        }
    }

    /// Notes whether the request of an entry is a read, until the entry is withdrawn.
    pub(super) fn note_reading(&mut self, id: EntryId, is_read: bool) {
        if is_read {
            self.marks.reading.insert(id);
        } else {
            self.marks.reading.remove(&id);
        }
    }

    pub(super) fn is_reading(&self, id: EntryId) -> bool {
        self.marks.reading.contains(&id)
    }

    /// Marks an entry as ready, after its bytes became durable in the browser.
    pub(super) fn mark_ready(&mut self, id: EntryId) {
        self.ready.insert(id);
    }

    /// Returns the next entry to send, and puts it in flight. `None`: nothing is ready, or too much
    /// is in flight.
    pub(super) fn next(&mut self) -> Option<(RequestId, EntryId)> {
        if !self.is_connected || self.in_flight.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let id = self.pop_ready()?;
        self.marks.crowded_out.remove(&id);
        self.last_request += 1;
        let request = RequestId(self.last_request);
        self.in_flight.push((request, id));
        Some((request, id))
    }

    /// Takes the oldest ready entry that is not stalled. If there is none, takes a stalled one.
    fn pop_ready(&mut self) -> Option<EntryId> {
        while let Some(id) = self.ready.pop_first() {
            if !self.stalled.all.contains(&id) {
                return Some(id);
            }
            self.stalled.ready.insert(id);
        }
        if self.in_flight.len() >= IN_FLIGHT_MAX / 2 {
            return None;
        }
        self.stalled.ready.pop_first()
    }

    /// Returns the entry of a completed request; `None` if the request was forgotten meanwhile.
    pub(super) fn complete(&mut self, request: RequestId) -> Option<EntryId> {
        let at = self.in_flight.iter().position(|(sent, _)| *sent == request)?;
        Some(self.in_flight.swap_remove(at).1)
    }

    /// Schedules another attempt after a pause, which grows with each failure.
    pub(super) fn pause(&mut self, now: Instant, id: EntryId, at_least: Duration) {
        let before = self.failures.iter().position(|failures| failures.id == id);
        let count = before.map_or(0, |at| self.failures.swap_remove(at).count) + 1;
        let until = Some(now + backoff(count, &mut self.rng).max(at_least));
        self.failures.push(Failures { id, count, until });
    }

    /// Schedules another attempt of a request that had no effect, on a connection that is about to
    /// end.
    pub(super) fn defer(&mut self, now: Instant, request: RequestId) {
        if let Some(id) = self.complete(request) {
            self.pause(now, id, Duration::ZERO);
        }
        // Another entry must not take its place on the connection that ends, because it would then
        // be in doubt.
        self.is_connected = false;
    }

    /// Notes that the last attempt of an entry may have been stored.
    pub(super) fn doubt(&mut self, id: EntryId) {
        if !self.is_reading(id) {
            self.marks.in_doubt.insert(id);
        }
    }

    /// Marks an entry as stalled. Returns whether it was not stalled before.
    pub(super) fn stall(&mut self, id: EntryId) -> bool {
        self.stalled.all.insert(id)
    }

    pub(super) fn has_stalled(&self) -> bool {
        !self.stalled.all.is_empty()
    }

    pub(super) fn crowd_out(&mut self, id: EntryId) {
        self.marks.crowded_out.insert(id);
    }

    pub(super) fn is_crowded_out(&self, id: EntryId) -> bool {
        self.marks.crowded_out.contains(&id)
    }

    /// Returns whether a node may have accepted the entry.
    pub(super) fn may_have_happened(&self, id: EntryId) -> bool {
        self.is_in_doubt(id) || (self.is_in_flight(id) && !self.is_reading(id))
    }

    /// Returns whether an attempt that has ended may have been stored.
    pub(super) fn is_in_doubt(&self, id: EntryId) -> bool {
        self.marks.in_doubt.contains(&id)
    }

    pub(super) fn is_in_flight(&self, id: EntryId) -> bool {
        self.in_flight.iter().any(|(_, sent)| *sent == id)
    }

    /// Drops an entry that needs no further attempt.
    pub(super) fn forget(&mut self, id: EntryId) {
        self.marks.in_doubt.remove(&id);
        self.stalled.all.remove(&id);
        self.marks.online.remove(&id);
        self.withdraw(id);
    }

    /// Stops sending an entry until the next `mark_ready`. It stays in doubt if it was.
    pub(super) fn withdraw(&mut self, id: EntryId) {
        self.ready.remove(&id);
        self.stalled.ready.remove(&id);
        self.marks.reading.remove(&id);
        self.marks.crowded_out.remove(&id);
        self.in_flight.retain(|(_, sent)| *sent != id);
        self.failures.retain(|failures| failures.id != id);
    }

    /// Makes entries ready whose pause has ended.
    pub(super) fn tick(&mut self, now: Instant) {
        for failures in &mut self.failures {
            if failures.until.is_some_and(|until| until <= now) {
                failures.until = None;
                self.ready.insert(failures.id);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.failures.iter().filter_map(|failures| failures.until).min()
    }
}

/// Most writes in flight at once. A node accepts at most 64 gaps (runs of missing dots) for one
/// actor in the context of an object, and writes that arrive out of order make gaps.
const IN_FLIGHT_MAX: usize = 32;
