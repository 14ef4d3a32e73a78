//! Validates a write: its first replica checks the delta against the stored object, for all
//! replicas.
//!
//! Dynamo stores opaque bytes, and has nothing to check. In Shoal a key has a type, objects have
//! limits, and clients have quotas. The coordinator cannot check those without the object. If each
//! replica did, they could disagree, and one would refuse what another had stored. So one replica
//! decides, and the others merge what it has accepted (`quorum::write`).
//!
//! The checks keep clients from mistakes and bound the growth of objects; they are not exact. Two
//! concurrent writes can each pass at another replica, and exceed a limit together. Merging keeps
//! both.
//!
//! Source: docs/design/requests.md#writes; docs/design/data-model.md#limits.

use std::mem::take;

use bytes::Bytes;
use shoal_protocol::client::CopyCheck;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Actor;
use shoal_protocol::object::{
    Conflict, Limits, Object, TypeTag, floors_known, validate_concurrent,
};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::{Calendar, Now, WallTime};
use shoal_storage::RowKey;

use super::backpressure::space::{LastSpace, RowWrite};
use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect};
use crate::cluster::quotas::Quotas;
use crate::rules::Rule;

/// What the client of a write asks for; see `ReplicaRequest::Validate`.
#[derive(Clone, Copy)]
pub(super) struct WriterTerms<'a> {
    /// The client's session, if it is optional: the client could also write without it.
    pub(super) optional_session: Option<Actor>,
    /// Whether a last-write-wins value is refused if any stored value would hide it.
    pub(super) must_win: bool,
    /// Whether the delta is a patch that is based on a read. Values of another type then count as
    /// concurrent with it, not as a mistake.
    pub(super) has_read: bool,
    /// Whether the write may give its type to a key that this replica lacks.
    pub(super) may_create: bool,
    /// Set if a copy of the client's store may have made the same write.
    pub(super) copy_check: Option<&'a CopyCheck>,
    /// Whether the write is a put that prolongs its document.
    pub(super) prolongs: bool,
}

impl<T: Clone> Replica<T> {
    /// Checks a client's delta against the stored object. If it passes, takes its `bytes` and
    /// applies it.
    pub(super) fn validate(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        bytes: &mut Bytes,
        terms: WriterTerms<'_>,
    ) -> Result<(), Unserved> {
        let WriterTerms { optional_session, must_win, has_read, may_create, copy_check, prolongs } =
            terms;

        // One very busy key must not fill the memtable faster than it can be flushed.
        if self.store.awaits_flush(key) {
            return Err(Refusal::overloaded(Resource::Writes).into());
        }
        let checks = self.write_checks(&cx, key, has_read);
        let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
        let object = visible.object();
        self.writes_near_limits += u64::from(is_near_limit(object, &self.limits));

        // Two copies of a browser's store can send one write at the same moment, under two
        // sessions. Both have passed their coordinators' reads then, and only this replica sees
        // both.
        if copy_check.is_some_and(|check| check.finds_copy_in(object)) {
            return Err(Refusal::Request(RequestError::WrittenByCopy).into());
        }

        // Each session that writes to a key stays in its context for days. A key with too many is
        // *crowded*, and asks further clients to write without their session.
        if optional_session.is_some_and(|session| self.limits.crowds_out(object, session)) {
            return Err(Refusal::Request(RequestError::Crowded).into());
        }

        // Decode the delta only now. While the request waited for its row, the decoded form could
        // have taken many times the memory.
        let mut delta = Object::decode_shared(bytes).map_err(|_| Refusal::Malformed)?;
        check_first_type(object, &delta, may_create, cx.now.wall)?;
        match checks.check_content(object, &delta, must_win) {
            // The context has too many gaps for this session, but a write without one leaves none.
            Err(Refusal::Request(error))
                if optional_session.is_some() && error.is_crowding_by_gaps() =>
            {
                return Err(Refusal::Request(RequestError::Crowded).into());
            }
            // Concurrent first writes have left the key with two types. A put must replace both,
            // which only one that a replica binds can do without a read.
            Err(Refusal::Request(RequestError::WrongType {
                wanted: TypeTag::Register, ..
            })) if optional_session.is_some()
                && must_win
                && object.has_value_beside_other_type() =>
            {
                return Err(Refusal::Request(RequestError::Crowded).into());
            }
            verdict => verdict?,
        }

        // The client has bound the delta to an older state of a counter, which has since expired or
        // been summed up by tombstone GC. Merging the delta would give a wrong total.
        if object.is_sum_split_by(&delta, self.calendar.horizon) || object.is_revived_by(&delta) {
            return Err(Refusal::Request(RequestError::CounterChanged).into());
        }
        checks.take_space(object, &delta, &mut self.last_space, &self.quotas)?;
        self.complete_unread(&cx, key, &mut delta, bytes)?;
        if prolongs {
            self.prolong_fields(&cx, key, &mut delta, bytes)?;
        }

        // Store the delta. `Validated` leaves before the sync, so that the disks of all replicas
        // work at the same time. Only the ack counts towards the quorum.
        let lsn = self.store.apply(key, &delta, take(bytes), &mut self.store_effects);
        cx.out.push(ReplicaEffect::Respond {
            to: cx.from.clone(),
            response: PeerResponse::Validated,
        });
        let ack = ReplicaEffect::Ack { to: cx.from, partition: cx.partition, lsn, minted: None };
        self.ack_with_backpressure(cx.now, lsn, ack, cx.out);
        Ok(())
    }

    /// Prepares the checks of a client's write to `key`.
    pub(super) fn write_checks<'k>(
        &self,
        cx: &RequestContext<'_, T>,
        key: &'k RowKey,
        has_read: bool,
    ) -> WriteChecks<'k> {
        let write = RowWrite::new(cx.tenant, key, &self.store);
        let is_lww = self.store.is_lww(key);
        WriteChecks {
            key,
            write,
            is_lww,
            limits: self.limits,
            now: cx.now,
            calendar: self.calendar,
            has_read,
        }
    }
}

/// The checks that a write must pass at its first replica, whether a session or that replica has
/// bound it.
pub(super) struct WriteChecks<'a> {
    key: &'a RowKey,
    write: RowWrite<'a>,
    is_lww: bool,
    limits: Limits,
    now: Now,
    calendar: Calendar,
    /// As in `client::Write`.
    has_read: bool,
}

impl WriteChecks<'_> {
    /// Checks the actor, the type and the limits of a delta.
    pub(super) fn check_fit(&self, current: &Object, delta: &Object) -> Result<(), Refusal> {
        check_actor(delta, self.calendar)?;
        // The delta resets a counter beyond the additions that this replica knows, so it could
        // remove future ones, too. A replica that is up to date can tell whether they exist.
        if !floors_known(current, delta, self.calendar.horizon) {
            return Err(Refusal::Behind);
        }
        validate_concurrent(current, delta, &self.limits, self.now.wall, self.has_read)
            .map_err(|refusal| Refusal::Request(refusal.into()))
    }

    /// Checks all that `check_fit` does, and that a last-write-wins value would not lose at once.
    pub(super) fn check_content(
        &self,
        current: &Object,
        delta: &Object,
        must_win: bool,
    ) -> Result<(), Refusal> {
        self.check_fit(current, delta)?;
        if self.is_lww { check_date(current, delta, must_win, self.now.wall) } else { Ok(()) }
    }

    /// Charges a delta to the disk and the quotas. This comes last, because a refused write must
    /// not count.
    pub(super) fn take_space(
        &self,
        current: &Object,
        delta: &Object,
        disk: &mut LastSpace,
        quotas: &Quotas,
    ) -> Result<(), Refusal> {
        disk.admit(self.write, current, delta)?;
        quotas.admit(self.now.instant, self.key, current, delta).map_err(Refusal::Request)
    }
}

/// Refuses to make a counter, a set or a flag of a key that shows nothing here, unless the write
/// `may_create` one. This replica may only have missed a write of another type. Values are exempt,
/// because each first put would otherwise take a further round trip.
pub(super) fn check_first_type(
    current: &Object,
    delta: &Object,
    may_create: bool,
    wall: WallTime,
) -> Result<(), Refusal> {
    let is_checked = |tag| matches!(tag, TypeTag::Counter | TypeTag::Set | TypeTag::Flag);
    let is_first = !may_create
        && delta.live_types().any(is_checked)
        && current.is_absent(Conflict::Siblings, wall);
    if is_first && !Rule::FirstTypeNeedsQuorum.is_broken() { Err(Refusal::Absent) } else { Ok(()) }
}

/// Checks that no older value of a last-write-wins key hides the value of `delta` by a later date.
/// The client would take the ack for success, although no read shows its value. With the error, it
/// can bind the write again under a later date.
pub(super) fn check_date(
    current: &Object,
    delta: &Object,
    must_win: bool,
    wall: WallTime,
) -> Result<(), Refusal> {
    let later = current.superseding(delta, must_win, wall).filter(|_| !Rule::PutsWin.is_broken());
    later.map_or(Ok(()), |hlc| Err(Refusal::Request(RequestError::Superseded { hlc })))
}

/// Checks a client's write against the calendar of tombstone GC. Each actor ends on a certain day.
/// Once that day is over, other replicas may begin to purge the actor, so its writes are refused.
pub(super) fn check_actor(delta: &Object, calendar: Calendar) -> Result<(), Refusal> {
    // The delta claims to have seen all writes up to a day that is not over for this node, because
    // its client has read from nodes that went on without this one. Merging it would drop the
    // writes of that day that only this node has.
    if delta.purged_through() > calendar.closed() && !Rule::FloorsAreKnown.is_broken() {
        return Err(Refusal::Behind);
    }
    let has_ended = !calendar.closed().is_none() && delta.is_of_ended_actor(calendar.closed());
    if has_ended && !Rule::ActorsEnd.is_broken() {
        Err(Refusal::Request(RequestError::SessionExpired))
    } else {
        Ok(())
    }
}

/// Returns whether an object has used more than three quarters of its size limit, or of the
/// sessions that may write to it.
pub(super) fn is_near_limit(object: &Object, limits: &Limits) -> bool {
    let is_most = |part: usize, whole: usize| part > whole / 4 * 3;
    is_most(object.weight(), limits.object_bytes_max)
        || is_most(object.context().ranges_count(), limits.session_actors_max)
}
