//! Restricted writes: those of a client that may only create keys, only delete them, or only change
//! certain fields.
//!
//! The form of a request does not show whether it keeps to such a *restriction*. A put creates a
//! key or replaces it, depending on what is stored, and a context can remove any field. So the
//! coordinator holds a *trial* before the write starts: it reads the key from a quorum, applies the
//! write to that copy in memory, and checks what has changed.
//!
//! Invariants: the write starts only if the trial meets a restriction. Only a client with the right
//! to delete can remove what the copy lacked.
//! Source: docs/design/login.md#restricted-writes.

use shoal_protocol::access::{Restriction, WriteRefusal};
use shoal_protocol::causality::{Context, Dot, EncodedContext};
use shoal_protocol::client::{ClientResponse, Get, QuorumMode};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Mint, Object, TrialWrite, bind_offline, bind_read, merge};
use shoal_protocol::time::WallTime;

use super::Write;
use super::payload::Payload;
use crate::quorum::{ClusterView, Scope, validate};
use crate::rules::Rule;

/// What the trial of a write needs, until its read has ended.
#[derive(Debug)]
pub(super) struct PendingTrial {
    /// The events of other actors that the write names. A read that lacks some would not show its
    /// whole effect.
    named: EncodedContext,
    restrictions: Vec<Restriction>,
}

impl Write {
    /// Lets this write start only if it meets one of the `restrictions`. The caller includes
    /// `Delete` in them only if the write is a removal.
    pub(crate) fn restrict(
        &mut self,
        cluster: ClusterView<'_>,
        session: Actor,
        restrictions: Vec<Restriction>,
    ) -> Result<(), RequestError> {
        let info = validate::keyspace(cluster, self.place.keyspace)?;

        // This client may be unable to read the key. A check that listed the sessions of others
        // would tell it who has written there.
        if let Payload::Bound { copy_check: Some(check), .. } = &mut self.content.payload {
            check.minted.retain(|dot| dot.actor.is_related_to(session));
        }

        // The *reach* of a write is all events that it names, and could therefore remove.
        let reach = match &self.content.payload {
            Payload::Bound { delta, .. } => Some(decode(delta)?.reach()),
            Payload::Unbound { offline: Some(terms), .. } => Some(decode(&terms.removal)?.reach()),
            Payload::Unbound { observed, .. } => observed.clone(),
            Payload::Sent => None,
        };
        // A key of an expiring keyspace has one value and forgets its events, so they need not be
        // read. And a delete without a context removes the whole key, which needs no trial.
        let reach = reach.filter(|_| info.spec.ttl_max_s().is_none());
        if reach.is_none() && restrictions.contains(&Restriction::Delete) {
            return Ok(());
        }

        // The trial of the next write must see this one, or a client could create the same key
        // twice. So the write gets a strict quorum of at least the keyspace's size and level.
        if restrictions != [Restriction::Delete] {
            let scope = Scope::Client(self.quorum.scope.level().max(info.spec.level));
            let wanted = validate::Wanted {
                w: self.quorum.w.filter(|_| !self.quorum.is_weak),
                quorum: Some(QuorumMode::Strict),
                scope,
            };
            let payload = std::mem::replace(&mut self.content.payload, Payload::Sent);
            let mut strict = Self::new(cluster, info, self.place.clone(), wanted, payload)?;
            strict.content.version = self.content.version.take();
            strict.content.returns_delta = self.content.returns_delta;
            strict.content.trace = self.content.trace;
            strict.document_write = self.document_write.take();
            strict.is_relaxed = false;
            *self = strict;
        }

        // The read must show all of the reach, except for the session's own events. These include
        // the write itself, which no replica has yet.
        let reach = reach.unwrap_or_default();
        let mut own = Context::default();
        own.insert_range(session, 0, reach.max(session));
        let named = EncodedContext::seal(cluster.context_keys, &self.place, &reach.minus(&own));
        self.trial = Some(Box::new(PendingTrial { named, restrictions }));
        Ok(())
    }

    /// Returns the read that `try_on` needs, if any.
    pub(crate) fn read_for_trial(&self) -> Option<Get> {
        let min_ctx = Some(self.trial.as_ref()?.named.clone());
        Some(Get {
            place: self.place.clone(),
            r: None,
            min_ctx,
            level: Some(self.quorum.scope.level()),
        })
    }

    /// Tries a restricted write on the result of that read. Returns an error if it must not start.
    pub(super) fn try_on(
        &mut self,
        cluster: ClusterView<'_>,
        read: &Result<ClientResponse, RequestError>,
    ) -> Result<(), RequestError> {
        let Some(pending) = self.trial.take() else { return Ok(()) };
        let spec = &validate::keyspace(cluster, self.place.keyspace)?.spec;
        let wall = cluster.now.wall;
        let found = match read {
            Ok(ClientResponse::Got(got)) => decode(&got.object)?,
            Err(RequestError::ContextLost { object }) => decode(object)?,
            Err(error) => return Err(error.clone()),
            Ok(_) => return Err(UNREADABLE),
        };

        // No replica has some of the events that the write names. They can still arrive, from a
        // hint for example, and the write would then remove content that the trial has not seen.
        let lacks_events = read.is_err();
        let only_inserts =
            pending.restrictions.iter().all(|one| matches!(one, Restriction::Insert(_)));
        let delta = match self.pin_to(&found, wall) {
            Ok(delta) => delta,
            // The error may describe the stored content, which this caller cannot read.
            Err(_) if only_inserts && !found.is_vacant() => return Err(WriteRefusal::Exists.into()),
            Err(error) => return Err(error),
        };
        let trial = TrialWrite::new(&found, &delta, spec, wall);
        Restriction::check_any(&pending.restrictions, |restriction| {
            match restriction.check(&trial) {
                Err(WriteRefusal::Exists) if Rule::CreatesNeedAbsentKeys.is_broken() => Ok(()),
                Err(WriteRefusal::Required { .. }) if Rule::RequiredFieldsStay.is_broken() => {
                    Ok(())
                }
                Err(WriteRefusal::Grows { .. }) if Rule::FieldsStayWithinMaxBytes.is_broken() => {
                    Ok(())
                }
                Err(
                    WriteRefusal::ChangesUnlisted { .. } | WriteRefusal::DeletesUnlisted { .. },
                ) if Rule::UnlistedFieldsStay.is_broken() => Ok(()),
                Ok(()) if lacks_events && *restriction != Restriction::Delete => {
                    Err(WriteRefusal::UnknownEvents)
                }
                verdict => verdict,
            }
        })?;

        // The trial has ignored any values that the delta brings under dots that are already
        // removed. Make sure that replicas ignore them, too.
        if let Payload::Bound { delta: sent, .. } = &mut self.content.payload
            && let Some(correction) = trial.correction()
        {
            *sent = merge(&delta, &correction).encode();
        }
        Ok(())
    }

    /// Returns the delta that the write would have at a replica with the object `found`. An
    /// operation without a context gets that of `found`, so that it cannot replace anything that
    /// arrives after the trial.
    fn pin_to(&mut self, found: &Object, wall: WallTime) -> Result<Object, RequestError> {
        match &mut self.content.payload {
            Payload::Bound { delta, .. } => decode(delta),
            Payload::Unbound { operation, observed, is_blind, offline, seen_totals, .. } => {
                *is_blind = false;
                let seen = observed.get_or_insert_with(|| found.context().clone());

                // Bind the operation as a replica would. This delta serves only the trial.
                let date = offline
                    .as_ref()
                    .map(|terms| terms.date)
                    .filter(|date| !date.is_implausible(wall));
                let hlc = date.unwrap_or_else(|| found.hlc_before(operation).next_write(wall));
                let prev = found.context().max(TRIAL_ACTOR);
                let dot =
                    Dot { actor: TRIAL_ACTOR, n: prev.saturating_add(operation.dots_count()) };
                let mint = Mint { dot, prev, hlc, total: None };
                Ok(match offline {
                    Some(terms) => bind_offline(operation, &mint, found, &decode(&terms.removal)?)?,
                    None => bind_read(operation, &mint, found, seen, seen_totals.as_deref())?,
                })
            }
            Payload::Sent => Err(UNREADABLE),
        }
    }
}

fn decode(object: &bytes::Bytes) -> Result<Object, RequestError> {
    Object::decode_shared(object).map_err(|_| UNREADABLE)
}

/// The actor under which an operation is bound for its trial. It ends later than all real actors,
/// so no context counts its dots as seen and purged.
const TRIAL_ACTOR: Actor = Actor::session(0x7fff, 0);
/// The error for a trial whose object or delta cannot be decoded.
const UNREADABLE: RequestError = RequestError::Unavailable { replied: 0, needed: 1, region: None };
