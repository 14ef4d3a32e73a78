//! Documents: JSON objects that merge by field, read and written as `serde` types.
//!
//! Source: docs/guides/documents.md.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::Written;
use shoal_protocol::document::{merge_patch, whole_write};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{self, Operation, Path, Value};
use shoal_protocol::query::FieldPath;

use super::digits::json_after;
use super::key::request_options;
use super::operate::Options;
use super::{Batch, Key, Snapshot};
use crate::error::Error;
use crate::value::{self, IntoElement, json_text};

/// A document. Each write shows whole or not at all, and has at most 256 fields, nested ones
/// included.
///
/// A consistent keyspace keeps each document as one value: write it through
/// [`Versioned`](super::Versioned).
#[derive(Clone, Debug)]
pub struct Document {
    pub(super) key: Key,
}

/// Changes of several fields of a document.
///
/// In a path, a dot separates fields, and a backslash escapes a dot, a comma or a backslash. Only
/// changes of a set can share a path, and no path can lie inside another one. An invalid patch
/// fails when it is used, and nothing is sent.
#[derive(Clone, Debug, Default)]
pub struct Patch {
    parts: Vec<(Path, Operation)>,
    /// The first mistake.
    error: Option<Error>,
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
    /// `value` if it cannot be read as `T`. For others see docs/reference/errors.md.
    pub async fn get<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        self.key.read().await?.document()
    }

    /// Creates the document, or replaces all that the key holds now. To replace only what an
    /// earlier read returned, use [`Snapshot::put_document`].
    ///
    /// # Errors
    /// `bad_request` if `document` is not a JSON object. For others see docs/reference/errors.md;
    /// `unknown` contains the bound operation.
    pub async fn put<T: Serialize + ?Sized>(&self, document: &T) -> Result<Written, Error> {
        self.key.operate(whole(document)?).await
    }

    /// Changes some fields. This creates an absent document, except under `delete_wins`.
    ///
    /// # Errors
    /// `not_found` under `delete_wins`; `wrong_type` if the key holds a plain value. For others see
    /// docs/reference/errors.md; `unknown` contains the bound operation.
    pub async fn patch(&self, patch: Patch) -> Result<Written, Error> {
        self.key.operate(patch.into_operation()?).await
    }

    /// Deletes the document.
    ///
    /// # Errors
    /// See docs/reference/errors.md; `unknown` contains the bound operation.
    pub async fn delete(&self) -> Result<Written, Error> {
        self.key.delete().await
    }

    request_options!();

    fn changed(&self, change: impl FnOnce(&mut Options)) -> Self {
        Self { key: self.key.changed(change) }
    }
}

impl Patch {
    /// Creates a patch that changes nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a JSON merge patch (RFC 7396): objects are merged, `null` removes a field, and other
    /// values replace theirs.
    #[must_use]
    pub fn merge<T: Serialize + ?Sized>(self, patch: &T) -> Self {
        self.with(|| Ok(parts(&[], &merge_patch(&json_text(patch)?)?)))
    }

    /// Writes a field; `None` is stored as `null`. Of a struct or map, each field is written, and
    /// other fields stay.
    #[must_use]
    pub fn put<T: Serialize + ?Sized>(self, path: &str, value: &T) -> Self {
        self.with(|| match json_text(value)? {
            json if json.starts_with('{') && json != "{}" => {
                Ok(parts(&fields(path)?, &whole(value)?))
            }
            json => Ok(vec![(fields(path)?, Operation::Put { value: Value::json(json) })]),
        })
    }

    /// Removes a field.
    #[must_use]
    pub fn remove(self, path: &str) -> Self {
        self.operate(path, Operation::Delete)
    }

    /// Adds to a counter or whole number; a missing field counts as 0. Concurrent additions all
    /// count.
    #[must_use]
    pub fn add(self, path: &str, by: i64) -> Self {
        self.operate(path, Operation::CounterAdd { by })
    }

    /// Adds an element to a set, or appends it to an array of texts and whole numbers that lacks
    /// it.
    #[must_use]
    pub fn set_add(self, path: &str, element: impl IntoElement) -> Self {
        self.operate(path, Operation::SetAdd { element: element.into_element() })
    }

    /// Removes an element from a set, or all its copies from an array. A concurrent addition wins.
    #[must_use]
    pub fn set_remove(self, path: &str, element: impl IntoElement) -> Self {
        self.operate(path, Operation::SetRemove { element: element.into_element() })
    }

    /// Applies any operation of a register, counter, set or flag to a field.
    #[must_use]
    pub fn operate(self, path: &str, operation: Operation) -> Self {
        self.with(|| Ok(vec![(fields(path)?, operation)]))
    }

    /// Returns the patch as an operation, for example for [`Snapshot::operate`].
    ///
    /// # Errors
    /// `value` if a value cannot be encoded; `bad_request` or `limit` if the patch is invalid.
    pub fn into_operation(self) -> Result<Operation, Error> {
        self.error.map_or(Ok(()), Err)?;
        Ok(Operation::Patch(object::Patch::new(self.parts).map_err(RequestError::from)?))
    }

    fn with(mut self, parts: impl FnOnce() -> Result<Vec<(Path, Operation)>, Error>) -> Self {
        match parts() {
            Ok(parts) => self.parts.extend(parts),
            Err(error) => self.error = self.error.or(Some(error)),
        }
        self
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
        value::decode_document(self.view())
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
        let put = whole_write(&json_after(read.as_slice(), document)?)?;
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

fn whole<T: Serialize + ?Sized>(document: &T) -> Result<Operation, Error> {
    Ok(whole_write(&json_text(document)?)?)
}

/// Returns the parts of a patch, moved into the field at `outer`.
fn parts(outer: &[String], patch: &Operation) -> Vec<(Path, Operation)> {
    let Operation::Patch(patch) = patch else { return Vec::new() };
    patch.parts().map(|(path, operation)| ([outer, path].concat(), operation.clone())).collect()
}

fn fields(path: &str) -> Result<Path, RequestError> {
    match FieldPath::parse(path) {
        Ok(path) => Ok(path.fields().to_vec()),
        Err(error) => Err(RequestError::BadRequest {
            reason: format!("invalid path `{path:.64}`: {}", error.reason),
        }),
    }
}
