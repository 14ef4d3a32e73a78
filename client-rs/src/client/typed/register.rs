//! Registers: one value, or several values after concurrent writes (siblings).

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::client::{KeyspaceKind, Written};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Conflict, Operation, Path, Value};

use super::super::{Entry, Key};
use crate::error::Error;
use crate::value;

/// A register.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// let topic = users.register("topic")?;
/// topic.update(|_siblings: Vec<String>| "fish".to_owned()).await?;
/// assert_eq!(topic.read().await?.value::<String>()?.as_deref(), Some("fish"));
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Register {
    pub(super) key: Key,
    pub(super) path: Path,
}

impl Register {
    /// Reads the register. An absent register has no values.
    ///
    /// # Errors
    /// `wrong_type`, `type_conflict`, or the read failed: see [`Error`].
    pub async fn read(&self) -> Result<Entry, Error> {
        Entry::new(self.key.read().await?, self.path.clone())
    }

    /// Writes `value` as JSON without reading first. Only for keyspaces that keep the last write
    /// (`lww`).
    ///
    /// # Errors
    /// `bad_request` in a `siblings` keyspace, where a write must say which values it replaces: use
    /// `read` and `replace`, `update`, or `add_sibling`. For others see [`Error`];
    /// `unknown` contains the bound operation.
    pub fn put<T: Serialize + ?Sized>(
        &self,
        value: &T,
    ) -> impl Future<Output = Result<Written, Error>> + use<T> {
        let put = value::json(value).map(|value| self.put_value(value));
        async { put?.await }
    }

    /// Like [`put`](Self::put), with a value of any content type.
    ///
    /// # Errors
    /// See [`put`](Self::put).
    pub fn put_value(&self, value: Value) -> impl Future<Output = Result<Written, Error>> + use<> {
        let put = match self.key.info.spec.kind {
            KeyspaceKind::Merging { conflict: Conflict::Siblings, .. } => None,
            KeyspaceKind::Merging { .. } | KeyspaceKind::Consistent => {
                Some(self.operate(Operation::Put { value }))
            }
        };
        let reason = "`put` does not read first; in a siblings keyspace use `replace`, `update` or `add_sibling`";
        async move { put.ok_or_else(|| RequestError::BadRequest { reason: reason.into() })?.await }
    }

    /// Adds `value` as JSON, and keeps the existing values.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn add_sibling<T: Serialize + ?Sized>(
        &self,
        value: &T,
    ) -> impl Future<Output = Result<Written, Error>> + use<T> {
        let add = value::json(value).map(|value| self.add_sibling_value(value));
        async { add?.await }
    }

    /// Like [`add_sibling`](Self::add_sibling), with a value of any content type.
    ///
    /// # Errors
    /// See [`add_sibling`](Self::add_sibling).
    pub fn add_sibling_value(
        &self,
        value: Value,
    ) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::AddSibling { value })
    }

    /// Reads all values, passes them to `merge` (an empty list if the register is absent), and
    /// replaces exactly those by the result. It expires with the last of them, unless the handle
    /// has `expires_in`.
    ///
    /// # Errors
    /// `value` if a value cannot be read as `T`. For others see [`Error`]; `unknown`
    /// contains the bound operation.
    pub async fn update<T: Serialize + DeserializeOwned>(
        &self,
        merge: impl FnOnce(Vec<T>) -> T,
    ) -> Result<Written, Error> {
        let entry = self.read().await?;
        let merged = merge(entry.siblings()?);
        entry.replace(&merged).await
    }

    /// Reads the register and removes its values.
    ///
    /// # Errors
    /// See [`Error`]; `unknown` contains the bound operation.
    pub fn delete(&self) -> impl Future<Output = Result<Written, Error>> + use<> {
        self.operate(Operation::Delete)
    }
}
