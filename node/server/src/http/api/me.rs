//! `/v1/me`: tells a caller its user id, which a page needs for the names of its collections and keys.

use axum::Json;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Response};
use shoal_protocol::client::{AccessRequest, ClientRequest, ClientResponse};

use super::{HttpCaller, Problem};
use crate::json::reports;

pub(super) async fn show(caller: HttpCaller) -> Result<Response, Problem> {
    let response = caller.request(None, ClientRequest::Access(AccessRequest::Caller)).await?;
    let ClientResponse::Caller(info) = response else { return Err(Problem::senseless()) };
    Ok(([(CACHE_CONTROL, "no-store")], Json(reports::caller(&info))).into_response())
}
