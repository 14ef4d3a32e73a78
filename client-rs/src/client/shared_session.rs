//! A session that several calls use at the same time.
//!
//! Invariant: every bound operation is closed, also when its caller stops waiting: as unknown if it
//! was sent, otherwise as refused. An operation that stayed open would block the counters of its
//! key for ever.

use std::sync::{Arc, Mutex};

use shoal_protocol::address::Place;
use shoal_protocol::client::SessionGrant;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Object, Operation};
use shoal_protocol::time::Hlc;
use tokio::sync::Notify;
use tokio::time::{Instant as HostInstant, timeout_at};

use crate::error::Error;
use crate::session::{
    BindError, BoundOperation, Intent, ReturnTicket, Session, StoredSession, Verdict,
};
use crate::transport::{Clock, locked};

#[derive(Debug)]
pub(super) struct SharedSession {
    grant: SessionGrant,
    /// `None` once the session was suspended.
    core: Mutex<Option<Session>>,
    decided: Notify,
    ticket: ReturnTicket,
}

impl SharedSession {
    pub(super) fn new(session: Session, ticket: ReturnTicket) -> Self {
        let grant = session.grant();
        Self { grant, core: Mutex::new(Some(session)), decided: Notify::new(), ticket }
    }

    pub(super) const fn grant(&self) -> SessionGrant {
        self.grant
    }

    /// Returns whether a new session is needed.
    pub(super) fn is_over(&self, clock: &Clock) -> bool {
        locked(&self.core).as_ref().is_none_or(|session| session.is_over(clock.now().wall))
    }

    pub(super) fn suspend(&self) -> Option<StoredSession> {
        let session = locked(&self.core).take()?;
        Some(session.suspend().with_ticket(self.ticket.clone()))
    }

    /// See `Session::can_add`.
    pub(super) fn can_add(&self, place: &Place, operation: &Operation, region: &str) -> bool {
        locked(&self.core).as_mut().is_some_and(|session| {
            session.set_region(region);
            session.can_add(place, operation)
        })
    }

    pub(super) fn observe(&self, clock: &Clock, place: &Place, object: &Object) {
        if let Some(session) = locked(&self.core).as_mut() {
            session.observe(clock.now(), place, object);
        }
    }

    pub(super) fn date_after(&self, clock: &Clock, place: &Place, hlc: Hlc) -> bool {
        locked(&self.core)
            .as_mut()
            .is_some_and(|session| session.date_after(clock.now(), place, hlc))
    }

    /// Binds an operation, after waiting for earlier ones that must be closed first. The client can
    /// change its `region` meanwhile.
    pub(super) async fn bind(
        self: &Arc<Self>,
        clock: &Clock,
        deadline: HostInstant,
        intent: &Intent<'_>,
        region: impl Fn() -> String + Send,
    ) -> Result<OpenGuard, BindFailure> {
        loop {
            let mut decided = std::pin::pin!(self.decided.notified());
            // From here on a verdict wakes this task, even if it comes before the task waits.
            decided.as_mut().enable();
            let bound = self.try_bind(clock, intent, &region());
            match bound {
                Err(BindError::EarlierOpen) => {
                    timeout_at(deadline, decided)
                        .await
                        .map_err(|_| BindFailure::Error(Error::Timeout))?;
                }
                Err(BindError::SessionOver) => return Err(BindFailure::SessionOver),
                Err(BindError::Refused(error)) => return Err(BindFailure::Error(error.into())),
                Err(BindError::Invalid { reason }) => {
                    return Err(BindFailure::Error(RequestError::BadRequest { reason }.into()));
                }
                Ok(bound) => return Ok(bound),
            }
        }
    }

    /// Binds an operation without waiting.
    pub(super) fn try_bind(
        self: &Arc<Self>,
        clock: &Clock,
        intent: &Intent<'_>,
        region: &str,
    ) -> Result<OpenGuard, BindError> {
        let mut core = locked(&self.core);
        let session = core.as_mut().ok_or(BindError::SessionOver)?;
        session.set_region(region);
        let operation = session.bind(clock.now(), intent)?;
        Ok(OpenGuard { session: Arc::clone(self), operation, sent: false, decided: false })
    }

    fn verdict(&self, operation: &BoundOperation, verdict: Verdict) {
        if let Some(session) = locked(&self.core).as_mut() {
            session.verdict(operation.dot, verdict);
        }
        self.decided.notify_waiters();
    }
}

/// Why an operation could not be bound.
pub(super) enum BindFailure {
    /// The session cannot bind the operation; use another one.
    SessionOver,
    /// The caller's error.
    Error(Error),
}

/// A bound operation without a verdict.
pub(super) struct OpenGuard {
    session: Arc<SharedSession>,
    pub(super) operation: BoundOperation,
    sent: bool,
    decided: bool,
}

impl OpenGuard {
    /// Notes that the operation may be stored from now on.
    pub(super) const fn sending(&mut self) {
        self.sent = true;
    }

    pub(super) fn decide(&mut self, verdict: Verdict) {
        self.decided = true;
        self.session.verdict(&self.operation, verdict);
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        if !self.decided {
            self.session.verdict(
                &self.operation,
                if self.sent { Verdict::Unknown } else { Verdict::Refused },
            );
        }
    }
}
