//! What every HTTP request passes around its handler: its id, the checks of its origin and its
//! pin, and the accounting of its body.
//!
//! Shape: one function in front of the router. Layers inside of the router would be cloned and
//! boxed for each request.
//! Invariant: every request passes `check_origin` before its handler.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::DefaultBodyLimit;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, CACHE_CONTROL, CONNECTION, ORIGIN, VARY,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tracing::debug;

use super::caller::HttpCaller;
use super::files::Files;
use super::problem::Problem;
use super::request_id::{self, RequestIds};
use super::routes::{HEALTH_PATHS, HttpConnection, RouteState, authority, routes};
use super::upload::{self, Upload};
use super::{api, forwarded};

/// The routes of one thread, and the work around them.
pub(super) struct Middleware {
    site: Arc<RouteState>,
    routes: TowerToHyperService<Router>,
    ids: RequestIds,
    stall_max: Duration,
}

impl Middleware {
    pub(super) fn new(site: Arc<RouteState>, stall_max: Duration) -> Self {
        Self {
            routes: TowerToHyperService::new(routes(Arc::clone(&site))),
            site,
            ids: RequestIds::new(),
            stall_max,
        }
    }

    pub(super) async fn respond(
        &self,
        link: &HttpConnection,
        request: Request<Incoming>,
    ) -> Response {
        if let Some(access) = &link.proxies {
            link.permit.forwards_for(forwarded::client(request.headers(), access));
        }
        let (mut request, body) = upload::receive(request, self.stall_max).into_parts();
        let id = self.ids.of(&request.headers);
        let method = request.method.clone();
        let origin = request.headers.get(ORIGIN).cloned();
        // Before a page can write, the browser asks for permission with an `OPTIONS` request.
        let is_preflight = method == Method::OPTIONS && origin.is_some();
        let lame_duck = &self.site.web.lame_duck;
        let _write = if method.is_safe() { None } else { lame_duck.track_write() };

        let checked = check_origin(&self.site, &request);
        // A page asks for this path first, and may read why it is refused.
        let is_readable = checked.is_ok() || request.uri.path() == "/shoal.json";
        let checked = checked.and_then(|()| check_headers_size(&request));
        let checked = checked.and_then(|()| take_pin(&self.site, &mut request.headers));
        let mut response = match checked {
            Err(problem) => problem.into_response(),
            Ok(()) if is_preflight => StatusCode::NO_CONTENT.into_response(),
            Ok(()) => {
                let caller = HttpCaller::new(
                    &self.site,
                    link,
                    &request.headers,
                    request_id::name(&id, &request.headers),
                );
                request.extensions.insert(link.clone());
                self.route(caller, request, body).await.into_response()
            }
        };
        if is_readable {
            allow_origin(response.headers_mut(), origin, is_preflight);
        }
        if let Some(region) = &self.site.web.region {
            response.headers_mut().insert("shoal-region", region.clone());
        }
        if lame_duck.has_begun() {
            // A response that changes the protocol has this header already.
            response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
        }

        // The path is not logged, because it contains keys.
        debug!(request = id.to_str().ok(), %method, status = response.status().as_u16(), "responded");
        response.headers_mut().insert(request_id::HEADER, id);
        response
    }

    /// Runs the handler of a request. Its response counts in the caller's share until the client
    /// has read it.
    async fn route(
        &self,
        caller: HttpCaller,
        request: Parts,
        body: Upload,
    ) -> Result<Response, Problem> {
        if api::writes_collection(&request) {
            return Ok(api::refuse_method(request.uri).await);
        }
        let held = caller.held.clone();
        let is_api_read = request.method.is_safe() && request.uri.path().starts_with("/v1/");
        let body = api::take_body(&caller, &request, body).await;
        let mut request = Request::from_parts(request, Body::empty());
        // A handler gets a refusal in place of its caller. So an unknown path or method is reported
        // first.
        let admitted: Result<HttpCaller, Problem> = body.map(|body| {
            if !body.is_empty() {
                *request.body_mut() = body.into();
                DefaultBodyLimit::disable().apply(&mut request);
            }
            caller
        });
        request.extensions_mut().insert(admitted);

        let Ok(mut response) = self.routes.call(request).await;
        // A copy in a proxy or a browser would outlast the right to read it.
        if is_api_read {
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        // A stream counts each of its parts separately.
        if response.body().size_hint().exact().is_some() {
            let text = to_bytes(std::mem::take(response.body_mut()), usize::MAX)
                .await
                .map_err(Problem::damaged)?;
            *response.body_mut() = held.keep(text)?.into();
        }
        Ok(response)
    }
}

/// Refuses the requests of pages that are not allowed to use this node.
fn check_origin(site: &RouteState, request: &Parts) -> Result<(), Problem> {
    // Every page can load the client, which then reports the refusal. A failed import would give no
    // reason.
    if request.uri.path().strip_prefix("/shoal/").is_some_and(Files::is_built_in) {
        return Ok(());
    }
    let requested = authority(&request.headers);
    // Load balancers use any name for the node, and these responses contain no data.
    let is_health = HEALTH_PATHS.contains(&request.uri.path());
    let refused = match (request.headers.get(ORIGIN), requested) {
        (Some(origin), _) => {
            let origin = origin.to_str().unwrap_or_default();
            let is_allowed = site.web.origins.allow(origin, requested.unwrap_or_default());
            (!is_allowed)
                .then(|| format!("pages of {origin} may not use this node (setting `web_origins`)"))
        }
        (None, Some(request)) if !is_health => {
            let is_allowed = site.web.origins.allow_unnamed(request);
            (!is_allowed).then(|| {
                format!("{request} is not a name of this node (`advertise_client`, `web_origins`)")
            })
        }
        // Browsers always send a host name.
        (None, _) => None,
    };
    refused.map(Problem::origin).map_or(Ok(()), Err)
}

/// Checks the size of the request's target and headers.
fn check_headers_size(request: &Parts) -> Result<(), Problem> {
    const BYTES_MAX: usize = 16 << 10;
    let target_bytes = request.uri.path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    let bytes = target_bytes + headers.sum::<usize>();
    if bytes <= BYTES_MAX {
        return Ok(());
    }
    let detail = format!("limit `headers` exceeded: {bytes} bytes, the maximum is {BYTES_MAX}");
    Err(Problem::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "limit", detail))
}

/// Removes the header `Shoal-Pin`, and refuses the request if that names another cluster. A client
/// that uses `fetch` does not notice when an address begins to lead elsewhere.
fn take_pin(site: &RouteState, headers: &mut HeaderMap) -> Result<(), Problem> {
    let Some(pin) = headers.remove("shoal-pin") else { return Ok(()) };
    let is_own = site.web.current.pins().iter().any(|own| own.as_bytes() == pin.as_bytes());
    if is_own { Ok(()) } else { Err(Problem::other_cluster()) }
}

/// Adds the headers with which a browser shows a response to the page.
fn allow_origin(headers: &mut HeaderMap, origin: Option<HeaderValue>, is_preflight: bool) {
    headers.append(VARY, HeaderValue::from_static("origin"));
    if let Some(origin) = origin {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(
            ACCESS_CONTROL_EXPOSE_HEADERS,
            HeaderValue::from_static(
                "date, etag, retry-after, shoal-context, shoal-region, x-request-id",
            ),
        );
    }
    if is_preflight {
        headers.insert(
            ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("GET, PUT, POST, DELETE, PATCH"),
        );
        headers.insert(
            ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static(
                "authorization, content-type, if-match, if-none-match, last-event-id, shoal-context, shoal-fence, shoal-session, \
                 shoal-idempotency-key, shoal-pin, traceparent, x-request-id",
            ),
        );
    }
}
