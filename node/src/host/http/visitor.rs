//! An HTTP caller: its credentials, and the functions that send its requests to the node.
//!
//! Shape: the token comes from the header `Authorization: Bearer TOKEN`. Each request to the node carries it,
//! and the event loop checks it. All requests that belong to the same HTTP request share one `Badge`, so the
//! token is verified once.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use shoal_protocol::access::Right;
use shoal_protocol::client::{ClientCall, ClientRequest, ClientResponse, SessionGrant};
use tokio::sync::oneshot;

use super::held::Held;
use super::problem::Problem;
use super::request_id::RequestName;
use super::routes::{Line, Site};
use super::visits::Visit;
use crate::budget::Account;
use crate::host::access::Badge;
use crate::host::places::Holder;

/// The caller of an HTTP request.
pub(super) struct Visitor {
    pub(super) site: Arc<Site>,
    badge: Badge,
    name: RequestName,
    /// The memory that the answer takes of the caller's share.
    pub(super) held: Held,
}

impl Visitor {
    /// Returns the same caller with a session.
    pub(super) fn in_session(&self, session: SessionGrant) -> Self {
        let badge = self.badge.in_session(Some(session));
        Self { site: Arc::clone(&self.site), badge, name: self.name.clone(), held: self.held.clone() }
    }

    /// Returns the client that takes turns with others.
    pub(super) fn client(&self) -> Holder {
        self.badge.holder()
    }

    /// Requests a session for the caller.
    pub(super) async fn grant(&self) -> Result<SessionGrant, Problem> {
        let (answer, answered) = oneshot::channel();
        self.site.visits.send(self.client(), Visit::Grant { badge: self.badge.clone(), answer }).await;
        Ok(answered.await.map_err(|_| Problem::stopping())??)
    }

    /// Sends a request to the node, as a native client does.
    pub(super) async fn ask(
        &self,
        deadline_ms: Option<u32>,
        request: ClientRequest,
    ) -> Result<ClientResponse, Problem> {
        let (answer, answered) = oneshot::channel();
        let call = Box::new(ClientCall { deadline_ms: deadline_ms.unwrap_or(DEADLINE_MS), request });
        let visit = Visit::Ask { badge: self.badge.clone(), call, name: self.name.clone(), answer };
        self.site.visits.send(self.client(), visit).await;
        let (result, held) = answered.await.map_err(|_| Problem::stopping())?;
        self.held.add(held);
        Ok(result?)
    }

    /// Checks that the caller has `right` on every keyspace, and returns its account. `None` only checks that
    /// the caller is authenticated.
    pub(super) async fn permit(&self, right: Option<Right>) -> Result<Account, Problem> {
        let (answer, answered) = oneshot::channel();
        self.site.visits.send(self.client(), Visit::Permit { badge: self.badge.clone(), right, answer }).await;
        Ok(answered.await.map_err(|_| Problem::stopping())??)
    }
}

impl FromRequestParts<Arc<Site>> for Visitor {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Infallible> {
        let badge = parts.extensions.get().cloned().unwrap_or_else(|| badge(parts));
        // This function runs twice for each request: to read the body, and for the handler of the route.
        parts.extensions.insert(badge.clone());
        let name = parts.extensions.get::<RequestName>().cloned().unwrap_or_default();
        let held: Held = parts.extensions.get().cloned().unwrap_or_default();
        parts.extensions.insert(held.clone());
        Ok(Self { site: Arc::clone(site), badge, name, held })
    }
}

fn badge(parts: &Parts) -> Badge {
    let said = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = said.and_then(|said| said.split_once(' ')).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let line = parts.extensions.get::<Line>();
    let seat = line.map(|line| Arc::clone(&line.seat));
    let is_private = line.is_some_and(|line| line.is_private);
    Badge::on(seat, token.map(|(_, token)| token.trim().to_owned()), is_private)
}

/// Deadline of requests that do not set one, in ms.
const DEADLINE_MS: u32 = 10_000;
