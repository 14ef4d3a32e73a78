//! An HTTP caller: its credentials, and the functions that send its requests to the node.
//!
//! Shape: the token comes from the header `Authorization: Bearer TOKEN`. Each request to the node carries it,
//! and the event loop checks it. All requests that belong to the same HTTP request share one `PresentedCredentials`, so
//! the token is verified once.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use shoal_core::admission::Account;
use shoal_protocol::access::Right;
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, ClusterRequest, KeyspaceRequest, SessionGrant,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::index::IndexRequest;
use shoal_protocol::time::WallTime;
use tokio::sync::oneshot;

use super::commands::RouteCommand;
use super::memory::RequestMemory;
use super::problem::Problem;
use super::routes::{HttpConnection, Site};
use crate::auth::PresentedCredentials;
use crate::limits::connection_limit::ClientKey;
use crate::telemetry::tracer::RequestName;

/// The caller of an HTTP request.
pub(super) struct HttpCaller {
    pub(super) site: Arc<Site>,
    credentials: PresentedCredentials,
    name: RequestName,
    /// The memory that the response takes of the caller's share.
    pub(super) held: RequestMemory,
}

impl HttpCaller {
    /// Returns the same caller with a session.
    pub(super) fn in_session(&self, session: SessionGrant) -> Self {
        let credentials = self.credentials.in_session(Some(session));
        Self { site: Arc::clone(&self.site), credentials, name: self.name.clone(), held: self.held.clone() }
    }

    /// Returns the key under which this caller waits for a slot in `FairSlots`.
    pub(super) fn client(&self) -> ClientKey {
        self.credentials.holder()
    }

    /// Returns whether an earlier request has shown that the caller has `right` on every keyspace. Unlike `authorize`,
    /// this writes no refusal to the audit log.
    pub(super) fn has(&self, right: Right) -> bool {
        self.credentials.principal().is_some_and(|principal| principal.rights.check_everywhere(right).is_ok())
    }

    /// Returns the node's time.
    pub(super) fn now(&self) -> WallTime {
        self.site.web.time.now()
    }

    /// Requests a session for the caller.
    pub(super) async fn grant(&self) -> Result<SessionGrant, Problem> {
        let (reply_to, receiver) = oneshot::channel();
        self.site
            .commands
            .send(self.client(), RouteCommand::Grant { credentials: self.credentials.clone(), reply_to })
            .await;
        Ok(receiver.await.map_err(|_| Problem::stopping())??)
    }

    /// Sends a request to the node, as a native client does.
    pub(super) async fn request(
        &self,
        deadline_ms: Option<u32>,
        request: ClientRequest,
    ) -> Result<ClientResponse, Problem> {
        Ok(self.request_raw(deadline_ms, request).await??)
    }

    /// Does the same, and returns an error of the node as it is.
    pub(super) async fn request_raw(
        &self,
        deadline_ms: Option<u32>,
        request: ClientRequest,
    ) -> Result<Result<ClientResponse, RequestError>, Problem> {
        let (reply_to, receiver) = oneshot::channel();
        let no_response = if may_write(&request) {
            || RequestError::Unknown { acked: 0, needed: 1 }.into()
        } else {
            Problem::stopping
        };
        let call = Box::new(ClientCall { deadline_ms: deadline_ms.unwrap_or(DEADLINE_MS), request });
        let command =
            RouteCommand::Request { credentials: self.credentials.clone(), call, name: self.name.clone(), reply_to };
        self.site.commands.send(self.client(), command).await;
        let (result, held) = receiver.await.map_err(|_| no_response())?;
        self.held.add(held);
        Ok(result)
    }

    /// Checks that the caller has `right` on every keyspace, and returns its account. `None` only checks that
    /// the caller is authenticated.
    pub(super) async fn authorize(&self, right: Option<Right>) -> Result<Account, Problem> {
        let (reply_to, receiver) = oneshot::channel();
        self.site
            .commands
            .send(self.client(), RouteCommand::Authorize { credentials: self.credentials.clone(), right, reply_to })
            .await;
        Ok(receiver.await.map_err(|_| Problem::stopping())??)
    }
}

impl FromRequestParts<Arc<Site>> for HttpCaller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Infallible> {
        let credentials = parts.extensions.get().cloned().unwrap_or_else(|| credentials(parts));
        // This function runs twice for each request: to read the body, and for the handler of the route.
        parts.extensions.insert(credentials.clone());
        let name = parts.extensions.get::<RequestName>().cloned().unwrap_or_default();
        let held: RequestMemory = parts.extensions.get().cloned().unwrap_or_default();
        parts.extensions.insert(held.clone());
        Ok(Self { site: Arc::clone(site), credentials, name, held })
    }
}

/// Returns whether a request may have changed something if the node stops before its response.
fn may_write(request: &ClientRequest) -> bool {
    match request {
        ClientRequest::Data(request) => request.subject().right == Right::Write,
        ClientRequest::Keyspace(request) => !matches!(
            request,
            KeyspaceRequest::Show { .. }
                | KeyspaceRequest::List
                | KeyspaceRequest::Indexes { request: IndexRequest::List, .. }
        ),
        ClientRequest::Cluster(request) => {
            matches!(
                request,
                ClusterRequest::ChangeLayout(_) | ClusterRequest::Drain { .. } | ClusterRequest::SetRepairRate(_)
            )
        }
        ClientRequest::Batch(_) | ClientRequest::Access(_) => true,
    }
}

fn credentials(parts: &Parts) -> PresentedCredentials {
    let said = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = said.and_then(|said| said.split_once(' ')).filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let link = parts.extensions.get::<HttpConnection>();
    let permit = link.map(|link| Arc::clone(&link.permit));
    let is_private = link.is_some_and(|link| link.is_private);
    PresentedCredentials::on(permit, token.map(|(_, token)| token.trim().to_owned()), is_private)
}

/// Deadline of requests that do not set one, in ms.
const DEADLINE_MS: u32 = 10_000;
