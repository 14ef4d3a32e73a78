//! Queries that return some fields of each row.
//!
//! Invariant: such a row has a type of its own and no context, because writing it back would remove
//! the other fields.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use shoal_protocol::client;
use shoal_protocol::object::Value;

use super::{Page, Rows, Scan};
use crate::error::Error;
use crate::value;

/// A query for some fields of each row; see [`Scan::select`].
///
/// ```
/// # use serde_json::{Value, json};
/// # shoal_server::testing::example(async |client| {
/// let todos = client.keyspace("docs").await?.collection("todos")?;
/// # for (key, due) in [("a", 30), ("b", 10), ("c", 20)] {
/// #     todos.document(key)?.put(&serde_json::json!({ "due": due })).await?;
/// # }
/// let page = todos.find().select(["due"]).page().await?;
/// assert_eq!(page.rows[0].fields::<Value>()?, json!({ "due": 30 }));
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Select(Scan);

/// The selected fields of one row. To change them, patch the document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectedRow {
    /// The collection; empty in a keyspace with layout `key`.
    pub collection: Bytes,
    /// The key.
    pub key: Bytes,
    /// The fields as JSON in UTF-8, nested as in the document. Missing ones are left out.
    pub json: Bytes,
}

impl Scan {
    /// Returns only these fields of each row: 1 to 32 paths. The node sends nothing else.
    #[must_use]
    pub fn select(self, paths: impl IntoIterator<Item = impl Into<String>>) -> Select {
        let select = Some(paths.into_iter().map(Into::into).collect());
        Select(Self { select, ..self }.with(|request| request.values = true))
    }
}

impl Select {
    /// Returns the next rows, from one request.
    ///
    /// # Errors
    /// As for [`Scan::page`].
    pub async fn page(&self) -> Result<Page<SelectedRow>, Error> {
        Ok(self.0.encoded_page().await?.with_rows(|row| Some(SelectedRow::of(row))))
    }

    /// Returns a stream of all rows. It ends after an error of `page`.
    #[must_use]
    pub fn rows(self) -> Rows<SelectedRow> {
        Rows::new(self.0, |_, row| Some(Ok(SelectedRow::of(row))))
    }
}

impl SelectedRow {
    /// Reads the fields into a Rust type.
    ///
    /// # Errors
    /// `value` if they cannot be read as `T`.
    pub fn fields<T: DeserializeOwned>(&self) -> Result<T, Error> {
        value::decode(&Value::json(self.json.clone()))
            .map_err(|error| error.in_key(&self.collection, &self.key))
    }

    fn of(row: client::Row) -> Self {
        Self { collection: row.collection, key: row.key, json: row.object }
    }
}
