//! The sessions of a client, and which of them binds an operation.
//!
//! Each session that writes to a key stays in its context for days, and a key takes only 200. So a
//! client keeps its *main* session for as long as that lives. But a session can be unable to add to
//! one counter: its table of totals is full, or its last patch of that counter has an unknown
//! outcome. Only that addition then goes to a *spare* session. All other keys keep theirs.
//!
//! Source: docs/design/data-model.md#crowded-keys.

use std::sync::Arc;

use shoal_protocol::client::SessionClaim;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Operation;
use shoal_protocol::time::Instant;
use tokio::sync::MutexGuard;
use tokio::time::timeout_at;

use super::Key;
use super::engine::Engine;
use super::shared_session::SharedSession;
use crate::error::Error;
use crate::retry::Repeat;
use crate::session::{ReturnTicket, Session, StoredSession};
use crate::transport::{Target, locked};

impl Engine {
    /// Connects to any node, and continues `stored` if that node allows it.
    pub(super) async fn reach(&self, stored: Option<StoredSession>) -> Result<(), Error> {
        let deadline = self.deadline(None);
        if let Some(stored) = stored {
            match self.open_session(Some(stored), deadline).await {
                // The session has ended, or belongs to another credential.
                Err(Error::Request(RequestError::SessionExpired)) => {}
                opened => *locked(&self.session) = Some(opened?),
            }
        }
        self.session(deadline).await.map(drop)
    }

    /// Returns the main session. Requests a new one if the current one is over.
    pub(super) async fn session(&self, deadline: Instant) -> Result<Arc<SharedSession>, Error> {
        match self.live_session() {
            Some(session) => Ok(session),
            // Boxed, because every request would otherwise copy the size of this future.
            None => Box::pin(self.renew_session(deadline)).await,
        }
    }

    /// Returns the session that binds an operation.
    pub(super) async fn session_for(
        &self,
        key: &Key,
        operation: &Operation,
        deadline: Instant,
    ) -> Result<Arc<SharedSession>, Error> {
        let main = self.session(deadline).await?;
        match self.choose_session(main, key, operation) {
            Some(session) => Ok(session),
            None => Box::pin(self.add_spare_session(key, operation, deadline)).await,
        }
    }

    /// Returns the first session that can bind an operation; `None` if it needs a new one.
    pub(super) fn choose_session(
        &self,
        main: Arc<SharedSession>,
        key: &Key,
        operation: &Operation,
    ) -> Option<Arc<SharedSession>> {
        if !operation.binds_counters()
            || main.can_add(&key.place, operation, &self.region_for(&key.info))
        {
            return Some(main);
        }
        self.choose_spare_session(key, operation)
    }

    /// Drops `session`, because it is over or a node does not accept it any more.
    pub(super) fn drop_session(&self, session: &Arc<SharedSession>) {
        locked(&self.session).take_if(|main| Arc::ptr_eq(main, session));
        locked(&self.spare_sessions).retain(|spare| !Arc::ptr_eq(&spare.session, session));
    }

    /// Ends the use of the sessions, and returns one for the next process. A spare one is
    /// preferred: with the main one, each process would bring a further spare into the same key.
    pub(super) fn suspend(&self) -> Option<StoredSession> {
        let main = locked(&self.session).take();
        let spares = std::mem::take(&mut *locked(&self.spare_sessions));
        let last_used = spares.into_iter().max_by_key(|spare| spare.used_at);
        last_used.map(|spare| spare.session).or(main)?.suspend()
    }

    fn live_session(&self) -> Option<Arc<SharedSession>> {
        locked(&self.session).clone().filter(|session| !session.is_over(&self.clock))
    }

    async fn renew_session(&self, deadline: Instant) -> Result<Arc<SharedSession>, Error> {
        let _renewing = self.await_renewals(deadline).await?;
        if let Some(session) = self.live_session() {
            return Ok(session);
        }

        let session = self.open_session(None, deadline).await?;
        *locked(&self.session) = Some(Arc::clone(&session));
        locked(&self.spare_sessions).clear();
        self.pool.retain_sessions(|actor| actor == session.grant().actor);
        Ok(session)
    }

    fn choose_spare_session(&self, key: &Key, operation: &Operation) -> Option<Arc<SharedSession>> {
        let region = self.region_for(&key.info);
        let mut spares = locked(&self.spare_sessions);
        let spare = spares.iter_mut().find(|SpareSession { session, .. }| {
            !session.is_over(&self.clock) && session.can_add(&key.place, operation, &region)
        })?;
        spare.used_at = self.clock.instant();
        Some(Arc::clone(&spare.session))
    }

    async fn add_spare_session(
        &self,
        key: &Key,
        operation: &Operation,
        deadline: Instant,
    ) -> Result<Arc<SharedSession>, Error> {
        let _renewing = self.await_renewals(deadline).await?;
        if let Some(session) = self.choose_spare_session(key, operation) {
            return Ok(session);
        }
        let session = self.open_session(None, deadline).await?;

        // Make room by dropping the session that was unused for the longest time. A busy counter
        // thus keeps its own.
        let mut spares = locked(&self.spare_sessions);
        if spares.len() == SPARE_SESSIONS_MAX
            && let Some(idlest) = (0..spares.len()).min_by_key(|at| spares[*at].used_at)
        {
            let dropped = spares.remove(idlest).session.grant().actor;
            self.pool.retain_sessions(|actor| actor != dropped);
        }
        spares.push(SpareSession { session: Arc::clone(&session), used_at: self.clock.instant() });
        Ok(session)
    }

    /// Waits until no other call requests a session, so that concurrent calls agree on one.
    async fn await_renewals(&self, deadline: Instant) -> Result<MutexGuard<'_, ()>, Error> {
        let renewing = timeout_at(self.clock.host(deadline), self.renewing.lock()).await;
        renewing.map_err(|_| Error::Timeout)
    }

    /// Asks a node for `stored`, or else for a new session.
    async fn open_session(
        &self,
        stored: Option<StoredSession>,
        deadline: Instant,
    ) -> Result<Arc<SharedSession>, Error> {
        // Only the node that has issued a ticket can redeem it, so that one is asked first.
        let mut candidates = self.any_nodes();
        let mut claim = None;
        if let Some(stored) = &stored
            && let Some(ReturnTicket { address, ticket }) = stored.ticket()
        {
            candidates.targets.sort_by_key(|target| target.name() != address);
            claim = Some((stored.grant(), SessionClaim::Suspended(*ticket)));
        }

        let attempts = self.attempts(Repeat::Reads, deadline, &candidates);
        let greet = |target: Arc<Target>, _| async move {
            let welcome = self.pool.greet(&target, claim).await?;
            Ok((welcome, target))
        };
        let greeted = self.drive(attempts, &candidates.targets, greet).await;
        let (welcome, target) = greeted.map_err(|failure| failure.into_error(None))?.response;

        let session = match stored {
            Some(stored) => stored.resume_as(welcome.session),
            None => Session::new(welcome.session),
        };
        let ticket = ReturnTicket { address: target.name().to_owned(), ticket: welcome.ticket };
        Ok(Arc::new(SharedSession::new(session, ticket)))
    }
}

/// A session for the additions that the main one cannot bind.
#[derive(Debug)]
pub(super) struct SpareSession {
    session: Arc<SharedSession>,
    used_at: Instant,
}

/// Most spare sessions. Each can have 10 MiB of totals, and a connection to each node.
const SPARE_SESSIONS_MAX: usize = 4;
