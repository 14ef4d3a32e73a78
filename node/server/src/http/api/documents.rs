//! Writes of documents: a whole document, a merge patch, or a list of operations on fields.
//!
//! Shape: the JSON stays text until the keyspace is known. A keyspace that merges gets the parts of
//! a patch; a consistent one gets the text. Source: docs/reference/http.md#documents-and-queries.
//! Invariant: the parts count in the client's share of the memory, because each repeats the names
//! above it.

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::value::RawValue;
use shoal_client::lifetime::Lifetime;
use shoal_core::admission::Reservation;
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::document::{NOT_AN_OBJECT, merge_patch, whole_write};
use shoal_protocol::object::{ContentType, Operation, Value};

use super::conditional::{NOT_CONSISTENT, RequestedChange};
use super::operation::{self, JsonMembers};
use super::parameters::{self, WriteParameters};
use super::target::{AddressedObject, MadeWrite};
use super::{HttpCaller, Problem, path, sent_write, value};
use crate::http::memory::no_capacity;
use crate::json::{minify, record};

/// A write of a document. Its JSON has no white space.
pub(super) enum DocumentWrite {
    Whole(Value),
    /// A merge patch, and the `where` that the value must match.
    Merge(Value, Option<String>),
    /// A list of operations with paths.
    Parts(Value),
}

/// Applies the body as a merge patch.
pub(super) async fn patch(
    caller: HttpCaller,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<MadeWrite, Problem> {
    let writing: WriteParameters = parameters::read(&uri)?;
    let target = AddressedObject::find(&caller, &path(&uri)).await?;
    let content_type = value::content_type(&headers)?;
    if content_type != ContentType::Json
        && content_type.name().split(';').next() != Some(MERGE_PATCH)
    {
        let detail = format!("{CONTENT_TYPE}: a patch must be {MERGE_PATCH} or application/json");
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "bad_request", detail));
    }
    let change =
        RequestedChange::Document(DocumentWrite::Merge(value::json(&caller, body).await?, None));
    target.write(&caller, &writing, sent_write(&target, &headers, change)?).await
}

/// Reads the member `lifetime` of a write.
pub(super) fn read_lifetime(json: &RawValue) -> Result<Lifetime, Problem> {
    if json.get().len() > LIFETIME_BYTES_MAX {
        return Err(Problem::request(
            "lifetime: too many fields; send only those that are written",
        ));
    }
    serde_json::from_str(json.get()).map_err(|error| Problem::request(format!("lifetime: {error}")))
}

/// Gives the values of a write the `lifetime` of a row, unless they have an expiry.
pub(super) fn keep_lifetime(
    json: &RawValue,
    mut operation: Operation,
) -> Result<Operation, Problem> {
    read_lifetime(json)?.keep_in(&mut operation);
    for value in operation.values() {
        record::expiry(value.expires_at.map(|at| at.0)).map_err(Problem::request)?;
    }
    Ok(operation)
}

impl DocumentWrite {
    /// Removes the members `document`, or `patch` and `where`, from a JSON operation.
    pub(super) fn take(members: &mut JsonMembers) -> Result<Option<Self>, String> {
        let compact = |json: &RawValue| {
            minify::compact(json.get()).map(Value::json).map_err(|error| error.to_string())
        };
        if let Some(document) = members.remove("document") {
            return Ok(Some(Self::Whole(compact(&document)?)));
        }
        let Some(patch) = members.remove("patch") else { return Ok(None) };
        Ok(Some(if patch.get().starts_with('[') {
            Self::Parts(compact(&patch)?)
        } else {
            Self::Merge(
                compact(&patch)?,
                members.remove("where").map(|filter| filter.get().to_owned()),
            )
        }))
    }

    /// Returns the operation for a keyspace that merges, and the memory that a large one takes.
    pub(super) async fn merging(
        self,
        caller: &HttpCaller,
    ) -> Result<(Operation, Option<Reservation>), Problem> {
        let (Self::Whole(json) | Self::Merge(json, _) | Self::Parts(json)) = &self;
        let text_bytes = json.bytes.len();
        let read = move || match self {
            Self::Whole(json) => Ok(whole_write(&String::from_utf8_lossy(&object(json)?.bytes))?),
            Self::Merge(json, None) => Ok(merge_patch(&String::from_utf8_lossy(&json.bytes))?),
            Self::Merge(_, Some(_)) => Err(Problem::request(format!("where: {NOT_CONSISTENT}"))),
            Self::Parts(json) => operation::patch(&json.bytes).map_err(Problem::request),
        };
        let operation = caller.beside(text_bytes, read).await??;

        let grown_bytes = operation.bytes_count().saturating_sub(text_bytes);
        if grown_bytes <= UNCOUNTED_BYTES_MAX {
            return Ok((operation, None));
        }
        let account = caller.authorize(None).await?;
        Ok((operation, Some(account.reserve(grown_bytes).ok_or_else(|| no_capacity(&account))?)))
    }

    /// Returns the change for a consistent keyspace.
    pub(super) fn conditional(self, condition: Condition) -> Result<Change, Problem> {
        match self {
            Self::Whole(json) => Ok(Change::Put { value: object(json)?, condition }),
            Self::Merge(json, filter) => {
                Ok(Change::Patch { patch: object(json)?, filter, condition, parents: None })
            }
            Self::Parts(_) => Err(Problem::request(
                "a consistent keyspace has no counters or sets; use a merge patch",
            )),
        }
    }
}

fn object(json: Value) -> Result<Value, Problem> {
    let is_object = json.content_type == ContentType::Json && json.bytes.starts_with(b"{");
    if is_object { Ok(json) } else { Err(Problem::request(NOT_AN_OBJECT)) }
}

/// Source: RFC 7396 §4.
const MERGE_PATCH: &str = "application/merge-patch+json";
/// A patch may take this many bytes more than its text without a reservation, which costs a message
/// to the node.
const UNCOUNTED_BYTES_MAX: usize = 8 << 10;
/// Longest `lifetime` in a write: 512 bytes for each field of the largest patch. Its tree takes far
/// more memory than its text.
const LIFETIME_BYTES_MAX: usize = 128 << 10;
