//! Batches: many reads and writes in one request. Each gets its own response, and some can fail
//! while others succeed.
//!
//! Shape: `[{"at": "KEYSPACE/COLLECTION/KEY", "counter_add": 1}, {"at": ..., "get": true}]`. The
//! operations are those of `operation`; `context` and `session` replace the headers of single
//! requests. The response is a list in the same order, in which each item has a `status`.
//! Invariant: the decoded items, the running ones and the responses count in the client's share of
//! the memory.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use axum::Json;
use axum::body::Bytes;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use futures_util::stream::iter;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use shoal_protocol::client::BATCH_COUNT_MAX;
use shoal_protocol::error::RequestError;

use super::conditional::{DoneDocument, RequestedChange, Terms};
use super::context::SeenContext;
use super::parameters::{self, ReadParameters, WriteParameters};
use super::sessions::WriteNumber;
use super::target::{AddressedObject, MadeWrite, SentWrite, WriteDocument};
use super::{HttpCaller, Problem, operation};
use crate::http::memory::no_capacity;
use crate::json::minify;

/// One decoded item of a batch.
struct JsonItem {
    at: String,
    seen: SeenContext,
    numbered: Option<WriteNumber>,
    lifetime: Option<Box<RawValue>>,
    /// `None` for a read.
    write: Option<(Terms, RequestedChange)>,
}

/// The response to one item.
#[derive(Serialize)]
#[serde(untagged)]
enum ItemResponse {
    /// A record can have tens of megabytes, so it is not copied on the node's thread.
    Read {
        status: u16,
        record: Box<RawValue>,
    },
    Other(Box<RawValue>),
}

impl ItemResponse {
    fn text_bytes(&self) -> usize {
        match self {
            Self::Read { record, .. } => r#"{"status":200,"record":}"#.len() + record.get().len(),
            Self::Other(text) => text.get().len(),
        }
    }
}

#[derive(Serialize)]
struct WriteResult {
    status: u16,
    #[serde(flatten)]
    written: WriteDocument,
    context: String,
}

#[derive(Serialize)]
struct DoneResult {
    status: u16,
    #[serde(flatten)]
    done: DoneDocument,
}

/// Performs the operations of a batch, up to `AT_ONCE` at the same time. Without a valid token the
/// whole batch is refused.
pub(super) async fn run(caller: HttpCaller, uri: Uri, body: Bytes) -> Result<Response, Problem> {
    let account = caller.authorize(None).await?;
    let writing: WriteParameters = parameters::read(&uri)?;
    // An item takes two bytes of the body at least.
    let items_bytes = body.len() + BATCH_COUNT_MAX.min(body.len() / 2) * ITEM_BYTES;
    let mut work = account.reserve(items_bytes).ok_or_else(|| no_capacity(&account))?;
    let items = caller.beside(body.len(), move || read_items(&body)).await??;
    if !work.grow_to(items_bytes + items.len().min(AT_ONCE) * RUNNING_BYTES) {
        return Err(no_capacity(&account).into());
    }

    caller.held.add(Some(account.reservation()));
    let read_bytes = AtomicUsize::new(0);
    let text_bytes = AtomicUsize::new("[]".len());
    let responses = items.into_iter().map(async |item| {
        let item = item.and_then(|item| {
            if account.has_capacity(1) { Ok(item) } else { Err(no_capacity(&account).into()) }
        });
        let response = one(&caller, &writing, item, &read_bytes)
            .await
            .unwrap_or_else(|problem| raw(&problem.document()));
        let bytes = response.text_bytes() + ",".len();
        caller.held.force_text(text_bytes.fetch_add(bytes, Relaxed) + bytes);
        response
    });
    let responses: Vec<ItemResponse> = iter(responses).buffered(AT_ONCE).collect().await;
    caller.beside(text_bytes.into_inner(), move || Json(responses).into_response()).await
}

/// Reads the body. An invalid item gets an error of its own.
fn read_items(body: &[u8]) -> Result<Vec<Result<JsonItem, Problem>>, Problem> {
    let invalid =
        |error| Problem::request(format!("the body is not a list of operations: {error}"));
    let count = minify::items_count(body).map_err(invalid)?;
    if count > BATCH_COUNT_MAX {
        let actual = count as u64;
        let max = BATCH_COUNT_MAX as u64;
        return Err(RequestError::Limit { limit: "batch".into(), actual, max }.into());
    }
    let items: Vec<&RawValue> = serde_json::from_slice(body).map_err(invalid)?;
    Ok(items.into_iter().map(read_item).collect())
}

fn read_item(item: &RawValue) -> Result<JsonItem, Problem> {
    let mut item = operation::members(item.get().as_bytes())
        .map_err(|error| Problem::request(format!("invalid operation: {error}")))?;
    let mut text = |name| operation::take::<String>(&mut item, name).map_err(Problem::request);
    let at = text("at")?.ok_or_else(|| Problem::request("`at` must name a key"))?;
    let seen =
        text("context")?.map_or(Ok(SeenContext::Unsaid), |context| SeenContext::parse(&context))?;
    let session = text("session")?;

    let is_get = operation::take::<bool>(&mut item, "get").map_err(Problem::request)? == Some(true);
    if is_get && (session.is_some() || !item.is_empty()) {
        return Err(Problem::request("with `get`, only `at` and `context` are allowed"));
    }
    let numbered = session.map(|session| WriteNumber::parse(&session)).transpose()?;
    let lifetime = item.remove("lifetime");
    let write =
        (!is_get).then(|| Ok::<_, String>((Terms::take(&mut item)?, RequestedChange::read(item)?)));
    Ok(JsonItem {
        at,
        seen,
        numbered,
        lifetime,
        write: write.transpose().map_err(Problem::request)?,
    })
}

async fn one(
    caller: &HttpCaller,
    writing: &WriteParameters,
    item: Result<JsonItem, Problem>,
    bytes_count: &AtomicUsize,
) -> Result<ItemResponse, Problem> {
    let JsonItem { at, seen, numbered, lifetime, write } = item?;
    let target = AddressedObject::find(caller, &at).await?;

    let Some((terms, change)) = write else {
        check_capacity(bytes_count.load(Relaxed))?;
        let reading = ReadParameters {
            r: None,
            level: writing.level,
            timeout_ms: writing.timeout_ms,
            r#as: writing.r#as,
        };
        let record = target.read(caller, &reading, seen.into()).await?.record?;
        let response = ItemResponse::Read { status: OK, record };
        // Other items may have been read at the same time, so the size is checked again.
        let before = bytes_count.fetch_add(response.text_bytes(), Relaxed);
        if before > 0 {
            check_capacity(before + response.text_bytes())?;
        }
        caller.held.count_text(before + response.text_bytes())?;
        return Ok(response);
    };

    Ok(
        match target
            .write(caller, writing, SentWrite { change, terms, seen, numbered, lifetime })
            .await?
        {
            MadeWrite::Merged(written) => raw(&WriteResult {
                status: OK,
                written: (&written).into(),
                context: written.context.to_string(),
            }),
            MadeWrite::Decided(done) => raw(&DoneResult { status: OK, done }),
        },
    )
}

fn check_capacity(bytes: usize) -> Result<(), Problem> {
    if bytes < BYTES_MAX {
        return Ok(());
    }
    let actual = bytes as u64;
    let max = BYTES_MAX as u64;
    Err(RequestError::Limit { limit: "batch_response".into(), actual, max }.into())
}

fn raw(response: &impl Serialize) -> ItemResponse {
    ItemResponse::Other(to_raw_value(response).expect("responses have nothing that JSON has not"))
}

const OK: u16 = StatusCode::OK.as_u16();
/// Most operations of a batch at the same time. Guess: enough to hide their round trips.
const AT_ONCE: usize = 64;
/// Memory of a decoded item or its error, without the parts of the body that it keeps.
const ITEM_BYTES: usize = size_of::<Result<JsonItem, Problem>>() + 256;
/// Memory of an item while it runs: its future, and its messages to the node.
const RUNNING_BYTES: usize = 10 << 10;
/// After this many bytes of responses, the remaining reads are refused, and the client must repeat
/// them.
const BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_a_response_is_known_before_its_record_is_copied() {
        let response =
            ItemResponse::Read { status: OK, record: to_raw_value(&["a", "\u{1}"]).unwrap() };
        assert_eq!(response.text_bytes(), serde_json::to_string(&response).unwrap().len());
    }
}
