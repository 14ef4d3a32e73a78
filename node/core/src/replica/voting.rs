//! Votes on the states of keys in consistent keyspaces: this replica is an acceptor of Paxos for
//! each of its keys.
//!
//! An acceptor answers `Prepare` with a promise to ignore all lower ballots, and `Accept` by
//! storing the proposed state, unless it has promised a higher ballot (Paxos Made Simple, §2.2). As
//! in CASPaxos, the value is the key's whole state, and there is no log. Promises are made for an
//! *epoch*, a range of ballots, so that one `Prepare` serves many writes.
//!
//! Promises and accepted states are deltas of the key's object, so a vote is an ordinary write.
//!
//! Invariant: a vote leaves only when the object that it describes is synced. An acceptor that
//! forgot a promise in a crash could let two values be chosen.
//! Source: docs/design/conditional-writes.md#rounds.

use bytes::Bytes;
use shoal_protocol::conditional::{Epoch, OmittedValue, Standing, Vote, VoteRequest};
use shoal_protocol::object::{Object, Versioned};
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::Calendar;
use shoal_storage::{DiskSpace, RowKey};

use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect};
use crate::rules::Rule;

/// Returns the vote of a replica whose object has the canonical bytes `held`, and the delta that it
/// must store first.
///
/// # Errors
/// `Malformed`: one of the objects does not decode. `Behind`: the replica lacks an omitted value.
pub fn vote(
    held: &Bytes,
    request: &VoteRequest,
    calendar: Calendar,
) -> Result<(Vote, Option<(Object, Bytes)>), Refusal> {
    let before = Standing::of(&Object::context_in(held).map_err(|_| Refusal::Malformed)?);
    // The proposer gets the object only if it is newer than the one that it has.
    let shown = |have| (before.accepted > have).then(|| held.clone());
    // Tombstone GC purges rows together with their promises. So every key counts as having promised
    // the epoch at the start of yesterday, and a late request cannot revive a purged row.
    let floor = if Rule::ClosedDaysTakeNoVotes.is_broken() {
        Epoch(0)
    } else {
        Epoch::floor(calendar.closed())
    };
    let promised = before.promised.max(floor);
    let refusal =
        (Vote { is_granted: false, standing: Standing { promised, ..before }, object: None }, None);

    Ok(match request {
        VoteRequest::Read { have } => {
            (Vote { is_granted: true, standing: before, object: shown(*have) }, None)
        }
        VoteRequest::Prepare { epoch, have } => {
            // Each epoch is promised only once, so two proposers cannot both win it.
            if *epoch < promised || *epoch == promised && !Rule::EpochsAreUnique.is_broken() {
                return Ok(refusal);
            }

            let standing = Standing { promised: *epoch, ..before };
            let promise = epoch.promise();
            let bytes = promise.encode();
            (Vote { is_granted: true, standing, object: shown(*have) }, Some((promise, bytes)))
        }
        VoteRequest::Accept { object: bytes, omitted } => {
            let object = Object::decode_shared(bytes).map_err(|_| Refusal::Malformed)?;
            let standing = Standing::of(object.context());
            let is_outdated =
                standing.accepted.epoch() < promised && !Rule::PromisesAreKept.is_broken();
            // Keep the promise, and never go back to an earlier state if requests are reordered.
            if is_outdated || standing.accepted < before.accepted {
                return Ok(refusal);
            }

            let delta = match omitted {
                Some(omitted) => restore(&object, *omitted, held)?,
                None => (object, bytes.clone()),
            };
            (Vote { is_granted: true, standing, object: None }, Some(delta))
        }
    })
}

/// Returns the object of an accept with its omitted value, and its canonical bytes.
fn restore(sent: &Object, omitted: OmittedValue, held: &Bytes) -> Result<(Object, Bytes), Refusal> {
    let held = Object::decode_shared(held).map_err(|_| Refusal::Malformed)?;
    let (sent, held) = Versioned::of(sent).zip(Versioned::of(&held)).ok_or(Refusal::Malformed)?;
    let object = sent.restored(omitted, &held).ok_or(Refusal::Behind)?.object();
    let bytes = object.encode();
    Ok((object, bytes))
}

impl<T: Clone> Replica<T> {
    pub(super) fn vote(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        request: &VoteRequest,
    ) -> Result<(), Unserved> {
        let free_space = self.store.free_space();
        let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
        let held = visible.bytes();
        let held_lsn = visible.lsn();
        let (vote, delta) = vote(&held, request, self.calendar)?;

        let voted = |lsn| ReplicaEffect::Voted { to: cx.from, partition: cx.partition, lsn, vote };
        let Some((delta, bytes)) = delta else {
            self.respond_when_synced(held_lsn, voted(held_lsn), cx.out);
            return Ok(());
        };

        // A promise, or the same write under a new ballot, is no change for a watch.
        let is_hidden = matches!(request, VoteRequest::Prepare { .. })
            || visible.object().has_same_write(&delta);

        // A nearly full disk still lets existing keys be read, deleted and renewed.
        let is_new = Object::context_in(&held).is_ok_and(|context| context.is_empty());
        let step = if free_space >= DiskSpace::Scarce && !is_new {
            BareStep::of(&held, &delta)
        } else {
            None
        };
        if free_space >= DiskSpace::Low
            && step.is_none()
            && (is_new || bytes.len() > held.len() + STORED_RESULTS_BYTES)
        {
            return Err(Refusal::Full.into());
        }
        // While space is only scarce, other writes are limited by their senders' shares, but
        // deletes are not.
        let deletes = || {
            !is_new
                && delta.has_only_ledger()
                && Object::decode(&held).is_ok_and(|held| !held.has_only_ledger())
        };
        if step == Some(BareStep::Continues) {
            // A refusal would keep keys blocked. The proposer limits the size of records.
        } else if free_space >= DiskSpace::Low || free_space == DiskSpace::Scarce && deletes() {
            self.last_space.grow(cx.tenant, bytes.len().saturating_sub(held.len()))?;
        } else if free_space == DiskSpace::Scarce {
            let added =
                self.last_space.add(cx.tenant, key, (!is_new).then_some(held.len()), bytes.len());
            // The proposer lets a stopped tenant renew its locks.
            if step.is_none() && (is_new || bytes.len() > held.len() + STORED_RESULTS_BYTES) {
                added?;
            }
        }

        let lsn = self.store.apply(key, &delta, bytes, &mut self.store_effects);
        if is_hidden {
            self.store.hide_from_watches(key, held_lsn, lsn);
        }
        self.ack_with_backpressure(cx.now, lsn, voted(lsn), cx.out);
        Ok(())
    }
}

/// A vote for a key with a transaction, which adds no bytes of values. A nearly full disk takes it,
/// so that transactions can end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BareStep {
    /// The row gets its first intent or open record.
    Opens,
    /// The row already has one.
    Continues,
}

impl BareStep {
    fn of(held: &Bytes, delta: &Object) -> Option<Self> {
        let before = Versioned::of(&Object::decode_shared(held).ok()?)?;
        let after = Versioned::of(delta)?;
        if after.values_bytes() > before.values_bytes() {
            None
        } else if before.ledger.has_open_transaction() {
            Some(Self::Continues)
        } else {
            after.ledger.has_open_transaction().then_some(Self::Opens)
        }
    }
}

/// Bytes by which a row may grow on a nearly full disk: the outcomes of a few writes, which it
/// keeps to recognize their retries.
const STORED_RESULTS_BYTES: usize = 256;
