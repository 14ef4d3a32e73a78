//! Groups, their members and their invitations, under `/v1/groups`.
//!
//! Shape: each route but the list of all groups and `changes` is one `GroupRequest`. Ids, nonces
//! and secrets have 32 hex digits.
//! Source: docs/reference/http.md#groups. Invariant: a secret is never part of a path, because
//! paths are logged.

use std::str::FromStr;

use axum::Json;
use axum::body::Bytes;
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_protocol::client::{AccessRequest, ClientRequest, ClientResponse, Cursor, DataRequest};
use shoal_protocol::group::{
    AccessRow, Group, GroupChange, GroupRequest, GroupResponse, INVITATION_S_MAX, InvitationSecret,
    Nonce, UserGroups,
};
use shoal_protocol::object::Value as StoredValue;
use shoal_protocol::policy::GroupId;
use shoal_protocol::watch::Watch;

use super::access::AccessKeyspace;
use super::conditional::Terms;
use super::keyspaces::settings;
use super::listing::ROWS_COUNT;
use super::parameters::{self, GroupChangesParameters, GroupsParameters};
use super::{GROUPS, HttpCaller, Problem, me};
use crate::json::reports::group;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewGroup {
    kind: String,
    nonce: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupSettings {
    public: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewInvitation {
    role: String,
    secret: Option<String>,
    email: Option<String>,
    expires_in: Option<u32>,
    uses: Option<u16>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acceptance {
    /// `None` joins an open group.
    secret: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberSettings {
    role: String,
}

pub(super) async fn list(caller: HttpCaller, uri: Uri) -> Result<Json<Value>, Problem> {
    let GroupsParameters { all, limit, cursor } = parameters::read(&uri)?;
    if all {
        let page = AccessKeyspace::open(&caller)
            .await?
            .page(Group::PREFIX, limit.unwrap_or(ROWS_COUNT), cursor)
            .await?;
        let describe = |id: GroupId, value: StoredValue| {
            Group::decode(&value).map(|row| group::summary(id, &row))
        };
        page.document(&caller, "groups", describe).await.map(Json)
    } else if limit.is_some() || cursor.is_some() {
        Err(Problem::request("`limit` and `cursor` need `all=true`"))
    } else {
        mine(caller).await
    }
}

async fn mine(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let GroupResponse::Mine(mine) = send(&caller, GroupRequest::Mine).await? else {
        return Err(Problem::unexpected_response());
    };
    me::refresh_profile(&caller);
    let groups: Vec<_> = mine.groups.iter().map(group::membership).collect();
    let unavailable: Vec<_> = mine.unavailable.iter().map(GroupId::to_string).collect();
    Ok(Json(json!({ "groups": groups, "unavailable": unavailable })))
}

/// Waits until the caller's memberships may have changed since `cursor`, or for `WAIT_MS`. Without
/// a cursor, it reports a change at once.
pub(super) async fn changes(caller: HttpCaller, uri: Uri) -> Result<Response, Problem> {
    let GroupChangesParameters { cursor } = parameters::read(&uri)?;
    let cursor = cursor.map(|text| text.parse::<Cursor>()).transpose()?;

    let response = caller.request(None, ClientRequest::Access(AccessRequest::Caller)).await?;
    let ClientResponse::Caller(info) = response else { return Err(Problem::unexpected_response()) };
    let policy = caller.principal().and_then(|principal| principal.rights.policy());
    let has_groups = policy.is_some_and(|policy| !policy.file().group.is_empty());
    let Some((user, privileged)) = info.user.zip(caller.with_all_rights()).filter(|_| has_groups)
    else {
        // There will never be a change, so there is nothing to wait for.
        return Ok(changes_response(false, None));
    };

    // Users cannot look the keyspace up. But the watch is their own, and counts against their
    // limits.
    let place = AccessKeyspace::open(&privileged).await?.place(UserGroups::key(user.id));
    let is_first = cursor.is_none();
    let watch = Watch::new(place, cursor.map(|Cursor(bytes)| bytes));
    let response =
        caller.request(Some(WAIT_MS), ClientRequest::Data(DataRequest::Watch(watch))).await?;
    let ClientResponse::Changes(changes) = response else {
        return Err(Problem::unexpected_response());
    };

    // Without a new cursor, the old one has expired.
    let has_changed = is_first || changes.cursor.is_none() || !changes.rows.is_empty();
    Ok(changes_response(has_changed, changes.cursor.map(Cursor)))
}

fn changes_response(has_changed: bool, cursor: Option<Cursor>) -> Response {
    let body = json!({ "changed": has_changed, "cursor": cursor });
    ([(CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

pub(super) async fn create(caller: HttpCaller, body: Bytes) -> Result<Response, Problem> {
    let NewGroup { kind, nonce } = settings(&body, r#"a group, such as {"kind": "project"}"#)?;
    let nonce = nonce.map_or_else(|| random().map(Nonce), |text| parse("nonce", &text))?;
    send(&caller, GroupRequest::Create { kind, nonce }).await.map(changed)
}

pub(super) async fn show(caller: HttpCaller, uri: Uri) -> Result<Json<Value>, Problem> {
    let id = group_in(&uri)?;
    let response = send(&caller, GroupRequest::Show { group: id }).await?;
    let GroupResponse::Shown { group, role } = response else {
        return Err(Problem::unexpected_response());
    };
    Ok(Json(group::document(id, &group, role.as_deref())))
}

pub(super) async fn publish(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let GroupSettings { public } = settings(&body, r#"a group, such as {"public": true}"#)?;
    change(&caller, &uri, &headers, GroupChange::Publish(public)).await
}

pub(super) async fn delete(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    change(&caller, &uri, &headers, GroupChange::Delete).await
}

pub(super) async fn invite(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let NewInvitation { role, secret, email, expires_in, uses } =
        settings(&body, r#"an invitation, such as {"role": "editor"}"#)?;
    let secret =
        secret.map_or_else(|| random().map(InvitationSecret), |text| parse("secret", &text))?;
    let expires_in_s = expires_in.unwrap_or(INVITATION_S_MAX);
    let uses_count = uses.unwrap_or(1);
    change(
        &caller,
        &uri,
        &headers,
        GroupChange::Invite { invitation: secret.id(), role, email, expires_in_s, uses_count },
    )
    .await?;
    Ok(Json(group::invited(group_in(&uri)?, secret)))
}

pub(super) async fn withdraw(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    change(&caller, &uri, &headers, GroupChange::Withdraw(parse("invitation", last_part(&uri))?))
        .await
}

pub(super) async fn accept(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let Acceptance { secret } = settings(&body, r#"a new member, such as {"secret": "..."}"#)?;
    if let Some(secret) = secret {
        return change(&caller, &uri, &headers, GroupChange::Accept(parse("secret", &secret)?))
            .await;
    }
    let idempotency_key = Terms::read(&headers)?.idempotency_key;
    send(&caller, GroupRequest::Join { group: group_in(&uri)?, idempotency_key }).await.map(changed)
}

pub(super) async fn set_role(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let MemberSettings { role } = settings(&body, r#"a member, such as {"role": "viewer"}"#)?;
    change(
        &caller,
        &uri,
        &headers,
        GroupChange::SetRole { user: parse("user", last_part(&uri))?, role },
    )
    .await
}

pub(super) async fn remove(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let user = last_part(&uri);
    let removal =
        if user == "me" { GroupChange::Leave } else { GroupChange::Remove(parse("user", user)?) };
    change(&caller, &uri, &headers, removal).await
}

async fn change(
    caller: &HttpCaller,
    uri: &Uri,
    headers: &HeaderMap,
    change: GroupChange,
) -> Result<Response, Problem> {
    let idempotency_key = Terms::read(headers)?.idempotency_key;
    send(caller, GroupRequest::Change { group: group_in(uri)?, change, idempotency_key })
        .await
        .map(changed)
}

fn changed(response: GroupResponse) -> Response {
    let GroupResponse::Joined(membership) = response else {
        return StatusCode::NO_CONTENT.into_response();
    };
    Json(group::membership(&membership)).into_response()
}

async fn send(caller: &HttpCaller, request: GroupRequest) -> Result<GroupResponse, Problem> {
    let response = caller
        .request(None, ClientRequest::Access(AccessRequest::Group(Box::new(request))))
        .await?;
    if let ClientResponse::Group(response) = response {
        Ok(*response)
    } else {
        Err(Problem::unexpected_response())
    }
}

fn group_in(uri: &Uri) -> Result<GroupId, Problem> {
    parse("group", uri.path().trim_start_matches(GROUPS).split('/').nth(1).unwrap_or_default())
}

fn last_part(uri: &Uri) -> &str {
    uri.path().rsplit('/').next().unwrap_or_default()
}

fn parse<T: FromStr>(name: &str, text: &str) -> Result<T, Problem> {
    text.parse()
        .map_err(|_| Problem::request(format!("invalid {name}: expected 32 lower-case hex digits")))
}

fn random() -> Result<[u8; 16], Problem> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Problem::damaged)?;
    Ok(bytes)
}

/// How long `changes` waits. Proxies commonly end a request after 30 or 60 seconds.
const WAIT_MS: u32 = 25_000;
