//! Documents: JSON objects that merge by field, read and written as `serde` types.
//!
//! Source: docs/guides/documents.md.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::Written;
use shoal_protocol::document::{Nulls, split};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{self, Operation, Path, Value};

use super::digits::json_after;
use super::key::request_options;
use super::operate::Options;
use super::{Batch, Key, Patch, Snapshot};
use crate::error::Error;
use crate::value::atomic::atomic_paths;
use crate::value::{self, json_text, wrong};

/// A document. Each write shows whole or not at all, and has at most 256 fields, nested ones
/// included.
///
/// Most programs use [`Documents`](crate::Documents), which knows the type of its documents. This
/// handle also returns the details of each write, and joins a [`Batch`]. It cannot write to a
/// consistent keyspace.
///
/// ```
/// # use serde_json::{Value, json};
/// # shoal_server::testing::example(async |client| {
/// let milk = client.keyspace("docs").await?.collection("todos")?.document("7")?;
/// let written = milk.put(&json!({ "title": "Milk" })).await?;
/// assert!(written.acks >= 1);
/// assert_eq!(milk.get::<Value>().await?, Some(json!({ "title": "Milk" })));
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Document {
    pub(super) key: Key,
}

impl Document {
    /// Returns the key.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.key
    }

    /// Reads the document or plain value; `None` if the key is absent. See [`Snapshot::document`].
    ///
    /// # Errors
    /// `value` if it cannot be read as `T`. For others see [`Error`].
    pub async fn get<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        self.key.read().await?.document()
    }

    /// Creates the document, or replaces all that the key holds now. To replace only what an
    /// earlier read returned, use [`Snapshot::put_document`].
    ///
    /// # Errors
    /// `bad_request` if `document` is not a JSON object. For others see [`Error`];
    /// `unknown` contains the bound operation.
    pub async fn put<T: Serialize + ?Sized>(&self, document: &T) -> Result<Written, Error> {
        self.key.operate(whole(document)?).await
    }

    /// Changes some fields. This creates an absent document, except under `delete_wins`.
    ///
    /// # Errors
    /// `not_found` under `delete_wins`; `wrong_type` if the key holds a plain value. For others see
    /// [`Error`]; `unknown` contains the bound operation.
    pub async fn patch(&self, patch: Patch) -> Result<Written, Error> {
        self.key.operate(patch.into_operation()?).await
    }

    /// Deletes the document.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub async fn delete(&self) -> Result<Written, Error> {
        self.key.delete().await
    }

    request_options!();

    fn changed(&self, change: impl FnOnce(&mut Options)) -> Self {
        Self { key: self.key.changed(change) }
    }
}

impl Snapshot {
    /// Returns the content as a document; `None` if the key is absent. Counters are numbers, sets
    /// arrays, and flags booleans. A field with siblings shows one of them; [`value::plain`] lists
    /// all.
    ///
    /// # Errors
    /// `value` if the content cannot be read as `T`.
    pub fn document<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        value::decode_document(self.view()).map_err(|error| self.key().named_in(error))
    }

    /// Replaces the document that was read. Later additions to its counters and sets stay, and so
    /// do new fields. It keeps its lifetime, unless the handle names another.
    ///
    /// # Errors
    /// As for [`Document::put`].
    pub async fn put_document<T: Serialize + ?Sized>(
        &self,
        document: &T,
    ) -> Result<Written, Error> {
        let read = value::plain(self.view()).map(|read| Value::json(read.json));
        let put = whole_as(document, json_after(read.as_slice(), document)?)?;
        self.operate(put).await
    }
}

impl Batch {
    /// Adds a [`Document::put`].
    ///
    /// # Errors
    /// The content is no valid document, and was not added.
    pub fn put<T: Serialize + ?Sized>(
        &mut self,
        document: &Document,
        content: &T,
    ) -> Result<(), Error> {
        whole(content).map(|put| self.operate(&document.key, put))
    }

    /// Adds a [`Document::patch`].
    ///
    /// # Errors
    /// The patch is invalid, and was not added.
    pub fn patch(&mut self, document: &Document, patch: Patch) -> Result<(), Error> {
        patch.into_operation().map(|patch| self.operate(&document.key, patch))
    }
}

pub(super) fn whole<T: Serialize + ?Sized>(document: &T) -> Result<Operation, Error> {
    whole_as(document, json_text(document)?)
}

/// Returns the write that replaces the content of a key by `document`, whose text is `json`.
fn whole_as<T: Serialize + ?Sized>(document: &T, json: String) -> Result<Operation, Error> {
    let atomic = atomic_paths(&[], document).map_err(wrong)?;
    // A document that is an enum itself has no fields that could merge.
    if atomic.contains(&Path::new()) {
        return Ok(Operation::Replace { value: Value::json(json) });
    }
    let patch = object::Patch::whole(split(&json, Nulls::Store, &atomic)?);
    Ok(Operation::Patch(patch.map_err(RequestError::from)?))
}
