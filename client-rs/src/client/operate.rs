//! Reads and writes of single keys: binding, sending and closing operations.
//!
//! The plain write is `apply_once`: bind the operation, send it, and tell the session the verdict.
//! A write that its key refuses goes on in the form that `crate::write` names.
//! The futures of the less usual ways are boxed, because every request would otherwise copy their
//! size.

use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, Fallback, Get, Got, KeyspaceInfo, Operate,
    QuorumMode, Write, Written,
};
use shoal_protocol::conditional::Version;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::CLIENT_FRAME_BYTES_MAX;
use shoal_protocol::object::{LeaseTerms, Limits, Object, Operation, SeenTotals, Versioned};
use shoal_protocol::region::Level;
use shoal_protocol::time::Instant;
use tracing::Instrument;

use super::engine::{Call, Engine};
use super::queues::WaitEnd;
use super::shared_session::{BindFailure, SharedSession};
use super::{Client, Key};
use crate::error::Error;
use crate::retry::{End, Repeat};
use crate::session::{BoundOperation, Intent, Observed, Verdict};
use crate::transport::Clock;
use crate::write::{NextForm, next_form, operate};

/// Options of requests, from a handle.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    pub(super) r: Option<u8>,
    pub(super) w: Option<u8>,
    pub(super) quorum: Option<QuorumMode>,
    pub(super) level: Option<Level>,
    pub(super) deadline: Option<Duration>,
    pub(super) expires_in: Option<Duration>,
    /// Whether writes ignore the lifetime of the read that they are based on.
    pub(super) is_lifetime_new: bool,
    /// Whether a read ends at the first `unavailable`, because its caller can go on with one
    /// replica.
    pub(super) can_fall_back: bool,
    /// Whether a read only prepares a write.
    pub(super) is_for_write: bool,
    /// Context that reads must include.
    pub(super) min_ctx: Option<EncodedContext>,
    /// Whether calls stay with the keyspace after its drop, because they rest on what it held.
    pub(super) is_pinned: bool,
}

impl Options {
    /// Returns the options of a new handle.
    pub(super) fn of(client: &Client, info: &KeyspaceInfo) -> Self {
        Self { level: client.engine.settings.level_in(info), ..Self::default() }
    }
}

/// An object as a node returned it.
pub(super) struct Read {
    pub(super) got: Got,
    pub(super) object: Object,
}

/// Refuses an operation that fits into no message, before it is copied. The client does not know
/// the settings of the nodes, so the error names the default limit.
pub(super) fn check_size(operation: &Operation) -> Result<(), Error> {
    let bytes = operation.bytes_count();
    if bytes <= CLIENT_FRAME_BYTES_MAX as usize {
        return Ok(());
    }
    let (limit, max) = if matches!(operation, Operation::Patch(_)) {
        ("object", Limits::default().object_bytes_max)
    } else {
        ("value", Limits::default().value_bytes_max)
    };
    Err(RequestError::Limit { limit: limit.into(), actual: bytes as u64, max: max as u64 }.into())
}

impl Engine {
    /// Reads one object. `options` replaces the key's own options.
    pub(super) async fn get(self: &Arc<Self>, key: &Key, options: &Options) -> Result<Read, Error> {
        let deadline = self.deadline(options.deadline);
        // A consistent key is read through its Paxos proposer, unless the caller has chosen `r`.
        if key.info.spec.kind.has_versions() && options.r.is_none() {
            let ClientResponse::Got(got) = Box::pin(self.propose(key, None, deadline)).await?
            else {
                return Err(not_a("object"));
            };
            return Ok(Read { object: decode(&got.object)?, got });
        }

        self.refresh_routes(key.info.spec.class);
        self.reconnect_lost();
        let place = key.place.clone();
        let min_ctx = options.min_ctx.clone();
        let request = ClientRequest::Data(DataRequest::Get(Get {
            place,
            r: options.r,
            min_ctx,
            level: options.level,
        }));
        let session = self.session(deadline).await?;
        let call = Call {
            is_hedged_early: true,
            is_shown: !options.is_for_write,
            ..Call::new(request, Repeat::Reads, key.partition(), deadline)
        };
        // `Ok(Err(_))` ends the request with this error, without trying further nodes.
        let can_fall_back = options.can_fall_back;
        let judge = move |result: Result<ClientResponse, End>| match result {
            Err(End::Responded(error @ RequestError::Unavailable { .. })) if can_fall_back => {
                Ok(Err(error))
            }
            result => result.map(Ok),
        };
        let reply = self.reply_judged(session.grant(), call, judge).await;
        let reply = reply
            .map_err(|failure| self.drop_outdated(&key.info, &session, failure.into_error(None)))?;
        if let ClientResponse::Got(got) = reply.response.map_err(Error::Request)? {
            read(&session, &self.clock, key, got)
        } else {
            Err(not_a("object"))
        }
    }

    /// Applies `operation`, which is based on `observed`.
    pub(super) async fn apply(
        self: &Arc<Self>,
        key: &Key,
        operation: &Operation,
        observed: &Observed,
    ) -> Result<Written, Error> {
        check_size(operation)?;
        let deadline = self.deadline(key.options.deadline);
        self.refresh_routes(key.info.spec.class);
        self.reconnect_lost();

        let intent = key.intent(operation, observed);
        if self.settings.sessionless {
            Box::pin(self.send_sessionless(key, with_totals(operate(&intent), observed), deadline))
                .await
        } else if operation.binds_counters() {
            Box::pin(self.apply_in_order(key, &intent, deadline)).await
        } else {
            self.apply_in_session(key, &intent, deadline).await
        }
    }

    /// Lets a replica apply an operation to all that it holds of a key, without a read.
    pub(super) async fn apply_unread(
        &self,
        key: &Key,
        operation: &Operation,
    ) -> Result<Written, Error> {
        check_size(operation)?;
        let request = operate(&key.intent(operation, &Observed::default()));
        self.send_sessionless(key, request, self.deadline(key.options.deadline)).await
    }

    /// Sends a bound operation. `again`: an earlier attempt may have been stored, so a refusal
    /// becomes `unknown`.
    pub(super) async fn send_bound(
        &self,
        operation: &BoundOperation,
        again: bool,
    ) -> Result<Written, Error> {
        let deadline = self.deadline(None);
        let class = self.class_of(operation.place.keyspace);
        // An operation that an earlier process has stored is for an id, whatever its name is now.
        if class.is_none() {
            self.accept_renamed_keyspaces();
        }
        let partition = class.map(|class| operation.place.partition(class));
        let write = Write { level: operation.level.or(self.settings.level), ..operation.request() };
        let request = ClientRequest::Data(DataRequest::Write(self.marked(write)));
        let call = Call { again, ..Call::new(request, Repeat::CountsOnce, partition, deadline) };
        let response = self.send_request(operation.grant, call).await;
        response.map_err(|failure| failure.into_error(Some(operation))).and_then(written)
    }

    /// Marks the write of a restoring client as such.
    pub(super) fn marked(&self, write: Write) -> Write {
        let is_restore = self.settings.restoring;
        Write { is_restore, must_win: write.must_win && !is_restore, ..write }
    }

    /// Applies a counter operation when the earlier ones on its key have a verdict.
    async fn apply_in_order(
        self: &Arc<Self>,
        key: &Key,
        intent: &Intent<'_>,
        deadline: Instant,
    ) -> Result<Written, Error> {
        let permit = match self.counter_queues.wait(intent, self.clock.host(deadline)).await {
            WaitEnd::SendPermit(permit) => permit,
            WaitEnd::Ended(verdict) => return verdict,
        };
        let Some((sum, combined)) = permit.combine(intent, self.clock.host(deadline)) else {
            return self.apply_in_session(key, intent, deadline).await;
        };

        // The additions that were combined with this one need their verdict even if this caller
        // stops waiting, so a task of its own sends the sum.
        let engine = Arc::clone(self);
        let key = key.clone();
        let sending = async move {
            let verdict = engine
                .apply_in_session(&key, &key.intent(&sum, &Observed::default()), deadline)
                .await;
            combined.end(&verdict);
            drop(permit);
            verdict
        };
        let sending = tokio::spawn(sending.in_current_span());
        sending.await.unwrap_or_else(|ended| {
            Err(Error::Unknown { operation: None, reason: ended.to_string() })
        })
    }

    /// Applies an operation in the current session, or in the next one if that is refused. Nothing
    /// was stored then.
    async fn apply_in_session(
        &self,
        key: &Key,
        intent: &Intent<'_>,
        deadline: Instant,
    ) -> Result<Written, Error> {
        for _ in 1..ROUNDS_MAX {
            match self.apply_once(key, intent, deadline, true).await {
                Err(Error::Request(
                    RequestError::SessionExpired | RequestError::ForeignSession,
                )) => {}
                verdict => return verdict,
            }
        }
        self.apply_once(key, intent, deadline, true).await
    }

    /// Binds an operation, sends it until there is a verdict, and tells the session the verdict.
    async fn apply_once(
        &self,
        key: &Key,
        intent: &Intent<'_>,
        deadline: Instant,
        must_win: bool,
    ) -> Result<Written, Error> {
        let session = self.session_for(key, intent.operation, deadline).await?;
        let region = || self.region_for(&key.info);
        // Bind the operation. If this future is dropped, `open` still gives the session a verdict.
        let mut open =
            match session.bind(&self.clock, self.clock.host(deadline), intent, region).await {
                Ok(open) => open,
                Err(BindFailure::SessionOver) => return Err(RequestError::SessionExpired.into()),
                Err(BindFailure::Error(error)) => return Err(error),
            };

        // Send it, to as many nodes as it takes.
        open.sending();
        let write = self.marked(open.operation.request_with_fallback(must_win));
        let is_hedged_early = may_hedge(key, &write);
        let request = ClientRequest::Data(DataRequest::Write(write));
        let call = Call {
            is_hedged_early,
            ..Call::new(request, Repeat::CountsOnce, key.partition(), deadline)
        };

        match self.send_request(open.operation.grant, call).await {
            Ok(response) => {
                // If the acknowledgement cannot be read, the outcome stays unknown.
                let written = written(response)?;
                open.decide(Verdict::Applied);
                Ok(written)
            }
            Err(failure) => {
                let unknown = failure.give_up.may_have_happened;
                open.decide(if unknown { Verdict::Unknown } else { Verdict::Refused });
                // Some refusals have a remedy: a later timestamp, or sending without the session.
                let date_after = |hlc| must_win && session.date_after(&self.clock, &key.place, hlc);
                let next = next_form(intent, &failure.give_up, date_after);
                let may_count_twice = unknown && failure.was_hedged;
                let error = self.drop_outdated(
                    &key.info,
                    &session,
                    failure.into_error(Some(&open.operation)),
                );
                let second = match next {
                    None => return Err(error),
                    Some(NextForm::Repeated) => {
                        let written = Box::pin(self.send_bound(&open.operation, true)).await?;
                        open.decide(Verdict::Applied);
                        return Ok(written);
                    }
                    Some(NextForm::Rebound) => {
                        Box::pin(self.apply_once(key, intent, deadline, false)).await
                    }
                    // The doubt may come only from the client's own hedge. Another form could then
                    // make the write count twice, so the application gets `unknown` and decides.
                    Some(NextForm::WithoutSession(_)) if may_count_twice => return Err(error),
                    Some(NextForm::WithoutSession(operate)) => {
                        let operate = with_totals(*operate, intent.observed);
                        Box::pin(self.send_sessionless(key, operate, deadline)).await
                    }
                };
                // If the first form may have been stored, a refusal of the second must not hide
                // that.
                second.map_err(|second| {
                    if Fallback::reports_first(unknown, second.may_have_happened()) {
                        error
                    } else {
                        second
                    }
                })
            }
        }
    }

    /// Sends an operation for which a node makes the delta. It is not repeated once it may be
    /// stored.
    async fn send_sessionless(
        &self,
        key: &Key,
        operate: Operate,
        deadline: Instant,
    ) -> Result<Written, Error> {
        let request = ClientRequest::Data(DataRequest::Operate(key.with_lifetime_rule(operate)));
        let session = self.session(deadline).await?;
        let call = Call::new(request, Repeat::CountsAgain, key.partition(), deadline);
        let response = self.send_request(session.grant(), call).await;
        response
            .map_err(|failure| self.drop_outdated(&key.info, &session, failure.into_error(None)))
            .and_then(minted)
    }

    /// Drops cached data that an error shows to be outdated.
    pub(super) fn drop_outdated(
        &self,
        info: &KeyspaceInfo,
        session: &Arc<SharedSession>,
        error: Error,
    ) -> Error {
        if matches!(&error, Error::Request(RequestError::KeyspaceGone { id }) if *id == info.id) {
            self.forget_dropped(info);
        }
        if let Error::Request(RequestError::SessionExpired | RequestError::ForeignSession) = &error
        {
            self.drop_session(session);
        }
        error
    }
}

/// Returns whether a bound write may go to a second node after a few usual latencies.
fn may_hedge(key: &Key, write: &Write) -> bool {
    // An expiring keyspace has no tombstones, so a late attempt could bring a deleted value back.
    let is_expiring = key.info.spec.ttl_max_s().is_some();
    let is_small = write.delta.len() <= HEDGED_BYTES_MAX;
    // A key stays at the node that took its weak or sloppy write.
    is_small && !is_expiring && !key.is_relaxed()
}

/// Lets a write without a session reset exactly the additions that its read has shown.
fn with_totals(operate: Operate, observed: &Observed) -> Operate {
    let totals = SeenTotals::of(&observed.object);
    Operate { context: operate.context.map(|context| context.with_totals(&totals)), ..operate }
}

/// Decodes an object, and lets the session observe it.
pub(super) fn read(
    session: &SharedSession,
    clock: &Clock,
    key: &Key,
    got: Got,
) -> Result<Read, Error> {
    let object = decode(&got.object)?;
    session.observe(clock, &key.place, &object);
    Ok(Read { got, object })
}

/// Decodes an object from a node.
pub(super) fn decode(bytes: &bytes::Bytes) -> Result<Object, Error> {
    Object::decode_shared(bytes).map_err(|error| Error::Protocol { reason: error.to_string() })
}

/// Returns the version and the lease of an object, if its keyspace is consistent.
pub(super) fn version_in(
    info: &KeyspaceInfo,
    object: &Object,
) -> (Option<Version>, Option<LeaseTerms>) {
    let state = info.spec.kind.has_versions().then(|| Versioned::of(object)).flatten();
    state.map(|state| (state.version(), state.ledger.lease)).unwrap_or_default()
}

/// Creates the error for a response of the wrong kind.
pub(super) fn not_a(wanted: &str) -> Error {
    Error::Protocol { reason: format!("unexpected response: expected a {wanted}") }
}

/// Returns the response to a write.
pub(super) fn written(response: ClientResponse) -> Result<Written, Error> {
    if let ClientResponse::Written(written) = response {
        Ok(written)
    } else {
        Err(not_a("acknowledgement"))
    }
}

/// Returns the response to a write without a session.
pub(super) fn minted(response: ClientResponse) -> Result<Written, Error> {
    written(response).map(Written::without_session)
}

/// A larger write takes longer than the usual latency at any node.
const HEDGED_BYTES_MAX: usize = 64 << 10;
/// Sessions tried for one operation.
const ROUNDS_MAX: u32 = 2;
