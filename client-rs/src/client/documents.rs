//! Typed collections: documents of one Rust type, in a keyspace of any kind.
//!
//! Shape: a thin layer that chooses `Document` or `Versioned` by the kind of the keyspace, and
//! decodes the rows of `Scan` and `Watch`. The generic code only encodes and decodes.

mod changes;
mod find;

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use shoal_protocol::client::KeyspaceLayout;
use shoal_protocol::conditional::{Condition, Version};
use shoal_protocol::error::RequestError;

pub use self::changes::Changes;
pub use self::find::Find;
use super::key::request_options;
use super::operate::Options;
use super::{
    Client, Collection, Document, Filter, Key, Keyspace, Patch, Row, Versioned, WatchFrom,
};
use crate::ToKey;
use crate::error::Error;

/// The documents of one collection, which all have the type `T`.
///
/// ```
/// # use shoal_client::Patch;
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Todo {
///     title: String,
///     done: bool,
/// }
///
/// # shoal_server::testing::example(async |client| {
/// let todos = client.documents::<Todo>("docs/todos").await?;
/// todos.put("7", &Todo { title: "Milk".into(), done: false }).await?;
/// todos.patch("7", Patch::new().put("done", true)).await?;
/// assert_eq!(todos.get("7").await?, Some(Todo { title: "Milk".into(), done: true }));
///
/// todos.delete("7").await?;
/// assert_eq!(todos.get("7").await?, None);
/// # Ok(()) });
/// ```
///
/// In a keyspace that merges, concurrent writes are merged by field, and a write has at most 256
/// fields. In a consistent keyspace, writes happen one after the other, and a document has at most
/// 1 MiB. Clones are cheap.
pub struct Documents<T> {
    keyspace: Keyspace,
    /// `None` in a keyspace with layout `key`.
    collection: Option<Collection>,
    options: Options,
    of: PhantomData<fn() -> T>,
}

/// A document with its key, from [`Documents::find`] or [`Documents::watch`].
///
/// ```
/// # use serde_json::{Value, json};
/// # shoal_server::testing::example(async |client| {
/// let rooms = client.documents::<Value>("docs/rooms").await?;
/// rooms.put("101", &json!({ "beds": 2 })).await?;
///
/// let room = rooms.find().first().await?.unwrap();
/// assert_eq!(room.parse_key::<u32>()?, 101);
/// assert_eq!(room.value["beds"], 2);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stored<T> {
    /// The collection; empty in a keyspace with layout `key`.
    pub collection: Bytes,
    /// The key.
    pub key: Bytes,
    /// The document.
    pub value: T,
    /// Its version, in a consistent keyspace.
    pub version: Option<Version>,
}

impl Client {
    /// Returns the documents at `KEYSPACE/COLLECTION`, or at `KEYSPACE` if that has the layout
    /// `key`. All that follows the first slash is the name of the collection.
    ///
    /// # Errors
    /// `unknown_keyspace`; `config` if the path does not fit the keyspace's layout.
    pub async fn documents<T>(&self, path: &str) -> Result<Documents<T>, Error> {
        match path.split_once('/') {
            Some((name, rest)) => Ok(self.keyspace(name).await?.collection(rest)?.documents()),
            None => self.keyspace(path).await?.documents(),
        }
    }
}

impl Collection {
    /// Returns the collection as documents of the type `T`.
    #[must_use]
    pub fn documents<T>(&self) -> Documents<T> {
        Documents::new(self.keyspace().clone(), Some(self.clone()))
    }
}

impl Keyspace {
    /// Returns a keyspace with layout `key` as documents of the type `T`.
    ///
    /// # Errors
    /// `config`: the layout is `collection`.
    pub fn documents<T>(&self) -> Result<Documents<T>, Error> {
        self.expect_layout(KeyspaceLayout::Key)?;
        Ok(Documents::new(self.clone(), None))
    }
}

impl<T> Documents<T> {
    fn new(keyspace: Keyspace, collection: Option<Collection>) -> Self {
        let (client, info) = keyspace.parts();
        let options = Options::of(client, info);
        Self { keyspace, collection, options, of: PhantomData }
    }

    /// Reads a document; `None` if it is absent.
    ///
    /// # Errors
    /// [`Error::Decode`] if it cannot be read as `T`; see [`Error`] for others.
    pub async fn get(&self, key: impl ToKey) -> Result<Option<T>, Error>
    where
        T: DeserializeOwned,
    {
        self.key(key)?.read().await?.document()
    }

    /// Creates a document, or replaces all that its key holds, also what others have written since
    /// a [`get`](Self::get). To change a document, use [`patch`](Self::patch) or
    /// [`update`](Self::update).
    ///
    /// # Errors
    /// `bad_request` if `T` is no struct, map or enum; see [`Error`] for others.
    pub async fn put(&self, key: impl ToKey, document: &T) -> Result<(), Error>
    where
        T: Serialize,
    {
        let key = self.key(key)?;
        if key.info.spec.kind.has_versions() {
            key.versioned().put(document).await.map(drop)
        } else {
            Document { key }.put(document).await.map(drop)
        }
    }

    /// Reads a document, lets `change` edit it, and writes it back. Returns the edited document.
    ///
    /// In a consistent keyspace it begins again if another write comes in between, so `change` can
    /// be called several times. In a keyspace that merges, additions and new fields that came in
    /// between stay; of two concurrent values of one field, the keyspace's rule chooses.
    ///
    /// # Errors
    /// `not_found` if it is absent. `changed` if other writes to a consistent key came in between
    /// until the deadline. See [`Error`] for others.
    pub async fn update(&self, key: impl ToKey, mut change: impl FnMut(&mut T)) -> Result<T, Error>
    where
        T: Serialize + DeserializeOwned,
    {
        let key = self.key(key)?;
        let mut edit = |document: Option<T>| {
            let mut document = document.ok_or(RequestError::NoDocument)?;
            change(&mut document);
            Ok(document)
        };
        if key.info.spec.kind.has_versions() {
            return key.versioned().try_update(edit).await;
        }
        let snapshot = key.read().await?;
        let document = edit(snapshot.document()?)?;
        snapshot.put_document(&document).await?;
        Ok(document)
    }

    /// Changes some fields of a document.
    ///
    /// # Errors
    /// `not_found` if it is absent. Only keyspaces with `lww` or `siblings` create it then. See
    /// [`Error`] for others.
    pub async fn patch(&self, key: impl ToKey, patch: Patch) -> Result<(), Error> {
        let key = self.key(key)?;
        if key.info.spec.kind.has_versions() {
            patch_present(&key.versioned(), patch, &Filter::new()).await
        } else {
            Document { key }.patch(patch).await.map(drop)
        }
    }

    /// Changes some fields if the document matches `filter`. Only a consistent keyspace can decide
    /// that.
    ///
    /// # Errors
    /// `unmatched`, `not_found`, or `bad_request` in a keyspace that merges. See [`Error`] for
    /// others.
    pub async fn patch_if(
        &self,
        key: impl ToKey,
        patch: Patch,
        filter: &Filter,
    ) -> Result<(), Error> {
        patch_present(&self.versioned(key)?, patch, filter).await
    }

    /// Deletes a document, if it exists.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(&self, key: impl ToKey) -> Result<(), Error> {
        let key = self.key(key)?;
        if key.info.spec.kind.has_versions() {
            key.versioned().delete(Condition::Always).await
        } else {
            key.delete().await.map(drop)
        }
    }

    /// Starts a query. Without conditions, it lists all documents in the order of their keys.
    #[must_use]
    pub fn find(&self) -> Find<T> {
        let scan = match &self.collection {
            Some(collection) => collection.scan(),
            None => self.keyspace.scan(),
        };
        Find::new(scan.with_options(&self.options))
    }

    /// Watches all documents. The options of this handle do not apply.
    ///
    /// # Errors
    /// As for [`Collection::watch`].
    pub async fn watch(&self, from: WatchFrom) -> Result<Changes<T>, Error> {
        let watch = match &self.collection {
            Some(collection) => collection.watch(from).await?,
            None => self.keyspace.watch(from).await?,
        };
        Ok(Changes::new(watch))
    }

    /// Returns one document, for the details of its writes or for a [`Batch`](crate::Batch).
    ///
    /// # Errors
    /// `config`: the key is empty or too long.
    pub fn document(&self, key: impl ToKey) -> Result<Document, Error> {
        Ok(Document { key: self.key(key)? })
    }

    /// Returns one document of a consistent keyspace, for conditional writes and transactions.
    ///
    /// # Errors
    /// `config`: the key is empty or too long.
    pub fn versioned(&self, key: impl ToKey) -> Result<Versioned, Error> {
        Ok(Versioned::new(self.key(key)?))
    }

    request_options!(of any keys);

    fn changed(&self, change: impl FnOnce(&mut Options)) -> Self {
        let mut changed = self.clone();
        change(&mut changed.options);
        changed
    }

    fn key(&self, key: impl ToKey) -> Result<Key, Error> {
        let mut key = match &self.collection {
            Some(collection) => collection.key(key)?,
            None => self.keyspace.key(key)?,
        };
        key.options = self.options.clone();
        Ok(key)
    }
}

/// Patches a consistent key. An absent one is not created, because it would lack the other fields.
async fn patch_present(key: &Versioned, patch: Patch, filter: &Filter) -> Result<(), Error> {
    match key.apply(patch.into_change(filter, Condition::Present)?).await {
        // So that one code serves all kinds of keyspaces.
        Err(Error::Unmet(crate::Unmet::Absent)) => Err(RequestError::NoDocument.into()),
        result => result.map(drop),
    }
}

impl<T> Clone for Documents<T> {
    fn clone(&self) -> Self {
        Self {
            keyspace: self.keyspace.clone(),
            collection: self.collection.clone(),
            options: self.options.clone(),
            of: PhantomData,
        }
    }
}

impl<T> fmt::Debug for Documents<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Documents")
            .field("keyspace", &self.keyspace.info().name)
            .field("collection", &self.collection.as_ref().map(Collection::name))
            .finish_non_exhaustive()
    }
}

impl<T> Stored<T> {
    fn new(row: Row, value: T) -> Self {
        Self { collection: row.collection, key: row.key, value, version: row.version }
    }

    /// Returns the key as a `String`, a `Uuid`, a number, or any other type that is parsed from
    /// text.
    ///
    /// # Errors
    /// `value` if the key is no such text.
    pub fn parse_key<K: FromStr>(&self) -> Result<K, Error> {
        let parsed = str::from_utf8(&self.key).ok().and_then(|text| text.parse().ok());
        parsed.ok_or_else(|| {
            let key = String::from_utf8_lossy(&self.key);
            let expected = std::any::type_name::<K>();
            Error::Value { reason: format!("the key `{key}` is not a valid {expected}") }
        })
    }
}
