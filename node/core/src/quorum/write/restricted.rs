//! Restricted writes: those that only `create`, `delete` or a grant with `fields=` allows.
//!
//! Shape: a delta or a context can name any part of a key, so its form proves nothing. The
//! coordinator reads the key, with all that the write names, and tries the write on that copy.
//! Source: docs/design/login.md#restricted-writes.
//! Invariants: the write starts only if the trial meets a restriction. Only `delete` can remove
//! what the copy lacked.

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

#[derive(Debug)]
pub(super) struct PendingTrial {
    /// The events of other actors that the write names. A read that lacks some would not show its
    /// whole effect.
    named: EncodedContext,
    restrictions: Vec<Restriction>,
}

impl Write {
    /// Lets this write start only if it meets one of the `restrictions`. They have `Delete` only
    /// for a removal.
    pub(crate) fn restrict(
        &mut self,
        cluster: ClusterView<'_>,
        session: Actor,
        restrictions: Vec<Restriction>,
    ) -> Result<(), RequestError> {
        let info = validate::keyspace(cluster, self.place.keyspace)?;
        let reach = match &self.payload {
            Payload::Bound { delta, .. } => Some(decode(delta)?.reach()),
            Payload::Unbound { offline: Some(terms), .. } => Some(decode(&terms.removal)?.reach()),
            Payload::Unbound { observed, .. } => observed.clone(),
            Payload::Sent => None,
        };
        // A key of an expiring keyspace has one value, and forgets its events. Without a context, a
        // delete removes all.
        let reach = reach.filter(|_| info.spec.ttl_max_s().is_none());
        if reach.is_none() && restrictions.contains(&Restriction::Delete) {
            return Ok(());
        }

        // The trial of the next write must see this one.
        if restrictions != [Restriction::Delete] {
            let scope = Scope::Client(self.scope.level().max(info.spec.level));
            let wanted = validate::Wanted {
                w: self.w.filter(|_| !self.weak),
                quorum: Some(QuorumMode::Strict),
                scope,
            };
            let payload = std::mem::replace(&mut self.payload, Payload::Sent);
            let strict = Self::new(cluster, info, self.place.clone(), wanted, payload)?;
            *self = Self {
                bound: self.bound.take(),
                returns_delta: self.returns_delta,
                is_relaxed: false,
                ..strict
            };
        }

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
        Some(Get { place: self.place.clone(), r: None, min_ctx, level: Some(self.scope.level()) })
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

        // A sealed context also proves its gaps, and the write of a gap can be in a hint or on its
        // way.
        let lacks_events = read.is_err();
        let delta = self.pin_to(&found, wall)?;
        let trial = TrialWrite::new(&found, &delta, spec, wall);
        Restriction::check_any(&pending.restrictions, |restriction| {
            match restriction.check(&trial) {
                Err(WriteRefusal::Exists) if Rule::CreatesNeedAbsentKeys.is_broken() => Ok(()),
                Err(WriteRefusal::ChangesUnlisted { .. })
                    if Rule::UnlistedFieldsStay.is_broken() =>
                {
                    Ok(())
                }
                Ok(()) if lacks_events && *restriction != Restriction::Delete => {
                    Err(WriteRefusal::UnknownEvents)
                }
                verdict => verdict,
            }
        })?;

        if let Payload::Bound { delta: sent, .. } = &mut self.payload
            && let Some(correction) = trial.correction()
        {
            *sent = merge(&delta, &correction).encode();
        }
        Ok(())
    }

    /// Keeps an operation from replacing what arrives after `found`. Returns the delta of the write
    /// at a replica with that object.
    fn pin_to(&mut self, found: &Object, wall: WallTime) -> Result<Object, RequestError> {
        match &mut self.payload {
            Payload::Bound { delta, .. } => decode(delta),
            Payload::Unbound { operation, observed, is_blind, offline, seen_totals, .. } => {
                *is_blind = false;
                let seen = observed.get_or_insert_with(|| found.context().clone());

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

/// Binds an operation for its trial. It outlasts all real actors, so no floor of a context makes
/// the write look like a repetition.
const TRIAL_ACTOR: Actor = Actor::session(0x7fff, 0);
const UNREADABLE: RequestError = RequestError::Unavailable { replied: 0, needed: 1, region: None };
