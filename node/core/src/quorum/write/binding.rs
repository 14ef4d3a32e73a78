//! Writes of clients without a session, for which a replica makes the delta.
//!
//! To *bind* an operation such as "add 1" means to turn it into a delta with a *dot*: the unique
//! name of this event, an actor and a number. A client with a session does that itself. For any
//! other client a replica must do it, because the delta depends on the stored object. This is
//! closer to Dynamo (§4.4), where a node of the preference list chooses the version.
//!
//! - The coordinator's own replica *mints* the operation: it binds and applies it in one step. If
//!   a slow replica may still be binding the operation, the own replica only binds it, too.
//! - A replica on another node only binds it, and stores nothing. If that node is slow or fails,
//!   the next one can be asked without the risk that the operation counts twice. The first delta
//!   that comes back becomes the write. All primaries then get it, including the one that has bound
//!   it.
//!
//! Some writes first need a quorum read of their key (`read_before`).
//!
//! Invariants: if several replicas have bound the operation, only one delta is ever applied. If
//! this node's replica may have minted it, no other replica is asked to bind it.
//! Source: docs/design/requests.md#writes-without-a-session.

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

use super::Write;
use super::payload::{Payload, WriteVersion};
use super::prolonging::DocumentWrite;
use super::target::{check_write, inherit_lifetime};
use crate::quorum::{ClusterView, OpContext, Scope, Step, schema, validate};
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

    /// Creates such a write for a client that keeps its own copy of the object, such as a browser.
    /// The response contains the delta, so that the client can merge it.
    pub(crate) fn minted_for_copy(
        cluster: ClusterView<'_>,
        request: OperateOnCopy,
    ) -> Result<Self, RequestError> {
        let OperateOnCopy { place, operation, seen, contexts, offline, level, addition } = request;
        let info = validate::keyspace(cluster, place.keyspace)?;

        // The client says what its copy has `seen`. Believe only the part that its sealed contexts
        // prove, or it could remove values that it has never read.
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

        let operate = Operate {
            place,
            operation,
            context: None,
            w: None,
            quorum: None,
            level,
            is_lifetime_new: false,
        };
        let mut write = Self::unbound(cluster, info, operate, observed, offline)?;
        write.content.returns_delta = true;
        write.content.trace = addition.map(|addition| addition.trace(cluster.calendar.today));
        Ok(write)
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
        schema::check(cluster, info, &operate.place.collection, |schema| {
            schema.check_operation(&operate.operation)
        })?;
        validate::time_known(cluster, info, || {
            operate.operation.values().iter().map(|value| value.expires_at.is_some()).max()
        })?;
        let expires_at =
            operate.operation.values().iter().map(|value| value.expires_at).min().flatten();
        let seen_totals = validate::seen_totals(operate.context.as_ref())?.map(Box::new);

        // Under last-write-wins, a put is dated now and replaces all values, seen or not.
        let conflict = info.spec.conflict();
        let is_put = conflict.is_lww() && operate.operation.is_blind_put();
        // The context of a put into a field still says which document it is for.
        let observed = observed.filter(|_| !is_put || operate.operation.needs_document(conflict));
        let document_write =
            DocumentWrite::of_put(&operate.operation, observed.as_ref(), offline.as_deref())
                .map(Box::new);
        let payload = Payload::Unbound {
            operation: Box::new(operate.operation),
            is_blind: observed.is_none(),
            observed,
            expires_at,
            dated_after: Hlc::default(),
            offline,
            seen_totals,
            is_lifetime_new: operate.is_lifetime_new,
        };
        let wanted = validate::Wanted {
            w: operate.w,
            quorum: operate.quorum,
            scope: Scope::of(info, operate.level),
        };
        Ok(Self { document_write, ..Self::new(cluster, info, operate.place, wanted, payload)? })
    }
}

/// The read before a write, which `task::read_then_write` performs.
impl Write {
    /// Returns the quorum read that must come before this write, if there is one. The replica that
    /// binds or validates a write may have missed earlier ones, and some writes depend on those.
    pub(crate) fn read_before(&self, cluster: ClusterView<'_>) -> Option<Get> {
        let is_needed = match &self.content.payload {
            Payload::Unbound { offline: Some(_), .. } | Payload::Sent => false,
            Payload::Unbound { operation, observed, .. } => {
                let conflict = self.conflict(cluster);
                // Without a context, only a read tells what a removal must remove. Even with one,
                // only a read tells which document the key holds now, and when that ends.
                let needs_content = observed.is_none() && operation.needs_context(conflict)
                    || operation.changes_fields()
                    || operation.is_whole_write() && conflict == Conflict::DeleteWins;
                // While clocks differ, a stored value can have a later date than this node's time.
                // The new value must exceed that date, or it would lose.
                let needs_date = cluster.clocks_differ
                    && (operation.is_blind_put() || matches!(**operation, Operation::Patch(_)));
                needs_content || needs_date
            }
            Payload::Bound { must_win, copy_check, .. } => {
                cluster.clocks_differ && must_win.is_some()
                    || copy_check.is_some() && !Rule::CopyChecksRead.is_broken()
            }
        };
        (is_needed || self.may_prolong()).then(|| self.get())
    }

    /// Returns a quorum read of this write's key, in the regions of its own quorum.
    pub(crate) fn get(&self) -> Get {
        let level = Some(self.quorum.scope.level());
        Get { place: self.place.clone(), r: None, min_ctx: None, level }
    }

    /// Returns the part of the object that its `read_before` must show; `None` for all of it.
    pub(crate) fn footprint(&self) -> Option<Footprint> {
        match &self.content.payload {
            _ if self.trial.is_some() => None,
            Payload::Unbound { operation, .. } => Footprint::of(operation),
            // Without a date to check or a lifetime to prolong, the read is for a `CopyCheck`.
            Payload::Bound { must_win: None, .. } if !self.may_prolong() => {
                Some(Footprint::of_context())
            }
            Payload::Bound { .. } | Payload::Sent => None,
        }
    }

    /// Takes the result of `read_before`. Returns an error if the write must not start.
    pub(crate) fn base_on(
        &mut self,
        cluster: ClusterView<'_>,
        read: Result<ClientResponse, RequestError>,
    ) -> Result<(), RequestError> {
        self.check_for_copy(cluster, &read)?;
        self.try_on(cluster, &read)?;
        let conflict = self.conflict(cluster);
        let wall = cluster.now.wall;
        // A bound delta cannot be changed. If it would lose, the client must bind it again.
        let Payload::Unbound { operation, observed, dated_after, is_lifetime_new, .. } =
            &mut self.content.payload
        else {
            return self
                .superseded_in(read, wall)
                .map_or(Ok(()), |hlc| Err(RequestError::Superseded { hlc }));
        };

        let mut needs_context = observed.is_none() && operation.needs_context(conflict);
        let is_patch = matches!(**operation, Operation::Patch(_));
        let needs_read = needs_context || operation.changes_fields();
        let got = match read {
            Ok(ClientResponse::Got(got)) => got,
            // The client had no memory left for the object. The delta of a removal repeats the
            // object's context, so there would be none for that either.
            Err(error @ RequestError::Overloaded { .. })
                if needs_context && operation.removes_seen(conflict) =>
            {
                return Err(error);
            }
            Err(error) if needs_read && !self.is_relaxed => return Err(error),
            // Go on without the read. The binding replica uses its own object and clock.
            Ok(_) | Err(_) => return Ok(()),
        };

        if (operation.brings_content() || is_patch || operation.changes_fields())
            && let Ok(found) = Object::decode_shared(&got.object)
        {
            // A client that has read more, such as a sloppy write, knows the key better.
            let is_current = observed
                .as_ref()
                .is_none_or(|seen| found.context().covers_all_after(seen, got.horizon));
            if is_current {
                check_write(&found, operation, conflict, observed.as_ref(), wall)?;
                needs_context |= found.is_created_anew_by(operation, conflict, wall);
            }
            // An edit needs its context only for that check. Without it, the edit replaces the
            // equal ones that the replica has, so these do not pile up.
            if operation.changes_fields() && !operation.observes() && operation.value().is_none() {
                *observed = None;
            }
            if !*is_lifetime_new {
                inherit_lifetime(&found, operation, conflict, wall);
            }
            *dated_after = found.hlc_before(operation);
            // Use the context only if the operation depends on the content that was found. At a
            // busy key, each replica can lack a part of what was read, and might refuse the write
            // for that.
            needs_context &= operation.depends_on(&found, conflict);
        }
        if needs_context {
            *observed = Object::context_in(&got.object).ok();
        }
        Ok(())
    }

    /// Checks that a `read` shows no write from a copy of the client. The validating replica checks
    /// that again, but it may have missed such a write.
    fn check_for_copy(
        &self,
        cluster: ClusterView<'_>,
        read: &Result<ClientResponse, RequestError>,
    ) -> Result<(), RequestError> {
        let Some(check) = self.content.payload.copy_check() else { return Ok(()) };
        let may_have_copy = |found: Object| {
            check.finds_copy_in(&found)
                || check.is_too_late_for(&found, cluster.calendar.today, cluster.now.wall)
        };
        match read {
            Ok(ClientResponse::Got(got))
                if Object::decode_shared(&got.object).is_ok_and(may_have_copy) =>
            {
                Err(RequestError::WrittenByCopy)
            }
            Err(error) if error.is_retryable() && !self.is_relaxed => Err(error.clone()),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(super) fn conflict(&self, cluster: ClusterView<'_>) -> Conflict {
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
            (read, &self.content.payload)
        else {
            return None;
        };
        let found = Object::decode_shared(&got.object).ok()?;
        let delta = Object::decode_shared(delta).ok()?;
        found.superseding(&delta, (*must_win)?, wall).filter(|_| !Rule::PutsWin.is_broken())
    }
}

/// Getting the delta from a replica.
impl Write {
    pub(super) fn is_unbound(&self) -> bool {
        matches!(self.content.payload, Payload::Unbound { .. })
    }

    /// Returns whether the write still waits for a replica to bind its operation.
    pub(super) fn needs_binding(&self) -> bool {
        !self.has_responded() && self.is_unbound()
    }

    /// Returns whether `node` must bind the operation without applying it. That includes `me`, the
    /// coordinator's own node, while a slow replica may still return a delta of its own, and
    /// for a put that prolongs its document, which all replicas store alike.
    pub(super) fn must_only_bind(&self, node: NodeId, me: NodeId) -> bool {
        self.is_unbound() && (node != me || self.validators.has_slow() || self.prolongs)
    }

    /// Handles a response that should bring the delta of the operation. A response of any other
    /// kind, or a delta that does not decode, counts like the loss of its sender.
    pub(super) fn on_delta(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        response: PeerResponse,
    ) -> Step {
        if let PeerResponse::Minted { delta, applied } = response {
            let Ok(object) = Object::decode(&delta) else { return self.continue_without(cx, from) };
            self.take_delta(&object, delta);
            self.on_ack(cx, from, applied)
        } else if let PeerResponse::Bound { delta, .. } = response {
            let Ok(object) = Object::decode(&delta) else { return self.continue_without(cx, from) };
            self.take_delta(&object, delta);

            // Binding includes the validation. But `from` has stored nothing, so it stays in
            // `unsent` and gets the delta like all other primaries.
            self.validators.end_with(from);
            self.replicate(cx);
            self.decide(cx)
        } else {
            self.continue_without(cx, from)
        }
    }

    /// Makes `delta` the content of the write. From now on it is a write like that of a session.
    fn take_delta(&mut self, decoded: &Object, mut delta: Bytes) {
        // A replica that has stored the delta already gets the trace by repair, before any purge.
        if self.content.trace.is_some() {
            let mut traced = decoded.clone();
            traced.set_trace(self.content.trace);
            delta = traced.encode();
        }
        self.content.version = Some(WriteVersion::of(decoded));
        self.content.payload = Payload::of_delta(delta);
    }

    /// Binds the operation at the coordinator, because no primary could; see `hint_authors`. The
    /// operation stays unbound if a primary may have minted it, or if it needs the stored object.
    pub(super) fn bind_for_fallbacks(
        &mut self,
        cx: &mut OpContext<'_>,
    ) -> Result<(), RequestError> {
        if !self.may_take_effect()
            && let Payload::Unbound { operation, observed, offline: None, seen_totals, .. } =
                &self.content.payload
            && !operation.has_removal()
            && !seen_totals.as_ref().is_some_and(|totals| totals.are_included_by(operation))
        {
            let (mut delta, author) =
                cx.hint_authors.bind(cx.cluster, &self.place, operation, observed.as_ref())?;
            delta.note_as_unread();
            self.fallbacks.author = Some(Box::new(author));
            self.take_delta(&delta, delta.encode());
        }
        Ok(())
    }

    /// Lets the next write of the key use the same hint author. Call it only after a success.
    pub(super) fn give_back_hint_author(&mut self, cx: &mut OpContext<'_>) {
        if let Some(author) = self.fallbacks.author.take() {
            cx.hint_authors.give_back(&self.place, *author);
        }
    }

    /// Handles the response of a slow replica that was asked to bind the operation, after another
    /// one has bound or refused it. The late delta is not used.
    pub(super) fn discard_late_binding(
        &mut self,
        cx: &mut OpContext<'_>,
        node: NodeId,
        response: &PeerResponse,
    ) -> Step {
        // The replica keeps the delta's actor reserved until the delta comes back
        // (`replica::authors`). Tell it that this will not happen.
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

        // If another replica has bound the write, this one has not been sent that delta yet.
        if !self.is_unbound() {
            self.send(cx, node);
        }
        self.decide(cx)
    }
}
