//! Transactions and snapshots: `POST /v1/transaction`. Their JSON is in `actions`.
//!
//! Source: docs/reference/http.md#transactions.
//! Invariant: the response to a commit is never replaced by `overloaded`, which would say that
//! nothing has changed.

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use shoal_protocol::client::{ClientRequest, ClientResponse};
use shoal_protocol::transaction::{KeyAction, Transaction};

use super::actions::{JsonAction, JsonTransaction};
use super::conditional::{Terms, new_idempotency_key};
use super::parameters::{self, TransactionParameters};
use super::{AddressedObject, HttpCaller, JSON, Problem};

pub(super) async fn run(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let TransactionParameters { timeout_ms } = parameters::read(&uri)?;
    let now = caller.now();
    let sent = caller.beside(body.len(), move || JsonTransaction::parse(&body, now)).await??;
    let in_body = Terms { idempotency_key: sent.idempotency_key, ..Terms::default() };
    let given = Terms::read(&headers)?.and(in_body)?.idempotency_key;

    let mut actions = Vec::new();
    for JsonAction { at, kind, fence, .. } in &sent.actions {
        let place = AddressedObject::find(&caller, at).await?.place;
        actions.push(KeyAction { place, kind: kind.clone(), fence: *fence });
    }
    let idempotency_key = given.map_or_else(|| new_idempotency_key(&caller), Ok)?;
    let transaction = Transaction { actions, idempotency_key, is_sent_once: given.is_none() };
    let is_read_only = transaction.is_read_only();

    let response =
        caller.request(timeout_ms, ClientRequest::Transaction(Box::new(transaction))).await?;
    let ClientResponse::Transacted(outcome) = response else { return Err(Problem::senseless()) };
    let results = outcome.map_err(|unmet| sent.problem(&unmet))?;
    let values_bytes =
        results.iter().flat_map(|result| &result.value).map(|value| value.bytes.len()).sum();
    let text = caller
        .beside(values_bytes, move || sent.response(&results))
        .await?
        .map_err(Problem::damaged)?;
    if !is_read_only {
        caller.held.force_text(text.get().len());
    }
    Ok(([(CONTENT_TYPE, JSON)], Box::<str>::from(text).into_string()).into_response())
}
