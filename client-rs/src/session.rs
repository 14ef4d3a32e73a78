//! A session: a client's identity as an actor. It binds the client's operations.
//!
//! What: a session has the counter of dots, the hlc, the previous dot on each key, and the running
//! totals of its counters. `bind` fixes everything about an operation before it is first sent: dot,
//! value, hlc, expiry, total, and the state it is based on. So every retry sends the same bytes.
//! `verdict` closes the operation. No clock, no randomness, no I/O: the native and the browser
//! client share this code.
//! Source: docs/design/data-model.md#binding; tests/sim/src/oracle.rs breaks these rules one by
//! one.
//! Invariants: a dot is used once. A counter operation is bound only after all earlier ones of this
//! session on the same key have a verdict. A refused operation is taken out of the totals, and the
//! next `prev` skips its dot. An operation that may be stored is never reported as refused, and
//! stays in the totals and in the chain of `prev`. If it is a patch, its counters take no further
//! addition until it is known to be stored, and none for another region.

mod ahead;
mod chain;
mod stored;
mod totals;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::address::Place;
use shoal_protocol::causality::{Dot, EncodedContext};
use shoal_protocol::client::{KeyspaceSpec, QuorumMode, SessionGrant, Write};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{self, Mint, Object, Operation, Path, Totals};
use shoal_protocol::region::Level;
use shoal_protocol::sorted::{SortedMap, SortedSet};
use shoal_protocol::time::{Hlc, Now, WallTime};

use ahead::Ahead;
use chain::Chain;
pub use stored::{StoredSession, StoredSessionError};
use totals::{Running, TotalsTable};

/// A client's session.
#[derive(Clone, Debug)]
pub struct Session {
    grant: SessionGrant,
    last_dot: u64,
    /// The session's own clock: never behind the wall clock, and never raised by the dates of
    /// others.
    hlc: Hlc,
    /// Later dates that were read or written at single places.
    ahead: Ahead,
    chain: Chain,
    totals: TotalsTable,
    /// Bound operations without a verdict, by dot.
    open: SortedMap<u64, Open>,
    /// Places with an open operation that contains counter totals.
    counting: SortedSet<Place>,
    /// The hash of the region for which operations are bound; 0 without regions.
    region: u32,
}

/// A bound operation without a verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Open {
    place: Place,
    /// Previous dot on the place, used again if this operation is refused.
    prev: u64,
    /// Whether later counter operations on the place must wait for this one.
    counting: bool,
    /// For each addition: the path of the counter, and the amount.
    added: Vec<(Path, i64)>,
}

/// The state that an operation is based on: the object as read, and the contexts that prove the
/// read to the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The object as read. Vacant if the operation did not read first.
    pub object: Object,
    /// The sealed context that the node returned.
    pub contexts: Vec<EncodedContext>,
}

/// An operation to be bound.
#[derive(Clone, Copy, Debug)]
pub struct Intent<'a> {
    /// The object's place.
    pub place: &'a Place,
    /// The settings of its keyspace.
    pub spec: &'a KeyspaceSpec,
    /// The operation.
    pub operation: &'a Operation,
    /// The state that it is based on.
    pub observed: &'a Observed,
    /// Acknowledgements to wait for; `None` for the keyspace's setting.
    pub w: Option<u8>,
    /// Quorum mode; `None` for the keyspace's setting.
    pub quorum: Option<QuorumMode>,
    /// The regions that need a quorum; `None` for the keyspace's setting.
    pub level: Option<Level>,
}

/// An operation with fixed bytes. It counts once, however often and to whichever nodes it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundOperation {
    /// The session that bound it. Only connections of this session may send it.
    pub grant: SessionGrant,
    /// The object's place.
    pub place: Place,
    /// The operation's last dot.
    pub dot: Dot,
    /// Canonical bytes of the delta.
    pub delta: Bytes,
    /// Contexts that prove the reads on which the delta is based.
    pub contexts: Vec<EncodedContext>,
    /// Acknowledgements to wait for; `None` for the keyspace's setting.
    pub w: Option<u8>,
    /// Quorum mode; `None` for the keyspace's setting.
    pub quorum: Option<QuorumMode>,
    /// As in `Write`.
    pub has_read: bool,
    /// The regions that need a quorum; `None` for the keyspace's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level: Option<Level>,
}

impl BoundOperation {
    /// Returns the request for a client that sends the operation without a session if its key is
    /// crowded. `must_win` is as in `Write`.
    #[must_use]
    pub fn request_with_fallback(&self, must_win: bool) -> Write {
        Write { can_fall_back: true, must_win, ..self.request() }
    }

    /// Returns the request for the operation.
    #[must_use]
    pub fn request(&self) -> Write {
        Write {
            place: self.place.clone(),
            delta: self.delta.clone(),
            contexts: self.contexts.clone(),
            w: self.w,
            quorum: self.quorum,
            can_fall_back: false,
            is_restore: false,
            must_win: false,
            has_read: self.has_read,
            level: self.level,
        }
    }
}

/// Result of a bound operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is stored durably as requested.
    Applied,
    /// It was not stored, and no attempt can still be.
    Refused,
    /// Some attempt may have been stored.
    Unknown,
}

/// Why an operation was not bound. No dot was used, and nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// An earlier counter operation on this key has no verdict yet. Bind this one again after that
    /// verdict.
    #[error("an earlier counter operation on this key is in flight; wait for it")]
    EarlierOpen,
    /// The session has expired, has too many running totals, or has added to this counter in a
    /// patch with an unknown outcome or in another region. Use a new session.
    #[error("the session has ended; open a new one")]
    SessionOver,
    /// The operation is invalid: it cannot be encoded, or overflows the running total.
    #[error("{reason}")]
    Invalid {
        /// Description of the problem.
        reason: String,
    },
    /// The keyspace does not take the operation.
    #[error(transparent)]
    Refused(RequestError),
}

impl Session {
    /// Creates a session from a grant.
    #[must_use]
    pub fn new(grant: SessionGrant) -> Self {
        Self {
            grant,
            last_dot: 0,
            hlc: Hlc::default(),
            ahead: Ahead::default(),
            chain: Chain::new(grant),
            totals: TotalsTable::default(),
            open: SortedMap::new(),
            counting: SortedSet::new(),
            region: 0,
        }
    }

    /// Returns the session's id and the proof that a node granted it.
    #[must_use]
    pub const fn grant(&self) -> SessionGrant {
        self.grant
    }

    /// Returns the number of its latest dot; 0 before the first.
    #[must_use]
    pub const fn last_dot(&self) -> u64 {
        self.last_dot
    }

    /// Returns the place of each counter that the session has added to.
    pub fn counter_places(&self) -> impl Iterator<Item = &Place> {
        self.totals.places()
    }

    /// Returns whether the session has expired.
    #[must_use]
    pub fn is_over(&self, wall: WallTime) -> bool {
        wall >= self.grant.expires_at()
    }

    /// Names the region to which the next operations will be sent. A stored session does not keep
    /// it.
    pub fn set_region(&mut self, name: &str) {
        // FNV-1a from 0, which is thus the hash of the empty name. Stored totals contain it.
        self.region = name
            .bytes()
            .fold(0_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    }

    /// Notes that an object was read: later operations on its place get a higher hlc than
    /// everything in it.
    pub fn observe(&mut self, now: Now, place: &Place, object: &Object) {
        self.date_after(now, place, object.hlc_max());
    }

    /// Gives later operations on a place a date after `hlc`. Returns false if it cannot, as for an
    /// implausible date.
    pub fn date_after(&mut self, now: Now, place: &Place, hlc: Hlc) -> bool {
        self.hlc = self.hlc.next_write(now.wall);
        if hlc > self.hlc && !hlc.is_implausible(now.wall) {
            self.ahead.note(place, hlc);
        }
        hlc <= self.hlc
            || hlc <= self.ahead.at(place) && !self.ahead.at(place).is_implausible(now.wall)
    }

    /// Binds an operation. Register values without an expiry get the keyspace's.
    ///
    /// # Errors
    /// See `BindError`. No dot was used.
    pub fn bind(&mut self, now: Now, intent: &Intent<'_>) -> Result<BoundOperation, BindError> {
        self.hlc = self.hlc.next_write(now.wall);
        let seen = [self.ahead.at(intent.place), intent.observed.object.hlc_max()];
        let hlc = seen.into_iter().map(|seen| seen.next_write(now.wall)).fold(self.hlc, Hlc::max);
        let bound = self.bind_at(now.wall, hlc, intent)?;
        if hlc > self.hlc {
            self.ahead.note(intent.place, hlc);
        }
        Ok(bound)
    }

    /// Binds an operation that was written at `wall`. The caller gives the hlc, which must be
    /// higher than that of everything that the writer had read or written at the place.
    ///
    /// # Errors
    /// See `BindError`. No dot was used.
    pub fn bind_at(
        &mut self,
        wall: WallTime,
        hlc: Hlc,
        intent: &Intent<'_>,
    ) -> Result<BoundOperation, BindError> {
        let Intent { place, spec, operation, observed, w, quorum, level } = *intent;
        if self.is_over(wall) {
            return Err(BindError::SessionOver);
        }
        let mut operation = operation.clone();
        spec.prepare(&mut operation, wall).map_err(BindError::Refused)?;
        let counting =
            operation.binds_counters() || observed.object.resets_more_than(&operation, 0);
        if counting && self.counting.contains(place) {
            return Err(BindError::EarlierOpen);
        }
        let added = operation.additions();
        let mut totals = Vec::new();
        for (path, by) in &added {
            totals.push(self.total_after(place, path, *by)?);
        }
        let dot = Dot { actor: self.grant.actor, n: self.last_dot + operation.dots_count() };
        let prev = self.chain.prev(place, self.last_dot + 1);
        let delta = object::bind_with_totals(
            &operation,
            &Mint { dot, prev, hlc, total: None },
            &observed.object,
            &totals,
        )
        .map_err(|error| BindError::Invalid { reason: error.to_string() })?;

        self.last_dot = dot.n;
        self.chain.set(place, dot.n);
        let patch = (operation.dots_count() > 1).then_some(dot.n);
        for ((path, _), totals) in added.iter().zip(totals) {
            let region =
                if patch.is_some() { self.region } else { self.totals.of(place, path).region };
            self.totals.set(place, path, Running { totals, patch, region });
        }
        if counting {
            self.counting.insert(place.clone());
        }
        self.open.insert(dot.n, Open { place: place.clone(), prev, counting, added });
        let contexts = observed.contexts.clone();
        let has_read = matches!(operation, Operation::Patch(_)) && !contexts.is_empty();
        let place = place.clone();
        let delta = delta.encode();
        Ok(BoundOperation {
            grant: self.grant,
            place,
            dot,
            delta,
            contexts,
            w,
            quorum,
            has_read,
            level,
        })
    }

    /// Closes a bound operation, and returns the verdict to report. An operation that was already
    /// closed is never reported as refused.
    pub fn verdict(&mut self, dot: Dot, verdict: Verdict) -> Verdict {
        let open = if dot.actor == self.grant.actor { self.open.remove(&dot.n) } else { None };
        let Some(open) = open else {
            if verdict == Verdict::Applied && dot.actor == self.grant.actor {
                self.totals.release_all(dot.n);
            }
            return if verdict == Verdict::Refused { Verdict::Unknown } else { verdict };
        };
        if open.counting {
            self.counting.remove(&open.place);
        }
        if verdict != Verdict::Unknown {
            for (path, _) in open.added.iter() {
                self.totals.release(&open.place, path);
            }
        }
        if verdict == Verdict::Refused {
            self.take_back(dot.n, &open);
        }
        verdict
    }

    /// Returns the session in a form that can be stored.
    #[must_use]
    pub fn suspend(self) -> StoredSession {
        StoredSession::of(self)
    }

    /// Returns the running totals of a counter after adding `by`.
    fn total_after(&self, place: &Place, path: &Path, by: i64) -> Result<Totals, BindError> {
        let running = self.totals.of(place, path);
        let has_moved = running.region != 0 && running.region != self.region;
        if running.patch.is_some() || has_moved || !self.totals.has_capacity(place, path) {
            return Err(BindError::SessionOver);
        }
        let total = running.totals.plus(by);
        total.ok_or_else(|| BindError::Invalid {
            reason: "the running total of the counter exceeds 2^64".into(),
        })
    }

    /// Removes a refused operation from the total and from the chain of previous dots.
    fn take_back(&mut self, dot: u64, refused: &Open) {
        for (path, by) in &refused.added {
            self.totals.take_back(&refused.place, path, *by);
        }
        if self.chain.last(&refused.place) == Some(dot) {
            self.chain.set(&refused.place, refused.prev);
        }
        for (_, later) in self.open.iter_mut() {
            if later.prev == dot && later.place == refused.place {
                later.prev = refused.prev;
            }
        }
    }
}

#[cfg(test)]
mod tests;
