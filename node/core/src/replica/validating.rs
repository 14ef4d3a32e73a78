//! Validates the delta of a session: the first replica of a write checks it against the stored object, for all replicas.
//!
//! Source: docs/design/requests.md#writes.

use std::mem::take;

use bytes::Bytes;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Limits, Object, floors_known, validate_concurrent};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::{Calendar, WallTime};
use shoal_storage::RowKey;
use shoal_storage::rules::Rule;

use super::backpressure::space::RowWrite;
use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect};

/// What the client of a bound write asks for; see `ReplicaRequest::Validate`.
#[derive(Clone, Copy)]
pub(super) struct WriterTerms {
    pub(super) visitor: Option<Actor>,
    pub(super) must_win: bool,
    pub(super) has_read: bool,
}

impl<T: Clone> Replica<T> {
    /// Checks a client's delta against the stored object. If it passes, takes its `bytes` and applies it.
    pub(super) fn validate(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        bytes: &mut Bytes,
        WriterTerms { visitor, must_win, has_read }: WriterTerms,
    ) -> Result<(), Unserved> {
        if self.store.awaits_flush(key) {
            return Err(Refusal::overloaded(Resource::Writes).into());
        }
        let write = RowWrite::new(cx.tenant, key, &self.store);
        let is_lww = self.store.is_lww(key);
        let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
        let object = visible.object();
        self.writes_near_limits += u64::from(is_near_limit(object, &self.limits));
        if visitor.is_some_and(|session| self.limits.crowds_out(object, session)) {
            return Err(Refusal::Request(RequestError::Crowded).into());
        }

        // The delta stays encoded while it waits, because a decoded one can take many times the memory.
        let delta = Object::decode_shared(bytes).map_err(|_| Refusal::Malformed)?;
        let checks = Checks { limits: &self.limits, wall: cx.now.wall, calendar: self.calendar, has_read };
        match checks.run(object, &delta) {
            Err(Refusal::Request(error)) if visitor.is_some() && error.is_crowding_by_gaps() => {
                return Err(Refusal::Request(RequestError::Crowded).into());
            }
            verdict => verdict?,
        }
        if object.is_sum_split_by(&delta, self.calendar.horizon) || object.is_revived_by(&delta) {
            return Err(Refusal::Request(RequestError::CounterChanged).into());
        }
        if is_lww {
            check_date(object, &delta, must_win, cx.now.wall)?;
        }
        self.last_space.admit(write, object, &delta)?;
        self.quotas.admit(cx.now.instant, key, object, &delta).map_err(Refusal::Request)?;

        let lsn = self.store.apply(key, &delta, take(bytes), &mut self.store_effects);
        cx.out.push(ReplicaEffect::Respond { to: cx.from.clone(), response: PeerResponse::Validated });
        let ack = ReplicaEffect::Ack { to: cx.from, partition: cx.partition, lsn, minted: None };
        self.leave_with_backpressure(cx.now, lsn, ack, cx.out);
        Ok(())
    }
}

/// What a delta is checked by.
pub(super) struct Checks<'a> {
    pub(super) limits: &'a Limits,
    pub(super) wall: WallTime,
    pub(super) calendar: Calendar,
    /// As in `client::Write`.
    pub(super) has_read: bool,
}

impl Checks<'_> {
    /// Checks a delta against the stored object. `Behind`: the delta removes additions to a counter that this
    /// replica does not know yet, and another replica may validate it.
    pub(super) fn run(&self, current: &Object, delta: &Object) -> Result<(), Refusal> {
        check_actor(delta, self.calendar)?;
        if !floors_known(current, delta, self.calendar.horizon) {
            return Err(Refusal::Behind);
        }
        validate_concurrent(current, delta, self.limits, self.wall, self.has_read)
            .map_err(|refusal| Refusal::Request(refusal.into()))
    }
}

/// Checks that no older value of an `lww` key hides the value of `delta`; see `Object::superseding`.
pub(super) fn check_date(current: &Object, delta: &Object, must_win: bool, wall: WallTime) -> Result<(), Refusal> {
    let later = current.superseding(delta, must_win, wall).filter(|_| !Rule::PutsWin.is_broken());
    later.map_or(Ok(()), |hlc| Err(Refusal::Request(RequestError::Superseded { hlc })))
}

/// Checks that the actor of a client's write has not ended. Other replicas may purge it as soon as its day is settled.
pub(super) fn check_actor(delta: &Object, calendar: Calendar) -> Result<(), Refusal> {
    // The client has read from nodes that have gone on without this one. Its floor would drop writes that only this one has.
    if delta.purged_through() > calendar.closed() && !Rule::FloorsAreKnown.is_broken() {
        return Err(Refusal::Behind);
    }
    let has_ended = !calendar.closed().is_none() && delta.is_of_ended_actor(calendar.closed());
    if has_ended && !Rule::ActorsEnd.is_broken() { Err(Refusal::Request(RequestError::SessionExpired)) } else { Ok(()) }
}

/// Returns whether an object has used more than three quarters of its size limit, or of the sessions that may
/// write to it.
pub(super) fn is_near_limit(object: &Object, limits: &Limits) -> bool {
    let is_most = |part: usize, whole: usize| part > whole / 4 * 3;
    is_most(object.weight(), limits.object_bytes_max)
        || is_most(object.context().ranges_count(), limits.session_actors_max)
}
