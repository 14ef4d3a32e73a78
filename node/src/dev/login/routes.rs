//! The endpoints of the development login: the authorization code flow of OpenID Connect, with PKCE
//! (RFC 7636).
//!
//! Invariant: a login needs no password, so codes and tokens reach only this machine. `Host`,
//! `Origin` and the target of each redirect must be on loopback.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, Query, Request, State};
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, CACHE_CONTROL, HOST,
    ORIGIN, X_FRAME_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use shoal_server::auth::jwks::is_loopback;
use url::{Url, form_urlencoded};

use super::provider::{Provider, Ticket, UNKNOWN_ISSUER};

type Parameters = BTreeMap<String, String>;
type SharedProvider = State<Arc<Provider>>;

/// An error code of OAuth, and its description.
struct LoginRefusal(&'static str, &'static str);

impl IntoResponse for LoginRefusal {
    fn into_response(self) -> Response {
        (StatusCode::BAD_REQUEST, Json(json!({ "error": self.0, "error_description": self.1 })))
            .into_response()
    }
}

pub(super) fn routes(provider: Arc<Provider>) -> Router {
    Router::new()
        .route("/{issuer}/.well-known/openid-configuration", get(discovery))
        .route("/{issuer}/authorize", get(authorize).post(authorize))
        .route("/token", post(token))
        .route("/jwks", get(async |State(provider): SharedProvider| Json(provider.key_set())))
        .route("/userinfo", get(userinfo))
        .route("/logout", get(logout))
        .layer(from_fn(only_local))
        .with_state(provider)
}

/// Refuses pages of other machines, and foreign names of this one (DNS rebinding). Other pages may
/// read the response.
async fn only_local(request: Request, next: Next) -> Response {
    let host = request.headers().get(HOST).cloned();
    let origin = request.headers().get(ORIGIN).cloned();
    let is_local = |scheme: &str, value: &HeaderValue| {
        local(&format!("{scheme}{}", value.to_str().unwrap_or_default())).is_ok()
    };
    if !host.is_some_and(|host| is_local("http://", &host))
        || origin.as_ref().is_some_and(|page| !is_local("", page))
    {
        return (StatusCode::FORBIDDEN, ONLY_LOCAL).into_response();
    }

    let is_preflight = request.method() == Method::OPTIONS;
    let mut response =
        if is_preflight { StatusCode::NO_CONTENT.into_response() } else { next.run(request).await };
    let fixed = [(ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"), (CACHE_CONTROL, "no-store")];
    response
        .headers_mut()
        .extend(fixed.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response.headers_mut().extend(origin.map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
    response
}

async fn discovery(
    State(provider): SharedProvider,
    Path(issuer): Path<String>,
) -> Result<Json<Value>, LoginRefusal> {
    if !provider.issuers().contains_key(&issuer) {
        return Err(invalid(UNKNOWN_ISSUER));
    }
    let url = provider.url(&issuer);
    let origin = &provider.origin;
    Ok(Json(json!({
        "issuer": url,
        "authorization_endpoint": format!("{url}/authorize"),
        "token_endpoint": format!("{origin}/token"),
        "jwks_uri": format!("{origin}/jwks"),
        "userinfo_endpoint": format!("{origin}/userinfo"),
        "end_session_endpoint": format!("{origin}/logout"),
        "response_types_supported": ["code"],
        "response_modes_supported": ["query"],
        "grant_types_supported": ["authorization_code", "refresh_token", "password"],
        "code_challenge_methods_supported": ["S256"],
        "token_endpoint_auth_methods_supported": ["none"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["EdDSA"],
    })))
}

/// Shows the form, or takes its name and returns to the application with a code.
async fn authorize(
    State(provider): SharedProvider,
    Path(issuer): Path<String>,
    Query(query): Query<Parameters>,
    body: String,
) -> Result<Response, LoginRefusal> {
    let given = |name: &str| query.get(name).map_or("", String::as_str);
    let target = local(given("redirect_uri"))?;
    if given("response_type") != "code"
        || given("code_challenge_method") != "S256"
        || given("code_challenge").is_empty()
    {
        return Err(invalid("only the code flow with PKCE (S256) is supported"));
    }
    // There is no cookie, so that each login can be that of another user.
    if given("prompt") == "none" {
        return Ok(redirect(target, &query, Some(("error", "login_required"))));
    }
    let Some(name) = form(&body).remove("name") else {
        return Ok(([(X_FRAME_OPTIONS, "deny")], Html(include_str!("form.html"))).into_response());
    };

    let nonce = query.get("nonce").cloned();
    let challenge = query.get("code_challenge").cloned();
    let ticket = Ticket {
        issuer,
        name,
        client: given("client_id").into(),
        nonce,
        challenge,
        ..Ticket::default()
    };
    Ok(redirect(target, &query, Some(("code", &provider.sign(&json!(ticket))))))
}

async fn token(State(provider): SharedProvider, body: String) -> Result<Json<Value>, LoginRefusal> {
    let form = form(&body);
    let given = |name: &str| form.get(name).map_or("", String::as_str);
    let redeem = |name: &str, challenge: Option<String>| {
        let ticket =
            provider.verify::<Ticket>(given(name)).filter(|ticket| ticket.challenge == challenge);
        ticket.ok_or(LoginRefusal(
            "invalid_grant",
            "the code, its verifier or the refresh token is wrong",
        ))
    };

    let (ticket, lifetime_s) = match given("grant_type") {
        "authorization_code" => {
            let challenge =
                URL_SAFE_NO_PAD.encode(digest(&SHA256, given("code_verifier").as_bytes()));
            (redeem("code", Some(challenge))?, PAGE_LIFETIME_S)
        }
        "refresh_token" => (redeem("refresh_token", None)?, PAGE_LIFETIME_S),
        "password" => {
            let issuer = form
                .get("issuer")
                .or(provider.issuers().keys().next())
                .cloned()
                .unwrap_or_default();
            let claims = serde_json::from_str(form.get("claims").map_or("{}", String::as_str));
            let claims = claims.map_err(|_| invalid("`claims` is not a JSON object"))?;
            (
                Ticket { issuer, name: given("username").into(), claims, ..Ticket::default() },
                SCRIPT_LIFETIME_S,
            )
        }
        _ => return Err(LoginRefusal("unsupported_grant_type", "see `grant_types_supported`")),
    };
    provider
        .tokens(ticket, lifetime_s)
        .map(Json)
        .map_err(|reason| LoginRefusal("invalid_grant", reason))
}

async fn userinfo(
    State(provider): SharedProvider,
    headers: HeaderMap,
) -> Result<Json<Value>, StatusCode> {
    let token =
        headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let claims: Value =
        token.and_then(|token| provider.verify(token)).ok_or(StatusCode::UNAUTHORIZED)?;
    Ok(Json(
        ["sub", "name", "email", "email_verified"]
            .map(|name| (name, claims[name].clone()))
            .into_iter()
            .collect(),
    ))
}

async fn logout(Query(query): Query<Parameters>) -> Result<Response, LoginRefusal> {
    match query.get("post_logout_redirect_uri") {
        Some(target) => Ok(redirect(local(target)?, &query, None)),
        None => Ok("You are signed out.\n".into_response()),
    }
}

fn redirect(mut target: Url, query: &Parameters, result: Option<(&str, &str)>) -> Response {
    for (name, value) in
        result.into_iter().chain(query.get("state").map(|state| ("state", state.as_str())))
    {
        target.query_pairs_mut().append_pair(name, value);
    }
    Redirect::to(target.as_str()).into_response()
}

/// Parses a URL as browsers do, and accepts it only on loopback.
fn local(url: &str) -> Result<Url, LoginRefusal> {
    Url::parse(url).ok().filter(is_loopback).ok_or(invalid(ONLY_LOCAL))
}

fn form(body: &str) -> Parameters {
    form_urlencoded::parse(body.as_bytes()).into_owned().collect()
}

const fn invalid(reason: &'static str) -> LoginRefusal {
    LoginRefusal("invalid_request", reason)
}

const ONLY_LOCAL: &str = "the development login serves only pages on localhost, 127.0.0.1 or [::1]";
/// As with most providers, so that a page which never renews its token fails during development.
const PAGE_LIFETIME_S: u64 = 3_600;
/// The most that nodes accept.
const SCRIPT_LIFETIME_S: u64 = 86_400;
