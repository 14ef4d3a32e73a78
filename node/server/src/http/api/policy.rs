//! `/v1/policy`: shows the access policy, and explains what it lets a user do.
//!
//! Source: docs/reference/http.md#users-and-the-policy.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_protocol::access::Rights;
use shoal_protocol::client::{AccessRequest, ClientRequest, ClientResponse};
use shoal_protocol::group::Group;
use shoal_protocol::policy::{AccessCheck, Policy, UserId};

use super::access::AccessKeyspace;
use super::{HttpCaller, Problem, keyspaces};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestedCheck {
    /// `None` for an anonymous caller.
    user: Option<String>,
    at: String,
}

pub(super) async fn show(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let policy = current(&caller).await?;
    let bytes = policy.to_json().len();
    caller
        .compute(bytes, move || {
            Json(json!({ "policy": policy.file(), "warnings": policy.warnings() }))
        })
        .await
}

pub(super) async fn check(caller: HttpCaller, body: Bytes) -> Result<Json<Value>, Problem> {
    let policy = Arc::new(current(&caller).await?);
    let RequestedCheck { user, at } =
        keyspaces::settings(&body, r#"a check, such as {"user": null, "at": "app/news/1"}"#)?;
    let (rights, notes) = if let Some(text) = user {
        let id = text.parse::<UserId>().map_err(Problem::request)?;
        let profile = AccessKeyspace::open(&caller).await?.profile(id).await?;
        let (presumed, notes) = policy.presume(id, &profile);
        (Rights::under(&policy, presumed), notes)
    } else {
        (Rights::anonymous(&policy), Vec::new())
    };

    let (keyspace, path) = at.split_once('/').unwrap_or((at.as_str(), ""));
    let info = keyspaces::find(&caller, keyspaces::named(keyspace.into())?).await?;
    let check = AccessCheck::new(rights, info.name, info.spec, path)?;
    let row = match check.group() {
        Some((_, id)) => AccessKeyspace::open(&caller).await?.row::<Group>(id).await?,
        None => None,
    };
    let explain = move || Json(json!({ "verdicts": check.verdicts(row.as_ref()), "notes": notes }));
    caller.compute(policy.to_json().len(), explain).await
}

/// Returns the policy of this node. The caller needs `read:*`.
pub(super) async fn current(caller: &HttpCaller) -> Result<Policy, Problem> {
    let response = caller.request(None, ClientRequest::Access(AccessRequest::Policy)).await?;
    let ClientResponse::Policy(text) = response else { return Err(Problem::unexpected_response()) };
    caller.compute(text.len(), move || Policy::from_json(&text)).await?.map_err(Problem::damaged)
}
