//! Storage quotas, under `/v1/quotas`.
//!
//! Shape: a change is `{"scope", "limit_bytes"}`. Each response lists all quotas.

use axum::Json;
use axum::body::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_protocol::client::{ClientRequest, ClientResponse, ClusterRequest};
use shoal_protocol::quota::{QuotaRequest, QuotaScope};

use super::{HttpCaller, Problem, keyspaces};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuotaChange {
    scope: QuotaScope,
    /// Only an explicit `null` removes the quota.
    #[serde(deserialize_with = "Option::deserialize")]
    limit_bytes: Option<u64>,
}

pub(super) async fn list(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    send(&caller, QuotaRequest::List).await
}

pub(super) async fn change(caller: HttpCaller, body: Bytes) -> Result<Json<Value>, Problem> {
    let QuotaChange { scope, limit_bytes } = keyspaces::settings(
        &body,
        r#"a quota, such as {"scope": "app/user:*", "limit_bytes": 1000000}"#,
    )?;
    send(&caller, QuotaRequest::Set { scope, bytes: limit_bytes }).await
}

async fn send(caller: &HttpCaller, request: QuotaRequest) -> Result<Json<Value>, Problem> {
    let response =
        caller.request(None, ClientRequest::Cluster(ClusterRequest::Quotas(request))).await?;
    if let ClientResponse::Quotas(all) = response {
        Ok(Json(json!({ "quotas": all })))
    } else {
        Err(Problem::unexpected_response())
    }
}
