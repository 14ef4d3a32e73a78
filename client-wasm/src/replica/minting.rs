//! The session that binds this replica's operations, and the check that the store is not an older
//! copy.
//!
//! A session must never *mint* (use) a dot twice, because nodes would take the second write for a
//! repetition of the first. But a browser's profile can be restored from a backup, and the stored
//! session would then continue at an old dot. So before a bound operation is sent, the host also
//! stores the session's last dot outside of the database. That record is the *witness*. If the
//! store is behind the witness, the store was rolled back or copied, and the replica gives up its
//! session.
//!
//! Limit: the check fails if store and witness were rolled back or copied together. Then the
//! replica notices the problem only when a node sends an object with a later dot of its session.
//! Until then it may use dots twice.

use serde::{Deserialize, Serialize};
use shoal_client::session::{
    BindError, BoundOperation, Intent, Observed, Session, StoredSession, Verdict,
};
use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::client::{KeyspaceSpec, SessionGrant};
use shoal_protocol::id::Actor;
use shoal_protocol::object::Operation;
use shoal_protocol::time::{Hlc, WallTime};

use super::NodeTime;
use super::outbox::{Entry, EntryId, delta};
use super::seen::Seen;

/// The last bound operation, as the host stores it outside of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    pub actor: Actor,
    /// The session's last dot.
    pub dot: u64,
    /// The last outbox entry that was bound.
    pub entry: EntryId,
}

/// The session as it is stored in the database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredIdentity {
    session: Option<StoredSession>,
    /// The session that the witness named when this record was written. If the witness now names
    /// neither this session nor `session`, the store is an older copy.
    witnessed: Option<Actor>,
    correction_ms: i64,
    /// The entry in that witness. If the witness is lost, later ones must still cover it.
    #[serde(default)]
    last_entry: EntryId,
}

/// The session, the state of its witness, and the correction of the browser's clock.
#[derive(Debug, Default)]
pub(super) struct Minter {
    pub(super) session: Option<Session>,
    /// The region of the connection.
    pub(super) region: String,
    /// Whether the session has refused to bind an operation that a new session could bind.
    needs_renewal: bool,
    /// The session that the last witness names.
    witnessed: Option<Actor>,
    /// The outbox entry in the last witness.
    pub(super) last_entry: EntryId,
    /// The time of the last node that was connected, minus that of the browser's clock.
    correction_ms: i64,
}

impl Minter {
    /// Restores the stored session. If the witness shows that the store is an older copy, there is
    /// no session, and the returned id is that of the last outbox entry that may have been sent.
    pub(super) fn load(
        stored: StoredIdentity,
        witness: Option<Witness>,
    ) -> (Self, Option<EntryId>) {
        let session = stored.session.map(StoredSession::reopen);
        let is_current = match (&session, witness) {
            // The usual case. The store may be ahead, because the witness is written after the
            // commit.
            (Some(session), Some(witness)) if session.grant().actor == witness.actor => {
                session.last_dot() >= witness.dot
            }
            // The stored session has sent nothing yet, or there is none. Then the witness must
            // still be the one that the store knows of.
            (Some(_) | None, _) => witness.map(|witness| witness.actor) == stored.witnessed,
        };
        let session = session.filter(|_| is_current);
        let last_entry = witness.map_or(stored.last_entry, |witness| witness.entry);
        let witnessed = witness.map(|witness| witness.actor);
        let minter = Self {
            session,
            region: String::new(),
            needs_renewal: false,
            witnessed,
            last_entry,
            correction_ms: stored.correction_ms,
        };
        // If the witness is gone, any entry may have been sent.
        let sent_through = witness.map_or(EntryId(u64::MAX), |witness| witness.entry);
        (minter, (!is_current).then_some(sent_through))
    }

    pub(super) fn stored(&self) -> StoredIdentity {
        let Self { witnessed, correction_ms, last_entry, .. } = *self;
        StoredIdentity {
            session: self.session.clone().map(Session::suspend),
            witnessed,
            correction_ms,
            last_entry,
        }
    }

    /// Returns the time of the cluster when the browser's clock shows `wall`.
    pub(super) const fn time(&self, wall: WallTime) -> WallTime {
        WallTime(wall.0.saturating_add_signed(self.correction_ms))
    }

    /// Notes a node's time, which has arrived when the browser's clock showed `own`. Returns whether
    /// the correction has changed.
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

    /// Starts to use a new session.
    pub(super) fn adopt(&mut self, grant: SessionGrant) {
        self.session = Some(Session::new(grant));
        self.needs_renewal = false;
    }

    /// Gives up the session.
    pub(super) fn drop_session(&mut self) {
        self.session = None;
        self.needs_renewal = false;
    }

    /// Returns whether `context` has dots of this session that this replica never minted. Then a
    /// copy of the replica uses the same session.
    pub(super) fn is_used_by_copy(&self, context: &Context) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| context.max(session.grant().actor) > session.last_dot())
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
        self.session.as_mut().map_or(Verdict::Unknown, |session| session.verdict(dot, verdict))
    }

    /// Continues without a witness. From then on, a missing witness does not show that the store is
    /// old.
    pub(super) const fn forget_witness(&mut self) {
        self.witnessed = None;
    }

    /// Returns the witness for the stored operations `bound` of this session, if it is newer than
    /// `last`.
    pub(super) fn witness_after(
        &mut self,
        last: Option<Witness>,
        bound: &[(EntryId, Dot)],
    ) -> Option<Witness> {
        let actor = self.session.as_ref()?.grant().actor;
        let known = last.filter(|last| last.actor == actor).map_or(0, |last| last.dot);
        let newer: Vec<_> =
            bound.iter().copied().filter(|(_, dot)| dot.actor == actor && dot.n > known).collect();
        self.witness(&newer)
    }

    /// Returns the witness that the host must store before the operations `bound` are sent.
    pub(super) fn witness(&mut self, bound: &[(EntryId, Dot)]) -> Option<Witness> {
        let last = bound.iter().map(|(_, dot)| *dot).max()?;
        let entry = bound.iter().map(|(id, _)| *id).fold(self.last_entry, EntryId::max);
        self.witnessed = Some(last.actor);
        self.last_entry = entry;
        Some(Witness { actor: last.actor, dot: last.n, entry })
    }
}

/// Returns `hlc`, or the present time if `hlc` is too far in the future. It then comes from a clock
/// that was set wrongly, and a node would refuse it.
fn plausible(hlc: Hlc, wall: WallTime) -> Hlc {
    if hlc.is_implausible(wall) { Hlc::default().next(wall) } else { hlc }
}

/// Largest proven error of the browser's clock that is not corrected, in ms. Guess: the clocks of
/// nodes differ by less. With a smaller value, each change of the node would change the correction.
/// With a larger one, a write could count as older than an edit that came before it.
const TOLERATED_MS: u64 = 20;
