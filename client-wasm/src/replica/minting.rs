//! The session that binds this replica's operations, and those that have bound them earlier.
//!
//! A session must never *mint* (use) a dot twice, because nodes would take the second write for a
//! repetition of the first. But a browser's profile can be restored or cloned, and nothing in it
//! can tell. So a session mints only in the page that has got it. The store keeps its name and its
//! last dot, by which `copies` tells this replica's writes from those of a copy.
//!
//! The store also keeps the secret number that names the *family* of its sessions. A page that
//! finds no unsent write begins a new family, so clones are related only while they share writes.
//!
//! The price is one more actor in a key for each loaded page that writes to it.

use serde::{Deserialize, Serialize};
use shoal_client::session::{
    BindError, BoundOperation, Intent, Observed, Session, StoredSession, Verdict,
};
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::client::{KeyspaceSpec, SessionClaim, SessionGrant};
use shoal_protocol::id::Actor;
use shoal_protocol::object::Operation;
use shoal_protocol::time::{Hlc, WallTime};

use super::NodeTime;
use super::outbox::{Entry, EntryId, delta};
use super::seen::Seen;

/// The sessions as they are stored in the database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredIdentity {
    /// Only in format 10, which has it in the place of `sessions`.
    whole_session: Option<StoredSession>,
    /// Only in format 10.
    _witnessed: Option<Actor>,
    correction_ms: i64,
    /// The last outbox entry. Its id is not used again, because another tab may still name it.
    #[serde(default)]
    pub(super) last_entry: EntryId,
    /// The latest one comes last.
    #[serde(default)]
    sessions: Vec<PastSession>,
    #[serde(default)]
    family: Option<u64>,
}

/// A session that mints no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PastSession {
    grant: SessionGrant,
    last_dot: u64,
    #[serde(default)]
    family: u64,
}

/// The sessions, and the correction of the browser's clock.
#[derive(Debug, Default)]
pub(super) struct Minter {
    pub(super) session: Option<Session>,
    /// The region of the connection.
    pub(super) region: String,
    /// Whether the session has refused to bind an operation that a new session could bind.
    needs_renewal: bool,
    /// The number after which the dots of the session begin.
    skipped_to: u64,
    /// The sessions of the family that have written, the last one that has written, and the last
    /// one. The latest one comes last.
    past: Vec<PastSession>,
    /// The family of the present session, and of the next ones.
    family: u64,
    /// The family of the store when it was loaded.
    loaded_family: u64,
    /// Whether the host may still have writes of an earlier page, which need the loaded family.
    pub(super) expects_inherited: bool,
    /// Whether a copy of the store may have written in the present family. Its traces would get
    /// later entries of this store refused, too.
    pub(super) has_met_copy: bool,
    /// The random number of this page.
    seed: u64,
    /// The time of the last node that was connected, minus that of the browser's clock.
    correction_ms: i64,
}

impl Minter {
    /// Continues with a store, without a session. `seed` is random.
    pub(super) fn load(stored: StoredIdentity, seed: u64, has_open_entries: bool) -> Self {
        let mut past = stored.sessions;
        let mut loaded_family = stored.family.unwrap_or(seed);
        if let Some(whole) = stored.whole_session {
            // Format 10 has no family, and all its copies must choose the same one.
            let grant = whole.grant();
            loaded_family = grant.actor.0;
            past.push(PastSession { grant, last_dot: whole.last_dot(), family: loaded_family });
        }

        let last = past.last().copied();
        let last_writer = past.iter().rfind(|one| one.last_dot > 0).copied();
        past.retain(|one| {
            one.last_dot > 0 && one.family == loaded_family
                || [last, last_writer].contains(&Some(*one))
        });

        let family = if has_open_entries { loaded_family } else { seed };
        let correction_ms = stored.correction_ms;
        Self { past, family, loaded_family, seed, correction_ms, ..Self::default() }
    }

    /// Stays in the family of the loaded store, which has unsent writes outside of its outbox.
    pub(super) fn keep_family(&mut self) {
        self.needs_renewal |= self.session.is_some() && self.family != self.loaded_family;
        self.family = self.loaded_family;
    }

    /// Begins a new family if the present one has met a copy, or makes each `CopyCheck` long, as
    /// when each page leaves an unsent write. Call it only without open entries.
    pub(super) fn end_spent_family(&mut self) {
        let is_spent = self.has_met_copy || self.minted_in_family().len() >= LARGE_FAMILY_SESSIONS;
        if is_spent && !self.expects_inherited {
            self.has_met_copy = false;
            self.drop_session();
            self.family = self.family.wrapping_add(self.seed);
        }
    }

    pub(super) fn stored(&self, last_entry: EntryId) -> StoredIdentity {
        StoredIdentity {
            correction_ms: self.correction_ms,
            last_entry,
            sessions: self.sessions().collect(),
            family: Some(self.family),
            ..StoredIdentity::default()
        }
    }

    /// Returns the present session as far as it has come.
    fn present(&self) -> Option<PastSession> {
        let session = self.session.as_ref()?;
        let has_written = session.last_dot() > self.skipped_to;
        let last_dot = if has_written { session.last_dot() } else { 0 };
        Some(PastSession { grant: session.grant(), last_dot, family: self.family })
    }

    fn sessions(&self) -> impl Iterator<Item = PastSession> {
        self.past.iter().copied().chain(self.present())
    }

    /// Returns the time of the cluster when the browser's clock shows `wall`.
    pub(super) const fn time(&self, wall: WallTime) -> WallTime {
        WallTime(wall.0.saturating_add_signed(self.correction_ms))
    }

    /// Notes a node's time, which has arrived when the browser's clock showed `own`. Returns
    /// whether the correction has changed.
    pub(super) fn correct_clock(&mut self, own: WallTime, node: NodeTime) -> bool {
        // The response took up to the whole round trip, and most likely half of it.
        let round_trip_ms = u64::try_from(node.round_trip.as_millis()).unwrap_or(0);
        let likely_ms = node.wall.0.saturating_add(round_trip_ms / 2);
        let is_wrong = self.time(own).0.abs_diff(likely_ms) > round_trip_ms / 2 + TOLERATED_MS;
        if is_wrong {
            self.correction_ms = likely_ms.wrapping_sub(own.0).cast_signed();
        }
        is_wrong
    }

    pub(super) fn grant(&self) -> Option<SessionGrant> {
        self.session.as_ref().map(Session::grant)
    }

    /// Returns whether there is a session that may still bind.
    pub(super) fn may_bind(&self, wall: WallTime) -> bool {
        !self.needs_renewal && self.is_live(wall)
    }

    /// Returns whether there is a session that has not expired.
    pub(super) fn is_live(&self, wall: WallTime) -> bool {
        self.session.as_ref().is_some_and(|session| !session.is_over(wall))
    }

    /// Returns what asks a node for the next session.
    pub(super) fn claim_next(
        &self,
        wall: WallTime,
        has_open_entries: bool,
    ) -> (Option<SessionGrant>, SessionClaim) {
        // A user whose login is gone must be asked for it, and not go on as an anonymous one.
        let last = self.sessions().last().map(|last| last.grant);
        let last = last.filter(|last| has_open_entries || wall < last.expires_at());
        (last, SessionClaim::New(self.family))
    }

    /// Starts to use a new session, whose dots follow `last_dot`. Half of its id is given, so it
    /// can equal an earlier one by chance. It is not used then, and the first write asks again.
    pub(super) fn adopt(&mut self, grant: SessionGrant, last_dot: u64) {
        if self.sessions().all(|one| one.grant.actor != grant.actor) {
            self.session.insert(Session::new(grant)).skip_to(last_dot);
            self.skipped_to = last_dot;
        }
    }

    /// Gives up the session.
    pub(super) fn drop_session(&mut self) {
        self.past.extend(self.present());
        self.session = None;
        self.needs_renewal = false;
    }

    /// Forgets the past sessions, because they are of another cluster or another user. Their family
    /// ends, or their dots would look like those of a copy when that user returns.
    pub(super) fn forget_past(&mut self) {
        self.past.clear();
        self.family = next_family(self.family);
        self.loaded_family = next_family(self.loaded_family);
    }

    /// Returns the dots of `context` that this replica knows to have minted.
    pub(super) fn own_dots(&self, context: &Context) -> Context {
        let mut own = Context::default();
        for (actor, lo, hi) in context.ranges() {
            own.insert_range(actor, lo, hi.min(self.last_dot_of(actor)));
        }
        own
    }

    fn last_dot_of(&self, actor: Actor) -> u64 {
        self.sessions().find(|one| one.grant.actor == actor).map_or(0, |one| one.last_dot)
    }

    /// Returns the last dot of each session of the family. No copy has the present session, and its
    /// later writes can overtake an earlier one, so all its dots count as minted.
    pub(super) fn minted_in_family(&self) -> Vec<Dot> {
        let mut minted = Vec::new();
        for one in self.sessions().filter(|one| one.family == self.family) {
            let n = if Some(one.grant) == self.grant() { u64::MAX } else { one.last_dot };
            minted.push(Dot { actor: one.grant.actor, n });
        }
        minted
    }

    /// Binds an entry. `before` is the joint effect of the earlier entries on its place.
    pub(super) fn bind(
        &mut self,
        wall: WallTime,
        spec: &KeyspaceSpec,
        entry: &Entry,
        before: &mut Seen,
    ) -> Result<BoundOperation, BindError> {
        let Some(session) = &mut self.session else { return Err(BindError::SessionOver) };
        session.set_region(&self.region);

        // The operation has seen the earlier entries, and its own part of the server's state. That
        // part goes into a copy, because the caller uses `before` for the next entry, too.
        let mut copy = (entry.seen != Seen::default()).then(|| before.clone());
        if let Some(seen) = &mut copy {
            seen.merge(&entry.seen);
        }
        let seen = copy.as_mut().unwrap_or(before);
        seen.drop_unproven(session.grant().actor);
        entry.forget_lifetimes(&mut seen.object);

        // `Observed` owns its object, which is lent to it to save a copy.
        let observed =
            Observed { object: std::mem::take(&mut seen.object), contexts: seen.proofs.sealed() };
        let Entry { place, operation, hlc, .. } = entry;
        let intent = Intent {
            place,
            spec,
            operation,
            observed: &observed,
            w: None,
            quorum: None,
            level: entry.level,
        };

        // Between concurrent values, the time of writing decides, not the time of binding. An
        // earlier entry may have got a new timestamp here, and this one must not fall behind it.
        let hlc_before = observed.object.hlc_before(operation);
        let hlc = plausible(*hlc, wall).max(plausible(hlc_before, wall));
        let bound = session.bind_at(hlc.wall(), hlc, &intent);
        seen.object = observed.object;
        self.needs_renewal |= bound == Err(BindError::SessionOver);
        let mut bound = bound?;

        // An offline write also removes the older content that its read has found.
        let mut delta = delta(&bound);
        delta.merge_removal(&entry.overtaken);
        bound.delta = delta.encode();

        // The replica's own state counts as a read.
        bound.has_read = matches!(operation, Operation::Patch(_));
        // A delta that speaks only of its own session needs no proof.
        if delta.purged_through().is_none()
            && delta.reach().actors().all(|actor| actor == bound.grant.actor)
        {
            bound.contexts.clear();
        }
        Ok(bound)
    }

    /// Records the outcome of a bound operation. Returns the outcome that may be reported.
    pub(super) fn verdict(&mut self, dot: Dot, verdict: Verdict) -> Verdict {
        match &mut self.session {
            Some(session) if session.grant().actor == dot.actor => session.verdict(dot, verdict),
            // A past session binds nothing that could depend on the outcome.
            Some(_) | None => verdict,
        }
    }
}

/// Returns the family that follows one whose sessions are forgotten. It is not random, so
/// that copies which leave the same family stay related.
const fn next_family(family: u64) -> u64 {
    family.wrapping_add(1)
}

/// Returns `hlc`, or the present time if `hlc` is too far in the future. It then comes from a clock
/// that was set wrongly, and a node would refuse it.
fn plausible(hlc: Hlc, wall: WallTime) -> Hlc {
    if hlc.is_implausible(wall) { Hlc::default().next(wall) } else { hlc }
}

/// Sessions at which a family ends as soon as it can. Guess: its checks then have 500 bytes.
const LARGE_FAMILY_SESSIONS: usize = 32;
/// Largest proven error of the browser's clock that is not corrected, in ms. Guess: the clocks of
/// nodes differ by less. With a smaller value, each change of the node would change the correction.
/// With a larger one, a write could count as older than an edit that came before it.
const TOLERATED_MS: u64 = 20;
