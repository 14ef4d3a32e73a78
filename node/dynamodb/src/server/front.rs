//! Turns one HTTP request into its response.
//!
//! Shape: DynamoDB has one route, `POST /`. The header `X-Amz-Target` names the operation, and
//! both bodies are JSON. The other routes are for health checks and metrics.
//! Invariant: no body, header or key reaches the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use serde_json::Value;
use tokio::time::timeout;

use super::guard::{Guard, Link};
use super::metrics::Metrics;
use crate::caller::{Callers, ClusterSettings};
use crate::error::{Error, Exception, Result};
use crate::memory::{MemoryBudget, MemoryShare, tree_bytes};
use crate::operations;
use crate::reply::Reply;

/// What all connections of a gateway share.
pub(super) struct Front {
    guard: Guard,
    callers: Callers,
    memory: MemoryBudget,
    /// For large bodies that are still arriving. Their signatures are not verified yet, so they
    /// must not take the memory of other requests.
    arriving: MemoryBudget,
    metrics: Metrics,
    /// The id of the next request. It begins at a random number, so gateways hardly share ids.
    request_id: AtomicU64,
}

type HttpResponse = Response<Full<Bytes>>;

impl Front {
    pub(super) fn new(cluster: ClusterSettings, guard: Guard) -> Self {
        Self {
            guard,
            callers: Callers::new(cluster),
            memory: MemoryBudget::default(),
            arriving: MemoryBudget::default(),
            metrics: Metrics::new(),
            request_id: getrandom::u64().unwrap_or_default().into(),
        }
    }

    pub(super) async fn respond(&self, link: &Link, request: Request<Incoming>) -> HttpResponse {
        // Load balancers use any name for the gateway, and these responses contain no data.
        match (request.method(), request.uri().path()) {
            (&Method::GET, "/healthz") => return text(StatusCode::OK, "ok\n"),
            (&Method::GET, "/readyz") => return self.readiness().await,
            _ => {}
        }

        if let Err(error) = self.guard.check_origin(request.headers()) {
            let mut response = self.json(Err(error));
            *response.status_mut() = StatusCode::FORBIDDEN;
            return response;
        }
        match (request.method(), request.uri().path(), request.uri().query()) {
            (&Method::POST, "/", None) => self.serve_operation(link, request).await,
            (&Method::GET, "/", _) => text(StatusCode::OK, "healthy: DynamoDB's API on Shoal\n"),
            (&Method::GET, "/metrics", _) => {
                let used_bytes = self.memory.used_bytes() + self.arriving.used_bytes();
                let mut response = text(StatusCode::OK, self.metrics.text(used_bytes));
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
                response
            }
            _ => text(StatusCode::NOT_FOUND, "DynamoDB's API takes `POST /`\n"),
        }
    }

    async fn readiness(&self) -> HttpResponse {
        if self.callers.has_reached_cluster().await {
            text(StatusCode::OK, "ok\n")
        } else {
            text(StatusCode::SERVICE_UNAVAILABLE, "no node has responded yet\n")
        }
    }

    async fn serve_operation(&self, link: &Link, request: Request<Incoming>) -> HttpResponse {
        let began = Instant::now();
        let operation = operations::named(target(request.headers()));
        let operation = operation.map_or("other", |operation| operation.name);
        let result = timeout(REQUEST_TIME_MAX, self.perform(link, request)).await;
        let result = result.unwrap_or_else(|_| {
            let message = "The request has taken too long; a write may have happened";
            Err(Error::new(Exception::InternalServer, message))
        });

        let outcome = result.as_ref().map_or_else(|error| error.exception.name(), |_| "ok");
        self.metrics.count(operation, outcome, began.elapsed());
        tracing::debug!(operation, outcome, peer = %link.peer, "responded");
        self.json(result)
    }

    async fn perform(&self, link: &Link, request: Request<Incoming>) -> Result<Reply> {
        let (head, body) = request.into_parts();
        let claim = self.guard.claim(link, &head.headers)?;
        let body = receive(body, self.arriving.empty_share()).await?;
        let token = claim.map(|claim| claim.verify(&body)).transpose()?;
        let mut share = self.memory.admit()?;

        let operation = operations::named(target(&head.headers))?;
        if head.headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
            return Err(Error::serialization("Compressed requests are not supported"));
        }
        share.grow(tree_bytes(&body))?;
        let members = match serde_json::from_slice(&body) {
            Ok(Value::Object(members)) => members,
            Ok(_) => return Err(Error::serialization("The body must be a JSON object")),
            // The parser takes 128 levels, which is twice what a valid request needs.
            Err(error) if error.to_string().starts_with("recursion limit") => {
                return Err(crate::value::too_deep());
            }
            Err(error) => return Err(Error::serialization(error.to_string())),
        };
        drop(body);

        let caller = self.callers.of(token).await?;
        share.lend((operation.perform)(&caller, &members)).await
    }

    fn json(&self, result: Result<Reply>) -> HttpResponse {
        let (status, body) = match result {
            Ok(reply) => (200, reply.into_json()),
            Err(error) => (error.status(), error.to_json().to_string().into_bytes()),
        };
        let checksum = crc32fast::hash(&body);
        let request_id = self.request_id.fetch_add(1, Ordering::Relaxed);

        let mut response = Response::new(Full::new(self.memory.count(body)));
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-amz-json-1.0"));
        headers.insert("x-amz-crc32", checksum.into());
        headers.insert("x-amzn-requestid", request_id.into());
        response
    }
}

fn target(headers: &HeaderMap) -> &str {
    headers.get("x-amz-target").and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Reads a body. Its memory counts as it arrives, so a client cannot reserve any without sending.
async fn receive(mut body: Incoming, mut share: MemoryShare) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while bytes.len() as u64 + body.size_hint().lower().min(u32::MAX.into()) <= BODY_BYTES_MAX {
        let Some(frame) = body.frame().await else { return Ok(bytes) };
        let frame = frame.map_err(|_| Error::serialization("The body is incomplete"))?;
        if let Some(data) = frame.data_ref() {
            bytes.extend_from_slice(data);
            if bytes.len() > SMALL_BODY_BYTES_MAX {
                share.grow(data.len())?;
            }
        }
    }
    Err(Error::validation(format!("Request size exceeded {BODY_BYTES_MAX} bytes")))
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// From the headers of a request to its response. It leaves time for a few calls to the cluster,
/// and is less than the minute for which SDKs wait.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(50);
/// DynamoDB's limit.
const BODY_BYTES_MAX: u64 = 16 << 20;
/// The limit on connections bounds the memory of such bodies.
const SMALL_BODY_BYTES_MAX: usize = 16 << 10;
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
