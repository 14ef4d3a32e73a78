//! The secondary indexes of a keyspace, under `/v1/keyspaces/NAME/indexes`.
//!
//! Shape: a definition is `{"paths", "collection"?, "across"?}`. Responses are `IndexDocument`s.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use shoal_protocol::client::{ClientRequest, ClientResponse, KeyspaceRequest};
use shoal_protocol::error::RequestError;
use shoal_protocol::index::{IndexInfo, IndexRequest, IndexSpec};
use shoal_protocol::query::FieldPath;

use super::{CREATED, HttpCaller, Problem, keyspaces};
use crate::json::record::Name;
use crate::json::reports::IndexDocument;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IndexDefinition {
    paths: Vec<String>,
    collection: Option<Name>,
    #[serde(default)]
    across: bool,
}

#[derive(Deserialize)]
pub(super) struct IndexAddress {
    #[serde(rename = "name")]
    keyspace: String,
    index: String,
}

pub(super) async fn list(
    caller: HttpCaller,
    Path(keyspace): Path<String>,
) -> Result<Response, Problem> {
    let all = send(&caller, &keyspace, IndexRequest::List).await?;
    Ok(Json(all.iter().map(IndexDocument::from).collect::<Vec<_>>()).into_response())
}

pub(super) async fn show(
    caller: HttpCaller,
    Path(at): Path<IndexAddress>,
) -> Result<Json<IndexDocument>, Problem> {
    at.after(&caller, IndexRequest::List).await
}

pub(super) async fn create(
    caller: HttpCaller,
    Path(at): Path<IndexAddress>,
    body: Bytes,
) -> Result<Response, Problem> {
    let IndexDefinition { paths, collection, across } = keyspaces::settings(
        &body,
        r#"an index, such as {"collection": "todos", "paths": ["done", "due"]}"#,
    )?;
    let spec = IndexSpec {
        collection: collection
            .map(Name::into_bytes)
            .transpose()
            .map_err(Problem::request)?
            .unwrap_or_default(),
        paths: paths
            .iter()
            .map(|path| FieldPath::parse(path))
            .collect::<Result<_, _>>()
            .map_err(RequestError::from)?,
        across,
    };
    Ok((CREATED, at.after(&caller, IndexRequest::Create { name: at.index.clone(), spec }).await?)
        .into_response())
}

pub(super) async fn drop_one(
    caller: HttpCaller,
    Path(at): Path<IndexAddress>,
) -> Result<Json<IndexDocument>, Problem> {
    let dropped = at.after(&caller, IndexRequest::List).await?;
    send(&caller, &at.keyspace, IndexRequest::Drop { name: at.index }).await?;
    Ok(dropped)
}

impl IndexAddress {
    /// Returns the index as it is after a request.
    async fn after(
        &self,
        caller: &HttpCaller,
        request: IndexRequest,
    ) -> Result<Json<IndexDocument>, Problem> {
        let all = send(caller, &self.keyspace, request).await?;
        let missing = || {
            Problem::new(StatusCode::NOT_FOUND, "not_found", format!("no index `{}`", self.index))
        };
        all.iter()
            .find(|info| info.index.name == self.index)
            .map(|info| Json(info.into()))
            .ok_or_else(missing)
    }
}

async fn send(
    caller: &HttpCaller,
    keyspace: &str,
    request: IndexRequest,
) -> Result<Vec<IndexInfo>, Problem> {
    let request = KeyspaceRequest::Indexes { name: keyspaces::named(keyspace.into())?, request };
    let response = caller.request(None, ClientRequest::Keyspace(request)).await?;
    if let ClientResponse::Indexes(all) = response {
        Ok(all)
    } else {
        Err(Problem::unexpected_response())
    }
}
