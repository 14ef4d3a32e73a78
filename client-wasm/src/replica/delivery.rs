//! Delivery: which outbox entries are ready, in flight, or waiting for another attempt.
//!
//! Invariant: an entry is *in doubt* as soon as an attempt may have reached a node, until a node
//! reports its outcome. An entry in doubt is never reported as refused.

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
    flying: Vec<(RequestId, EntryId)>,
    failures: Vec<Failures>,
    /// Entries in doubt.
    doubted: SortedSet<EntryId>,
    /// Entries whose last attempt was refused by a crowded key.
    crowded_out: SortedSet<EntryId>,
    /// Entries that were written during this connection. All others are ordered by their dates.
    online: SortedSet<EntryId>,
    /// Entries whose request is a read, which puts nothing in doubt.
    reading: SortedSet<EntryId>,
    /// Entries of collections that were unavailable. They get at most half of the requests in
    /// flight.
    stalled: SortedSet<EntryId>,
    /// Those of them that are ready, and have let the others pass.
    passed: SortedSet<EntryId>,
    last_request: u64,
    /// Draws the length of pauses only.
    rng: ChaCha8Rng,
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
            flying: Vec::new(),
            failures: Vec::new(),
            doubted: sent,
            crowded_out: SortedSet::new(),
            online: SortedSet::new(),
            reading: SortedSet::new(),
            stalled: SortedSet::new(),
            passed: SortedSet::new(),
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

    /// Marks the requests in flight as doubtful, because nodes may have received them. The next
    /// connection sends them and all paused entries again without delay.
    pub(super) fn disconnected(&mut self) {
        self.is_connected = false;
        self.online = SortedSet::new();
        for (_, id) in std::mem::take(&mut self.flying) {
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
            self.online.insert(id);
        }
    }

    pub(super) fn is_written_online(&self, id: EntryId) -> bool {
        self.online.contains(&id)
    }

    /// Lets the date of an entry decide from now on. Returns whether it was written online.
    pub(super) fn waive_winning(&mut self, id: EntryId) -> bool {
        let was_online = self.is_written_online(id);
        self.online.remove(&id);
        was_online
    }

    /// Begins to read the key of an entry, unless that has begun. It goes on until the entry is
    /// withdrawn.
    pub(super) fn read(&mut self, id: EntryId) {
        if self.reading.insert(id) {
            self.ready.insert(id);
        }
    }

    pub(super) fn is_reading(&self, id: EntryId) -> bool {
        self.reading.contains(&id)
    }

    /// Marks an entry as ready, after its bytes became durable in the browser.
    pub(super) fn may_go(&mut self, id: EntryId) {
        self.ready.insert(id);
    }

    /// Returns the next entry to send, and puts it in flight. `None`: nothing is ready, or too much
    /// is in flight.
    pub(super) fn next(&mut self) -> Option<(RequestId, EntryId)> {
        if !self.is_connected || self.flying.len() >= FLYING_MAX {
            return None;
        }
        let id = loop {
            match self.ready.pop_first() {
                Some(id) if self.stalled.contains(&id) => _ = self.passed.insert(id),
                Some(id) => break id,
                None if self.flying.len() < FLYING_MAX / 2 => break self.passed.pop_first()?,
                None => return None,
            }
        };
        self.crowded_out.remove(&id);
        self.last_request += 1;
        let request = RequestId(self.last_request);
        self.flying.push((request, id));
        Some((request, id))
    }

    /// Returns the entry of a completed request; `None` if the request was forgotten meanwhile.
    pub(super) fn landed(&mut self, request: RequestId) -> Option<EntryId> {
        let at = self.flying.iter().position(|(flying, _)| *flying == request)?;
        Some(self.flying.swap_remove(at).1)
    }

    /// Schedules another attempt after a pause, which grows with each failure.
    pub(super) fn pause(&mut self, now: Instant, id: EntryId, at_least: Duration) {
        let before = self.failures.iter().position(|failures| failures.id == id);
        let count = before.map_or(0, |at| self.failures.swap_remove(at).count) + 1;
        let until = Some(now + backoff(count, &mut self.rng).max(at_least));
        self.failures.push(Failures { id, count, until });
    }

    /// Schedules another attempt of a request that had no effect.
    pub(super) fn defer(&mut self, now: Instant, request: RequestId) {
        if let Some(id) = self.landed(request) {
            self.pause(now, id, Duration::ZERO);
        }
        // Another entry must not take its place on the connection that ends, because it would then
        // be in doubt.
        self.is_connected = false;
    }

    pub(super) fn doubt(&mut self, id: EntryId) {
        if !self.is_reading(id) {
            self.doubted.insert(id);
        }
    }

    /// Returns whether the entry was not stalled before.
    pub(super) fn stall(&mut self, id: EntryId) -> bool {
        self.stalled.insert(id)
    }

    pub(super) fn has_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    pub(super) fn crowd_out(&mut self, id: EntryId) {
        self.crowded_out.insert(id);
    }

    pub(super) fn is_crowded_out(&self, id: EntryId) -> bool {
        self.crowded_out.contains(&id)
    }

    /// Returns whether a node may have accepted the entry.
    pub(super) fn may_have_happened(&self, id: EntryId) -> bool {
        self.doubted.contains(&id) || self.is_flying(id)
    }

    pub(super) fn is_flying(&self, id: EntryId) -> bool {
        self.flying.iter().any(|(_, flying)| *flying == id)
    }

    /// Drops an entry that needs no further attempt.
    pub(super) fn forget(&mut self, id: EntryId) {
        self.doubted.remove(&id);
        self.stalled.remove(&id);
        self.online.remove(&id);
        self.withdraw(id);
    }

    /// Stops sending an entry until it `may_go` again. It stays in doubt if it was.
    pub(super) fn withdraw(&mut self, id: EntryId) {
        self.ready.remove(&id);
        self.passed.remove(&id);
        self.reading.remove(&id);
        self.crowded_out.remove(&id);
        self.flying.retain(|(_, flying)| *flying != id);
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

/// Most writes in flight at once. A node accepts at most 64 gaps in one actor's events on an
/// object, and writes that arrive out of order make gaps.
const FLYING_MAX: usize = 32;
