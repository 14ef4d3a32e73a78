//! Writes of clients without a session: a replica *binds* the operation, which turns it into a
//! delta with a dot.
//!
//! Shape: this node's own replica *mints* the operation: it binds and applies it at once. A replica
//! on another node only binds it, so that the next one can be asked if that node fails. Each
//! replica that is asked binds the operation for itself. The first delta that comes back becomes
//! the write, and all primaries get it, including the replica that has bound it. Source:
//! docs/decisions/0042.
//! Invariants: if several replicas have bound the operation, only one delta is ever applied. If
//! this node's replica may have minted it, no other replica is asked to bind it, because the
//! operation could then count twice.

use bytes::Bytes;
use shoal_protocol::causality::Context;
use shoal_protocol::client::{
    ClientResponse, Get, KeyspaceInfo, OfflineTerms, Operate, OperateOnCopy, check_contexts,
    decode_seen,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::object::{Conflict, Footprint, Object, Operation};
use shoal_protocol::peer::{ApplyCause, PeerResponse, ReplicaRequest};
use shoal_protocol::time::{Hlc, WallTime};

use super::{Write, validate};
use crate::quorum::write::payload::Payload;
use crate::quorum::{ClusterView, OpContext, Scope, Step};
use crate::rules::Rule;

impl Write {
    /// Creates a write from an operation that no session has bound.
    pub(crate) fn minted(cluster: ClusterView<'_>, operate: Operate) -> Result<Self, RequestError> {
        let info = validate::keyspace(cluster, operate.place.keyspace)?;
        let observed = operate
            .context
            .as_ref()
            .map(|context| validate::open(cluster, &operate.place, context));
        let observed = observed.transpose()?;
        Self::unbound(cluster, info, operate, observed, None)
    }

    /// Does the same for a client that keeps a copy of the object.
    pub(crate) fn minted_for_copy(
        cluster: ClusterView<'_>,
        request: OperateOnCopy,
    ) -> Result<Self, RequestError> {
        let OperateOnCopy { place, operation, seen, contexts, offline, level } = request;
        let info = validate::keyspace(cluster, place.keyspace)?;
        check_contexts(&contexts)?;
        let seen = seen.as_deref().map(decode_seen).transpose()?;
        let proven = validate::open_all(cluster, &place, &contexts)?.without_gaps();
        let observed = seen.map(|seen| proven.minus(&proven.minus(&seen)));
        if let Some(terms) = &offline {
            let removal = Object::decode_delta(&terms.removal).map_err(|error| {
                RequestError::BadRequest { reason: format!("cannot decode the removal: {error}") }
            })?;
            removal
                .check_removal(&proven, cluster.calendar.horizon)
                .map_err(|_| RequestError::ForgedContext)?;
        }
        // In an expiring keyspace, a row has one value and no removals.
        let offline = offline.filter(|_| info.spec.ttl_max_s().is_none());

        let operate = Operate { place, operation, context: None, w: None, quorum: None, level };
        Ok(Self {
            returns_delta: true,
            ..Self::unbound(cluster, info, operate, observed, offline)?
        })
    }

    /// Creates the write of an operation whose client has proven that it `observed` these events.
    fn unbound(
        cluster: ClusterView<'_>,
        info: &KeyspaceInfo,
        mut operate: Operate,
        observed: Option<Context>,
        offline: Option<Box<OfflineTerms>>,
    ) -> Result<Self, RequestError> {
        // In an expiring keyspace this turns a delete into a put, which depends on the time.
        info.spec.prepare_at_node(&mut operate.operation, cluster.now.wall)?;
        validate::time_known(cluster, info, || {
            operate.operation.values().iter().map(|value| value.expires_at.is_some()).max()
        })?;
        let expires_at =
            operate.operation.values().iter().map(|value| value.expires_at).min().flatten();
        let seen_totals = validate::seen_totals(operate.context.as_ref())?.map(Box::new);
        // A put is dated now, so it replaces all values, seen or not.
        let observed = observed
            .filter(|_| !info.spec.conflict().is_lww() || !operate.operation.is_blind_put());
        let payload = Payload::Unbound {
            operation: Box::new(operate.operation),
            is_blind: observed.is_none(),
            observed,
            expires_at,
            dated_after: Hlc::default(),
            offline,
            seen_totals,
        };
        let wanted = validate::Wanted {
            w: operate.w,
            quorum: operate.quorum,
            scope: Scope::of(info, operate.level),
        };
        Self::new(cluster, info, operate.place, wanted, payload)
    }

    /// Returns the read that must come before this write, if there is one. The first replica may
    /// lack the one before it. Only a read can tell what a removal without a context must remove
    /// and, while clocks differ, which date a put must exceed. Under `delete_wins` it also tells
    /// whether the document of a patch exists.
    pub(crate) fn read_before(&self, cluster: ClusterView<'_>) -> Option<Get> {
        let is_needed = match &self.payload {
            Payload::Unbound { offline: Some(_), .. } | Payload::Sent => false,
            Payload::Unbound { operation, observed, .. } => {
                let conflict = self.conflict(cluster);
                let is_dated =
                    || operation.is_blind_put() || matches!(**operation, Operation::Patch(_));
                observed.is_none()
                    && (operation.needs_read(conflict) || operation.needs_document(conflict))
                    || cluster.clocks_differ && is_dated()
            }
            Payload::Bound { must_win, .. } => cluster.clocks_differ && must_win.is_some(),
        };
        is_needed.then(|| Get {
            place: self.place.clone(),
            r: None,
            min_ctx: None,
            level: Some(self.scope.level()),
        })
    }

    /// Returns the part of the object that its `read_before` must show; `None` for all of it.
    pub(crate) fn footprint(&self) -> Option<Footprint> {
        if let (Payload::Unbound { operation, .. }, None) = (&self.payload, &self.trial) {
            Footprint::of(operation)
        } else {
            None
        }
    }

    /// Takes the result of its `read_before`. If that read has failed, the binding replica goes by
    /// its own object and clock. But a removal whose client has no capacity for the object has none
    /// for its context either. And a removal or patch that needs the read goes on only if it is
    /// relaxed.
    /// Returns an error if the write must not start.
    pub(crate) fn base_on(
        &mut self,
        cluster: ClusterView<'_>,
        read: Result<ClientResponse, RequestError>,
    ) -> Result<(), RequestError> {
        self.try_on(cluster, &read)?;
        let conflict = self.conflict(cluster);
        let wall = cluster.now.wall;
        let Payload::Unbound { operation, observed, dated_after, .. } = &mut self.payload else {
            return self
                .superseded_in(read, wall)
                .map_or(Ok(()), |hlc| Err(RequestError::Superseded { hlc }));
        };
        let mut needs_context = observed.is_none() && operation.needs_read(conflict);
        let is_patch = matches!(**operation, Operation::Patch(_));
        let needs_read = needs_context || is_patch && operation.needs_document(conflict);
        let got = match read {
            Ok(ClientResponse::Got(got)) => got,
            Err(error @ RequestError::Overloaded { .. })
                if needs_context && operation.removes_seen(conflict) =>
            {
                return Err(error);
            }
            Err(error) if needs_read && !self.is_relaxed => return Err(error),
            Ok(_) | Err(_) => return Ok(()),
        };

        if (operation.brings_content() || is_patch)
            && let Ok(found) = Object::decode_shared(&got.object)
        {
            found.check_target(operation, conflict, wall)?;
            *dated_after = found.hlc_before(operation);
            // At a busy key, each replica can lack a part of what was read.
            needs_context &= operation.depends_on(&found, conflict);
        }
        if needs_context {
            *observed = Object::context_in(&got.object).ok();
        }
        Ok(())
    }

    fn conflict(&self, cluster: ClusterView<'_>) -> Conflict {
        cluster
            .keyspaces
            .get(&self.place.keyspace)
            .map_or(Conflict::Siblings, |info| info.spec.conflict())
    }

    /// Returns the date of an older value in a read that would hide this bound write.
    fn superseded_in(
        &self,
        read: Result<ClientResponse, RequestError>,
        wall: WallTime,
    ) -> Option<Hlc> {
        let (Ok(ClientResponse::Got(got)), Payload::Bound { delta, must_win, .. }) =
            (read, &self.payload)
        else {
            return None;
        };
        let found = Object::decode_shared(&got.object).ok()?;
        let delta = Object::decode_shared(delta).ok()?;
        found.superseding(&delta, (*must_win)?, wall).filter(|_| !Rule::PutsWin.is_broken())
    }

    /// Returns the memory of the write's context and of its copy in a replica request. A small
    /// removal can have a very large context.
    pub(crate) fn held_bytes(&self) -> usize {
        let context = match &self.payload {
            Payload::Unbound { observed, .. } => observed.as_ref(),
            Payload::Bound { .. } | Payload::Sent => {
                self.bound.as_ref().map(|(context, _)| context)
            }
        };
        context.map_or(0, |context| 2 * context.weight())
    }

    pub(super) fn is_unbound(&self) -> bool {
        matches!(self.payload, Payload::Unbound { .. })
    }

    pub(super) fn take_delta(&mut self, decoded: &Object, delta: Bytes) {
        self.bound = Some((decoded.context().clone(), decoded.hlc_max()));
        self.payload = Payload::Bound { delta, visitor: None, must_win: None, has_read: false };
    }

    /// Binds the operation without a primary, unless it needs the key's content.
    pub(super) fn bind_for_fallbacks(
        &mut self,
        cx: &mut OpContext<'_>,
    ) -> Result<(), RequestError> {
        if !self.may_apply()
            && let Payload::Unbound { operation, observed, offline: None, .. } = &self.payload
            && !operation.has_removal()
        {
            let (delta, author) =
                cx.hint_authors.bind(cx.cluster, &self.place, operation, observed.as_ref())?;
            self.author = Some(Box::new(author));
            self.take_delta(&delta, delta.encode());
        }
        Ok(())
    }

    /// Takes the delta that `node` has bound as the write, and sends it to all primaries.
    pub(super) fn bound_by(&mut self, cx: &mut OpContext<'_>, node: NodeId, delta: Bytes) -> Step {
        let Ok(object) = Object::decode(&delta) else { return self.gone(cx, node) };
        self.take_delta(&object, delta);
        self.validators.open(node);
        self.spread(cx);
        self.decide(cx)
    }

    /// Handles the late response of a replica that was asked to bind the operation, after another
    /// one has bound or refused it. The late delta is not used. But `node` binds nothing more for
    /// this key under the same actor before it knows that (`PeerResponse::Bound`), so it is told.
    /// Then it gets the write, like all others.
    pub(super) fn bound_late(
        &mut self,
        cx: &mut OpContext<'_>,
        node: NodeId,
        response: &PeerResponse,
    ) -> Step {
        if let PeerResponse::Bound { delta, author } = response
            && let Ok(unused) = Object::decode(delta)
        {
            let mut dots = Context::default();
            let ranges = unused.context().ranges().filter(|(actor, _, _)| actor == author);
            for (actor, lo, hi) in ranges {
                dots.insert_range(actor, lo, hi);
            }
            let place = self.place.clone();
            let delta = Object::of_context(dots).encode();
            cx.notify(node, ReplicaRequest::Apply { place, delta, cause: ApplyCause::Unused });
        }
        if !self.is_unbound() {
            self.send(cx, node);
        }
        self.decide(cx)
    }
}
